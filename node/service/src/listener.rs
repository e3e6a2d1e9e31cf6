//! The accept loop of the client ports: connection limit, TLS detection and graceful shutdown.
//!
//! Invariants:
//! - At most [`ConnectionLimits::connections`](crate::ConnectionLimits::connections) connections are open on
//!   all ports together, plus a reserve for other addresses. An excess connection gets one response and is
//!   closed, instead of waiting in the backlog.
//! - On shutdown, a listener passes through the [`ListenerState`]s in order.

use crate::connection::ClientStream;
use crate::state::Service;
use balsa_engine::limit::Limit;
use balsa_shell::fair::{Budget, Claim, ConnectionId, Holder};
use balsa_shell::metrics::Rejected;
use balsa_tls::{Protocols, Socket};
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Time limit for sending the last response before a connection closes.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the first bytes of a connection over the connection limit, which may be a liveness
/// probe.
const REJECT_READ_TIMEOUT: Duration = Duration::from_millis(250);
/// Maximum number of connections over the connection limit that one port sends an error to at the same time.
/// Further connections are closed without a response.
const REJECTIONS_MAX: usize = 512;
/// How long to wait before accepting connections again when the system is out of file descriptors or memory.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Spawns the task of a connection.
pub type Spawn = Arc<dyn Fn(Pin<Box<dyn Future<Output = ()> + Send>>) + Send + Sync>;

/// The protocol handler for the connections of a client port.
pub trait ConnectionHandler: Send + Sync + 'static {
    /// The application protocols that TLS offers (ALPN).
    const PROTOCOLS: Protocols;

    /// Serves requests until the connection ends.
    fn serve(&self, connection: Connection) -> impl Future<Output = ()> + Send;

    /// Tells a client that is over the connection limit to try another node. Liveness probes must still
    /// succeed: otherwise a busy node would be restarted, and its clients would overload the next node.
    /// Renewals, releases and administration are served too, for one request timeout. `read_timeout` is how
    /// long to wait for the request.
    fn reject(&self, stream: ClientStream, read_timeout: Duration) -> impl Future<Output = ()> + Send;
}

/// An accepted connection, after the TLS handshake if there was one.
pub struct Connection {
    /// The socket, after any TLS handshake.
    pub stream: ClientStream,
    /// The state of the listener. The listener's shutdown waits until this receiver is dropped.
    pub state: watch::Receiver<ListenerState>,
}

/// The phases of a graceful shutdown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ListenerState {
    /// The listener accepts connections.
    Serving,
    /// Requests are still accepted, but clients are told to reconnect elsewhere.
    Leaving,
    /// Requests in flight may finish, and no new ones start.
    Draining,
    /// The drain timeout has passed, and connections must close at once.
    Closing,
}

/// Serves connections on `socket` until `shutdown` resolves and the requests in flight have finished.
pub async fn listen(
    socket: TcpListener,
    service: Arc<Service>,
    handler: impl ConnectionHandler,
    spawn: Spawn,
    shutdown: impl Future<Output = ()>,
) {
    let limits = &service.connection_limits;
    let state = watch::Sender::new(ListenerState::Serving);
    let rejections = Budget::new((limits.connections / 4).clamp(16, REJECTIONS_MAX));
    let listener = Arc::new(Listener { service: Arc::clone(&service), handler, rejections });

    tokio::select! {
        () = shutdown => {}
        never = listener.accept(&socket, &spawn, &state) => match never {},
    }

    // Keep accepting for a moment, while responses tell the clients to reconnect elsewhere.
    state.send_replace(ListenerState::Leaving);
    service.begin_shutdown();
    let _ = timeout(limits.leave_time, listener.accept(&socket, &spawn, &state)).await;

    // Each connection holds a receiver of `state`, so the channel closes when the last one has ended.
    drop(socket);
    state.send_replace(ListenerState::Draining);
    if timeout(limits.drain_timeout, state.closed()).await.is_err() {
        let connections = state.receiver_count();
        tracing::warn!(connections, "some requests did not finish in time; closing their connections");
        state.send_replace(ListenerState::Closing);
        let _ = timeout(CLOSE_TIMEOUT, state.closed()).await;
    }
}

