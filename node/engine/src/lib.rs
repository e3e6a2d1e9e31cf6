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
mod config;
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
mod peer_events;
mod reads;
mod ready;
mod repair;
pub mod request;
pub mod safety;
pub mod snapshot_frame;
pub mod snapshot_receive;
pub mod snapshot_send;
mod snapshots;
mod space;
pub mod status;
mod status_builder;
pub mod storage;
#[cfg(test)]
mod tests;
mod to_leader;
mod write_window;
mod writes;

pub use config::{EngineConfig, StartKind};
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
use crate::reads::Reads;
use crate::repair::Repair;
use crate::snapshots::OutgoingSnapshots;
use crate::space::SpacePolicy;
use crate::storage::Storage;
use crate::writes::Writes;
use balsa_log::LogStart;
use balsa_raft::ready::{PersistToken, SnapshotMeta};
use balsa_raft::{Index, NodeId, Raft, Term};
use balsa_store::LeaderHints;
use std::collections::{BTreeSet, VecDeque};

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

    /// Returns the Raft core, for inspection.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the last time at which the store was known to contain every committed entry, in ms on the
    /// engine's clock.
    pub fn fresh_ms(&self) -> u64 {
        self.fresh_ms
    }
}

/// Converts snapshot metadata to the record that marks the start of the log after that snapshot.
pub fn log_start(meta: &SnapshotMeta) -> LogStart {
    LogStart { index: meta.index, term: meta.term, membership: meta.membership.encode() }
}
