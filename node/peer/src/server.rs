//! The receiving side of the transport: accepts peers' streams and control calls, and delivers them to the
//! [`Inbox`].
//!
//! One task per connection reads, decodes and delivers, so a message never crosses threads between the socket
//! and the inbox. While the inbox is full, the task stops reading but keeps sending keepalives, so that the
//! sender does not mistake it for dead.

use super::body::KeepaliveBody;
use super::control;
use super::frame::{Decoder, FrameError};
use super::handshake::{
    CLUSTER, HandshakeRejection, Hello, ProcessInfo, REJECTED, check_protocol, hex, write_protocol,
};
use super::inbound::Admission;
use super::{Inbound, Inbox, InvalidFrame, LaneKind, LocalIdentity, Location, PeerConfig};
use balsa_raft::NodeId;
use balsa_tls::Accepted;
use bytes::Bytes;
use http_body_util::{BodyExt, Either, Full, Limited};
use hyper::body::{Body, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io::ErrorKind;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, info, warn};

/// The maximum size of a control call (a bootstrap or join request), in bytes.
const CONTROL_BYTES_MAX: usize = 1 << 20;
/// The number of bytes after which the frames read so far are delivered to their consumer (the inbox) as one
/// batch.
const GATHER_BYTES: usize = 1 << 20;
/// The shortest interval between two reports about an incomplete frame.
const PARTIAL_FRAME_INTERVAL: Duration = Duration::from_millis(50);
/// How long an incomplete frame counts as a sign of life. A leader whose link is even slower must be
/// replaced.
const PARTIAL_FRAME_TIME_MAX: Duration = Duration::from_secs(3);
/// The delay after a failed `accept`, for example when the process is out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

type PeerResponse = Response<Either<KeepaliveBody, Full<Bytes>>>;

