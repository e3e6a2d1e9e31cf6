//! Sends snapshots to peers, with one task per transfer.
//!
//! [`OutgoingSnapshot`] is the pure protocol state machine; this module adds timers, connections and transfer
//! IDs. A transfer survives a broken connection: the task queries the peer's progress, and resumes from there
//! unless the peer stays silent for [`StreamSettings::timeout`]. All transfers of a node share one rate
//! limit, so that they do not starve heartbeats or writes.

use super::arrival::Live;
use crate::metrics::{Metrics, SnapshotEvent};
use crate::pace::Pace;
use balsa_engine::Event;
use balsa_engine::snapshot_frame::{Response, SnapshotFrame};
use balsa_engine::stages::snapshot_send::{OutgoingSnapshot, SendOutcome};
use balsa_peer::PeerHub;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId, Term};
use balsa_store::SnapshotSource;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{self, UnboundedSender};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// Size of a snapshot chunk, in bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// Delay after a failed transfer before the next snapshot for the same peer can start.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// Capacity of a snapshot transfer's queue of peer responses. Dropping further responses is safe, because the
/// transfer repeats its request.
const RESPONSES: usize = 64;

/// The settings for sending snapshots.
#[derive(Clone, Copy, Debug)]
pub struct StreamSettings {
    /// The rate limit for all snapshot transfers together.
    pub bytes_per_second: u64,
    /// Time without a response from the peer after which a snapshot transfer fails.
    pub timeout: Duration,
    /// The base of this process's snapshot transfer IDs, above all IDs that earlier processes of this node
    /// used.
    pub first_id: u64,
}

/// The node's resources that snapshot transfers use.
pub(super) struct StreamContext {
    pub(super) hub: Arc<PeerHub>,
    pub(super) events: UnboundedSender<Event<Live>>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) runtime: Handle,
}

/// The outgoing snapshot transfers, at most one per peer. Clones share the state.
#[derive(Clone)]
pub(super) struct Streams(Arc<Shared>);

struct Shared {
    settings: StreamSettings,
    context: StreamContext,
    pace: Pace,
    state: Mutex<State>,
}

struct State {
    by_peer: BTreeMap<NodeId, Stream>,
    next_id: u64,
}

struct Stream {
    outgoing: Arc<Mutex<OutgoingSnapshot>>,
    index: Index,
    /// The sending task and its queue of peer responses, or `None` until the transfer starts.
    task: Option<(AbortHandle, mpsc::Sender<Response>)>,
}

impl Drop for Stream {
    fn drop(&mut self) {
        if let Some((task, _)) = &self.task {
            task.abort();
        }
    }
}

impl Streams {
    pub(super) fn new(settings: StreamSettings, context: StreamContext) -> Streams {
        let state = State { by_peer: BTreeMap::new(), next_id: settings.first_id };
        let pace = Pace::new(settings.bytes_per_second);
        Streams(Arc::new(Shared { settings, context, pace, state: Mutex::new(state) }))
    }

    /// Takes a snapshot for the peer `to` by calling `begin`, unless there already is one for it. Returns the
    /// snapshot's index.
    pub(super) fn begin(&self, to: NodeId, begin: impl FnOnce() -> SnapshotSource) -> Index {
        if let Some(stream) = self.0.state.lock().by_peer.get(&to) {
            return stream.index;
        }

        let source = begin();
        let index = Index(source.index());

        let mut state = self.0.state.lock();
        state.next_id += 1;
        let outgoing = Arc::new(Mutex::new(OutgoingSnapshot::new(state.next_id, source)));
        state.by_peer.insert(to, Stream { outgoing, index, task: None });
        self.update_gauge(&state);
        index
    }

    /// Starts sending the snapshot that [`Streams::begin`] took for `to`, and reports the result to the
    /// engine. A transfer that is already running continues in the new `term`.
    pub(super) fn start(&self, to: NodeId, term: Term, meta: SnapshotMeta) {
        let mut state = self.0.state.lock();
        let Some(stream) = state.by_peer.get_mut(&to) else {
            // There is no snapshot for this peer, so report a failure.
            let _ = self.0.context.events.send(Event::SnapshotSent { to, index: None });
            return;
        };

        if let Some((task, _)) = stream.task.take() {
            task.abort();
        }
        tracing::info!(peer = %to, index = %meta.index, "a snapshot is being sent");

        let (responses, response_queue) = mpsc::channel(RESPONSES);
        let shared = Arc::clone(&self.0);
        let outgoing = Arc::clone(&stream.outgoing);
        let streams = self.clone();
        let task = self.0.context.runtime.spawn(async move {
            let index = meta.index;
            outgoing.lock().start(term, meta);
            let outcome = shared.stream(to, &outgoing, response_queue).await;
            if outcome.is_err() {
                // Back off after a failed snapshot transfer, because its cause would probably make the next
                // transfer fail too.
                sleep(FAILURE_PAUSE).await;
            }
            streams.finish(to, index, &outgoing, outcome);
        });
        stream.task = Some((task.abort_handle(), responses));
    }

