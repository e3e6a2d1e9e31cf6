//! Tracks the phase of an HTTP connection, and whether its client has disconnected.
//!
//! Only the connection's own task writes this state. The fields are atomic only because request extensions
//! must be `Sync`.

use crate::relay::HeadState;
use balsa_service::{ClientStream, ConnectionInfo, Disconnect};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::yield_now;

const UNMONITORED: u8 = 0;
const MONITORED: u8 = 1;
const DISCONNECTED: u8 = 2;

/// The phase of an HTTP connection: idle, reading request headers, or responding.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// The connection is waiting for a request, or for the client to read the last response.
    Idle = 0,
    /// Part of a request's headers has arrived.
    ReadingHead = 1,
    /// A request is being handled.
    Responding = 2,
}

/// The state of an HTTP connection. Each request on the connection carries it as an extension.
#[derive(Debug)]
pub(crate) struct Activity {
    /// The connection's address and TLS properties.
    pub(crate) connection: ConnectionInfo,
    opened: Instant,
    phase: AtomicU8,
    /// When the timer of the connection's current phase started, in milliseconds after the connection was
    /// opened.
    since_ms: AtomicU64,
    /// Whether the URL of the current request contains a `#`.
    has_fragment: AtomicBool,
    /// Whether the headers of a watch response have been sent, so that the relay (which streams the body
    /// without hyper) can take over the connection.
    head: Arc<HeadState>,
    /// Whether a request is waiting for the client to disconnect, and whether the client has done so:
    /// [`UNMONITORED`], [`MONITORED`] or [`DISCONNECTED`].
    disconnect: AtomicU8,
    /// Whether the client may still be sending the body of a rejected request.
    may_be_sending: AtomicBool,
}

impl Activity {
    /// Creates the state of a connection that is idle from now on.
    pub(crate) fn new(connection: ConnectionInfo) -> Activity {
        Activity {
            connection,
            opened: Instant::now(),
            phase: AtomicU8::new(0),
            since_ms: AtomicU64::new(0),
            has_fragment: AtomicBool::new(false),
            head: Arc::default(),
            disconnect: AtomicU8::new(UNMONITORED),
            may_be_sending: AtomicBool::new(false),
        }
    }

    /// Returns the shared flag that records whether a watch response's headers have been sent.
    pub(crate) fn response_head(&self) -> &Arc<HeadState> {
        &self.head
    }

    /// Returns whether the client may still be sending the body of a rejected request.
    pub(crate) fn may_be_sending(&self) -> bool {
        self.may_be_sending.load(Ordering::Relaxed)
    }

    /// Records that a request with a body was rejected.
    pub(crate) fn note_rejected_body(&self) {
        self.may_be_sending.store(true, Ordering::Relaxed);
    }

    /// Moves the connection to `phase`.
    pub(crate) fn set(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
        if phase != Phase::Responding {
            // No timer runs while the connection is responding, because each request has its own deadline.
            self.since_ms.store(self.now_ms(), Ordering::Relaxed);
        }
        self.disconnect.store(UNMONITORED, Ordering::Relaxed);
    }

