//! Connections: how many, for how long, and how they end.
//!
//! Hyper speaks HTTP, and this module limits it. Each connection is a task. What it is doing (waiting for a request, reading
//! a head, answering) is recorded as bytes are transferred, and checked from time to time, so that requests need no timers.
//!
//! Invariants:
//! - At most `connections` are open. Any further connection gets a 503 (except for `/livez`, which is answered) and is
//!   closed, instead of waiting in the backlog.
//! - A connection without a request is closed after `idle_timeout`, and a head that does not end gets a 408.
//! - After `shutdown`, each answer closes its connection. After `leave_time`, no new requests are accepted, and those in
//!   flight have `drain_timeout` to finish.

use super::activity::{Activity, Doing, Watched};
use super::answer::Answer;
use super::answer_body::{AnswerBody, Pieces};
use super::health;
use super::problem::Failure;
use super::relay;
use super::route;
use super::router::Api;
use super::sse;
use super::state::{ApiState, Shared};
use super::stream::ClientStream;
use super::watch;
use crate::metrics::Rejected;
use balsa_tls::{Protocols, Socket};
use bytes::Bytes;
use hyper::body::{Body, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::TokioIo;
use std::borrow::Cow;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch as latest};
use tokio::time::{Instant, sleep_until, timeout};

/// The largest head of a request, in bytes: enough for the longest key, percent-encoded, and many headers.
const HEAD_BYTES_MAX: usize = 128 * 1024;

/// The most excess connections that get a 503 at the same time; others are closed without an answer. Fewer if few files may
/// be open.
const REFUSALS_MAX: usize = 512;

/// How long to wait for the first bytes of an excess connection, to find out whether it is a liveness probe.
const ASKING_TIME: Duration = Duration::from_millis(250);

/// How much of the head of an excess connection's request is looked at, in bytes.
const HEAD_LOOK_BYTES: usize = 1024;

/// Open files reserved for the log, the store, peers, and refused connections.
const OTHER_FILES: usize = 1_024;

/// How long the last answer on a connection may take.
const FAREWELL_TIME: Duration = Duration::from_secs(1);

/// How long to wait before accepting again if the system has no files or memory for another connection.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Limits on connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// The most open connections; any further one gets a 503 and is closed.
    pub connections: usize,
    /// The time limit from a request's first byte to the end of its head. It is enforced after up to 1.5 times as long.
    pub head_timeout: Duration,
    /// How long a connection may stay open without a request.
    pub idle_timeout: Duration,
    /// How long a stopping node still accepts requests, with answers that close their connections. This way clients lose
    /// nothing. If an idle connection is closed while a client sends a request, the client cannot know whether it was
    /// processed.
    pub leave_time: Duration,
    /// How long after that requests in flight may take to finish.
    pub drain_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits {
            connections: 16_384,
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(120),
            leave_time: Duration::from_millis(250),
            drain_timeout: Duration::from_secs(6),
        }
    }
}

/// Spawns the task of a connection.
pub type Spawn = Box<dyn Fn(Pin<Box<dyn Future<Output = ()> + Send>>) + Send + Sync>;

/// What the server tells its connections.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Continue.
    Serving,
    /// Finish the request in flight, and begin no other.
    Draining,
    /// End now.
    Closing,
}

/// Serves the API on `listener` until `shutdown` is ready and requests in flight are done.
pub async fn serve(
    listener: TcpListener,
    state: ApiState,
    limits: ConnectionLimits,
    spawn: Spawn,
    shutdown: impl Future<Output = ()>,
) -> io::Result<()> {
    let places_max = u32::try_from(limits.connections).unwrap_or(u32::MAX).min(1 << 24);
    let (stage, stage_seen) = latest::channel(Stage::Serving);
    let reception = Reception {
        listener,
        api: Api::new(Arc::clone(&state.0)),
        shared: state.0,
        limits: Arc::new(limits),
        spawn,
        stage: stage_seen,
        places: Arc::new(Semaphore::new(places_max as usize)),
        refusals: Arc::new(Semaphore::new((places_max as usize / 4).clamp(16, REFUSALS_MAX))),
    };
    tokio::select! {
        () = shutdown => {}
        never = reception.accept() => match never {},
    }
    reception.shared.is_leaving.store(true, Ordering::Relaxed);
    reception.shared.hub.close();
    reception.shared.hub.published().replaced(); // wakes requests that wait for a lock
    let _ = timeout(reception.limits.leave_time, reception.accept()).await;

    let Reception { listener, limits, places, .. } = reception;
    drop(listener);
    stage.send_replace(Stage::Draining);
    if timeout(limits.drain_timeout, places.acquire_many(places_max)).await.is_err() {
        let left = places_max as usize - places.available_permits();
        tracing::warn!(connections = left, "some requests did not finish in time; closing their connections");
        stage.send_replace(Stage::Closing);
        // The tasks end the next time they are polled.
        let _ = timeout(FAREWELL_TIME, places.acquire_many(places_max)).await;
    }
    Ok(())
}

