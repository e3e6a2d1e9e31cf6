//! The simulated world: a clock, a queue of events, and everything that they affect.

mod connections;
mod disks;
mod drawing;
mod ending;
mod injection;
mod members;
mod nodes;
mod requests;
mod stages;
pub mod status_check;
mod transfers;
mod watches;

use self::ending::GotOn;
use self::members::Operator;
use self::requests::Asked;
use self::watches::Proving;
use super::clients::{Ask, Client, Style, address_of};
use super::faults::{Climate, Fault};
use super::network::{Change, Network, Place, Weather};
use super::node::{self, Doom, Moment, Process, Sending, Settings, Sim, SimNode, Standing};
use super::oracle::{Oracle, Violation};
use super::report::Report;
use super::trace::Trace;
use super::watch_stream::{Sight, WatchStream};
use super::watchers::Watcher;
use super::{MILLI, Micros, SECOND};
use crate::random::Random;
use balsa_client::session::Session;
use balsa_engine::apply_jobs::{ApplyJob, JobError, Outcome, RENEWAL_INTERVAL_MS, SWEEP_INTERVAL_MS};
use balsa_engine::flush_stage::FLUSH_RETRY_MS;
use balsa_engine::health::PROBE_INTERVAL_MS;
use balsa_engine::log_stage::Progress;
use balsa_engine::message::{self, PeerMessage};
use balsa_engine::request::{AdminRequest, WriteError};
use balsa_engine::snapshot_frame::{self, SnapshotFrame};
use balsa_engine::snapshot_send::{Heard, Outgoing};
use balsa_engine::{Committed, Effect, Event, LogJob, OfferDecision};
use balsa_log::{LogConfig, LogError};
use balsa_raft::message::Body;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId, Term};
use balsa_store::command::{self, Answer, Reply};
use balsa_store::{FEATURE_LEVEL, FIRST_LEVEL, FlushJob, StoreConfig};
use bytes::Bytes;
use std::any::Any;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::time::Instant;

/// Options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The simulated time with faults.
    pub length: Micros,
    /// Whether to keep the trace's lines.
    pub keep_lines: bool,
    /// The number of founders; `None`: chosen by the seed.
    pub nodes: Option<usize>,
}

impl Default for Options {
    fn default() -> Options {
        Options { length: 3_600 * SECOND, keep_lines: false, nodes: None }
    }
}

/// The time within which a node must answer.
const DEADLINE_MS: u64 = 3_000;
/// A client gives up an operation after this time, long before recorded replies are forgotten.
const OPERATION_DEADLINE: Micros = 20 * SECOND;
/// The places for nodes; the seed chooses how many of them found the cluster.
const PLACES: usize = 5;
/// The number of clients.
const CLIENTS: usize = 16;
/// The number of watchers.
const WATCHERS: usize = 6;
/// The number of clients that have several watches on one stream.
const STREAMS: u64 = 2;
/// The operator's ticket for transfers of leadership.
const TRANSFER_TICKET: u64 = 0;
/// Once the faults have ended, the cluster must make progress within this time.
const HEALED_WITHIN: Micros = 60 * SECOND;
/// After another such time, all nodes must agree, and lost ones must have been replaced.
const AGREED_WITHIN: Micros = 180 * SECOND;
/// How often connections are checked.
const REVIEW_INTERVAL: Micros = 40 * MILLI;
/// How soon an engine has its next turn, if something waits for it.
const TURN: Micros = MILLI / 10;

/// How often a backup is begun, in ms.
const BACKUP_INTERVAL_MS: u64 = 60_000;

/// What happens at the end of a fault.
type End = dyn FnOnce(&mut World) -> Result<(), Violation>;

enum Happening {
    Tick { place: Place, life: u64 },
    Arrives { from: NodeId, to: Place, life: u64, frame: Bytes },
    Bulk { from: NodeId, to: Place, life: u64, frame: SnapshotFrame },
    SendOn { from: Place, life: u64, to: NodeId, turn: u64 },
    LogDone { place: Place, life: u64 },
    ApplyDone { place: Place, life: u64, job: ApplyJob<Sim> },
    FlushDone { place: Place, life: u64 },
    Idle { place: Place, life: u64 },
    Start { place: Place, life: u64 },
    Resume { place: Place },
    Client { client: usize, turn: u64 },
    Request { place: Place, life: u64, ticket: u64, asked: Asked },
    Errand { round: u64 },
    Retire { place: Place, id: NodeId },
    Timeout { client: usize, ticket: u64 },
    Watcher { watcher: usize },
    Review,
    Fault,
    FaultEnds(Box<End>),
}

struct Planned {
    at: Micros,
    order: u64,
    what: Happening,
}

