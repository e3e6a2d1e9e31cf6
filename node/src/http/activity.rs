//! Tracks what a connection is doing, from the bytes transferred and the requests that begin and end, and whether the client
//! has hung up.
//!
//! Only the connection's own task writes here. The atomics are needed to satisfy the compiler, not because of other threads.

use super::answer_body::HeadOut;
use super::stream::{ClientStream, Way};
use crate::routes::Route;
use axum::body::Body;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;

/// What a connection is doing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Doing {
    /// It waits for a request, or for the client to read the last answer.
    Waiting = 0,
    /// It has received a part of a request's head.
    ReadingHead = 1,
    /// A request is being answered.
    Answering = 2,
}

/// What a connection is doing, and since when.
#[derive(Debug)]
pub(super) struct Activity {
    /// How the client reaches this node.
    pub(super) way: Way,
    opened: Instant,
    doing: AtomicU8,
    /// Milliseconds after `opened`.
    since_ms: AtomicU64,
    /// The target of the current request has a `#`.
    has_fragment: AtomicBool,
    /// For endless answers.
    head: Arc<HeadOut>,
    hang_up: HangUp,
    /// See [`Activity::may_be_sending`].
    may_be_sending: AtomicBool,
    /// The route of the current request, as its place in [`Route::ALL`].
    route: AtomicU8,
    /// What the handler of the current request has not read of its body.
    unread: Mutex<Option<Body>>,
}

impl Activity {
    /// A connection that begins to wait now.
    pub(super) fn new(way: Way) -> Activity {
        Activity {
            way,
            opened: Instant::now(),
            doing: AtomicU8::new(0),
            since_ms: AtomicU64::new(0),
            has_fragment: AtomicBool::new(false),
            head: Arc::default(),
            hang_up: HangUp::default(),
            may_be_sending: AtomicBool::new(false),
            route: AtomicU8::new(Route::Nothing as u8),
            unread: Mutex::default(),
        }
    }

    /// The route of the current request.
    pub(super) fn route(&self) -> Route {
        Route::ALL[usize::from(self.route.load(Ordering::Relaxed))]
    }

    /// The router has found it.
    pub(super) fn set_route(&self, route: Route) {
        self.route.store(route as u8, Ordering::Relaxed);
    }

    /// What the handler has not read of the request's body, if anything.
    pub(super) fn take_unread(&self) -> Option<Body> {
        self.unread.lock().unwrap_or_else(PoisonError::into_inner).take()
    }

    /// The handler is done with the request's body before its end.
    pub(super) fn leave_unread(&self, body: Body) {
        *self.unread.lock().unwrap_or_else(PoisonError::into_inner) = Some(body);
    }

    /// Whether the head of an endless answer has been sent.
    pub(super) fn head(&self) -> &Arc<HeadOut> {
        &self.head
    }

    /// Whether the client has hung up.
    pub(super) fn hang_up(&self) -> &HangUp {
        &self.hang_up
    }

    /// Whether the client may still be sending the body of a request that was refused.
    pub(super) fn may_be_sending(&self) -> bool {
        self.may_be_sending.load(Ordering::Relaxed)
    }

    /// A request with a body was refused.
    pub(super) fn note_refused_body(&self) {
        self.may_be_sending.store(true, Ordering::Relaxed);
    }

    /// Sets what it is doing from now on.
    pub(super) fn set(&self, doing: Doing) {
        self.doing.store(doing as u8, Ordering::Relaxed);
        if doing != Doing::Answering {
            self.since_ms.store(self.now_ms(), Ordering::Relaxed); // an answer has its own deadline
        }
        self.hang_up.0.store(0, Ordering::Relaxed); // each request asks for itself
    }

