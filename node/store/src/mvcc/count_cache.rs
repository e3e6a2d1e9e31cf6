//! How many keys ranges have: remembered, because whoever reads a range page by page, or again and again, is told each time, and to count
//! a million keys takes a second.
//!
//! From a count at one revision, that at a later one follows by the changes in between, as long as they are in memory.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use super::layers::Layers;
use super::overlay::{Lineage, Ordered, Overlay};
use crate::command::Span;

/// For how many ranges counts are remembered.
const RANGES_MAX: usize = 256;
/// Ranges whose first and last key together are longer are not remembered, in bytes.
const SPAN_BYTES_MAX: usize = 16 << 10;
/// The most changes that are looked at instead of the keys.
const CHANGES_MAX: usize = 10_000;

/// Counts of ranges at a revision. Shared by all states of a store.
#[derive(Debug, Default)]
pub(crate) struct Counts(Mutex<VecDeque<Known>>);

#[derive(Debug, Clone)]
struct Known {
    span: Span,
    revision: u64,
    keys: u64,
}

impl Counts {
    /// The number of keys in a range at a revision, if it follows from what is remembered.
    pub(crate) fn get(&self, layers: &Layers, span: &Span, revision: u64) -> Option<u64> {
        let known = {
            let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            let fits = |known: &&Known| known.revision <= revision && known.span == *span;
            all.iter().filter(fits).max_by_key(|known| known.revision)?.clone()
        };
        if known.revision == revision {
            return Some(known.keys);
        }
        let overlays = layers.frozen.iter().chain([&layers.active]);
        let first = overlays.clone().find_map(|overlay| overlay.first_revision())?;
        if first > known.revision + 1 {
            return None;
        }
        let (mut keys, mut changes) = (known.keys, 0);
        for overlay in overlays {
            for change in overlay.changes_above(known.revision).take_while(|it| it.revision() <= revision) {
                changes += 1;
                if changes > CHANGES_MAX {
                    return None;
                }
                keys = match change {
                    Ordered::Clear(_) => 0,
                    Ordered::Key { key, revision } if span.contains(key) => {
                        keys.checked_add_signed(created(overlay, key, *revision)?)?
                    }
                    Ordered::Key { .. } => keys,
                };
            }
        }
        Some(keys)
    }

    /// Remembers the number of keys in a range at a revision.
    pub(crate) fn insert(&self, span: Span, revision: u64, keys: u64) {
        if span.start.len() + span.end.as_ref().map_or(0, Bytes::len) > SPAN_BYTES_MAX {
            return;
        }
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|known| known.span != span || known.revision > revision);
        if all.len() >= RANGES_MAX {
            all.pop_front();
        }
        // Copy the keys, which may be parts of a larger buffer.
        let own = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let span = Span { start: own(&span.start), end: span.end.as_ref().map(own) };
        all.push_back(Known { span, revision, keys });
    }
}

/// By how much a change of a key changes the number of keys. `None`: its row does not say whether the key existed.
fn created(overlay: &Overlay, key: &Bytes, revision: u64) -> Option<i64> {
    let (_, row) = overlay.newest(key, revision)?;
    match row.lineage {
        _ if row.deleted => Some(-1), // only keys that exist are deleted
        Lineage::Known { version, .. } => Some(i64::from(version == 1)),
        Lineage::Under { .. } => None,
    }
}
