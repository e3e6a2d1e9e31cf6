//! Configuration of the Raft core. Times are in ticks, whose length the driver chooses, and sizes are in
//! bytes.

use crate::types::NodeId;
use bytes::Bytes;
use thiserror::Error;

/// The Raft configuration of one node.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's ID, which must not be 0.
    pub id: NodeId,
    /// The minimum election timeout, in ticks. Each timeout is chosen at random from `[election_ticks, 2 *
    /// election_ticks)`, unless slow links or disks have stretched the range.
    ///
    /// A leader steps down after this time if it has not heard from a quorum (CheckQuorum) or its disk has
    /// stalled. If the other voters cannot form a quorum without it, the leader waits `election_stretch_max`
    /// times as long.
    pub election_ticks: u32,
    /// The maximum factor by which the election timeout grows while links or disks are slow. 1 disables the
    /// adaptation.
    pub election_stretch_max: u32,
    /// The heartbeat interval, in ticks. Must be at least 1 and less than half of `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The maximum total size of the entries in one append message, measured by [`crate::Entry::size_bytes`].
    /// A larger entry is sent on its own.
    pub max_append_bytes: usize,
    /// The maximum number of unacknowledged append messages per peer.
    pub max_inflight_appends: usize,
    /// Enables append batching: new entries wait until the previous append is acknowledged, for at most one
    /// tick, and are then sent together. With many writers, this trades a little latency for fewer messages
    /// and larger disk writes.
    pub gather_appends: bool,
    /// The maximum total size of unacknowledged entries per peer.
    pub max_inflight_bytes: usize,
    /// The maximum total size of uncommitted entries. Beyond it, the leader rejects proposals (backpressure).
    /// A proposal of any size is accepted when nothing is uncommitted.
    pub max_uncommitted_bytes: usize,
    /// The maximum total size of the entries that the driver has received to apply but not yet reported as
    /// applied. A larger entry is passed to the driver on its own.
    pub max_apply_bytes: usize,
    /// The maximum number of reads that can wait for quorum confirmation. Further reads are rejected.
    pub max_pending_reads: usize,
    /// The payload of the no-op entry with which this node starts a term as leader.
    pub term_stamp: Bytes,
    /// The seed for randomized election timeouts. The same seed and inputs always produce the same outputs.
    pub seed: u64,
}

/// An invalid Raft configuration. The message names the setting, its value and the valid range.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConfigError {
    /// The node ID is 0.
    #[error("id is 0: use any other number")]
    ZeroId,
    /// A setting that must be positive is 0.
    #[error("{setting} is 0: it must be at least 1")]
    Zero {
        /// The name of the setting that must not be 0.
        setting: &'static str,
    },
    /// The heartbeat interval is too long for the election timeout.
    #[error(
        "heartbeat_ticks is {heartbeat} and election_ticks {election}: heartbeat_ticks must be less than half of \
         election_ticks, so that one lost heartbeat causes no election"
    )]
    HeartbeatTooSlow {
        /// The configured heartbeat interval, in ticks.
        heartbeat: u32,
        /// The configured minimum election timeout, in ticks.
        election: u32,
    },
}

impl Config {
    /// Returns a configuration with the given ID and seed, and defaults that suit a local network.
    pub fn with_defaults(id: NodeId, seed: u64) -> Config {
        Config {
            id,
            election_ticks: 10,
            election_stretch_max: 1,
            heartbeat_ticks: 2,
            max_append_bytes: 1 << 20,
            max_inflight_appends: 64,
            gather_appends: false,
            max_inflight_bytes: 8 << 20,
            max_uncommitted_bytes: 64 << 20,
            max_apply_bytes: 16 << 20,
            max_pending_reads: 1 << 16,
            term_stamp: Bytes::new(),
            seed,
        }
    }

    /// Checks that each setting is in range and consistent with the others.
    pub fn validate(&self) -> Result<(), ConfigError> {
        if self.id == NodeId(0) {
            return Err(ConfigError::ZeroId);
        }

        let limits = [
            ("election_stretch_max", self.election_stretch_max as usize),
            ("heartbeat_ticks", self.heartbeat_ticks as usize),
            ("max_append_bytes", self.max_append_bytes),
            ("max_inflight_appends", self.max_inflight_appends),
            ("max_inflight_bytes", self.max_inflight_bytes),
            ("max_uncommitted_bytes", self.max_uncommitted_bytes),
            ("max_apply_bytes", self.max_apply_bytes),
            ("max_pending_reads", self.max_pending_reads),
        ];
        if let Some(&(setting, _)) = limits.iter().find(|(_, value)| *value == 0) {
            return Err(ConfigError::Zero { setting });
        }

        if self.heartbeat_ticks.saturating_mul(2) >= self.election_ticks {
            return Err(ConfigError::HeartbeatTooSlow {
                heartbeat: self.heartbeat_ticks,
                election: self.election_ticks,
            });
        }
        Ok(())
    }
}