    /// What it is doing, and for how long, unless it is answering.
    pub(super) fn get(&self) -> (Doing, Duration) {
        let doing = match self.doing.load(Ordering::Relaxed) {
            0 => Doing::Waiting,
            1 => Doing::ReadingHead,
            _ => Doing::Answering,
        };
        let since_ms = self.now_ms().saturating_sub(self.since_ms.load(Ordering::Relaxed));
        (doing, Duration::from_millis(since_ms))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether the target of the current request has a `#`; reported once. The HTTP library silently drops everything from
    /// there on.
    pub(super) fn take_fragment(&self) -> bool {
        self.has_fragment.swap(false, Ordering::Relaxed)
    }

    fn received(&self, bytes: &[u8]) {
        if self.doing.load(Ordering::Relaxed) == Doing::Waiting as u8 {
            self.set(Doing::ReadingHead);
            self.has_fragment.store(begins_with_fragment(bytes), Ordering::Relaxed);
        }
    }

    fn sent(&self) {
        // A client that reads its answer slowly is not idle.
        if self.doing.load(Ordering::Relaxed) == Doing::Waiting as u8 {
            self.set(Doing::Waiting);
        }
    }
}

/// Whether these bytes begin a request whose target has a `#`. Not recognised if the request line arrives in pieces.
fn begins_with_fragment(bytes: &[u8]) -> bool {
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.contains(&b'#') && line.windows(8).any(|end| end == b" HTTP/1.")
}

/// Tells a request whether its client has hung up: closed the connection, or its side of it. Hyper reads nothing while it waits
/// for an answer, so the stream looks instead, but only for a request that wants to know.
#[derive(Default, Debug)]
pub(super) struct HangUp(AtomicU8);

const ASKED: u8 = 1;
const HUNG_UP: u8 = 2;

impl HangUp {
    /// Resolves when the client hangs up.
    pub(super) async fn comes(&self) {
        poll_fn(|_| match self.0.fetch_max(ASKED, Ordering::Relaxed) {
            HUNG_UP => Poll::Ready(()),
            _ => Poll::Pending, // the stream wakes the connection's task, and with it the request
        })
        .await;
    }

    /// Whether the client has hung up by now.
    pub(super) async fn has_come(&self) -> bool {
        self.0.fetch_max(ASKED, Ordering::Relaxed);
        // Between two turns of a task, the runtime learns what has arrived; in a turn, the stream looks after the request.
        for _ in 0..2 {
            yield_now().await;
        }
        self.0.load(Ordering::Relaxed) == HUNG_UP
    }
}

/// A stream that records in an [`Activity`] when bytes are transferred, and when the client hangs up.
#[derive(Debug)]
pub(super) struct Watched<'a> {
    stream: &'a mut ClientStream,
    activity: Arc<Activity>,
}

impl Watched<'_> {
    pub(super) fn new(stream: &mut ClientStream, activity: Arc<Activity>) -> Watched<'_> {
        Watched { stream, activity }
    }

    /// Looks whether the client has hung up, if the request wants to know.
    fn look_for_hang_up(&self, cx: &mut Context<'_>) {
        let HangUp(state) = &self.activity.hang_up;
        if state.load(Ordering::Relaxed) != ASKED {
            return;
        }
        if self.stream.poll_hang_up(cx) == Poll::Ready(true) {
            state.store(HUNG_UP, Ordering::Relaxed);
            cx.waker().wake_by_ref(); // the request has had its turn
        }
    }

    fn noted(&self, wrote: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(wrote, Poll::Ready(Ok(bytes)) if bytes > 0) {
            self.activity.sent();
        }
        wrote
    }
}

impl AsyncRead for Watched<'_> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut *self.stream).poll_read(cx, buffer);
        if buffer.filled().len() > before {
            self.activity.received(&buffer.filled()[before..]);
        }
        read
    }
}

impl AsyncWrite for Watched<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut *self.stream).poll_write(cx, bytes);
        self.noted(wrote)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut *self.stream).poll_write_vectored(cx, slices);
        self.noted(wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut *self.stream).poll_flush(cx);
        if matches!(flushed, Poll::Ready(Ok(()))) {
            self.activity.head.flushed();
        }
        self.look_for_hang_up(cx);
        flushed
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_begin_a_request_only_while_waiting() {
        let activity = Activity::new(Way::default());
        activity.sent();
        assert_eq!(activity.get().0, Doing::Waiting);
        activity.received(b"GET /a#b HTTP/1.1\r\n");
        assert_eq!(activity.get().0, Doing::ReadingHead);
        assert!(activity.take_fragment());
        activity.set(Doing::Answering);
        activity.received(b"{\"value\": 1}");
        activity.sent();
        assert_eq!(activity.get().0, Doing::Answering);
        activity.set(Doing::Waiting);
        assert_eq!(activity.get().0, Doing::Waiting);
        activity.received(b"GET /a HTTP/1.1\r\nreferer: /a#b\r\n");
        assert!(!activity.take_fragment());
    }
}