/// The state that the connections of one port share.
struct Listener<H> {
    service: Arc<Service>,
    handler: H,
    /// The number of connections over the connection limit that are getting a response.
    rejections: Budget,
}

impl<H: ConnectionHandler> Listener<H> {
    /// Accepts connections and spawns a task for each. Cancel-safe.
    async fn accept(
        self: &Arc<Self>,
        socket: &TcpListener,
        spawn: &Spawn,
        state: &watch::Sender<ListenerState>,
    ) -> Infallible {
        let metrics = &self.service.metrics;
        loop {
            let (stream, address) = match socket.accept().await {
                Ok(accepted) => accepted,
                Err(error) if is_connection_error(&error) => continue,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a client's connection");
                    metrics.reject(Rejected::Connections);
                    sleep(ACCEPT_BACKOFF).await;
                    continue;
                }
            };

            // The principal is unknown until the first request has been authenticated.
            let holder = Holder::new("", Some(address.ip()), ConnectionId::of(&stream));
            if let Some(permit) = self.service.connections.claim_unattributed(holder) {
                spawn(Box::pin(Arc::clone(self).serve(stream, state.subscribe(), permit)));
                continue;
            }

            metrics.reject(Rejected::Connections);
            metrics.reject_at(Limit::Connections);
            if let Some(permit) = self.rejections.claim(holder, 1) {
                spawn(Box::pin(Arc::clone(self).reject(stream, permit)));
            }
        }
    }

    /// Serves a connection within the connection limit until it ends.
    async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        mut state: watch::Receiver<ListenerState>,
        _permit: Claim,
    ) {
        // Move the socket to this thread's I/O driver, or the accepting thread would relay each of its
        // events.
        let Ok(stream) = stream.into_std().and_then(TcpStream::from_std) else { return };

        let limits = &self.service.connection_limits;
        self.service.metrics.connections.inc();
        let first = tokio::select! {
            biased;
            first = peek_first_byte(&stream, limits.idle_timeout) => first,
            _ = state.wait_for(|state| *state >= ListenerState::Draining) => None,
        };

        // The TLS handshake and request handling futures are boxed, so that a connection that never sends
        // anything needs little memory.
        if let Some(first) = first
            && let Some(stream) = Box::pin(self.open(stream, first, limits.head_timeout)).await
        {
            let id = stream.info().id;
            tokio::select! {
                () = Box::pin(self.handler.serve(Connection { stream, state })) => {}
                // This resolves if the node closes the connection, as when others need its memory.
                _ = self.service.open_connections.open(id) => {}
            }
            self.service.open_connections.close(id);
        }
        self.service.metrics.connections.dec();
    }

    /// Responds once to a connection over the connection limit.
    async fn reject(self: Arc<Self>, stream: TcpStream, _permit: Claim) {
        let (stream, read_timeout) = match peek_first_byte(&stream, REJECT_READ_TIMEOUT).await {
            Some(first) => (self.open(stream, first, CLOSE_TIMEOUT).await, REJECT_READ_TIMEOUT),
            None => (Some(ClientStream::Plain(Socket(stream))), Duration::ZERO),
        };
        let Some(stream) = stream else { return };

        let time_limit = read_timeout + self.service.limits.request_timeout + CLOSE_TIMEOUT;
        let _ = timeout(time_limit, self.handler.reject(stream, read_timeout)).await;
    }

    async fn open(&self, stream: TcpStream, first: u8, limit: Duration) -> Option<ClientStream> {
        // Responses are written whole, so Nagle's algorithm would only delay them. Failing to disable it is
        // harmless.
        let _ = stream.set_nodelay(true);
        ClientStream::open(stream, first, self.service.tls.as_ref(), H::PROTOCOLS, limit).await
    }
}

/// Returns the client's first byte without consuming it, or `None` if there is none within `limit`.
async fn peek_first_byte(stream: &TcpStream, limit: Duration) -> Option<u8> {
    let mut first = [0];
    matches!(timeout(limit, stream.peek(&mut first)).await, Ok(Ok(1))).then_some(first[0])
}

/// Returns whether an `accept` error affects only the connection being accepted. Any other `accept` error
/// means that the system has run out of a resource.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}
