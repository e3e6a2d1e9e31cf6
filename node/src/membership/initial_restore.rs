//! Starting a new cluster from a backup instead of from an empty store.
//!
//! The bootstrap protocol stays the same, so a restore happens only where a cluster would otherwise be
//! bootstrapped. Once all initial members have agreed, the proposer restores the backup, and starts its log
//! after that state. The others start with empty logs and no membership, so only the proposer can win the
//! first election. It then sends them a snapshot, and nothing commits before a quorum has the data.

use super::blank::BlankNode;
use super::bootstrap::membership_with_ancestors;
use super::control::RunningCluster;
use super::member::{InitialRestore, RestoredState};
use crate::data_dir::identity::InitialMember;
use balsa_raft::ready::SnapshotMeta;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The minimum delay before a failed restore is retried.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Restores the initial state, and retries without a timeout. Returns `None` if the cluster starts empty, and
/// fails if a running cluster is discovered first.
pub(super) async fn run(
    blank: &BlankNode<'_>,
    source: &Arc<dyn InitialRestore>,
) -> Result<Option<RestoredState>, RunningCluster> {
    let reason = source.goal();
    blank.waiting.wait_for(reason.clone());
    loop {
        let source = Arc::clone(source);
        let waiting = blank.waiting.clone();
        let started = Instant::now();
        // An attempt is never cancelled, because its thread would keep writing to the data directory.
        let attempt = tokio::task::spawn_blocking(move || source.restore(&waiting)).await;
        match attempt.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(restored) => return Ok(restored),
            Err(why) => blank.waiting.wait_for(format!("{reason} ({why})")),
        }

        tokio::select! {
            // Waiting as long as the attempt took keeps a large, unusable backup from being downloaded
            // continuously.
            () = tokio::time::sleep(started.elapsed().max(RETRY_INTERVAL)) => {}
            running = blank.find_running_cluster() => return Err(running),
        }
    }
}

/// Returns the start of the proposer's log. `clients` has the initial members' client addresses by member
/// slot.
pub(super) fn log_start(
    restored: RestoredState,
    initial_members: &[InitialMember],
    clients: &BTreeMap<u32, String>,
) -> SnapshotMeta {
    let RestoredState { index, term, ancestry } = restored;
    SnapshotMeta {
        index,
        term,
        membership: Arc::new(membership_with_ancestors(initial_members, clients, ancestry)),
    }
}
