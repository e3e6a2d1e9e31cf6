//! The findings about declared prefix rules that are not in force.

use crate::service::caller::Caller;
use crate::service::declared_rules::DeclaredRules;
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
        self.problems
            .iter()
            .filter(|(prefix, _)| *prefix == EACH_FOLDER || caller.may_read_prefix(prefix.as_bytes()))
            .take(NAMED_RULES)
            .map(|(prefix, why)| finding(&format!("The declared rule of `{prefix}`"), why))
            .collect()
    }
}
