//! Changes to prefix rules. The API and the declarations both turn their requests into commands here.
//!
//! Invariant: a kept history is discarded only by deleting its rule, or by naming a smaller size for it.

use balsa_store::View;
use balsa_store::command::{Operation, PrefixRule, PutPrefixRule};
use balsa_wire::prefixes as wire;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Kept history is never discarded for space, so all budgets together may take only the store's capacity
/// divided by this number.
const KEPT_DIVISOR: u64 = 4;

/// A copy of the stored rules, on which changes are planned.
#[derive(Clone, Debug, Default)]
pub struct RuleSet {
    /// The rules, by prefix.
    pub rules: BTreeMap<String, PrefixRule>,
    /// The compacted revisions at which a prefix is still readable, for each prefix that has any.
    pub kept_revisions: BTreeMap<String, RangeInclusive<u64>>,
    /// The limit on the sum of the budgets for kept history.
    pub kept_bytes_max: u64,
}

/// A permitted change to one rule.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RuleChange {
    /// The prefix whose rule changes.
    pub prefix: String,
    /// The new rule, or `None` to delete it.
    pub rule: Option<PrefixRule>,
}

impl RuleChange {
    /// Returns the operation that makes the change.
    pub fn operation(&self) -> Operation {
        Operation::PutPrefixRule(PutPrefixRule { prefix: self.prefix.clone().into(), rule: self.rule })
    }
}

impl RuleSet {
    /// Copies the rules of a store that may grow to `capacity_bytes`.
    pub fn new(view: &View, capacity_bytes: u64) -> RuleSet {
        let mut set = RuleSet { kept_bytes_max: capacity_bytes / KEPT_DIVISOR, ..RuleSet::default() };

        let compacted = view.compacted_revision();
        for (prefix, state) in view.prefix_rules().all() {
            let prefix = String::from_utf8_lossy(prefix).into_owned();
            if let Some(kept) = state.kept.filter(|kept| kept.floor < compacted) {
                set.kept_revisions.insert(prefix.clone(), kept.floor..=compacted - 1);
            }
            set.rules.insert(prefix, state.rule);
        }
        set
    }

    /// Returns the change that gives `prefix` a valid rule, or the reason why the other rules forbid it.
    pub fn admit(&self, prefix: &str, wanted: wire::PrefixRule) -> Result<RuleChange, String> {
        // Discarding a history is irreversible, so an omission does not do it.
        let budget = wanted.keep_history.unwrap_or(self.budget(prefix));
        if budget > self.budget(prefix) {
            self.check_larger_budget(prefix, budget)?;
        }

        let rule = PrefixRule {
            max_bytes: wanted.max_bytes,
            max_keys: wanted.max_keys,
            keep_history_bytes: (budget > 0).then_some(budget),
            ..PrefixRule::default()
        };
        Ok(RuleChange { prefix: prefix.to_owned(), rule: (rule != PrefixRule::default()).then_some(rule) })
    }

    /// Describes the kept history that a change discards, if any.
    pub fn loss(&self, RuleChange { prefix, rule }: &RuleChange) -> Option<String> {
        let revisions = self.kept_revisions.get(prefix)?;
        match rule.and_then(|rule| rule.keep_history_bytes) {
            None => Some(format!(
                "the kept history of `{prefix}` is discarded, so revisions {} to {} are no longer readable",
                revisions.start(),
                revisions.end()
            )),
            Some(budget) if budget < self.budget(prefix) => Some(format!(
                "the oldest kept history of `{prefix}` is discarded, as far as it exceeds {budget} bytes"
            )),
            Some(_) => None,
        }
    }

    /// Applies a change to this copy, and returns whether that has made a difference.
    pub fn apply(&mut self, change: &RuleChange) -> bool {
        let old = match change.rule {
            Some(rule) => self.rules.insert(change.prefix.clone(), rule),
            None => self.rules.remove(&change.prefix),
        };
        old != change.rule
    }

    /// Returns how many bytes of history a prefix may keep.
    pub fn budget(&self, prefix: &str) -> u64 {
        self.rules.get(prefix).and_then(|rule| rule.keep_history_bytes).unwrap_or(0)
    }

    fn check_larger_budget(&self, prefix: &str, budget: u64) -> Result<(), String> {
        let mut left = self.kept_bytes_max;
        for (other, rule) in self.rules.iter().filter(|(other, _)| *other != prefix) {
            let Some(taken) = rule.keep_history_bytes else { continue };
            if overlap(prefix, other) {
                return Err(format!(
                    "the rule of `{other}` already keeps the history of some of these keys, and such rules \
                     cannot overlap; to replace it, first discard its history by setting its `keep_history` to 0"
                ));
            }
            left = left.saturating_sub(taken);
        }

        if budget > left {
            return Err(format!(
                "`{prefix}` can keep at most {left} bytes of history, because all prefixes together may keep a \
                 quarter of the store's capacity; keep less, or raise quota_bytes or add disk space"
            ));
        }
        Ok(())
    }
}

/// Returns whether a key can have both prefixes.
pub fn overlap(one: &str, other: &str) -> bool {
    one.starts_with(other) || other.starts_with(one)
}
