//! The task that drives the engine on the [`EventLoop`]. Each iteration (a *turn*) collects the pending
//! inputs, passes them to the engine, and performs the resulting effects.
//!
//! On a leader, this task never waits for the disk, so a slow disk cannot delay a heartbeat. The only
//! blocking call is a follower's fast path to the log, which is used only while the disk is fast.

use super::apply_thread::{ApplyLane, BeginFlush, Work, Writer};
use super::arrival::{Arrival, BufferPermit, Live};
use super::backups::WaitingBackups;
use super::event_loop::EventLoop;
use super::flush_thread;
use super::gauges;
use super::log_thread::{self, LogLane};
use super::mark_thread;
use super::peer_send::send_all;
use super::snapshot_streams::{StreamContext, StreamSettings, Streams};
use super::ticker::Ticker;
use super::{Fatal, Signal, ms, spawn};
use crate::metrics::{Metrics, WriteStage};
use arc_swap::ArcSwap;
use balsa_engine::evidence::{Mark, MarkFile};
use balsa_engine::message::PeerMessage;
use balsa_engine::snapshot_frame::{Offer, Response, SnapshotFrame};
use balsa_engine::stages::apply_jobs::{ApplyJob, RENEWAL_INTERVAL_MS, SWEEP_INTERVAL_MS, StoreWriter};
use balsa_engine::stages::boot::Booted;
use balsa_engine::stages::flush_stage::FlushStage;
use balsa_engine::stages::log_stage::LogStage;
use balsa_engine::status::Status;
use balsa_engine::{Committed, Effect, Engine, EngineConfig, Event, LogJob, OfferDecision, Origin};
use balsa_peer::PeerHub;
use balsa_raft::{Index, NodeId};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc as thread_mpsc};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot, watch};

/// Maximum number of items that one iteration of the engine's loop takes from each input queue.
const BATCH: usize = 1024;
/// An iteration of the engine's loop that takes this long may have made peers close their streams, in
/// milliseconds.
const BLOCKED_MS: u64 = 1_000;
/// How long the peer transport, which shares the engine's thread, then gets to notice that.
const TRANSPORT_PAUSE: Duration = Duration::from_millis(20);

/// The queues and shared state that connect the engine thread to the rest of the node.
pub struct Wiring {
    /// The queue of client requests.
    pub requests: mpsc::Receiver<Arrival>,
    /// The queue of peer messages and internal events.
    pub inputs: mpsc::Receiver<Arrival>,
    /// The cell in which the engine publishes its status.
    pub status: Arc<ArcSwap<Status>>,
    /// Time of the last iteration of the engine's loop, in milliseconds since `epoch`, for the liveness
    /// probe.
    pub turned_ms: Arc<AtomicU64>,
    /// Called with the time at which the store was last known to be up to date, in milliseconds since
    /// `epoch`.
    pub fresh: Box<dyn Fn(u64) + Send>,
    /// The instant at which the engine's clock is 0.
    pub epoch: Instant,
    /// Connections to peers.
    pub hub: Arc<PeerHub>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// Signaled each time the store publishes a new state.
    pub published: Arc<Signal>,
    /// A channel that gets at most one message, when this node stops being a member.
    pub removed: mpsc::UnboundedSender<(Departure, Status)>,
    /// The channel for errors that must stop the node.
    pub fatal: Fatal,
    /// Whether the cluster has just been bootstrapped.
    pub is_new_cluster: bool,
    /// The length of a Raft tick.
    pub tick: Duration,
    /// The runtime for the tasks that send snapshots.
    pub runtime: tokio::runtime::Handle,
    /// The rate limit and timeout for sending snapshots.
    pub snapshots: StreamSettings,
    /// Called when a store flush starts.
    pub flushes: Arc<BeginFlush>,
}

/// The reason why a node must stop using its identity.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Departure {
    /// The node was removed from the cluster while it was running.
    Removed,
    /// The node was removed from the cluster while it was offline.
    Returned,
    /// A majority of the voters contradicts the node's data.
    Diverged,
}

