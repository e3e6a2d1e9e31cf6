//! Cursors: a watcher's position in the stream of changes.
//!
//! A cursor reads from the ring buffer of recent changes if it can. Otherwise it returns [`Next::Behind`],
//! and its owner calls [`Cursor::read_history`] on a thread that may block on the disk.

use crate::event::{Event, EventKind, EventPool};
use crate::filter::{Filter, Interest, LargePages, LastChange};
use crate::ring::{Item, Ring, RingHead};
use balsa_store::{Change, Changed, HistoryError, Scan, Values, View};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// The maximum number of changes that one read of history visits.
const ROWS_MAX: usize = 1_000;
/// The maximum number of events in one chunk of a revision that deleted all keys.
const CHUNK_EVENTS_MAX: usize = 256;
/// The approximate number of bytes of keys and values in a page of history. It is small because each of
/// thousands of watchers may hold one.
const PAGE_BYTES: usize = 32 << 10;
/// The size of a page of history for a cursor that has a permit. Each page costs a handoff to another thread,
/// so with small pages a watcher cannot keep up with large values.
const LARGE_PAGE_BYTES: usize = 768 << 10;

/// A watcher's position in the stream of changes.
#[derive(Debug)]
pub struct Cursor {
    filter: Filter,
    /// The watcher has received all events up to this revision.
    after: u64,
    /// The first generation (version) of the registry of watch filters that includes this cursor's filter.
    /// Batches built for an older generation may lack the cursor's changes.
    generation: u64,
    last_change: LastChange,
    /// Whether the cursor has reached the ring's head before. Until then it does not skip, so that a watch
    /// that starts at a compacted revision is told so.
    has_caught_up: bool,
    /// The sequence number of the next batch to read from the ring buffer.
    seq: u64,
    /// Undelivered events read from the store's history. Together with `unfinished`, they cover all revisions
    /// up to `page_through`.
    page: VecDeque<Revision>,
    page_through: u64,
    pool: EventPool,
    large_pages: LargePages,
    /// The permit for a large page, held until the page has been delivered.
    large_page: Option<OwnedSemaphorePermit>,
    /// The changes read from history that come after the undelivered events in `page`, and whose previous
    /// values have not been looked up yet.
    unfinished: VecDeque<Arc<Event>>,
    /// If the cursor is in the middle of a revision that deleted all keys: that revision, and the last key
    /// returned.
    clearing: Option<(u64, Option<Bytes>)>,
}

/// The events of a revision, or one chunk of them if there are very many.
#[derive(Debug)]
pub struct Revision {
    /// The revision at which the events occurred.
    pub revision: u64,
    /// The events; never empty.
    pub events: Vec<Arc<Event>>,
    /// Whether this chunk includes the revision's last event.
    pub is_last: bool,
}

/// The result of [`Cursor::next`].
#[derive(Debug)]
pub enum Next {
    /// The watcher's next events, all from one revision.
    Revision(Revision),
    /// There are no new events yet.
    Wait,
    /// The ring buffer does not have the next events: call [`Cursor::read_history`].
    Behind,
}

impl Cursor {
    /// Creates a cursor positioned after revision `after`. `interest` is the result of registering `filter`.
    pub fn new(filter: Filter, after: u64, interest: &Interest) -> Cursor {
        Cursor {
            filter,
            after,
            generation: interest.generation,
            last_change: interest.last_change.clone(),
            has_caught_up: false,
            seq: 0,
            page: VecDeque::new(),
            page_through: after,
            large_pages: interest.large_pages.clone(),
            pool: interest.events.clone(),
            large_page: None,
            unfinished: VecDeque::new(),
            clearing: None,
        }
    }

    /// Returns the revision up to which the watcher has received all events.
    pub fn after(&self) -> u64 {
        self.after
    }

    /// Returns the watcher's filter.
    pub fn filter(&self) -> &Filter {
        &self.filter
    }

    /// Returns all events that the cursor keeps in memory.
    pub fn backlog(&self) -> impl Iterator<Item = &Arc<Event>> {
        self.page.iter().flat_map(|revision| &revision.events).chain(&self.unfinished)
    }

