//! The deadlines of leases and lock waits, in one queue for each owner, so that expiry can pass over an
//! owner's backlog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A lease or lock request with a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Due {
    /// A lease, by its number.
    Lease(u64),
    /// A waiting lock request, by its fencing token.
    Wait(u64),
}

/// A cluster time in milliseconds, and the lease or lock request that is due then.
type Deadline = (u64, Due);

#[derive(Default)]
pub(crate) struct Deadlines {
    /// No queue is empty.
    queues: BTreeMap<Arc<str>, BTreeSet<Deadline>>,
    /// The first deadline of each queue, with its owner.
    heads: BTreeMap<Deadline, Arc<str>>,
}

impl Deadlines {
    pub(crate) fn insert(&mut self, owner: &str, deadline: Deadline) {
        let Some(queue) = self.queues.get_mut(owner) else {
            let owner = Arc::<str>::from(owner);
            self.heads.insert(deadline, Arc::clone(&owner));
            self.queues.insert(owner, BTreeSet::from([deadline]));
            return;
        };

        // An earlier deadline becomes the head of the queue.
        if let Some(head) = queue.first().filter(|head| deadline < **head)
            && let Some(owner) = self.heads.remove(head)
        {
            self.heads.insert(deadline, owner);
        }
        queue.insert(deadline);
    }

    pub(crate) fn remove(&mut self, owner: &str, deadline: Deadline) {
        let Some(queue) = self.queues.get_mut(owner) else { return };
        queue.remove(&deadline);
        if let Some(owner) = self.heads.remove(&deadline) {
            if let Some(next) = queue.first() {
                self.heads.insert(*next, owner);
            } else {
                self.queues.remove(&owner);
            }
        }
    }

    /// Returns the earliest deadline, in milliseconds of cluster time.
    pub(crate) fn next_ms(&self) -> Option<u64> {
        self.heads.keys().next().map(|(due_ms, _)| *due_ms)
    }

    /// Returns the first lease or lock request of each owner whose deadline has passed, earliest first.
    pub(crate) fn due(&self, now_ms: u64) -> impl Iterator<Item = (Arc<str>, Due)> {
        let passed = self.heads.iter().take_while(move |((due_ms, _), _)| *due_ms <= now_ms);
        passed.map(|((_, due), owner)| (Arc::clone(owner), *due))
    }
}
