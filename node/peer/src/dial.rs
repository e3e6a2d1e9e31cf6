//! Outbound connections. One dialer per peer and lane resolves the address, connects, performs the handshake,
//! sends the lane's frames until the stream breaks, and then redials.
//!
//! Names are resolved on every dial, falling back to the last address that worked if the lookup fails. If the
//! peer has just dialled this node, its source IP address is tried first, because DNS caches may return its
//! old address for half a minute.
//!
//! Redials use exponential backoff with jitter, and a long delay after a rejected handshake. An inbound
//! stream from the peer ends the delay immediately. Only state changes are logged, not every attempt.

use super::backoff::{Backoff, jitter};
use super::body::LaneBody;
use super::control::host_header;
use super::duplicate::DuplicateState;
use super::handshake::{CLUSTER, HandshakeRejection, Hello, PROTOCOL, ProcessInfo, REJECTED, hex};
use super::inbound::Arrival;
use super::lane::Lane;
use super::{Inbox, LaneKind, LocalIdentity, PeerConfig};
use balsa_raft::NodeId;
use http_body_util::{BodyExt, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::fmt;
use std::future::Future;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// The maximum size of the response body of a rejected handshake, in bytes.
const REJECTION_TEXT_BYTES_MAX: usize = 4 << 10;

type Lookup = Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// A pluggable name resolver for peer addresses.
#[derive(Clone)]
pub struct Resolver(Arc<dyn Fn(String) -> Lookup + Send + Sync>);

impl Resolver {
    /// Returns a resolver that uses the system's DNS configuration.
    pub fn system() -> Resolver {
        Resolver::new(|address| async move { crate::resolve::resolve(&address).await })
    }

    /// Creates a resolver from an async function that maps `host:port` to socket addresses.
    pub fn new<F, R>(lookup: F) -> Resolver
    where
        F: Fn(String) -> R + Send + Sync + 'static,
        R: Future<Output = io::Result<Vec<SocketAddr>>> + Send + 'static,
    {
        Resolver(Arc::new(move |address| Box::pin(lookup(address))))
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Resolver")
    }
}

/// The last socket address at which a peer accepted a stream, with the host name that resolved to that
/// address.
#[derive(Clone, Debug, Default)]
pub(super) struct LastGoodAddress(Arc<Mutex<Option<(String, SocketAddr)>>>);

impl LastGoodAddress {
    fn get(&self, name: &str) -> Option<SocketAddr> {
        let last = self.0.lock();
        let (last_name, address) = last.as_ref()?;
        (last_name == name).then_some(*address)
    }

    fn set(&self, name: &str, address: SocketAddr) {
        *self.0.lock() = Some((name.to_owned(), address));
    }
}

/// Keeps one stream (message or bulk) to the peer `node` open.
pub(super) struct Dialer<I> {
    pub(super) config: Arc<PeerConfig>,
    pub(super) local: LocalIdentity,
    pub(super) node: NodeId,
    pub(super) lane: Arc<Lane>,
    pub(super) inbox: I,
    pub(super) resolver: Resolver,
    pub(super) last_good_address: LastGoodAddress,
    pub(super) duplicate: DuplicateState,
}

/// The host name and socket address that a dial reached, set once the stream is open.
type Reached = OnceLock<(String, SocketAddr)>;

/// The outcome of an attempt to connect to a peer: unreachable, rejected, or connected and later broken.
#[derive(Debug)]
enum DialOutcome {
    /// The peer could not be reached, or did not respond in time.
    Failed(String),
    /// The receiver rejected the handshake.
    Rejected(HandshakeRejection, String),
    /// The stream to the peer opened successfully, and broke later.
    Broke { open_for: Duration, why: String },
}

/// A guard that closes the peer's send queue (lane) when the stream ends, even if the stream's task is
/// aborted.
struct CloseOnDrop<'a>(&'a Lane);

