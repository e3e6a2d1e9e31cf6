//! Published states of the store. Any thread can read them without waiting for the writer.
//!
//! A [`View`] never changes: it ignores overlay (memtable) rows above its revision, and holds the matching
//! snapshot of the row store. Holding a view keeps those overlays in memory and that snapshot's files on
//! disk.

use std::ops::Bound;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use super::history::Scan;
use super::live_scan::LiveScan;
use super::scope::Restriction;
use crate::access::Access;
use crate::command::Value;
use crate::error::StoreError;
use crate::format::periods::HistorySize;
use crate::mvcc::count_cache::CountCache;
use crate::mvcc::layers::{Layers, Resolved, Values};
use crate::mvcc::read_point::ReadPoint;
use crate::mvcc::scan::ScanItem;
use crate::position::Position;
use crate::row_store::RowSnapshot;
use crate::tables::lease_table::LeaseTable;
use crate::tables::prefixes::{KeptHistory, PrefixRules};
use crate::tables::quotas::Accounts;
use crate::tables::shares::CrowdedTable;
use crate::tables::space::TableSpace;

/// Statistics of the store, exported as metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// The approximate memory usage of the overlays (memtables), in bytes.
    pub overlay_bytes: u64,
    /// The number of idempotency keys with a recorded reply.
    pub reply_entries: u64,
    /// The number of open sessions.
    pub sessions: u64,
    /// The maximum number of open sessions.
    pub session_limit: u64,
    /// The number of recorded replies in all sessions together.
    pub session_replies: u64,
    /// The number of leases.
    pub leases: u64,
    /// The number of keys with a lease.
    pub leased_keys: u64,
    /// The number of held and waiting requests in all lock queues.
    pub lock_places: u64,
    /// The number of keys. This is an estimate between flushes, because most puts do not check whether their
    /// key existed.
    pub live_keys: u64,
    /// The number of flushes since the store was opened.
    pub flushes: u64,
    /// The last entry that is durable in the row store. The log may release entries up to it.
    pub durable_index: u64,
}

/// A state of the store that has been made visible to readers.
#[derive(Clone)]
pub(crate) struct Published {
    pub(crate) layers: Layers,
    pub(crate) position: Position,
    pub(crate) stats: Stats,
    pub(crate) history: HistorySize,
    pub(crate) table: Arc<LeaseTable>,
    pub(crate) access: Arc<Access>,
    pub(crate) counts: Arc<CountCache>,
    pub(crate) prefixes: Arc<PrefixRules>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) table_space: Arc<TableSpace>,
    pub(crate) crowded: Vec<CrowdedTable>,
    /// Set in the result of [`View::with_kept_history`].
    pub(crate) kept: Option<KeptHistory>,
}

/// A handle from which readers get views of the store. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    pub(crate) published: Arc<ArcSwap<Published>>,
}

impl Reader {
    /// Returns the newest published state.
    pub fn view(&self) -> View {
        View { state: self.published.load_full(), scope: None }
    }

    /// Returns the index of the last published log entry that changed roles or tokens ([`Position::access`]).
    /// This is cheaper than taking a view.
    pub fn access_changed_at(&self) -> u64 {
        self.published.load().position.access
    }
}

/// An immutable, consistent state of the store.
#[derive(Clone)]
pub struct View {
    pub(crate) state: Arc<Published>,
    /// The keys that this view may read, if it is [restricted](View::restricted_to).
    pub(crate) scope: Option<Restriction>,
}

impl View {
    /// Returns the store's revision.
    pub fn revision(&self) -> u64 {
        self.state.position.revision
    }

    /// Returns the index of the last entry applied to this state.
    pub fn applied_index(&self) -> u64 {
        self.state.position.applied_index
    }

    /// Returns the state digest at [`View::applied_index`].
    pub fn digest(&self) -> u128 {
        self.state.position.digest
    }

    /// Returns the oldest readable revision, or 0 if nothing has been compacted.
    pub fn compacted_revision(&self) -> u64 {
        self.state.position.compacted
    }