    /// Returns the connection's phase and how long it has lasted. The duration is meaningless while
    /// responding.
    pub(crate) fn get(&self) -> (Phase, Duration) {
        let phase = match self.phase.load(Ordering::Relaxed) {
            0 => Phase::Idle,
            1 => Phase::ReadingHead,
            _ => Phase::Responding,
        };
        let since_ms = self.now_ms().saturating_sub(self.since_ms.load(Ordering::Relaxed));
        (phase, Duration::from_millis(since_ms))
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Returns whether the URL of the current request contains a `#`, and clears the flag. Hyper silently
    /// drops the `#` and the rest of the URL.
    pub(crate) fn take_fragment(&self) -> bool {
        self.has_fragment.swap(false, Ordering::Relaxed)
    }

    fn received(&self, bytes: &[u8]) {
        if self.phase.load(Ordering::Relaxed) == Phase::Idle as u8 {
            self.set(Phase::ReadingHead);
            self.has_fragment.store(begins_with_fragment(bytes), Ordering::Relaxed);
        }
    }

    fn sent(&self) {
        // A client that reads its response slowly is not idle.
        if self.phase.load(Ordering::Relaxed) == Phase::Idle as u8 {
            self.set(Phase::Idle);
        }
    }
}

/// Returns whether these bytes begin a request whose URL contains a `#`. The `#` is missed if the request
/// line arrives in pieces.
fn begins_with_fragment(bytes: &[u8]) -> bool {
    let line = bytes.split(|byte| *byte == b'\n').next().unwrap_or_default();
    line.contains(&b'#') && line.windows(8).any(|end| end == b" HTTP/1.")
}

/// Hyper reads nothing from the connection while a handler runs, so [`TrackedStream`] checks for a client
/// disconnect instead, but only while a request is waiting for a disconnect.
impl Disconnect for Activity {
    async fn disconnected(&self) {
        poll_fn(|_| match self.disconnect.fetch_max(MONITORED, Ordering::Relaxed) {
            DISCONNECTED => Poll::Ready(()),
            // No waker is needed: on a disconnect, the stream wakes the connection's task, which polls the
            // request.
            _ => Poll::Pending,
        })
        .await;
    }

    async fn is_disconnected(&self) -> bool {
        self.disconnect.fetch_max(MONITORED, Ordering::Relaxed);
        // Yield twice so that a disconnect is noticed: the runtime checks for I/O only between two polls of a
        // task, and within a poll the stream is polled after the request.
        for _ in 0..2 {
            yield_now().await;
        }
        self.disconnect.load(Ordering::Relaxed) == DISCONNECTED
    }
}

/// A client stream that records reads, writes and disconnects in an [`Activity`].
#[derive(Debug)]
pub(crate) struct TrackedStream<'a> {
    stream: &'a mut ClientStream,
    activity: Arc<Activity>,
}

impl TrackedStream<'_> {
    pub(crate) fn new(stream: &mut ClientStream, activity: Arc<Activity>) -> TrackedStream<'_> {
        TrackedStream { stream, activity }
    }

    /// Checks whether the client has disconnected, if the current request is waiting for a disconnect.
    fn check_disconnect(&self, cx: &mut Context<'_>) {
        let state = &self.activity.disconnect;
        if state.load(Ordering::Relaxed) != MONITORED {
            return;
        }
        if self.stream.poll_disconnect(cx) == Poll::Ready(true) {
            state.store(DISCONNECTED, Ordering::Relaxed);
            // The request was already polled, so wake the task again to let it see the disconnect.
            cx.waker().wake_by_ref();
        }
    }

    fn record_write(&self, wrote: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if matches!(wrote, Poll::Ready(Ok(bytes)) if bytes > 0) {
            self.activity.sent();
        }
        wrote
    }
}

impl AsyncRead for TrackedStream<'_> {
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

impl AsyncWrite for TrackedStream<'_> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut *self.stream).poll_write(cx, bytes);
        self.record_write(wrote)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let wrote = Pin::new(&mut *self.stream).poll_write_vectored(cx, slices);
        self.record_write(wrote)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut *self.stream).poll_flush(cx);
        if matches!(flushed, Poll::Ready(Ok(()))) {
            self.activity.head.flushed();
        }
        self.check_disconnect(cx);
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
        let activity = Activity::new(ConnectionInfo::default());
        activity.sent();
        assert_eq!(activity.get().0, Phase::Idle);
        activity.received(b"GET /a#b HTTP/1.1\r\n");
        assert_eq!(activity.get().0, Phase::ReadingHead);
        assert!(activity.take_fragment());
        activity.set(Phase::Responding);
        activity.received(b"{\"value\": 1}");
        activity.sent();
        assert_eq!(activity.get().0, Phase::Responding);
        activity.set(Phase::Idle);
        assert_eq!(activity.get().0, Phase::Idle);
        activity.received(b"GET /a HTTP/1.1\r\nreferer: /a#b\r\n");
        assert!(!activity.take_fragment());
    }
}
