//! Reading: published states of the store, from any thread, without ever waiting for the writer.
//!
//! A [`View`] does not change while it is held: it limits its walk of the overlays to its revision, and holds the
//! row store's snapshot that belongs to them. While it is held, that overlay and that snapshot stay in memory.

use std::ops::Bound;
use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use crate::access::Access;
use crate::command::Value;
use crate::error::StoreError;
use crate::mvcc::count_cache::Counts;
use crate::mvcc::layers::{Layers, Resolved, Values};
use crate::mvcc::scan::{Found, Moment, Walk};
use crate::position::Position;
use crate::tables::lease_table::Table;
use crate::tables::leases::Leases;

/// Numbers for the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Stats {
    /// The approximate memory that the overlays take, in bytes.
    pub overlay_bytes: u64,
    /// The number of idempotency keys in the table.
    pub reply_entries: u64,
    /// Open sessions.
    pub sessions: u64,
    /// The maximum number of open sessions.
    pub session_limit: u64,
    /// The number of recorded replies in all sessions together.
    pub session_replies: u64,
    /// Leases.
    pub leases: u64,
    /// The number of keys with a lease.
    pub leased_keys: u64,
    /// The number of places in the queues of all locks together, both held and waiting.
    pub lock_places: u64,
    /// The number of keys. An estimate between flushes, because a plain PUT does not check whether its key existed.
    pub live_keys: u64,
    /// The number of flushes since the store was opened.
    pub flushes: u64,
    /// The last entry that is durable in the row store. The log may release entries up to it.
    pub durable_index: u64,
}

/// A published state.
pub(crate) struct Published {
    pub(crate) layers: Layers,
    pub(crate) position: Position,
    pub(crate) stats: Stats,
    pub(crate) table: Arc<Table>,
    pub(crate) access: Arc<Access>,
    pub(crate) counts: Arc<Counts>,
}

/// A handle for readers. Cheap to clone.
#[derive(Clone)]
pub struct Reader {
    pub(crate) published: Arc<ArcSwap<Published>>,
}

impl Reader {
    /// The newest published state.
    pub fn view(&self) -> View {
        View { state: self.published.load_full() }
    }

    /// [`Position::access`] of that state, for whoever asks often.
    pub fn access_changed_at(&self) -> u64 {
        self.published.load().position.access
    }
}

/// A published state. It does not change.
#[derive(Clone)]
pub struct View {
    pub(crate) state: Arc<Published>,
}

impl View {
    /// The writer's present state, before it is published.
    pub(crate) fn of(
        layers: Layers,
        position: Position,
        leases: &Leases,
        access: &Arc<Access>,
        counts: &Arc<Counts>,
    ) -> View {
        let (table, access, counts) = (Arc::clone(&leases.table), Arc::clone(access), Arc::clone(counts));
        View {
            state: Arc::new(Published { layers, position, stats: Stats::default(), table, access, counts }),
        }
    }

    /// The store's revision.
    pub fn revision(&self) -> u64 {
        self.state.position.revision
    }

    /// The last applied entry in this state.
    pub fn applied_index(&self) -> u64 {
        self.state.position.applied_index
    }

    /// The digest at [`View::applied_index`].
    pub fn digest(&self) -> u128 {
        self.state.position.digest
    }

    /// The oldest readable revision; 0: all are.
    pub fn compacted_revision(&self) -> u64 {
        self.state.position.compacted
    }

    /// The position of this state: its index, revision, time and more.
    pub fn position(&self) -> Position {
        self.state.position
    }

    /// Roles and tokens. [`Position::access`] tells whether they have changed.
    pub fn access(&self) -> &Access {
        &self.state.access
    }

    /// Numbers for the metrics.
    pub fn stats(&self) -> Stats {
        self.state.stats
    }

    /// The value of a key; `None` if it does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Value>, StoreError> {
        let found = self.state.layers.newest(key, self.revision(), Values::Wanted)?;
        Ok(found.filter(|row| row.is_live(self.state.position.last_clear)).map(Resolved::into_value))
    }

    /// Keys from `start` to `end` with their values, in ascending order: at most `limit` keys, and about `bytes_max`
    /// bytes of keys and values (the last item may exceed that). To continue, use `Bound::Excluded` with the last key,
    /// while [`Page::more`] is true.
    pub fn range(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        Page::gather(self.walk(start, end, Values::Wanted), limit, bytes_max)
    }

    /// Like [`View::range`], but without reading the values, which are empty.
    pub fn keys(
        &self,
        start: Bound<&[u8]>,
        end: Bound<&[u8]>,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Page, StoreError> {
        Page::gather(self.walk(start, end, Values::LeftOut), limit, bytes_max)
    }

    fn walk(&self, start: Bound<&[u8]>, end: Bound<&[u8]>, values: Values) -> Walk<'_> {
        let moment = Moment { revision: self.revision(), clear: self.state.position.last_clear };
        Walk::new(&self.state.layers, moment, start, end, values)
    }
}

/// A page of a range.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// Keys and values, in ascending order of the keys.
    pub items: Vec<(Bytes, Value)>,
    /// There are more.
    pub more: bool,
}

/// The number of keys in a range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Count {
    /// The number of keys counted.
    pub keys: usize,
    /// The last key counted.
    pub last: Option<Bytes>,
    /// There are more.
    pub more: bool,
}

impl Page {
    /// Collects at most `limit` keys and about `bytes_max` bytes.
    pub(crate) fn gather(
        found: impl Iterator<Item = Found>,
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

impl Count {
    /// Counts at most `limit` keys.
    pub(crate) fn of(found: impl Iterator<Item = Found>, limit: usize) -> Result<Count, StoreError> {
        let mut count = Count { keys: 0, last: None, more: false };
        for found in found {
            let (key, _) = found?;
            if count.keys == limit {
                count.more = true;
                break;
            }
            count.keys += 1;
            count.last = Some(key);
        }
        Ok(count)
    }
}
