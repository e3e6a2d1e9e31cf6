//! A lane: the bounded queue between the senders to one peer and the connection to that peer.
//!
//! Forwarded writes and their responses wait in a second, lower-priority queue. They can be large and
//! numerous, and must not delay heartbeats or use up their queue space.
//!
//! Invariants:
//! - Frames are queued only while the lane is open. Closing it drops and counts the queued frames.
//! - The queues hold at most `bytes_max` and `request_bytes_max` bytes, except that an empty message queue
//!   accepts one larger frame.
//! - Frames leave each queue in FIFO order.
//! - Every batch includes at least one queued request, so messages cannot starve requests.

use super::LaneKind;
use super::stats::{LaneStats, RejectionCounters};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, Waker};
use tokio::sync::Notify;

/// The overhead charged for each queued frame, in bytes, so that the number of empty frames is bounded too.
const FRAME_COST_BYTES: usize = 48;

#[derive(Debug)]
pub(super) struct Lane {
    pub(super) kind: LaneKind,
    bytes_max: usize,
    request_bytes_max: usize,
    frame_bytes_max: usize,
    // A blocking mutex suffices: it is held briefly, and never across an await.
    queue: Mutex<Queue>,
    /// Wakes the senders that wait for queue space, when frames leave the queue or the lane closes.
    space_freed: Notify,
    pub(super) counters: LaneCounters,
    /// Whether the most recent connection used TLS.
    is_encrypted: AtomicBool,
}

#[derive(Debug, Default)]
struct Queue {
    open: bool,
    /// A count of the streams opened so far, which keeps a frame that was waiting for queue space from being
    /// sent on a later stream.
    generation: u64,
    frames: FrameQueue,
    requests: FrameQueue,
    /// The waker of the connection's task, while that task is waiting for frames.
    writer: Option<Waker>,
}

/// A FIFO queue of frames that tracks their total size.
#[derive(Debug, Default)]
struct FrameQueue {
    frames: VecDeque<Bytes>,
    cost_bytes: usize,
}

#[derive(Debug, Default)]
pub(super) struct LaneCounters {
    sent_frames: AtomicU64,
    sent_bytes: AtomicU64,
    dropped_frames: AtomicU64,
    connects: AtomicU64,
    pub(super) failed_dials: AtomicU64,
    pub(super) rejected: RejectionCounters,
}

/// The reason why a peer's send queue (lane) did not accept frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Rejected {
    NotConnected,
    Full,
    TooLarge,
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + FRAME_COST_BYTES
}

/// Wakes the connection's task. Unlocks the queue first, because that task locks it immediately.
fn wake_writer(mut queue: MutexGuard<'_, Queue>) {
    let writer = queue.writer.take();
    drop(queue);
    if let Some(writer) = writer {
        writer.wake();
    }
}

impl Lane {
    pub(super) fn new(
        kind: LaneKind,
        bytes_max: usize,
        request_bytes_max: usize,
        frame_bytes_max: usize,
    ) -> Lane {
        Lane {
            kind,
            bytes_max,
            request_bytes_max,
            frame_bytes_max,
            queue: Mutex::default(),
            space_freed: Notify::new(),
            counters: LaneCounters::default(),
            is_encrypted: AtomicBool::new(false),
        }
    }

    /// Queues either all of the given frames for sending to the peer, or none of them. Never blocks.
    pub(super) fn push(&self, frames: Vec<Bytes>) -> Result<(), Rejected> {
        let count = frames.len();
        self.offer(frames, None).map_err(|(rejected, _)| {
            self.count_dropped(count);
            rejected
        })
    }

    /// Queues forwarded requests in order until the queue is full, and returns how many were consumed. An
    /// oversized frame is dropped but counts as consumed, because retrying it cannot succeed. Never blocks.
    pub(super) fn push_requests(&self, frames: Vec<Bytes>) -> usize {
        let count = frames.len();
        let mut consumed = 0;
        let mut too_large = 0;

        let mut queue = self.lock();
        if queue.open {
            for frame in frames {
                if frame.len() > self.frame_bytes_max {
                    too_large += 1;
                } else if queue.requests.cost_bytes + cost(&frame) > self.request_bytes_max {
                    break;
                } else {
                    queue.requests.push(frame);
                }
                consumed += 1;
            }
        }
        wake_writer(queue);

        self.count_dropped(count - consumed + too_large);
        consumed
    }

