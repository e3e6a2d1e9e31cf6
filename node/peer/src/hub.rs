//! The sending side of the transport: maintains the set of peers, and the outbound streams to each of them.

use super::dial::{Dialer, LastGoodAddress, Resolver};
use super::duplicate::DuplicateState;
use super::lane::Lane;
use super::{Inbound, Inbox, LaneKind, LocalIdentity, PeerConfig, PeerStats};
use arc_swap::ArcSwap;
use balsa_raft::NodeId;
use bytes::Bytes;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// A frame of bulk data, such as a snapshot chunk, could not be queued: the peer is unknown or disconnected,
/// the connection broke while the frame was waiting, or the frame is too large.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("no bulk stream to the peer")]
pub struct Closed;

/// Maintains a message stream and a bulk data stream to each peer, and redials them when they break. Dropping
/// the `PeerHub` closes all streams.
pub struct PeerHub {
    /// The send queues (lanes) of each peer, sorted by node ID. Senders read this list without locking.
    routes: ArcSwap<Vec<Route>>,
    /// The peers and their dialer tasks. A blocking mutex suffices because it is never held across an await.
    peers: Mutex<Peers>,
    inbound: Inbound,
    config: Arc<PeerConfig>,
    local: LocalIdentity,
    /// Starts the two dialers of a peer. The closure hides the type of the inbox.
    spawn: Box<dyn Fn(Target) -> [DialerTask; 2] + Send + Sync>,
}

/// The task that keeps redialling one stream (message or bulk) to a peer.
type DialerTask = JoinHandle<()>;

#[derive(Default)]
struct Peers {
    current: BTreeMap<NodeId, Peer>,
    /// The unfinished dialer tasks of former peers. If such a peer is added again, its new dialers wait for
    /// the old ones, so that the old stream's disconnection is reported before the new stream's connection.
    leaving: BTreeMap<NodeId, [DialerTask; 2]>,
}

/// The send queues of one peer.
#[derive(Clone)]
struct Route {
    node: NodeId,
    message: Arc<Lane>,
    bulk: Arc<Lane>,
}

struct Peer {
    route: Route,
    /// The channel that publishes the peer's address. Dropping it makes the peer's dialers report the
    /// disconnection and exit.
    address: watch::Sender<String>,
    tasks: [DialerTask; 2],
}

/// The inputs for starting a peer's dialers.
struct Target {
    route: Route,
    address: watch::Receiver<String>,
    /// The dialers from when the node was last a peer, if they may still be running.
    leaving: Option<[DialerTask; 2]>,
}

impl PeerHub {
    /// Creates the sending side of the peer transport, with no peers. `inbound` must be shared with
    /// [`super::serve_peers`], and `config` must have passed [`PeerConfig::validate`].
    pub fn start(
        config: PeerConfig,
        local: LocalIdentity,
        inbox: impl Inbox,
        inbound: Inbound,
        runtime: Handle,
    ) -> PeerHub {
        PeerHub::start_with_resolver(config, local, inbox, inbound, runtime, Resolver::system())
    }

    /// Creates the sending side of the peer transport, with no peers and a custom name resolver. `inbound`
    /// must be shared with [`super::serve_peers`], and `config` must have passed [`PeerConfig::validate`].
    pub fn start_with_resolver(
        config: PeerConfig,
        local: LocalIdentity,
        inbox: impl Inbox,
        inbound: Inbound,
        runtime: Handle,
        resolver: Resolver,
    ) -> PeerHub {
        let duplicate = DuplicateState::new();
        let config = Arc::new(config);

        let spawn = {
            let config = config.clone();
            let inbound = inbound.clone();
            move |target: Target| {
                let last_good_address = LastGoodAddress::default();
                let Route { node, message, bulk } = target.route;
                let [previous_message, previous_bulk] = match target.leaving {
                    Some(tasks) => tasks.map(Some),
                    None => [None, None],
                };

                [(message, previous_message), (bulk, previous_bulk)].map(|(lane, previous_task)| {
                    let dialer = Dialer {
                        config: config.clone(),
                        local,
                        node,
                        lane,
                        inbox: inbox.clone(),
                        resolver: resolver.clone(),
                        last_good_address: last_good_address.clone(),
                        duplicate: duplicate.clone(),
                    };
                    let address = target.address.clone();
                    let arrivals = inbound.arrivals(node);

                    runtime.spawn(async move {
                        if let Some(previous_task) = previous_task {
                            // Wait for the peer's previous dialer task to exit, and ignore its result.
                            let _ = previous_task.await;
                        }
                        dialer.run(address, arrivals).await;
                    })
                })
            }
        };

        PeerHub {
            routes: ArcSwap::default(),
            peers: Mutex::default(),
            inbound,
            config,
            local,
            spawn: Box::new(spawn),
        }
    }

