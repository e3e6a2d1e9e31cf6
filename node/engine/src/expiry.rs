//! Expiry of leases and lock waits. The leader proposes an `Expire` command when cluster time reaches the next
//! deadline.
//!
//! The store reports that deadline after each batch ([`balsa_store::LeaderHints`]). What actually expires is decided
//! when the entry is applied, from its timestamp and the keepalives that precede it in the log. A deposed leader is
//! therefore harmless: its entry either does not commit, or precedes everything that the next leader accepts. The next
//! leader continues from the newest timestamp in its log, so a lease keeps its remaining time. To keep that timestamp
//! recent, an idle leader proposes the command periodically while anything can expire.
//!
//! Nothing expires early. Expiry can be late by a tick, a commit and any backlog. Each tick expires at most
//! [`EXPIRE_BATCH`] leases and keys of one owner, or 12,800 per second by default, so mass expiry leaves most of the capacity for
//! writes. A leader change adds the time without a leader, plus at most [`UNLOGGED_MS`].

use super::Engine;
use super::event::Tickets;
use balsa_raft::Index;
use balsa_store::command::{Expire, Operation};
use balsa_store::{FIRST_LEVEL, LeaderHints};

/// The maximum number of leases that one `Expire` command expires, and of attached keys that it deletes.
const EXPIRE_BATCH: u32 = 128;

/// How far cluster time may run ahead of the log's newest timestamp while any lease or lock wait can expire, in ms.
const UNLOGGED_MS: u64 = 1_000;

/// Tracks the pending proposal to expire leases and lock waits (an `Expire` command). At most one is pending.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    proposed: Option<Index>,
}

impl<T: Tickets> Engine<T> {
    /// Clears the pending `Expire` proposal once the store has applied its index.
    pub(super) fn note_expired(&mut self) {
        self.expiry.proposed = self.expiry.proposed.filter(|proposed| *proposed > self.applied);
    }

    /// Clears the pending `Expire` proposal after a change of term or leader, which may have discarded the proposal.
    pub(super) fn forget_expiry(&mut self) {
        self.expiry.proposed = None;
    }

    /// As leader, proposes an `Expire` command if the deadline of a lease or lock wait has passed, if the log's
    /// newest timestamp is too old, or if an idle store keeps expired replies.
    pub(super) fn maybe_expire(&mut self) {
        if !self.raft.is_leader() || self.expiry.proposed.is_some() {
            return;
        }
        let (LeaderHints { due_ms, cleanup_ms, feature_level, .. }, now_ms) =
            (*self.leader_hints(), self.now_ms);
        // Clients' writes normally do the cleanup. The first feature level has no command for it.
        let cleanup_ms =
            cleanup_ms.filter(|_| feature_level > FIRST_LEVEL).map(|ms| ms.saturating_add(UNLOGGED_MS));
        let Some(next_ms) = due_ms.into_iter().chain(cleanup_ms).min() else { return };
        if self.clock.stamp(now_ms) >= next_ms
            || due_ms.is_some() && self.clock.unlogged_ms(now_ms) >= UNLOGGED_MS
        {
            self.expiry.proposed = self.propose_own(Operation::Expire(Expire { limit: EXPIRE_BATCH }));
        }
    }
}