/// A handle to the running engine and its threads.
pub struct Running {
    /// Resolves once the leadership handover during shutdown has finished.
    pub handed_over: oneshot::Receiver<()>,
    engine_ended: oneshot::Receiver<()>,
    threads: Vec<JoinHandle<()>>,
}

impl Running {
    /// Blocks until the engine and its threads have exited. Send [`Arrival::Halt`] first.
    pub fn join(self) {
        let _ = self.engine_ended.blocking_recv(); // the engine signals its exit by dropping the sender
        for thread in self.threads {
            let _ = thread.join(); // ignore a thread's panic, because the panic hook has already reported it
        }
    }
}

/// Starts the engine on `event_loop`, and spawns the log, mark, flush and apply threads.
pub fn start(
    booted: Booted,
    config: EngineConfig,
    wiring: Wiring,
    event_loop: &mut EventLoop,
) -> std::io::Result<Running> {
    // The other threads and the snapshot transfers report to the engine through this queue.
    let (events, event_queue) = mpsc::unbounded_channel();
    let context = StreamContext {
        hub: wiring.hub.clone(),
        events: events.clone(),
        metrics: wiring.metrics.clone(),
        runtime: wiring.runtime.clone(),
    };
    let streams = Streams::new(wiring.snapshots, context);

    // Create the engine, and tell it what booting has found.
    let Booted { raft, log, apply, clock, mark, mark_file, store_ahead, .. } = booted;
    let mut engine = Engine::<Live>::new(config, raft, clock, apply.store().leader_hints(), mark);
    if let Some(index) = store_ahead {
        engine.handle(0, Event::Flushed(index));
    }
    if wiring.is_new_cluster {
        engine.start_at_highest_level();
    }
    let mut store = StoreWriter::new(apply);
    if let Some(event) = store.report_damage() {
        engine.handle(0, event);
    }

    let mut threads = Vec::new();
    let flush_stage = FlushStage::new(log.store_full_flag());
    let log_lane = spawn_log_thread(log, &events, &wiring, &mut threads)?;
    let marks = spawn_mark_thread(mark_file, &wiring, &mut threads)?;
    let apply_lane = spawn_store_threads(store, flush_stage, &streams, &events, &wiring, &mut threads)?;

    let apply_queue = apply_lane.sender().clone();
    let (handed_over_sender, handed_over) = oneshot::channel();
    let driver = Driver {
        engine,
        wiring,
        log_lane,
        marks,
        has_single_input: false,
        apply_lane,
        streams,
        handed_over: Some(handed_over_sender),
        outgoing: BTreeMap::new(),
        proposed: VecDeque::new(),
        next_sweep_ms: 0,
        next_renewal_ms: 0,
        published_fresh_ms: 0,
    };

    let driven = async move {
        let outcome = driver.run(event_queue).await;
        // The apply thread holds a sender of its own queue, so it exits only on an explicit `Halt`.
        apply_queue.send(Work::Halt);
        outcome
    };
    let engine_ended = event_loop
        .drive(Box::pin(driven))
        .ok_or_else(|| std::io::Error::other("the event loop already has an engine, or has exited"))?;
    Ok(Running { handed_over, engine_ended, threads })
}

/// Spawns the log thread, adds it to `threads`, and returns the lane that leads to it.
fn spawn_log_thread(
    log: LogStage,
    events: &mpsc::UnboundedSender<Event<Live>>,
    wiring: &Wiring,
    threads: &mut Vec<JoinHandle<()>>,
) -> std::io::Result<LogLane> {
    let writer = log_thread::Writer::new(log, wiring.metrics.clone());
    let (lane, thread) = LogLane::new(writer);

    let events = events.clone();
    let fatal = wiring.fatal.clone();
    threads.push(spawn("balsa-log", wiring.fatal.clone(), move || thread.run(&events, &fatal))?);
    Ok(lane)
}

