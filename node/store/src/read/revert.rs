//! Planning the revert of a set of revisions, in batches that each fit into one write.
//!
//! A key is reverted if it is still as its last change in the set left it. Later changes that cancel each
//! other do not count, so reverts work like a stack. The key returns to its state before the *run* that ends
//! with that change: the changes of the key that are in the set and follow each other. So a write by another
//! client stays, whether it came later or in between. The set is read from old to new, and a key is handled
//! at the first change of its last run.
//!
//! A batch is computed from the current state alone, so a revert can be interrupted and repeated.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;

use super::history::HistoryError;
use super::page_size::page_size;
use super::versions::Version;
use super::view::View;
use crate::LeaseKind;
use crate::command::{BULK_BYTES, BULK_CHANGES_MAX, Bulk, BulkChange, Operation, Value};
use crate::format::rows::{INLINE_VALUE_BYTES_MAX, KeyRange};

/// The size of the changes that are searched at once.
const SEARCH_BYTES: usize = 1 << 20;
/// The number of versions after which a batch ends, even if it has no keys.
const BATCH_STEPS: usize = 3 * BULK_CHANGES_MAX;
/// The number of changes that are searched at once for the next revisions that concern the keys.
const SEARCH_CHANGES: usize = 256;
/// The approximate size of a key's two rows, without the key and the value.
const ROW_BYTES: usize = 64;

/// What to revert.
#[derive(Debug, Clone, Copy)]
pub struct Revert<'a> {
    /// The revisions, as ascending ranges that do not overlap. There is at least one, and none is 0.
    pub revisions: &'a [RangeInclusive<u64>],
    /// If set, only the keys of this revision are reverted, and only if they are still as it left them.
    pub only: Option<u64>,
    /// The keys.
    pub keys: KeyRange<'a>,
    /// Whether to revert the keys that are otherwise left alone as [`RevertAction::Leased`]. They keep their
    /// current lease, if any.
    pub include_leased: bool,
    /// The revision at which an earlier attempt has written this batch. Any later change is a conflict, even
    /// if it recreates the state after the set, such as a second deletion of a restored key.
    pub attempted_at: Option<u64>,
}

/// The treatment of a key that the reverted revisions changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevertAction {
    /// The key gets its previous value back.
    Put,
    /// The key is deleted, because the revisions created it.
    Delete,
    /// The key already has its previous state.
    AlreadyReverted {
        /// The revision that gave it this state.
        revision: u64,
        /// Whether the key exists.
        exists: bool,
    },
    /// The key is left alone, because it was changed again.
    ChangedSince,
    /// The key is left alone, because it was created, deleted or handed over with a lease. It may stand for a
    /// lock or a live process.
    Leased,
}

/// The place at which a batch begins. The default is the start of the revert.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RevertPosition {
    /// The oldest revision that has changed one of the keys, or 0 if none was found yet. The revert needs the
    /// history from there on.
    pub oldest: u64,
    /// The next revision to handle.
    pub revision: u64,
    /// The next key of that revision, or empty for its first.
    pub key: Bytes,
}

/// One step of a revert.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RevertBatch {
    /// The keys, in the order of the history.
    pub keys: Vec<(Bytes, RevertAction)>,
    /// The write that reverts the keys, unless one of them changes first.
    pub write: Option<Operation>,
    /// The approximate space that the write takes in the store.
    pub stored_bytes: u64,
    /// The number of changes in the part of the history that the batch covers.
    pub changes: u64,
    /// The start of the next batch, or `None` after the last one.
    pub next: Option<RevertPosition>,
}

impl Revert<'_> {
    /// Returns the first revision of the range that has `revision`, or `None` if the set does not have it.
    fn range_start(&self, revision: u64) -> Option<u64> {
        let range = self.revisions.get(self.revisions.partition_point(|range| *range.end() < revision))?;
        range.contains(&revision).then_some(*range.start())
    }

    fn has(&self, revision: u64) -> bool {
        self.range_start(revision).is_some()
    }
}

impl View {
    /// Plans the batch of a revert that begins at `from`.
    pub fn plan_revert(
        &self,
        revert: Revert<'_>,
        from: &RevertPosition,
    ) -> Result<RevertBatch, HistoryError> {
        self.check_keys(revert.keys)?;
        if from.oldest > 0 {
            self.check_readable(from.oldest - 1)?;
        }

        let mut planner = Planner {
            view: self,
            revert,
            batch: RevertBatch::default(),
            changes: Vec::new(),
            oldest: from.oldest,
            steps: 0,
            bytes: 0,
        };
        let next = planner.fill(from)?;
        let next = next.map(|(revision, key)| RevertPosition { oldest: planner.oldest, revision, key });

        let changes = planner.changes;
        let write = (!changes.is_empty()).then(|| Operation::Bulk(Bulk { changes, ..Bulk::default() }));
        Ok(RevertBatch { write, next, ..planner.batch })
    }
}

