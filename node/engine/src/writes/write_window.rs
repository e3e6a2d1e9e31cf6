//! Flow control for the writes that this node forwards or proposes, which bounds the queues to the quorum by
//! their delay.
//!
//! The log is one queue, so a lease renewal cannot overtake a write that has been proposed. Ordinary writes
//! therefore wait here, where it can. The *window* is the number of bytes that may be in flight. It equals
//! the bytes that were committed within the last target latency, so by Little's law it grows while writes are
//! faster than that, and shrinks while they are slower.
//!
//! The target is a fixed delay above the *base latency*, that of a write with no queue ahead of it. Disks and
//! links change, so each such write measures it again. If writes keep missing the target, the queue is
//! drained once for that purpose, as in TCP BBR.

use balsa_raft::{Index, NodeId};
use std::collections::{BTreeMap, VecDeque};

/// The smallest window. The write that fills a window may exceed it.
const WINDOW_BYTES_MIN: usize = 256 << 10;
/// The target latency is the base latency plus this delay, in ms.
const QUEUE_DELAY_MS: u64 = 200;
/// How long all writes may miss the target before the base latency counts as outdated, in ms.
const LATE_MS_MAX: u64 = 1_000;
/// The age at which a write no longer counts as in flight, because its response may be lost, in ms.
const LOST_MS: u64 = 5_000;
/// A principal's writes up to this size do not wait behind its larger ones.
const SMALL_BYTES: usize = 16 << 10;
/// The bytes of small writes that may be in flight even if large ones have filled the window.
const SMALL_RESERVE_BYTES: usize = 32 << 10;

/// The identity of a write in flight. It increases under each leader.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum FlightId {
    Forwarded(u64),
    Proposed(Index),
}

#[derive(Clone, Copy)]
struct Sample {
    at_ms: u64,
    bytes: usize,
}

impl Sample {
    fn small_bytes(self) -> usize {
        if self.bytes <= SMALL_BYTES { self.bytes } else { 0 }
    }
}

/// The writes in flight under one leader. A write stays in flight even if its client has timed out.
#[derive(Default)]
pub(super) struct Window {
    sent: VecDeque<(FlightId, Sample)>,
    sent_bytes: usize,
    /// The part of `sent_bytes` that belongs to small writes.
    small_bytes: usize,
    committed: VecDeque<Sample>,
    committed_bytes: usize,
    base_latency_ms: u64,
    /// The write in flight that measures the base latency.
    probe: Option<FlightId>,
    /// The time since which every committed write has missed the target.
    late_since_ms: Option<u64>,
}

impl Window {
    /// Returns whether a write of this size may be sent.
    pub(super) fn admits(&mut self, now_ms: u64, bytes: usize) -> bool {
        // Forget the commits that are older than the target latency, and the writes that count as lost.
        let target_ms = self.base_latency_ms + QUEUE_DELAY_MS;
        while let Some(old) = self.committed.pop_front_if(|sample| sample.at_ms + target_ms <= now_ms) {
            self.committed_bytes -= old.bytes;
        }
        while let Some((_, lost)) = self.sent.pop_front_if(|(_, sample)| sample.at_ms + LOST_MS <= now_ms) {
            self.sent_bytes -= lost.bytes;
            self.small_bytes -= lost.small_bytes();
        }

        // A tiny window drains the queue, so that the next write measures the base latency again.
        let is_outdated = self.late_since_ms.is_some_and(|since_ms| since_ms + LATE_MS_MAX <= now_ms);
        let window_bytes =
            if is_outdated { SMALL_RESERVE_BYTES } else { self.committed_bytes.max(WINDOW_BYTES_MIN) };
        self.sent_bytes < window_bytes || (bytes <= SMALL_BYTES && self.small_bytes < SMALL_RESERVE_BYTES)
    }

    pub(super) fn record_sent(&mut self, now_ms: u64, id: FlightId, bytes: usize) {
        // Small writes never stop, so their reserve counts as an empty queue.
        let is_queue_empty = self.sent_bytes < SMALL_RESERVE_BYTES;
        if is_queue_empty && !self.is_probe_in_flight() {
            self.probe = Some(id);
            self.late_since_ms = None;
        }

        let sample = Sample { at_ms: now_ms, bytes };
        self.sent.push_back((id, sample));
        self.sent_bytes += bytes;
        self.small_bytes += sample.small_bytes();
    }

