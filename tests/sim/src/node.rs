//! The place of a simulated node: its disk, and its process if it is running.

use super::network::Place;
use super::watchers::Hub;
use super::{MILLI, Micros, SECOND};
use balsa_engine::apply_jobs::{ApplyQueue, StoreWriter};
use balsa_engine::boot::{self, BootConfig, BootError};
use balsa_engine::directory::{Directory, Member};
use balsa_engine::flush_stage::FlushStage;
use balsa_engine::log_stage::LogStage;
use balsa_engine::snapshot_send::Outgoing;
use balsa_engine::status::ClusterId;
use balsa_engine::storage::Space;
use balsa_engine::{Engine, EngineConfig, LogJob, Tickets};
use balsa_log::{Folder, LogConfig, LogIdentity, SimDisk};
use balsa_raft::membership::Membership;
use balsa_raft::{Index, NodeId, Raft};
use balsa_store::row_store::RowStore as _;
use balsa_store::{MemoryRows, Reader, StoreConfig};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// Milliseconds between two ticks.
pub const TICK_MS: u64 = 20;

/// Answers are addressed by the number of the operation.
#[derive(Debug)]
pub struct Sim;

impl Tickets for Sim {
    type Write = u64;
    type Read = u64;
    type Admin = u64;
}

/// A snapshot that is being sent to a peer.
pub struct Sending {
    /// The transfer.
    pub outgoing: Outgoing,
    /// Incremented to void its planned steps.
    pub turn: u64,
    /// When the peer last answered.
    pub heard: Micros,
    /// How many times all transfers had been interrupted when its connection was opened.
    pub cuts: u64,
}

/// A running process.
pub struct Process {
    /// The engine.
    pub engine: Engine<Sim>,
    /// The log stage (*persist*).
    pub log: LogStage,
    /// Jobs waiting for the log, oldest first.
    pub log_queue: VecDeque<LogJob>,
    /// Jobs that the log is processing.
    pub log_running: VecDeque<LogJob>,
    /// The store's writer (*apply*).
    pub writer: StoreWriter,
    /// Jobs waiting for the writer.
    pub apply_queue: ApplyQueue<Sim>,
    /// Whether a job is in progress.
    pub apply_running: bool,
    /// The flush stage.
    pub flush: FlushStage,
    /// Snapshots that were begun for peers.
    pub outgoing: BTreeMap<NodeId, Sending>,
    /// The store's published state.
    pub reader: Reader,
    /// The node's watchers.
    pub hub: Hub,
    /// The peers that the engine wants connections to. `None`: it has not said so yet, and the node uses the addresses it
    /// was given.
    pub peers: Option<BTreeSet<NodeId>>,
    /// Removed nodes whose streams it refuses with the reason.
    pub refuses: BTreeSet<NodeId>,
    /// The commit index that the oracle has seen.
    pub commit_seen: Index,
    /// The membership at that time.
    pub membership_seen: Arc<Membership>,
}

/// A place for a node, with a disk and its identity. A place is a slot of the cluster.
pub struct SimNode {
    /// The identity on its disk.
    pub id: NodeId,
    /// The state of this identity.
    pub standing: Standing,
    /// Its disk.
    pub disk: SimDisk,
    /// The store's durable state.
    pub state: MemoryRows,
    /// Its process, if it is running.
    pub process: Option<Process>,
    /// Incremented with every start and stop; events of an earlier life are void.
    pub life: u64,
    /// Paused (as by SIGSTOP) until this time.
    pub paused_until: Micros,
    /// Its process's clock.
    pub clock: Clock,
    /// The range of the normal time of a write to the log.
    pub disk_delay: (Micros, Micros),
    /// Whether the disk has little or no space left.
    pub disk_is_full: bool,
    /// The highest feature level that its process supports. Some seeds mix builds; an older one is later restarted as the
    /// newer one.
    pub feature_level: u32,
    /// The node will go down at a particularly bad moment.
    pub doomed: Option<Doom>,
    /// Whether it was told that its identity was removed, and has recorded that.
    pub knows_removal: bool,
    /// The membership that its last process used, and its index in the log.
    pub last_membership: (Index, Arc<Membership>),
}

/// The state of the identity at a place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Standing {
    /// There is no identity.
    Blank,
    /// It asks to join; its process is not running yet.
    Joining,
    /// Its process is running, unless a fault has ended it.
    Running,
}