    /// Passes a peer's response to the task that is sending it a snapshot.
    pub(super) fn respond(&self, from: NodeId, response: Response) {
        let state = self.0.state.lock();
        if let Some((_, responses)) = state.by_peer.get(&from).and_then(|stream| stream.task.as_ref()) {
            let _ = responses.try_send(response); // if the queue is full, the snapshot transfer repeats its request
        }
    }

    /// Cancels the snapshot transfer to a peer.
    pub(super) fn cancel(&self, to: NodeId) {
        let mut state = self.0.state.lock();
        let gone = state.by_peer.remove(&to);
        self.update_gauge(&state);

        // Dropping the snapshot may delete the files that it pinned, which must not block the engine thread.
        self.0.context.runtime.spawn_blocking(move || drop(gone));
    }

    /// Removes a transfer that has ended, and reports its outcome to the engine.
    fn finish(
        &self,
        to: NodeId,
        index: Index,
        outgoing: &Arc<Mutex<OutgoingSnapshot>>,
        outcome: Result<(), String>,
    ) {
        let mut state = self.0.state.lock();

        // Ignore the result if the snapshot transfer was cancelled or replaced by a newer one.
        let is_current = state.by_peer.get(&to).is_some_and(|stream| Arc::ptr_eq(&stream.outgoing, outgoing));
        if !is_current {
            return;
        }
        state.by_peer.remove(&to);
        self.update_gauge(&state);

        let metrics = &self.0.context.metrics;
        match &outcome {
            Ok(()) => {
                metrics.snapshot(SnapshotEvent::Sent);
                tracing::info!(peer = %to, %index, "a snapshot was sent");
            }
            Err(reason) => {
                metrics.snapshot(SnapshotEvent::Failed);
                tracing::warn!(peer = %to, %index, reason, "sending a snapshot failed");
            }
        }

        let index = outcome.is_ok().then_some(index);
        let _ = self.0.context.events.send(Event::SnapshotSent { to, index });
    }

    fn update_gauge(&self, state: &State) {
        let count = i64::try_from(state.by_peer.len()).unwrap_or(i64::MAX);
        self.0.context.metrics.snapshots_out.set(count);
    }
}

impl Shared {
    /// Sends a snapshot until the peer has installed it, or the transfer fails.
    async fn stream(
        &self,
        to: NodeId,
        outgoing: &Mutex<OutgoingSnapshot>,
        mut responses: mpsc::Receiver<Response>,
    ) -> Result<(), String> {
        let mut heard_at = Instant::now();
        loop {
            // Send the next frame, if there is one. Only chunks count toward the rate limit.
            let frame =
                block(|| outgoing.lock().next_frame(CHUNK_BYTES)).map_err(|error| error.to_string())?;
            let chunk_bytes = match &frame {
                Some(SnapshotFrame::Chunk { data, .. }) => data.len(),
                _ => 0,
            };
            if chunk_bytes > 0 {
                sleep_until(self.pace.reserve(chunk_bytes).into()).await;
            }
            let was_taken = match frame {
                Some(frame) => self.context.hub.send_bulk(to, frame.encode()).await.is_ok(),
                None => true,
            };

            // A connection that accepts a chunk shows that the peer is still reading.
            if was_taken && chunk_bytes > 0 {
                heard_at = Instant::now();
                self.context.metrics.snapshot_sent_bytes.inc_by(chunk_bytes as u64);
            }

            // Look for a response, for as long as the protocol wants to wait before its next frame.
            let wait = outgoing.lock().sent(was_taken);
            let response = match wait {
                Duration::ZERO => responses.try_recv().ok(),
                wait => timeout(wait, responses.recv()).await.ok().flatten(),
            };
            let Some(response) = response else {
                if heard_at.elapsed() >= self.settings.timeout {
                    return Err(format!("the peer did not answer for {:?}", self.settings.timeout));
                }
                continue;
            };
            heard_at = Instant::now();

            let outcome = block(|| outgoing.lock().handle(response)).map_err(|error| error.to_string())?;
            match outcome {
                SendOutcome::Installed => return Ok(()),
                SendOutcome::Failed(why) => return Err(why.to_string()),
                SendOutcome::Continue { resumed: true } => {
                    self.context.metrics.snapshot(SnapshotEvent::Resumed);
                    tracing::info!(peer = %to, "continuing a snapshot after its connection broke");
                }
                SendOutcome::Continue { resumed: false } | SendOutcome::Nothing => {}
            }
        }
    }
}

/// Runs a store read that may wait for the disk, without stalling the runtime's other tasks.
fn block<T>(run: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(run)
}
