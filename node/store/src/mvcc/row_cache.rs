//! A snapshot of the row store, with a cache for rows of keys that were read. To find a row in the row store, several blocks
//! must be read, checked and searched.
//!
//! Only a flush changes rows, and it brings another snapshot with an empty cache. So nothing needs to be invalidated, and
//! nothing can be stale.

use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use prost::Message;
use quick_cache::Weighter;
use quick_cache::sync::Cache;

use crate::error::{RowStoreError, StoreError};
use crate::format::rows::{self, KeyRow, TABLE_KEYS};
use crate::row_store::{RowIter, RowSnapshot};

/// The approximate memory for the rows of one state. There may be two caches at once, because the next flush frees the
/// previous one.
const BYTES_MAX: u64 = 7 << 20;
/// The approximate memory that a row takes in addition to its bytes.
const ROW_BYTES: usize = 260;
/// The initial capacity, in rows.
const ROWS_EXPECTED: usize = 1024;

/// The rows of a row store at one point in time. Walks over many rows read them as from any other snapshot. Rows that may
/// be needed again are read with [`HotRows::get_hot`].
pub(crate) struct HotRows {
    row_store: Arc<dyn RowSnapshot>,
    remembered: Remembered,
}

/// The rows of keys; `None`: the row does not exist. Created on first use, because many snapshots are never read.
pub(crate) type Remembered = Arc<OnceLock<Cache<Bytes, Option<KeyRow>, Weight>>>;

#[derive(Clone)]
pub(crate) struct Weight;

impl Weighter<Bytes, Option<KeyRow>> for Weight {
    fn weight(&self, key: &Bytes, row: &Option<KeyRow>) -> u64 {
        (ROW_BYTES + key.len() + row.as_ref().map_or(0, KeyRow::encoded_len)) as u64
    }
}

impl HotRows {
    pub(crate) fn of(row_store: Arc<dyn RowSnapshot>) -> Arc<HotRows> {
        Arc::new(HotRows { row_store, remembered: Remembered::default() })
    }

    /// The same rows in a newer snapshot, taken before the next flush.
    pub(crate) fn renewed(&self, row_store: Arc<dyn RowSnapshot>) -> Arc<HotRows> {
        Arc::new(HotRows { row_store, remembered: self.remembered() })
    }

    /// Reads the row of a key and caches it, because it is likely to be needed again.
    pub(crate) fn get_hot(&self, key: &[u8]) -> Result<Option<KeyRow>, StoreError> {
        let cache = self.remembered.get_or_init(|| Cache::with_weighter(ROWS_EXPECTED, BYTES_MAX, Weight));
        if let Some(row) = cache.get(key) {
            return Ok(row);
        }
        let row_key = rows::row_key(TABLE_KEYS, key);
        let row = self.get(&row_key)?;
        // If the row is part of a block, copy it. Otherwise the cache would keep the whole block in memory.
        let row = row.map(|row| if row.is_unique() { row } else { Bytes::copy_from_slice(&row) });
        let row = row.map(|row| rows::decode(&row_key, row)).transpose()?;
        cache.insert(row_key.slice(1..), row.clone());
        Ok(row)
    }

    /// The row store, for a read that may have to wait for the disk.
    fn on_disk(&self) -> &dyn RowSnapshot {
        balsa_background::may_wait();
        &*self.row_store
    }

    /// The snapshot without the cache, for those who keep it long.
    pub(crate) fn snapshot(&self) -> Arc<dyn RowSnapshot> {
        Arc::clone(&self.row_store)
    }

    /// The cached rows, for the thread that frees them, which takes a while.
    pub(crate) fn remembered(&self) -> Remembered {
        Arc::clone(&self.remembered)
    }
}

impl RowSnapshot for HotRows {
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
    use crate::mvcc::overlay::{Lineage, Overlay, OverlayRow};
    use std::sync::atomic::{AtomicUsize, Ordering};

    /// Has a row for each key except those that end in `x`, all parts of one block. Counts how often it is read.
    struct Counting {
        asked: AtomicUsize,
        block: Bytes,
    }

    impl Default for Counting {
        fn default() -> Counting {
            let row = KeyRow { value: Some(vec![0; 997].into()), ..KeyRow::default() };
            Counting { asked: AtomicUsize::default(), block: row.encode_to_vec().repeat(4).into() }
        }
    }

    impl RowSnapshot for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
            self.asked.fetch_add(1, Ordering::Relaxed);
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
    fn the_row_store_is_asked_once_for_a_key_that_is_there_and_for_one_that_is_not() {
        let row_store = Arc::new(Counting::default());
        let hot = HotRows::of(row_store.clone());
        for key in [b"a", b"x"] {
            let first = hot.get_hot(key).unwrap();
            assert_eq!(first.is_some(), !key.ends_with(b"x"));
            assert_eq!(hot.get_hot(key).unwrap(), first);
        }
        assert_eq!(row_store.asked.load(Ordering::Relaxed), 2);
        hot.get(&rows::row_key(TABLE_KEYS, b"b")).unwrap();
        hot.get_hot(b"b").unwrap();
        assert_eq!(row_store.asked.load(Ordering::Relaxed), 4, "what is read once is not kept");
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn waits_are_noted_once_a_read_has_gone_to_the_row_store() {
        let hot = HotRows::of(Arc::new(Counting::default()));
        let waits = || {
            let (_, has_waited) = balsa_background::noting_waits(|| {
                hot.get_hot(b"a").unwrap();
                std::thread::sleep(std::time::Duration::from_millis(1));
            });
            has_waited()
        };
        assert_eq!([waits(), waits()], [true, false]);
    }

    /// A plain PUT does not know the key's counters, so reads also need the row that was flushed earlier.
    #[test]
    fn the_row_store_is_asked_once_for_a_key_that_was_overwritten_since_the_last_flush() {
        let overlay = || {
            let overlay = Overlay::default();
            let lineage = Lineage::Under { first: 5, delta: 1, floor: 0, guessed_new: false };
            let (deleted, previous, shared, lease, nth, content_type) = Default::default();
            let value = Bytes::from("value");
            let row = OverlayRow { deleted, lineage, previous, shared, lease, nth, content_type, value };
            overlay.insert(Bytes::from("x"), None, 5, row);
            Arc::new(overlay)
        };
        for (active, frozen) in [(overlay(), None), (Arc::default(), Some(overlay()))] {
            let row_store = Arc::new(Counting::default());
            let layers = Layers { active, frozen, row_store: HotRows::of(row_store.clone()) };
            for _ in 0..2 {
                let found = layers.newest(b"x", 5, Values::Wanted).unwrap().unwrap();
                assert_eq!((found.create_revision, found.version), (5, 1));
            }
            assert_eq!(row_store.asked.load(Ordering::Relaxed), 1);
        }
    }

    #[test]
    fn it_keeps_no_more_than_it_may_whatever_is_asked_for() {
        let row_store = Arc::new(Counting::default());
        let hot = HotRows::of(row_store.clone());
        for number in 0..3 * BYTES_MAX / 1000 {
            assert_eq!(hot.get_hot(number.to_string().as_bytes()).unwrap().unwrap().encoded_len(), 1000);
        }
        assert!(row_store.block.is_unique(), "a row that is kept does not keep its block");
        let kept = hot.remembered.get().unwrap().weight();
        assert!(kept > BYTES_MAX / 2 && kept <= BYTES_MAX, "{kept} bytes");
    }
}
