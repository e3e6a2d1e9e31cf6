//! HTTP/1.1 connections: timeouts, graceful shutdown, and the handover of watches to [`relay`].
//!
//! Each connection is a task. Its [`Activity`] is recorded as bytes are transferred and checked periodically,
//! so that requests need no timers of their own. An idle connection is closed after `idle_timeout`, and a
//! request whose headers do not arrive in time gets a 408.

use crate::activity::{Activity, Phase, TrackedStream};
use crate::error::HttpError;
use crate::relay::{self, Handover};
use crate::router::HttpApi;
use crate::{health, path, sse, watch};
use axum::body::{Body, HttpBody};
use axum::response::{IntoResponse, Response};
use balsa_service::{
    self, CLOSE_TIMEOUT, ClientStream, Connection, ConnectionHandler, Error, ListenerState, Service, Spawn,
};
use balsa_shell::routes::Route;
use balsa_tls::Protocols;
use balsa_wire::problem::Outcome;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::borrow::Cow;
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::time::{Instant, sleep_until, timeout};

/// Maximum size of a request line and its headers, in bytes: enough for the longest key, percent-encoded, and
/// many headers.
const HEAD_BYTES_MAX: usize = 128 * 1024;
/// How many bytes of a request are read before responding, on a connection that exceeds the connection limit.
const REJECT_READ_BYTES: usize = 1024;

/// Serves the HTTP API on `listener` until `shutdown` resolves and the requests in flight have finished.
pub async fn serve(
    listener: TcpListener,
    service: Arc<Service>,
    spawn: Spawn,
    shutdown: impl Future<Output = ()>,
) {
    let api = HttpApi::new(Arc::clone(&service));
    balsa_service::listen(listener, service, api, spawn, shutdown).await;
}

/// The reason why a connection's task has woken.
enum Event {
    /// The connection has ended.
    Ended,
    /// The headers of a watch response have been sent, so the body can now be streamed without hyper.
    HeadSent,
    /// The periodic check of the connection's timeouts is due.
    Tick,
    /// The listener's shutdown state has changed.
    ListenerState,
}

impl ConnectionHandler for HttpApi {
    const PROTOCOLS: Protocols = Protocols::Http1;

    async fn serve(&self, mut connection: Connection) {
        // Box hyper's connection future, so that its memory is freed when the connection starts to stream a
        // watch without hyper.
        let Some(handover) = Box::pin(self.serve_requests(&mut connection)).await else { return };
        let Connection { stream, state } = &mut connection;
        tokio::select! {
            () = relay::send(stream, handover, self.service.connection_limits().idle_timeout) => {}
            _ = state.wait_for(|state| *state == ListenerState::Closing) => {}
        }
    }

    async fn reject(&self, mut stream: ClientStream, read_timeout: Duration) {
        let mut buffer = [0; REJECT_READ_BYTES];
        let read = timeout(read_timeout, stream.read(&mut buffer)).await;
        let received = &buffer[..read.map_or(0, |read| read.unwrap_or(0))];
        let head = String::from_utf8_lossy(received);
        if has_priority(&head) {
            return Box::pin(self.serve_one_request(stream, received)).await;
        }

        let response = match requested_path(&head).as_deref() {
            Some("/livez" | "/healthz") => health::liveness(&self.service).into_response(),
            Some("/v1/watch") if head.to_ascii_lowercase().contains(sse::CONTENT_TYPE) => {
                watch::retry_later(&HttpError::from(Error::TooManyConnections).detail())
            }
            _ => HttpError::from(Error::TooManyConnections).to_response(Some(Outcome::NotApplied)),
        };
        let response = if head.starts_with("HEAD ") { response.map(|_| Body::empty()) } else { response };
        self.respond_and_close(&mut stream, response).await;
    }
}

impl HttpApi {
    /// Serves requests with hyper until the connection ends, or until the headers of a watch response have
    /// been sent and `relay` takes over to stream its body.
    async fn serve_requests(&self, connection: &mut Connection) -> Option<Handover> {
        let Connection { stream, state } = connection;
        let limits = self.service.connection_limits();
        let activity = Arc::new(Activity::new(stream.info()));
        let io = TokioIo::new(TrackedStream::new(stream, Arc::clone(&activity)));
        let handover = Mutex::new(None);

        let service = service_fn(|mut request: Request<Incoming>| {
            activity.set(Phase::Responding);
            let is_chunked = request.version() != Version::HTTP_10;
            let has_body = !request.body().is_end_stream();
            request.extensions_mut().insert(Arc::clone(&activity));

            // The future below must capture these by reference.
            let activity = &activity;
            let handover = &handover;
            // Box the response future, because hyper keeps the space for it even while the connection is
            // idle.
            let responding = Box::pin(self.respond(request));
            async move {
                let mut response = responding.await;
                if has_body && response.status().as_u16() >= 400 {
                    activity.note_rejected_body();
                }
                if let Some(taken) = relay::take(&mut response, activity.response_head(), is_chunked) {
                    *handover.lock() = Some(taken);
                }
                activity.set(Phase::Idle);
                Ok::<_, Infallible>(response)
            }
        });

        let mut http = http1_builder().serve_connection(io, service);

        // The node's shutdown may have begun before the connection's first byte arrived.
        state.mark_changed();
        let interval = limits.head_timeout.min(limits.idle_timeout) / 2;
        let mut tick = pin!(sleep_until(Instant::now() + interval));
        let mut is_closing = false;

        loop {
            let event = tokio::select! {
                biased;
                _ = &mut http => Event::Ended,
                // This needs no waker: only polling `http`, just above, can send the headers.
                () = poll_fn(|_| if activity.response_head().is_sent() { Poll::Ready(()) } else { Poll::Pending }) => Event::HeadSent,
                () = &mut tick => Event::Tick,
                changed = state.changed() => if changed.is_ok() { Event::ListenerState } else { Event::Ended },
            };

            match event {
                Event::Ended => {
                    drop(http);
                    if activity.may_be_sending() {
                        let _ = timeout(CLOSE_TIMEOUT, lingering_close(stream)).await;
                    }
                    return None;
                }
                Event::HeadSent => {
                    drop(http);
                    return handover.into_inner();
                }
                Event::ListenerState => match *state.borrow_and_update() {
                    ListenerState::Serving | ListenerState::Leaving => {}
                    ListenerState::Draining => Pin::new(&mut http).graceful_shutdown(),
                    ListenerState::Closing => return None,
                },
                Event::Tick => {
                    let (phase, elapsed) = activity.get();
                    match phase {
                        Phase::Responding => {}
                        Phase::Idle if elapsed < limits.idle_timeout => {}
                        // The graceful shutdown has not finished within one interval.
                        Phase::Idle if is_closing => return None,
                        Phase::Idle => {
                            is_closing = true;
                            Pin::new(&mut http).graceful_shutdown();
                        }
                        Phase::ReadingHead if elapsed < limits.head_timeout => {}
                        Phase::ReadingHead => {
                            drop(http);
                            self.reject_late_head(stream).await;
                            return None;
                        }
                    }
                    tick.as_mut().reset(Instant::now() + interval);
                }
            }
        }
    }

