//! Simulated watchers. They run the production cursor on nodes that crash, and check the events that it
//! returns.

use super::network::Slot;
use crate::random::Random;
use balsa_check::watch::{self, Changes, GuaranteeViolation};
use balsa_store::command::Value;
use balsa_store::{HistoryError, View};
use balsa_watch::{Cursor, EventKind, Feed, FeedResult, Filter, Interests, Keys, Next, Revision, Ring};
use bytes::Bytes;

/// A single-threaded replacement for the node's watch hub.
#[derive(Default)]
pub struct Hub {
    pub(crate) ring: Ring,
    pub(crate) feed: Feed,
    pub(crate) interests: Interests,
    watchers: usize,
}

/// An open watch.
#[derive(Debug)]
pub struct OpenWatch {
    /// The member slot of the node that serves the watch.
    pub slot: Slot,
    /// The incarnation of the node's process.
    pub incarnation: u64,
    cursor: Cursor,
}

/// A simulated client that watches keys and checks the events that it receives.
#[derive(Debug)]
pub struct Watcher {
    /// The watcher's filter.
    pub filter: Filter,
    /// The watcher's open watch, if any.
    pub at: Option<OpenWatch>,
    /// Whether the watcher has opened a watch before.
    pub has_begun: bool,
    checker: watch::Watcher<Bytes>,
    random: Random,
}

/// The result of [`Watcher::walk`].
#[derive(Default, Debug)]
pub struct Walked {
    /// The number of revisions whose events the watcher received.
    pub revisions: u64,
    /// The number of reads from the store's history.
    pub from_history: u64,
    /// Whether the watch ended because the next changes are compacted.
    pub is_compacted: bool,
}

impl Watcher {
    /// Creates a watcher that has received nothing yet.
    pub fn new(mut random: Random) -> Watcher {
        let filter = draw_filter(&mut random);
        Watcher { filter, at: None, has_begun: false, checker: watch::Watcher::new(0), random }
    }

    /// Returns the watcher's random number generator.
    pub fn random(&mut self) -> &mut Random {
        &mut self.random
    }

    /// Starts or resumes the watch on a node whose store state is `view`. If the node has compacted changes
    /// that the watcher has not received, the watcher restarts from the current revision, and this method
    /// returns `false`.
    pub fn begin(&mut self, hub: &mut Hub, view: &View, slot: Slot, incarnation: u64) -> bool {
        let goes_on = self.has_begun && self.checker.complete() >= view.compacted_revision();
        if !goes_on {
            self.checker = watch::Watcher::new(view.revision());
        }
        if hub.watchers == 0 {
            hub.feed.restart(view, &hub.interests);
        }
        hub.watchers += 1;
        let interest = hub.interests.add(&self.filter);
        let cursor = Cursor::new(self.filter.clone(), self.checker.complete(), &interest);
        self.at = Some(OpenWatch { slot, incarnation, cursor });
        goes_on || !std::mem::replace(&mut self.has_begun, true)
    }

    /// Ends the watch after a lost connection. `hub` is the node's watch hub, if the node is still running.
    pub fn end(&mut self, hub: Option<&mut Hub>) {
        self.checker.broke();
        if self.at.take().is_some()
            && let Some(hub) = hub
        {
            hub.interests.remove(&self.filter);
            hub.watchers -= 1;
        }
    }

    /// Advances the watcher's cursor by the given number of steps, and checks every event that it receives.
    pub fn walk(
        &mut self,
        hub: &Hub,
        view: &View,
        changes: &Changes<Bytes, Value>,
        steps: u64,
    ) -> Result<Walked, GuaranteeViolation> {
        let mut walked = Walked::default();
        for _ in 0..steps {
            let Some(OpenWatch { cursor, .. }) = &mut self.at else { break };
            match cursor.next(&hub.ring, hub.feed.head()) {
                Next::Wait => break,
                Next::Behind => match cursor.read_history(view) {
                    Ok(()) => walked.from_history += 1,
                    Err(HistoryError::Compacted { .. }) => {
                        walked.is_compacted = true;
                        break;
                    }
                    Err(error) => panic!("cannot read a node's history: {error}"),
                },
                Next::Revision(revision) => {
                    walked.revisions += 1;
                    check_events(&mut self.checker, &self.filter, &revision, changes)?;
                }
            }
        }
        Ok(walked)
    }

    /// Delivers all events up to the store's current revision, followed by a progress notification.
    pub fn progress(
        &mut self,
        hub: &mut Hub,
        view: &View,
        changes: &Changes<Bytes, Value>,
    ) -> Result<Walked, GuaranteeViolation> {
        hub.follow_all(view);
        let walked = self.walk(hub, view, changes, u64::MAX)?;
        let Some(OpenWatch { cursor, .. }) = self.at.as_ref().filter(|_| !walked.is_compacted) else {
            return Ok(walked);
        };
        let (after, filter) = (cursor.after(), &self.filter);
        assert!(
            after >= view.revision(),
            "a watcher at {after} has reached the end, but the state is at {}",
            view.revision()
        );
        self.checker.progress(changes, |key, is_put| wants(filter, key, is_put), after)?;
        Ok(walked)
    }
}

impl Hub {
    /// Puts the next batch of changes into the watchers' ring buffer, if there are new changes.
    pub fn follow(&mut self, view: &View) -> bool {
        match self.feed.follow(&self.ring, view, &self.interests) {
            Ok(fed) => fed != FeedResult::Nothing,
            Err(error) => panic!("cannot read a node's changes: {error}"),
        }
    }

    pub(crate) fn follow_all(&mut self, view: &View) {
        while self.follow(view) {}
    }
}

pub(crate) fn wants(filter: &Filter, key: &Bytes, is_put: bool) -> bool {
    filter.keys.contain(key) && if is_put { filter.puts } else { filter.deletes }
}

pub(crate) fn draw_filter(random: &mut Random) -> Filter {
    let keys = match random.below(3) {
        0 => Keys::One(Bytes::from_static(b"key/1")),
        1 => Keys::Prefix(Bytes::from_static(b"key/")),
        _ => Keys::Prefix(Bytes::new()),
    };
    let (puts, deletes) = *random.pick(&[(true, true), (true, true), (true, false), (false, true)]);
    Filter { keys, puts, deletes, prev: random.chance(300) }
}

/// Checks the events that a watcher has received.
pub(crate) fn check_events(
    checker: &mut watch::Watcher<Bytes>,
    filter: &Filter,
    revision: &Revision,
    changes: &Changes<Bytes, Value>,
) -> Result<(), GuaranteeViolation> {
    let wants = |key: &Bytes, is_put: bool| wants(filter, key, is_put);
    for event in &revision.events {
        let value = match &event.what {
            EventKind::Put(value) => Some(value),
            EventKind::Delete => None,
        };
        checker.event(changes, wants, event.revision, &event.key, value)?;
        if let (true, Some(prev)) = (filter.prev, &event.prev) {
            let mut earlier = changes.range(..event.revision).rev();
            let before = earlier.find_map(|(_, changed)| changed.get(&event.key));
            assert_eq!(prev.as_ref(), before.and_then(Option::as_ref), "before {}", event.revision);
        }
        assert!(!filter.prev || event.prev.is_some(), "revision {} lacks the previous value", event.revision);
    }
    match revision.is_last {
        true => checker.end(changes, wants, revision.revision),
        false => Ok(()),
    }
}
