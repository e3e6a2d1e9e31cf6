//! Checker for watches: compares the events that a watcher received with the changes that were committed.
//!
//! - *Ordered*: revisions never decrease.
//! - *Unique*: no change is delivered twice, unless a lost connection interrupted its revision.
//! - *Atomic*: the changes of a revision arrive together, and only the last one carries its number.
//! - *Complete*: no matching change is missing before an event.
//! - *Bookmarkable*: no matching change is missing before a progress notification.
//! - *Resumable*: a watcher that resumes after the last number it received misses nothing.
//!
//! The types of keys and values are generic.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

/// The new value of each changed key, by revision. `None` is a deletion.
pub type Changes<K, V> = BTreeMap<u64, BTreeMap<K, Option<V>>>;

/// A violation of a watch or lock guarantee, described in a sentence.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct GuaranteeViolation(pub(crate) String);

macro_rules! wrong {
    ($($what:tt)*) => { return Err(GuaranteeViolation(format!($($what)*))) };
}

/// The checker's state for one watcher, kept across its reconnections.
#[derive(Debug)]
pub struct Watcher<K> {
    /// The revision up to which (inclusive) the watcher has received every change, including the event that
    /// marks the end of that revision.
    complete: u64,
    /// A revision whose changes the watcher has received only in part, and the keys received for it.
    open: Option<(u64, BTreeSet<K>)>,
}

impl<K: Ord + Clone + Debug> Watcher<K> {
    /// Creates a watcher of all changes after a revision.
    pub fn new(after: u64) -> Watcher<K> {
        Watcher { complete: after, open: None }
    }

    /// Returns the revision after which the watch resumes on a new connection.
    pub fn complete(&self) -> u64 {
        self.complete
    }

    /// Checks a received change. `wants` is the watcher's filter, which takes the key and whether the change
    /// is a put.
    pub fn event<V: PartialEq + Debug>(
        &mut self,
        changes: &Changes<K, V>,
        wants: impl Fn(&K, bool) -> bool,
        revision: u64,
        key: &K,
        value: Option<&V>,
    ) -> Result<(), GuaranteeViolation> {
        if revision <= self.complete {
            wrong!("revision {revision} comes after everything up to {} had arrived", self.complete);
        }
        let open = self.open.as_ref().map_or(revision, |(open, _)| *open);
        if open != revision {
            wrong!("revision {revision} comes before the end of {open}");
        }

        // The event must skip no earlier change, and must be a change that happened and that the watcher
        // wants.
        self.misses_nothing(changes, &wants, revision - 1)?;
        match changes.get(&revision).and_then(|changed| changed.get(key)) {
            None => wrong!("key {key:?} did not change at {revision}"),
            Some(changed) if changed.as_ref() != value => {
                wrong!("key {key:?} is reported as {value:?} at {revision}, but was {changed:?}")
            }
            Some(_) if !wants(key, value.is_some()) => {
                wrong!("the watcher does not watch key {key:?} at {revision}, which is now {value:?}")
            }
            Some(_) => {}
        }

        let (_, keys) = self.open.get_or_insert_with(|| (revision, BTreeSet::new()));
        if !keys.insert(key.clone()) {
            wrong!("key {key:?} at {revision} comes twice");
        }
        Ok(())
    }

    /// Checks that the watcher has received all changes of a revision. Call this when an event carries the
    /// revision's number, which marks the revision's last change.
    pub fn end<V>(
        &mut self,
        changes: &Changes<K, V>,
        wants: impl Fn(&K, bool) -> bool,
        revision: u64,
    ) -> Result<(), GuaranteeViolation> {
        let Some((open, keys)) = self.open.take().filter(|(open, _)| *open == revision) else {
            wrong!("revision {revision} ends without any change")
        };
        for (key, value) in changes.get(&open).into_iter().flatten() {
            if wants(key, value.is_some()) && !keys.contains(key) {
                wrong!("revision {revision} ends without key {key:?}");
            }
        }
        self.complete = revision;
        Ok(())
    }

    /// Checks a watch progress notification for the given revision.
    pub fn progress<V>(
        &mut self,
        changes: &Changes<K, V>,
        wants: impl Fn(&K, bool) -> bool,
        revision: u64,
    ) -> Result<(), GuaranteeViolation> {
        if let Some((open, _)) = self.open {
            wrong!("progress up to {revision} comes in the middle of {open}");
        }
        if revision < self.complete {
            wrong!("progress up to {revision} comes after everything up to {} had arrived", self.complete);
        }

        self.misses_nothing(changes, wants, revision)?;
        self.complete = revision;
        Ok(())
    }

