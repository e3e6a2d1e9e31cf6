//! The engine's turns on the [`EventLoop`]: collects the inputs, passes them to the engine, and carries out the effects.
//! Nothing here ever blocks, so that no slow disk can hold up a heartbeat.

#[cfg(test)]
mod tests;

use super::apply_thread::{ApplyLane, BeginFlush, Work, Writer};
use super::arrival::{Arrival, Live, Room};
use super::backups::WaitingBackups;
use super::event_loop::EventLoop;
use super::flush_thread;
use super::gauges;
use super::log_thread::{self, LogLane};
use super::snapshot_streams::{StreamSettings, Streams, Ways};
use super::{Fatal, Signal, ms, spawn};
use crate::metrics::{Metrics, WriteStage};
use arc_swap::ArcSwap;
use balsa_engine::apply_jobs::{ApplyJob, RENEWAL_INTERVAL_MS, SWEEP_INTERVAL_MS, StoreWriter};
use balsa_engine::boot::Booted;
use balsa_engine::flush_stage::FlushStage;
use balsa_engine::message::{self, PeerMessage};
use balsa_engine::snapshot_frame::{Answer, SnapshotFrame};
use balsa_engine::status::Status;
use balsa_engine::{Committed, Effect, Engine, EngineConfig, Event, LogJob, OfferDecision, Origin};
use balsa_peer::PeerHub;
use balsa_raft::{Index, NodeId};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc as thread_mpsc};
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, oneshot};

/// The most that one turn takes from each queue.
const BATCH: usize = 1024;

/// What the engine's thread is connected to.
pub struct Wiring {
    /// Clients' requests.
    pub requests: mpsc::Receiver<Arrival>,
    /// What peers and the process say.
    pub inputs: mpsc::Receiver<Arrival>,
    /// Where the engine's status is published.
    pub status: Arc<ArcSwap<Status>>,
    /// When the engine last took a turn, in ms since `epoch`.
    pub turned_ms: Arc<AtomicU64>,
    /// Told when the store was last known to be fresh, in ms since `epoch`.
    pub fresh: Box<dyn Fn(u64) + Send>,
    /// The start of the engine's clock.
    pub epoch: Instant,
    /// Connections to peers.
    pub hub: Arc<PeerHub>,
    /// The metrics.
    pub metrics: Arc<Metrics>,
    /// Notified of each state that the store publishes.
    pub published: Arc<Signal>,
    /// Told, at most once, that this node was removed, and whether it was removed while it was away.
    pub removed: mpsc::UnboundedSender<bool>,
    /// Stops the node when it cannot go on.
    pub fatal: Fatal,
    /// One tick of the core.
    pub tick: Duration,
    /// Where snapshot streams run.
    pub runtime: tokio::runtime::Handle,
    /// How snapshots are sent.
    pub snapshots: StreamSettings,
    /// Called when the store is written to disk.
    pub flushes: Arc<BeginFlush>,
}

/// A running engine.
pub struct Running {
    /// Resolves once leadership has been handed over.
    pub handed_over: oneshot::Receiver<()>,
    engine_ended: oneshot::Receiver<()>,
    threads: Vec<std::thread::JoinHandle<()>>,
}

impl Running {
    /// Waits until the engine and all of its threads have ended, which happens after [`Arrival::Halt`]. Blocks.
    pub fn join(self) {
        let _ = self.engine_ended.blocking_recv(); // an error means that it has
        for thread in self.threads {
            let _ = thread.join(); // a panic was reported by the runtime already
        }
    }
}