impl Drop for CloseOnDrop<'_> {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl<I: Inbox> Dialer<I> {
    /// Keeps redialling the peer until the sending half of the `address` channel is dropped.
    pub(super) async fn run(
        self,
        mut address: watch::Receiver<String>,
        mut arrivals: watch::Receiver<Arrival>,
    ) {
        let mut backoff = Backoff::new(self.config.backoff_min_ms, self.config.backoff_max_ms);
        let mut is_failing = false;
        let mut arrivals_seen = 0;

        // The inbox learns only about the message stream.
        let has_messages = self.lane.kind == LaneKind::Message;

        loop {
            let names = address.borrow_and_update().clone();

            // Dial the source address of the peer's inbound stream only once, because the peer may have moved
            // again by the next dial.
            let Arrival { count, from } = *arrivals.borrow_and_update();
            let came_from = if count > arrivals_seen { from } else { None };
            arrivals_seen = count;

            let reached = Reached::new();
            let outcome = self.dial_until_moved(&names, came_from, &reached, &mut address).await;
            if has_messages && reached.get().is_some() {
                self.inbox.disconnected(self.node).await;
            }

            // Without an outcome, the node has a new address to dial at once, or is no longer a peer.
            let Some(outcome) = outcome else {
                if address.has_changed().is_err() {
                    return;
                }
                continue;
            };

            self.log(&names, &outcome, &mut is_failing);
            if has_messages && matches!(outcome, DialOutcome::Rejected(HandshakeRejection::Removed, _)) {
                self.inbox.removed(self.node).await;
            }

            // Back off, unless the peer shows that it is up by dialling this node, or gets a new address.
            let wait = self.wait_after(&outcome, &mut backoff);
            tokio::select! {
                () = sleep(wait) => (),
                () = changed_or_never(&mut arrivals) => (),
                changed = address.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Runs [`Dialer::dial`] to its end, or returns `None` as soon as the peer's address changes or its
    /// channel closes. Returning early closes any open stream to the peer, and its send queue.
    async fn dial_until_moved(
        &self,
        names: &str,
        came_from: Option<IpAddr>,
        reached: &Reached,
        address: &mut watch::Receiver<String>,
    ) -> Option<DialOutcome> {
        let mut dial = pin!(self.dial(names, came_from, reached));
        loop {
            tokio::select! {
                outcome = &mut dial => return Some(outcome),
                changed = address.changed() => {
                    // An open stream stays open if the new list still has its name or its socket address.
                    let stays = is_listed(reached, &address.borrow());
                    if changed.is_err() || !stays {
                        return None;
                    }
                }
            }
        }
    }

    /// Returns the delay before the next dial.
    fn wait_after(&self, outcome: &DialOutcome, backoff: &mut Backoff) -> Duration {
        // The number only adds jitter, so 0 will do if there is no randomness.
        let random = getrandom::u64().unwrap_or_default();

        match outcome {
            DialOutcome::Rejected(rejection, _) if !rejection.is_transient() => {
                jitter(self.config.rejected_backoff_ms, random)
            }
            // Only a stream that lasted resets the backoff, or one that keeps breaking would cause a storm.
            DialOutcome::Broke { open_for, .. }
                if open_for.as_millis() >= u128::from(self.config.backoff_max_ms) =>
            {
                backoff.reset();
                backoff.next(random)
            }
            DialOutcome::Failed(_) | DialOutcome::Rejected(..) | DialOutcome::Broke { .. } => {
                backoff.next(random)
            }
        }
    }

    /// Logs the end of a dial. Only the first of several consecutive failures is logged above debug level.
    fn log(&self, name: &str, outcome: &DialOutcome, is_failing: &mut bool) {
        let first = !*is_failing;
        *is_failing = !matches!(outcome, DialOutcome::Broke { .. });

        let peer = self.node;
        let lane = self.lane.kind.name();
        match outcome {
            DialOutcome::Broke { open_for, why } => {
                info!(%peer, lane, name, why, stood_for_ms = open_for.as_millis() as u64, "peer stream broke");
            }
            // A "not ready" rejection is expected while the peer is starting or joining.
            DialOutcome::Rejected(HandshakeRejection::NotReady, text) if first => {
                info!(%peer, lane, name, text, "peer is not ready for the stream");
            }
            DialOutcome::Rejected(rejection, text) if first => {
                warn!(%peer, lane, name, reason = rejection.name(), text, "peer refused the stream");
            }
            DialOutcome::Failed(why) if first => info!(%peer, lane, name, why, "peer cannot be reached"),
            DialOutcome::Rejected(_, why) | DialOutcome::Failed(why) => {
                debug!(%peer, lane, name, why, "peer still cannot be reached")
            }
        }
    }

    /// Dials the comma-separated addresses in `names` in order, and runs the first stream that opens until it
    /// breaks. Sets `reached` when a stream opens.
    async fn dial(&self, names: &str, came_from: Option<IpAddr>, reached: &Reached) -> DialOutcome {
        // First try the IP address that the peer dialled from, because DNS may still have its old one.
        if let Some(ip) = came_from {
            for name in names.split(',') {
                let Some(port) = port(name) else { continue };
                let outcome = self.connect(name, SocketAddr::new(ip, port), reached).await;
                if matches!(outcome, DialOutcome::Broke { .. }) {
                    return outcome;
                }
            }
        }

        // Then resolve each name, and try each of its addresses.
        let mut failed = None;
        let mut rejected = None;
        for name in names.split(',') {
            let addresses = match self.resolve(name).await {
                Ok(addresses) => addresses,
                Err(why) => {
                    failed = Some(DialOutcome::Failed(why));
                    continue;
                }
            };
            for address in addresses {
                match self.connect(name, address, reached).await {
                    outcome @ DialOutcome::Broke { .. } => return outcome,
                    DialOutcome::Failed(why) => failed = Some(DialOutcome::Failed(why)),
                    DialOutcome::Rejected(rejection, text) => {
                        self.lane.counters.rejected.count(rejection);
                        if rejection == HandshakeRejection::Removed {
                            // This node's removal from the cluster is final, so there is no point in trying
                            // the peer's remaining addresses.
                            return DialOutcome::Rejected(rejection, text);
                        }
                        rejected = Some(DialOutcome::Rejected(rejection, text));
                    }
                }
            }
        }

        if failed.is_some() {
            self.lane.counters.failed_dials.fetch_add(1, Relaxed);
        }

        // A rejected handshake causes a long backoff, so report the rejection only if none of the peer's
        // other addresses might still work.
        failed.or(rejected).unwrap_or_else(|| DialOutcome::Failed(format!("{names} has no addresses")))
    }

    /// Resolves a peer's host name, falling back to the last address that accepted a stream if the lookup
    /// fails.
    async fn resolve(&self, name: &str) -> Result<Vec<SocketAddr>, String> {
        let limit_ms = self.config.connect_timeout_ms;
        let found = match timeout(Duration::from_millis(limit_ms), (self.resolver.0)(name.to_owned())).await {
            Ok(Ok(addresses)) if addresses.is_empty() => Err(format!("{name} has no addresses")),
            Ok(Ok(addresses)) => Ok(addresses),
            Ok(Err(error)) => Err(format!("cannot look up {name}: {error}")),
            Err(_) => Err(format!("cannot look up {name} within {limit_ms} ms")),
        };

        if found.is_err()
            && let Some(address) = self.last_good_address.get(name)
        {
            return Ok(vec![address]);
        }
        found
    }

    /// Connects to one of a peer's addresses, and sends the queued frames over that connection until the
    /// stream ends.
    async fn connect(&self, name: &str, address: SocketAddr, reached: &Reached) -> DialOutcome {
        // The TLS handshake takes another round trip.
        let steps = if self.config.tls.is_some() { 2 } else { 1 };
        let limit = steps * Duration::from_millis(self.config.connect_timeout_ms);
        let connecting = balsa_tls::connect(address, self.config.tls.as_ref());
        let (stream, is_encrypted) = match timeout(limit, connecting).await {
            Ok(Ok(connected)) => connected,
            Ok(Err(error)) => return DialOutcome::Failed(format!("{address}: {error}")),
            Err(_) => {
                let why = format!("{address}: no connection within {} ms", limit.as_millis());
                return DialOutcome::Failed(why);
            }
        };
        self.lane.set_encrypted(is_encrypted);

        let _close = CloseOnDrop(&self.lane);
        let (sender, connection) = match http1::handshake(TokioIo::new(stream)).await {
            Ok(halves) => halves,
            Err(error) => return DialOutcome::Failed(format!("{address}: {error}")),
        };

        // Drive the stream and its connection in one task, so that messages do not cross threads.
        let mut running = pin!(self.run_stream(sender, name, address, reached));
        tokio::select! {
            biased;
            outcome = &mut running => return outcome,
            _ = connection => (),
        }

        // The connection has ended, but the stream can still read data that arrived earlier, such as a
        // rejection.
        self.lane.close();
        running.await
    }

    /// Performs the handshake on a new connection. If the peer accepts it, opens the lane and waits for the
    /// stream to end. Meanwhile, the request's body sends the lane's frames.
    async fn run_stream(
        &self,
        mut sender: http1::SendRequest<LaneBody>,
        name: &str,
        address: SocketAddr,
        reached: &Reached,
    ) -> DialOutcome {
        let limit = Duration::from_millis(self.config.connect_timeout_ms);
        let response = match timeout(limit, sender.send_request(self.request(name))).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) => return DialOutcome::Failed(format!("{address}: {error}")),
            Err(_) => {
                return DialOutcome::Failed(format!("{address}: no answer within {} ms", limit.as_millis()));
            }
        };

        // Another service at the address may respond with 200 too, but not with this header.
        let is_balsa = response.headers().contains_key(PROTOCOL);
        if response.status() != StatusCode::OK || !is_balsa {
            let outcome = rejection(response, self.local.cluster, limit).await;
            if let DialOutcome::Rejected(HandshakeRejection::Duplicate, text) = &outcome {
                self.duplicate.record_rejection(text);
            }
            return outcome;
        }

        let since = Instant::now();
        self.last_good_address.set(name, address);
        self.lane.open();
        info!(peer = %self.node, lane = self.lane.kind.name(), name, %address, "peer stream is open");
        if self.lane.kind == LaneKind::Message {
            self.inbox.connected(self.node).await;
        }

        // `run` reports a disconnection if `reached` is set, so set it only after the connection was
        // reported.
        let _ = reached.set((name.to_owned(), address));

        let why = tokio::select! {
            why = self.listen(response.into_body()) => why,
            () = self.duplicate.detected() => "this process is a duplicate".to_owned(),
        };
        DialOutcome::Broke { open_for: since.elapsed(), why }
    }

    /// Builds the request that opens a stream: the handshake in its headers, and the lane as its body.
    fn request(&self, name: &str) -> Request<LaneBody> {
        // Stream numbers only need to increase within a process. The incarnation (a count of process starts)
        // orders streams across restarts.
        static STREAMS: AtomicU64 = AtomicU64::new(0);

        let keepalive = Duration::from_millis(self.config.keepalive_interval_ms);
        let mut request = Request::new(LaneBody::new(self.lane.clone(), keepalive));
        *request.method_mut() = Method::POST;
        *request.uri_mut() = Uri::from_static(self.lane.kind.path());

        let headers = request.headers_mut();
        let hello = Hello {
            cluster: self.local.cluster,
            from: self.local.node,
            to: self.node,
            incarnation: self.local.incarnation,
            stream: STREAMS.fetch_add(1, Relaxed),
        };
        hello.write(headers);
        self.config.location.write(headers);
        let claim = ProcessInfo {
            address: Some(&self.config.own_address),
            is_duplicate: self.duplicate.is_duplicate(),
        };
        claim.write(headers);
        headers.insert(HOST, host_header(name));
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        request
    }

    /// Reads the receiver's keepalives until the stream ends or falls silent, and returns why the stream
    /// ended.
    async fn listen(&self, mut body: Incoming) -> String {
        let silence = Duration::from_millis(self.config.dead_peer_timeout_ms);
        let mut watchdog = pin!(sleep(silence));
        loop {
            tokio::select! {
                frame = body.frame() => match frame {
                    Some(Ok(_)) => watchdog.as_mut().reset(Instant::now() + silence),
                    Some(Err(error)) => return error.to_string(),
                    None => return "closed by the receiver".into(),
                },
                () = &mut watchdog => return format!("silent for {} ms", silence.as_millis()),
            }
        }
    }
}

