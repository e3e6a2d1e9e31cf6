//! Detection of a lasting loss of the leader, as opposed to an ordinary election.

use crate::state::Service;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// Interval at which the monitor reads the engine's status.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which a request that waits for an election reads the engine's status.
const ELECTION_POLL: Duration = Duration::from_millis(20);
/// The number of election timeouts without a leader after which the leader counts as lost.
const ELECTION_TIMEOUTS_MAX: u32 = 3;

/// The state that [`Service::monitor_leader`] publishes.
#[derive(Default)]
pub(crate) struct LeaderMonitor {
    is_lost: watch::Sender<bool>,
}

impl Service {
    /// Tracks how long this node has had no leader. Never returns, and must run for the leader to count as
    /// lost.
    pub async fn monitor_leader(&self) {
        let limit = ELECTION_TIMEOUTS_MAX * self.limits.election_timeout;
        let mut leaderless_since = None;
        let mut leader_changes = 0;

        loop {
            // A leader that came and went between two checks also restarts the time.
            let status = self.handle.status();
            if status.leader.is_some() || status.leader_changes != leader_changes {
                leaderless_since = None;
                leader_changes = status.leader_changes;
            }

            // Receivers are woken only while the leader is lost, so open streams cost nothing in a healthy
            // cluster.
            self.leader.is_lost.send_if_modified(|is_lost| {
                *is_lost = status.leader.is_none()
                    && leaderless_since.get_or_insert_with(Instant::now).elapsed() >= limit;
                *is_lost
            });
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns whether this node knows a leader.
    pub fn has_leader(&self) -> bool {
        self.handle.status().leader.is_some()
    }

    /// Returns whether this node has had no leader for three election timeouts.
    pub fn is_leader_lost(&self) -> bool {
        *self.leader.is_lost.borrow() && !self.has_leader()
    }

    /// Waits until this node has had no leader for three election timeouts.
    pub async fn leader_lost(&self) {
        // The sender lives as long as `self`, so waiting cannot fail.
        let _ = self.leader.is_lost.subscribe().wait_for(|is_lost| *is_lost && !self.has_leader()).await;
    }

    /// Waits until this node knows a leader, or has had none for three election timeouts.
    pub async fn wait_for_election(&self) {
        while !self.has_leader() && !self.is_leader_lost() && !self.is_stopping() {
            tokio::time::sleep(ELECTION_POLL).await;
        }
    }
}
