//! The node as one deterministic state machine: [`Event`]s in, [`Effect`]s out.
//!
//! The engine owns the consensus core, the writes and reads in progress, the directory of members and the cluster's clock.
//! It knows no sockets, files, threads or clocks: the shell (`node/src/shell`) and the simulator bring it events and carry
//! out its effects, so that both run the very same node. Two stages do its slow work, each in order and just as
//! deterministic: [`log_stage`] (*persist*) and [`apply_stage`] (*apply*, *respond*), whose jobs are in [`apply_jobs`].
//! Off the way of a write, [`flush_stage`] writes to disk what was applied.
//!
//! The way of a write: [`Event::Write`] → *propose* and *append* (`writes`) → [`Effect::Log`] and [`Effect::Send`] side
//! by side → [`Event::Persisted`] and the peers' answers → *commit* → [`Effect::Apply`] → *respond*. A read asks only "may
//! I?" (`reads`); values are read elsewhere, from the store's published state.
//!
//! Events are handled in batches: any number of [`Engine::handle`], then one [`Engine::finish`], which collects what the
//! core made of them. So everything that the core has to say to one peer leaves in one message.
//!
//! Invariants: each ticket is answered exactly once; what a message promises is durable before it leaves
//! ([`Engine::finish`] keeps it behind its [`PersistToken`]); `applied <= commit`.

mod admin;
pub mod apply_jobs;
pub mod apply_stage;
pub mod boot;
pub mod clock;
pub mod directory;
pub mod event;
mod expiry;
pub mod flush_stage;
pub mod health;
mod levels;
pub mod log_stage;
mod members;
pub mod message;
mod reads;
pub mod request;
pub mod safety;
pub mod snapshot_frame;
pub mod snapshot_receive;
pub mod snapshot_send;
mod snapshots;
pub mod status;
pub mod storage;
#[cfg(test)]
mod tests;
mod to_leader;
mod writes;

pub use event::{Committed, Effect, Event, LogJob, OfferDecision, Origin, Tickets};

use crate::admin::{Admins, CommittedBefore};
use crate::clock::ClusterClock;
use crate::directory::Directory;
use crate::expiry::Expiry;
use crate::health::Health;
use crate::levels::Levels;
use crate::members::Members;
use crate::message::PeerMessage;
use crate::reads::Reads;
use crate::snapshots::SnapshotsOut;
use crate::status::{ClusterId, Phase, Role, Status};
use crate::storage::Storage;
use crate::writes::Writes;
use balsa_log::LogStart;
use balsa_raft::message::Body;
use balsa_raft::ready::{Persist, PersistToken, Ready, SnapshotMeta};
use balsa_raft::{Entry, EntryKind, Index, NodeId, Raft, Term};
use balsa_store::LeaderHints;
use balsa_store::command::{self, Compact, Operation};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The engine's settings.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// This node.
    pub id: NodeId,
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its slot.
    pub slot: u32,
    /// Grows with every start of the process. IDs of requests between nodes begin at a multiple of it, so that an answer to
    /// an earlier process is never mistaken for one to this process.
    pub incarnation: u64,
    /// Where peers reach this node, as configured now: the membership may have an older address.
    pub peer_address: String,
    /// Addresses of peers by slot that override what the membership records (names are resolved at every dial).
    pub fixed_addresses: BTreeMap<u32, String>,
    /// The feature level that this node supports: all that its build knows, or less, so that one can still go back to an
    /// older build.
    pub feature_level: u32,
    /// Writes in progress at once; further ones are refused.
    pub max_writes: usize,
    /// Reads in progress at once; further ones are refused.
    pub max_reads: usize,
    /// How long a read waits for the leader's answer before it is asked again, in ms.
    pub read_retry_ms: u64,
    /// How long the leader remembers for whom it proposed a forwarded write, in ms.
    pub forwarded_ttl_ms: u64,
    /// How many ticks there are between two checks of the deadlines.
    pub deadline_ticks: u64,
    /// The log keeps about this much from before the store's newest durable state, in bytes, for followers that lag.
    pub log_margin_bytes: usize,
    /// While the leader's log is smaller than this, it keeps what living followers still need, in bytes.
    pub log_hold_bytes: usize,
    /// A disk with less free space than this is low, in bytes.
    pub disk_headroom_bytes: u64,
    /// What the store may take on the disk before writes that need room are refused, in bytes; 0: no limit.
    pub quota_bytes: u64,
    /// Outgoing snapshots at once; further peers wait.
    pub max_snapshots: usize,
    /// A peer that was heard from within this time counts as alive, in ms.
    pub alive_ms: u64,
    /// A disk whose syncs take this long counts as stalled, in ms. At most half of the longest election timeout, because an
    /// election waits for two syncs in a row.
    pub stalled_sync_ms: u64,
    /// How long a leader that stops waits for another to take over, in ms.
    pub handover_ms: u64,
}