/// Spawns the thread that writes the log's mark, adds it to `threads`, and returns the sender of new marks.
fn spawn_mark_thread(
    file: MarkFile,
    wiring: &Wiring,
    threads: &mut Vec<JoinHandle<()>>,
) -> std::io::Result<watch::Sender<Mark>> {
    let (marks, newest_mark) = watch::channel(Mark::default());
    let runtime = wiring.runtime.clone();
    threads.push(spawn("balsa-mark", wiring.fatal.clone(), move || {
        mark_thread::run(file, newest_mark, &runtime);
        Ok(())
    })?);
    Ok(marks)
}

/// Spawns the flush and apply threads, adds them to `threads`, and returns the lane that leads to the store.
fn spawn_store_threads(
    store: StoreWriter,
    flush_stage: FlushStage,
    streams: &Streams,
    events: &mpsc::UnboundedSender<Event<Live>>,
    wiring: &Wiring,
    threads: &mut Vec<JoinHandle<()>>,
) -> std::io::Result<ApplyLane> {
    let (flush_jobs, flush_queue) = thread_mpsc::channel();
    let (lane, apply_queue) = ApplyLane::new(Writer {
        store,
        flushes: flush_jobs,
        begin_flush: wiring.flushes.clone(),
        events: events.clone(),
        hub: wiring.hub.clone(),
        streams: streams.clone(),
        metrics: wiring.metrics.clone(),
        published: wiring.published.clone(),
        backups: WaitingBackups::default(),
        last_freed: None,
    });

    // Give the flush thread only the apply queue, not the whole `ApplyLane`. The lane's writer owns the
    // sender of the flush queue, so holding the lane would keep the flush thread from ever exiting.
    let done = lane.sender().clone();
    let metrics = wiring.metrics.clone();
    threads.push(spawn("balsa-flush", wiring.fatal.clone(), move || {
        balsa_sys::lower_thread_priority();
        flush_thread::run(&flush_queue, &done, flush_stage, &metrics)
    })?);

    let applying = lane.clone();
    threads.push(spawn("balsa-apply", wiring.fatal.clone(), move || applying.run(&apply_queue))?);
    Ok(lane)
}

/// The engine, with everything that is needed to perform its effects.
struct Driver {
    engine: Engine<Live>,
    wiring: Wiring,
    log_lane: LogLane,
    marks: watch::Sender<Mark>,
    /// Whether the current iteration of the engine's loop has exactly one input, in which case a follower may
    /// write the log on the engine thread.
    has_single_input: bool,
    apply_lane: ApplyLane,
    streams: Streams,
    handed_over: Option<oneshot::Sender<()>>,
    /// The messages of the current turn, which are sent together at its end.
    outgoing: BTreeMap<NodeId, Vec<PeerMessage>>,
    /// The last index and the append time of each uncommitted batch, for the commit latency metric. The limit
    /// on uncommitted bytes bounds this queue.
    proposed: VecDeque<(Index, Instant)>,
    /// The time from which the next [`ApplyJob::Sweep`] is due, on the engine's clock.
    next_sweep_ms: u64,
    /// The time from which the next [`ApplyJob::RenewView`] is due, on the engine's clock.
    next_renewal_ms: u64,
    /// The last value that was passed to [`Wiring::fresh`].
    published_fresh_ms: u64,
}

