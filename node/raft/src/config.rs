//! The settings of the core. All times are in ticks, all sizes in bytes. Only the driver knows how long a tick is.

use crate::types::NodeId;
use thiserror::Error;

/// The settings of one node's core.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's identity; not 0.
    pub id: NodeId,
    /// The shortest election timeout in ticks while links and disks are fast. Each timeout is drawn at random from
    /// `[election_ticks, 2 * election_ticks)`. A leader also steps down after this time if it hears from no quorum or its
    /// disk has stalled, provided that the other voters form a quorum; otherwise it waits `election_stretch_max` times as long.
    pub election_ticks: u32,
    /// The factor by which `election_ticks` may be stretched while links or disks are slow; 1: never.
    pub election_stretch_max: u32, // second evening: pace
    /// Ticks between a leader's heartbeats; at least 1 and below half of `election_ticks`.
    pub heartbeat_ticks: u32,
    /// The limit for the entries of one append message, in bytes by [`crate::Entry::size_bytes`]. A single entry is sent
    /// whatever its size.
    pub max_append_bytes: usize,
    /// The number of appends to one peer that may be unanswered.
    pub max_inflight_appends: usize,
    /// Whether new entries wait for the answer to the previous append, for a tick at most, and are then sent together.
    /// This means fewer messages and larger disk writes, for a little more delay when there are many writers.
    pub gather_appends: bool, // second evening: gathering
    /// Bytes of entries to one peer that may be unanswered.
    pub max_inflight_bytes: usize,
    /// The bytes of proposals that may be uncommitted before further ones are refused. A single proposal is accepted
    /// whatever its size.
    pub max_uncommitted_bytes: usize,
    /// The bytes of entries that may be handed out and not yet reported as applied. A single entry is handed out whatever
    /// its size.
    pub max_apply_bytes: usize,
    /// The number of reads that may wait for confirmation before further ones are refused.
    pub max_pending_reads: usize,
    /// Seeds the election timeouts; equal seeds and inputs give equal outputs.
    pub seed: u64,
}

/// A setting that cannot work. The message gives its name, its value and what would be valid.
#[derive(Clone, PartialEq, Eq, Debug, Error)]
pub enum ConfigError {
    /// Identity 0.
    #[error("id is 0: use any other number")]
    ZeroId,
    /// A limit of 0.
    #[error("{setting} is 0: it must be at least 1")]
    Zero {
        /// The setting's name.
        setting: &'static str,
    },
    /// Too few heartbeats in an election timeout.
    #[error(
        "heartbeat_ticks is {heartbeat} and election_ticks {election}: heartbeat_ticks must be less than half of \
         election_ticks, so that one lost heartbeat causes no election"
    )]
    HeartbeatTooSlow {
        /// `heartbeat_ticks`.
        heartbeat: u32,
        /// `election_ticks`.
        election: u32,
    },
}

impl Config {
    /// Settings that suit a node on a local network; the driver chooses identity and seed.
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
            seed,
        }
    }

    /// Checks the relations between the settings; fills nothing in.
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
