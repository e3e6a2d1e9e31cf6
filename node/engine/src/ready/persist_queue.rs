//! The log writes that are not durable yet, with the Raft messages that wait for them.
//!
//! A vote or an acknowledgement promises that state is on disk, so it must not leave before its write is
//! durable (Raft thesis 3.8). Writes become durable in the order of their tokens.

use balsa_raft::message::Message;
use balsa_raft::ready::PersistToken;
use std::collections::VecDeque;

/// The unfinished log writes, oldest first.
#[derive(Debug, Default)]
pub(crate) struct PersistQueue {
    writes: VecDeque<(PersistToken, Vec<Message>)>,
}

impl PersistQueue {
    /// Records a new log write, and holds back the messages that depend on it.
    pub(crate) fn push(&mut self, token: PersistToken, then_send: Vec<Message>) {
        self.writes.push_back((token, then_send));
    }

    /// Removes the oldest write if its token is at most `durable`, and returns its messages.
    pub(crate) fn pop_durable(&mut self, durable: PersistToken) -> Option<Vec<Message>> {
        let (_, messages) = self.writes.pop_front_if(|(token, _)| *token <= durable)?;
        Some(messages)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    /// Returns a token that [is durable](PersistQueue::is_durable) once all current writes are.
    pub(crate) fn newest_token(&self) -> PersistToken {
        self.writes.back().map(|(token, _)| *token).unwrap_or_default()
    }

    /// Returns whether the write with this token, and every earlier one, has finished.
    pub(crate) fn is_durable(&self, token: PersistToken) -> bool {
        self.writes.front().is_none_or(|(oldest, _)| *oldest > token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_raft::message::Body;
    use balsa_raft::{NodeId, Term};

    fn vote(term: u64) -> Vec<Message> {
        vec![Message {
            from: NodeId(1),
            to: NodeId(2),
            term: Term(term),
            body: Body::VoteReply { granted: true },
        }]
    }

    #[test]
    fn a_token_releases_the_messages_of_its_write_and_all_earlier_ones() {
        let mut queue = PersistQueue::default();
        for token in 1..=3 {
            queue.push(PersistToken(token), vote(token));
        }
        assert_eq!(queue.pop_durable(PersistToken(2)), Some(vote(1)));
        assert_eq!(queue.pop_durable(PersistToken(2)), Some(vote(2)));
        assert_eq!(queue.pop_durable(PersistToken(2)), None);
        assert!(queue.is_durable(PersistToken(2)) && !queue.is_durable(PersistToken(3)));
    }

    #[test]
    fn the_newest_token_does_not_wait_for_later_writes() {
        let mut queue = PersistQueue::default();
        let while_idle = queue.newest_token();
        queue.push(PersistToken(1), Vec::new());
        assert!(queue.is_durable(while_idle) && !queue.is_durable(queue.newest_token()));
    }
}