    /// Queues a frame for sending to the peer, waiting while the queue is full. Fails if the current stream
    /// to the peer closes first.
    pub(super) async fn push_waiting(&self, frame: Bytes) -> Result<(), Rejected> {
        let generation = self.lock().generation;
        let mut frames = vec![frame];
        loop {
            // Register for the free-space notification before checking the queue, to avoid a lost wakeup.
            let mut space_freed = std::pin::pin!(self.space_freed.notified());
            space_freed.as_mut().enable();

            match self.offer(frames, Some(generation)) {
                Ok(()) => return Ok(()),
                Err((Rejected::Full, given_back)) => frames = given_back,
                Err((rejected, _)) => {
                    self.count_dropped(1);
                    return Err(rejected);
                }
            }
            space_freed.await;
        }
    }

    /// Queues all of the frames, or returns them with the reason why not. If `generation` is given, only that
    /// stream may carry them.
    fn offer(&self, frames: Vec<Bytes>, generation: Option<u64>) -> Result<(), (Rejected, Vec<Bytes>)> {
        let added: usize = frames.iter().map(cost).sum();
        let mut queue = self.lock();

        let is_other_stream = generation.is_some_and(|generation| generation != queue.generation);
        if !queue.open || is_other_stream {
            return Err((Rejected::NotConnected, frames));
        }
        if frames.iter().any(|frame| frame.len() > self.frame_bytes_max) {
            return Err((Rejected::TooLarge, frames));
        }

        // An empty queue accepts any single frame, because its overhead could otherwise keep the largest
        // frame out forever.
        let is_alone = queue.frames.frames.is_empty() && frames.len() == 1;
        if queue.frames.cost_bytes + added > self.bytes_max && !is_alone {
            return Err((Rejected::Full, frames));
        }

        for frame in frames {
            queue.frames.push(frame);
        }
        wake_writer(queue);
        Ok(())
    }

    fn count_dropped(&self, frames: usize) {
        self.counters.dropped_frames.fetch_add(frames as u64, Relaxed);
    }

    /// Opens the send queue (lane) for frames, after the receiver has accepted the stream.
    pub(super) fn open(&self) {
        self.counters.connects.fetch_add(1, Relaxed);
        let mut queue = self.lock();
        queue.open = true;
        queue.generation += 1;
    }

    /// Closes the send queue (lane), and drops the queued frames. Returns whether the lane was open.
    pub(super) fn close(&self) -> bool {
        // Take the frames out, so that they are freed after the lock is released.
        let mut queue = self.lock();
        queue.writer = None;
        let messages = std::mem::take(&mut queue.frames);
        let requests = std::mem::take(&mut queue.requests);
        let was_open = std::mem::take(&mut queue.open);
        drop(queue);

        self.count_dropped(messages.frames.len() + requests.frames.len());
        self.space_freed.notify_waiters();
        was_open
    }

    /// Dequeues about `bytes_max` bytes of frames, and at least one frame. Returns `Pending` while no frames
    /// are queued.
    pub(super) fn poll_take(&self, cx: &mut Context<'_>, bytes_max: usize) -> Poll<VecDeque<Bytes>> {
        let taken = {
            let mut queue = self.lock();
            if queue.frames.frames.is_empty() && queue.requests.frames.is_empty() {
                let is_registered = queue.writer.as_ref().is_some_and(|writer| writer.will_wake(cx.waker()));
                if !is_registered {
                    queue.writer = Some(cx.waker().clone());
                }
                return Poll::Pending;
            }
            queue.take(bytes_max)
        };

        let bytes: usize = taken.iter().map(Bytes::len).sum();
        self.counters.sent_frames.fetch_add(taken.len() as u64, Relaxed);
        self.counters.sent_bytes.fetch_add(bytes as u64, Relaxed);
        self.space_freed.notify_waiters();
        Poll::Ready(taken)
    }