    pub(super) fn record_committed(&mut self, now_ms: u64, id: FlightId) {
        let Some(Sample { at_ms, bytes }) = self.remove(id) else { return };

        let latency_ms = now_ms - at_ms;
        if self.probe == Some(id) || latency_ms < self.base_latency_ms {
            self.base_latency_ms = latency_ms;
        }

        // The latency of a full window varies around the target, unless the window cannot shrink any more.
        let tolerance_ms = if self.sent_bytes < WINDOW_BYTES_MIN { 0 } else { QUEUE_DELAY_MS / 2 };
        let is_late = latency_ms > self.base_latency_ms + QUEUE_DELAY_MS + tolerance_ms;
        self.late_since_ms = is_late.then(|| self.late_since_ms.unwrap_or(now_ms));

        self.committed.push_back(Sample { at_ms: now_ms, bytes });
        self.committed_bytes += bytes;
    }

    pub(super) fn record_failed(&mut self, id: FlightId) {
        self.remove(id);
    }

    fn is_probe_in_flight(&self) -> bool {
        self.probe.is_some_and(|probe| self.position(probe).is_some())
    }

    fn position(&self, id: FlightId) -> Option<usize> {
        self.sent.binary_search_by_key(&id, |(id, _)| *id).ok()
    }

    fn remove(&mut self, id: FlightId) -> Option<Sample> {
        let (_, sample) = self.sent.remove(self.position(id)?)?;
        self.sent_bytes -= sample.bytes;
        self.small_bytes -= sample.small_bytes();
        Some(sample)
    }
}

/// The writes that wait for the window, in self-clocked fair queueing: each flow gets the same number of
/// bytes.
pub(super) struct Backlog<W> {
    /// The writes by their virtual finish time, in bytes, and their order of arrival.
    writes: BTreeMap<(u64, u64), Waiting<W>>,
    /// The virtual finish time of each flow's newest write.
    flows: BTreeMap<Flow, u64>,
    virtual_time: u64,
    arrivals: u64,
}

