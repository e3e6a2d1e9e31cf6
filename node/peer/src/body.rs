//! The two streaming HTTP bodies of a peer stream: the request body carries the frames from a send queue
//! ([`Lane`]), and the response body carries keepalives.

use super::frame::FrameBatch;
use super::lane::Lane;
use bytes::Bytes;
use hyper::body::{Body, Frame};
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

/// The target size of one write to the connection. A larger frame is still written whole.
const WRITE_BYTES: usize = 256 << 10;

fn keepalive_interval(period: Duration) -> Interval {
    let mut interval = interval_at(Instant::now() + period, period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// The request body of an outbound stream. It sends nothing until the receiver has accepted the stream,
/// because unread data could cause a TCP reset that discards the receiver's rejection. Once accepted, it
/// sends the queued frames in batches, and keepalives when idle.
pub(super) struct LaneBody {
    lane: Arc<Lane>,
    keepalive: Interval,
    /// Whether no frames have been sent since the keepalive timer last fired.
    idle: bool,
}

impl LaneBody {
    pub(super) fn new(lane: Arc<Lane>, keepalive: Duration) -> LaneBody {
        LaneBody { lane, keepalive: keepalive_interval(keepalive), idle: true }
    }
}

impl Body for LaneBody {
    type Data = FrameBatch;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<FrameBatch>, Infallible>>> {
        if let Poll::Ready(frames) = self.lane.poll_take(cx, WRITE_BYTES) {
            self.idle = false;
            let batch = FrameBatch::new(self.lane.kind, frames);
            return Poll::Ready(Some(Ok(Frame::data(batch))));
        }

        // Send a keepalive only after a whole interval without frames. Otherwise, poll the timer again, so
        // that it wakes this task at its next tick.
        loop {
            ready!(self.keepalive.poll_tick(cx));
            let was_idle = std::mem::replace(&mut self.idle, true);
            if was_idle && self.lane.is_open() {
                return Poll::Ready(Some(Ok(Frame::data(FrameBatch::keepalive()))));
            }
        }
    }
}

/// The HTTP response body that the receiver of a peer stream sends back: one keepalive byte per keepalive
/// interval, until the stream ends.
pub(super) struct KeepaliveBody {
    keepalive: Interval,
}

impl KeepaliveBody {
    pub(super) fn new(keepalive: Duration) -> KeepaliveBody {
        KeepaliveBody { keepalive: keepalive_interval(keepalive) }
    }
}

impl Body for KeepaliveBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        ready!(self.keepalive.poll_tick(cx));
        Poll::Ready(Some(Ok(Frame::data(Bytes::from_static(b".")))))
    }
}
