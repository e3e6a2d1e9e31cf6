//! The handling of the Raft core's output, a [`Ready`]: turns it into effects, and tells the engine's parts
//! about new entries and a new role.

pub(crate) mod leader_history;
pub(crate) mod persist_queue;

use crate::event::{ArchiveJob, Committed, Effect, LogJob, Tickets};
use crate::message::PeerMessage;
use crate::storage::Trigger;
use crate::{Engine, log_start};
use balsa_raft::message::{Body, Message};
use balsa_raft::ready::{Persist, PersistToken, Ready};
use balsa_raft::{Entry, EntryId, EntryKind};
use balsa_store::command;

impl<T: Tickets> Engine<T> {
    /// Turns the core's output for a batch of events into effects.
    pub(super) fn handle_ready(&mut self, ready: Ready) {
        // The role and the membership come first, because they determine the peers that messages can reach.
        if let Some(why) = ready.stepped_down {
            tracing::warn!(node = %self.config.id, reason = %why, "this node stops leading");
        }
        if ready.role_changed {
            self.role_changed();
        }
        if ready.membership_changed {
            self.membership_changed();
        }

        // A leader's appends are in `send`, so it replicates in parallel with its own write (thesis 10.2.1).
        self.send_all(ready.send);
        if let Some(persist) = ready.persist {
            self.health.persist_began(self.now_ms);
            self.persist(persist);
        }
        if !ready.apply.is_empty() {
            self.apply(ready.apply);
        }

        for confirmed in ready.reads_confirmed {
            self.read_confirmed(confirmed);
        }
        for id in ready.reads_dropped {
            self.read_dropped(id);
        }

        // Followers that lack compacted entries get them from the archive, or get a snapshot.
        for (to, first) in ready.entries_wanted {
            self.effects.push(Effect::Log(LogJob::Archive(ArchiveJob::Read(to, first))));
        }
        for to in ready.snapshots_wanted {
            self.begin_snapshot(to);
        }

        for anomaly in ready.anomalies {
            self.handle_anomaly(anomaly);
        }
    }

    /// Sends the votes and acknowledgements that have waited for the log writes up to `token`.
    pub(super) fn handle_persisted(&mut self, token: PersistToken) {
        while let Some(messages) = self.awaiting_persist.pop_durable(token) {
            self.send_all(messages);
        }
        self.raft.handle_persisted(token);
        self.health.persist_ended(self.now_ms, !self.awaiting_persist.is_empty());
        self.archive_backlog();
    }

    /// Updates the parts after a change of role, term or leader.
    fn role_changed(&mut self) {
        self.status_changed = true;
        if let Some(leader) = self.raft.leader() {
            self.leaders.note_leader(self.raft.term(), leader);
        }

        // Another leader may overwrite this node's own proposals, so nothing may keep waiting for them.
        self.levels.forget_raising();
        self.expiry.forget_proposal();
        self.restart_storage_account();

        // Drop the state that was valid under the previous leader only.
        self.writes.redirect(self.raft.leader());
        self.reads.redirect(self.raft.leader());
        self.release_held_writes();
        self.drop_archive();
        self.health.leader_changed();
        self.members.leader_changed(self.now_ms, self.raft.is_leader());

        if self.raft.is_leader() {
            self.clock.start_leading(self.now_ms);
            // A new leader's log has every committed entry, but it does not know yet which those are.
            self.catch_up_with(self.raft.last_index());
        } else {
            self.clock.stop_leading();
        }

        self.cancel_unneeded_snapshots();
        self.transfers_ended();
        // The new leader may be known only by the address that it has reported.
        if self.addresses.has_introduced() {
            self.set_peers();
        }

        tracing::info!(
            node = %self.config.id,
            term = %self.raft.term(),
            role = ?self.role(),
            leader = self.raft.leader().map(tracing::field::display),
            commit = %self.raft.commit_index(),
            last = %self.raft.last_index(),
            "role or leader changed"
        );
    }

    fn send_all(&mut self, messages: Vec<Message>) {
        if messages.iter().any(|message| matches!(message.body, Body::TimeoutNow { .. })) {
            self.admins.note_handover(self.now_ms);
        }
        let send = |message: Message| Effect::Send { to: message.to, message: PeerMessage::Raft(message) };
        self.effects.extend(messages.into_iter().map(send));
    }

    /// Hands a write to the log stage, and holds back the messages that depend on it.
    fn persist(&mut self, persist: Persist) {
        let Persist { token, hard_state, entries, snapshot, then_send } = persist;

        // Cluster time follows the log's timestamps, so it also forgets those of overwritten entries.
        if let Some(first) = entries.first() {
            self.clock.replaced_from(first.index);
        }
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            self.clock.note_command_of(entry.term);
            self.clock.logged(self.now_ms, entry.index, command::stamp_of(&entry.data));
        }
        if let Some(meta) = &snapshot {
            self.integrity.note_snapshot(EntryId { term: meta.term, index: meta.index });
        }

        if !entries.is_empty() {
            self.step_storage(Trigger::Logged);
        }

        let reset = snapshot.as_ref().map(log_start);
        self.effects.push(Effect::Log(LogJob::Persist { token, hard_state, reset, entries }));
        self.awaiting_persist.push(token, then_send);
    }

    /// Hands committed entries to the apply stage, each with the caller that waits for its result.
    fn apply(&mut self, entries: Vec<Entry>) {
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            let origin = self.writes.take_origin(self.now_ms, &entry, &mut self.effects);
            self.membership_committed(&entry);
            self.clock.committed(entry.index);
            self.integrity.note_committed(&entry);
            self.load.add(entry.size_bytes());
            committed.push(Committed { entry, origin });
        }
        self.effects.push(Effect::Apply(committed));
    }
}
