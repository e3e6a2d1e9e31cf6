//! Client connections of the etcd API: HTTP/2 for gRPC and HTTP/1.1 for the JSON gateway, both with or
//! without TLS on the same port.

use crate::authority::{AuthorityFilter, FRAME_BYTES_MAX};
use crate::delayed_acks::DelayedAcks;
use crate::joined_frames::JoinedFrames;
use crate::router::{Client, Router, router};
use balsa_service::gossip::Dated;
use balsa_service::{
    self, CLOSE_TIMEOUT, ClientStream, Connection, ConnectionHandler, ConnectionInfo, ListenerState, Service,
    Spawn, may_warn,
};
use balsa_tls::Protocols;
use balsa_tls::provided::Validity;
use futures_util::{FutureExt, TryFutureExt};
use hyper::Version;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::rt::Executor;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Maximum number of concurrent gRPC calls on a connection. Clients multiplex all their calls on one
/// connection.
const STREAMS_MAX: u32 = 16_384;
/// Maximum number of calls that a client may cancel before the server has accepted them. A client that
/// cancels more is disconnected.
const RESETS_MAX: usize = 4_096;
/// The HTTP/2 flow control window of one gRPC call, in bytes.
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// The HTTP/2 flow control window of a connection, in bytes.
///
/// h2 charges almost 256 bytes for each small DATA frame that it buffers, and closes the connection
/// (`too_many_data_frames`) when the total exceeds half of this window. A burst of keep-alives or watch
/// requests must be stopped by the stream's window first, so the connection's window has to cover the charge
/// for a full stream window of the smallest request, which takes 7 bytes.
const CONNECTION_WINDOW_BYTES: u32 = 2 * 256 * (STREAM_WINDOW_BYTES / 7);
/// Interval between HTTP/2 pings to an idle client.
const PING_INTERVAL: Duration = Duration::from_secs(60);
/// How long a client may take to acknowledge a ping.
const PING_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval at which a connected client's certificate is verified again, because the certificate may have
/// expired or its CA may have been removed.
const CERTIFICATE_INTERVAL: Duration = Duration::from_secs(10);

/// Serves the etcd API on `listener` until `shutdown` resolves and the calls in flight have finished.
/// `port_offset` is the etcd port minus the port of the HTTP API.
pub async fn serve(
    listener: TcpListener,
    service: Arc<Service>,
    port_offset: i32,
    spawn: Spawn,
    shutdown: impl Future<Output = ()>,
) {
    let mut builder = auto::Builder::new(SpawnExecutor(Arc::clone(&spawn)));
    // Hyper's header timeout starts at the end of the previous response, so it serves as the idle timeout.
    builder.http1().timer(TokioTimer::new()).header_read_timeout(service.connection_limits().idle_timeout);
    builder
        .http2()
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .max_frame_size(FRAME_BYTES_MAX)
        .max_header_list_size(FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .max_pending_accept_reset_streams(RESETS_MAX)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT);

    let api = EtcdApi {
        service: Arc::clone(&service),
        router: Arc::new(router(Arc::clone(&service), port_offset)),
        builder,
    };
    tokio::select! {
        () = balsa_service::listen(listener, Arc::clone(&service), api, spawn, shutdown) => {}
        () = service.monitor_leader() => {}
    }
}

/// An executor that runs the tasks of HTTP/2 streams on the threads that serve client connections.
#[derive(Clone)]
struct SpawnExecutor(Spawn);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for SpawnExecutor {
    fn execute(&self, task: F) {
        (self.0)(Box::pin(task));
    }
}

/// The etcd API of a node.
struct EtcdApi {
    service: Arc<Service>,
    router: Arc<Router>,
    builder: auto::Builder<SpawnExecutor>,
}

impl EtcdApi {
    fn client(&self, stream: &ClientStream) -> Client {
        // Other nodes do not use the etcd port, so the cluster key grants no permissions on it.
        let connection = ConnectionInfo { node_key: None, ..stream.info() };
        let name = self.service.tls().and_then(|tls| tls.name_in(stream.certificates()));
        Client {
            connection,
            last_write: Arc::default(),
            certificate_name: name.map(Into::into),
            has_certificate: !stream.certificates().is_empty(),
        }
    }
}

