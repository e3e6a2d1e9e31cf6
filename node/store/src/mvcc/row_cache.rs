//! A snapshot of the row store with a cache of key rows. An uncached lookup must read, verify and search
//! several blocks.
//!
//! Only a flush changes rows, and each flush creates a new snapshot with an empty cache. So the cache is
//! never stale and needs no invalidation.

use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::Message;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::error::{RowStoreError, StoreError};
use crate::format::rows::{self, KeyRow, TABLE_KEYS};
use crate::row_store::{RowIter, RowSnapshot};

/// The approximate memory limit of one row cache. Two caches can exist at once, because a replaced cache is
/// freed only once its readers are gone.
const BYTES_MAX: u64 = 7 << 20;
/// The approximate memory overhead of a cached row.
const ROW_BYTES: usize = 260;
/// The initial capacity of the row cache, in rows.
const ROWS_EXPECTED: usize = 1024;

/// A row store snapshot with a cache. Only [`CachedRows::get_cached`] uses the cache, so scans do not pollute
/// it.
pub(crate) struct CachedRows {
    row_store: Arc<dyn RowSnapshot>,
    cache: RowCache,
}

/// Key rows by key, with `None` for an absent row. Created on first use, because many snapshots are never
/// read.
pub(crate) type RowCache = Arc<OnceLock<Cache<Bytes, Option<KeyRow>, Weight>>>;

#[derive(Clone)]
pub(crate) struct Weight;

impl Weighter<Bytes, Option<KeyRow>> for Weight {
    fn weight(&self, key: &Bytes, row: &Option<KeyRow>) -> u64 {
        (ROW_BYTES + key.len() + row.as_ref().map_or(0, KeyRow::encoded_len)) as u64
    }
}

impl CachedRows {
    pub(crate) fn of(row_store: Arc<dyn RowSnapshot>) -> Arc<CachedRows> {
        Arc::new(CachedRows { row_store, cache: RowCache::default() })
    }

    /// Moves the row cache to a newer row store snapshot, which must contain the same rows as the current
    /// one.
    pub(crate) fn renewed(&self, row_store: Arc<dyn RowSnapshot>) -> Arc<CachedRows> {
        Arc::new(CachedRows { row_store, cache: self.cache() })
    }

    /// Reads the row of a key and caches it, because it is likely to be needed again.
    pub(crate) fn get_cached(&self, key: &[u8]) -> Result<Option<KeyRow>, StoreError> {
        let cache = self.cache.get_or_init(|| Cache::with_weighter(ROWS_EXPECTED, BYTES_MAX, Weight));
        if let Some(row) = cache.get(key) {
            return Ok(row);
        }

        let row_key = rows::row_key(TABLE_KEYS, key);
        let row = self.get(&row_key)?;
        // If the row is a slice of a table block, copy it. Otherwise the cache would keep the whole block in
        // memory.
        let row = row.map(|row| if row.is_unique() { row } else { Bytes::copy_from_slice(&row) });
        let row = row.map(|row| rows::decode(&row_key, row)).transpose()?;

        cache.insert(row_key.slice(1..), row.clone());
        Ok(row)
    }

    /// Returns the row store snapshot for a read that may block on the disk.
    fn on_disk(&self) -> &dyn RowSnapshot {
        balsa_sys::may_block();
        &*self.row_store
    }

    /// Returns the row store snapshot without its row cache, for long-lived readers.
    pub(crate) fn snapshot(&self) -> Arc<dyn RowSnapshot> {
        Arc::clone(&self.row_store)
    }

    /// Returns the row cache, so that the flush thread can free it. Freeing the cache is too slow for the
    /// thread that applies log entries.
    pub(crate) fn cache(&self) -> RowCache {
        Arc::clone(&self.cache)
    }
}

impl RowSnapshot for CachedRows {
    fn damage(&self) -> Option<&str> {
        self.row_store.damage()
    }

    fn size_bytes(&self) -> u64 {
        self.row_store.size_bytes()
    }

    fn is_outdated(&self) -> bool {
        self.row_store.is_outdated()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
        self.on_disk().get(key)
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.on_disk().scan(start, end)
    }