/// Serves peers until `shutdown` resolves, and then drops all connections without draining them, since
/// delivery is not guaranteed.
///
/// While `identity` is `None`, streams are rejected as not ready, but control calls are served. `inbound`
/// must be shared with the [`super::PeerHub`].
pub async fn serve_peers<I: Inbox>(
    listener: TcpListener,
    config: PeerConfig,
    identity: watch::Receiver<Option<LocalIdentity>>,
    inbox: I,
    inbound: Inbound,
    shutdown: impl Future<Output = ()>,
) {
    let permits = Arc::new(Semaphore::new(config.inbound_connections_max));
    let server = Arc::new(Server { config, identity, inbox, inbound });
    let mut connections = JoinSet::new();
    let mut unverified = UnverifiedConnections::default();
    let mut shutdown = pin!(shutdown);

    loop {
        let accepted = tokio::select! {
            () = &mut shutdown => break,
            Some(_) = connections.join_next() => continue,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept a peer connection");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };

        // At the limit, evict an unauthenticated connection. If there is none, drop the new one.
        if permits.available_permits() == 0 {
            server.inbound.counters().over_limit.fetch_add(1, Relaxed);
            if !unverified.close_oldest() {
                continue;
            }
            // Yield so that accepted connections can start their handshakes. Otherwise, a flood of new
            // connections would evict each one before it could authenticate.
            tokio::task::yield_now().await;
        }

        let permit = permits.clone().acquire_owned().await;
        let server = server.clone();
        unverified.add(|guard| {
            connections.spawn(async move {
                let _permit = permit;
                let _open = server.inbound.connection();
                server.connection(stream, from.ip().to_canonical(), guard).await;
            })
        });
    }

    connections.shutdown().await;
}

/// The inbound connections that have not passed the cluster key check yet, oldest first. They are evicted at
/// the connection limit, so that unauthenticated clients cannot lock peers out by holding connections open.
#[derive(Default)]
struct UnverifiedConnections(VecDeque<(Weak<()>, AbortHandle)>);

/// A guard that marks a connection as not yet authenticated, and therefore evictable, until the guard is
/// dropped.
type UnverifiedGuard = Arc<()>;

impl UnverifiedConnections {
    /// Calls `spawn` with a new guard, and tracks the task that it starts for as long as the guard lives.
    fn add(&mut self, spawn: impl FnOnce(UnverifiedGuard) -> AbortHandle) {
        self.0.retain(|(guard, _)| guard.strong_count() > 0);
        let guard = UnverifiedGuard::default();
        self.0.push_back((Arc::downgrade(&guard), spawn(guard)));
    }

    /// Closes the oldest connection that has not passed the cluster key check. Returns `false` if there is
    /// none.
    fn close_oldest(&mut self) -> bool {
        while let Some((guard, task)) = self.0.pop_front() {
            if guard.strong_count() > 0 {
                task.abort();
                return true;
            }
        }
        false
    }
}

struct Server<I> {
    config: PeerConfig,
    identity: watch::Receiver<Option<LocalIdentity>>,
    inbox: I,
    inbound: Inbound,
}

/// An accepted stream, passed from the HTTP handler to the loop that delivers its frames.
struct Admitted {
    admission: Admission,
    body: Incoming,
}

/// The reason why an inbound stream ended.
enum StreamEnd {
    Closed,
    Superseded,
    Silent,
    Broken(FrameError),
    InvalidFrame(InvalidFrame),
}

impl<I: Inbox> Server<I> {
    /// Serves one connection, which carries either a single request or a stream.
    async fn connection(&self, stream: TcpStream, from: IpAddr, guard: UnverifiedGuard) {
        let limit = Duration::from_millis(self.config.request_timeout_ms);
        let Accepted { stream, lacks_key } =
            match timeout(limit, balsa_tls::accept(stream, self.config.tls.as_ref())).await {
                Ok(Ok(accepted)) => accepted,
                Ok(Err(error)) if error.kind() == ErrorKind::InvalidData => {
                    self.inbound.counters().rejected.count(HandshakeRejection::Key);
                    return debug!(%from, %error, "refused a peer's TLS");
                }
                Ok(Err(error)) => return debug!(%from, %error, "a peer connection broke at once"),
                Err(_) => return debug!(%from, "a peer connection sent nothing"),
            };

        // Dropping the guard protects the connection from eviction, so only one without the key keeps it.
        let _guard = lacks_key.then_some(guard);

        // The HTTP handler must return for the response to be sent, so it hands an accepted stream over to
        // this function, which reads the frames.
        let (hand_over, mut accepted) = mpsc::channel(1);
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(Duration::from_millis(self.config.request_timeout_ms))
            .keep_alive(false)
            .serve_connection(
                TokioIo::new(stream),
                service_fn(|request| self.respond(request, from, lacks_key, hand_over.clone())),
            );
        let mut connection = pin!(connection);
        let stream = tokio::select! {
            biased;
            Some(stream) = accepted.recv() => stream,
            _ = &mut connection => return,
        };

        let peer = stream.admission.from;
        let lane = stream.admission.lane.name();
        debug!(%peer, lane, "accepted a peer's stream");
        let end = self.receive(connection, stream).await;
        self.record_end(peer, lane, end);
    }

    /// Logs and counts the end of a stream from the peer `from`.
    fn record_end(&self, from: NodeId, lane: &str, end: StreamEnd) {
        let counters = self.inbound.counters();
        match end {
            StreamEnd::Closed => debug!(peer = %from, lane, "a peer's stream ended"),
            StreamEnd::Superseded => {
                debug!(peer = %from, lane, "a peer's stream was replaced by a newer one, or the node is no longer a peer")
            }
            StreamEnd::Silent => {
                counters.silent.fetch_add(1, Relaxed);
                info!(peer = %from, lane, "a peer's stream fell silent and was closed");
            }
            StreamEnd::Broken(error) => {
                counters.count_broken(error);
                warn!(peer = %from, lane, %error, "a peer's stream was damaged and was closed");
            }
            StreamEnd::InvalidFrame(error) => {
                counters.frames_unknown.fetch_add(1, Relaxed);
                warn!(peer = %from, lane, %error, "a peer's stream had an unknown message and was closed");
            }
        }
    }

    /// Routes a request to its handler, and turns a rejection into a response.
    async fn respond(
        &self,
        request: Request<Incoming>,
        from: IpAddr,
        lacks_key: bool,
        hand_over: mpsc::Sender<Admitted>,
    ) -> Result<PeerResponse, Infallible> {
        let response = match (request.method(), request.uri().path()) {
            _ if lacks_key => Err((
                HandshakeRejection::Key,
                "the members of this cluster have a key: start this node with --cluster-key".to_owned(),
            )),
            (&Method::POST, control::PATH) => self.control(request).await,
            (&Method::POST, path) => match LaneKind::ALL.into_iter().find(|lane| lane.path() == path) {
                Some(lane) => self.stream(lane, request, from, &hand_over),
                None => Ok(not_found()),
            },
            _ => Ok(not_found()),
        };
        Ok(response.unwrap_or_else(|(rejection, text)| self.reject(rejection, &text)))
    }

    /// Counts and logs a rejection, and builds its response.
    fn reject(&self, rejection: HandshakeRejection, text: &str) -> PeerResponse {
        self.inbound.counters().rejected.count(rejection);
        debug!(reason = rejection.name(), text, "refused a peer");

        let mut response = problem(rejection.status(), rejection.name(), text);
        response.headers_mut().insert(REJECTED, HeaderValue::from_static(rejection.name()));

        // A dialer believes that it was removed only if a node of its own cluster says so.
        if let Some(local) = *self.identity.borrow() {
            response.headers_mut().insert(CLUSTER, hex(local.cluster));
        }
        response
    }

    /// Checks a stream's handshake, hands the stream over for delivery, and starts the response of
    /// keepalives.
    fn stream(
        &self,
        lane: LaneKind,
        request: Request<Incoming>,
        from: IpAddr,
        hand_over: &mpsc::Sender<Admitted>,
    ) -> Result<PeerResponse, (HandshakeRejection, String)> {
        let local = *self.identity.borrow();
        let claim = ProcessInfo::read(request.headers());

        // A node without an identity rejects the stream, but can use the caller's address to find its
        // cluster.
        if local.is_none()
            && let Some(caller) = claim.address
        {
            self.inbound.note_caller(caller);
        }

        let hello = Hello::check(request.headers(), local, |node| self.inbound.was_removed(node))?;
        let admission = self.inbound.admit(&hello, claim, lane, from)?;
        self.inbound.set_location(hello.from, Location::read(request.headers()));

        let accepted = Admitted { admission, body: request.into_body() };
        hand_over
            .try_send(accepted)
            .map_err(|_| (HandshakeRejection::Malformed, "a second stream on one connection".to_owned()))?;

        let keepalive = Duration::from_millis(self.config.keepalive_interval_ms);
        let mut response = Response::new(Either::Left(KeepaliveBody::new(keepalive)));
        write_protocol(response.headers_mut());
        Ok(response)
    }

    /// Reads a control call, passes it to the inbox, and responds with the result.
    async fn control(
        &self,
        request: Request<Incoming>,
    ) -> Result<PeerResponse, (HandshakeRejection, String)> {
        check_protocol(request.headers())?;

        let limit_ms = self.config.request_timeout_ms;
        let body = Limited::new(request.into_body(), CONTROL_BYTES_MAX).collect();
        let payload = match timeout(Duration::from_millis(limit_ms), body).await {
            Ok(Ok(body)) => body.to_bytes(),
            Ok(Err(error)) => {
                return Err((HandshakeRejection::Malformed, format!("cannot read the request: {error}")));
            }
            Err(_) => {
                let text = format!("the request was not complete within {limit_ms} ms");
                return Err((HandshakeRejection::Malformed, text));
            }
        };

        let reply = self.inbox.control(payload).await;
        let mut response = Response::new(Either::Right(Full::new(reply)));
        write_protocol(response.headers_mut());
        response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        Ok(response)
    }

    /// Delivers a stream's frames to their consumer (the inbox) until the stream ends, driving the stream's
    /// HTTP connection meanwhile.
    async fn receive<C>(&self, mut connection: Pin<&mut C>, accepted: Admitted) -> StreamEnd
    where
        C: Future<Output = hyper::Result<()>>,
    {
        let Admitted { admission, body } = accepted;
        let mut superseded = pin!(admission.cancel.notified());

        // Wait until the sender's previous stream has stopped, so that frames and events stay in order.
        let _delivering = tokio::select! {
            biased;
            () = &mut superseded => return StreamEnd::Superseded,
            delivering = admission.may_deliver() => delivering,
            _ = connection.as_mut() => return StreamEnd::Closed,
        };

        let has_messages = admission.lane == LaneKind::Message;
        if has_messages {
            self.inbox.inbound_opened(admission.from).await;
        }
        let end = tokio::select! {
            biased;
            () = superseded => StreamEnd::Superseded,
            end = self.deliver_all(connection, &admission, body) => end,
        };
        if has_messages {
            self.inbox.inbound_closed(admission.from).await;
        }
        end
    }

    /// Reads frames and delivers them, until the stream ends or falls silent.
    async fn deliver_all<C>(
        &self,
        mut connection: Pin<&mut C>,
        admission: &Admission,
        body: Incoming,
    ) -> StreamEnd
    where
        C: Future<Output = hyper::Result<()>>,
    {
        let mut reader = FrameReader::new(body, Decoder::new(admission.lane, self.config.frame_bytes_max));
        let silence = Duration::from_millis(self.config.dead_peer_timeout_ms);
        let mut heard_at = Instant::now();
        let mut delivered_at = heard_at;
        let mut partial_since: Option<Instant> = None;
        let mut watchdog = pin!(sleep(silence));

        loop {
            // The watchdog is moved only when it fires, which is cheaper than moving it for every read.
            let gathered = tokio::select! {
                biased;
                gathered = poll_fn(|cx| reader.poll(connection.as_mut(), cx)) => gathered,
                () = &mut watchdog => {
                    if heard_at.elapsed() >= silence {
                        return StreamEnd::Silent;
                    }
                    watchdog.as_mut().reset(heard_at + silence);
                    continue;
                }
            };
            let frames = match gathered {
                Ok(frames) => frames,
                Err(end) => return end,
            };

            // Track when the incomplete frame began. It is a new one if other frames have ended.
            if !reader.decoder.has_partial_frame() {
                partial_since = None;
            } else if partial_since.is_none() || !frames.is_empty() {
                partial_since = Some(Instant::now());
            }

            // Heartbeats wait behind a large frame on a slow link, so its progress is reported as a sign of
            // life.
            let reports_progress = partial_since
                .is_some_and(|since| since.elapsed() < PARTIAL_FRAME_TIME_MAX)
                && delivered_at.elapsed() >= PARTIAL_FRAME_INTERVAL;
            if !frames.is_empty() || reports_progress {
                delivered_at = Instant::now();
                admission.received.count(&frames);

                // Keep driving the connection while the inbox waits, so that keepalives are still sent.
                tokio::select! {
                    biased;
                    delivered = self.deliver(admission, frames) => if let Err(error) = delivered {
                        return StreamEnd::InvalidFrame(error);
                    },
                    _ = connection.as_mut(), if !reader.connection_ended => return StreamEnd::Closed,
                }
            }

            // Restart the timer that detects a silent peer after delivering frames, so that a slow local
            // consumer does not make the peer look dead.
            heard_at = Instant::now();
        }
    }

    /// Passes frames to the inbox. An empty list reports the progress of an incomplete frame.
    async fn deliver(&self, admission: &Admission, frames: Vec<Bytes>) -> Result<(), InvalidFrame> {
        match admission.lane {
            LaneKind::Bulk if frames.is_empty() => Ok(()),
            LaneKind::Message if frames.is_empty() => {
                self.inbox.receiving(admission.from).await;
                Ok(())
            }
            LaneKind::Message => self.inbox.message(admission.from, frames).await,
            LaneKind::Bulk => self.inbox.bulk(admission.from, frames).await,
        }
    }
}

/// Reads and decodes all frames that are currently available on a connection.
struct FrameReader {
    body: Incoming,
    decoder: Decoder,
    body_ended: bool,
    connection_ended: bool,
}

impl FrameReader {
    fn new(body: Incoming, decoder: Decoder) -> FrameReader {
        FrameReader { body, decoder, body_ended: false, connection_ended: false }
    }

    /// Returns the decoded frames as soon as any bytes have arrived. The list is empty if those bytes
    /// complete no frame.
    fn poll<C>(
        &mut self,
        mut connection: Pin<&mut C>,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Vec<Bytes>, StreamEnd>>
    where
        C: Future<Output = hyper::Result<()>>,
    {
        let mut frames = Vec::new();
        let mut arrived_bytes = 0;
        while !self.body_ended && arrived_bytes < GATHER_BYTES {
            // The HTTP request body yields one piece at a time, and gets the next piece only when the
            // connection is polled again.
            self.connection_ended = self.connection_ended || connection.as_mut().poll(cx).is_ready();
            match Pin::new(&mut self.body).poll_frame(cx) {
                Poll::Ready(Some(Ok(frame))) => {
                    let Ok(piece) = frame.into_data() else { continue };
                    arrived_bytes += piece.len();
                    if let Err(error) = self.decoder.feed(piece, &mut frames) {
                        return Poll::Ready(Err(StreamEnd::Broken(error)));
                    }
                }
                Poll::Ready(Some(Err(_)) | None) => self.body_ended = true,
                Poll::Pending => break,
            }
        }

        // Return the frames first. If the stream has ended too, the next call reports that.
        if arrived_bytes > 0 {
            Poll::Ready(Ok(frames))
        } else if self.body_ended || self.connection_ended {
            Poll::Ready(Err(StreamEnd::Closed))
        } else {
            Poll::Pending
        }
    }
}

fn not_found() -> PeerResponse {
    problem(
        StatusCode::NOT_FOUND,
        "not_found",
        "this is a node's peer port, which serves only /peer/v1/; use its client port, which is 3000 by default",
    )
}

/// Builds an error response in the form of a problem document.
fn problem(status: StatusCode, code: &str, detail: &str) -> PeerResponse {
    let body = serde_json::json!({
        "title": status.canonical_reason(),
        "status": status.as_u16(),
        "code": code,
        "detail": detail,
    });

    let mut response = Response::new(Either::Right(Full::from(body.to_string())));
    *response.status_mut() = status;
    write_protocol(response.headers_mut());
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    response
}
