//! The handling of the Raft core's output, a [`Ready`].

use crate::event::{self, Committed, Effect, LogJob, Tickets};
use crate::message::PeerMessage;
use crate::{Engine, log_start};
use balsa_raft::message::Body;
use balsa_raft::ready::{Persist, PersistToken, Ready};
use balsa_raft::{Entry, EntryId, EntryKind};
use balsa_store::command;

impl<T: Tickets> Engine<T> {
    pub(super) fn carry_out(&mut self, ready: Ready) {
        if let Some(why) = ready.stepped_down {
            tracing::warn!(node = %self.config.id, reason = %why, "this node stops leading");
        }
        if ready.role_changed {
            self.role_changed();
        }
        if ready.membership_changed {
            self.membership_changed();
        }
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
        for (to, first) in ready.entries_wanted {
            self.effects.push(Effect::Log(LogJob::Archive(event::ArchiveJob::Read(to, first))));
        }
        for to in ready.snapshots_wanted {
            self.begin_snapshot(to);
        }
        for anomaly in ready.anomalies {
            self.handle_anomaly(anomaly);
        }
    }

    fn role_changed(&mut self) {
        self.status_changed = true;
        let leader = self.raft.leader().map(|leader| (self.raft.term(), leader));
        if leader.is_some() && leader != self.last_leader {
            self.last_leader = leader;
            self.leader_changes += 1;
        }
        self.forget_raising();
        self.forget_expiry();
        self.compacting = None;
        self.redirect_writes();
        self.drop_archive();
        self.health.leader_changed();
        self.members.leader_changed(self.raft.is_leader().then_some(self.now_ms));
        if self.raft.is_leader() {
            self.clock.start_leading(self.now_ms);
            self.space_policy.start_leading(self.now_ms, self.leader_hints().held);
            self.catch_up_with(self.raft.last_index());
        } else {
            self.clock.stop_leading();
        }
        self.cancel_unneeded_snapshots();
        self.transfers_ended();
        self.leader_may_be_introduced();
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

    fn send_all(&mut self, messages: Vec<balsa_raft::message::Message>) {
        if messages.iter().any(|message| matches!(message.body, Body::TimeoutNow { .. })) {
            self.note_handover();
        }
        let send = |message: balsa_raft::message::Message| Effect::Send {
            to: message.to,
            message: PeerMessage::Raft(message),
        };
        self.effects.extend(messages.into_iter().map(send));
    }

    fn persist(&mut self, persist: Persist) {
        let Persist { token, hard_state, entries, snapshot, then_send } = persist;
        if let Some(first) = entries.first() {
            self.clock.replaced_from(first.index);
        }
        for entry in entries.iter().filter(|entry| entry.kind == EntryKind::Command) {
            self.clock.note_command_of(entry.term);
            self.clock.logged(self.now_ms, entry.index, command::stamp_of(&entry.data));
        }
        if let Some(meta) = &snapshot {
            self.integrity.history.add_snapshot(EntryId { term: meta.term, index: meta.index });
        }
        let reset = snapshot.as_ref().map(log_start);
        self.effects.push(Effect::Log(LogJob::Persist { token, hard_state, reset, entries }));
        self.awaiting_persist.push_back((token, then_send));
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            let origin = self.take_origin(&entry);
            self.membership_committed(&entry);
            self.clock.committed(entry.index);
            self.integrity.history.add_entry(&entry);
            self.load.add(&entry);
            committed.push(Committed { entry, origin });
        }
        self.effects.push(Effect::Apply(committed));
    }

    pub(super) fn handle_persisted(&mut self, token: PersistToken) {
        while self.awaiting_persist.front().is_some_and(|(behind, _)| *behind <= token) {
            let (_, messages) = self.awaiting_persist.pop_front().unwrap_or_default();
            self.send_all(messages);
        }
        self.raft.handle_persisted(token);
        self.health.persist_ended(self.now_ms, !self.awaiting_persist.is_empty());
        self.archive_backlog();
    }
}
