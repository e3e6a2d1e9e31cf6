//! Connections: HTTP/2 for gRPC, HTTP/1.1 for the gateway, both with or without TLS on the same port.

use super::call::{Etcd, Whence};
use super::late_acks::LateAcks;
use super::router::{Router, router};
use crate::http::serve::is_of_the_connection;
use crate::http::stream::{ClientStream, Way, may_warn};
use crate::http::{ApiState, ConnectionLimits, Spawn};
use crate::metrics::Rejected;
use balsa_tls::{Protocols, Socket};
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

/// The most calls at once on a connection. Clients put everything on a single one.
const STREAMS_MAX: u32 = 16_384;
/// How many calls a client may give up before they were looked at, until its connection ends.
const RESETS_MAX: usize = 4_096;
/// The flow control window of a call, in bytes.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The flow control window of a connection, in bytes.
///
/// h2 charges almost 256 bytes for each small DATA frame that it buffers, and closes the connection (`too_many_data_frames`) when
/// that exceeds half of this window. A burst of keep-alives or watch requests must be stopped by the stream's window first, so
/// the budget has to cover a full stream window of the smallest request, which takes 7 bytes.
const CONNECTION_WINDOW_BYTES: u32 = 2 * 256 * (STREAM_WINDOW_BYTES / 7);
/// How often a silent client is asked whether it is still there, and how long it may take to answer.
const PING: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(20));
/// How often a client's certificate is checked again: it may have ended, or its authority may be gone.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(10);
/// How long to wait before accepting again if the system has no files or memory for another connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Runs what a connection needs besides its own task.
#[derive(Clone)]
struct OnClients(Arc<Spawn>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for OnClients {
    fn execute(&self, task: F) {
        (self.0)(Box::pin(task));
    }
}

/// Serves etcd's API on `listener` until `shutdown` is ready and calls in flight are done. `port_offset`: how far its port is from
/// that for clients.
pub async fn serve(
    listener: TcpListener,
    api: ApiState,
    port_offset: i32,
    limits: ConnectionLimits,
    spawn: Spawn,
    shutdown: impl Future<Output = ()>,
) {
    let places_max = u32::try_from(limits.connections).unwrap_or(u32::MAX).min(1 << 24);
    let places = Arc::new(Semaphore::new(places_max as usize));
    let (stop, stopped) = watch::channel(false);
    let router = Arc::new(router(Etcd { api: api.clone(), port_offset }));
    let clients = OnClients(Arc::new(spawn));
    let accepting = async {
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) if is_of_the_connection(&error) => continue,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection for etcd's API");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Ok(place) = Arc::clone(&places).try_acquire_owned() else {
                api.metrics().reject(Rejected::Connections);
                continue;
            };
            let connection = Connection {
                api: api.clone(),
                router: router.clone(),
                limits: limits.clone(),
                clients: clients.clone(),
                stopped: stopped.clone(),
            };
            clients.execute(async move {
                connection.api.metrics().connections.inc();
                connection.run(stream).await;
                connection.api.metrics().connections.dec();
                drop(place);
            });
        }
    };
    tokio::select! {
        () = shutdown => {}
        never = accepting => match never {},
    }
    drop(listener);
    stop.send_replace(true);
    let _ = timeout(limits.drain_timeout, places.acquire_many(places_max)).await;
}

/// A client's connection.
struct Connection {
    api: ApiState,
    router: Arc<Router>,
    limits: ConnectionLimits,
    clients: OnClients,
    stopped: watch::Receiver<bool>,
}

impl Connection {
    async fn run(&self, stream: TcpStream) {
        let _ = stream.set_nodelay(true); // answers are written at once; failure is harmless
        let mut first = [0];
        if !matches!(timeout(self.limits.idle_timeout, stream.peek(&mut first)).await, Ok(Ok(1))) {
            return;
        }
        let (stream, limit) = (ClientStream::Plain(Socket(stream)), self.limits.head_timeout);
        let opening = stream.opened(first[0], self.api.tls(), Protocols::Http2Too, limit);
        let Some(stream) = Box::pin(opening).await else { return };
        let certificates = stream.certificates().to_vec();
        let name = || self.api.tls()?.name_in(&certificates);
        // Other nodes have no business here.
        let whence =
            Whence { way: Way { node_key: None, ..stream.way() }, certified: name().map(Into::into) };
        let is_certified = whence.certified.is_some();
        if !is_certified && !certificates.is_empty() && may_warn() {
            tracing::warn!(
                from = whence.way.from.map(tracing::field::display),
                "a client's certificate does not authenticate it: it has no common name (CN), or is no longer valid"
            );
        }
        let proof_ends = async {
            loop {
                tokio::time::sleep(CERTIFICATE_INTERVAL).await;
                if name().is_none() {
                    break;
                }
            }
        };
        let is_used = &AtomicBool::new(false);
        let stays_unused = async {
            tokio::time::sleep(self.limits.idle_timeout).await;
            !is_used.load(Ordering::Relaxed)
        };
        let service = service_fn(move |request| {
            is_used.store(true, Ordering::Relaxed);
            self.router.answer(request, whence.clone())
        });
        let mut builder = auto::Builder::new(self.clients.clone());
        // This time begins with the end of the previous answer.
        builder.http1().timer(TokioTimer::new()).header_read_timeout(self.limits.idle_timeout);
        builder
            .http2()
            .timer(TokioTimer::new())
            .auto_date_header(false)
            .max_concurrent_streams(STREAMS_MAX)
            .max_pending_accept_reset_streams(RESETS_MAX)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .keep_alive_interval(PING.0)
            .keep_alive_timeout(PING.1);
        let mut talk = pin!(builder.serve_connection(TokioIo::new(LateAcks::new(stream)), service));
        let mut stopped = self.stopped.clone();
        tokio::select! {
            _ = talk.as_mut() => return,
            () = proof_ends, if is_certified => return,
            true = stays_unused => talk.as_mut().graceful_shutdown(),
            _ = stopped.wait_for(|stopped| *stopped) => talk.as_mut().graceful_shutdown(),
        }
        let _ = timeout(self.limits.drain_timeout, talk).await;
    }
}