/// How this node reaches the leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Link {
    /// It leads.
    Here,
    /// Over an open connection.
    Peer(NodeId),
    /// Not at all.
    None,
}

/// The node; see the module.
pub struct Engine<T: Tickets> {
    config: EngineConfig,
    raft: Raft,
    directory: Directory,
    clock: ClusterClock,
    now_ms: u64,
    ticks: u64,
    applied: Index,
    /// What a leader had committed when this node first heard from it, and the leader's term: this node has caught up once
    /// that is applied. Never changes after that.
    catch_up_to: Option<(Term, Index)>,
    /// The highest index that any leader has said to be committed; `raft.commit_index() <= told_commit` while this node
    /// lags, but not always (a leader is told nothing).
    told_commit: Index,
    /// The term of the leader that last said so: before a leader's first append, nothing is known about what it has
    /// committed.
    told_in: Term,
    /// When this node last knew that its store held all that was committed, in ms of `now_ms`.
    fresh_ms: u64,
    /// Open connections.
    connected: BTreeSet<NodeId>,
    /// Those of them that were not heard from since: another process may be there now, which has not said yet what it runs.
    unheard: BTreeSet<NodeId>,
    /// What this node knows about the others, and whether it is still a member.
    members: Members,
    levels: Levels,
    storage: Storage,
    health: Health,
    expiry: Expiry,
    /// Messages that wait for a write to the log, in order.
    behind_disk: VecDeque<(PersistToken, Vec<balsa_raft::message::Message>)>,
    writes: Writes<T>,
    reads: Reads<T>,
    admins: Admins<T>,
    committed_before: CommittedBefore,
    snapshots_out: SnapshotsOut,
    /// The flush before the newest one: the log may be released up to there.
    flushed_before: Index,
    /// The entry that is to compact the store's history; one at a time.
    compacting: Option<Index>,
    leader_changes: u64,
    /// The term that was on disk at the start.
    first_term: Term,
    /// The last leader known, and its term.
    last_leader: Option<(Term, NodeId)>,
    stopping: Option<Stopping>,
    effects: Vec<Effect<T>>,
    status_changed: bool,
}

/// Shutting down.
struct Stopping {
    deadline_ms: u64,
    handed_over: bool,
}

impl<T: Tickets> Engine<T> {
    /// An engine around a core; `clock` has cluster time according to log and store, `hints` are the store's.
    pub fn new(config: EngineConfig, raft: Raft, clock: ClusterClock, hints: LeaderHints) -> Engine<T> {
        let last_id = config.incarnation << 12;
        let (applied, first_term) = (raft.applied_index(), raft.term());
        let mut engine = Engine {
            config,
            raft,
            directory: Directory::default(),
            clock,
            now_ms: 0,
            ticks: 0,
            applied,
            catch_up_to: None,
            told_commit: Index::ZERO,
            told_in: Term(0),
            fresh_ms: 0,
            connected: BTreeSet::new(),
            unheard: BTreeSet::new(),
            members: Members::default(),
            levels: Levels::new(hints),
            storage: Storage::default(),
            health: Health::default(),
            expiry: Expiry::default(),
            behind_disk: VecDeque::new(),
            writes: Writes::new(last_id),
            reads: Reads::new(last_id),
            admins: Admins::new(last_id),
            committed_before: CommittedBefore::default(),
            snapshots_out: SnapshotsOut::default(),
            flushed_before: Index::ZERO,
            compacting: None,
            leader_changes: 0,
            first_term,
            last_leader: None,
            stopping: None,
            effects: Vec::new(),
            status_changed: true,
        };
        engine.membership_changed();
        engine
    }