    /// Replaces the set of peers: dials new ones, disconnects missing ones, and redials those whose address
    /// has changed. An address is `host:port`, or a comma-separated list of them to try in order. This node's
    /// own ID is ignored.
    pub fn set_peers(&self, wanted: Vec<(NodeId, String)>) {
        let mut wanted: BTreeMap<NodeId, String> = wanted.into_iter().collect();
        wanted.remove(&self.local.node);

        let mut peers = self.peers.lock();
        let Peers { current, leaving } = &mut *peers;

        // Drop the peers that are no longer wanted. That closes their address channels, so their dialers
        // exit.
        leaving.retain(|_, tasks| !tasks.iter().all(JoinHandle::is_finished));
        for (node, peer) in current.extract_if(.., |node, _| !wanted.contains_key(node)) {
            self.inbound.forget(node);
            leaving.insert(node, peer.tasks);
        }

        // Tell the dialers of known peers about changed addresses, and create send queues for new peers.
        let mut arriving = Vec::new();
        for (node, address) in wanted {
            if let Some(peer) = current.get(&node) {
                peer.address.send_if_modified(|published| {
                    let changed = *published != address;
                    *published = address;
                    changed
                });
            } else {
                arriving.push((self.new_route(node), address));
            }
        }

        // Publish the peers' send queues before starting the dialers, so that a peer reported as connected
        // can always be sent to.
        let old_routes = current.values().map(|peer| &peer.route);
        let new_routes = arriving.iter().map(|(route, _)| route);
        let mut routes: Vec<Route> = old_routes.chain(new_routes).cloned().collect();
        routes.sort_unstable_by_key(|route| route.node);
        self.routes.store(Arc::new(routes));

        for (route, address) in arriving {
            let (address, receiver) = watch::channel(address);
            let leaving = leaving.remove(&route.node);
            let tasks = (self.spawn)(Target { route: route.clone(), address: receiver, leaving });
            current.insert(route.node, Peer { route, address, tasks });
        }
    }

    /// Creates the send queues for a new peer. They stay closed until its streams are accepted.
    fn new_route(&self, node: NodeId) -> Route {
        let config = &self.config;
        let lane = |kind, bytes_max| {
            Arc::new(Lane::new(kind, bytes_max, config.request_queue_bytes_max, config.frame_bytes_max))
        };
        Route {
            node,
            message: lane(LaneKind::Message, config.message_queue_bytes_max),
            bulk: lane(LaneKind::Bulk, config.bulk_queue_bytes_max),
        }
    }

    /// Sets the nodes that have been removed from the cluster. Their new streams are rejected as removed, but
    /// their open streams continue for as long as the nodes remain peers.
    pub fn set_removed(&self, nodes: impl IntoIterator<Item = NodeId>) {
        self.inbound.set_removed(nodes.into_iter().collect());
    }

    /// Queues messages for a peer, in order, either all of them or none. Never blocks, and can be called from
    /// any thread.
    ///
    /// Returns `false`, and drops the frames, if the peer is unknown or disconnected, its queue is full, or a
    /// frame is too large.
    pub fn send(&self, to: NodeId, frames: Vec<Bytes>) -> bool {
        let routes = self.routes.load();
        let Ok(at) = routes.binary_search_by_key(&to, |route| route.node) else { return false };
        routes[at].message.push(frames).is_ok()
    }

    /// Queues forwarded writes or their responses for a peer, in order, at a lower priority than Raft
    /// messages. Returns how many frames were accepted before the queue filled up; the rest are dropped.
    pub fn send_requests(&self, to: NodeId, frames: Vec<Bytes>) -> usize {
        let routes = self.routes.load();
        let Ok(at) = routes.binary_search_by_key(&to, |route| route.node) else { return 0 };
        routes[at].message.push_requests(frames)
    }

    /// Queues a frame of bulk data for a peer, waiting while the queue is full. `Ok` means that the frame was
    /// queued, not that it arrived.
    pub fn send_bulk(
        &self,
        to: NodeId,
        frame: Bytes,
    ) -> impl Future<Output = Result<(), Closed>> + Send + 'static + use<> {
        // Look up the lane first, so that the future does not borrow the hub.
        let routes = self.routes.load();
        let found = routes.binary_search_by_key(&to, |route| route.node);
        let lane = found.ok().map(|at| routes[at].bulk.clone());
        async move {
            match lane {
                Some(lane) => lane.push_waiting(frame).await.map_err(|_| Closed),
                None => Err(Closed),
            }
        }
    }

    /// Queues a frame of bulk data for a peer without waiting. Can be called from any thread. Returns
    /// `false`, and drops the frame, if the peer is unknown or disconnected, its queue is full, or the frame
    /// is too large.
    pub fn offer_bulk(&self, to: NodeId, frame: Bytes) -> bool {
        let routes = self.routes.load();
        let Ok(at) = routes.binary_search_by_key(&to, |route| route.node) else { return false };
        routes[at].bulk.push(vec![frame]).is_ok()
    }

    /// Returns each peer's connection state and counters, sorted by node ID.
    pub fn stats(&self) -> Vec<PeerStats> {
        let peers = self.peers.lock();
        let lane_stats = |node, lane: &Lane| {
            let mut stats = lane.stats();
            (stats.received_frames, stats.received_bytes) = self.inbound.received(node, lane.kind);
            stats
        };

        let mut stats = Vec::with_capacity(peers.current.len());
        for (&node, peer) in &peers.current {
            stats.push(PeerStats {
                node,
                address: peer.address.borrow().clone(),
                message: lane_stats(node, &peer.route.message),
                bulk: lane_stats(node, &peer.route.bulk),
            });
        }
        stats
    }
}

impl Drop for PeerHub {
    fn drop(&mut self) {
        let mut peers = self.peers.lock();
        let Peers { current, leaving } = std::mem::take(&mut *peers);

        // Abort the dialers instead of letting them report disconnections: the engine is gone, so reporting
        // could block forever.
        let tasks = current.into_values().map(|peer| peer.tasks).chain(leaving.into_values());
        for task in tasks.flatten() {
            task.abort();
        }
    }
}

impl fmt::Debug for PeerHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes: Vec<NodeId> = self.routes.load().iter().map(|route| route.node).collect();
        f.debug_struct("PeerHub").field("peers", &nodes).finish_non_exhaustive()
    }
}
