//! The engine: a whole node as one deterministic state machine that turns [`Event`]s into [`Effect`]s.
//!
//! The [`Engine`] owns the Raft core, the pending writes and reads, the member directory and the cluster
//! clock. It does no I/O and reads no clock. A driver, either the shell (`node/src/shell`) or the simulator,
//! feeds it events and executes its effects, so production and simulation run the same code. Disk work
//! happens in three stages that are just as deterministic: [`log_stage`] persists entries, [`apply_stage`]
//! applies them (scheduled by [`apply_jobs`]), and [`flush_stage`] writes applied state to disk in the
//! background.
//!
//! A write arrives as [`Event::Write`] and is proposed. [`Effect::Log`] and [`Effect::Send`] persist and
//! replicate its entry in parallel. Once [`Event::Persisted`] and the peers' acknowledgements form a quorum,
//! [`Effect::Apply`] applies the entry and responds. For a linearizable read, the engine only runs ReadIndex
//! (Raft thesis 6.4); the caller then reads from the store.
//!
//! Events are batched: the driver calls [`Engine::handle`] any number of times, then [`Engine::finish`] once
//! to collect the effects. This lets the core combine a batch's entries into one message per peer.
//!
//! Invariants:
//! - Every ticket gets exactly one response.
//! - A vote or acknowledgement is sent only after the log write behind it is durable ([`PersistToken`]).
//! - The applied index never exceeds the commit index.
//!
//! `docs/internals/engine.md` is a guided tour with a reading order.

mod address_filter;
mod admin;
pub mod apply_jobs;
pub mod apply_stage;
mod archive;
pub mod boot;
pub mod clock;
mod connections;
pub mod directory;
pub mod event;
pub mod evidence;
mod expiry;
pub mod flush_stage;
pub mod health;
mod idle;
mod integrity;
mod levels;
pub mod limit;
pub mod log_stage;
mod members;
pub mod message;
mod reads;
mod repair;
pub mod request;
pub mod safety;
pub mod snapshot_frame;
pub mod snapshot_receive;
pub mod snapshot_send;
mod snapshots;
mod space;
pub mod status;
pub mod storage;
#[cfg(test)]
mod tests;
mod to_leader;
mod write_window;
mod writes;

pub use address_filter::StartKind;
pub use event::{Committed, Effect, Event, LogJob, OfferDecision, Origin, Tickets};