/// Starts the engine of a booted node on its loop, and the threads beside it.
pub fn start(
    booted: Booted,
    config: EngineConfig,
    wiring: Wiring,
    event_loop: &mut EventLoop,
) -> std::io::Result<Running> {
    let (flush_jobs, flush_queue) = thread_mpsc::channel();
    let (events, told) = mpsc::unbounded_channel();
    let (handed_over_sender, handed_over) = oneshot::channel();
    let ways = Ways {
        hub: wiring.hub.clone(),
        events: events.clone(),
        metrics: wiring.metrics.clone(),
        runtime: wiring.runtime.clone(),
    };
    let streams = Streams::new(wiring.snapshots, ways);
    let fatal = wiring.fatal.clone();
    let mut threads = Vec::new();

    let Booted { raft, log, apply, clock, .. } = booted;
    let engine = Engine::<Live>::new(config, raft, clock, apply.store().leader_hints());

    let flush_stage = FlushStage::new(log.store_room());
    let writer = log_thread::Writer::new(log, wiring.metrics.clone());
    let (log_lane, persisting) = LogLane::new(writer);
    let (log_events, log_fatal) = (events.clone(), fatal.clone());
    threads.push(spawn("balsa-log", fatal.clone(), move || persisting.run(&log_events, &log_fatal))?);
    let (apply_lane, apply_queue) = ApplyLane::new(Writer {
        store: StoreWriter::new(apply),
        flushes: flush_jobs,
        begin_flush: wiring.flushes.clone(),
        events: events.clone(),
        hub: wiring.hub.clone(),
        streams: streams.clone(),
        metrics: wiring.metrics.clone(),
        published: wiring.published.clone(),
        backups: WaitingBackups::default(),
    });
    // A queue without the writer, because the writer owns the other end of this thread's queue.
    let (done, metrics) = (apply_lane.sender().clone(), wiring.metrics.clone());
    threads.push(spawn("balsa-flush", fatal.clone(), move || {
        balsa_background::give_way();
        flush_thread::run(&flush_queue, &done, flush_stage, &metrics)
    })?);
    let applying = apply_lane.clone();
    threads.push(spawn("balsa-apply", fatal, move || applying.run(&apply_queue))?);

    let halting = apply_lane.sender().clone();
    let driver = Driver {
        engine,
        wiring,
        log_lane,
        lone: false,
        apply_lane,
        streams,
        handed_over: Some(handed_over_sender),
        outgoing: BTreeMap::new(),
        proposed: VecDeque::new(),
    };
    let driven = async move {
        let outcome = driver.run(told).await;
        halting.send(Work::Halt); // that thread holds a sender of its own queue, and would wait forever
        outcome
    };
    let engine_ended = event_loop
        .drive(Box::pin(driven))
        .ok_or_else(|| std::io::Error::other("the event loop has an engine, or has ended"))?;
    Ok(Running { handed_over, engine_ended, threads })
}

struct Driver {
    engine: Engine<Live>,
    wiring: Wiring,
    log_lane: LogLane,
    /// The turn has only one thing to do.
    lone: bool,
    apply_lane: ApplyLane,
    streams: Streams,
    handed_over: Option<oneshot::Sender<()>>,
    outgoing: BTreeMap<NodeId, Vec<PeerMessage>>,
    /// When this leader appended entries, and up to which index; bounded by how much may be uncommitted.
    proposed: VecDeque<(Index, Instant)>,
}

impl Driver {
    async fn run(mut self, mut told: mpsc::UnboundedReceiver<Event<Live>>) -> Result<(), String> {
        let mut ticks = tokio::time::interval(self.wiring.tick);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_tick_ms = self.now_ms();
        let (mut sweeps_ms, mut renews_ms, mut fresh_ms) = (last_tick_ms, last_tick_ms, 0);
        let (mut arrivals, mut requests, mut events) = (Vec::new(), Vec::new(), Vec::new());
        loop {
            tokio::select! {
                biased;
                _ = told.recv_many(&mut events, BATCH) => {}
                _ = self.wiring.inputs.recv_many(&mut arrivals, BATCH) => {}
                _ = self.wiring.requests.recv_many(&mut requests, BATCH) => {}
                _ = ticks.tick() => {}
            }
            // One turn takes everything that is ready, for one write to the log and one message to each peer.
            take_more(&mut told, &mut events);
            take_more_bounded(&mut self.wiring.inputs, &mut arrivals);
            take_more_bounded(&mut self.wiring.requests, &mut requests);
            self.lone = events.len() + arrivals.len() + requests.len() == 1;
            let now = self.now_ms();
            for event in events.drain(..) {
                self.engine.handle(now, event);
            }
            for arrival in arrivals.drain(..).chain(requests.drain(..)) {
                if let Arrival::Halt = arrival {
                    return Ok(());
                }
                self.take(now, arrival)?;
            }
            // A process that was stopped for a while ticks once, not for all the time that it missed: it must first hear
            // what the others say.
            if now >= last_tick_ms + self.tick_ms() {
                last_tick_ms = now;
                self.engine.handle(now, Event::Tick);
                self.log_lane.tick();
                if now >= sweeps_ms {
                    sweeps_ms = now + SWEEP_INTERVAL_MS;
                    self.apply_lane.send(ApplyJob::Sweep);
                }
                if now >= renews_ms {
                    renews_ms = now + RENEWAL_INTERVAL_MS;
                    self.apply_lane.send(ApplyJob::RenewView);
                }
            }
            self.turn()?;
            self.wiring.turned_ms.store(now, Ordering::Relaxed);
            if fresh_ms != self.engine.fresh_ms() {
                fresh_ms = self.engine.fresh_ms();
                (self.wiring.fresh)(fresh_ms);
            }
            if let Some(status) = self.engine.take_status() {
                gauges::set_engine(&self.wiring.metrics, &status);
                self.wiring.status.store(Arc::new(status));
            }
        }
    }

