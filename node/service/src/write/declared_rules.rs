//! The state of the declared prefix rules.

use crate::auth::caller::Caller;
use balsa_diagnosis::RuleProblem;
use balsa_wire::prefixes::EACH_FOLDER;
use std::collections::{BTreeMap, BTreeSet};

/// The result of this node's last comparison of the stored rules with their declaration.
#[derive(Clone, Debug, Default)]
pub struct DeclaredRules {
    /// The declared prefixes, whose rules the API must not change.
    pub prefixes: BTreeSet<String>,
    /// The reason for each prefix whose rule is not as declared.
    pub problems: BTreeMap<String, String>,
    /// The error, if the declaration as a whole cannot be parsed.
    pub syntax_error: Option<String>,
}

impl DeclaredRules {
    /// Returns the rules that are not in force, as far as the caller may know.
    pub(crate) fn problems_for(&self, caller: &Caller) -> Vec<RuleProblem> {
        // A reason may name another team's prefix.
        let problem = |prefix: Option<&String>, why: &String| RuleProblem {
            prefix: prefix.cloned(),
            why: caller.rights().is_admin().then(|| why.clone()),
        };
        if let Some(why) = &self.syntax_error {
            return vec![problem(None, why)];
        }

        // The rule for each folder concerns every caller, and its name reveals no keys.
        let may_know = |prefix: &str| prefix == EACH_FOLDER || caller.may_read_prefix(prefix.as_bytes());
        let known = self.problems.iter().filter(|(prefix, _)| may_know(prefix));
        known.map(|(prefix, why)| problem(Some(prefix), why)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_diagnosis::{StatusFacts, diagnose};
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
        let facts = StatusFacts { rule_problems: declared.problems_for(&caller), ..StatusFacts::default() };
        diagnose(&facts).findings.into_iter().map(|finding| finding.sentence).collect()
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
