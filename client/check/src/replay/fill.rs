//! Assignment of writes with an unknown outcome to the revisions that appear in no response.
//!
//! The candidates are tried with backtracking. The most recently called one goes first, because an operation
//! without a response usually takes effect soon or never. After the last revision that a response mentions,
//! unknown writes are considered only if one of them must explain why a key was seen absent.

use super::walk::{Contradiction, Mark, Walk};
use crate::history::{Condition, Kind, Step};

/// A sentinel in the list of writes that may have created a revision. It means that no further
/// unknown-outcome write took effect.
const NONE: usize = usize::MAX;

/// A revision that appears in no response, and the unknown-outcome writes that may have created it.
#[derive(Debug)]
pub(super) struct Choice {
    mark: Mark,
    /// The unknown-outcome writes that have not been tried yet as the creator of this revision, as a stack:
    /// the last one is tried next.
    left: Vec<usize>,
}

impl Walk<'_> {
    /// Assigns a write with an unknown outcome to the revision that is being replayed.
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

    /// Replays the unknown-outcome write `at` as the creator of the current revision.
    fn take(&mut self, at: usize) -> Result<(), Contradiction> {
        if at == NONE {
            // No further unknown-outcome write took effect, so skip to the last position of the replay.
            self.position = self.plan.writes.len() - 1;
            return Ok(());
        }
        self.make_used(at);
        self.write(at)
    }

    /// Returns whether the write deletes a key that a read found absent, or makes that key's deletion
    /// possible.
    fn may_explain_an_absence(&self, at: usize) -> bool {
        let plan = self.plan;
        let wanted = |key: usize| self.state[key].is_some() && self.left_absent(key).next().is_some();
        let deletes_wanted = |step: &Step| match step {
            Step::Delete { key, .. } => wanted(plan.key(key)),
            _ => false,
        };

        // If a remaining unknown-outcome transaction can delete a key that was seen absent, any write may
        // make that transaction's conditions hold.
        let may_delete_wanted = |other: &usize| match &plan.operation(*other).kind {
            Kind::Txn(txn) => !self.used.contains(other) && txn.steps().any(deletes_wanted),
            _ => false,
        };
        if plan.unknown.iter().any(may_delete_wanted) {
            return true;
        }

        let enables_deletion =
            |key: usize| wanted(key) && plan.unknown.iter().any(|&other| self.waits_for_a_value(other, key));
        let key = plan.key_of[at];
        match &plan.operation(at).kind {
            // No remaining unknown-outcome transaction deletes a key that was seen absent. A transaction can
            // therefore help to explain the key's absence only through a put that enables a conditional
            // delete.
            Kind::Txn(txn) => txn.steps().any(|step| match step {
                Step::Put { key, .. } => enables_deletion(plan.key(key)),
                _ => false,
            }),
            Kind::Clear { .. } => (0..self.state.len()).any(wanted),
            Kind::Delete { .. } => wanted(key),
            _ => enables_deletion(key),
        }
    }

    /// Returns whether `at` is an unused deletion of `key` whose condition a put could make true.
    fn waits_for_a_value(&self, at: usize, key: usize) -> bool {
        let operation = self.plan.operation(at);
        matches!(operation.kind, Kind::Delete { .. })
            && matches!(operation.condition, Some(Condition::Value(_) | Condition::Revision(_)))
            && self.plan.key_of[at] == key
            && !self.used.contains(&at)
    }

    /// Backtracks to the last revision that no response mentions and that an untried unknown-outcome write
    /// may have created, and tries that write. Returns `None` if there is no such revision. On success, the
    /// replay continues with the next revision.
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

    /// Returns the unknown-outcome writes that may have created the revision being replayed, with the best
    /// candidate last.
    fn candidates(&self) -> Vec<usize> {
        let plan = self.plan;
        let due_ns = plan.due_ns[self.position];
        let called = plan.unknown.partition_point(|&at| plan.operation(at).call_ns <= due_ns);
        let unknown = plan.unknown[..called].iter().copied();
        unknown.filter(|at| !self.used.contains(at) && self.may_create_revision(*at)).collect()
    }

    /// Returns whether the unknown-outcome write `at` would change the current state, in a way that fits what
    /// was observed at the revision being replayed.
    fn may_create_revision(&self, at: usize) -> bool {
        let plan = self.plan;
        if plan.reserved.get(&at).is_some_and(|position| *position != self.position) {
            return false;
        }

        let operation = plan.operation(at);
        let seen = &plan.seen_keys[self.position];
        if let Kind::Txn(txn) = &operation.kind {
            let changes: Vec<usize> = self.changes(txn).map(|(key, _)| key).collect();
            let writes_all_seen = seen.iter().all(|seen| changes.contains(seen));
            return !changes.is_empty()
                && writes_all_seen
                && changes.into_iter().all(|key| self.may_change(key));
        }

        let key = plan.key_of[at];
        if seen.iter().any(|seen| *seen != key) {
            return false;
        }
        match operation.kind {
            Kind::Clear { .. } => self.state.iter().any(Option::is_some),
            Kind::Delete { .. } if self.state[key].is_none() => false,
            _ => self.holds(operation, key) && self.may_change(key),
        }
    }

    /// Returns whether no operation observed the key's current state after the revision being replayed.
    fn may_change(&self, key: usize) -> bool {
        let plan = self.plan;
        let observers =
            self.state[key].as_ref().and_then(|(_, written)| plan.observers.get(&(key, *written)));
        observers.is_none_or(|observers| observers.max_call_ns <= plan.due_ns[self.position])
    }
}
