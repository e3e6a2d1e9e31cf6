//! The receiving side's state across connections: each node's newest streams, the source addresses of peers,
//! and counters.
//!
//! [`super::serve_peers`] and [`super::PeerHub`] share this state, so that a peer that has just dialled this
//! node is dialled back immediately at its source address.
//!
//! Invariant: at most one stream per node and lane delivers frames. A newer stream, ordered by incarnation
//! and then by stream number, cancels the older one and waits for it to stop. The exception is a process at
//! another address, which is a duplicate for as long as the first one is connected.

use super::LaneKind;
use super::frame::FrameError;
use super::handshake::{HandshakeRejection, Hello, Location, ProcessInfo};
use super::stats::{InboundStats, ReceivedCounters, RejectionCounters};
use balsa_raft::NodeId;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, OwnedMutexGuard, watch};

/// The maximum number of sending nodes for which received frames are counted separately. Configured peers are
/// counted even beyond this limit.
const SENDERS_MAX: usize = 256;
/// How long a rejected process must keep connecting beside another to count as a duplicate. A single late
/// connection, or a stream whose dead sender is not noticed yet, does not last that long.
const DUPLICATE_TIME: Duration = Duration::from_secs(8);

/// The state of the peer transport's receiving side. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Inbound(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    // A blocking mutex suffices: it is locked once per inbound stream rather than per frame, and never held
    // across an await.
    state: Mutex<State>,
    counters: Counters,
    /// The address of the last peer that opened a stream while this node had no identity, published by
    /// [`Inbound::callers`].
    caller: watch::Sender<Option<String>>,
}

#[derive(Debug, Default)]
struct State {
    /// The open inbound streams. Bounded by the connection limit, because an entry is removed when its stream
    /// ends.
    sessions: BTreeMap<(NodeId, LaneKind), Session>,
    senders: BTreeMap<NodeId, Sender>,
    /// The nodes that have been removed from the cluster. The caller that sets this list is responsible for
    /// bounding its size.
    removed: BTreeSet<NodeId>,
}

/// An open inbound stream.
#[derive(Debug)]
struct Session {
    /// The sender's incarnation (count of process starts) and the stream's number. The stream with the
    /// greater pair is newer.
    generation: (u64, u64),
    source: IpAddr,
    /// The sender's advertised address.
    address: Option<String>,
    /// Whether the stream has been cancelled. It stays registered until it has stopped.
    superseded: bool,
    cancel: Arc<Notify>,
    /// The lock that a stream holds while it delivers frames. Its successors on the same lane share it.
    delivering: Arc<tokio::sync::Mutex<()>>,
}

/// A record of the inbound streams accepted from one node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Arrival {
    /// The number of inbound streams accepted from the peer.
    pub(super) count: u64,
    /// The source IP address of the peer's most recent inbound stream.
    pub(super) from: Option<IpAddr>,
}

/// The information about a sending node that outlives its streams.
#[derive(Debug, Default)]
struct Sender {
    arrivals: watch::Sender<Arrival>,
    received: [Arc<ReceivedCounters>; 2],
    overlap: Option<Overlap>,
    location: Location,
}

/// A series of rejected streams from one process of a node while another was connected.
#[derive(Clone, Debug)]
struct Overlap {
    first: Instant,
    last: Instant,
    /// The addresses of the connected and the rejected process.
    processes: (String, String),
}

impl Sender {
    fn current_overlap(&self) -> Option<Overlap> {
        self.overlap.clone().filter(|overlap| overlap.last.elapsed() < DUPLICATE_TIME)
    }
}

#[derive(Debug, Default)]
pub(super) struct Counters {
    pub(super) connections: AtomicU64,
    accepted: AtomicU64,
    pub(super) rejected: RejectionCounters,
    pub(super) over_limit: AtomicU64,
    frames_too_large: AtomicU64,
    frames_damaged: AtomicU64,
    pub(super) frames_unknown: AtomicU64,
    pub(super) silent: AtomicU64,
    superseded: AtomicU64,
}