/// A process's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// How fast it runs, in thousandths.
    pub rate: u64,
    /// It showed `shown` at this time.
    since: Micros,
    shown: Micros,
}

impl Clock {
    /// A clock that starts now.
    fn starting(rate: u64, now: Micros) -> Clock {
        Clock { rate, since: now, shown: MILLI }
    }

    fn micros(&self, now: Micros) -> Micros {
        self.shown + (now - self.since) * self.rate / 1000
    }

    /// Changes the clock's rate, and lets it jump ahead.
    pub fn change(&mut self, now: Micros, rate: u64, ahead: Micros) {
        *self = Clock { rate, since: now, shown: self.micros(now) + ahead };
    }
}

/// How and when a node goes down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Doom {
    /// Whether it loses power; otherwise, its process is killed.
    pub power: bool,
    /// How long it stays down.
    pub time: Micros,
    /// The moment at which it goes down.
    pub at: Moment,
}

/// A bad moment to go down.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Moment {
    /// During its next write to the log.
    Write,
    /// Just after it has sent its next vote.
    Vote,
    /// During its next installation of a snapshot, or just after it.
    Install,
    /// Just after it has sent its next acknowledgement of entries.
    Acknowledgement,
}

/// The id of the simulated cluster.
pub const CLUSTER: ClusterId = ClusterId(0xba15a);

impl SimNode {
    /// An empty place.
    pub fn blank() -> SimNode {
        SimNode {
            id: NodeId(0),
            standing: Standing::Blank,
            disk: SimDisk::new(),
            state: MemoryRows::new(),
            process: None,
            life: 0,
            paused_until: 0,
            clock: Clock::starting(1000, 0),
            disk_delay: (100, 1_500),
            disk_is_full: false,
            feature_level: balsa_store::FEATURE_LEVEL,
            doomed: None,
            knows_removal: false,
            last_membership: (Index::ZERO, Arc::default()),
        }
    }

    /// Puts a blank disk with a new identity here, for a node that founds a cluster with `founders`, or that wants to join
    /// one. The old disk is lost.
    pub fn put_disk(&mut self, id: NodeId, founders: Option<&[NodeId]>, settings: &Settings) {
        let first = founders.map(first_membership);
        let entries = first.iter().map(Raft::bootstrap_entry).collect();
        let names = LogIdentity { cluster: CLUSTER.0, node: id.0 };
        let disk = SimDisk::new();
        if let Err(error) = boot::create(&folder(&disk), settings.log.clone(), names, entries) {
            panic!("cannot create a log on a working disk: {error}");
        }
        let standing = if founders.is_some() { Standing::Running } else { Standing::Joining };
        let (life, clock, disk_delay) = (self.life + 1, self.clock, self.disk_delay);
        *self = SimNode { id, standing, disk, life, clock, disk_delay, ..SimNode::blank() };
    }

    /// Removes the disk.
    pub fn clear(&mut self) {
        let (life, clock, disk_delay) = (self.life + 1, self.clock, self.disk_delay);
        *self = SimNode { life, clock, disk_delay, ..SimNode::blank() };
    }