/// Returns the parts of a value that a client has chosen.
fn content(value: &Value) -> (&Bytes, Option<&str>, u64) {
    (&value.value, value.content_type.as_deref(), value.lease)
}

/// A batch under construction.
struct Planner<'a> {
    view: &'a View,
    revert: Revert<'a>,
    batch: RevertBatch,
    changes: Vec<BulkChange>,
    oldest: u64,
    steps: usize,
    /// The size of the listed keys and their previous values.
    bytes: usize,
}

impl Planner<'_> {
    /// Fills the batch, and returns the revision and the key that no longer fit.
    fn fill(&mut self, from: &RevertPosition) -> Result<Option<(u64, Bytes)>, HistoryError> {
        let view = self.view;
        let Revert { revisions, only, keys, .. } = self.revert;
        let only = only.map(|revision| [revision..=revision]);

        for range in only.as_ref().map_or(revisions, |only| only) {
            let mut next = from.revision.max(*range.start());
            while next <= *range.end() {
                if self.steps >= page_size(BATCH_STEPS) {
                    return Ok(Some((next, Bytes::new())));
                }

                // Find the next revisions that concern the keys. The previous batch may have ended within a
                // revision, which then continues at its next key.
                let is_begun = next == from.revision && !from.key.is_empty();
                let (found, through) = if is_begun || next == *range.end() {
                    (vec![next], next)
                } else {
                    self.search(next..=*range.end())?
                };
                let start = if is_begun { Bound::Included(&from.key[..]) } else { keys.0 };

                for revision in found {
                    for change in view.replaced_by(revision, (start, keys.1))? {
                        let (key, before) = change?;
                        // A copy does not keep the key's block in memory.
                        let key = Bytes::copy_from_slice(&key);
                        if self.steps >= page_size(BATCH_STEPS) || !self.add(revision, &key, before)? {
                            return Ok(Some((revision, key)));
                        }
                        self.batch.changes += 1;
                        self.steps += 1;
                    }
                }

                next = through + 1;
                self.steps += 1;
            }
        }
        Ok(None)
    }

    /// Returns the first of `revisions` that may have changed the keys, and the last revision that was
    /// searched.
    fn search(&mut self, revisions: RangeInclusive<u64>) -> Result<(Vec<u64>, u64), HistoryError> {
        let after = revisions.start() - 1;
        let last = *revisions.end();
        let size = page_size(SEARCH_CHANGES);
        let page = self.view.changes_until(after, last, self.revert.keys, size, SEARCH_BYTES)?;

        let mut found: Vec<u64> = page.items.iter().map(|change| change.revision).collect();
        found.dedup();
        self.steps += size.saturating_sub(found.len());
        Ok((found, page.through))
    }

    /// Handles the change of `key` at `revision`, which replaced `before`. Returns `false` if the batch has
    /// no capacity for it.
    fn add(&mut self, revision: u64, key: &Bytes, mut before: Version) -> Result<bool, HistoryError> {
        let view = self.view;
        let revert = self.revert;
        if self.oldest == 0 {
            self.oldest = revision;
        }

        // A key is handled at the first change of a run, so skip a change that continues one. With `only`,
        // the run's other changes are not visited, so go back to its start instead.
        while revert.has(before.revision) {
            if revert.only.is_none() {
                return Ok(true);
            }
            self.steps += 1;
            before = view.previous_version(key, before)?;
        }

        // Only the key's last run is reverted.
        let newest = view.version_at(key, view.revision())?;
        let last = self.last_in_set(key, newest.clone())?;
        if revert.only.is_none() && !self.is_run(key, revision, &last)? {
            return Ok(true);
        }

        let written_at = newest.revision;
        let before = before.into_value();
        let now = newest.into_value();
        let last = last.into_value();
        let is_unchanged = last.as_ref().map(content) == now.as_ref().map(content)
            && revert.attempted_at.is_none_or(|attempt| written_at <= attempt);
        let action = match self.choose(before.as_ref(), now.as_ref()) {
            None => RevertAction::AlreadyReverted { revision: written_at, exists: now.is_some() },
            Some(_) if !is_unchanged => RevertAction::ChangedSince,
            Some(action) => action,
        };

        let bytes = self.bytes_of(key, before.as_ref());
        if !self.has_capacity_for(bytes) {
            return Ok(false);
        }
        if matches!(action, RevertAction::Put | RevertAction::Delete) {
            self.add_write(key, before, now);
        }

        self.bytes += bytes;
        self.batch.keys.push((key.clone(), action));
        Ok(true)
    }

    /// Returns the size with which a key and its previous value count against the batch's limit.
    fn bytes_of(&self, key: &[u8], before: Option<&Value>) -> usize {
        let content_type = before.and_then(|before| before.content_type.as_ref());
        key.len() + before.map_or(0, |before| before.value.len()) + content_type.map_or(0, String::len)
    }

    /// Returns whether another key of this size fits into the batch. The first key fits at any size.
    fn has_capacity_for(&self, bytes: usize) -> bool {
        self.batch.keys.len() != page_size(BULK_CHANGES_MAX)
            && (self.bytes == 0 || self.bytes + bytes <= BULK_BYTES)
    }

    /// Returns the action that takes a key from `now` back to `before`, or `None` if there is nothing to
    /// change.
    fn choose(&self, before: Option<&Value>, now: Option<&Value>) -> Option<RevertAction> {
        let (action, involves_lease) = match (before, now) {
            (None, None) => return None,
            (None, Some(now)) => (RevertAction::Delete, now.lease != 0),
            (Some(before), None) => (RevertAction::Put, before.lease != 0),
            (Some(before), Some(now)) => {
                let is_equal = (&before.value, &before.content_type) == (&now.value, &now.content_type);
                if is_equal && (before.lease != 0 || now.lease == 0) {
                    return None;
                }

                // Each put with a TTL gives the key a new lease, but not a new owner.
                let has_own_ttl =
                    self.view.lease(now.lease).is_some_and(|lease| lease.kind == LeaseKind::OfKey);
                let has_same_owner =
                    before.lease == now.lease || has_own_ttl && before.create_revision == now.create_revision;
                (RevertAction::Put, before.lease != 0 && !has_same_owner)
            }
        };

        Some(if involves_lease && !self.revert.include_leased { RevertAction::Leased } else { action })
    }

    /// Returns the version of a key after its last change in the set, given its newest version. It must have
    /// such a change.
    fn last_in_set(&mut self, key: &[u8], mut version: Version) -> Result<Version, HistoryError> {
        let ranges = self.revert.revisions;
        loop {
            // A version that lies after the end of the nearest range is not in the set, so go back to that
            // end.
            let below = ranges[..ranges.partition_point(|range| *range.start() <= version.revision)].last();
            match below.map(|range| *range.end()).filter(|end| *end < version.revision) {
                Some(end) => version = self.view.version_at(key, end)?,
                None => return Ok(version),
            }
            self.steps += 1;
        }
    }

    /// Returns whether all changes of a key from `revision` to `last` are in the set.
    fn is_run(&mut self, key: &[u8], revision: u64, last: &Version) -> Result<bool, HistoryError> {
        let mut version = last.clone();
        loop {
            match self.revert.range_start(version.revision) {
                None => return Ok(false),
                Some(start) if start <= revision => return Ok(true),
                Some(_) => version = self.view.previous_version(key, version)?,
            }
            self.steps += 1;
        }
    }

    /// Adds the write that turns `now` into `before`.
    fn add_write(&mut self, key: &Bytes, before: Option<Value>, now: Option<Value>) {
        let key = key.clone();
        let revision = now.as_ref().map_or(0, |now| now.revision);
        let is_leased = |value: Option<&Value>| value.is_some_and(|value| value.lease != 0);
        let keeps_lease = is_leased(now.as_ref()) && is_leased(before.as_ref());

        // A small value is stored twice: with its key, and in the history.
        let stored_bytes = before.as_ref().map_or(0, |before| {
            let copies = if before.value.len() <= INLINE_VALUE_BYTES_MAX { 2 } else { 1 };
            3 * key.len() + copies * before.value.len() + ROW_BYTES
        });

        let (value, content_type) = before.map(|before| (before.value, before.content_type)).unzip();
        let content_type = content_type.flatten();
        self.changes.push(BulkChange { key, revision, value, content_type, keep_lease: keeps_lease });
        self.batch.stored_bytes += stored_bytes as u64;
    }
}
