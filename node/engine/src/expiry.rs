//! Expiry of leases and lock waits. The leader proposes an `Expire` command when cluster time reaches the
//! next deadline.
//!
//! The store reports that deadline after each batch ([`balsa_store::LeaderHints`]). What actually expires is
//! decided when the entry is applied, from its timestamp and the keepalives that precede it in the log. A
//! deposed leader is therefore harmless: its entry either does not commit, or precedes everything that the
//! next leader accepts. The next leader continues from the newest time that it knows, so a lease keeps its
//! remaining time. Only the log's time survives a crash of all members, so an idle leader proposes the
//! command now and then while anything can expire.
//!
//! Nothing expires early. Expiry can be late by a tick, a commit and any backlog. Each tick expires at most
//! [`EXPIRE_BATCH`] leases and keys of one owner, or 12,800 per second by default, so mass expiry leaves most
//! of the capacity for writes. A leader change adds the time without a leader, plus at most [`UNLOGGED_MS`].

use super::Engine;
use super::clock::LeaderTime;
use super::event::Tickets;
use balsa_raft::{Index, NodeId};
use balsa_store::command::{Expire, Operation};
use balsa_store::{FIRST_LEVEL, LeaderHints};

/// The maximum number of leases that one `Expire` command expires, and of attached keys that it deletes.
const EXPIRE_BATCH: u32 = 128;

/// How far cluster time may run ahead of the log's newest timestamp while a deadline is near, in ms.
const UNLOGGED_MS: u64 = 1_000;
/// Before a distant deadline, the limit is the remaining time divided by this number, up to
/// [`UNLOGGED_MS_MAX`].
const UNLOGGED_DIVISOR: u64 = 100;
const UNLOGGED_MS_MAX: u64 = 60_000;
/// Every build that supports this feature level reads a [`LeaderTime`].
const LEADER_TIME_LEVEL: u32 = 7;

/// Tracks the pending proposal to expire leases and lock waits (an `Expire` command). At most one is pending.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    proposed: Option<Index>,
    /// Whether a member may lack the announced time, as after its restart.
    is_time_wanted: bool,
}

impl<T: Tickets> Engine<T> {
    /// Clears the pending `Expire` proposal once the store has applied its index.
    pub(super) fn note_expired(&mut self) {
        self.expiry.proposed = self.expiry.proposed.filter(|proposed| *proposed > self.applied);
    }

    /// Clears the pending `Expire` proposal after a change of term or leader, which may have discarded the
    /// proposal.
    pub(super) fn forget_expiry(&mut self) {
        self.expiry.proposed = None;
    }

    /// Records a leader's time, if this node's log ends with that leader's entries.
    pub(super) fn note_leader_time(&mut self, time: Option<LeaderTime>) {
        if let Some(time) = time.filter(|time| time.term == self.raft.last_entry().term.0) {
            self.clock.announce(self.now_ms, time);
        }
    }

    /// Makes a leader log its time within [`UNLOGGED_MS`].
    pub(super) fn log_time_soon(&mut self) {
        self.expiry.is_time_wanted = true;
    }

    /// Returns whether the log's newest timestamp is too old for a deadline in `remaining_ms`.
    fn must_log_time(&mut self, remaining_ms: u64) -> bool {
        let unlogged_ms = self.clock.unlogged_ms(self.now_ms);
        let is_older_build = |id| self.reported_level(NodeId(id)).unwrap_or(self.level()) < LEADER_TIME_LEVEL;
        unlogged_ms >= UNLOGGED_MS
            && (unlogged_ms >= UNLOGGED_MS_MAX.min(remaining_ms / UNLOGGED_DIVISOR)
                || self.expiry.is_time_wanted
                || self.directory.members.iter().any(|member| is_older_build(member.id)))
    }

    /// As leader, proposes an `Expire` command if the deadline of a lease or lock wait has passed, if the
    /// log's newest timestamp is too old, or if an idle store keeps expired replies.
    pub(super) fn maybe_expire(&mut self) {
        if !self.raft.is_leader() || self.expiry.proposed.is_some() {
            return;
        }
        let LeaderHints { due_ms, cleanup_ms, feature_level, .. } = *self.leader_hints();
        // Clients' writes normally do the cleanup. The first feature level has no command for it.
        let cleanup_ms =
            cleanup_ms.filter(|_| feature_level > FIRST_LEVEL).map(|ms| ms.saturating_add(UNLOGGED_MS));
        let Some(next_ms) = due_ms.into_iter().chain(cleanup_ms).min() else { return };
        let time_ms = self.clock.stamp(self.now_ms);
        if time_ms >= next_ms || due_ms.is_some_and(|due_ms| self.must_log_time(due_ms - time_ms)) {
            self.expiry.is_time_wanted = false;
            self.expiry.proposed = self.propose_own(Operation::Expire(Expire { limit: EXPIRE_BATCH }));
        }
    }
}