impl Counters {
    pub(super) fn count_broken(&self, error: FrameError) {
        let counter = match error {
            FrameError::TooLarge { .. } => &self.frames_too_large,
            FrameError::Checksum => &self.frames_damaged,
            FrameError::Unknown { .. } => &self.frames_unknown,
        };
        counter.fetch_add(1, Relaxed);
    }
}

/// A guard that keeps an accepted inbound stream registered as open. Dropping the guard unregisters the
/// stream.
#[derive(Debug)]
pub(super) struct Admission {
    inbound: Inbound,
    pub(super) from: NodeId,
    pub(super) lane: LaneKind,
    generation: (u64, u64),
    /// Notified to cancel this stream when a newer stream supersedes it, or the sender stops being a peer.
    pub(super) cancel: Arc<Notify>,
    delivering: Arc<tokio::sync::Mutex<()>>,
    pub(super) received: Arc<ReceivedCounters>,
}

impl Inbound {
    /// Returns the counters of inbound connections and streams.
    pub fn stats(&self) -> InboundStats {
        let counters = &self.0.counters;
        InboundStats {
            connections: counters.connections.load(Relaxed),
            accepted: counters.accepted.load(Relaxed),
            rejected: counters.rejected.snapshot(),
            over_limit: counters.over_limit.load(Relaxed),
            frames_too_large: counters.frames_too_large.load(Relaxed),
            frames_damaged: counters.frames_damaged.load(Relaxed),
            frames_unknown: counters.frames_unknown.load(Relaxed),
            silent: counters.silent.load(Relaxed),
            superseded: counters.superseded.load(Relaxed),
        }
    }

    /// Watches the address of the last peer that opened a stream while this node had no cluster identity.
    /// Such a stream suggests that this node belonged to a running cluster and has lost its data directory.
    pub fn callers(&self) -> watch::Receiver<Option<String>> {
        self.0.caller.subscribe()
    }

    /// Returns the addresses of the connected and the rejected process, if two processes use the ID `node`.
    pub fn duplicate_of(&self, node: NodeId) -> Option<(String, String)> {
        let overlap = self.lock().senders.get(&node)?.current_overlap()?;
        let has_lasted = overlap.last - overlap.first >= DUPLICATE_TIME;
        has_lasted.then_some(overlap.processes)
    }

    /// Returns the location that `node` named in its newest stream.
    pub fn location_of(&self, node: NodeId) -> Location {
        self.lock().senders.get(&node).map(|sender| sender.location.clone()).unwrap_or_default()
    }

    pub(super) fn set_location(&self, node: NodeId, location: Location) {
        if let Some(sender) = self.lock().senders.get_mut(&node) {
            sender.location = location;
        }
    }

    pub(super) fn note_caller(&self, address: &str) {
        self.0.caller.send_if_modified(|caller| {
            let is_new = caller.as_deref() != Some(address);
            if is_new {
                *caller = Some(address.to_owned());
            }
            is_new
        });
    }

    pub(super) fn counters(&self) -> &Counters {
        &self.0.counters
    }

    /// Returns a guard that counts an inbound connection as open until it is dropped.
    pub(super) fn connection(&self) -> OpenConnection {
        self.0.counters.connections.fetch_add(1, Relaxed);
        OpenConnection(self.clone())
    }

