//! `BalsaRuleNotInForce`: a declared prefix rule is not in force.

use super::FindingCode;
use crate::facts::RuleProblem;
use crate::facts::StatusFacts;
use crate::steps::step;
use balsa_wire::verdict::Finding;

/// The number of rules that status names.
const NAMED_MAX: usize = 5;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let describe = |problem: &RuleProblem| {
        let subject = match &problem.prefix {
            Some(prefix) => format!("The declared rule of `{prefix}`"),
            None => "The declaration of the prefix rules".to_owned(),
        };
        let why = problem.why.as_deref().unwrap_or("an administrator's status says why");
        let sentence = format!("{subject} is not in force: {why}.").replace(char::is_control, " ");

        let advice = "Correct `security.prefixes`. See the rules that apply meanwhile:";
        FindingCode::RuleNotInForce.note(sentence, vec![step(advice, "balsa prefix list")])
    };
    facts.rule_problems.iter().take(NAMED_MAX).map(describe).collect()
}