    pub(super) fn is_open(&self) -> bool {
        self.lock().open
    }

    pub(super) fn set_encrypted(&self, is_encrypted: bool) {
        self.is_encrypted.store(is_encrypted, Relaxed);
    }

    pub(super) fn stats(&self) -> LaneStats {
        let (connected, queue_bytes) = {
            let queue = self.lock();
            (queue.open, queue.frames.cost_bytes + queue.requests.cost_bytes)
        };

        let counters = &self.counters;
        LaneStats {
            connected,
            encrypted: self.is_encrypted.load(Relaxed),
            queue_bytes,
            sent_frames: counters.sent_frames.load(Relaxed),
            sent_bytes: counters.sent_bytes.load(Relaxed),
            dropped_frames: counters.dropped_frames.load(Relaxed),
            connects: counters.connects.load(Relaxed),
            failed_dials: counters.failed_dials.load(Relaxed),
            rejected: counters.rejected.snapshot(),
            // The hub fills these in from the receiving side.
            received_frames: 0,
            received_bytes: 0,
        }
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}

impl Queue {
    /// Dequeues about `bytes_max` bytes of frames. The message queue and the request queue each contribute at
    /// least one frame, unless empty.
    fn take(&mut self, bytes_max: usize) -> VecDeque<Bytes> {
        // Messages go first, and requests get the space that remains.
        let bytes_before = self.frames.cost_bytes;
        let mut taken = self.frames.take(bytes_max);
        let taken_bytes = bytes_before - self.frames.cost_bytes;

        taken.append(&mut self.requests.take(bytes_max.saturating_sub(taken_bytes)));
        taken
    }
}

impl FrameQueue {
    fn push(&mut self, frame: Bytes) {
        self.cost_bytes += cost(&frame);
        self.frames.push_back(frame);
    }