    fn now_ms(&self) -> u64 {
        ms(self.wiring.epoch.elapsed())
    }

    fn tick_ms(&self) -> u64 {
        ms(self.wiring.tick)
    }

    fn take(&mut self, now: u64, arrival: Arrival) -> Result<(), String> {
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
            Arrival::Bulk(from, frames, room) => {
                for frame in frames {
                    self.take_snapshot_frame(now, from, frame, &room)?;
                }
            }
            Arrival::Backup(answer) => self.apply_lane.sender().send(Work::BeginBackup(answer)),
            Arrival::Halt => {}
        }
        Ok(())
    }

    fn take_snapshot_frame(
        &mut self,
        now: u64,
        from: NodeId,
        frame: SnapshotFrame,
        room: &Room,
    ) -> Result<(), String> {
        match frame {
            SnapshotFrame::Ask { term, offer } => {
                self.engine.handle(now, Event::SnapshotOffered { from, term, offer });
                self.turn()?; // the store must hear of it before the chunks that follow
            }
            SnapshotFrame::Chunk { id, sequence, data } => {
                let chunk = ApplyJob::SnapshotChunk { from, id, sequence, data };
                self.apply_lane.sender().send(Work::Received(chunk, room.clone()));
            }
            SnapshotFrame::Answer(answer) => self.streams.answer(from, answer),
        }
        Ok(())
    }

    /// Ends a batch of events and carries out the effects, including those that follow at once.
    fn turn(&mut self) -> Result<(), String> {
        loop {
            let effects = self.engine.finish();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                self.carry_out(effect)?;
            }
        }
        if self.outgoing.is_empty() {
            self.log_lane.wake();
        } else {
            self.send_outgoing();
            self.log_lane.wake_after_messages();
        }
        Ok(())
    }

    fn carry_out(&mut self, effect: Effect<Live>) -> Result<(), String> {
        match effect {
            Effect::Send { to, message } => self.outgoing.entry(to).or_default().push(message),
            Effect::Log(job) => {
                if let (true, LogJob::Persist { entries, .. }) = (self.engine.raft().is_leader(), &job)
                    && let Some(last) = entries.last()
                {
                    self.proposed.push_back((last.index, Instant::now()));
                }
                if self.lone && !self.engine.raft().is_leader() {
                    if let Some(token) = self.log_lane.try_persist(job)? {
                        self.engine.handle(self.now_ms(), Event::Persisted(token));
                    }
                } else {
                    self.log_lane.send(job);
                }
            }
            Effect::Apply(committed) => self.apply(committed)?,
            Effect::AnswerWrite(ticket, answer) => ticket.send(answer),
            Effect::AnswerRead(ticket, answer) => {
                let _ = ticket.send(answer); // a client that hung up is normal
            }
            Effect::AnswerAdmin(ticket, answer) => {
                let _ = ticket.send(answer);
            }
            Effect::SetPeers(peers) => self.wiring.hub.set_peers(peers),
            Effect::SetRemoved(nodes) => self.wiring.hub.set_removed(nodes),
            Effect::Removed { returned } => {
                let _ = self.wiring.removed.send(returned); // nobody listens while the process stops
            }
            Effect::BeginSnapshot { to } => self.apply_lane.send(ApplyJob::BeginSnapshot { to }),
            Effect::StreamSnapshot { to, term, meta } => self.streams.start(to, term, meta),
            Effect::DropSnapshot { to } => self.streams.drop_one(to),
            Effect::AnswerOffer { from, offer, decision } => {
                let id = offer.id;
                let answer = match decision {
                    OfferDecision::Accept => {
                        self.apply_lane.send(ApplyJob::ReceiveSnapshot { from, offer });
                        return Ok(());
                    }
                    OfferDecision::Held => Answer::Installed { id },
                    OfferDecision::Refuse => Answer::Refused { id },
                };
                self.wiring.hub.offer_bulk(from, SnapshotFrame::Answer(answer).encode());
            }
            Effect::HandedOver => {
                if let Some(handed_over) = self.handed_over.take() {
                    let _ = handed_over.send(());
                }
            }
        }
        Ok(())
    }

    /// Applies here what needs no disk, and leaves the rest to the apply thread.
    fn apply(&mut self, mut committed: Vec<Committed<Live>>) -> Result<(), String> {
        self.observe_commit(&mut committed);
        let mut committed = VecDeque::from(committed);
        if let Some(outcome) = self.apply_lane.try_apply(&mut committed)? {
            outcome.answers.into_iter().for_each(|(ticket, answer)| ticket.send(answer));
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

    /// These entries are committed: measures how long that took.
    fn observe_commit(&mut self, committed: &mut [Committed<Live>]) {
        if !self.engine.raft().is_leader() {
            self.proposed.clear();
        }
        let Some(last) = committed.last().map(|committed| committed.entry.index) else { return };
        while let Some((_, since)) = self.proposed.pop_front_if(|(index, _)| *index <= last) {
            self.wiring.metrics.commit_seconds.observe(since.elapsed().as_secs_f64());
        }
        for committed in committed {
            if let Some(Origin::Local(ticket)) = &mut committed.origin {
                ticket.finish_stage(WriteStage::Commit);
            }
        }
    }

    /// Sends the messages. The engine is told which could not be queued, and tries again at its next turn if that makes
    /// sense.
    fn send_outgoing(&mut self) {
        let now = self.now_ms();
        let outgoing = std::mem::take(&mut self.outgoing);
        let hub = &self.wiring.hub;
        for event in
            send(outgoing, |to, frames| hub.send(to, frames), |to, frames| hub.send_requests(to, frames))
        {
            self.engine.handle(now, event);
        }
    }
}

/// Gives each peer its messages in one piece, and as many clients' requests as there is room for. Returns what the engine
/// must be told about those that were not taken.
fn send(
    outgoing: BTreeMap<NodeId, Vec<PeerMessage>>,
    queue: impl Fn(NodeId, Vec<Bytes>) -> bool,
    queue_requests: impl Fn(NodeId, Vec<Bytes>) -> usize,
) -> Vec<Event<Live>> {
    let mut not_sent = Vec::new();
    for (to, messages) in outgoing {
        let (mut requests, messages): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(PeerMessage::is_request);
        let encoded = |messages: &[PeerMessage]| messages.iter().map(message::encode).collect();
        let mut lost = Vec::new();
        if !messages.is_empty() && !queue(to, encoded(&messages)) {
            lost = messages;
        }
        if !requests.is_empty() {
            let taken = queue_requests(to, encoded(&requests));
            lost.extend(requests.drain(taken..));
        }
        not_sent.extend(lost.into_iter().map(|message| Event::NotSent { to, message }));
    }
    not_sent
}

fn take_more(queue: &mut mpsc::UnboundedReceiver<Event<Live>>, into: &mut Vec<Event<Live>>) {
    while into.len() < BATCH
        && let Ok(event) = queue.try_recv()
    {
        into.push(event);
    }
}

fn take_more_bounded<M>(queue: &mut mpsc::Receiver<M>, into: &mut Vec<M>) {
    while into.len() < BATCH
        && let Ok(message) = queue.try_recv()
    {
        into.push(message);
    }
}