    fn scan_back(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.on_disk().scan_back(start, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::layers::{Layers, Values};
    use crate::mvcc::overlay::{Counters, Overlay, OverlayRow};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// A snapshot that counts reads. Every key that does not end in `x` has a row, and all rows share one
    /// block.
    struct Counting {
        reads: AtomicUsize,
        block: Bytes,
    }

    impl Default for Counting {
        fn default() -> Counting {
            let row = KeyRow { value: Some(vec![0; 997].into()), ..KeyRow::default() };
            Counting { reads: AtomicUsize::default(), block: row.encode_to_vec().repeat(4).into() }
        }
    }

    impl RowSnapshot for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
            self.reads.fetch_add(1, Ordering::Relaxed);
            Ok((key.last() != Some(&b'x')).then(|| self.block.slice(..1000)))
        }

        fn scan(&self, _: Bound<&[u8]>, _: Bound<&[u8]>) -> RowIter {
            Box::new(std::iter::empty())
        }

        fn scan_back(&self, _: Bound<&[u8]>, _: Bound<&[u8]>) -> RowIter {
            Box::new(std::iter::empty())
        }
    }

    #[test]
    fn present_and_absent_keys_are_both_cached() {
        let row_store = Arc::new(Counting::default());
        let cached = CachedRows::of(row_store.clone());
        for key in [b"a", b"x"] {
            let first = cached.get_cached(key).unwrap();
            assert_eq!(first.is_some(), !key.ends_with(b"x"));
            assert_eq!(cached.get_cached(key).unwrap(), first);
        }
        assert_eq!(row_store.reads.load(Ordering::Relaxed), 2);
        cached.get(&rows::row_key(TABLE_KEYS, b"b")).unwrap();
        cached.get_cached(b"b").unwrap();
        assert_eq!(row_store.reads.load(Ordering::Relaxed), 4, "what is read once is not kept");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn only_a_cache_miss_is_reported_as_blocking() {
        let cached = CachedRows::of(Arc::new(Counting::default()));
        let waits = || {
            let (_, has_waited) = balsa_sys::detect_blocking(|| {
                cached.get_cached(b"a").unwrap();
                std::thread::sleep(std::time::Duration::from_millis(1));
            });
            has_waited()
        };
        assert_eq!([waits(), waits()], [true, false]);
    }

    /// A put that does not read the previous value defers the key's version counters, so a read also needs
    /// the key's flushed row.
    #[test]
    fn resolving_deferred_counters_uses_the_cache() {
        let overlay = || {
            let overlay = Overlay::default();
            let counters = Counters::Deferred { first: 5, delta: 1, floor: 0, guessed_new: false };
            let (deleted, previous, previous_len, shared, lease, nth, content_type) = Default::default();
            let value = Bytes::from("value");
            let row = OverlayRow {
                deleted,
                counters,
                previous,
                previous_len,
                shared,
                lease,
                nth,
                content_type,
                value,
            };
            overlay.insert(Bytes::from("x"), 5, row);
            Arc::new(overlay)
        };
        for (active, frozen) in [(overlay(), None), (Arc::default(), Some(overlay()))] {
            let row_store = Arc::new(Counting::default());
            let layers = Layers {
                active,
                frozen,
                row_store: CachedRows::of(row_store.clone()),
                flushed_revision: 0,
                sweep: Arc::default(),
                history: Arc::default(),
                keys: Arc::default(),
            };
            for _ in 0..2 {
                let found = layers.newest(b"x", 5, Values::Wanted).unwrap().unwrap();
                assert_eq!((found.create_revision, found.version), (5, 1));
            }
            assert_eq!(row_store.reads.load(Ordering::Relaxed), 1);
        }
    }

    #[test]
    fn the_cache_stays_within_its_memory_limit() {
        let row_store = Arc::new(Counting::default());
        let cached = CachedRows::of(row_store.clone());
        for number in 0..3 * BYTES_MAX / 1000 {
            assert_eq!(
                cached.get_cached(number.to_string().as_bytes()).unwrap().unwrap().encoded_len(),
                1000
            );
        }
        assert!(row_store.block.is_unique(), "a row that is kept does not keep its block");
        let kept = cached.cache.get().unwrap().weight();
        assert!(kept > BYTES_MAX / 2 && kept <= BYTES_MAX, "{kept} bytes");
    }
}
