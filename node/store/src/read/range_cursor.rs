//! A cursor over the result of a range read, for results that are too large to hold in memory.

use std::ops::Bound;

use bytes::Bytes;

use super::etcd_txn::{EtcdTxnError, PAGE_BYTES, PAGE_KEYS, has_filter, is_by_key, passes_filter};
use super::history::{Order, Scan};
use super::page_size::page_size;
use super::view::View;
use crate::command::{Select, SortBy, SortOrder, Value};
use crate::mvcc::layers::Values;

/// The number of keys from which the size of a range is estimated.
const SAMPLES: usize = 16;
/// The size at which a page ends. Each of many slow clients keeps a few pages in memory.
const STREAMED_PAGE_BYTES: usize = 256 << 10;

/// Returns the same items as [`View::run`] does for a [`Select`], one page at a time.
///
/// The cursor pins its view, so later writes and compactions do not affect it. A clone returns the same
/// pages.
#[derive(Clone)]
pub struct RangeCursor {
    view: View,
    select: Select,
    /// The bounds of the keys that have not been scanned yet.
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    /// The number of items that the read's limit still allows.
    items_left: usize,
    values: Values,
    is_finished: bool,
    has_more: bool,
}

impl RangeCursor {
    /// Creates a cursor. Returns `None` unless `select` reads the items of a non-empty range in ascending or
    /// descending key order.
    pub fn new(view: &View, select: Select) -> Option<RangeCursor> {
        if select.sort_by() != SortBy::Key || select.count_only {
            return None;
        }
        let end = match select.span.end.as_ref()? {
            end if end.is_empty() => Bound::Unbounded,
            end if *end > select.span.start => Bound::Excluded(end.clone()),
            _ => return None,
        };

        Some(RangeCursor {
            view: view.clone(),
            start: Bound::Included(select.span.start.clone()),
            end,
            items_left: usize::try_from(select.limit).ok().filter(|limit| *limit > 0).unwrap_or(usize::MAX),
            values: Values::if_wanted(!select.keys_only),
            is_finished: false,
            has_more: false,
            select,
        })
    }

    /// Returns a cursor over the same items that avoids reading their values ([`Values::Lengths`]).
    pub fn lengths(&self) -> RangeCursor {
        RangeCursor {
            values: if self.select.keys_only { Values::LeftOut } else { Values::Lengths },
            ..self.clone()
        }
    }

    /// Estimates the size of the remaining values from a sample of the key index. Returns 0 if it is unknown.
    pub fn estimated_bytes(&self) -> u64 {
        let is_plain = is_by_key(&self.select) && !has_filter(&self.select) && !self.select.keys_only;
        let Some(base) = self.view.state.layers.keys.base().filter(|_| is_plain) else { return 0 };

        let ranks = base.ranks(self.select.span.keys()).take(self.items_left);
        let keys = ranks.len();
        let samples = ranks.step_by(keys.div_ceil(SAMPLES).max(1));
        let mut lengths: Vec<u64> = samples.filter_map(|rank| base.entry(rank).ok()?.1.value_bytes).collect();

        lengths.sort_unstable();
        lengths.get(lengths.len() / 2).map_or(0, |median| median * keys as u64)
    }

    /// Returns the number of items in the remaining pages, given that the rest of the range has `keys` keys.
    /// Returns `None` if that depends on the filters.
    pub fn items_among(&self, keys: usize) -> Option<usize> {
        (!has_filter(&self.select)).then(|| keys.min(self.items_left))
    }

    /// Returns the next page, or `None` after the last one. A page is empty if all of its keys are deleted or
    /// filtered out.
    pub fn next_page(&mut self) -> Result<Option<Vec<(Bytes, Value)>>, EtcdTxnError> {
        if self.is_finished {
            return Ok(None);
        }

        let select = &self.select;
        self.view.check_revision(select.revision).map_err(EtcdTxnError::RejectReason)?;
        let revision = if select.revision == 0 { self.view.revision() } else { select.revision };

        let order =
            if select.order() == SortOrder::Descending { Order::Descending } else { Order::Ascending };
        let scan = Scan {
            start: self.start.as_ref().map(|key| &key[..]),
            end: self.end.as_ref().map(|key| &key[..]),
            order,
            values: self.values,
        };

        // Without a filter, one key beyond the limit shows whether there are more.
        let keys_max =
            if has_filter(select) { PAGE_KEYS } else { PAGE_KEYS.min(self.items_left.saturating_add(1)) };
        // Placeholders take no memory, but rows of older releases have no length and are read whole.
        let bytes_max = if self.values == Values::Lengths { 4 * PAGE_BYTES } else { STREAMED_PAGE_BYTES };
        let page = self.view.page_at(revision, scan, page_size(keys_max), bytes_max)?;

        // Advance past all scanned keys, including those that the filter will drop.
        if let Some((last, _)) = page.items.last() {
            let scanned = if order == Order::Descending { &mut self.end } else { &mut self.start };
            *scanned = Bound::Excluded(last.clone());
        }

        let mut items = page.items;
        items.retain(|(_, value)| passes_filter(select, value));
        self.has_more = items.len() > self.items_left;
        self.is_finished = self.has_more || !page.more;
        items.truncate(self.items_left);
        self.items_left -= items.len();
        if select.keys_only {
            items.iter_mut().for_each(|(_, value)| value.value = Bytes::new());
        }
        Ok(Some(items))
    }

    /// Returns whether the read's limit excluded any items. This is known only after the last page.
    pub fn has_more(&self) -> bool {
        self.has_more
    }
}