use crate::address_filter::AddressFilter;
use crate::admin::{AdminRequests, CatchUpTarget};
use crate::clock::ClusterClock;
use crate::directory::Directory;
use crate::evidence::Mark;
use crate::expiry::Expiry;
use crate::health::Health;
use crate::integrity::Integrity;
use crate::levels::Levels;
use crate::members::Members;
use crate::message::PeerMessage;
use crate::reads::Reads;
use crate::repair::Repair;
use crate::snapshots::OutgoingSnapshots;
use crate::space::SpacePolicy;
use crate::status::{ClusterId, Phase, Role, Status};
use crate::storage::Storage;
use crate::writes::Writes;
use balsa_log::LogStart;
use balsa_raft::message::Body;
use balsa_raft::ready::{Persist, PersistToken, Ready, SnapshotMeta};
use balsa_raft::{Entry, EntryId, EntryKind, Index, NodeId, Raft, Term};
use balsa_store::LeaderHints;
use balsa_store::command;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// The engine's settings.
#[derive(Clone, Debug)]
pub struct EngineConfig {
    /// This node's ID.
    pub id: NodeId,
    /// The ID of the cluster that this node belongs to.
    pub cluster: ClusterId,
    /// This node's slot, the stable member number that a replacement node takes over.
    pub slot: u32,
    /// A counter that increases with every process start. The IDs of requests to other nodes start at a
    /// multiple of the counter, so that a response meant for an earlier process is not matched to a request
    /// of the current process.
    pub incarnation: u64,
    /// This node's configured peer address. The membership may still record an older address.
    pub peer_address: String,
    /// The address of this node's etcd API, which it reports to its peers.
    pub etcd_address: status::EtcdAddress,
    /// Configured peer addresses by member slot, tried before the addresses in the membership. Host names are
    /// resolved on every connection attempt.
    pub fixed_addresses: BTreeMap<u32, String>,
    /// Addresses that are not dialled although the membership records them, until a peer introduces itself
    /// with one. They may belong to the cluster that this node's data was copied from.
    pub former_addresses: BTreeSet<String>,
    /// Whether the log may still have the addresses of such a cluster.
    pub start_kind: StartKind,
    /// The highest feature level that this node supports. Operators may set it below the build's maximum to
    /// keep a rollback to an older build possible.
    pub feature_level: u32,
    /// The maximum number of pending writes. Further writes are rejected as overloaded.
    pub max_writes: usize,
    /// The maximum number of pending reads. Further reads are rejected as overloaded.
    pub max_reads: usize,
    /// How long a follower waits for a ReadIndex response before it repeats the request, in ms.
    pub read_retry_ms: u64,
    /// How long the leader remembers which peer forwarded a write that has not committed yet, in ms.
    pub forwarded_ttl_ms: u64,
    /// The number of ticks between checks for requests whose deadline has passed.
    pub deadline_ticks: u64,
    /// The log size below which entries that some member lacks are kept, in bytes, so that it can catch up
    /// without a snapshot.
    pub log_margin_bytes: usize,
    /// The log size up to which a leader retains entries that live followers still need, in bytes.
    pub log_hold_bytes: usize,
    /// The disk space for entries that a member needs after its snapshot, in bytes.
    pub log_archive_bytes: u64,
    /// The free space below which a disk counts as low, in bytes.
    pub disk_headroom_bytes: u64,
    /// The store size on disk at which writes that need space are rejected, in bytes. 0 means no quota.
    pub quota_bytes: u64,
    /// The maximum number of concurrent outgoing snapshots. Further peers that need a snapshot wait.
    pub max_snapshots: usize,
    /// A peer counts as alive for this long after its last message, in ms.
    pub alive_ms: u64,
    /// The sync duration at which a disk counts as stalled, in ms. The value is at most half of the longest
    /// election timeout, because an election waits for two syncs in a row.
    pub stalled_sync_ms: u64,
    /// How long a leader that is shutting down waits for its leadership transfer, in ms.
    pub handover_ms: u64,
    /// How long a starting node waits for reports from all other voters, in ms. 0 skips the roll call.
    pub voter_wait_ms: u64,
    /// How long a starting node with no other voter in its log waits for voters that it may have forgotten,
    /// in ms.
    pub sole_voter_wait_ms: u64,
}

/// The route from this node to the current leader.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LeaderRoute {
    /// This node is the leader.
    Here,
    /// The leader is the peer with this ID, and this node has an open connection to it.
    Peer(NodeId),
    /// No leader is known, or this node has no connection to the leader.
    None,
}

/// A node's deterministic state machine. Feed it events with [`Engine::handle`], and collect effects with
/// [`Engine::finish`].
pub struct Engine<T: Tickets> {
    config: EngineConfig,
    raft: Raft,
    directory: Directory,
    clock: ClusterClock,
    now_ms: u64,
    ticks: u64,
    applied: Index,
    /// The catch-up target: a leader's term, and its commit index when this node first heard from that
    /// leader. The node has caught up once it has applied that index, and the target then changes only with a
    /// repair of the store.
    catch_up_to: Option<(Term, Index)>,
    /// The highest commit index that any leader has announced. It is ahead of the Raft core's commit index
    /// while this node lags, but can be lower on a leader, which receives no announcements.
    leader_commit: Index,
    /// The term of the last leader that announced its commit index. A new leader's commit index is unknown
    /// until its first append.
    leader_commit_term: Term,
    /// The last time at which the store was known to contain every committed entry, on the `now_ms` clock.
    fresh_ms: u64,
    /// The peers to which this node has an open connection.
    connected: BTreeSet<NodeId>,
    /// Connected peers that have sent nothing since they connected. Such a peer may have restarted with a
    /// different build.
    awaiting_first_message: BTreeSet<NodeId>,
    /// The peers whose streams to this node are open.
    inbound: BTreeSet<NodeId>,
    /// The state of the other members, and whether this node has been removed.
    members: Members,
    address_filter: AddressFilter,
    levels: Levels,
    storage: Storage,
    space_policy: SpacePolicy,
    health: Health,
    integrity: Integrity,
    repair: Repair,
    expiry: Expiry,
    load: idle::Load,
    /// Raft messages that must wait until a log write is durable, grouped by the token of that write, oldest
    /// first.
    awaiting_persist: VecDeque<(PersistToken, Vec<balsa_raft::message::Message>)>,
    writes: Writes<T>,
    reads: Reads<T>,
    admins: AdminRequests<T>,
    catch_up_target: CatchUpTarget,
    snapshots_out: OutgoingSnapshots,
    archived: archive::Archived,
    /// The log index up to which the store is durable, and at which its snapshots are taken.
    durable: Index,
    /// The log index of the store's newest flush since this node started.
    last_flush: Index,
    /// The log index of the store's second-newest flush. Under load, only log entries up to this index are
    /// dropped.
    flushed_before: Index,
    /// The log index of the pending proposal to compact the store's history. At most one is pending.
    compacting: Option<Index>,
    /// The wall clock, which only labels revisions.
    unix_ms: Option<u64>,
    leader_changes: u64,
    /// The term in which this process has started, or has resumed after a loss. Only there does it campaign
    /// without a timeout.
    first_term: Term,
    /// The most recent known leader, with its term.
    last_leader: Option<(Term, NodeId)>,
    stopping: Option<Stopping>,
    effects: Vec<Effect<T>>,
    status_changed: bool,
}