struct Waiting<W> {
    flow: Flow,
    bytes: usize,
    write: W,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Flow {
    principal: String,
    /// The node that received the writes. A follower forwards only a few at a time, which must not wait
    /// behind all of the leader's.
    node: NodeId,
    is_small: bool,
}

impl<W> Backlog<W> {
    pub(super) fn new() -> Backlog<W> {
        Backlog { writes: BTreeMap::new(), flows: BTreeMap::new(), virtual_time: 0, arrivals: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.writes.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(super) fn push(&mut self, principal: String, node: NodeId, bytes: usize, write: W) {
        if self.is_empty() {
            self.flows.clear();
        }

        // A write finishes after its flow's previous one. An idle flow starts now, and so saves up no credit.
        let flow = Flow { principal, node, is_small: bytes <= SMALL_BYTES };
        let finish = self.flows.entry(flow.clone()).or_default();
        *finish = self.virtual_time.max(*finish) + bytes as u64;

        self.arrivals += 1;
        self.writes.insert((*finish, self.arrivals), Waiting { flow, bytes, write });
    }

    /// Removes the next write, if `admits` accepts its size.
    pub(super) fn pop_if(&mut self, admits: impl FnOnce(usize) -> bool) -> Option<W> {
        let first = self.writes.first_entry().filter(|first| admits(first.get().bytes))?;
        let ((finish, _), next) = first.remove_entry();
        self.virtual_time = self.virtual_time.max(finish);
        Some(next.write)
    }

    /// Removes and returns the writes that match a predicate. Their flows are not charged for them, because a
    /// flow whose writes time out would otherwise fall ever further behind.
    pub(super) fn take_if(&mut self, is_over: impl Fn(&W) -> bool) -> Vec<W> {
        if !self.writes.values().any(|waiting| is_over(&waiting.write)) {
            return Vec::new();
        }

        // Each remaining write moves forward by the bytes that were taken from its flow ahead of it.
        let mut taken = Vec::new();
        let mut refunds = BTreeMap::new();
        for ((finish, arrival), waiting) in std::mem::take(&mut self.writes) {
            if is_over(&waiting.write) {
                *refunds.entry(waiting.flow).or_insert(0) += waiting.bytes as u64;
                taken.push(waiting.write);
            } else {
                self.writes.insert((finish - refunds.get(&waiting.flow).unwrap_or(&0), arrival), waiting);
            }
        }

        for (flow, refund) in refunds {
            self.flows.entry(flow).and_modify(|finish| *finish -= refund);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 2 * SMALL_BYTES;

    #[test]
    fn an_endless_burst_uses_the_link_and_keeps_its_queue_short() {
        const SECONDS: u64 = 30;
        for round_trip_ms in [1, 30, 500] {
            for (bytes_per_ms, bytes) in [(1_000, 10_000), (5_000, 1_000_000), (100_000, 100_000)] {
                let (mut window, mut link) = (Window::default(), VecDeque::new());
                let (mut free_ms, mut sent, write_ms) = (0, 0, bytes / bytes_per_ms);
                for now_ms in 0..SECONDS * 1_000 {
                    while let Some((_, id)) = link.pop_front_if(|(due_ms, _)| *due_ms <= now_ms) {
                        window.record_committed(now_ms, id);
                    }
                    while window.admits(now_ms, bytes as usize) {
                        (free_ms, sent) = (now_ms.max(free_ms) + write_ms, sent + 1);
                        window.record_sent(now_ms, FlightId::Forwarded(sent), bytes as usize);
                        link.push_back((free_ms + round_trip_ms, FlightId::Forwarded(sent)));
                        assert!(
                            free_ms - now_ms <= 2 * (QUEUE_DELAY_MS + write_ms),
                            "{round_trip_ms} ms, {bytes} bytes"
                        );
                    }
                }
                assert!(
                    sent * write_ms > SECONDS * 700,
                    "{round_trip_ms} ms: {sent} writes of {bytes} bytes"
                );
            }
        }
    }

    #[test]
    fn the_window_grows_again_after_commits_have_become_slower() {
        const WRITE_MS: u64 = 5;
        // The latency rises after 2 s: during the burst, or in a pause before it.
        for pause in [0..0, 1_000..3_000] {
            let mut window = Window::default();
            let mut link = VecDeque::new();
            let (mut free_ms, mut sent, mut sent_at_the_end) = (0, 0, 0);
            for now_ms in 0..25_000 {
                while let Some((_, id)) = link.pop_front_if(|(due_ms, _)| *due_ms <= now_ms) {
                    window.record_committed(now_ms, id);
                }
                while !pause.contains(&now_ms) && window.admits(now_ms, LARGE) {
                    free_ms = now_ms.max(free_ms) + WRITE_MS;
                    sent += 1;
                    sent_at_the_end += u64::from(now_ms >= 15_000);
                    window.record_sent(now_ms, FlightId::Forwarded(sent), LARGE);
                    link.push_back((
                        free_ms + if now_ms < 2_000 { 1 } else { 400 },
                        FlightId::Forwarded(sent),
                    ));
                }
            }
            assert!(sent_at_the_end * WRITE_MS > 8_000, "{pause:?}: {sent_at_the_end} writes in 10 s");
        }
    }

    #[test]
    fn a_bounded_amount_of_small_writes_passes_a_full_window() {
        let mut window = Window::default();
        for (id, bytes) in (1..).zip([2 * WINDOW_BYTES_MIN, SMALL_BYTES, SMALL_BYTES]) {
            assert!(window.admits(0, bytes));
            window.record_sent(0, FlightId::Forwarded(id), bytes);
        }
        assert!(!window.admits(0, 1));
        window.record_committed(0, FlightId::Forwarded(2));
        assert!(window.admits(0, 1) && !window.admits(0, LARGE));
    }

    #[test]
    fn a_burst_delays_no_other_principal_or_node_and_no_small_write() {
        let mut backlog = Backlog::new();
        let writes = [("a", 1, LARGE), ("a", 1, LARGE), ("b", 1, LARGE), ("a", 2, LARGE), ("a", 1, 1)];
        for (nth, (name, node, bytes)) in writes.into_iter().enumerate() {
            backlog.push(name.to_owned(), NodeId(node), bytes, nth);
        }
        assert_eq!(Vec::from_iter(std::iter::from_fn(|| backlog.pop_if(|_| true))), [4, 0, 2, 3, 1]);
    }

    #[test]
    fn a_flow_keeps_its_share_however_many_of_its_writes_time_out() {
        let (mut backlog, mut served) = (Backlog::new(), [0, 0]);
        for now in 0..100 {
            for flow in [0, 1, 1, 1, 1, 1] {
                backlog.push(flow.to_string(), NodeId(1), LARGE, (flow, now));
            }
            backlog.take_if(|(_, since)| since + 3 < now);
            served[backlog.pop_if(|_| true).unwrap().0] += 1;
        }
        assert_eq!(served, [50, 50]);
    }
}
