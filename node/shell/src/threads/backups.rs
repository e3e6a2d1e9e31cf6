//! Backup requests that are waiting for a store flush.
//!
//! A backup starts once everything that was applied at the time of its request is durable
//! ([`ApplyJob::FlushAll`](balsa_engine::stages::apply_jobs::ApplyJob::FlushAll)). That flush runs on the flush
//! thread like any other, so waiting backups never block the applying of entries.

use balsa_store::{SnapshotSource, Store};
use tokio::sync::oneshot;

/// The waiting backups, each with the log index that it must include. The API's limit on concurrent backups
/// bounds the list.
#[derive(Default)]
pub(super) struct WaitingBackups(Vec<(u64, oneshot::Sender<SnapshotSource>)>);

impl WaitingBackups {
    /// Adds a backup that must include everything applied so far.
    pub(super) fn add(&mut self, store: &Store, reply_to: oneshot::Sender<SnapshotSource>) {
        self.0.push((store.applied_index(), reply_to));
    }

    /// Drops the requests of disconnected clients, and returns whether any backup is still waiting.
    pub(super) fn are_waiting(&mut self) -> bool {
        self.0.retain(|(_, reply_to)| !reply_to.is_closed());
        !self.0.is_empty()
    }

    /// Starts each waiting backup whose index is now durable in the store.
    pub(super) fn begin_durable(&mut self, store: &Store) {
        let durable = store.durable_index();
        for (_, reply_to) in self.0.extract_if(.., |(index, _)| *index <= durable) {
            let _ = reply_to.send(store.begin_snapshot());
        }
    }
}
