//! The plan that turns the stored prefix rules into the declared ones. It is a pure function.
//!
//! Each declared rule is admitted on its own, like a request to the API. A rule that is no longer declared
//! is *retired*, which normally deletes it. But a declared rule for some of the same keys is its *successor*,
//! and widening, narrowing or misspelling a prefix is no request to discard history. So a retired rule stays
//! if its successor is rejected, or wants to keep history and would start with less.

use balsa_service::{RuleChange, RuleSet, overlap};
use balsa_store::command::PrefixRule;
use balsa_wire::prefixes as wire;
use std::collections::BTreeMap;

/// The declared rule of each prefix, or the reason why it is invalid.
pub(super) type Declaration = BTreeMap<String, Result<wire::PrefixRule, String>>;

#[derive(Debug, Default)]
pub(super) struct RulePlan {
    /// The changes, in the order in which they must be written.
    pub(super) changes: Vec<RuleChange>,
    /// The reason for each declared rule that is rejected. Its prefix keeps the rule that it has.
    pub(super) problems: BTreeMap<String, String>,
}

impl RulePlan {
    pub(super) fn new(stored: &RuleSet, declaration: &Declaration) -> RulePlan {
        let is_history_wanted = |prefix: &str| {
            stored.kept_revisions.contains_key(prefix)
                && declaration.iter().any(|(other, rule)| {
                    overlap(prefix, other) && rule.as_ref().is_ok_and(wire::PrefixRule::keeps_history)
                })
        };
        let mut retirements: Vec<RuleChange> = stored
            .rules
            .iter()
            .filter(|(prefix, _)| !declaration.contains_key(*prefix))
            .filter_map(|(prefix, rule)| retirement(prefix, rule))
            .filter(|change| !is_history_wanted(&change.prefix))
            .collect();

        // A rule that stays keeps its budget too, which can cause further rejections.
        loop {
            let plan = RulePlan::after(&retirements, stored.clone(), declaration);
            let planned = retirements.len();
            retirements.retain(|change| {
                !plan.problems.keys().any(|rejected| may_succeed(rejected, &change.prefix, stored))
            });
            if retirements.len() == planned {
                return plan;
            }
        }
    }

    /// Returns the plan that starts with `retirements`.
    fn after(retirements: &[RuleChange], mut rules: RuleSet, declaration: &Declaration) -> RulePlan {
        let mut plan = RulePlan { changes: retirements.to_vec(), ..RulePlan::default() };
        for change in retirements {
            rules.apply(change);
        }

        // Rules that keep more go last, because the others may make way for them.
        let mut declared = Vec::from_iter(declaration);
        declared.sort_by_key(|(prefix, rule)| {
            rule.as_ref().is_ok_and(|rule| rule.keep_history > Some(rules.budget(prefix)))
        });

        for (prefix, wanted) in declared {
            match wanted.clone().and_then(|wanted| declare(&rules, prefix, wanted)) {
                Ok(change) => {
                    if rules.apply(&change) {
                        plan.changes.push(change);
                    }
                }
                Err(why) => {
                    plan.problems.insert(prefix.clone(), why);
                }
            }
        }
        plan
    }
}

/// Admits a declared rule, and marks the part of it that ends with the declaration.
fn declare(rules: &RuleSet, prefix: &str, wanted: wire::PrefixRule) -> Result<RuleChange, String> {
    let has_undeclared_history = wanted.keep_history.is_none()
        && rules.rules.get(prefix).is_some_and(|old| old.keep_history_bytes.is_some() && !old.is_declared);

    let mut change = rules.admit(prefix, wanted)?;
    if let Some(rule) = &mut change.rule {
        rule.is_declared = !has_undeclared_history;
        rule.is_only_quota_declared = has_undeclared_history;
    }
    Ok(change)
}

/// Returns the change that removes the declared part of a rule, if it has one.
fn retirement(prefix: &str, old: &PrefixRule) -> Option<RuleChange> {
    let history = PrefixRule { keep_history_bytes: old.keep_history_bytes, ..PrefixRule::default() };
    let rule = old.is_only_quota_declared.then_some(history);
    (old.is_declared || old.is_only_quota_declared).then(|| RuleChange { prefix: prefix.to_owned(), rule })
}

/// Returns whether the rule named `rejected` may have been meant to replace that of `retired`.
fn may_succeed(rejected: &str, retired: &str, stored: &RuleSet) -> bool {
    // A pattern such as `*/` can match many teams, so it delays only the deletions that cannot be undone.
    match rejected.split_once(['*', '{']) {
        Some((literal, _)) => overlap(literal, retired) && stored.budget(retired) > 0,
        None => overlap(rejected, retired),
    }
}

#[cfg(test)]
mod tests;
