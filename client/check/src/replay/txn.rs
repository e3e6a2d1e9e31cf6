//! Replay of transactions in the linearizability checker. All steps of a transaction share one revision.

use super::walk::{Contradiction, Walk};
use crate::history::{Outcome, Step, Text, Txn};

impl Walk<'_> {
    /// Returns whether a transaction's conditions hold in the current state.
    fn txn_holds(&self, txn: &Txn) -> bool {
        txn.conditions.iter().all(|(key, condition)| self.holds_of(condition, self.plan.key(key)))
    }

    /// Returns the changes that a transaction would make to the current state.
    pub(super) fn changes(&self, txn: &Txn) -> impl Iterator<Item = (usize, Option<Text>)> {
        txn.branch(self.txn_holds(txn)).iter().filter_map(move |step| {
            let key = self.plan.key(step.key());
            match step {
                Step::Get { .. } => None,
                Step::Put { value, .. } => Some((key, Some(Text::clone(value)))),
                Step::Delete { .. } => self.state[key].is_some().then_some((key, None)),
            }
        })
    }

    /// Checks that the response of a transaction matches the current state.
    pub(super) fn txn_agrees(&self, at: usize, txn: &Txn) -> Result<(), Contradiction> {
        let holds = self.txn_holds(txn);
        if txn.succeeded != Some(holds) {
            let hold = if holds { "hold" } else { "do not hold" };
            return Err(self.contradiction(at, None, format!("its conditions {hold}")));
        }

        for step in txn.done() {
            let key = self.plan.key(step.key());
            let current = self.state[key].as_ref().map(|(value, _)| value);
            let agrees = match step {
                Step::Get { value, .. } => value.as_ref() == current,
                Step::Put { .. } => true,
                Step::Delete { deleted, .. } => deleted.is_none_or(|reported| reported == current.is_some()),
            };
            if !agrees {
                let now = current.map_or("absent", |value| value);
                return Err(self.contradiction(at, Some(key), format!("{} was {now}", step.key())));
            }
        }
        Ok(())
    }

    /// Applies the transaction that creates the revision being replayed.
    pub(super) fn write_txn(&mut self, at: usize, txn: &Txn) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        if operation.outcome == Outcome::Ok {
            self.txn_agrees(at, txn)?;
        }
        self.not_before(at, operation.call_ns)?;

        let changes: Vec<_> = self.changes(txn).collect();
        if changes.is_empty() {
            return Err(self.contradiction(at, None, "there was nothing to change".to_owned()));
        }
        self.change(at, &changes)
    }
}
