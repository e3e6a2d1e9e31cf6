//! Mutual exclusion between the locks of the two APIs, and between an election and an ordinary key.
//!
//! A lock of the HTTP API is a queue in the lease table. A lock or an election of the etcd API is a set of keys
//! `NAME/LEASE`. While either kind has a contender for a name, the other kind admits none.

use bytes::Bytes;

use super::view::View;
use crate::command::{AcquireLock, EtcdOpKind, EtcdTxn, RejectReason};
use crate::error::StoreError;
use crate::mvcc::layers::Values;
use crate::tables::lease_table::etcd_lock_name;

impl View {
    /// Returns the reason why a request may not join a lock's queue, if there is one.
    pub fn lock_conflict(&self, acquire: &AcquireLock) -> Result<Option<RejectReason>, StoreError> {
        if self.lock_length(&acquire.name) == 0 && self.is_held_through_etcd(&acquire.name)? {
            return Ok(Some(RejectReason::HeldThroughEtcd));
        }

        // Releasing the lock would delete the key.
        let is_permanent = !acquire.key.is_empty()
            && self.find(&acquire.key, Values::LeftOut)?.is_some_and(|value| value.lease == 0);
        Ok(is_permanent.then_some(RejectReason::PermanentKey))
    }

    /// Returns whether a client of the etcd API holds a lock, or leads an election, with this name.
    pub fn is_held_through_etcd(&self, name: &Bytes) -> Result<bool, StoreError> {
        for (lease, key) in self.state.table.etcd_contenders(name) {
            // Only the etcd API writes values with an empty content type.
            let value = self.unrestricted().get(&key)?;
            if value.is_some_and(|value| value.lease == lease && value.content_type.as_deref() == Some("")) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether a new key with this lease would contend for a lock that is held through the HTTP API.
    pub fn contends_for_held_lock(&self, key: &Bytes, lease: u64) -> bool {
        let is_held = etcd_lock_name(key, lease).is_some_and(|name| self.lock_length(&name) > 0);
        let attached = || self.state.table.attached(lease, key);
        is_held && attached().is_none_or(|revision| revision <= self.state.position.last_clear)
    }
}

impl EtcdTxn {
    /// Returns the keys, in any branch, with which this transaction may take a lock, each with its lease.
    pub fn lock_keys(&self) -> Vec<(&Bytes, u64)> {
        let mut keys = Vec::new();
        if self.is_conditional() {
            self.each(&mut |op| {
                if let Some(EtcdOpKind::Put(put)) = &op.kind
                    && etcd_lock_name(&put.key, put.lease).is_some()
                {
                    keys.push((&put.key, put.lease));
                }
            });
        }
        keys
    }
}