/// Accepts connections.
struct Reception {
    listener: TcpListener,
    shared: Arc<Shared>,
    api: Api,
    limits: Arc<ConnectionLimits>,
    spawn: Spawn,
    stage: latest::Receiver<Stage>,
    /// One permit for each connection.
    places: Arc<Semaphore>,
    /// One permit for each excess connection that gets an answer.
    refusals: Arc<Semaphore>,
}

impl Reception {
    /// Starts a task for each connection, or refuses it, until dropped.
    async fn accept(&self) -> Infallible {
        loop {
            let stream = match self.listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) if is_of_the_connection(&error) => continue,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a client's connection");
                    self.shared.metrics.reject(Rejected::Connections);
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let Ok(place) = Arc::clone(&self.places).try_acquire_owned() else {
                self.shared.metrics.reject(Rejected::Connections);
                if let Ok(permit) = Arc::clone(&self.refusals).try_acquire_owned() {
                    (self.spawn)(Box::pin(refuse(stream, Arc::clone(&self.shared), permit)));
                }
                continue;
            };
            let connection = Connection {
                stream: ClientStream::Plain(Socket(stream)),
                limits: Arc::clone(&self.limits),
                stage: self.stage.clone(),
                shared: Arc::clone(&self.shared),
                api: self.api.clone(),
                _place: place,
            };
            (self.spawn)(Box::pin(connection.run()));
        }
    }
}

/// A client's connection.
struct Connection {
    stream: ClientStream,
    limits: Arc<ConnectionLimits>,
    stage: latest::Receiver<Stage>,
    shared: Arc<Shared>,
    api: Api,
    _place: OwnedSemaphorePermit,
}

/// Why the task of a connection has woken.
enum Look {
    /// The connection has ended, for whatever reason.
    Ended,
    /// The head of an endless answer has been sent.
    HeadOut,
    /// It is time to check the timeouts.
    Time,
    /// The server has changed its stage.
    Stage,
}