    /// Admits a stream from the IP address `from`, and cancels the sender's older streams. Rejects the stream
    /// if the sender has a newer one open, or is a duplicate.
    pub(super) fn admit(
        &self,
        hello: &Hello,
        claim: ProcessInfo<'_>,
        lane: LaneKind,
        from: IpAddr,
    ) -> Result<Admission, (HandshakeRejection, String)> {
        let generation = (hello.incarnation, hello.stream);
        let mut state = self.lock();
        state.check_precedence(hello, claim, lane, from)?;

        // The stream replaces its predecessor on the same lane, and all streams of an earlier process.
        for open_lane in LaneKind::ALL {
            let Some(session) = state.sessions.get_mut(&(hello.from, open_lane)) else { continue };
            let (open_incarnation, _) = session.generation;
            let is_replaced = open_lane == lane || open_incarnation < hello.incarnation;
            if is_replaced && !session.superseded {
                session.superseded = true;
                session.cancel.notify_one();
                self.0.counters.superseded.fetch_add(1, Relaxed);
            }
        }

        // Share the lock that the sender's older stream holds while it delivers frames, so that the new
        // stream waits until the older one has stopped.
        let older = state.sessions.get(&(hello.from, lane));
        let delivering = older.map(|session| session.delivering.clone()).unwrap_or_default();
        let cancel = Arc::new(Notify::new());
        let session = Session {
            generation,
            source: from,
            address: claim.address.map(str::to_owned),
            superseded: false,
            cancel: cancel.clone(),
            delivering: delivering.clone(),
        };
        state.sessions.insert((hello.from, lane), session);

        // Wake this node's dialers for the sender, which is evidently up. Frames of a sender beyond
        // `SENDERS_MAX` go to counters that nothing reads.
        let received = match state.sender(hello.from) {
            Some(sender) => {
                sender.arrivals.send_modify(|arrival| {
                    *arrival = Arrival { count: arrival.count + 1, from: Some(from) };
                });
                sender.received[lane as usize].clone()
            }
            None => Arc::default(),
        };

        self.0.counters.accepted.fetch_add(1, Relaxed);
        Ok(Admission {
            inbound: self.clone(),
            from: hello.from,
            lane,
            generation,
            cancel,
            delivering,
            received,
        })
    }

    /// Returns a receiver that is notified whenever a stream from `node` is accepted.
    pub(super) fn arrivals(&self, node: NodeId) -> watch::Receiver<Arrival> {
        let mut state = self.lock();
        // Configured peers are few, so they are exempt from the limit on tracked senders (`SENDERS_MAX`).
        state.senders.entry(node).or_default().arrivals.subscribe()
    }

    /// Returns the number of frames and bytes received from `node` on `lane`.
    pub(super) fn received(&self, node: NodeId, lane: LaneKind) -> (u64, u64) {
        let state = self.lock();
        let Some(sender) = state.senders.get(&node) else { return (0, 0) };
        let received = &sender.received[lane as usize];
        (received.frames.load(Relaxed), received.bytes.load(Relaxed))
    }

    /// Drops a former peer's counters, and cancels its inbound streams. The former peer may still open new
    /// streams.
    pub(super) fn forget(&self, node: NodeId) {
        let mut state = self.lock();
        state.senders.remove(&node);
        for lane in LaneKind::ALL {
            if let Some(session) = state.sessions.get_mut(&(node, lane))
                && !session.superseded
            {
                session.superseded = true;
                session.cancel.notify_one();
            }
        }
    }

    /// Sets the nodes whose new streams are rejected as removed. [`Inbound::forget`] cancels their open
    /// streams.
    pub(super) fn set_removed(&self, nodes: BTreeSet<NodeId>) {
        self.lock().removed = nodes;
    }

