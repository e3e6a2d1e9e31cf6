//! The engine: a whole node as one deterministic state machine that turns [`Event`]s into [`Effect`]s.
//!
//! The [`Engine`] owns the Raft core, the pending writes and reads, the member directory and the cluster
//! clock. It does no I/O and reads no clock. A driver, either the shell (`node/shell/src/threads`) or the simulator,
//! feeds it events and executes its effects, so production and simulation run the same code. Disk work
//! happens in three stages that are just as deterministic: [`log_stage`](stages::log_stage) persists entries, [`apply_stage`](stages::apply_stage)
//! applies them (scheduled by [`apply_jobs`](stages::apply_jobs)), and [`flush_stage`](stages::flush_stage) writes applied state to disk in the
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
//! The engine's state is divided into *parts*, such as `Writes`, `Connections` and `Retention`. A part has
//! private fields and gets its inputs as arguments, so it can be read and tested without an engine. The
//! methods of [`Engine`] connect the parts with each other and with the Raft core, in one module per topic.
//!
//! Invariants:
//! - Every ticket gets exactly one response.
//! - A vote or acknowledgement is sent only after the log write behind it is durable
//!   ([`balsa_raft::PersistToken`]).
//! - The applied index never exceeds the commit index.
//!
//! `docs/internals/engine.md` is a guided tour with a reading order.

// The modules are in reading order. First come the engine's inputs and outputs.
pub mod event;

pub mod request;

pub mod limit;

pub mod message;

pub mod status;

mod config;

// The event loop, which begins in this file.
mod peer_events;

mod ready;

// The write path and the read path.
mod writes;

mod to_leader;

mod reads;

mod freshness;

// The stages that do the disk work, and their recovery at startup.
pub mod stages;

// Members: their addresses and health, and membership changes.
pub mod directory;

mod membership;

pub mod health;

mod admin;

pub mod safety;

mod removal;

// Log compaction and snapshots.
mod log_release;

mod snapshots;

pub mod snapshot_frame;

// The leader's own proposals: expiry, feature levels and disk space.
pub mod clock;

mod expiry;

mod levels;

pub mod storage;

// Disks that are damaged or have lost data.
mod repair;

pub mod evidence;

mod integrity;

// The life of the process.
mod status_builder;

mod idle;

mod shutdown;

#[cfg(test)]
mod tests;

pub use config::{EngineConfig, StartKind};
pub use event::{Committed, Effect, Event, LogJob, OfferDecision, Origin, Tickets};

