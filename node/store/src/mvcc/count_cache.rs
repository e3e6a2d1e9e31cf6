//! A cache of the number of keys in recently read ranges. It also serves stores and revisions that the
//! [key index](super::key_index) does not cover.
//!
//! Every page of a range read reports the range's total count, and counting a million keys takes a second. A
//! cached count is advanced to a later revision by replaying the changes in between, as long as the overlays
//! (memtables) and the history index have them.

use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::history_index::Effect;
use super::layers::{Layers, Values};
use super::overlay::Ordered;
use crate::command::Span;
use crate::error::StoreError;

/// The maximum number of cached counts.
const RANGES_MAX: usize = 256;
/// A range's key count is not cached if the range's two bounds together exceed this size.
const SPAN_BYTES_MAX: usize = 16 << 10;

/// Cached key counts of ranges, oldest first. All views of a store share them.
#[derive(Debug, Default)]
pub(crate) struct CountCache(Mutex<VecDeque<CachedCount>>);

#[derive(Debug, Clone)]
struct CachedCount {
    span: Span,
    revision: u64,
    keys: u64,
}

impl CountCache {
    /// Returns the number of keys in a range at a revision, if it can be derived from a cached count.
    pub(crate) fn get(&self, layers: &Layers, span: &Span, revision: u64) -> Result<Option<u64>, StoreError> {
        // Start from the newest count at or below `revision`. Copy it, so that the lock is not held during
        // lookups.
        let cached = {
            let all = self.0.lock();
            let fits = |cached: &&CachedCount| cached.revision <= revision && cached.span == *span;
            all.iter().filter(fits).max_by_key(|cached| cached.revision).cloned()
        };
        let Some(cached) = cached else { return Ok(None) };

        let flushed = flushed_delta(layers, span, cached.revision + 1..=layers.flushed_through(revision));
        let Some(flushed) = flushed else { return Ok(None) };
        let unflushed = unflushed_delta(layers, &cached, revision)?;
        Ok(unflushed.and_then(|unflushed| cached.keys.checked_add_signed(flushed + unflushed)))
    }

    /// Caches the number of keys in a range at a revision.
    pub(crate) fn insert(&self, span: Span, revision: u64, keys: u64) {
        if span.start.len() + span.end.as_ref().map_or(0, Bytes::len) > SPAN_BYTES_MAX {
            return;
        }

        // The new count replaces the older ones of its range.
        let mut all = self.0.lock();
        all.retain(|cached| cached.span != span || cached.revision > revision);
        if all.len() >= RANGES_MAX {
            // Each page of a paginated read adds the rest of its range, which starts just after a key. Evict
            // those ranges first, so that one long read does not displace all other counts.
            let is_rest = |cached: &CachedCount| cached.span.start.ends_with(&[0]);
            let oldest_rest = all.iter().take(RANGES_MAX / 2).position(is_rest);
            all.remove(oldest_rest.unwrap_or(0));
        }

        // Copy the range's bounds, because they may be slices that keep a larger buffer in memory.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let span = Span { start: own(&span.start), end: span.end.as_ref().map(own) };
        all.push_back(CachedCount { span, revision, keys });
    }
}

/// Returns how the flushed changes at these revisions altered the number of keys in a range. Returns `None`
/// if they include a clear (delete-all), or are not all in the history index.
fn flushed_delta(layers: &Layers, span: &Span, revisions: RangeInclusive<u64>) -> Option<i64> {
    let (mut first, last) = revisions.into_inner();
    let mut delta = 0;
    while first <= last {
        let segment = layers.history.get(first)?;
        let changes = segment.changes_in(span.keys());
        for entry in changes.filter(|entry| (first..=last).contains(&entry.revision)) {
            delta += count_delta(entry.effect)?;
        }
        first = segment.last_revision() + 1;
    }
    Some(delta)
}

/// Returns how the changes in the overlays (memtables) up to `revision` altered a cached count. Returns
/// `None` if they include a clear (delete-all), or if counting again is cheaper.
fn unflushed_delta(layers: &Layers, cached: &CachedCount, revision: u64) -> Result<Option<i64>, StoreError> {
    let changes =
        layers.overlays().flat_map(|overlay| overlay.changes_for(cached.span.keys(), cached.revision));
    let mut delta = 0;
    let mut lookups = 0;

    for change in changes.take_while(|change| change.revision() <= revision) {
        let effect = match change {
            Ordered::Clear(_) => Effect::Cleared,
            Ordered::Key { key, .. } if !cached.span.contains(key) => continue,
            Ordered::Key { .. } if lookups > cached.keys => return Ok(None),
            Ordered::Key { key, revision } => {
                lookups += 1;
                let Some(row) = layers.at(key, *revision, Values::LeftOut)? else { return Ok(None) };
                Effect::of(row.deleted, row.version)
            }
        };

        let Some(step) = count_delta(effect) else { return Ok(None) };
        delta += step;
    }
    Ok(Some(delta))
}

fn count_delta(effect: Effect) -> Option<i64> {
    match effect {
        Effect::Created => Some(1),
        Effect::Updated => Some(0),
        Effect::Deleted => Some(-1),
        Effect::Cleared => None,
    }
}
