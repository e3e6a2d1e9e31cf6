//! A cache of the number of keys in recently read ranges.
//!
//! Every page of a range read reports the range's total count, and counting a million keys takes a second. A cached
//! count is advanced to a later revision by replaying the changes in between, as long as those changes are still in the
//! overlays (memtables).

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::layers::Layers;
use super::overlay::{Counters, Ordered, Overlay};
use crate::command::Span;

/// The maximum number of cached counts.
const RANGES_MAX: usize = 256;
/// A range's key count is not cached if the range's two bounds together exceed this size.
const SPAN_BYTES_MAX: usize = 16 << 10;
/// The maximum number of changes to replay when updating a range's cached key count. With more changes, the keys are
/// counted again.
const CHANGES_MAX: usize = 10_000;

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
    pub(crate) fn get(&self, layers: &Layers, span: &Span, revision: u64) -> Option<u64> {
        let cached = {
            let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let fits = |cached: &&CachedCount| cached.revision <= revision && cached.span == *span;
            all.iter().filter(fits).max_by_key(|cached| cached.revision)?.clone()
        };
        if cached.revision == revision {
            return Some(cached.keys);
        }
        let overlays = layers.frozen.iter().chain([&layers.active]);
        let first = overlays.clone().find_map(|overlay| overlay.first_revision())?;
        if first > cached.revision + 1 {
            return None;
        }
        let (mut keys, mut changes) = (cached.keys, 0);
        for overlay in overlays {
            for change in overlay.changes_above(cached.revision).take_while(|it| it.revision() <= revision) {
                changes += 1;
                if changes > CHANGES_MAX {
                    return None;
                }
                keys = match change {
                    Ordered::Clear(_) => 0,
                    Ordered::Key { key, revision } if span.contains(key) => {
                        keys.checked_add_signed(count_delta(overlay, key, *revision)?)?
                    }
                    Ordered::Key { .. } => keys,
                };
            }
        }
        Some(keys)
    }

    /// Caches the number of keys in a range at a revision.
    pub(crate) fn insert(&self, span: Span, revision: u64, keys: u64) {
        if span.start.len() + span.end.as_ref().map_or(0, Bytes::len) > SPAN_BYTES_MAX {
            return;
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|cached| cached.span != span || cached.revision > revision);
        if all.len() >= RANGES_MAX {
            all.pop_front();
        }
        // Copy the range's bounds, because they may be slices that keep a larger buffer in memory.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let span = Span { start: own(&span.start), end: span.end.as_ref().map(own) };
        all.push_back(CachedCount { span, revision, keys });
    }
}

/// Returns the effect of a change on the number of keys, or `None` if its row does not say whether the key existed.
fn count_delta(overlay: &Overlay, key: &Bytes, revision: u64) -> Option<i64> {
    let (_, row) = overlay.newest(key, revision)?;
    match row.counters {
        _ if row.deleted => Some(-1), // A deletion is recorded only for a key that existed.
        Counters::Known { version, .. } => Some(i64::from(version == 1)),
        Counters::Deferred { .. } => None,
    }
}
