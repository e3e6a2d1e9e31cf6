//! A client of etcd's API: several watches on one stream, by production's [`Multiplex`].
//!
//! As the real ones, it applies progress of the stream to all its watches, and continues each after the last revision that it has
//! heard of. Requests, the hub, new states and single steps of the stream interleave at random.

use super::network::Place;
use super::report::Report;
use super::watchers::{Hub, draw_filter, judge, wants};
use crate::random::Random;
use balsa_check::watch::{Changes, Watcher, Wrong};
use balsa_store::command::Value;
use balsa_store::{PastError, View};
use balsa_watch::{Cursor, Filter, Multiplex, Revision, Step};
use bytes::Bytes;
use std::collections::BTreeMap;

/// IDs are drawn from so many, so that they are used again.
const IDS: u64 = 4;

/// The client, and its side of a node.
pub struct WatchStream {
    random: Random,
    watches: BTreeMap<i64, (Filter, Watcher<Bytes>)>,
    /// The node, and the life of its process.
    at: Option<(Place, u64)>,
    hub: Hub,
    multiplex: Multiplex,
}

/// What a turn looks at.
pub struct Sight<'a> {
    /// The node, and the life of its process.
    pub at: (Place, u64),
    /// Its state.
    pub view: &'a View,
    /// What has really happened.
    pub changes: &'a Changes<Bytes, Value>,
}

impl WatchStream {
    /// A client without watches.
    pub fn new(random: Random) -> WatchStream {
        WatchStream {
            random,
            watches: BTreeMap::new(),
            at: None,
            hub: Hub::default(),
            multiplex: Multiplex::default(),
        }
    }

    /// Does a few things, and checks everything that arrives.
    pub fn turn(&mut self, sight: &Sight<'_>, report: &mut Report) -> Result<(), Wrong> {
        self.connect(sight);
        let newest = sight.view.revision();
        for _ in 0..self.random.between(1, 30) {
            let id = self.random.below(IDS).cast_signed();
            match self.random.below(50) {
                0 => self.remove(id),
                1..4 if !self.watches.contains_key(&id) => {
                    let after = *self.random.pick(&[newest, newest.saturating_sub(30), newest + 5]);
                    self.watches.insert(id, (draw_filter(&mut self.random), Watcher::new(after)));
                    self.open(id);
                }
                4..7 => self.multiplex.ask_all(newest),
                7..9 => self.multiplex.ask_one(id),
                9..14 => self.multiplex.wake(id),
                14..20 => drop(self.hub.follow(sight.view)),
                _ => drop(self.step(sight, report)?),
            }
        }
        Ok(())
    }

    /// Asks for progress while nothing else happens. Returns whether all watches then know that they have the node's state.
    pub fn catches_up(&mut self, sight: &Sight<'_>, report: &mut Report) -> Result<bool, Wrong> {
        self.connect(sight);
        let newest = sight.view.revision();
        for id in 0..IDS.cast_signed() {
            if self.watches.get(&id).is_some_and(|(_, checker)| checker.complete() > newest) {
                self.remove(id);
            }
        }
        self.hub.follow_all(sight.view);
        while self.step(sight, report)? {}
        self.multiplex.ask_all(newest);
        while self.step(sight, report)? {}
        Ok(self.watches.values().all(|(_, checker)| checker.complete() == newest))
    }

    fn connect(&mut self, sight: &Sight<'_>) {
        if self.at.replace(sight.at) != Some(sight.at) {
            (self.hub, self.multiplex) = Default::default();
            self.hub.feed.restart(sight.view);
            (0..IDS.cast_signed()).for_each(|id| self.open(id));
        }
    }

    fn open(&mut self, id: i64) {
        if let Some((filter, checker)) = self.watches.get(&id) {
            let generation = self.hub.interests.add(filter).generation;
            self.multiplex.add(id, Cursor::new(filter.clone(), checker.complete(), generation));
        }
    }

    fn remove(&mut self, id: i64) {
        if let Some((filter, _)) = self.watches.remove(&id) {
            self.hub.interests.remove(&filter);
            self.multiplex.remove(id);
        }
    }

    /// Returns whether there was anything to do.
    fn step(&mut self, sight: &Sight<'_>, report: &mut Report) -> Result<bool, Wrong> {
        match self.multiplex.next(&self.hub.ring) {
            None => return Ok(self.multiplex.begin_round(self.hub.feed.head())),
            Some(Step::Events(id, events)) => {
                let Some((filter, checker)) = self.watches.get_mut(&id) else {
                    panic!("watch {id} has ended")
                };
                for events in events.chunk_by(|one, next| one.revision == next.revision) {
                    let revision =
                        Revision { revision: events[0].revision, events: events.to_vec(), is_last: true };
                    judge(checker, filter, &revision, sight.changes)?;
                }
                report.saw("events on a shared stream");
            }
            Some(Step::Progress(of, revision)) => {
                for (_, (filter, checker)) in
                    self.watches.iter_mut().filter(|(id, _)| of.is_none_or(|of| of == **id))
                {
                    checker.progress(sight.changes, |key, is_put| wants(filter, key, is_put), revision)?;
                }
                report.saw("progress on a shared stream");
            }
            Some(Step::ReadHistory(id)) => {
                match self.multiplex.cursor(id).map(|cursor| cursor.read_history(sight.view)) {
                    Some(Ok(())) => {}
                    Some(Err(PastError::Compacted { .. })) => self.remove(id),
                    other => panic!("cannot read history for watch {id}: {other:?}"),
                }
            }
            Some(Step::TooLarge(_, revision)) => panic!("revision {revision} is not that large"),
        }
        Ok(true)
    }
}
