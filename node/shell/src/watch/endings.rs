//! The reasons for which the watch hub cancels all watches, and which watches they end.

/// The reason for a cancellation of all watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EndReason {
    /// The node knows no leader.
    #[error("this node has no leader")]
    NoLeader,
    /// No quorum has confirmed the watchers' progress in time.
    #[error("this node has lost contact with the cluster")]
    NoContact,
    /// The node is shutting down.
    #[error("the node is stopping")]
    Stopping,
    /// The store gets no changes until it is repaired.
    #[error("this node's store is damaged")]
    Damaged,
    /// The hub could not read the store's changes.
    #[error("cannot read the store")]
    Unreadable,
    /// The node is no longer a member.
    #[error("this node was removed from the cluster")]
    Removed,
    /// A majority of the voters has other data than this node.
    #[error("this node's data has diverged from the majority's")]
    Diverged,
}

/// What a watch does while this node has no contact with a quorum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WithoutQuorum {
    /// It ends, so that its client resumes on another node.
    End,
    /// It waits, and continues without a gap when the quorum returns.
    Wait,
}

/// The cancellations so far. A watcher keeps a copy, and compares later values with it.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Endings {
    /// The cancellations for a missing quorum.
    quorum_losses: Counted,
    /// The cancellations that no watch outlasts.
    failures: Counted,
}

#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Counted {
    count: u32,
    last: Option<EndReason>,
}

impl Endings {
    pub(super) fn add(&mut self, reason: EndReason) {
        let counted = match reason {
            EndReason::NoLeader | EndReason::NoContact => &mut self.quorum_losses,
            _ => &mut self.failures,
        };
        *counted = Counted { count: counted.count.wrapping_add(1), last: Some(reason) };
    }

    /// Returns the reason that ends a watch which has seen only the cancellations `before`.
    pub fn since(&self, before: &Endings, without_quorum: WithoutQuorum) -> Option<EndReason> {
        if self.failures != before.failures {
            self.failures.last
        } else if self.quorum_losses != before.quorum_losses && without_quorum == WithoutQuorum::End {
            self.quorum_losses.last
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_watch_outlasts_only_a_missing_quorum() {
        let mut endings = Endings::default();
        endings.add(EndReason::Damaged);
        let before = endings;
        assert_eq!(endings.since(&before, WithoutQuorum::End), None);
        endings.add(EndReason::NoLeader);
        assert_eq!(endings.since(&before, WithoutQuorum::End), Some(EndReason::NoLeader));
        assert_eq!(endings.since(&before, WithoutQuorum::Wait), None);
        endings.add(EndReason::Damaged);
        endings.add(EndReason::NoContact);
        for without_quorum in [WithoutQuorum::End, WithoutQuorum::Wait] {
            assert_eq!(endings.since(&before, without_quorum), Some(EndReason::Damaged));
        }
    }
}