    /// Returns the events that have been read from history but not delivered yet.
    pub fn page(&self) -> impl Iterator<Item = &Revision> {
        self.page.iter()
    }

    /// Returns the watcher's next events, up to `head`.
    pub fn next(&mut self, ring: &Ring, head: RingHead) -> Next {
        // Events that were read from history come first.
        if let Some(revision) = self.page.pop_front() {
            if revision.is_last {
                self.after = revision.revision;
            }
            self.finish_page();
            return Next::Revision(revision);
        }
        if self.clearing.is_some() || !self.unfinished.is_empty() {
            return Next::Behind;
        }

        // If none of the watched keys has changed since the cursor's position, skip straight to the head.
        if self.has_caught_up && self.last_change.get() <= self.after && self.after < head.revision {
            self.after = head.revision;
            self.seq = head.seq;
        }

        while self.after < head.revision {
            // Find the batch with the next revision. That is usually the expected one. If it is gone or
            // starts too late, search the ring.
            let batch = ring.get(self.seq).filter(|batch| batch.after <= self.after);
            let Some(batch) = batch else {
                match ring.seek(head.seq, self.after) {
                    Some(seq) if seq != self.seq => self.seq = seq,
                    _ => return Next::Behind,
                }
                continue;
            };
            if batch.through <= self.after {
                self.seq += 1;
                continue;
            }

            // A batch from before this watcher's registration may lack its changes.
            if batch.generation < self.generation {
                return Next::Behind;
            }

            let unread = batch.items.partition_point(|item| item.revision() <= self.after);
            if let Some(next) = self.take(&batch.items[unread..]) {
                return next;
            }
            self.after = batch.through;
            self.seq += 1;
        }

        self.has_caught_up = true;
        Next::Wait
    }

    /// Advances the cursor to the first revision among a batch's `items` that matches the watcher's filter.
    fn take(&mut self, items: &[Item]) -> Option<Next> {
        let mut events: Vec<Arc<Event>> = Vec::new();
        for item in items {
            let is_revision_complete = events.first().is_some_and(|first| first.revision != item.revision());
            if is_revision_complete {
                break;
            }

            match item {
                Item::Event(event) if self.wants(event) => events.push(Arc::clone(event)),
                Item::Event(_) => {}

                // The ring lacks the events of these revisions, so stop just before them and read history.
                Item::Clear(revision) if self.filter.deletes => {
                    self.begin_clear(*revision);
                    return Some(Next::Behind);
                }
                Item::Clear(_) => {}
                Item::Large(revision) => {
                    self.after = revision - 1;
                    return Some(Next::Behind);
                }
            }
        }

        let revision = events.first()?.revision;
        self.after = revision;
        Some(Next::Revision(Revision { revision, events, is_last: true }))
    }

    fn wants(&self, event: &Event) -> bool {
        let wants_kind = match event.what {
            EventKind::Put(_) => self.filter.puts,
            EventKind::Delete => self.filter.deletes,
        };
        wants_kind && self.filter.keys.contain(&event.key)
    }

    /// Positions the cursor at the start of a revision that deleted all keys.
    fn begin_clear(&mut self, revision: u64) {
        self.after = revision - 1;
        self.clearing = Some((revision, None));
    }

    /// Reads the watcher's next events from the store's history. May read the disk.
    pub fn read_history(&mut self, view: &View) -> Result<(), HistoryError> {
        if self.large_page.is_none() {
            self.large_page = self.large_pages.try_acquire();
        }

        // Read more only after the changes of the previous read have all been moved to the page.
        if self.unfinished.is_empty() {
            match self.clearing.take() {
                Some((revision, last_key)) => self.read_clear(view, revision, last_key)?,
                None => self.read_changes(view)?,
            }
        }

        self.finish_events(view)?;
        self.finish_page();
        Ok(())
    }

    fn page_bytes(&self) -> usize {
        if self.large_page.is_some() { LARGE_PAGE_BYTES } else { PAGE_BYTES }
    }

