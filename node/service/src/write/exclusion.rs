//! The rules that give a name one holder, for a cluster whose store does not enforce them yet.
//!
//! Below [`EXCLUSION_LEVEL`], this node checks a lock request with a linearizable read before it proposes the
//! request. Only two requests that are in flight at the same time can then miss each other.

use crate::context::RequestContext;
use crate::error::Error;
use balsa_store::EXCLUSION_LEVEL;
use balsa_store::command::{Operation, RejectReason};

impl RequestContext {
    /// Returns whether an operation takes a lock, and the store would not check it.
    pub(crate) fn must_check_exclusion(&self, operation: &Operation) -> bool {
        let takes_lock = match operation {
            Operation::AcquireLock(_) => true,
            Operation::EtcdTxn(txn) => !txn.lock_keys().is_empty(),
            _ => false,
        };
        takes_lock && self.view().position().level() < EXCLUSION_LEVEL
    }

    /// Returns the reason why an operation may not take its lock, if there is one.
    pub(crate) async fn find_conflict(&self, operation: &Operation) -> Result<Option<RejectReason>, Error> {
        self.confirm_read().await?;
        let view = self.view();

        match operation {
            Operation::AcquireLock(acquire) => {
                let acquire = acquire.clone();
                Ok(self.read_small(move || view.lock_conflict(&acquire)).await??)
            }
            Operation::EtcdTxn(txn) => {
                let is_held =
                    txn.lock_keys().iter().any(|(key, lease)| view.contends_for_held_lock(key, *lease));
                Ok(is_held.then_some(RejectReason::HeldThroughHttp))
            }
            _ => Ok(None),
        }
    }
}