    /// Returns whether the cluster has committed the removal of `node`.
    pub fn was_removed(&self, node: NodeId) -> bool {
        self.lock().removed.contains(&node)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

impl State {
    /// Fails if a new stream must not replace the sender's open ones.
    fn check_precedence(
        &mut self,
        hello: &Hello,
        claim: ProcessInfo<'_>,
        lane: LaneKind,
        source: IpAddr,
    ) -> Result<(), (HandshakeRejection, String)> {
        let node = hello.from;
        for open_lane in LaneKind::ALL {
            // A silent stream is closed within seconds, so an open one shows that its process is running.
            let Some(open) = self.sessions.get(&(node, open_lane)) else { continue };
            let (open_incarnation, open_stream) = open.generation;
            let is_older_process = hello.incarnation < open_incarnation;
            let processes = || {
                let connected = describe_process(open.address.as_deref(), open.source);
                (connected, describe_process(claim.address, source))
            };

            // A process at another address runs on a copy of the data. The connected one keeps its place,
            // whichever was started later.
            if let (Some(original), Some(address)) = (&open.address, claim.address)
                && original != address
            {
                let text = format!("member {node} is running at {original}");
                self.note_overlap(node, processes());
                return Err((HandshakeRejection::Duplicate, text));
            }

            if is_older_process {
                self.note_overlap(node, processes());
                let text = format!(
                    "a process that was started later uses the identity of {node}: one data directory is probably a copy of \
                     the other. Stop one of the two processes"
                );
                return Err((HandshakeRejection::Superseded, text));
            }

            // Stream numbers order only the streams of one process and lane.
            if open_lane == lane && hello.incarnation == open_incarnation && hello.stream <= open_stream {
                return Err((HandshakeRejection::Superseded, format!("{node} has a newer stream")));
            }
        }

        // A known duplicate stays out even while the original is not connected to this node.
        if claim.is_duplicate {
            let text = format!("the other process of {node} may still return");
            return Err((HandshakeRejection::NotReady, text));
        }
        Ok(())
    }

    /// Records that a process of `node` was rejected while another was connected.
    fn note_overlap(&mut self, node: NodeId, processes: (String, String)) {
        let Some(sender) = self.senders.get_mut(&node) else { return };
        let last = Instant::now();
        let first = sender.current_overlap().map_or(last, |overlap| overlap.first);
        sender.overlap = Some(Overlap { first, last, processes });
    }

    /// Returns the record of `node`, and creates it unless there are already [`SENDERS_MAX`].
    fn sender(&mut self, node: NodeId) -> Option<&Sender> {
        if self.senders.len() >= SENDERS_MAX && !self.senders.contains_key(&node) {
            return None;
        }
        Some(self.senders.entry(node).or_default())
    }
}

fn describe_process(advertised: Option<&str>, source: IpAddr) -> String {
    format!("{} (from {source})", advertised.unwrap_or("an unknown address"))
}

impl Admission {
    /// Waits until the sender's previous stream has stopped delivering frames. This stream may deliver frames
    /// while it holds the returned guard.
    pub(super) async fn may_deliver(&self) -> OwnedMutexGuard<()> {
        self.delivering.clone().lock_owned().await
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let mut state = self.inbound.lock();

        // A newer stream may have taken over the entry.
        let key = (self.from, self.lane);
        if state.sessions.get(&key).is_some_and(|session| session.generation == self.generation) {
            state.sessions.remove(&key);
        }
    }
}

/// A guard that counts an inbound connection as open.
#[derive(Debug)]
pub(super) struct OpenConnection(Inbound);

impl Drop for OpenConnection {
    fn drop(&mut self) {
        self.0.counters().connections.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::net::Ipv4Addr;
    use std::pin::pin;
    use std::task::{Context, Waker};

    const HOME: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn admit(
        inbound: &Inbound,
        lane: LaneKind,
        incarnation: u64,
        stream: u64,
    ) -> Result<Admission, HandshakeRejection> {
        let hello = Hello { cluster: 1, from: NodeId(1), to: NodeId(2), incarnation, stream };
        inbound.admit(&hello, ProcessInfo::default(), lane, HOME).map_err(|(rejection, _)| rejection)
    }

    fn is_ready<F: Future>(future: F) -> bool {
        pin!(future).poll(&mut Context::from_waker(Waker::noop())).is_ready()
    }

    #[tokio::test]
    async fn a_newer_stream_waits_until_the_older_has_stopped_delivering() {
        let inbound = Inbound::default();
        let first = admit(&inbound, LaneKind::Message, 1, 1).unwrap();
        let delivering = first.may_deliver().await;
        let second = admit(&inbound, LaneKind::Message, 1, 2).unwrap();
        let third = admit(&inbound, LaneKind::Message, 1, 3).unwrap();
        assert!(is_ready(first.cancel.notified()) && is_ready(second.cancel.notified()));
        // Of three successive streams from one peer, the second ends without delivering a frame. The third
        // must still wait for the first to stop delivering.
        drop(second);
        assert!(!is_ready(third.may_deliver()));
        drop(delivering);
        drop(first);
        assert!(is_ready(third.may_deliver()));
        assert!(!is_ready(third.cancel.notified()));
        assert_eq!(inbound.stats().superseded, 2);
    }

    #[tokio::test]
    async fn a_new_incarnation_on_one_lane_cancels_the_other_which_is_still_waited_for() {
        let inbound = Inbound::default();
        let old_bulk = admit(&inbound, LaneKind::Bulk, 1, 9).unwrap();
        let delivering = old_bulk.may_deliver().await;
        let message = admit(&inbound, LaneKind::Message, 2, 1).unwrap();
        assert!(is_ready(old_bulk.cancel.notified()));
        assert!(is_ready(message.may_deliver()), "no order holds between lanes");
        let bulk = admit(&inbound, LaneKind::Bulk, 2, 2).unwrap();
        assert!(!is_ready(bulk.may_deliver()));
        drop(delivering);
        assert!(is_ready(bulk.may_deliver()));
        assert_eq!(inbound.stats().superseded, 1, "counted once");
    }

    #[test]
    fn older_streams_are_rejected_for_as_long_as_a_newer_one_stands() {
        let inbound = Inbound::default();
        let standing = admit(&inbound, LaneKind::Message, 5, 5).unwrap();
        for (lane, incarnation, stream) in
            [(LaneKind::Message, 5, 4), (LaneKind::Message, 5, 5), (LaneKind::Bulk, 4, 9)]
        {
            let rejection = admit(&inbound, lane, incarnation, stream).unwrap_err();
            assert_eq!(rejection, HandshakeRejection::Superseded, "{lane:?} {incarnation} {stream}");
        }
        assert!(admit(&inbound, LaneKind::Bulk, 5, 1).is_ok(), "stream numbers count within a lane");
        drop(standing);
        assert!(admit(&inbound, LaneKind::Message, 4, 4).is_ok(), "nothing is remembered without bound");
        assert!(inbound.lock().sessions.is_empty());
    }

    #[test]
    fn counters_of_senders_are_bounded_but_peers_always_have_theirs() {
        let inbound = Inbound::default();
        for from in 0..2 * SENDERS_MAX as u64 {
            let hello = Hello { cluster: 1, from: NodeId(from), to: NodeId(2), incarnation: 1, stream: 1 };
            inbound.admit(&hello, ProcessInfo::default(), LaneKind::Message, HOME).unwrap();
        }
        assert_eq!(inbound.lock().senders.len(), SENDERS_MAX);
        let peer = NodeId(u64::MAX);
        let arrivals = inbound.arrivals(peer);
        let hello = Hello { cluster: 1, from: peer, to: NodeId(2), incarnation: 1, stream: 1 };
        let admission = inbound.admit(&hello, ProcessInfo::default(), LaneKind::Message, HOME).unwrap();
        assert!(arrivals.has_changed().unwrap());
        assert_eq!(*arrivals.borrow(), Arrival { count: 1, from: Some(HOME) });
        admission.received.count(&[bytes::Bytes::from_static(b"four")]);
        assert_eq!(inbound.received(peer, LaneKind::Message), (1, 4));
        inbound.forget(peer);
        assert_eq!(inbound.received(peer, LaneKind::Message), (0, 0));
    }

    #[test]
    fn a_connected_process_keeps_its_place_against_another_address() {
        let inbound = Inbound::default();
        let connect = |address, incarnation, is_duplicate, lane| {
            let hello = Hello { cluster: 1, from: NodeId(1), to: NodeId(2), incarnation, stream: 1 };
            let claim = ProcessInfo { address: Some(address), is_duplicate };
            inbound.admit(&hello, claim, lane, HOME).map_err(|(rejection, _)| rejection)
        };
        let copy = |is_duplicate| LaneKind::ALL.map(|lane| connect("copy:1", 2, is_duplicate, lane).err());

        let original = connect("original:1", 1, false, LaneKind::Message).unwrap();
        assert_eq!(copy(false), [Some(HandshakeRejection::Duplicate); 2]);

        let restarted = connect("original:1", 3, false, LaneKind::Message).unwrap();
        assert_eq!(copy(true), [Some(HandshakeRejection::Duplicate); 2]);
        assert_eq!(copy(false), [Some(HandshakeRejection::Duplicate); 2]);

        drop((original, restarted));
        assert_eq!(copy(true), [Some(HandshakeRejection::NotReady); 2]);
        assert_eq!(copy(false), [None; 2]);
    }
}