/// The state of a graceful shutdown.
struct Stopping {
    deadline_ms: u64,
    handed_over: bool,
}

impl<T: Tickets> Engine<T> {
    /// Creates an engine around a restored Raft core. `clock` is the cluster time recovered from the log and
    /// the store, `hints` come from the store's applied state, and `mark` from the data directory.
    pub fn new(
        config: EngineConfig,
        raft: Raft,
        clock: ClusterClock,
        hints: LeaderHints,
        mark: Option<Mark>,
    ) -> Engine<T> {
        let last_id = config.incarnation << 12;
        let (applied, first_term) = (raft.applied_index(), raft.term());
        let mut space_policy = SpacePolicy::default();
        space_policy.note_history(0, &hints.history);

        let mut engine = Engine {
            address_filter: AddressFilter::new(&config),
            config,
            raft,
            directory: Directory::default(),
            clock,
            now_ms: 0,
            unix_ms: None,
            ticks: 0,
            applied,
            catch_up_to: None,
            leader_commit: Index::ZERO,
            leader_commit_term: Term(0),
            fresh_ms: 0,
            connected: BTreeSet::new(),
            awaiting_first_message: BTreeSet::new(),
            inbound: BTreeSet::new(),
            members: Members::default(),
            levels: Levels::new(hints),
            storage: Storage::default(),
            space_policy,
            health: Health::default(),
            integrity: Integrity::default(),
            repair: Repair::default(),
            expiry: Expiry::default(),
            load: idle::Load::default(),
            awaiting_persist: VecDeque::new(),
            writes: Writes::new(last_id),
            reads: Reads::new(last_id),
            admins: AdminRequests::new(last_id),
            catch_up_target: CatchUpTarget::default(),
            snapshots_out: OutgoingSnapshots::default(),
            archived: archive::Archived::default(),
            durable: applied,
            last_flush: Index::ZERO,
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
        engine.start_integrity(mark);
        engine
    }

    /// Sets the wall clock, as Unix time in milliseconds. A leader adds it to the commands that it proposes.
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.unix_ms = Some(unix_ms);
    }

