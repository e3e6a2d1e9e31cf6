//! Applies etcd-style transactions: runs their operations on the applied state, and commits the buffered
//! writes as one batch.

use bytes::Bytes;

use super::Store;
use super::batch::{Staged, limit_reached};
use crate::access::Identity;
use crate::command::{CommandResult, EtcdTxn, EtcdTxnDone, NoLease, RejectReason, Value};
use crate::error::StoreError;
use crate::mvcc::overlay::Counters;
use crate::read::etcd_txn::{EtcdTxnError, Write};
use crate::read::view::View;

impl Store {
    /// Applies an etcd transaction. An invalid transaction gets a rejection, and only a failed read is an
    /// error.
    pub(crate) fn run_etcd_txn(
        &mut self,
        txn: &EtcdTxn,
        caller: Identity<'_>,
    ) -> Result<CommandResult, StoreError> {
        self.position.revision = self.position.revision.max(txn.revision_min);

        let before = self.applied_view();
        match self.run_and_commit(&before, txn, caller) {
            Ok(result) => Ok(result),
            Err(EtcdTxnError::RejectReason(reason)) => Ok(CommandResult::Rejection(reason.into())),
            Err(EtcdTxnError::NoLease(lease)) => {
                Ok(CommandResult::NoLease(NoLease { lease, path: String::new() }))
            }
            Err(EtcdTxnError::Store(error)) => Err(error),
        }
    }

    /// Returns whether the active overlay (memtable) can serve every read of this transaction.
    pub(crate) fn has_in_memory(&self, txn: &EtcdTxn) -> bool {
        txn.few_keys().is_some_and(|keys| keys.into_iter().all(|key| self.is_in_memory(key)))
    }

    /// Returns whether a key can be read from the active overlay (memtable) alone.
    pub(super) fn is_in_memory(&self, key: &Bytes) -> bool {
        let newest = self.layers.active.newest(key, u64::MAX);
        newest.is_some_and(|(_, row)| matches!(row.counters, Counters::Known { .. }))
    }

    /// Runs operations on `before`, and commits their writes if those are within the limits.
    fn run_and_commit(
        &mut self,
        before: &View,
        txn: &EtcdTxn,
        caller: Identity<'_>,
    ) -> Result<CommandResult, EtcdTxnError> {
        let has_lease = |lease: u64| self.usable_lease(lease, caller).is_some();
        let (results, written) = before.run_logged(&txn.steps, &has_lease)?;

        let takes_held_lock = |(key, write): (&Bytes, &Write)| {
            write.value.as_ref().is_some_and(|value| before.contends_for_held_lock(key, value.lease))
        };
        if self.enforces_exclusion() && txn.is_conditional() && written.iter().any(takes_held_lock) {
            return Err(EtcdTxnError::RejectReason(RejectReason::HeldThroughHttp));
        }

        let leased =
            written.values().filter_map(|write| write.value.as_ref()).filter(|value| value.lease != 0);
        if let Err(limit) = self.leases.check_key_limit(self.claimant(caller.name), leased.count()) {
            return Ok(limit_reached(limit));
        }

        let lengths =
            written.iter().map(|(key, write)| (key, write.value.as_ref().map(|new| new.value.len())));
        if let Some(rejected) = self.quota_rejection(lengths)? {
            return Ok(rejected);
        }

        let staged = written.into_iter().map(|(key, Write { step, value })| {
            let change = match value {
                Some(Value { value, content_type, lease, .. }) => Staged::Put { value, content_type, lease },
                None => Staged::Delete,
            };
            (key, change, step)
        });
        self.write_in_order(staged.collect())?;
        Ok(CommandResult::EtcdTxn(EtcdTxnDone { revision: self.position.revision, results }))
    }
}