    /// Returns the log position and counters of this state.
    pub fn position(&self) -> Position {
        self.state.position
    }

    /// Returns the roles and tokens. [`Position::access`] changes whenever they do.
    pub fn access(&self) -> &Access {
        &self.state.access
    }

    /// Returns a description of the damaged file, if one has been found. A damaged store applies no more
    /// entries.
    pub fn damage(&self) -> Option<&str> {
        self.state.layers.row_store.damage()
    }

    /// Returns the size of the files and the overlays (memtables) of this state. A flush moves rows from the
    /// latter to the former, so separate measurements would count them twice or not at all.
    pub fn size_bytes(&self) -> u64 {
        self.state.layers.row_store.size_bytes() + self.state.stats.overlay_bytes
    }

    /// Returns the space that the keys and the history take, without garbage.
    pub fn history_size(&self) -> &HistorySize {
        &self.state.history
    }

    /// Returns statistics for the metrics.
    pub fn stats(&self) -> Stats {
        self.state.stats
    }

    /// Returns the tables that are near or above their limits.
    pub fn crowded_tables(&self) -> &[CrowdedTable] {
        &self.state.crowded
    }

    /// Returns the principals' current space in the tables, which may be newer than this view.
    pub fn table_space(&self) -> &TableSpace {
        &self.state.table_space
    }

    /// Returns the value of a key, or `None` if it does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Value>, StoreError> {
        self.find(key, Values::Wanted)
    }

    /// Returns the state of a key, with or without its value, or `None` if it does not exist.
    pub(crate) fn find(&self, key: &[u8], values: Values) -> Result<Option<Value>, StoreError> {
        self.check_key(key)?;
        let found = self.state.layers.newest(key, self.revision(), values)?;
        Ok(found.filter(|row| row.is_live(self.state.position.last_clear)).map(Resolved::into_value))
    }

    /// Returns the keys and values from `start` to `end` in ascending order, up to `limit` keys and
    /// `bytes_max` bytes. The last item may exceed `bytes_max`. While [`Page::more`] is true, continue with
    /// `Bound::Excluded` of the last key.
    pub fn range(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        Page::collect(self.scan(start, end, Values::Wanted)?, limit, bytes_max)
    }

    /// Returns one page of the keys from `start` to `end`, without reading their values. The values are left
    /// empty.
    pub fn keys(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        Page::collect(self.scan(start, end, Values::LeftOut)?, limit, bytes_max)
    }

    pub(crate) fn scan<'a>(
        &'a self,
        start: Bound<&'a [u8]>,
        end: Bound<&'a [u8]>,
        values: Values,
    ) -> Result<LiveScan<'a>, StoreError> {
        self.check_keys((start, end))?;
        let read_point = ReadPoint { revision: self.revision(), clear: self.state.position.last_clear };
        LiveScan::new(&self.state.layers, read_point, Scan { values, ..Scan::new(start, end) })
    }
}

/// One page of the results of a range read.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// Keys and values, in ascending order of the keys.
    pub items: Vec<(Bytes, Value)>,
    /// Whether the range has more keys after this page of results.
    pub more: bool,
}

/// The number of keys in a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Count {
    /// The number of keys counted.
    pub keys: usize,
    /// The last key counted.
    pub last: Option<Bytes>,
    /// Whether the range has more keys than were counted.
    pub more: bool,
}

impl Page {
    /// Collects at most `limit` keys and about `bytes_max` bytes.
    pub(crate) fn collect(
        found: impl Iterator<Item = ScanItem>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        let mut page = Page { items: Vec::new(), more: false };
        let mut bytes = 0;
        for found in found {
            let (key, row) = found?;
            if page.items.len() == limit || bytes >= bytes_max {
                page.more = true;
                break;
            }
            bytes += key.len() + row.value.len();
            page.items.push((key, row.into_value()));
        }
        Ok(page)
    }
}
