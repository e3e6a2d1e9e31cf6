//! A summary of each revision that changed a range of keys, newest first.

use std::ops::Bound;

use bytes::Bytes;

use super::changes::{Change, Changed};
use super::history::{HistoryError, Scan};
use super::page_size::page_size;
use super::view::View;
use crate::format::rows::KeyRange;
use crate::format::stamps::Stamp;
use crate::mvcc::layers::Values;

/// History can only be read forwards, so it is read in windows of up to this many changes and bytes.
const WINDOW_CHANGES: usize = 8192;
const WINDOW_BYTES: usize = 4 << 20;
/// The number of revisions in a page's first window.
const FIRST_WINDOW_REVISIONS: u64 = 128;
/// The number of windows after which a page ends, even if it is empty.
const PAGE_WINDOWS: usize = 32;
/// The number of clears (delete-all) after which a page ends, because each may scan the whole range.
const PAGE_CLEARS: usize = 8;
/// The number of keys that a summary names.
const NAMED_KEYS: usize = 3;

/// The effect of one revision on a range of keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Summary {
    /// The revision.
    pub revision: u64,
    /// The revision's time and author, if known.
    pub stamp: Option<Stamp>,
    /// The number of keys that were set.
    pub put: u64,
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The first few of the changed keys.
    pub keys: Vec<Bytes>,
}

/// A page of summaries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Summaries {
    /// The summaries, newest first.
    pub items: Vec<Summary>,
    /// The newest revision that remains to be read.
    pub next: Option<u64>,
}

impl View {
    /// Summarizes the revisions above `after` and up to `last` that changed `keys`. Returns up to `limit`
    /// summaries that `wanted` accepts.
    pub fn summaries(
        &self,
        after: u64,
        mut last: u64,
        keys: KeyRange<'_>,
        limit: usize,
        wanted: impl Fn(&Summary) -> bool,
    ) -> Result<Summaries, HistoryError> {
        self.check_keys(keys)?;
        self.check_readable(last)?;
        let mut items = Vec::new();
        let mut block = Vec::new();
        let mut width = FIRST_WINDOW_REVISIONS;
        let mut clears = 0;

        'page: for _ in 0..PAGE_WINDOWS {
            let from = last.saturating_sub(width).max(after);
            if from >= last {
                break;
            }

            // A page starts with the newest revision, so a window that does not reach `last` must be
            // narrowed.
            let window = self.changes_until(from, last, keys, page_size(WINDOW_CHANGES), WINDOW_BYTES)?;
            if window.through < last {
                width = (last - from).div_ceil(4);
                continue;
            }

            for changes in window.items.chunk_by(|one, other| one.revision == other.revision).rev() {
                let summary = self.summarize(changes, keys)?;
                clears += usize::from(matches!(changes[0].what, Changed::Clear));
                let was_costly = clears == page_size(PAGE_CLEARS) || summary.deleted > WINDOW_CHANGES as u64;

                last = summary.revision - 1;
                if !summary.keys.is_empty() && wanted(&summary) {
                    items.push(Summary { stamp: self.stamp_via(summary.revision, &mut block)?, ..summary });
                }
                if items.len() >= limit || was_costly {
                    break 'page;
                }
            }

            // Millions of revisions may lie between two changes of a kept prefix, and skipping them costs
            // nothing.
            let width_max =
                if from < self.state.layers.sweep.swept { u64::MAX } else { WINDOW_CHANGES as u64 };
            last = from;
            width = (2 * width).min(width_max);
        }

        Ok(Summaries { items, next: (last > after).then_some(last) })
    }

    /// Summarizes the changes of one revision. A clear (delete-all) counts only with its keys in the range.
    fn summarize(&self, changes: &[Change], (start, end): KeyRange<'_>) -> Result<Summary, HistoryError> {
        let mut summary = Summary { revision: changes[0].revision, ..Summary::default() };
        let mut count = |counter: &mut u64, key: &Bytes| {
            *counter += 1;
            if summary.keys.len() < NAMED_KEYS {
                // A copy does not keep the key's value in memory.
                summary.keys.push(Bytes::copy_from_slice(key));
            }
        };

        for change in changes {
            match &change.what {
                Changed::Put { key, .. } => count(&mut summary.put, key),
                Changed::Delete { key } => count(&mut summary.deleted, key),
                Changed::Clear => {
                    let scan = Scan { values: Values::LeftOut, ..Scan::new(start, end) };
                    for item in self.scan_at(change.revision - 1, scan)?.take(NAMED_KEYS) {
                        count(&mut summary.deleted, &item?.0);
                    }

                    // A clear records how many keys it deleted in total. Those of a smaller range must be
                    // counted.
                    summary.deleted = match (start, end) {
                        (Bound::Unbounded | Bound::Included([]), Bound::Unbounded) => {
                            self.state.layers.clear(change.revision)?.deleted
                        }
                        _ => self.count_at(change.revision - 1, scan, usize::MAX)?.keys as u64,
                    };
                }
            }
        }
        Ok(summary)
    }
}