impl Connection {
    async fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        shared.metrics.connections.inc();
        if let Some(first) = self.waits_for_first_byte().await
            && let Some(mut opened) = self.opened(first).await
        {
            // Boxed separately, so that connections that never send anything need little memory, as do those with endless
            // answers.
            let endless = Box::pin(opened.speak()).await;
            if let Some((pieces, is_chunked)) = endless {
                opened.relay(pieces, is_chunked).await;
            }
        }
        shared.metrics.connections.dec();
    }

    /// The client's first byte; `None` if the connection is idle for too long, or the server stops.
    async fn waits_for_first_byte(&mut self) -> Option<u8> {
        let mut first = [0];
        tokio::select! {
            biased;
            peeked = self.stream.tcp().peek(&mut first) => matches!(peeked, Ok(1)).then_some(first[0]),
            () = tokio::time::sleep(self.limits.idle_timeout) => None,
            _ = self.stage.changed() => None,
        }
    }

    /// The connection on which requests come, after this first byte; `None`: the client's TLS failed.
    async fn opened(mut self, first: u8) -> Option<Connection> {
        let (tls, limit) = (self.shared.tls.as_ref(), self.limits.head_timeout);
        let opening = self.stream.opened(first, tls, Protocols::Http1, limit);
        self.stream = Box::pin(opening).await?;
        Some(self)
    }

    /// Sends an endless answer until it ends after all, or the server closes the connection.
    async fn relay(&mut self, pieces: Pieces, is_chunked: bool) {
        let patience = self.limits.idle_timeout;
        let (stream, stage) = (&mut self.stream, &mut self.stage);
        tokio::select! {
            () = relay::send(stream, pieces, is_chunked, patience) => {}
            _ = stage.wait_for(|stage| *stage == Stage::Closing) => {}
        }
    }

    /// Answers requests. Once the head of an endless answer has been sent, returns its pieces.
    async fn speak(&mut self) -> Option<(Pieces, bool)> {
        // Answers are written at once, so waiting to fill a packet would only delay them. Failure is harmless.
        let _ = self.stream.tcp().set_nodelay(true);
        let activity = Arc::new(Activity::new(self.stream.way()));
        let io = TokioIo::new(Watched::new(&mut self.stream, Arc::clone(&activity)));
        let api = &self.api;
        let endless = Mutex::new(None);
        let service = service_fn(|request: Request<Incoming>| {
            activity.set(Doing::Answering);
            let is_chunked = request.version() != Version::HTTP_10;
            let has_body = !request.body().is_end_stream();
            let (activity, endless) = (&activity, &endless);
            // Boxed, because hyper keeps the space for it while the connection is idle.
            let answering = Box::pin(api.answer(request, activity));
            async move {
                let mut response = answering.await;
                if has_body && response.status().as_u16() >= 400 {
                    activity.note_refused_body();
                }
                if let Some(pieces) = relay::take(&mut response, activity.head()) {
                    *endless.lock().unwrap_or_else(PoisonError::into_inner) = Some((pieces, is_chunked));
                }
                activity.set(Doing::Waiting);
                Ok::<_, Infallible>(response)
            }
        });
        let mut http = http1::Builder::new();
        // A client that closes its sending side still wants its answer. Hyper's own timeout would need a timer for each
        // request.
        http.half_close(true).max_buf_size(HEAD_BYTES_MAX).header_read_timeout(None);
        let mut talk = http.serve_connection(io, service);

        // The server may have begun to stop before the first byte arrived.
        self.stage.mark_changed();
        let every = self.limits.head_timeout.min(self.limits.idle_timeout) / 2;
        let mut next = pin!(sleep_until(Instant::now() + every));
        let mut told = false;
        loop {
            let look = tokio::select! {
                biased;
                _ = &mut talk => Look::Ended,
                () = poll_fn(|_| if activity.head().is_out() { Poll::Ready(()) } else { Poll::Pending }) => Look::HeadOut,
                () = &mut next => Look::Time,
                changed = self.stage.changed() => if changed.is_ok() { Look::Stage } else { Look::Ended },
            };
            match look {
                Look::Ended => {
                    drop(talk);
                    if activity.may_be_sending() {
                        let _ = timeout(FAREWELL_TIME, see_off(&mut self.stream)).await;
                    }
                    return None;
                }
                Look::HeadOut => {
                    drop(talk);
                    return endless.into_inner().unwrap_or_else(PoisonError::into_inner);
                }
                Look::Stage => match *self.stage.borrow_and_update() {
                    Stage::Serving => {}
                    Stage::Draining => std::pin::Pin::new(&mut talk).graceful_shutdown(),
                    Stage::Closing => return None,
                },
                Look::Time => {
                    let (doing, since) = activity.get();
                    match doing {
                        Doing::Answering => {}
                        Doing::Waiting if since < self.limits.idle_timeout => {}
                        Doing::Waiting if told => return None,
                        Doing::Waiting => {
                            told = true;
                            std::pin::Pin::new(&mut talk).graceful_shutdown();
                        }
                        Doing::ReadingHead if since < self.limits.head_timeout => {}
                        Doing::ReadingHead => {
                            drop(talk);
                            self.shared.metrics.reject(Rejected::Timeout);
                            farewell(&mut self.stream, &self.shared, Failure::Head.answer(true)).await;
                            return None;
                        }
                    }
                    next.as_mut().reset(Instant::now() + every);
                }
            }
        }
    }
}