    /// Handles one event. The next [`Engine::finish`] returns its effects.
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
            Event::Receiving(peer) => {
                self.heard_from(peer);
                self.raft.handle_partial_message(peer);
            }
            Event::Connected(peer) => self.handle_connected(peer),
            Event::Disconnected(peer) => self.handle_disconnected(peer),
            Event::InboundOpened(peer) => self.handle_inbound_opened(peer),
            Event::InboundClosed(peer) => self.handle_inbound_closed(peer),
            Event::AddressConfirmed(address) => self.confirm_address(&address),
            Event::ToldRemoved { by } => self.handle_told_removed(by),
            Event::NotSent { to, message } => self.handle_not_sent(to, message),
            Event::Persisted(token) => self.handle_persisted(token),
            Event::ArchiveRead(read) => self.handle_archive_read(read),
            Event::Applied { index, hints } => self.handle_applied(index, hints),
            Event::Flushed(index) => self.handle_flushed(index),
            Event::SnapshotBegun { to, index } => self.handle_snapshot_begun(to, index),
            Event::SnapshotSent { to, index } => self.handle_snapshot_sent(to, index),
            Event::SnapshotOffered { from, term, offer } => self.handle_snapshot_offered(from, term, offer),
            Event::SnapshotInstalled { meta, time_ms, hints } => {
                self.handle_snapshot_installed(meta, time_ms, hints);
            }
            Event::StoreDamaged { applied } => self.handle_store_damaged(applied),
            Event::StoreResumed { applied, durable, time_ms } => {
                self.handle_store_resumed(applied, durable, time_ms);
            }
            Event::LogDamaged => self.handle_log_damaged(),
            Event::Digests(digests) => self.integrity.digests = digests,
            Event::Notice(kind, detail) => {
                self.set_notice(kind, detail);
            }
            Event::Space(space) => self.handle_space(space),
            Event::DiskProbed { took_ms } => self.health.disk_probed(self.now_ms, took_ms),
            Event::Backups(times) => self.health.note_backups(times),
            Event::Stop => self.handle_stop(),
        }
    }

    /// Ends a batch of events, and returns the batch's effects in the order in which they must be executed.
    pub fn finish(&mut self) -> Vec<Effect<T>> {
        self.maybe_want_initial_level();
        self.dispatch_waiting_writes();
        self.dispatch_waiting_admins();
        self.request_read_index();
        let ready = self.raft.take_ready();
        if !ready.is_empty() {
            self.carry_out(ready);
        }
        self.advance_mark();
        self.maybe_settle_membership();
        self.maybe_hand_over();
        self.effects.drain(..).collect() // draining keeps the effect buffer's allocation for the next batch
    }

    fn maybe_start_first_election(&mut self) {
        if self.last_leader.is_none() && self.raft.term() == self.first_term {
            self.raft.maybe_start_first_election(|id| self.connected.contains(&id));
        }
    }

    fn tick(&mut self) {
        self.ticks += 1;
        if !self.is_removed() {
            self.raft.tick(); // a node removed from the cluster must not start an election
        }
        self.confirm_leadership();
        self.writes.resume();
        self.reads.resume();
        self.trim_archive();
        self.maybe_expire();
        if self.ticks.is_multiple_of(self.config.deadline_ticks) {
            self.request_catch_up_index();
            self.expire_writes();
            self.expire_reads();
            self.expire_admins();
            self.expire_leaving();
            self.review_health();
            self.review_integrity();
            self.broadcast_progress();
            self.note_committed();
            self.forget_snapshots_done();
            self.advance_repairs();
            self.maybe_recheck_store();
            self.advance_log_repair();
            self.maybe_promote();
            self.maybe_raise_level();
            self.maybe_transfer_for_disk_space();
            self.release_replicated_log(self.flushed_before);
            self.maybe_release_memory();
            // Republish the node's status, because its log indexes and replication lag change constantly.
            self.status_changed = true;
        }
    }

    fn handle_message(&mut self, from: NodeId, message: PeerMessage) {
        if self.is_from_fork(from, &message) {
            return;
        }
        // Periodic reports are too rare to show liveness: a member that sends nothing else would come and go.
        let is_periodic =
            matches!(&message, PeerMessage::Introduce { report, .. } if self.report_of(from) == Some(report));
        if !is_periodic || self.awaiting_first_message.contains(&from) {
            self.heard_from(from);
        }
        match message {
            PeerMessage::Raft(message) => {
                if message.from != from || message.to != self.config.id {
                    return; // drop a message whose sender or recipient does not match the connection
                }
                if self.must_drop(&message) || self.is_catching_up_too_fast(&message) {
                    return;
                }
                let sender_term = message.term;
                // Only an append message carries the leader's true commit index. In a heartbeat, the commit
                // index is capped at this node's match index.
                let told = match &message.body {
                    Body::Append { commit, .. } => Some(*commit),
                    _ => None,
                };
                if matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
                    self.connect_back(from);
                }
                self.raft.step(message);
                if self.raft.leader() == Some(from) && sender_term == self.raft.term() {
                    self.heard_from_leader(told);
                }
            }
            PeerMessage::Introduce {
                peer_address,
                etcd_address,
                build,
                is_low_on_disk,
                free_bytes,
                report,
                state,
            } => {
                self.note_etcd_address(from, etcd_address);
                self.handle_introduction(from, peer_address, build);
                self.note_disk(from, is_low_on_disk, free_bytes);
                self.note_report(from, report);
                self.handle_state_report(from, state.map(|state| *state));
            }
            PeerMessage::Standing { members, time } => {
                self.handle_progress(from, members);
                self.note_leader_time(time);
            }
            PeerMessage::Forward { id, command } => self.handle_forward(from, id, command),
            PeerMessage::ForwardReply { id, result } => self.handle_forward_reply(from, id, result),
            PeerMessage::ReadIndex { id, term } => self.handle_read_index(from, id, term),
            PeerMessage::ReadIndexReply { id, index } => self.handle_read_index_reply(from, id, index),
            PeerMessage::Admin { id, request } => self.handle_peer_admin(from, id, request),
            PeerMessage::AdminReply { id, result } => self.handle_admin_reply(from, id, result),
        }
    }

    /// Records a message from the leader. `told` is the commit index that the leader announced, which may be
    /// far beyond this node's log.
    fn heard_from_leader(&mut self, told: Option<Index>) {
        if let Some(told) = told {
            self.leader_commit = self.leader_commit.max(told);
            self.leader_commit_term = self.raft.term();
            self.catch_up_with(told);
        }
        let has_all = self.applied >= self.leader_commit.max(self.raft.commit_index());
        if self.is_caught_up() && has_all && self.leader_commit_term == self.raft.term() {
            self.fresh_ms = self.now_ms;
        }
    }

    /// Sets the index that this node must apply to count as caught up: the first commit index that the newest
    /// leader announces. Does nothing once the node has caught up.
    fn catch_up_with(&mut self, index: Index) {
        let term = self.raft.term();
        if !self.is_caught_up() && self.catch_up_to.is_none_or(|(of, _)| of != term) {
            // A new leader may announce 0, but a node without the first entry does not even know the members.
            self.catch_up_to = Some((term, index.max(Index(1))));
            self.status_changed = true;
        }
    }

    fn is_caught_up(&self) -> bool {
        self.catch_up_to.is_some_and(|(_, index)| self.applied >= index)
    }

    fn handle_not_sent(&mut self, to: NodeId, message: PeerMessage) {
        match message {
            PeerMessage::Raft(_) => self.raft.handle_unreachable(to),
            PeerMessage::Forward { id, .. } => self.handle_forward_not_sent(to, id),
            // Only Raft messages and forwarded writes need handling when they cannot be sent: read requests
            // are retried on a timer, and if a response is lost, the requesting node times out.
            _ => {}
        }
    }

    fn handle_persisted(&mut self, token: PersistToken) {
        while self.awaiting_persist.front().is_some_and(|(behind, _)| *behind <= token) {
            let (_, messages) = self.awaiting_persist.pop_front().unwrap_or_default();
            self.send_all(messages);
        }
        self.raft.handle_persisted(token);
        self.health.persist_ended(self.now_ms, !self.awaiting_persist.is_empty());
        self.archive_backlog();
    }

    fn handle_applied(&mut self, index: Index, hints: LeaderHints) {
        if index < self.applied {
            // Ignore a late `Applied` event: later entries were already applied without going through the job
            // queue, and the store's maintenance hints from those entries are newer.
            return;
        }
        self.applied = index;
        self.note_hints(hints);
        self.note_expired();
        self.raft.handle_applied(index.min(self.raft.handed_out_index()));
        self.release_applied_reads();
        if self.compacting.is_some_and(|proposed| proposed <= index) {
            self.compacting = None;
        }
        self.follow_space_policy();
    }

    /// Drops old log entries after the store has become durable up to `index`. Normally dropping lags one
    /// flush behind, and happens only if the log exceeds the size kept for slow followers. When disk space is
    /// low, neither delay applies. Entries that live followers still need are retained.
    fn handle_flushed(&mut self, index: Index) {
        self.flushed_before = std::mem::replace(&mut self.last_flush, index);

        let is_low = self.is_low_on_disk(self.config.id);
        if is_low || self.log_bytes() > self.config.log_margin_bytes {
            let flushed = if is_low { index } else { self.flushed_before };
            let to = flushed.min(self.raft.applied_index());
            let archived = self.try_archive(to);
            let to = archived.or(self.log_release_limit()).map_or(to, |needed| to.min(needed));
            if self.release_log(to) && archived.is_none() {
                self.drop_archive();
            }
        }
        self.durable = self.durable.max(index);
    }

    /// Drops the entries up to a flush once every member has them. The margin is only for members that lag.
    fn release_replicated_log(&mut self, flush: Index) {
        let flushed = flush.min(self.durable).min(self.raft.applied_index());
        if flushed < self.raft.first_index() || self.is_damaged() {
            return;
        }

        // A complete log can rebuild a damaged store, so it stays until it outgrows the margin.
        let is_complete = self.raft.first_index() == Index(1);
        if is_complete && self.log_bytes() <= self.config.log_margin_bytes {
            return;
        }

        let has_entries = |member| self.member_status(member).match_index.is_some_and(|held| held >= flushed);
        if self.directory.members.iter().all(has_entries) && self.release_log(flushed) {
            self.drop_archive();
        }
    }

    /// Drops the log's entries up to `to` from memory and from the disk. Returns whether there were any.
    fn release_log(&mut self, to: Index) -> bool {
        let meta = self.raft.snapshot_meta_at(to).filter(|meta| meta.index >= self.raft.first_index());
        let Some(meta) = meta else { return false };
        self.raft.compact(to);
        self.effects.push(Effect::Log(LogJob::Release(log_start(&meta))));
        true
    }

    fn handle_stop(&mut self) {
        if self.stopping.is_some() {
            return;
        }
        self.status_changed = true;
        self.stopping =
            Some(Stopping { deadline_ms: self.now_ms + self.config.handover_ms, handed_over: false });
        if self.raft.is_leader() {
            // Ignore a failed leadership transfer: if no member can take over, the shutdown continues at the
            // handover deadline.
            let _ = self.raft.transfer_leadership(self.successor());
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

    fn route_to_leader(&self) -> LeaderRoute {
        match self.raft.leader() {
            _ if self.is_removed() => LeaderRoute::None,
            Some(leader) if leader == self.config.id => LeaderRoute::Here,
            Some(leader) if self.is_connected_both_ways(leader) => LeaderRoute::Peer(leader),
            _ => LeaderRoute::None,
        }
    }

    /// Returns whether `peer` can both receive a request and respond. It responds on a connection of its own,
    /// and drops responses while that is down.
    fn is_connected_both_ways(&self, peer: NodeId) -> bool {
        self.connected.contains(&peer) && !self.awaiting_first_message.contains(&peer)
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

    /// Returns the Raft core, for inspection.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the last time at which the store was known to contain every committed entry, in ms on the
    /// engine's clock.
    pub fn fresh_ms(&self) -> u64 {
        self.fresh_ms
    }

    /// Returns the node's status if it has changed since the last call.
    pub fn take_status(&mut self) -> Option<Status> {
        std::mem::take(&mut self.status_changed).then(|| self.status())
    }

    /// Returns the node's current status.
    pub fn status(&self) -> Status {
        Status {
            cluster: Some(self.config.cluster),
            ancestors: self.directory.ancestors.iter().copied().map(status::ClusterId).collect(),
            origins: self.directory.origins.clone(),
            node: Some(self.config.id),
            slot: self.config.slot,
            phase: match self.stopping {
                Some(_) => Phase::Stopping,
                None if self.is_removed() => Phase::Removed,
                None => Phase::Running,
            },
            waiting_for: self
                .removal()
                .map(|removal| removal.advice().to_string())
                .or_else(|| self.relocation_wait())
                .or_else(|| self.roll_call_wait()),
            role: self.role(),
            term: self.raft.term(),
            leader: self.raft.leader().filter(|_| !self.is_removed()),
            first_index: self.raft.first_index(),
            last_index: self.raft.last_index(),
            commit_index: self.raft.commit_index(),
            applied_index: self.applied,
            caught_up: self.is_caught_up() && !self.is_damaged(),
            feature_level: self.level(),
            cluster_time_ms: self.clock.estimate(self.now_ms),
            storage_full: self.storage_full().map(str::to_owned),
            store_bytes: self.store_bytes(),
            space: self.space_status(),
            members: self.directory.members.iter().map(|member| self.member_status(member)).collect(),
            former_addresses: self.address_filter.former().clone(),
            peer_backups: self
                .other_members()
                .into_iter()
                .filter_map(|id| self.report_of(id)?.backups)
                .collect(),
            leader_changes: self.leader_changes,
            notices: self.notices(),
            is_store_outdated: self.is_store_outdated(),
            is_leader_disconnected: (self.raft.leader())
                .is_some_and(|id| id != self.config.id && !self.connected.contains(&id)),
        }
    }
}

/// Converts snapshot metadata to the record that marks the start of the log after that snapshot.
pub fn log_start(meta: &SnapshotMeta) -> LogStart {
    LogStart { index: meta.index, term: meta.term, membership: meta.membership.encode() }
}