    /// Responds with 408 to a request whose headers have not arrived in time, and closes the connection.
    async fn reject_late_head(&self, stream: &mut ClientStream) {
        self.service.count_rejection(&HttpError::Head.report());
        self.respond_and_close(stream, HttpError::Head.to_response(Some(Outcome::NotApplied))).await;
    }

    /// Serves the request that starts with `received`, and closes the connection.
    async fn serve_one_request(&self, stream: ClientStream, received: &[u8]) {
        let activity = Arc::new(Activity::new(stream.info()));
        let service = service_fn(|mut request: Request<Incoming>| {
            request.extensions_mut().insert(Arc::clone(&activity));
            async { Ok::<_, Infallible>(self.respond(request).await) }
        });

        // Hyper must see the bytes that have already been read.
        let (reader, writer) = tokio::io::split(stream);
        let io = TokioIo::new(tokio::io::join(received.chain(reader), writer));

        let mut builder = http1_builder();
        builder.keep_alive(false);
        // An error concerns only this client.
        let _ = builder.serve_connection(io, service).await;
    }

    /// Writes a response without hyper, on a connection where no request was parsed, and closes the
    /// connection.
    async fn respond_and_close(&self, stream: &mut ClientStream, response: Response) {
        let (parts, body) = self.add_common_headers(response).into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap_or_default();

        let mut bytes = format!("HTTP/1.1 {}\r\n", parts.status).into_bytes();
        for (name, value) in &parts.headers {
            bytes.extend([name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"].concat());
        }
        bytes.extend(format!("content-length: {}\r\nconnection: close\r\n\r\n", body.len()).into_bytes());
        bytes.extend(body);

        let closing = async {
            stream.write_all(&bytes).await?;
            lingering_close(stream).await
        };
        // The connection is closed whether or not the client receives the response.
        let _ = timeout(CLOSE_TIMEOUT, closing).await;
    }
}

/// Returns hyper's settings for a client connection.
fn http1_builder() -> http1::Builder {
    let mut builder = http1::Builder::new();
    // A client that half-closes the connection still wants its response. Hyper's header timeout is
    // disabled, because it would need a timer for each request.
    builder.half_close(true).max_buf_size(HEAD_BYTES_MAX).header_read_timeout(None);
    builder
}

/// Returns whether the start of a request belongs to a renewal, a release or administration.
fn has_priority(head: &str) -> bool {
    let mut words = head.split([' ', '?', '\r']);
    let Some(method) = words.next() else { return false };
    let Some(target) = words.next() else { return false };
    let path = path::normalize(target, None);
    Route::ALL.iter().any(|route| route.priority(method).is_some() && route.matches(&path))
}

/// Returns the normalized path of a GET or HEAD request.
fn requested_path(head: &str) -> Option<Cow<'_, str>> {
    let target = head.strip_prefix("GET ").or_else(|| head.strip_prefix("HEAD "))?;
    Some(path::normalize(target.split([' ', '?', '\r']).next()?, None))
}

/// Half-closes a connection, then discards input until the client closes it too. Closing while the client
/// still sends would reset the connection, and the client might not see the response (RFC 9112 section 9.6).
async fn lingering_close(stream: &mut ClientStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut scratch = vec![0; 16 << 10];
    while stream.read(&mut scratch).await? > 0 {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn liveness_probes_are_recognised_in_all_forms() {
        for probe in [
            "GET /livez HTTP/1.1\r\n",
            "HEAD /healthz HTTP/1.0\r\n",
            "GET /livez?verbose HTTP/1.1\r\nhost: h",
            "GET //healthz/ HTTP/1.1\r\n",
        ] {
            assert!(matches!(requested_path(probe).as_deref(), Some("/livez" | "/healthz")), "{probe}");
        }
        for other in ["", "GET /", "GET /livezz HTTP/1.1", "POST /livez HTTP/1.1", "GET /a?/livez HTTP/1.1"] {
            assert!(!matches!(requested_path(other).as_deref(), Some("/livez" | "/healthz")), "{other}");
        }
    }
}
