//! Assignment of writes with an unknown outcome to the revisions that appear in no response.
//!
//! The candidates are tried with backtracking. The most recently called one goes first, because an operation without a
//! response usually takes effect soon or never. After the last revision that a response mentions, unknown writes are
//! considered only if one of them must explain why a key was seen absent.

use super::walk::{Contradiction, Mark, Walk};
use crate::history::{Condition, Kind, Operation, Step};

/// The candidate that stands for no further write.
const NONE: usize = usize::MAX;

/// A missing revision, and the writes that may have created it.
#[derive(Debug)]
pub(super) struct Choice {
    mark: Mark,
    /// The candidates that have not been tried yet, with the next one last.
    left: Vec<usize>,
}

impl Walk<'_> {
    /// Fills the current position with an unknown write.
    pub(super) fn fill(&mut self) -> Result<(), Contradiction> {
        let mut left = self.candidates();
        if self.position >= self.plan.end {
            left.retain(|&at| self.may_explain_an_absence(at));
            left.push(NONE);
        }
        let Some(first) = left.pop() else {
            return Err(self.unexplained_revision());
        };
        self.choices.push(Choice { mark: self.mark(), left });
        self.take(first)
    }

    fn take(&mut self, at: usize) -> Result<(), Contradiction> {
        if at == NONE {
            // The replay continues after this position.
            self.position = self.plan.writes.len() - 1;
            return Ok(());
        }
        self.make_used(at);
        self.write(at)
    }

    /// Returns whether the write deletes a key that was seen absent, or makes its deletion possible.
    fn may_explain_an_absence(&self, at: usize) -> bool {
        let plan = self.plan;
        let wanted = |key: usize| self.state[key].is_some() && self.left_absent(key).next().is_some();
        let deletes_wanted = |step: &Step| match step {
            Step::Delete { key, .. } => wanted(plan.key(key)),
            _ => false,
        };
        // Any write may change whether the conditions of a transaction hold that then deletes the key.
        if plan.unknown.iter().any(|&other| match &plan.operation(other).kind {
            Kind::Txn(txn) => !self.used.contains(&other) && txn.steps().any(deletes_wanted),
            _ => false,
        }) {
            return true;
        }
        let key = plan.key_of[at];
        match &plan.operation(at).kind {
            // None of the remaining writes deletes a key that was seen absent.
            Kind::Txn(txn) => txn.steps().any(|step| match step {
                Step::Put { key, .. } => {
                    let key = plan.key(key);
                    wanted(key) && plan.unknown.iter().any(|&other| self.waits_for_a_value(other, key))
                }
                _ => false,
            }),
            Kind::Clear { .. } => (0..self.state.len()).any(wanted),
            Kind::Delete { .. } => wanted(key),
            _ => wanted(key) && plan.unknown.iter().any(|&other| self.waits_for_a_value(other, key)),
        }
    }

    fn waits_for_a_value(&self, at: usize, key: usize) -> bool {
        let operation = self.plan.operation(at);
        matches!(operation.kind, Kind::Delete { .. })
            && matches!(operation.condition, Some(Condition::Value(_) | Condition::Revision(_)))
            && self.plan.key_of[at] == key
            && !self.used.contains(&at)
    }

    /// Backtracks to the last choice that has an alternative, and takes it. Returns `None` if there is no such choice. On
    /// success, the replay continues with the next position.
    pub(super) fn backtrack(&mut self) -> Option<Result<(), Contradiction>> {
        while let Some(mut choice) = self.choices.pop() {
            self.backtracked_at = self.backtracked_at.max(self.position);
            self.return_to(choice.mark);
            let Some(next) = choice.left.pop() else { continue };
            self.marks.push(choice.mark);
            self.choices.push(choice);
            let fits = self.take(next).and_then(|()| self.check_reads());
            if fits.is_ok() {
                self.position += 1;
            }
            return Some(fits);
        }
        None
    }

    /// Returns the unknown writes that may have created the current position, with the best candidate last.
    fn candidates(&self) -> Vec<usize> {
        let plan = self.plan;
        let due_ns = plan.due_ns[self.position];
        let called = plan.unknown.partition_point(|&at| plan.operation(at).call_ns <= due_ns);
        let seen = &plan.seen_keys[self.position];
        // Whether no operation observed the key's current state after this position.
        let is_unseen = |key: usize| {
            let looked = self.state[key].as_ref().and_then(|(_, made)| plan.observers.get(&(key, *made)));
            looked.is_none_or(|observers| observers.max_call_ns <= due_ns)
        };
        let fits = |at: usize, operation: &Operation| {
            let key = plan.key_of[at];
            if plan.reserved.get(&at).is_some_and(|position| *position != self.position) {
                return false;
            }
            if let Kind::Txn(txn) = &operation.kind {
                let changes: Vec<usize> = self.changes(txn).map(|(key, _)| key).collect();
                let makes_what_was_seen = seen.iter().all(|seen| changes.contains(seen));
                return !changes.is_empty() && makes_what_was_seen && changes.into_iter().all(is_unseen);
            }
            if seen.iter().any(|seen| *seen != key) {
                return false;
            }
            match operation.kind {
                Kind::Clear { .. } => return self.state.iter().any(Option::is_some),
                Kind::Delete { .. } if self.state[key].is_none() => return false,
                _ => {}
            }
            self.holds(operation, key) && is_unseen(key)
        };
        let unknown = plan.unknown[..called].iter().copied();
        unknown.filter(|at| !self.used.contains(at) && fits(*at, plan.operation(*at))).collect()
    }
}
