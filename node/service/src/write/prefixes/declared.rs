//! The findings about declared prefix rules that are not in force.

use crate::auth::caller::Caller;
use crate::write::declared_rules::DeclaredRules;
use balsa_wire::prefixes::EACH_FOLDER;
use balsa_wire::verdict::{Finding, Step, Tone};

/// The number of rules that status names.
const NAMED_RULES: usize = 5;

impl DeclaredRules {
    /// Describes the rules that are not in force, as far as the caller may know.
    pub(crate) fn findings(&self, caller: &Caller) -> Vec<Finding> {
        let finding = |subject: &str, why: &str| {
            // A reason may name another team's prefix.
            let why = if caller.rights().is_admin() { why } else { "an administrator's status says why" };
            let step = Step {
                text: "Correct `security.prefixes`. See the rules that apply meanwhile:".to_owned(),
                run: "balsa prefix list".to_owned(),
            };
            Finding {
                code: "BalsaRuleNotInForce".to_owned(),
                tone: Tone::Good,
                slots: Vec::new(),
                for_ms: None,
                sentence: format!("{subject} is not in force: {why}.").replace(char::is_control, " "),
                steps: vec![step],
            }
        };

        if let Some(why) = &self.syntax_error {
            return vec![finding("The declaration of the prefix rules", why)];
        }

        // The rule for each folder concerns every caller, and its name reveals no keys.
        self.problems
            .iter()
            .filter(|(prefix, _)| *prefix == EACH_FOLDER || caller.may_read_prefix(prefix.as_bytes()))
            .take(NAMED_RULES)
            .map(|(prefix, why)| finding(&format!("The declared rule of `{prefix}`"), why))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::access::ANONYMOUS;
    use balsa_store::command::{Command, Operation, Permission, PutRole, Role, Rule, encode};
    use balsa_store::{MemoryRows, Store, StoreConfig};
    use std::sync::Arc;

    /// Returns the sentences of the findings for a caller that has one permission.
    fn sentences(declared: &DeclaredRules, can: Permission, prefix: &str) -> Vec<String> {
        let rule = Rule { prefix: prefix.to_owned(), can: vec![can as i32], exact: false };
        let role = Some(Role { allow: vec![rule], members: Vec::new(), declared_in: 0 });
        let put = PutRole { name: ANONYMOUS.to_owned(), role, if_access: None };
        let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        store.apply(1, &encode(&Command::of(Operation::PutRole(put)))).unwrap();
        store.publish();

        let caller = Caller::unauthenticated().reauthorized(&store.reader().view());
        declared.findings(&caller).into_iter().map(|finding| finding.sentence).collect()
    }

    #[test]
    fn a_rule_is_named_only_to_the_readers_of_its_whole_prefix() {
        // The hidden rules before `z/` must not use up the limit.
        let prefixes = [EACH_FOLDER, "a/", "b/", "c/", "d/", "e/", "z/"];
        let problems = prefixes.map(|prefix| (prefix.to_owned(), "invalid".to_owned())).into();
        let declared = DeclaredRules { problems, ..DeclaredRules::default() };

        for (can, prefix, expected) in [
            (Permission::Read, "z/", &[EACH_FOLDER, "z/"][..]),
            (Permission::Read, "z/1", &[EACH_FOLDER]),
            (Permission::Write, "", &[EACH_FOLDER]),
        ] {
            let sentences = sentences(&declared, can, prefix);
            let named: Vec<&str> = sentences.iter().filter_map(|text| text.split('`').nth(1)).collect();
            assert_eq!(named, expected, "{can:?} on `{prefix}`");
        }
    }

    #[test]
    fn only_administrators_learn_why_a_rule_is_not_in_force() {
        let why = "it overlaps `secret/`".to_owned();
        let overlap =
            DeclaredRules { problems: [("a/".to_owned(), why.clone())].into(), ..DeclaredRules::default() };
        let syntax_error = DeclaredRules { syntax_error: Some(why), ..DeclaredRules::default() };

        for declared in [overlap, syntax_error] {
            assert!(sentences(&declared, Permission::Admin, "")[0].contains("secret"));
            assert!(!sentences(&declared, Permission::Read, "")[0].contains("secret"));
        }
    }
}
