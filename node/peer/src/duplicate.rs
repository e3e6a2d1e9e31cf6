//! The state of a process that a peer has rejected, because its member is running at another address.
//!
//! Such a duplicate closes all its streams, and declares itself in each handshake, which every peer then
//! rejects. It therefore cannot slip in while the original reconnects to one peer, or restarts. Once no peer
//! has seen the original for a while, the member has moved, and this process takes its place.

use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long the original must be gone before its duplicate takes over.
const HOLD_TIME: Duration = Duration::from_secs(10);

/// The rejections of this process as a duplicate. All dialers share this state.
#[derive(Clone, Debug)]
pub(super) struct DuplicateState {
    started: Instant,
    /// The time of the last rejection. Each open stream has a receiver.
    rejected: watch::Sender<Option<Instant>>,
}

impl DuplicateState {
    pub(super) fn new() -> DuplicateState {
        DuplicateState { started: Instant::now(), rejected: watch::Sender::default() }
    }

    pub(super) fn is_duplicate(&self) -> bool {
        self.rejected.borrow().is_some_and(is_recent)
    }

    /// Records a rejection with the peer's `response`.
    pub(super) fn record_rejection(&self, response: &str) {
        // A new copy may be the first to reach a peer that has just restarted. The other peers reject it, so
        // it gives way.
        let dialling_since = self.rejected.borrow().map_or(self.started, |rejected| rejected + HOLD_TIME);
        let is_established = self.rejected.receiver_count() > 0 && !is_recent(dialling_since);
        if is_established {
            return;
        }

        // Log only the first of a series of rejections.
        let previous = self.rejected.send_replace(Some(Instant::now()));
        if !previous.is_some_and(is_recent) {
            tracing::error!(
                response,
                "this data directory is a copy of a member that is running at another address, and takes over only if that \
                 member stops. To make it a separate cluster, stop this node and run `balsa-node recover --data DIR --yes`"
            );
        }
    }

    /// Resolves once this process is known to be a duplicate.
    pub(super) async fn detected(&self) {
        // The channel cannot close, because `self` is a sender.
        let _ = self.rejected.subscribe().wait_for(|rejected| rejected.is_some_and(is_recent)).await;
    }
}

fn is_recent(time: Instant) -> bool {
    time.elapsed() < HOLD_TIME
}