    /// Reads the next changes of the watched keys into `unfinished`, up to any revision that deleted all
    /// keys.
    fn read_changes(&mut self, view: &View) -> Result<(), HistoryError> {
        let (start, end) = self.filter.keys.bounds();
        let keys = (start.as_ref().map(|key| &key[..]), end.as_ref().map(|key| &key[..]));
        let changes = view.changes(self.after, keys, ROWS_MAX, self.page_bytes())?;
        self.page_through = changes.through;

        for Change { revision, what, before, nth } in changes.items {
            let (key, what) = match what {
                Changed::Put { key, value } => (key, EventKind::Put(value)),
                Changed::Delete { key } => (key, EventKind::Delete),
                Changed::Clear if self.filter.deletes => {
                    self.page_through = revision - 1;
                    self.clearing = Some((revision, None));
                    break;
                }
                Changed::Clear => continue,
            };

            let mut event = Event::new(revision, key, what, None);
            event.nth = nth;
            event.before = before;
            if self.wants(&event) {
                self.unfinished.push_back(self.pool.share(event));
            }
        }
        Ok(())
    }

    /// Adds previous values to the changes read from history, and moves them to the page of undelivered
    /// events until it is full.
    fn finish_events(&mut self, view: &View) -> Result<(), HistoryError> {
        let mut bytes = 0;
        while bytes < self.page_bytes() {
            let Some(mut event) = self.unfinished.pop_front() else { break };
            let revision = event.revision;

            // Only previous values count toward the page, because the read has already limited the changes.
            if self.filter.prev {
                let prev = view.value_before(&event.key, revision, event.before)?;
                let mut with_prev = Event::new(revision, event.key.clone(), event.what.clone(), Some(prev));
                with_prev.nth = event.nth;
                event = self.pool.share(with_prev);
                bytes += event.bytes();
            }

            // Group the events by revision. A page can end in the middle of one.
            let is_last = self.unfinished.front().is_none_or(|next| next.revision != revision);
            match self.page.back_mut() {
                Some(last) if last.revision == revision => {
                    last.events.push(event);
                    last.is_last = is_last;
                }
                _ => self.page.push_back(Revision { revision, events: vec![event], is_last }),
            }
        }
        Ok(())
    }

    /// Reads the keys that existed just before a revision that deleted all keys.
    fn read_clear(
        &mut self,
        view: &View,
        revision: u64,
        last_key: Option<Bytes>,
    ) -> Result<(), HistoryError> {
        // Continue after the last key of the previous chunk.
        let (start, end) = self.filter.keys.bounds();
        let start = last_key.map_or(start, Bound::Excluded);
        let start = start.as_ref().map(|key| &key[..]);
        let end = end.as_ref().map(|key| &key[..]);

        let values = if self.filter.prev { Values::Wanted } else { Values::LeftOut };
        let scan = Scan { values, ..Scan::new(start, end) };
        let existing = view.page_at(revision - 1, scan, CHUNK_EVENTS_MAX, self.page_bytes())?;
        let is_last = !existing.more;
        if !is_last && let Some((key, _)) = existing.items.last() {
            self.clearing = Some((revision, Some(key.clone())));
        }

        // The watcher sees the revision as one deletion for each of those keys.
        let deletions = existing.items.into_iter().map(|(key, value)| {
            let prev = self.filter.prev.then_some(Some(value));
            self.pool.share(Event::new(revision, key, EventKind::Delete, prev))
        });
        let events: Vec<Arc<Event>> = deletions.collect();

        self.page_through = if is_last { revision } else { revision - 1 };
        if !events.is_empty() {
            self.page.push_back(Revision { revision, events, is_last });
        }
        Ok(())
    }

    /// Advances the cursor to the end of the page of events read from history, once all of them have been
    /// delivered.
    fn finish_page(&mut self) {
        if self.page.is_empty() && self.unfinished.is_empty() {
            self.after = self.after.max(self.page_through);
            self.large_page = None;

            // Free the capacity of the queues, which thousands of idle watchers would otherwise keep.
            self.page = VecDeque::new();
            self.unfinished = VecDeque::new();
        }
    }
}
