//! The writes of a command that runs under `balsa lock`, `balsa elect` or `balsa register`.
//!
//! Every client of that command names the parent's locks and keys in its requests. Its writes are then fenced,
//! and leave those keys on their leases.

use crate::context::RequestContext;
use crate::error::Error;
use balsa_store::access::Scope;
use balsa_store::command::{Condition, ConditionKind, Fence, Nothing, Operation, Permission, TxnOpKind};
use balsa_store::{EXCLUSION_LEVEL, LockStatus};
use bytes::Bytes;

/// The locks and keys that a client's parent process holds.
#[derive(Debug, Default)]
pub struct Holdings {
    /// The locks in this cluster that a write needs.
    pub fences: Vec<Fence>,
    /// The keys that must end with the parent process.
    pub leased_keys: Vec<Bytes>,
}

impl RequestContext {
    /// Adapts an authorized operation to the `holdings`, and returns the fences for its command.
    pub(crate) async fn respect(
        &self,
        holdings: &Holdings,
        operation: &mut Operation,
    ) -> Result<Vec<Fence>, Error> {
        for key in &holdings.leased_keys {
            self.keep_lease_of(key, operation).await?;
        }
        if holdings.fences.is_empty() || !needs_fence(operation) {
            return Ok(Vec::new());
        }

        // The result shows who holds the lock, so a fence needs the permission of a transaction's condition.
        for fence in &holdings.fences {
            self.authorize_if(|caller| caller.check(Permission::Lock, Scope::One(&fence.name))).await?;
        }
        if self.view().position().level() >= EXCLUSION_LEVEL {
            return Ok(holdings.fences.clone());
        }

        // The store takes no fences yet, so only a loss between this read and the write goes unnoticed.
        self.confirm_read().await?;
        let view = self.view();
        let is_held = |fence: &Fence| view.lock_standing(&fence.name, fence.token) == LockStatus::Held;
        if holdings.fences.iter().all(is_held) {
            Ok(Vec::new())
        } else {
            Err(Error::Fenced(holdings.fences.clone()))
        }
    }

    /// Makes each put of `key` without an expiry keep the key's lease. Fails if there is no lease to keep.
    async fn keep_lease_of(&self, key: &Bytes, operation: &mut Operation) -> Result<(), Error> {
        match operation {
            Operation::Put(put) if put.key == key && put.lease == 0 && put.ttl_ms == 0 => {
                self.current_lease(key).await?;
                put.keep_lease = true;
                // The lease may end before the put is applied.
                put.condition.get_or_insert(Condition { kind: Some(ConditionKind::Exists(Nothing {})) });
            }
            Operation::Increment(increment) if increment.key == key && increment.ttl_ms == 0 => {
                self.current_lease(key).await?;
            }
            Operation::Bulk(bulk) => {
                if let Some(put) = bulk.changes.iter_mut().find(|put| put.key == key && put.value.is_some()) {
                    self.current_lease(key).await?;
                    put.keep_lease = true;
                }
            }
            Operation::Txn(txn) => {
                for op in txn.then.iter_mut().chain(&mut txn.otherwise) {
                    if let Some(TxnOpKind::Put(put)) = &mut op.kind
                        && put.key == key
                        && put.lease == 0
                    {
                        put.lease = self.current_lease(key).await?;
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }

    async fn current_lease(&self, key: &Bytes) -> Result<u64, Error> {
        self.confirm_read().await?;
        let (view, wanted) = (self.view(), key.clone());
        let value = self.read_small(move || view.get(&wanted)).await??;

        let lease = value.map(|value| value.lease).filter(|lease| *lease != 0);
        lease.ok_or_else(|| Error::NotRegistered { key: String::from_utf8_lossy(key).into_owned() })
    }
}

/// Returns whether an operation is a write that a former holder must not make. It may still read, and clean up
/// its own leases and locks.
fn needs_fence(operation: &Operation) -> bool {
    match operation {
        Operation::Txn(txn) => txn.changes(),
        Operation::OpenSession(_)
        | Operation::GrantLease(_)
        | Operation::KeepLease(_)
        | Operation::RevokeLease(_)
        | Operation::AcquireLock(_)
        | Operation::ReleaseLock(_) => false,
        _ => true,
    }
}