    /// Takes an event; its effects come with the next [`Engine::finish`].
    pub fn handle(&mut self, now_ms: u64, event: Event<T>) {
        self.now_ms = self.now_ms.max(now_ms);
        match event {
            Event::Tick => self.tick(),
            Event::Write { ticket, command, repeatable, deadline_ms } => {
                self.handle_write(ticket, command, repeatable, deadline_ms);
            }
            Event::Read { ticket, deadline_ms } => self.handle_read(ticket, deadline_ms),
            Event::Admin { ticket, request, deadline_ms } => self.handle_admin(ticket, request, deadline_ms),
            Event::Message { from, message } => self.handle_message(from, message),
            Event::Connected(peer) => {
                self.connected.insert(peer);
                self.unheard.insert(peer);
                self.introduce_to(peer);
                self.raft.handle_connection_restored(peer);
                if self.last_leader.is_none() && self.raft.term() == self.first_term {
                    let connected = &self.connected;
                    self.raft.maybe_hasten_first_election(|id| connected.contains(&id));
                }
            }
            Event::Disconnected(peer) => {
                self.unheard.remove(&peer);
                if self.connected.remove(&peer) {
                    self.forwards_broken(peer);
                    self.reads_broken(peer);
                    self.admins_broken(peer);
                    self.raft.handle_connection_lost(peer);
                }
            }
            Event::ToldRemoved { by } => self.handle_told_removed(by),
            Event::NotSent { to, message } => self.handle_not_sent(to, message),
            Event::Persisted(token) => self.handle_persisted(token),
            Event::Applied { index, hints } => self.handle_applied(index, hints),
            Event::Flushed(index) => self.handle_flushed(index),
            Event::SnapshotBegun { to, index } => self.handle_snapshot_begun(to, index),
            Event::SnapshotSent { to, index } => self.handle_snapshot_sent(to, index),
            Event::SnapshotOffered { from, term, offer } => self.handle_snapshot_offered(from, term, offer),
            Event::SnapshotInstalled { meta, time_ms, hints } => {
                self.handle_snapshot_installed(meta, time_ms, hints);
            }
            Event::Space(space) => self.handle_space(space),
            Event::DiskProbed { took_ms } => self.health.disk_probed(self.now_ms, took_ms),
            Event::Stop => self.handle_stop(),
        }
    }

    /// Ends a batch of events: collects what the core made of them, and returns all effects, in order.
    pub fn finish(&mut self) -> Vec<Effect<T>> {
        self.place_waiting();
        self.place_waiting_admins();
        self.ask_reads();
        let ready = self.raft.take_ready();
        if !ready.is_empty() {
            self.carry_out(ready);
        }
        self.maybe_settle_membership();
        self.maybe_hand_over();
        self.effects.drain(..).collect() // keeps the room for the next batch
    }

    fn tick(&mut self) {
        self.ticks += 1;
        if !self.is_removed() {
            self.raft.tick(); // a removed node asks for no votes
        }
        self.maybe_expire();
        if self.ticks.is_multiple_of(self.config.deadline_ticks) {
            self.ask_whether_fresh();
            self.expire_writes();
            self.expire_reads();
            self.expire_admins();
            self.expire_leaving();
            self.review_health();
            self.tell_standing();
            self.note_committed();
            self.forget_snapshots_done();
            self.maybe_promote();
            self.maybe_raise_level();
            self.maybe_leave_to_roomier();
            self.status_changed = true; // indexes and lag move all the time
        }
    }

