//! The feed, the only writer of the watchers' ring buffer: reads new changes from the store, and groups them
//! into batches.

use crate::event::{Event, EventKind};
use crate::filter::{Interests, Wanted};
use crate::ring::{BATCHES_MAX, Batch, Item, Ring, RingHead};
use balsa_store::{Change, Changed, HistoryError, View};
use std::collections::VecDeque;

/// The maximum number of changes in a batch. A batch may exceed it to complete its last revision.
const ROWS_MAX: usize = 1_000;
/// The maximum size of the changes in a batch, in bytes. A batch may exceed it to complete its last revision.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum memory of a batch in bytes, including previous values. A batch may exceed it by its last
/// event.
const BATCH_MEMORY_MAX: usize = 4 << 20;
/// The approximate memory limit of the ring buffer, in bytes. Above it, the oldest batches are dropped.
const RING_BYTES_MAX: usize = 16 << 20;

/// The result of [`Feed::follow`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FeedResult {
    /// The store has no new changes.
    Nothing,
    /// No watcher wants the new changes, so no watcher has to be woken.
    Quiet,
    /// The newest batch has changes for some watchers.
    News,
    /// The store has skipped revisions, so all watchers must check their positions.
    Gap,
}

/// The ring buffer's writer, which copies new changes from the store in batches.
#[derive(Debug, Default)]
pub struct Feed {
    /// The sequence number of the ring buffer's newest batch.
    seq: u64,
    /// The last revision that the ring buffer covers.
    through: u64,
    /// The sequence number and memory size of each batch in the ring buffer, oldest first.
    held: VecDeque<(u64, usize)>,
    held_bytes: usize,
    /// The number of batches added since [`Feed::is_half_replaced`] last returned `true`.
    added_batches: usize,
    /// The memory of those batches, in bytes.
    added_bytes: usize,
}

impl Feed {
    /// Returns the position of the ring buffer's newest batch.
    pub fn head(&self) -> RingHead {
        RingHead { seq: self.seq, revision: self.through }
    }

    /// Returns whether half of the ring buffer has been replaced since this method last returned `true`. Idle
    /// watchers must then be woken, or their next batch is overwritten.
    pub fn is_half_replaced(&mut self) -> bool {
        let is_half_replaced =
            self.added_batches >= BATCHES_MAX / 2 || self.added_bytes >= RING_BYTES_MAX / 2;
        if is_half_replaced {
            self.added_batches = 0;
            self.added_bytes = 0;
        }
        is_half_replaced
    }

    /// Skips the feed (the ring buffer's writer) ahead to the revision of `view`. Cursors read older changes
    /// from the store's history.
    pub fn restart(&mut self, view: &View, interests: &Interests) {
        self.through = view.revision();
        interests.record_unknown_changes(self.through);
    }

    /// Skips changes that are no longer available, for example after a snapshot. Cursors that needed them
    /// read history, which reports the compaction.
    fn skip_ahead(&mut self, view: &View, interests: &Interests) -> FeedResult {
        self.restart(view, interests);
        FeedResult::Gap
    }