/// Parses the port from `host:port`.
fn port(name: &str) -> Option<u16> {
    let (_, port) = name.rsplit_once(':')?;
    port.parse().ok()
}

/// Returns whether a stream is open, and the comma-separated `names` include its name or socket address.
fn is_listed(reached: &Reached, names: &str) -> bool {
    let Some((reached_name, reached_address)) = reached.get() else { return false };
    names.split(',').any(|name| name == reached_name || name.parse() == Ok(*reached_address))
}

/// Reads the reason and the text from a response that did not accept the stream.
async fn rejection(response: Response<Incoming>, cluster: u64, limit: Duration) -> DialOutcome {
    let status = response.status();
    let named =
        response.headers().get(REJECTED).and_then(|name| HandshakeRejection::from_name(name.as_bytes()));

    // Acting on this node's removal is irreversible, so trust a "removed" rejection only if it comes from a
    // node of this cluster.
    let is_same_cluster = response.headers().get(CLUSTER).is_some_and(|id| *id == hex(cluster));
    let reason = match named {
        Some(HandshakeRejection::Removed) if !is_same_cluster => HandshakeRejection::Foreign,
        Some(reason) => reason,
        None => HandshakeRejection::Foreign,
    };

    // The text is only logged, so a body that cannot be read is no error.
    let body = Limited::new(response.into_body(), REJECTION_TEXT_BYTES_MAX).collect();
    let text = match timeout(limit, body).await {
        Ok(Ok(body)) => String::from_utf8_lossy(&body.to_bytes()).into_owned(),
        Ok(Err(_)) | Err(_) => String::new(),
    };
    DialOutcome::Rejected(reason, format!("{status}: {text}"))
}

/// Waits for the peer's next inbound stream. Stays pending if the channel is closed, so that another branch
/// of the caller's `select!` completes instead.
async fn changed_or_never(arrivals: &mut watch::Receiver<Arrival>) {
    if arrivals.changed().await.is_err() {
        std::future::pending().await
    }
}