use crate::admin::AdminRequests;
use crate::clock::ClusterClock;
use crate::directory::Directory;
use crate::evidence::Mark;
use crate::expiry::Expiry;
use crate::freshness::Freshness;
use crate::health::Health;
use crate::idle::Load;
use crate::integrity::Integrity;
use crate::levels::Levels;
use crate::log_release::archive::Archived;
use crate::log_release::retention::Retention;
use crate::membership::addresses::AddressBook;
use crate::membership::members::Members;
use crate::peer_events::connections::Connections;
use crate::reads::Reads;
use crate::ready::leader_history::LeaderHistory;
use crate::ready::persist_queue::PersistQueue;
use crate::removal::Removal;
use crate::repair::Repair;
use crate::shutdown::Shutdown;
use crate::snapshots::OutgoingSnapshots;
use crate::storage::Storage;
use crate::writes::Writes;
use balsa_log::LogStart;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId, Raft};
use balsa_store::LeaderHints;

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
    /// The members of the newest membership in the log, which may be uncommitted.
    directory: Directory,
    clock: ClusterClock,
    /// The time of the latest event, on the process's monotonic clock.
    now_ms: u64,
    ticks: u64,
    /// The index up to which the store has applied the log.
    applied: Index,
    /// The store's latest hints about maintenance that a leader should propose, and its feature level.
    hints: LeaderHints,
    /// The effects of the current batch.
    effects: Vec<Effect<T>>,
    status_changed: bool,

    // The pending requests.
    writes: Writes<T>,
    reads: Reads<T>,
    admins: AdminRequests<T>,

    // The other members.
    connections: Connections,
    addresses: AddressBook,
    members: Members,
    health: Health,
    leaders: LeaderHistory,

    // The log.
    awaiting_persist: PersistQueue,
    retention: Retention,
    archived: Archived,
    snapshots_out: OutgoingSnapshots,

    // The store.
    freshness: Freshness,
    expiry: Expiry,
    levels: Levels,
    storage: Storage,
    repair: Repair,
    integrity: Integrity,

    // The life of this node.
    load: Load,
    removal: Option<Removal>,
    shutdown: Shutdown,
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
        let last_request_id = config.incarnation << 12;
        let applied = raft.applied_index();

        let mut engine = Engine {
            writes: Writes::new(last_request_id),
            reads: Reads::new(last_request_id),
            admins: AdminRequests::new(last_request_id),
            connections: Connections::default(),
            addresses: AddressBook::new(&config),
            members: Members::new(config.id, config.alive_ms),
            health: Health::default(),
            leaders: LeaderHistory::new(raft.term()),
            awaiting_persist: PersistQueue::default(),
            retention: Retention::new(applied),
            archived: Archived::default(),
            snapshots_out: OutgoingSnapshots::default(),
            freshness: Freshness::default(),
            expiry: Expiry::default(),
            levels: Levels::new(),
            storage: Storage::new(&config),
            repair: Repair::default(),
            integrity: Integrity::default(),
            load: Load::default(),
            removal: None,
            shutdown: Shutdown::default(),
            config,
            raft,
            directory: Directory::default(),
            clock,
            now_ms: 0,
            ticks: 0,
            applied,
            hints,
            effects: Vec::new(),
            status_changed: true,
        };

        engine.follow_store();
        engine.membership_changed();
        engine.start_integrity(mark);
        engine
    }

    /// Sets the wall clock, as Unix time in milliseconds. A leader adds it to the commands that it proposes.
    pub fn set_wall_clock(&mut self, unix_ms: u64) {
        self.clock.set_wall_clock(unix_ms);
    }

    /// Handles one event. The next [`Engine::finish`] returns its effects.
    pub fn handle(&mut self, now_ms: u64, event: Event<T>) {
        self.now_ms = self.now_ms.max(now_ms);

        match event {
            Event::Tick => self.tick(),
            Event::Stop => self.handle_stop(),

            // Requests from this node's clients.
            Event::Write { ticket, command, repeatable, deadline_ms } => {
                self.handle_write(ticket, command, repeatable, deadline_ms);
            }
            Event::Read { ticket, deadline_ms } => self.handle_read(ticket, deadline_ms),
            Event::Admin { ticket, request, deadline_ms } => self.handle_admin(ticket, request, deadline_ms),

            // The peer transport.
            Event::Message { from, message } => self.handle_message(from, message),
            Event::Receiving(peer) => self.handle_receiving(peer),
            Event::Connected(peer) => self.handle_connected(peer),
            Event::Disconnected(peer) => self.handle_disconnected(peer),
            Event::InboundOpened(peer) => self.connections.note_inbound_opened(peer),
            Event::InboundClosed(peer) => self.handle_inbound_closed(peer),
            Event::AddressConfirmed(address) => self.confirm_address(&address),
            Event::ToldRemoved { by } => self.handle_told_removed(by),
            Event::NotSent { to, message } => self.handle_not_sent(to, message),

            // The log, apply and flush stages.
            Event::Persisted(token) => self.handle_persisted(token),
            Event::ArchiveRead(read) => self.handle_archive_read(read),
            Event::Applied { index, hints } => self.handle_applied(index, hints),
            Event::Flushed(index) => self.handle_flushed(index),
            Event::Inspected(inspection) => self.handle_inspected(inspection),

            // Snapshot transfers.
            Event::SnapshotBegun { to, index } => self.handle_snapshot_begun(to, index),
            Event::SnapshotSent { to, index } => self.handle_snapshot_sent(to, index),
            Event::SnapshotOffered { from, term, offer } => self.handle_snapshot_offered(from, term, offer),
            Event::SnapshotInstalled { meta, time_ms, hints } => {
                self.handle_snapshot_installed(meta, time_ms, hints);
            }

            // The state of this node's data and disk.
            Event::StoreDamaged { applied } => self.handle_store_damaged(applied),
            Event::StoreResumed { applied, durable, time_ms } => {
                self.handle_store_resumed(applied, durable, time_ms);
            }
            Event::LogDamaged => self.handle_log_damaged(),
            Event::Digests(digests) => self.integrity.note_digests(digests),
            Event::Notice(kind, detail) => {
                self.set_notice(kind, detail);
            }
            Event::Space(space) => self.handle_space(space),
            Event::DiskProbed { took_ms } => self.health.disk_probed(self.now_ms, took_ms),
            Event::Backups(times) => self.health.note_backups(times),
        }
    }

    /// Ends a batch of events, and returns the batch's effects in the order in which they must be executed.
    pub fn finish(&mut self) -> Vec<Effect<T>> {
        // Give the core everything that can go now, so that it joins this batch's log write and messages.
        self.maybe_want_initial_level();
        self.dispatch_waiting_writes();
        self.dispatch_waiting_admins();
        self.request_read_index();

        let ready = self.raft.take_ready();
        if !ready.is_empty() {
            self.handle_ready(ready);
        }

        // A mark describes the core's state, so the log write for that state must have been issued.
        self.advance_mark();
        self.maybe_settle_membership();
        self.maybe_hand_over();

        self.spare_outdated_peers();

        #[expect(clippy::drain_collect, reason = "the buffer keeps its allocation for the next batch")]
        self.effects.drain(..).collect()
    }

    /// Returns the Raft core, for inspection.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Returns the last time at which the store was known to contain every committed entry, in ms on the
    /// engine's clock.
    pub fn fresh_ms(&self) -> u64 {
        self.freshness.fresh_ms()
    }

    fn tick(&mut self) {
        self.ticks += 1;

        // A node that was removed from the cluster must not start an election.
        if !self.is_removed() {
            self.raft.tick();
        }
        self.confirm_leadership();

        // A leader that has rejected a request gets no retry until the next tick.
        self.writes.resume();
        self.reads.resume();

        self.trim_archive();
        self.maybe_expire();
        if self.ticks.is_multiple_of(self.config.deadline_ticks) {
            self.run_periodic_checks();
        }
    }

    /// Does the work that is too expensive for every tick. Any message can be lost, and an idle cluster sends
    /// no other, so this is also where whatever waits for one is retried.
    fn run_periodic_checks(&mut self) {
        // Retries and timeouts.
        self.request_catch_up_index();
        self.expire_writes();
        self.expire_reads();
        self.expire_admins();
        self.close_expired_connections();
        self.maybe_request_floor();

        // Observations of this node and the other members, on which the later steps rely.
        self.review_health();
        self.review_integrity();
        self.broadcast_progress();
        self.sample_commit_index();

        // Snapshots and repairs.
        self.forget_snapshots_done();
        self.advance_repairs();
        self.maybe_recheck_store();
        self.advance_log_repair();

        // The leader's own decisions.
        self.maybe_promote();
        self.maybe_raise_level();
        self.maybe_transfer_for_disk_space();

        self.release_replicated_log();
        self.maybe_release_memory();

        // Republish the node's status, because its log indexes and replication lag change constantly.
        self.status_changed = true;
    }

    fn handle_applied(&mut self, index: Index, hints: LeaderHints) {
        // Ignore a late `Applied` event: later entries were already applied without going through the job
        // queue, and the store's maintenance hints from those entries are newer.
        if index < self.applied {
            return;
        }
        self.advance_applied(index, hints);

        // After a snapshot or a repair, the store can be ahead of the entries that the core has handed out.
        self.raft.handle_applied(index.min(self.raft.handed_out_index()));

        self.review_retention(index);
    }

    /// Records the store's new state, after it has applied entries or installed a snapshot, and completes
    /// whatever has waited for that index.
    fn advance_applied(&mut self, applied: Index, hints: LeaderHints) {
        if hints.feature_level > self.level() {
            tracing::info!(node = %self.config.id, level = hints.feature_level, "the cluster's feature level was raised");
            self.status_changed = true;
        }
        self.applied = applied;
        self.hints = hints;
        self.follow_store();

        self.levels.note_applied(applied);
        self.expiry.note_applied(applied);
        self.reads.release_applied(applied, &mut self.effects);
    }

    /// Offers the current leader's `index` as the one that this node must apply to count as caught up.
    fn catch_up_with(&mut self, index: Index) {
        self.status_changed |= self.freshness.catch_up_with(self.raft.term(), index, self.applied);
    }

    fn handle_stop(&mut self) {
        if !self.shutdown.begin(self.now_ms + self.config.handover_ms) {
            return;
        }
        self.status_changed = true;

        if self.raft.is_leader() {
            // Ignore a failed leadership transfer: if no member can take over, the shutdown continues at the
            // handover deadline.
            let _ = self.raft.transfer_leadership(self.successor());
        }
    }

    /// During a shutdown, tells the driver as soon as there is no leadership transfer to wait for.
    fn maybe_hand_over(&mut self) {
        let is_alone = self.raft.membership().voters.len() <= 1 || self.is_removed();
        let awaits_successor = self.raft.is_leader() && !is_alone;
        if self.shutdown.end_handover(self.now_ms, awaits_successor) {
            self.effects.push(Effect::HandedOver);
        }
    }

    fn route_to_leader(&self) -> LeaderRoute {
        match self.raft.leader() {
            _ if self.is_removed() => LeaderRoute::None,
            Some(leader) if leader == self.config.id => LeaderRoute::Here,
            Some(leader) if self.connections.is_connected_both_ways(leader) => LeaderRoute::Peer(leader),
            _ => LeaderRoute::None,
        }
    }
}

/// Converts snapshot metadata to the record that marks the start of the log after that snapshot.
pub fn log_start(meta: &SnapshotMeta) -> LogStart {
    LogStart { index: meta.index, term: meta.term, membership: meta.membership.encode() }
}