    /// Puts the next batch of changes into the ring buffer. Consecutive empty batches are merged, so that
    /// they do not evict an idle watcher's next batch.
    pub fn follow(
        &mut self,
        ring: &Ring,
        view: &View,
        interests: &Interests,
    ) -> Result<FeedResult, HistoryError> {
        // Read the filter registry's generation (version) before building the batch, so that watchers that
        // register from now on read the store's history instead of this batch.
        let generation = interests.begin_batch(self.through);
        if view.revision() <= self.through {
            return Ok(FeedResult::Nothing);
        }

        // Read the new changes of watched keys. If they or their previous values are gone, skip them all.
        let is_wanted = |key: &[u8]| interests.record_change(key, view.revision());
        let changes = match view.recent_changes(self.through, is_wanted, ROWS_MAX, BATCH_BYTES_MAX) {
            Err(HistoryError::Compacted { .. }) => return Ok(self.skip_ahead(view, interests)),
            changes => changes?,
        };
        let after = self.through;
        self.through = changes.through;
        let (items, bytes) = match self.build_items(changes.items, view, interests) {
            Err(HistoryError::Compacted { .. }) => return Ok(self.skip_ahead(view, interests)),
            built => built?,
        };

        // An empty batch extends the newest one, if that is empty too and was built for the same watchers.
        let is_quiet = items.is_empty();
        if is_quiet
            && let Some(last) = ring.get(self.seq)
            && last.items.is_empty()
            && last.through == after
            && last.generation == generation
        {
            ring.put(Batch { seq: self.seq, after: last.after, through: self.through, generation, items });
            return Ok(FeedResult::Quiet);
        }

        self.seq += 1;
        ring.put(Batch { seq: self.seq, after, through: self.through, generation, items });
        self.account(ring, bytes);
        Ok(if is_quiet { FeedResult::Quiet } else { FeedResult::News })
    }

    /// Turns changes into the items of a batch, and returns them with their memory in bytes. If not all of
    /// them fit, moves `self.through` back to where the batch ends.
    fn build_items(
        &mut self,
        changes: Vec<Change>,
        view: &View,
        interests: &Interests,
    ) -> Result<(Vec<Item>, usize), HistoryError> {
        let pool = interests.events();
        let mut bytes = 0;
        let mut items: Vec<Item> = Vec::with_capacity(changes.len());
        for Change { revision, what, nth, .. } in changes {
            // Skip the rest of a revision that is too large. A full batch ends between two revisions.
            match items.last() {
                Some(Item::Large(large)) if *large == revision => continue,
                Some(last) if bytes > BATCH_MEMORY_MAX && last.revision() < revision => {
                    self.through = revision - 1;
                    break;
                }
                _ => {}
            }

            let (key, what) = match what {
                Changed::Put { key, value } => (key, EventKind::Put(value)),
                Changed::Delete { key } => (key, EventKind::Delete),
                Changed::Clear => {
                    interests.record_unknown_changes(revision);
                    items.push(Item::Clear(revision));
                    continue;
                }
            };
            let prev = match interests.wanted(&key) {
                Wanted::WithPrev => Some(view.value_before_recent(&key, revision)?),
                Wanted::Plain | Wanted::No => None,
            };

            let mut event = Event::new(revision, key, what, prev);
            event.nth = nth;
            bytes += event.bytes();
            items.push(Item::Event(pool.add(event)));

            // A revision of several events that overflows the batch is left for the cursors to read from
            // history, in chunks.
            let revision_start = items.partition_point(|item| item.revision() < revision);
            if bytes > BATCH_MEMORY_MAX && items.len() - revision_start > 1 {
                bytes -= items.drain(revision_start..).map(|item| item.bytes()).sum::<usize>();
                items.push(Item::Large(revision));
            }
        }
        Ok((items, bytes))
    }

    /// Accounts for a new batch, and evicts old ones until the ring is within its memory limit.
    fn account(&mut self, ring: &Ring, bytes: usize) {
        self.held.push_back((self.seq, bytes));
        self.held_bytes += bytes;
        self.added_batches += 1;
        self.added_bytes += bytes;

        // The newest batch always stays. An old batch's slot may already hold a newer one, which must stay
        // too.
        while self.held_bytes > RING_BYTES_MAX
            && self.held.len() > 1
            && let Some((seq, bytes)) = self.held.pop_front()
        {
            self.held_bytes -= bytes;
            if ring.get(seq).is_some() {
                ring.evict(seq);
            }
        }

        // Stop accounting for batches that newer ones have overwritten in the ring buffer.
        while let Some((_, bytes)) = self.held.pop_front_if(|(seq, _)| ring.get(*seq).is_none()) {
            self.held_bytes -= bytes;
        }
    }
}
