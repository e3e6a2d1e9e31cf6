//! Pipelined log writes: tracks the disk writes in flight and the messages that wait for them. Only [`After`]
//! is needed to follow the basic algorithm.
//!
//! The driver performs writes in token order and reports completions asynchronously. A completion also
//! confirms all earlier writes. This module prevents two bugs:
//! - *A late completion confirms entries that have since been overwritten* (the ABA problem, hazard 3). When
//!   the log is truncated, each write in flight is trimmed to the range that it still shares with the log,
//!   and its completion confirms only that range. The replacement entries are confirmed by their own write.
//! - *A message is sent before the state that it reports is durable* (hazard 2). A message that depends on a
//!   write in flight is held until that write completes. Repeated acknowledgements are merged while they
//!   wait.

use crate::message::{Body, Message};
use crate::ready::PersistToken;
use crate::types::Index;
use std::collections::VecDeque;

/// The state that must be durable before a message can be sent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum After {
    /// The message does not depend on any disk write.
    Nothing,
    /// The current term and vote must be durable before the message is sent.
    HardState,
    /// The current log, term and vote must be durable before the message is sent.
    Log,
}

/// A log write that the driver has not yet reported as durable.
#[derive(Clone, Debug)]
struct Pending {
    token: PersistToken,
    /// The first and last index of the entries in this log write, excluding entries that have been truncated
    /// since the write was issued.
    entries: Option<(Index, Index)>,
    /// Whether the log write includes the term and vote.
    hard_state: bool,
    /// The tick at which the disk could start this log write: when the write was issued, or when the previous
    /// write completed if that was later.
    since: u64,
}

/// The effects of a completed log write.
#[derive(Clone, Debug)]
pub(crate) struct Completed {
    /// The last log index that the completed write makes durable, if any.
    pub(crate) stable: Option<Index>,
    /// The tick at which the disk could start the oldest completed write, or `None` if no write was in
    /// flight.
    pub(crate) since: Option<u64>,
    /// The messages that were waiting for the completed writes and can now be sent.
    pub(crate) released: Vec<Message>,
}

/// The queue of log writes in flight, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pipeline {
    /// The token of the newest write.
    issued: PersistToken,
    pending: VecDeque<Pending>,
    /// Outgoing messages that are held back, each with the token of the log write that it waits for.
    held: Vec<(PersistToken, Message)>,
}

impl Pipeline {
    /// Registers a log write as in flight, and returns the token that identifies it.
    pub(crate) fn begin(
        &mut self,
        entries: Option<(Index, Index)>,
        hard_state: bool,
        now: u64,
    ) -> PersistToken {
        self.issued.0 += 1;
        self.pending.push_back(Pending { token: self.issued, entries, hard_state, since: now });
        self.issued
    }

    /// Trims the writes in flight after a log truncation, so that their completions confirm no index at or
    /// after `from`.
    pub(crate) fn truncate(&mut self, from: Index) {
        for pending in &mut self.pending {
            pending.entries = match pending.entries {
                Some((first, last)) if first < from => Some((first, last.min(from.prev()))),
                _ => None,
            };
        }
    }

    /// Marks all log writes up to `token` as durable, and releases the messages that were waiting for them.
    pub(crate) fn complete(&mut self, token: PersistToken, now: u64) -> Completed {
        assert!(token <= self.issued, "completion of {token:?}, of which only {:?} was issued", self.issued);

        // A completion also confirms all earlier writes. A repeated completion confirms none.
        let mut stable = None;
        let mut since = None;
        while let Some(pending) = self.pending.pop_front_if(|pending| pending.token <= token) {
            since = since.or(Some(pending.since));
            stable = stable.max(pending.entries.map(|(_, last)| last));
        }

        // The time that the next write spent queued behind these does not count as a disk stall.
        if since.is_some()
            && let Some(next) = self.pending.front_mut()
        {
            next.since = now;
        }

        let released = self.held.extract_if(.., |(waits_for, _)| *waits_for <= token);
        let released = released.map(|(_, message)| message).collect();
        Completed { stable, since, released }
    }

    /// Returns the log write in flight, if any, that a message must wait for, given the state (`after`) that
    /// the message needs to be durable.
    pub(crate) fn waits_for(&self, after: After) -> Option<PersistToken> {
        let newest = match after {
            After::Nothing => None,
            After::HardState => self.pending.iter().rev().find(|pending| pending.hard_state),
            After::Log => self.pending.back(),
        };
        newest.map(|pending| pending.token)
    }

    /// Holds back an outgoing message until the log write identified by `token` completes.
    pub(crate) fn hold(&mut self, token: PersistToken, message: Message) {
        // Merging keeps at most one held message per type, peer and log write, so the number of writes in
        // flight bounds the number of held messages. Messages for different writes can interleave, so search
        // the whole list.
        for (waits_for, held) in &mut self.held {
            if *waits_for == token && try_merge(held, &message) {
                return;
            }
        }
        self.held.push((token, message));
    }

    /// Returns the tick at which the disk could start the oldest write in flight.
    pub(crate) fn oldest_since(&self) -> Option<u64> {
        self.pending.front().map(|pending| pending.since)
    }
}

