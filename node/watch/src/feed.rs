//! The writer of the ring: follows the store's published states and prepares their changes.

use crate::event::{Event, What};
use crate::filter::{Interests, Wanted};
use crate::ring::{BATCHES_MAX, Batch, Item, Ring};
use balsa_store::{Change, Changed, PastError, View};
use std::collections::VecDeque;
use std::sync::Arc;

/// The most changes in a batch (the last revision is completed even so).
const ROWS_MAX: usize = 1_000;
/// The most bytes of changes in a batch (the last revision is completed even so).
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The most memory for a batch, including previous values (the last event is completed even so).
const BATCH_MEMORY_MAX: usize = 4 << 20;
/// The approximate maximum memory for the ring. Older batches are dropped.
const RING_BYTES_MAX: usize = 16 << 20;

/// The result of looking for new changes in the store.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fed {
    /// There are none.
    Nothing,
    /// There are only changes that no watcher wants: none has to wake.
    Quiet,
    /// The newest batch has changes for some watchers.
    News,
    /// The store has skipped revisions, so all watchers must check their positions.
    Leap,
}

/// Follows the store.
#[derive(Debug, Default)]
pub struct Feed {
    /// The number of the newest batch.
    seq: u64,
    /// The ring reaches up to this revision.
    through: u64,
    /// Number and memory of each batch in the ring, oldest first.
    held: VecDeque<(u64, usize)>,
    held_bytes: usize,
    /// The number and memory of new batches; see [`Feed::is_half_on`].
    since_half: (usize, usize),
}

impl Feed {
    /// The number of the newest batch, and the revision that it reaches.
    pub fn head(&self) -> (u64, u64) {
        (self.seq, self.through)
    }

    /// Whether half of the ring has been replaced since this last returned `true`. Watchers that have slept meanwhile must
    /// then move on, or the ring leaves them behind.
    pub fn is_half_on(&mut self) -> bool {
        let (batches, bytes) = self.since_half;
        let is_half_on = batches >= BATCHES_MAX / 2 || bytes >= RING_BYTES_MAX / 2;
        if is_half_on {
            self.since_half = (0, 0);
        }
        is_half_on
    }

    /// Begins at this state; older changes come from history.
    pub fn restart(&mut self, view: &View) {
        self.through = view.revision();
    }

    /// The next changes are gone, for example because of a snapshot. Watchers that miss something turn to history, and learn
    /// it there.
    fn leap(&mut self, view: &View) -> Fed {
        self.restart(view);
        Fed::Leap
    }

    /// Puts the next batch of changes into the ring. Consecutive batches without wanted changes share a single place, so
    /// that a watcher that sleeps meanwhile still finds the next one.
    pub fn follow(&mut self, ring: &Ring, view: &View, interests: &Interests) -> Result<Fed, PastError> {
        if view.revision() <= self.through {
            return Ok(Fed::Nothing);
        }
        // Read this first: watchers that register from now on turn to history for what this batch may lack.
        let generation = interests.generation();
        let wanted = |key: &[u8]| interests.wanted(key) > Wanted::No;
        let changes = match view.news(self.through, wanted, ROWS_MAX, BATCH_BYTES_MAX) {
            Err(PastError::Compacted { .. }) => return Ok(self.leap(view)),
            changes => changes?,
        };
        let after = self.through;
        self.through = changes.through;
        let mut bytes = 0;
        let mut items: Vec<Item> = Vec::with_capacity(changes.items.len());
        for Change { revision, what, nth, .. } in changes.items {
            match items.last() {
                Some(Item::Large(large)) if *large == revision => continue,
                Some(last) if bytes > BATCH_MEMORY_MAX && last.revision() < revision => {
                    self.through = revision - 1;
                    break;
                }
                _ => {}
            }
            let (key, what) = match what {
                Changed::Put { key, value } => (key, What::Put(value)),
                Changed::Delete { key } => (key, What::Delete),
                Changed::Clear => {
                    items.push(Item::Clear(revision));
                    continue;
                }
            };
            let prev = match interests.wanted(&key) {
                Wanted::WithPrev => match view.value_before_news(&key, revision) {
                    Err(PastError::Compacted { .. }) => return Ok(self.leap(view)),
                    prev => Some(prev?),
                },
                _ => None,
            };
            let mut event = Event::new(revision, key, what, prev);
            event.nth = nth;
            bytes += event.bytes();
            items.push(Item::Event(Arc::new(event)));
            let first = items.partition_point(|item| item.revision() < revision);
            if bytes > BATCH_MEMORY_MAX && items.len() - first > 1 {
                bytes -= items.drain(first..).map(|item| item.bytes()).sum::<usize>();
                items.push(Item::Large(revision));
            }
        }
        let fed = if items.is_empty() { Fed::Quiet } else { Fed::News };
        let goes_on = |last: &Arc<Batch>| {
            last.items.is_empty() && last.through == after && last.generation == generation
        };
        if fed == Fed::Quiet
            && let Some(last) = ring.get(self.seq).filter(goes_on)
        {
            ring.put(Batch { seq: self.seq, after: last.after, through: self.through, generation, items });
            return Ok(fed);
        }
        self.seq += 1;
        ring.put(Batch { seq: self.seq, after, through: self.through, generation, items });
        self.hold(ring, bytes);
        Ok(fed)
    }

    /// Limits the memory of the ring.
    fn hold(&mut self, ring: &Ring, bytes: usize) {
        self.held.push_back((self.seq, bytes));
        self.held_bytes += bytes;
        self.since_half.0 += 1;
        self.since_half.1 += bytes;
        while self.held_bytes > RING_BYTES_MAX && self.held.len() > 1 {
            if let Some((seq, bytes)) = self.held.pop_front() {
                self.held_bytes -= bytes;
                if ring.get(seq).is_some() {
                    ring.drop_one(seq);
                }
            }
        }
        // Forget batches that newer ones have replaced.
        while self.held.front().is_some_and(|(seq, _)| ring.get(*seq).is_none()) {
            if let Some((_, bytes)) = self.held.pop_front() {
                self.held_bytes -= bytes;
            }
        }
    }
}