impl Driver {
    /// Runs the engine until it receives [`Arrival::Halt`] or fails.
    async fn run(mut self, mut event_queue: mpsc::UnboundedReceiver<Event<Live>>) -> Result<(), String> {
        let mut ticker = Ticker::new(self.wiring.epoch, self.tick_ms(), self.now_ms());
        let mut arrivals = Vec::new();
        let mut requests = Vec::new();
        let mut events = Vec::new();

        loop {
            tokio::select! {
                biased;
                _ = event_queue.recv_many(&mut events, BATCH) => {}
                _ = self.wiring.inputs.recv_many(&mut arrivals, BATCH) => {}
                _ = self.wiring.requests.recv_many(&mut requests, BATCH) => {}
                () = ticker.wait() => {}
            }

            // Batch all ready inputs into one iteration of the engine's loop, so that they share one log
            // write (group commit) and one send to each peer.
            take_more(&mut event_queue, &mut events);
            take_more_bounded(&mut self.wiring.inputs, &mut arrivals);
            take_more_bounded(&mut self.wiring.requests, &mut requests);
            self.has_single_input = events.len() + arrivals.len() + requests.len() == 1;

            // Catch up on the ticks that the engine slept through, at which nothing was due.
            let now = self.now_ms();
            self.engine.set_wall_clock(crate::recent::now_ms());
            let ticks = ticker.take(now);
            for _ in 0..ticks.quiet {
                self.engine.handle(now, Event::Tick);
            }

            // Handle the other threads' events, then the peers' messages, then the clients' requests.
            for event in events.drain(..) {
                self.engine.handle(now, event);
            }
            for arrival in arrivals.drain(..).chain(requests.drain(..)) {
                if let Arrival::Halt = arrival {
                    self.engine.request_mark();
                    return self.turn();
                }
                self.handle_arrival(now, arrival)?;
            }

            // The tick that is due comes last, so that a waiting heartbeat can prevent an election timeout.
            if ticks.is_due {
                self.engine.handle(now, Event::Tick);
            }
            if ticks.is_due || ticks.quiet > 0 {
                self.schedule_maintenance(now);
            }

            self.turn()?;
            ticker.plan(self.engine.ticks_until_due(self.tick_ms()));
            self.publish_state(now);

            // After a long turn, let the transport notice any streams that peers have closed. A write that is
            // forwarded over a closed stream would have an unknown outcome.
            if self.now_ms() >= now + BLOCKED_MS {
                tokio::time::sleep(TRANSPORT_PAUSE).await;
            }
        }
    }

    /// Queues the periodic jobs of the log and the store that are due at `now`.
    fn schedule_maintenance(&mut self, now: u64) {
        self.log_lane.tick();
        if now >= self.next_sweep_ms {
            self.next_sweep_ms = now + SWEEP_INTERVAL_MS;
            self.apply_lane.send(ApplyJob::Sweep);
        }
        if now >= self.next_renewal_ms {
            self.next_renewal_ms = now + RENEWAL_INTERVAL_MS;
            self.apply_lane.send(ApplyJob::RenewView);
        }
    }

    /// Publishes the engine's liveness, freshness and status to the rest of the node.
    fn publish_state(&mut self, now: u64) {
        self.wiring.turned_ms.store(now, Ordering::Relaxed);

        let fresh_ms = self.engine.fresh_ms();
        if fresh_ms != self.published_fresh_ms {
            self.published_fresh_ms = fresh_ms;
            (self.wiring.fresh)(fresh_ms);
        }

        if let Some(status) = self.engine.take_status() {
            gauges::set_engine(&self.wiring.metrics, &status);
            self.wiring.status.store(Arc::new(status));
        }
    }

    fn now_ms(&self) -> u64 {
        ms(self.wiring.epoch.elapsed())
    }

    fn tick_ms(&self) -> u64 {
        ms(self.wiring.tick)
    }

    /// Passes an input to the engine, or to the thread that it is meant for.
    fn handle_arrival(&mut self, now: u64, arrival: Arrival) -> Result<(), String> {
        match arrival {
            Arrival::Event(event) => {
                if let Event::Write { ticket, .. } = &event {
                    ticket.finish_stage(WriteStage::Queue);
                }
                self.engine.handle(now, event);
            }
            Arrival::Messages(from, messages) => {
                for message in messages {
                    self.engine.handle(now, Event::Message { from, message });
                }
            }
            Arrival::Bulk(from, frames, permit) => {
                for frame in frames {
                    self.handle_snapshot_frame(now, from, frame, &permit)?;
                }
            }
            Arrival::Backup(response) => self.apply_lane.sender().send(Work::BeginBackup(response)),
            // `run` handles this itself.
            Arrival::Halt => {}
        }
        Ok(())
    }