/// Answers an excess connection with a 503, or with the right answer if it is a liveness probe. Otherwise a busy node would
/// be restarted, and its clients would overload the next one.
async fn refuse(stream: TcpStream, shared: Arc<Shared>, _permit: OwnedSemaphorePermit) {
    let mut head = [0; HEAD_LOOK_BYTES];
    let head = match timeout(ASKING_TIME, stream.peek(&mut head)).await {
        Ok(Ok(length)) => String::from_utf8_lossy(&head[..length]).into_owned(),
        _ => String::new(),
    };
    let answer = match asked(&head).as_deref() {
        Some("/livez" | "/healthz") => health::alive(&shared),
        Some("/v1/watch") if head.to_ascii_lowercase().contains(sse::CONTENT_TYPE) => {
            Ok(watch::come_again(&Failure::TooManyConnections.to_string()))
        }
        _ => Err(Failure::TooManyConnections),
    };
    let mut answer = answer.unwrap_or_else(|failure| failure.answer(true));
    if head.starts_with("HEAD ") {
        answer.body = AnswerBody::Whole(Bytes::new());
    }
    farewell(&mut ClientStream::Plain(Socket(stream)), &shared, answer).await;
}

/// What a head asks to read.
fn asked(head: &str) -> Option<Cow<'_, str>> {
    let target = head.strip_prefix("GET ").or_else(|| head.strip_prefix("HEAD "))?;
    Some(route::plain_path(target.split([' ', '?', '\r']).next()?, None))
}

/// Writes the last answer on a connection, and ends it.
async fn farewell(stream: &mut ClientStream, shared: &Shared, answer: Answer) {
    let bytes = shared.with_status(|status, revision| answer.into_farewell(status, revision));
    let talking = async {
        stream.write_all(&bytes).await?;
        see_off(stream).await
    };
    // It does not matter whether the client receives it.
    let _ = timeout(FAREWELL_TIME, talking).await;
}

/// Ends a connection on this side, then reads and discards input until the client has ended it, too: if it were closed while the
/// client sends, the client might see a broken connection instead of the answer.
async fn see_off(stream: &mut ClientStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut scratch = vec![0; 16 << 10];
    while stream.read(&mut scratch).await? > 0 {}
    Ok(())
}

/// Whether accepting failed only for this connection. Other errors mean that the system has run out of a resource.
pub(crate) fn is_of_the_connection(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Raises the limit of open files as far as allowed, and lowers the number of connections to what it permits. Some files are
/// reserved, because log, store and peers need them, and a node that cannot open a file ends.
pub fn within_open_files(limits: ConnectionLimits) -> ConnectionLimits {
    let files = balsa_background::raise_open_files_limit();
    let Some(files) = files.and_then(|files| usize::try_from(files).ok()) else { return limits };
    let connections = limits.connections.min(connections_among(files));
    if connections < limits.connections {
        tracing::warn!(
            open_files_limit = files,
            connections_max = connections,
            "connections_max is reduced, because the hard limit of open files is too low; raise it (ulimit -Hn)"
        );
    }
    ConnectionLimits { connections, ..limits }
}

/// How many connections are possible with a limit of `files` open files.
fn connections_among(files: usize) -> usize {
    files - OTHER_FILES.min(files / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_everything_else() {
        let found = [256, 1_024, 4_096, 524_288].map(connections_among);
        assert_eq!(found, [128, 512, 3_072, 523_264]);
    }

    #[test]
    fn liveness_probes_are_recognised_however_they_ask() {
        for probe in [
            "GET /livez HTTP/1.1\r\n",
            "HEAD /healthz HTTP/1.0\r\n",
            "GET /livez?verbose HTTP/1.1\r\nhost: h",
            "GET //healthz/ HTTP/1.1\r\n",
        ] {
            assert!(matches!(asked(probe).as_deref(), Some("/livez" | "/healthz")), "{probe}");
        }
        for other in ["", "GET /", "GET /livezz HTTP/1.1", "POST /livez HTTP/1.1", "GET /a?/livez HTTP/1.1"] {
            assert!(!matches!(asked(other).as_deref(), Some("/livez" | "/healthz")), "{other}");
        }
    }
}
