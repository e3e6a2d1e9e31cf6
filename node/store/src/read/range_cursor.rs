//! A cursor over the result of a range read, for results that are too large to hold in memory.

use std::ops::Bound;

use bytes::Bytes;

use super::etcd_txn::{EtcdTxnError, PAGE_BYTES, PAGE_KEYS, passes_filter};
use super::history::{Order, Scan};
use super::view::View;
use crate::command::{Select, SortBy, SortOrder, Value};
use crate::mvcc::layers::Values;

/// Returns the same items as [`View::run`] does for a [`Select`], one page at a time.
///
/// The cursor pins its view, so later writes and compactions do not affect it. A clone returns the same pages.
#[derive(Clone)]
pub struct RangeCursor {
    view: View,
    select: Select,
    /// The bounds of the keys that have not been scanned yet.
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    /// The number of items that the read's limit still allows.
    items_left: usize,
    is_finished: bool,
    has_more: bool,
}

impl RangeCursor {
    /// Creates a cursor. Returns `None` unless `select` reads the items of a non-empty range in ascending or descending
    /// key order.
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
            is_finished: false,
            has_more: false,
            select,
        })
    }

    /// Returns the next page, or `None` after the last one. A page is empty if the filters exclude all of its keys.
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
            values: Values::if_wanted(!select.keys_only),
        };
        let page = self.view.page_at(revision, scan, PAGE_KEYS, PAGE_BYTES)?;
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