    /// Starts the process.
    pub fn start(
        &mut self,
        place: Place,
        settings: &Settings,
        seed: u64,
        now: Micros,
    ) -> Result<u64, BootError> {
        self.life += 1;
        self.clock = Clock::starting(self.clock.rate, now);
        let mut raft = balsa_raft::Config::with_defaults(self.id, seed);
        raft.election_ticks = 15;
        raft.heartbeat_ticks = 3;
        raft.max_inflight_appends = settings.max_inflight_appends;
        raft.max_append_bytes = settings.max_append_bytes;
        raft.gather_appends = settings.gather_appends;
        let config = BootConfig {
            engine: EngineConfig {
                id: self.id,
                cluster: CLUSTER,
                slot: place as u32,
                incarnation: self.life * 1_000_000, // as in production, where it is a time in microseconds
                peer_address: addresses(place).0,
                fixed_addresses: BTreeMap::new(),
                feature_level: self.feature_level,
                max_writes: 256,
                max_reads: 256,
                read_retry_ms: 300,
                forwarded_ttl_ms: 10_000,
                deadline_ticks: 3,
                log_margin_bytes: settings.log_margin_bytes,
                log_hold_bytes: settings.log_hold_bytes,
                disk_headroom_bytes: settings.disk_headroom_bytes,
                quota_bytes: 0,
                max_snapshots: 1,
                alive_ms: 600,
                stalled_sync_ms: u64::from(raft.election_ticks * raft.election_stretch_max) * TICK_MS / 2,
                handover_ms: 1_000,
            },
            raft,
            log: settings.log.clone(),
            store: settings.store.clone(),
            disk_headroom_bytes: settings.disk_headroom_bytes,
        };
        let booted = boot::open(&folder(&self.disk), Arc::new(self.state.clone()), &config)?;
        let torn = booted.torn_tail_bytes;
        let reader = booted.apply.store().reader();
        self.process = Some(Process {
            engine: Engine::new(
                config.engine,
                booted.raft,
                booted.clock,
                booted.apply.store().leader_hints(),
            ),
            flush: FlushStage::new(booted.log.store_room()),
            log: booted.log,
            log_queue: VecDeque::new(),
            log_running: VecDeque::new(),
            writer: StoreWriter::new(booted.apply),
            apply_queue: ApplyQueue::default(),
            apply_running: false,
            outgoing: BTreeMap::new(),
            reader,
            hub: Hub::default(),
            peers: None,
            refuses: BTreeSet::new(),
            commit_seen: Index::ZERO,
            membership_seen: Arc::default(),
        });
        Ok(torn)
    }

    /// Frees space on the disk.
    pub fn free_disk(&mut self) {
        self.disk_is_full = false;
        self.disk.set_capacity(None);
        self.state.set_full(false);
    }

    /// The process's own clock in ms, with its own rate.
    pub fn clock_ms(&self, now: Micros) -> u64 {
        self.clock.micros(now) / 1000
    }

    /// The free space, unless the disk fails.
    pub fn space(&self) -> Option<Space> {
        let Folder { disk, path } = folder(&self.disk);
        Some(Space {
            free_bytes: disk.free_bytes(&path).ok()?,
            store_bytes: self.state.size_bytes(),
            log_bytes: self.process.as_ref().map_or(0, |process| process.log.size_bytes()),
            is_store_full: self.state.is_full(),
        })
    }

    /// The simulated time between two ticks.
    pub fn tick_interval(&self) -> Micros {
        TICK_MS * SECOND / 1000 * 1000 / self.clock.rate
    }

    /// Its Raft core, if it is running.
    pub fn raft(&self) -> Option<&Raft> {
        self.process.as_ref().map(|process| process.engine.raft())
    }
}

/// Settings shared by all nodes of a run.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Settings of the log.
    pub log: LogConfig,
    /// Settings of the store.
    pub store: StoreConfig,
    /// See [`BootConfig::disk_headroom_bytes`].
    pub disk_headroom_bytes: u64,
    /// See [`EngineConfig::log_margin_bytes`].
    pub log_margin_bytes: usize,
    /// See [`EngineConfig::log_hold_bytes`].
    pub log_hold_bytes: usize,
    /// See the core's configuration.
    pub max_inflight_appends: usize,
    /// Whether new entries wait for the answer to the previous append.
    pub gather_appends: bool,
    /// See the core's configuration.
    pub max_append_bytes: usize,
    /// The size of a snapshot chunk in bytes.
    pub chunk_bytes: usize,
    /// The longest time between two chunks.
    pub chunk_interval: Micros,
    /// The range of the time of a write to the log, on a working disk.
    pub disk_delay: (Micros, Micros),
}

/// The data directory on a simulated disk.
pub fn folder(disk: &SimDisk) -> Folder {
    Folder { disk: disk.shared(), path: "/data".into() }
}

/// The peer address and the client address of the node at a place.
pub fn addresses(place: Place) -> (String, String) {
    (format!("node-{place}:3300"), format!("node-{place}:3000"))
}

/// The first membership in a cluster's log.
pub fn first_membership(founders: &[NodeId]) -> Membership {
    let mut directory = Directory::default();
    for (place, id) in founders.iter().enumerate() {
        let (slot, (peer_address, client_address)) = (place as u32, addresses(place));
        directory.put(Member { id: id.0, slot, peer_address, client_address, promote: false });
    }
    let voters = founders.iter().copied().collect();
    Membership { voters, context: directory.to_context(), ..Membership::default() }
}