impl PartialEq for Planned {
    fn eq(&self, other: &Planned) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for Planned {}
impl PartialOrd for Planned {
    fn partial_cmp(&self, other: &Planned) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Planned {
    fn cmp(&self, other: &Planned) -> std::cmp::Ordering {
        (self.at, self.order).cmp(&(other.at, other.order))
    }
}

/// A simulated cluster with its clients.
pub struct World {
    now: Micros,
    planned: BinaryHeap<Reverse<Planned>>,
    order: u64,
    random: Random,
    settings: Settings,
    nodes: Vec<SimNode>,
    network: Network,
    /// Whether connections may have to change.
    uneasy: bool,
    clients: Vec<Client>,
    /// The sessions that groups of clients share.
    sessions: Vec<Option<Arc<Session>>>,
    /// The `Instant` of simulated time 0, for code that uses `Instant`.
    epoch: Instant,
    /// All clients hurry until this time.
    rush_until: Micros,
    /// How long a client waits for the answer to an attempt.
    patience: Micros,
    /// Whether clients start no new operations.
    quiet: bool,
    /// The client that waits for each ticket.
    tickets: BTreeMap<u64, usize>,
    watchers: Vec<Watcher>,
    /// Each goes where the watcher of its number goes.
    streams: Vec<WatchStream>,
    /// What a watcher waits for, by ticket.
    proofs: BTreeMap<u64, Proving>,
    next_operation: u64,
    next_ticket: u64,
    climate: Climate,
    operator: Operator,
    /// Places whose disks will fail soon, and how long the node then stays down.
    failing: BTreeMap<Place, Micros>,
    /// Places with corrupted disks.
    rotten: BTreeSet<Place>,
    /// Incremented when a fault interrupts all snapshot transfers.
    cuts: u64,
    /// The next snapshot transfer will be interrupted.
    cuts_next: bool,
    /// All nodes will lose power just after the next acknowledgement, for this time.
    all_doomed: Option<Micros>,
    /// The next leader with a joint membership will go down, for this time.
    joint_doomed: Option<Micros>,
    /// The cluster's feature level, according to the first node that applied it.
    level: u32,
    /// Places where no process may start for now.
    absent: BTreeSet<Place>,
    /// Whether the faults have ended.
    calm: bool,
    got_on: GotOn,
    oracle: Oracle,
    trace: Trace,
    report: Report,
}

/// Runs a seed.
pub fn run_hour(seed: u64, options: &Options) -> Report {
    let mut world = World::new(seed, options);
    // A panic in a node is a violation like any other. After it, only the report is used.
    let outcome = panic::catch_unwind(AssertUnwindSafe(|| world.run(options.length)));
    world.report.violation = match outcome {
        Ok(outcome) => outcome.err().map(|Violation(what)| what),
        Err(panic) => Some(format!("a node panicked: {}", words_of(&*panic))),
    };
    if let Some(violation) = world.report.violation.clone() {
        world.trace.line(world.now, format_args!("VIOLATION {violation}"));
    }
    world.report.trace = world.trace.digest();
    world.report.timeline = world.trace.kept().to_vec();
    world.report.saw_times("term with a leader", world.oracle.terms_led());
    world.report.saw_times("joint phase", world.oracle.joint_phases);
    world.report.saw_times("retry met its first effect", world.oracle.repeats);
    world.report.saw_times("reply replayed", world.oracle.replays);
    world.report.saw_times("lease or wait expired", world.oracle.expired);
    world.report.saw_times("key expired", world.oracle.expired_keys);
    world.report.saw_times("lock released", world.oracle.locks_released);
    world.report
}

fn words_of(panic: &(dyn Any + Send)) -> &str {
    let literal = panic.downcast_ref::<&str>().copied();
    literal.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("without a text")
}

impl World {
    fn run(&mut self, length: Micros) -> Result<(), Violation> {
        self.begin_run()?;
        self.run_until(length)?;
        self.heal()?;
        self.must_progress()?;
        self.heal_rest()?;
        self.must_agree()
    }

    fn begin_run(&mut self) -> Result<(), Violation> {
        for place in 0..self.nodes.len() {
            self.start_if_down(place)?;
        }
        for client in 0..self.clients.len() {
            self.next_turn(client);
        }
        for watcher in 0..self.watchers.len() {
            self.plan(SECOND, Happening::Watcher { watcher });
        }
        self.plan(REVIEW_INTERVAL, Happening::Review);
        let pause = self.climate.pause();
        self.plan(pause, Happening::Fault);
        Ok(())
    }

    fn run_until(&mut self, end: Micros) -> Result<(), Violation> {
        while self.planned.peek().is_some_and(|Reverse(next)| next.at <= end) {
            self.step()?;
        }
        self.now = end;
        Ok(())
    }

    fn step(&mut self) -> Result<(), Violation> {
        let Some(Reverse(next)) = self.planned.pop() else { return Ok(()) };
        self.now = next.at;
        self.happen(next.what)
    }

    fn plan(&mut self, after: Micros, what: Happening) {
        self.order += 1;
        self.planned.push(Reverse(Planned { at: self.now + after, order: self.order, what }));
    }

    fn happen(&mut self, what: Happening) -> Result<(), Violation> {
        match what {
            Happening::Tick { place, life } => self.tick(place, life),
            Happening::Arrives { from, to, life, frame } => self.arrives(from, to, life, frame),
            Happening::Bulk { from, to, life, frame } => self.bulk(from, to, life, frame),
            Happening::SendOn { from, life, to, turn } => self.send_on(from, life, to, turn),
            Happening::LogDone { place, life } => self.log_done(place, life),
            Happening::ApplyDone { place, life, job } => self.apply_done(place, life, job),
            Happening::FlushDone { place, life } => self.flush_done(place, life),
            Happening::Idle { place, life } => self.log_idle(place, life),
            Happening::Start { place, life } if self.nodes[place].life == life => self.start_if_down(place),
            Happening::Start { .. } => Ok(()),
            Happening::Resume { place } => self.resume(place),
            Happening::Client { client, turn } => self.client_turn(client, turn),
            Happening::Request { place, life, ticket, asked } => self.request(place, life, ticket, asked),
            Happening::Errand { round } => self.errand(round),
            Happening::Retire { place, id } => self.retire(place, id),
            Happening::Timeout { client, ticket } => self.client_timeout(client, ticket),
            Happening::Watcher { watcher } => self.watcher_turn(watcher),
            Happening::Review => self.review(),
            Happening::Fault => self.fault(),
            Happening::FaultEnds(end) => end(self),
        }
    }
}