/// Merges the message `newer` into `older` if possible, and returns whether it did. Duplicate messages merge,
/// as do acknowledgements to the same leader in the same term, which keep the highest value.
pub(crate) fn try_merge(older: &mut Message, newer: &Message) -> bool {
    if older.to != newer.to || older.term != newer.term {
        return false;
    }

    // Acknowledgements are cumulative, so the higher one implies the lower.
    match (&mut older.body, &newer.body) {
        (Body::AppendAccepted { match_index: old }, Body::AppendAccepted { match_index: new })
        | (Body::SnapshotInstalled { match_index: old }, Body::SnapshotInstalled { match_index: new }) => {
            *old = (*old).max(*new);
            true
        }
        (Body::HeartbeatReply { context: old }, Body::HeartbeatReply { context: new }) => {
            *old = (*old).max(*new);
            true
        }
        (old, new) => old == new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{NodeId, Term};

    /// While the disk is stalled, heartbeats and appends alternate, so their responses wait for different
    /// writes.
    #[test]
    fn held_messages_are_bounded_when_they_interleave() {
        let mut pipeline = Pipeline::default();
        let hard_state = pipeline.begin(None, true, 0);
        let entries = pipeline.begin(Some((Index(1), Index(1))), false, 0);
        let message = |body| Message { from: NodeId(2), to: NodeId(1), term: Term(3), body };
        for context in 1..=100 {
            pipeline.hold(hard_state, message(Body::HeartbeatReply { context }));
            pipeline.hold(entries, message(Body::AppendAccepted { match_index: Index(1) }));
        }
        assert_eq!(pipeline.held.len(), 2);
        let free = pipeline.complete(hard_state, 0).released;
        assert_eq!(free, [message(Body::HeartbeatReply { context: 100 })]);
    }

    /// A vote must wait for the latest write of the term and vote, and an acknowledgement for the latest
    /// write of entries. Completing an earlier write must not release either message.
    #[test]
    fn a_message_waits_for_the_newest_write_that_it_depends_on() {
        let mut pipeline = Pipeline::default();
        let term = pipeline.begin(None, true, 0);
        let vote = pipeline.begin(None, true, 0);
        let entries = pipeline.begin(Some((Index(1), Index(1))), false, 0);
        let waits = |pipeline: &Pipeline| {
            [After::Nothing, After::HardState, After::Log].map(|after| pipeline.waits_for(after))
        };
        assert_eq!(waits(&pipeline), [None, Some(vote), Some(entries)]);
        pipeline.complete(term, 0);
        assert_eq!(waits(&pipeline), [None, Some(vote), Some(entries)]);
        pipeline.complete(vote, 0);
        assert_eq!(waits(&pipeline), [None, None, Some(entries)]);
        pipeline.complete(entries, 0);
        assert_eq!(waits(&pipeline), [None; 3]);
    }

    #[test]
    fn acknowledgements_in_one_term_merge_to_the_highest() {
        let mut pipeline = Pipeline::default();
        let write = pipeline.begin(Some((Index(1), Index(9))), true, 0);
        let message = |term, body| Message { from: NodeId(2), to: NodeId(1), term: Term(term), body };
        let accepted = |index| Body::AppendAccepted { match_index: Index(index) };
        for (term, index, context) in [(3, 5, 2), (3, 4, 1), (4, 9, 1)] {
            pipeline.hold(write, message(term, accepted(index)));
            pipeline.hold(write, message(term, Body::HeartbeatReply { context }));
        }
        let free = pipeline.complete(write, 0).released;
        let reply = |context| Body::HeartbeatReply { context };
        let expected = [(3, accepted(5)), (3, reply(2)), (4, accepted(9)), (4, reply(1))];
        assert_eq!(free, expected.map(|(term, body)| message(term, body)));
    }

    #[test]
    fn acknowledgements_for_different_writes_do_not_merge() {
        let mut pipeline = Pipeline::default();
        let accepted = |index| Message {
            from: NodeId(2),
            to: NodeId(1),
            term: Term(3),
            body: Body::AppendAccepted { match_index: Index(index) },
        };
        let writes = [1, 2].map(|index| pipeline.begin(Some((Index(index), Index(index))), false, 0));
        pipeline.hold(writes[0], accepted(1));
        pipeline.hold(writes[1], accepted(2));
        assert_eq!(pipeline.complete(writes[0], 0).released, [accepted(1)]);
        assert_eq!(pipeline.complete(writes[1], 0).released, [accepted(2)]);
    }

    /// Disk stall time is measured from the disk's last progress. Issuing more writes does not reset the
    /// measurement (hazard 13), and a long queue is not a stall as long as writes complete.
    #[test]
    fn a_stall_is_measured_from_the_last_completed_write() {
        let mut pipeline = Pipeline::default();
        let writes = [3, 7, 8].map(|now| pipeline.begin(None, true, now));
        assert_eq!(pipeline.oldest_since(), Some(3));
        assert_eq!(pipeline.complete(writes[0], 9).since, Some(3));
        assert_eq!(pipeline.oldest_since(), Some(9));
        assert_eq!(pipeline.complete(writes[0], 12).since, None, "it is no news");
        assert_eq!(pipeline.oldest_since(), Some(9));
        assert_eq!(pipeline.complete(writes[2], 13).since, Some(9));
        assert_eq!(pipeline.oldest_since(), None);
        pipeline.begin(None, true, 20);
        assert_eq!(pipeline.oldest_since(), Some(20));
    }
}