    /// Dequeues the oldest frames, about `bytes_max` bytes in total, and at least one frame unless the queue
    /// is empty.
    fn take(&mut self, bytes_max: usize) -> VecDeque<Bytes> {
        if self.cost_bytes <= bytes_max {
            self.cost_bytes = 0;
            return std::mem::take(&mut self.frames);
        }

        let mut taken = VecDeque::new();
        let mut taken_bytes = 0;
        while let Some(frame) = self.frames.pop_front() {
            self.cost_bytes -= cost(&frame);
            taken_bytes += cost(&frame);
            taken.push_back(frame);
            if taken_bytes >= bytes_max {
                break;
            }
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::Future;
    use std::pin::pin;

    const FRAME: usize = 1_000;

    fn frames(count: usize) -> Vec<Bytes> {
        (0..count).map(|number| Bytes::from(vec![number as u8; FRAME])).collect()
    }

    fn lane(frames: usize) -> Lane {
        let bytes_max = frames * (FRAME + FRAME_COST_BYTES);
        let lane = Lane::new(LaneKind::Bulk, bytes_max, 2 * bytes_max, 10 * FRAME);
        lane.open();
        lane
    }

    fn take(lane: &Lane, bytes_max: usize) -> Option<Vec<Bytes>> {
        match lane.poll_take(&mut Context::from_waker(Waker::noop()), bytes_max) {
            Poll::Ready(frames) => Some(frames.into()),
            Poll::Pending => None,
        }
    }

    #[test]
    fn a_closed_lane_takes_nothing_and_drops_what_waited() {
        let lane = lane(4);
        lane.push(frames(3)).unwrap();
        assert!(lane.stats().connected && lane.stats().queue_bytes > 3 * FRAME);
        lane.close();
        assert_eq!(lane.push(frames(2)), Err(Rejected::NotConnected));
        let stats = lane.stats();
        assert_eq!((stats.connected, stats.queue_bytes, stats.dropped_frames), (false, 0, 5));
        lane.open();
        assert_eq!(take(&lane, usize::MAX), None);
    }

    #[test]
    fn all_or_none_up_to_the_bound_and_a_single_large_frame_when_nothing_waits() {
        let lane = lane(3);
        lane.push(frames(2)).unwrap();
        assert_eq!(lane.push(frames(2)), Err(Rejected::Full));
        lane.push(frames(1)).unwrap();
        assert_eq!(take(&lane, usize::MAX).unwrap().len(), 3);
        let large = vec![Bytes::from(vec![0; 10 * FRAME])];
        lane.push(large.clone()).unwrap();
        assert_eq!(lane.push(large.clone()), Err(Rejected::Full));
        assert_eq!(take(&lane, usize::MAX), Some(large));
        assert_eq!(lane.push(vec![Bytes::from(vec![0; 10 * FRAME + 1])]), Err(Rejected::TooLarge));
    }

    #[test]
    fn empty_frames_are_bounded_too() {
        let lane = lane(3);
        let mut taken = 0;
        while lane.push(vec![Bytes::new()]).is_ok() {
            taken += 1;
            assert!(taken < 1_000, "without end");
        }
    }

    #[test]
    fn frames_leave_in_order_in_steps_of_at_least_one() {
        let lane = lane(5);
        lane.push(frames(5)).unwrap();
        let steps = [take(&lane, 1), take(&lane, 1_500), take(&lane, usize::MAX), take(&lane, 1)];
        let sizes = steps.each_ref().map(|step| step.as_ref().map_or(0, Vec::len));
        assert_eq!(sizes, [1, 2, 2, 0]);
        assert_eq!(steps.into_iter().flatten().flatten().collect::<Vec<_>>(), frames(5));
        assert_eq!(lane.stats().queue_bytes, 0);
    }

    #[test]
    fn requests_neither_displace_nor_delay_messages() {
        let lane = lane(2);
        assert_eq!(lane.push_requests(frames(5)), 4);
        assert_eq!(lane.push_requests(frames(1)), 0);
        let message = |number| Bytes::from(vec![number; FRAME]);
        lane.push(vec![message(10), message(11)]).unwrap();
        // Even the smallest batch of dequeued frames contains one message and one forwarded request.
        assert_eq!(take(&lane, 1), Some(vec![message(10), message(0)]));
        assert_eq!(take(&lane, 2 * FRAME), Some(vec![message(11), message(1)]));
        assert_eq!(take(&lane, usize::MAX), Some(vec![message(2), message(3)]));
        assert_eq!((take(&lane, 1), lane.stats().queue_bytes, lane.stats().dropped_frames), (None, 0, 2));
        lane.push_requests(frames(1));
        lane.close();
        assert_eq!((lane.push_requests(frames(1)), lane.stats().dropped_frames), (0, 4));
    }

    #[test]
    fn a_request_that_no_stream_can_carry_holds_up_none_behind_it() {
        let lane = lane(10);
        let large = Bytes::from(vec![0; 10 * FRAME + 1]);
        let behind = Bytes::from(vec![1; FRAME]);
        assert_eq!(lane.push_requests(vec![large, behind.clone()]), 2);
        assert_eq!(take(&lane, usize::MAX), Some(vec![behind]));
        assert_eq!(lane.stats().dropped_frames, 1);
    }

    #[test]
    fn blocked_sender_resumes_on_space_and_fails_when_the_stream_closes() {
        let cx = &mut Context::from_waker(Waker::noop());
        let lane = lane(1);
        lane.push(frames(1)).unwrap();
        let mut first = pin!(lane.push_waiting(Bytes::from_static(b"first")));
        let mut second = pin!(lane.push_waiting(Bytes::from(vec![2; FRAME])));
        assert!(first.as_mut().poll(cx).is_pending() && second.as_mut().poll(cx).is_pending());
        take(&lane, usize::MAX);
        assert_eq!(first.as_mut().poll(cx), Poll::Ready(Ok(())));
        assert!(second.as_mut().poll(cx).is_pending());
        // A frame that was waiting for queue space on the old stream must not be sent on the new stream.
        lane.close();
        lane.open();
        assert_eq!(second.as_mut().poll(cx), Poll::Ready(Err(Rejected::NotConnected)));
        assert_eq!(take(&lane, usize::MAX), None);
    }
}