    fn handle_message(&mut self, from: NodeId, message: PeerMessage) {
        self.heard_from(from);
        match message {
            PeerMessage::Raft(message) => {
                if message.from != from || message.to != self.config.id {
                    return; // not the sender that the connection has proved
                }
                let sender_term = message.term;
                // A heartbeat's commit index is limited to what this node is known to hold; an append has the full one.
                let told = match &message.body {
                    Body::Append { commit, .. } => Some(*commit),
                    _ => None,
                };
                if matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
                    self.heard_candidate(from);
                }
                self.raft.step(message);
                if self.raft.leader() == Some(from) && sender_term == self.raft.term() {
                    self.heard_from_leader(told);
                }
            }
            PeerMessage::Introduce { peer_address, build, is_low_on_disk, free_bytes, report } => {
                self.handle_introduction(from, peer_address, build);
                self.note_disk(from, is_low_on_disk, free_bytes);
                self.note_report(from, report);
            }
            PeerMessage::Standing { members } => self.handle_standing(from, members),
            PeerMessage::Forward { id, command } => self.handle_forward(from, id, command),
            PeerMessage::ForwardReply { id, result } => self.handle_forward_reply(from, id, result),
            PeerMessage::ReadIndex { id, term } => self.handle_read_index(from, id, term),
            PeerMessage::ReadIndexReply { id, index } => self.handle_read_index_reply(from, id, index),
            PeerMessage::Admin { id, request } => self.handle_peer_admin(from, id, request),
            PeerMessage::AdminReply { id, result } => self.handle_admin_reply(from, id, result),
        }
    }

    /// The leader is alive; `told`: the index that it says is committed, even if that is far beyond what this node holds.
    fn heard_from_leader(&mut self, told: Option<Index>) {
        if let Some(told) = told {
            self.told_commit = self.told_commit.max(told);
            self.told_in = self.raft.term();
            self.catch_up_with(told);
        }
        let has_all = self.applied >= self.told_commit.max(self.raft.commit_index());
        if self.is_caught_up() && has_all && self.told_in == self.raft.term() {
            self.fresh_ms = self.now_ms;
        }
    }

    /// Until it has caught up, a node aims at the index that the newest leader named first.
    fn catch_up_with(&mut self, index: Index) {
        let term = self.raft.term();
        if !self.is_caught_up() && self.catch_up_to.is_none_or(|(of, _)| of != term) {
            self.catch_up_to = Some((term, index));
            self.status_changed = true;
        }
    }

    fn is_caught_up(&self) -> bool {
        self.catch_up_to.is_some_and(|(_, index)| self.applied >= index)
    }

    fn handle_not_sent(&mut self, to: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Raft(_) => self.raft.handle_unreachable(to),
            PeerMessage::Forward { id, .. } => self.handle_forward_not_sent(id),
            // Reads are asked again anyway; if a reply is lost, the asker's deadline passes.
            _ => {}
        }
    }

    fn handle_persisted(&mut self, token: PersistToken) {
        while self.behind_disk.front().is_some_and(|(behind, _)| *behind <= token) {
            let (_, messages) = self.behind_disk.pop_front().unwrap_or_default();
            self.send_all(messages);
        }
        self.raft.handle_persisted(token);
        self.health.persist_ended(self.now_ms, !self.behind_disk.is_empty());
    }

    fn handle_applied(&mut self, index: Index, hints: LeaderHints) {
        if index < self.applied {
            return; // later entries were applied in this engine's turn meanwhile, and their hints are newer
        }
        self.applied = index;
        self.note_hints(hints);
        self.note_expired();
        self.raft.handle_applied(index.min(self.raft.handed_out_index()));
        self.release_applied_reads();
        if self.compacting.is_some_and(|proposed| proposed <= index) {
            self.compacting = None;
        }
        if let Some(revision) = hints.wants_compaction {
            self.compact(revision);
        }
    }

    /// As leader: proposes to forget history up to `revision`. Returns `false` if it cannot now, because one compaction is
    /// under way.
    fn compact(&mut self, revision: u64) -> bool {
        let may = self.compacting.is_none() && self.raft.is_leader();
        if may {
            self.compacting = self.propose_own(Operation::Compact(Compact::at(revision)));
        }
        may
    }

    /// The store is durable up to `index`. The log is released one flush late, only while it is larger than the margin that
    /// followers may need, and only up to what living followers still need. If the disk is low, its room matters more.
    fn handle_flushed(&mut self, index: Index) {
        let is_low = self.is_low_on_disk(self.config.id);
        if is_low || self.log_bytes() > self.config.log_margin_bytes {
            let flushed = if is_low { index } else { self.flushed_before };
            let to = flushed.min(self.raft.applied_index());
            let to = self.needed_of_log().map_or(to, |needed| to.min(needed));
            if let Some(meta) =
                self.raft.snapshot_meta_at(to).filter(|meta| meta.index >= self.raft.first_index())
            {
                self.raft.compact(to);
                self.effects.push(Effect::Log(LogJob::Release(log_start(&meta))));
            }
        }
        self.flushed_before = index;
    }

    fn handle_stop(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        self.status_changed = true;
        self.stopping =
            Some(Stopping { deadline_ms: self.now_ms + self.config.handover_ms, handed_over: false });
        if self.raft.is_leader() {
            let _ = self.raft.transfer_leadership(None); // alone, or nobody is fit: the deadline ends the wait
        }
    }

    fn maybe_hand_over(&mut self) {
        let alone = self.raft.membership().voters.len() <= 1 || self.is_removed();
        let leads = self.raft.is_leader();
        let now = self.now_ms;
        if let Some(stopping) = &mut self.stopping
            && !stopping.handed_over
            && (!leads || alone || now >= stopping.deadline_ms)
        {
            stopping.handed_over = true;
            self.effects.push(Effect::HandedOver);
        }
    }

    fn carry_out(&mut self, ready: Ready) {
        if let Some(why) = ready.resigned {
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
        for to in ready.snapshots_wanted {
            self.begin_snapshot(to);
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
        self.health.leader_changed();
        self.members.leader_changed(self.raft.is_leader().then_some(self.now_ms));
        if self.raft.is_leader() {
            self.clock.start_leading(self.now_ms);
            self.begin_relief_anew();
            self.catch_up_with(self.raft.last_index());
        } else {
            self.clock.stop_leading();
        }
        self.give_up_snapshots();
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
            self.clock.logged(self.now_ms, entry.index, command::stamp_of(&entry.data));
        }
        let reset = snapshot.as_ref().map(log_start);
        self.effects.push(Effect::Log(LogJob::Persist { token, hard_state, reset, entries }));
        self.behind_disk.push_back((token, then_send));
    }

    fn apply(&mut self, entries: Vec<Entry>) {
        let mut committed = Vec::with_capacity(entries.len());
        for entry in entries {
            let origin = self.take_origin(&entry);
            self.membership_committed(&entry);
            self.clock.committed(entry.index);
            committed.push(Committed { entry, origin });
        }
        self.effects.push(Effect::Apply(committed));
    }

    fn link_to_leader(&self) -> Link {
        match self.raft.leader() {
            _ if self.is_removed() => Link::None,
            Some(leader) if leader == self.config.id => Link::Here,
            Some(leader) if self.connected.contains(&leader) => Link::Peer(leader),
            _ => Link::None,
        }
    }

    fn role(&self) -> Role {
        match self.raft.role() {
            _ if self.is_removed() => Role::Follower,
            balsa_raft::Role::Leader => Role::Leader,
            balsa_raft::Role::Candidate | balsa_raft::Role::PreCandidate => Role::Candidate,
            balsa_raft::Role::Follower if self.raft.membership().learners.contains(&self.config.id) => {
                Role::Learner
            }
            balsa_raft::Role::Follower => Role::Follower,
        }
    }

    /// The core, to look at.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// When this node last knew that its store held everything that was committed, in ms of the engine's clock.
    pub fn fresh_ms(&self) -> u64 {
        self.fresh_ms
    }

    /// The status to publish, if it has changed since it was last taken.
    pub fn take_status(&mut self) -> Option<Status> {
        std::mem::take(&mut self.status_changed).then(|| self.status())
    }

    /// The current status.
    pub fn status(&self) -> Status {
        Status {
            cluster: Some(self.config.cluster),
            node: Some(self.config.id),
            slot: self.config.slot,
            phase: match self.stopping {
                Some(_) => Phase::Stopping,
                None if self.is_removed() => Phase::Removed,
                None => Phase::Running,
            },
            waiting_for: self.removal().map(|removal| removal.advice().to_string()),
            role: self.role(),
            term: self.raft.term(),
            leader: self.raft.leader().filter(|_| !self.is_removed()),
            first_index: self.raft.first_index(),
            last_index: self.raft.last_index(),
            commit_index: self.raft.commit_index(),
            applied_index: self.applied,
            caught_up: self.is_caught_up(),
            feature_level: self.level(),
            cluster_time_ms: self.clock.estimate(self.now_ms),
            storage_full: self.storage_full().map(str::to_owned),
            store_bytes: self.store_bytes(),
            members: self.directory.members.iter().map(|member| self.member_status(member)).collect(),
            leader_changes: self.leader_changes,
        }
    }
}

/// A snapshot's place, as the log records it.
pub fn log_start(meta: &SnapshotMeta) -> LogStart {
    LogStart { index: meta.index, term: meta.term, membership: meta.membership.encode() }
}