    /// Records a lost connection. The changes of an incomplete revision will be delivered again.
    pub fn broke(&mut self) {
        self.open = None;
    }

    /// Checks that the watcher wants no change after `complete`, up to and including the revision `through`.
    fn misses_nothing<V>(
        &self,
        changes: &Changes<K, V>,
        wants: impl Fn(&K, bool) -> bool,
        through: u64,
    ) -> Result<(), GuaranteeViolation> {
        if through <= self.complete {
            return Ok(());
        }
        for (revision, changed) in changes.range(self.complete + 1..=through) {
            if let Some((key, _)) = changed.iter().find(|&(key, value)| wants(key, value.is_some())) {
                wrong!("key {key:?} at {revision} is missing before {}", through + 1);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns test changes that set two keys at revision 2, delete one of them at revision 3, and set
    /// another at revision 5.
    fn changes() -> Changes<&'static str, u32> {
        BTreeMap::from([
            (1, BTreeMap::from([("a", Some(1))])),
            (2, BTreeMap::from([("a", Some(2)), ("b", Some(2))])),
            (3, BTreeMap::from([("a", None)])),
            (5, BTreeMap::from([("c", Some(5))])),
        ])
    }

    fn all(_: &&'static str, _: bool) -> bool {
        true
    }

    fn event(
        watcher: &mut Watcher<&'static str>,
        revision: u64,
        key: &'static str,
        value: Option<u32>,
    ) -> Result<(), GuaranteeViolation> {
        watcher.event(&changes(), all, revision, &key, value.as_ref())
    }

    #[test]
    fn what_is_right_is_right() {
        let (changes, mut watcher) = (changes(), Watcher::new(1));
        event(&mut watcher, 2, "a", Some(2)).unwrap();
        watcher.broke();
        for key in ["b", "a"] {
            event(&mut watcher, 2, key, Some(2)).unwrap();
        }
        watcher.end(&changes, all, 2).unwrap();
        event(&mut watcher, 3, "a", None).unwrap();
        watcher.end(&changes, all, 3).unwrap();
        watcher.progress(&changes, all, 4).unwrap();
        watcher.progress(&changes, all, 4).unwrap();
        assert_eq!(watcher.complete(), 4);
        event(&mut watcher, 5, "c", Some(5)).unwrap();
        watcher.end(&changes, all, 5).unwrap();
    }

    #[test]
    fn each_promise_can_be_broken() {
        type Story = fn(&mut Watcher<&'static str>) -> Result<(), GuaranteeViolation>;
        let broken: [(&str, Story); 10] = [
            ("missing before 3", |w| event(w, 3, "a", None)),
            ("missing before 6", |w| w.progress(&changes(), all, 5)),
            ("comes twice", |w| event(w, 2, "a", Some(2)).and_then(|()| event(w, 2, "a", Some(2)))),
            ("before the end of 2", |w| event(w, 2, "a", Some(2)).and_then(|()| event(w, 3, "a", None))),
            ("ends without", |w| event(w, 2, "a", Some(2)).and_then(|()| w.end(&changes(), all, 2))),
            ("in the middle of 2", |w| {
                event(w, 2, "a", Some(2)).and_then(|()| w.progress(&changes(), all, 2))
            }),
            ("after everything up to 1", |w| event(w, 1, "a", Some(1))),
            ("after everything up to 1", |w| w.progress(&changes(), all, 0)),
            ("is reported as", |w| event(w, 2, "a", Some(3))),
            ("did not change", |w| event(w, 2, "c", Some(3))),
        ];
        for (says, story) in broken {
            let wrong = story(&mut Watcher::new(1)).unwrap_err();
            assert!(wrong.to_string().contains(says), "{wrong}");
        }
        let only_b = |key: &&'static str, _: bool| *key == "b";
        let unasked = Watcher::new(1).event(&changes(), only_b, 2, &"a", Some(&2));
        assert!(unasked.unwrap_err().to_string().contains("does not watch"));
        assert!(Watcher::<&str>::new(1).end(&changes(), all, 2).is_err());
    }
}