impl ConnectionHandler for EtcdApi {
    const PROTOCOLS: Protocols = Protocols::Http1AndHttp2;

    async fn serve(&self, connection: Connection) {
        let Connection { stream, mut state } = connection;
        let limits = self.service.connection_limits();
        let certificates = stream.certificates().to_vec();
        let certificate_name = || self.service.tls()?.name_in(&certificates);
        let client = self.client(&stream);
        let is_certified = client.certificate_name.is_some();
        if !is_certified && !certificates.is_empty() && may_warn() {
            tracing::warn!(
                from = client.connection.peer_address.map(tracing::field::display),
                "a client's certificate does not authenticate it: it has no common name (CN), or is no longer valid"
            );
        }
        let _in_use = client.certificate_name.as_deref().and_then(|name| {
            Some(
                self.service
                    .gossip()
                    .presented
                    .mark(&Dated::of_client(name, &Validity::of_all(&certificates))?),
            )
        });
        let certificate_expired = async {
            loop {
                sleep(CERTIFICATE_INTERVAL).await;
                if certificate_name().is_none() {
                    break;
                }
            }
        };

        // Route each request. The first one shows which HTTP version the connection uses.
        let is_used = &AtomicBool::new(false);
        let is_http2 = &Notify::new();
        let service = service_fn(move |request: hyper::Request<_>| {
            let version = request.version();
            if !is_used.swap(true, Ordering::Relaxed) && version == Version::HTTP_2 {
                is_http2.notify_one();
            }
            let should_close = version != Version::HTTP_2 && self.service.is_stopping();
            self.router.respond(request, client.clone()).map_ok(move |mut response| {
                if should_close {
                    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
                }
                response
            })
        });

        let stays_unused = async {
            sleep(limits.idle_timeout).await;
            !is_used.load(Ordering::Relaxed)
        };
        // An HTTP/2 GOAWAY frame cannot lose a request, so HTTP/2 clients are told to reconnect elsewhere as
        // soon as shutdown begins. HTTP/1.1 connections stay open until the node drains.
        let mut leaving = state.clone();
        let http2_leaves = async {
            is_http2.notified().await;
            let _ = leaving.wait_for(|state| *state >= ListenerState::Leaving).await;
        };

        // Serve until the connection ends or has to close. Without a valid certificate it closes at once, and
        // otherwise its calls may finish.
        let stream = TokioIo::new(JoinedFrames::new(DelayedAcks::new(AuthorityFilter::new(stream))));
        let mut http = pin!(self.builder.serve_connection(stream, service));
        tokio::select! {
            _ = http.as_mut() => return,
            () = certificate_expired, if is_certified => return,
            true = stays_unused => {}
            () = http2_leaves => {}
            _ = state.wait_for(|state| *state >= ListenerState::Draining) => {}
        }
        http.as_mut().graceful_shutdown();
        let _ = timeout(limits.drain_timeout, http).await;
    }

    async fn reject(&self, stream: ClientStream, read_timeout: Duration) {
        let has_request = &Notify::new();
        let is_served = &AtomicBool::new(false);
        let client = self.client(&stream);
        let service = service_fn(move |request: hyper::Request<_>| {
            has_request.notify_one();
            if self.router.has_priority(request.uri()) {
                is_served.store(true, Ordering::Relaxed);
                return self.router.respond(request, client.clone()).boxed();
            }
            let router = Arc::clone(&self.router);
            async move { router.reject(request).await }.boxed()
        });

        // Begin to close the connection as soon as its first request has arrived.
        let mut http =
            pin!(self.builder.serve_connection(TokioIo::new(AuthorityFilter::new(stream)), service));
        tokio::select! {
            _ = http.as_mut() => return,
            () = has_request.notified() => {}
            () = sleep(read_timeout) => {}
        }
        http.as_mut().graceful_shutdown();

        // Only a priority request may keep the connection open beyond the timeout.
        if timeout(CLOSE_TIMEOUT, http.as_mut()).await.is_err() && is_served.load(Ordering::Relaxed) {
            let _ = http.await;
        }
    }
}
