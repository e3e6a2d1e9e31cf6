//! A simulated etcd client with several watches on one stream, served by the production [`Multiplex`].
//!
//! Like real etcd clients, it applies a stream's progress notification to all its watches, and resumes each
//! watch after the last revision that it received. Client requests, work of the watch hub, new store states
//! and steps of the stream interleave at random.

use super::network::Slot;
use super::report::Report;
use super::watchers::{Hub, check_events, draw_filter, wants};
use crate::random::Random;
use balsa_check::watch::{Changes, GuaranteeViolation, Watcher};
use balsa_store::command::Value;
use balsa_store::{HistoryError, View};
use balsa_watch::{Cursor, Filter, Multiplex, Revision, Step};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The number of distinct watch IDs. It is small, so that IDs are reused.
const IDS: u64 = 4;

/// A simulated etcd watch client, together with the server side of its stream.
pub struct WatchStream {
    random: Random,
    watches: BTreeMap<i64, (Filter, Watcher<Bytes>)>,
    /// The member slot and process incarnation of the node that the stream is connected to.
    at: Option<(Slot, u64)>,
    hub: Hub,
    multiplex: Multiplex,
}

/// The inputs for one turn of a simulated watch stream.
pub struct TurnInput<'a> {
    /// The member slot and process incarnation of the node that serves the stream.
    pub at: (Slot, u64),
    /// The current state of the node's store.
    pub view: &'a View,
    /// All committed changes.
    pub changes: &'a Changes<Bytes, Value>,
}

impl WatchStream {
    /// Creates a client without watches.
    pub fn new(random: Random) -> WatchStream {
        WatchStream {
            random,
            watches: BTreeMap::new(),
            at: None,
            hub: Hub::default(),
            multiplex: Multiplex::default(),
        }
    }

    /// Performs some random actions on the watch stream, and checks everything that the client receives.
    pub fn turn(&mut self, input: &TurnInput<'_>, report: &mut Report) -> Result<(), GuaranteeViolation> {
        self.connect(input);
        let newest = input.view.revision();
        for _ in 0..self.random.between(1, 30) {
            let id = self.random.below(IDS).cast_signed();
            match self.random.below(50) {
                0 => self.remove(id),
                1..4 if !self.watches.contains_key(&id) => {
                    let after = *self.random.pick(&[newest, newest.saturating_sub(30), newest + 5]);
                    self.watches.insert(id, (draw_filter(&mut self.random), Watcher::new(after)));
                    self.open(id);
                }
                4..7 => self.multiplex.request_stream_progress(newest),
                7..9 => self.multiplex.request_progress(id),
                9..14 => self.multiplex.wake(id),
                14..20 => drop(self.hub.follow(input.view)),
                _ => drop(self.step(input, report)?),
            }
        }
        Ok(())
    }

    /// Requests a progress notification on an idle cluster. Returns whether all watches then report the
    /// node's revision.
    pub fn catches_up(
        &mut self,
        input: &TurnInput<'_>,
        report: &mut Report,
    ) -> Result<bool, GuaranteeViolation> {
        self.connect(input);
        let newest = input.view.revision();
        for id in 0..IDS.cast_signed() {
            if self.watches.get(&id).is_some_and(|(_, checker)| checker.complete() > newest) {
                self.remove(id);
            }
        }
        self.hub.follow_all(input.view);
        while self.step(input, report)? {}
        self.multiplex.request_stream_progress(newest);
        while self.step(input, report)? {}
        Ok(self.watches.values().all(|(_, checker)| checker.complete() == newest))
    }

    fn connect(&mut self, input: &TurnInput<'_>) {
        if self.at.replace(input.at) != Some(input.at) {
            (self.hub, self.multiplex) = Default::default();
            self.hub.feed.restart(input.view, &self.hub.interests);
            (0..IDS.cast_signed()).for_each(|id| self.open(id));
        }
    }

    fn open(&mut self, id: i64) {
        if let Some((filter, checker)) = self.watches.get(&id) {
            let interest = self.hub.interests.add(filter);
            self.multiplex.add(id, Cursor::new(filter.clone(), checker.complete(), &interest));
        }
    }

    fn remove(&mut self, id: i64) {
        if let Some((filter, _)) = self.watches.remove(&id) {
            self.hub.interests.remove(&filter);
            self.multiplex.remove(id);
        }
    }

    /// Advances the server side of the watch stream by one step. Returns whether there was anything to do.
    fn step(&mut self, input: &TurnInput<'_>, report: &mut Report) -> Result<bool, GuaranteeViolation> {
        let Some(step) = self.multiplex.next(&self.hub.ring) else {
            return Ok(self.multiplex.begin_round(self.hub.feed.head()));
        };
        self.carry_out(step, input, report).map(|()| true)
    }

    fn carry_out(
        &mut self,
        step: Step,
        input: &TurnInput<'_>,
        report: &mut Report,
    ) -> Result<(), GuaranteeViolation> {
        match step {
            Step::Events(id, events) => {
                let Some((filter, checker)) = self.watches.get_mut(&id) else {
                    panic!("watch {id} has ended")
                };
                for events in events.chunk_by(|one, next| one.revision == next.revision) {
                    let revision =
                        Revision { revision: events[0].revision, events: events.to_vec(), is_last: true };
                    check_events(checker, filter, &revision, input.changes)?;
                }
                report.saw("events on a shared stream");
            }
            Step::Progress(of, revision) => {
                for (_, (filter, checker)) in
                    self.watches.iter_mut().filter(|(id, _)| of.is_none_or(|of| of == **id))
                {
                    checker.progress(input.changes, |key, is_put| wants(filter, key, is_put), revision)?;
                }
                report.saw("progress on a shared stream");
            }
            Step::ReadHistory(id) => {
                for step in self.multiplex.read_history(id, &self.hub.ring, input.view) {
                    self.carry_out(step, input, report)?;
                }
            }
            Step::Unreadable(id, HistoryError::Compacted { .. }) => self.remove(id),
            Step::Unreadable(id, error) => panic!("cannot read history for watch {id}: {error}"),
            Step::TooLarge(_, revision) => panic!("revision {revision} is not that large"),
        }
        Ok(())
    }
}