    fn handle_snapshot_frame(
        &mut self,
        now: u64,
        from: NodeId,
        frame: SnapshotFrame,
        permit: &BufferPermit,
    ) -> Result<(), String> {
        match frame {
            SnapshotFrame::Ask { term, offer } => {
                self.engine.handle(now, Event::SnapshotOffered { from, term, offer });
                // Run the engine now, so that the snapshot offer is queued for the store ahead of the
                // snapshot's chunks.
                self.turn()?;
            }
            SnapshotFrame::Chunk { id, sequence, data } => {
                let chunk = ApplyJob::SnapshotChunk { from, id, sequence, data };
                self.apply_lane.sender().send(Work::Received(chunk, permit.clone()));
            }
            SnapshotFrame::Response(response) => self.streams.respond(from, response),
        }
        Ok(())
    }

    /// Finishes a batch of events, and performs the engine's effects until it produces no more.
    fn turn(&mut self) -> Result<(), String> {
        // An effect that takes a fast path completes at once, and its event can cause further effects.
        loop {
            let effects = self.engine.finish();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                self.perform_effect(effect)?;
            }
        }

        // The log thread is woken last, so that it cannot preempt this thread before the messages have left.
        if self.outgoing.is_empty() {
            self.log_lane.wake();
        } else {
            self.send_outgoing();
            self.log_lane.wake_after_messages();
        }
        Ok(())
    }

    fn perform_effect(&mut self, effect: Effect<Live>) -> Result<(), String> {
        match effect {
            Effect::Send { to, message } => self.outgoing.entry(to).or_default().push(message),
            Effect::Log(job) => self.run_log_job(job)?,
            Effect::Apply(committed) => self.apply(committed)?,

            // Sending a reply fails if the client has disconnected.
            Effect::ReplyWrite(ticket, response) => ticket.send(response),
            Effect::ReplyRead(ticket, response) => {
                let _ = ticket.send(response);
            }
            Effect::ReplyAdmin(ticket, response) => {
                let _ = ticket.send(response);
            }

            Effect::SetPeers(peers) => self.wiring.hub.set_peers(peers),
            Effect::SetRemoved(nodes) => self.wiring.hub.set_removed(nodes),
            Effect::Removed { returned } => {
                self.depart(if returned { Departure::Returned } else { Departure::Removed })
            }
            Effect::Diverged => self.depart(Departure::Diverged),

            Effect::WriteMark(mark) => drop(self.marks.send_replace(mark)),
            Effect::Inspect(command) => self.apply_lane.send(ApplyJob::Inspect(command)),
            Effect::Flush => self.apply_lane.send(ApplyJob::FlushAll),
            Effect::ReleaseMemory => {
                // Only a thread itself can release its part of the heap.
                mimalloc::collect(true);
                self.apply_lane.send(ApplyJob::ReleaseMemory);
            }
            Effect::Recheck(replay) => self.apply_lane.send(ApplyJob::Recheck(replay)),
            Effect::DiscardStore(outdated) => self.apply_lane.send(ApplyJob::Discard(outdated)),

            Effect::BeginSnapshot { to } => self.apply_lane.send(ApplyJob::BeginSnapshot { to }),
            Effect::StreamSnapshot { to, term, meta } => self.streams.start(to, term, meta),
            Effect::DropSnapshot { to } => self.streams.cancel(to),
            Effect::ReplyOffer { from, offer, decision } => self.reply_to_offer(from, offer, decision),

            Effect::HandedOver => {
                if let Some(handed_over) = self.handed_over.take() {
                    let _ = handed_over.send(());
                }
            }
        }
        Ok(())
    }

    /// Queues a job for the log thread, or persists it on this thread if this is an otherwise idle follower.
    fn run_log_job(&mut self, job: LogJob) -> Result<(), String> {
        let is_leader = self.engine.raft().is_leader();
        if is_leader
            && let LogJob::Persist { entries, .. } = &job
            && let Some(last) = entries.last()
        {
            self.proposed.push_back((last.index, Instant::now()));
        }

        // A leader must not wait for its disk, which would delay its heartbeats. A busy follower does better
        // with group commit.
        if is_leader || !self.has_single_input {
            self.log_lane.send(job);
        } else if let Some(token) = self.log_lane.try_persist(job)? {
            self.engine.handle(self.now_ms(), Event::Persisted(token));
        }
        Ok(())
    }

    /// Acts on the engine's decision about a snapshot that `from` has offered.
    fn reply_to_offer(&self, from: NodeId, offer: Offer, decision: OfferDecision) {
        let response = match decision {
            // The apply thread responds to an accepted offer, once it has begun to receive the snapshot.
            OfferDecision::Accept => {
                self.apply_lane.send(ApplyJob::ReceiveSnapshot { from, offer });
                return;
            }
            OfferDecision::Held => Response::Installed { id: offer.id },
            OfferDecision::Reject => Response::Rejected { id: offer.id },
        };
        self.wiring.hub.offer_bulk(from, SnapshotFrame::Response(response).encode());
    }

    /// Reports a departure with the engine's status. In the engine's first turn, the published one has no
    /// members yet.
    fn depart(&self, departure: Departure) {
        // Sending fails only during shutdown.
        let _ = self.wiring.removed.send((departure, self.engine.status()));
    }

    /// Applies committed entries on this thread as far as they need no disk access, and queues the rest for
    /// the apply thread.
    fn apply(&mut self, mut committed: Vec<Committed<Live>>) -> Result<(), String> {
        self.observe_commit(&mut committed);

        let mut committed = VecDeque::from(committed);
        if let Some(outcome) = self.apply_lane.try_apply(&mut committed)? {
            for (ticket, response) in outcome.responses {
                ticket.send(response);
            }
            for (to, message) in outcome.messages {
                self.outgoing.entry(to).or_default().push(message);
            }
            if let Some(event) = outcome.event {
                self.engine.handle(self.now_ms(), event);
            }
        }

        if !committed.is_empty() {
            self.apply_lane.send(ApplyJob::Apply(committed));
        }
        Ok(())
    }

    /// Records the commit latency of newly committed entries.
    fn observe_commit(&mut self, committed: &mut [Committed<Live>]) {
        // A former leader's entries may be overwritten, so their times mean nothing.
        if !self.engine.raft().is_leader() {
            self.proposed.clear();
        }

        let Some(last) = committed.last().map(|committed| committed.entry.index) else { return };
        while let Some((_, since)) = self.proposed.pop_front_if(|(index, _)| *index <= last) {
            self.wiring.metrics.commit_seconds.observe(since.elapsed().as_secs_f64());
        }

        for committed in committed {
            if let Some(Origin::Local(ticket) | Origin::Retried(ticket)) = &mut committed.origin {
                ticket.finish_stage(WriteStage::Commit);
            }
        }
    }

    /// Sends the outgoing peer messages of this loop iteration. Reports those that could not be queued to the
    /// engine, which decides whether to retry.
    fn send_outgoing(&mut self) {
        let now = self.now_ms();
        for event in send_all(&self.wiring.hub, std::mem::take(&mut self.outgoing)) {
            self.engine.handle(now, event);
        }
    }
}

/// Adds the events that are already queued to `into`, up to [`BATCH`] in total.
fn take_more(queue: &mut mpsc::UnboundedReceiver<Event<Live>>, into: &mut Vec<Event<Live>>) {
    while into.len() < BATCH
        && let Ok(event) = queue.try_recv()
    {
        into.push(event);
    }
}

/// Adds the items that are already in a bounded queue to `into`, up to [`BATCH`] in total.
fn take_more_bounded<M>(queue: &mut mpsc::Receiver<M>, into: &mut Vec<M>) {
    while into.len() < BATCH
        && let Ok(message) = queue.try_recv()
    {
        into.push(message);
    }
}
