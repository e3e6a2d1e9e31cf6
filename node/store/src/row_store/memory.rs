//! An in-memory [`RowStore`] for the simulator and for tests.
//!
//! It keeps two images: the visible rows and the durable rows. [`MemoryRows::crash`] reverts to the durable
//! image, so anything ingested but not persisted is lost. Images share their leaves (copy-on-write), so an
//! ingestion copies only the leaves that it changes.

use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use super::{Change, Replacement, RowIter, RowSnapshot, RowStore};
use crate::error::{FailureKind, RowStoreError};

/// A leaf (a copy-on-write group of adjacent rows) is split when it has more rows than this.
const LEAF_ROWS_MAX: usize = 64;

type Leaf = BTreeMap<Bytes, Bytes>;

/// Rows in copy-on-write leaves. Each leaf is indexed by a separator key, which is at most its first row and
/// above all rows of the previous leaf. The first leaf always has the empty separator.
#[derive(Clone)]
struct Image {
    leaves: BTreeMap<Bytes, Arc<Leaf>>,
    /// The total size of keys and values.
    bytes: u64,
}

fn up_to(key: &[u8]) -> (Bound<&[u8]>, Bound<&[u8]>) {
    (Bound::Unbounded, Bound::Included(key))
}

impl Default for Image {
    fn default() -> Self {
        Image { leaves: BTreeMap::from([(Bytes::new(), Arc::default())]), bytes: 0 }
    }
}

impl Image {
    fn get(&self, key: &[u8]) -> Option<&Bytes> {
        let (_, leaf) = self.leaves.range::<[u8], _>(up_to(key)).next_back()?;
        leaf.get(key)
    }

    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        let Some((_, leaf)) = self.leaves.range_mut::<[u8], _>(up_to(&key)).next_back() else { return };
        let leaf = Arc::make_mut(leaf);

        let key_bytes = key.len() as u64;
        let before = match value {
            Some(value) => {
                self.bytes += key_bytes + value.len() as u64;
                leaf.insert(key, value)
            }
            None => leaf.remove(&key),
        };
        self.bytes -= before.map_or(0, |before| key_bytes + before.len() as u64);

        if leaf.len() > LEAF_ROWS_MAX
            && let Some(middle) = leaf.keys().nth(LEAF_ROWS_MAX / 2).cloned()
        {
            let upper = leaf.split_off(&middle);
            self.leaves.insert(middle, Arc::new(upper));
        }
    }

    /// Removes the leaves that no longer contain any rows.
    fn trim(&mut self) {
        self.leaves.retain(|separator, leaf| separator.is_empty() || !leaf.is_empty());
    }

    /// Returns the first row within these bounds. The start must not be after the end.
    fn first(&self, start: &Bound<Bytes>, end: &Bound<Bytes>) -> Option<(Bytes, Bytes)> {
        let from = match start {
            Bound::Included(key) | Bound::Excluded(key) => key.as_ref(),
            Bound::Unbounded => &[],
        };
        let (separator, _) = self.leaves.range::<[u8], _>(up_to(from)).next_back()?;

        let bounds = (start.as_ref(), end.as_ref());
        let mut leaves = self.leaves.range::<Bytes, _>(separator..).map(|(_, leaf)| leaf);
        let (key, value) = leaves.find_map(|leaf| leaf.range::<Bytes, _>(bounds).next())?;
        Some((key.clone(), value.clone()))
    }

    /// Returns the last row within these bounds. The start must not be after the end.
    fn last(&self, start: &Bound<Bytes>, end: &Bound<Bytes>) -> Option<(Bytes, Bytes)> {
        let bounds = (start.as_ref(), end.as_ref());
        let upper = match end {
            Bound::Included(key) | Bound::Excluded(key) => Bound::Included(key),
            Bound::Unbounded => Bound::Unbounded,
        };

        let leaves = self.leaves.range::<Bytes, _>((Bound::Unbounded, upper)).rev().map(|(_, leaf)| leaf);
        for leaf in leaves {
            if let Some((key, value)) = leaf.range::<Bytes, _>(bounds).next_back() {
                return Some((key.clone(), value.clone()));
            }
        }
        None
    }
}

/// A [`RowStore`] in memory with a simulated disk. Clones share the same disk.
#[derive(Clone, Default)]
pub struct MemoryRows {
    images: Arc<Mutex<Images>>,
}

#[derive(Default)]
struct Images {
    /// The rows that readers see.
    visible: Arc<Image>,
    /// The rows that survive a crash.
    durable: Arc<Image>,
    /// Stands in for the files on disk, so that tests can see whether a snapshot still pins them.
    files: Arc<()>,
    /// The number of calls of `ingest`, `persist` and `finish` that succeed before they start to fail;
    /// `None`: all succeed.
    calls_before_failure: Option<u64>,
    /// The simulated disk is full.
    is_full: bool,
    rot: Arc<Rot>,
}

/// Injected damage, and whether the readers of one generation of snapshots have found it.
#[derive(Default)]
struct Rot {
    /// The first byte of the keys that cannot be read until the rows are replaced.
    table: OnceLock<u8>,
    /// Whether all reads fail for now. The generations of a row store share this flag.
    is_unreadable: Arc<AtomicBool>,
    /// Set once a read has failed.
    found: OnceLock<String>,
}

impl Rot {
    fn check(&self, key: &[u8]) -> Result<(), RowStoreError> {
        let message = match self.table.get().filter(|table| key.first() == Some(table)) {
            Some(table) => format!("table {} is damaged", table.escape_ascii()),
            None if self.is_unreadable.load(Ordering::Relaxed) => "the rows are unreadable".to_owned(),
            None => return Ok(()),
        };
        let message = self.found.get_or_init(|| message).clone();
        Err(RowStoreError { call: "read", message, kind: FailureKind::Damage })
    }

    fn check_all(&self) -> Result<(), RowStoreError> {
        self.check(self.table.get().map_or(&[], std::slice::from_ref))
    }

    /// Returns the same damage for a generation that has not found it yet.
    fn unnoticed(&self) -> Rot {
        Rot {
            table: self.table.clone(),
            is_unreadable: Arc::clone(&self.is_unreadable),
            found: OnceLock::new(),
        }
    }
}

impl MemoryRows {
    /// Creates an empty row store.
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns an independent copy of the persisted rows, as a snapshot of the volume would.
    #[must_use]
    pub fn fork(&self) -> Self {
        let durable = self.lock().durable.clone();
        let images = Images { visible: durable.clone(), durable, ..Images::default() };
        MemoryRows { images: Arc::new(Mutex::new(images)) }
    }

    /// Discards all rows that were not persisted, as a power failure would. Also cancels any injected
    /// failure.
    pub fn crash(&self) {
        let mut images = self.lock();
        images.visible = images.durable.clone();
        images.calls_before_failure = None;
        images.rot = Arc::new(images.rot.unnoticed());
    }

    /// Lets this many writing calls succeed, and all later ones fail until [`MemoryRows::crash`].
    pub fn fail_after(&self, calls: u64) {
        self.lock().calls_before_failure = Some(calls);
    }

    /// Makes reads fail for the keys that start with `table`, until the rows are replaced. Has no effect on
    /// damaged rows.
    pub fn corrupt(&self, table: u8) {
        self.lock().rot.table.get_or_init(|| table);
    }

    /// Returns whether the rows are damaged, even if no read has noticed.
    pub fn is_corrupt(&self) -> bool {
        self.lock().rot.table.get().is_some()
    }

    /// Looks for damage, as the background scrub does on a real disk.
    pub fn scrub(&self) -> Result<(), RowStoreError> {
        self.lock().rot.check_all()
    }

    /// Makes all reads fail, as on a volume that is unavailable for a while, or lets them succeed again.
    pub fn set_unreadable(&self, is_unreadable: bool) {
        self.lock().rot.is_unreadable.store(is_unreadable, Ordering::Relaxed);
    }

    /// Returns whether reads may fail, or have failed without a repair since.
    pub fn is_faulty(&self) -> bool {
        let rot = &self.lock().rot;
        rot.table.get().is_some() || rot.is_unreadable.load(Ordering::Relaxed) || rot.found.get().is_some()
    }

    /// Makes the simulated disk full, or frees it again.
    pub fn set_full(&self, is_full: bool) {
        self.lock().is_full = is_full;
    }

    /// Simulates a compaction, which replaces the files but not the rows. The returned reference is alive
    /// while a snapshot pins the old files.
    pub fn compact(&self) -> Weak<()> {
        Arc::downgrade(&std::mem::take(&mut self.lock().files))
    }

    /// Cancels the failure injected by [`MemoryRows::fail_after`].
    pub fn heal(&self) {
        self.lock().calls_before_failure = None;
    }

    fn lock(&self) -> MutexGuard<'_, Images> {
        // The visible and durable rows are always replaced as a whole, so they are valid even after a panic
        // under the lock.
        self.images.lock()
    }
}

impl Images {
    /// Counts a writing call, and fails if [`MemoryRows::fail_after`] has run out of successful ones.
    fn charge(&mut self, call: &'static str) -> Result<(), RowStoreError> {
        match &mut self.calls_before_failure {
            None => Ok(()),
            Some(0) => {
                Err(RowStoreError { call, message: "injected failure".into(), kind: FailureKind::Other })
            }
            Some(left) => {
                *left -= 1;
                Ok(())
            }
        }
    }

    fn check_space(&self, call: &'static str) -> Result<(), RowStoreError> {
        if self.is_full {
            return Err(RowStoreError {
                call,
                message: "the disk is full".into(),
                kind: FailureKind::NoSpace,
            });
        }
        Ok(())
    }
}

impl RowStore for MemoryRows {
    fn snapshot(&self) -> Arc<dyn RowSnapshot> {
        let images = self.lock();
        let image = images.visible.clone();
        let files = images.files.clone();
        Arc::new(MemorySnapshot { image, files, rot: images.rot.clone(), row_store: self.clone() })
    }

    fn ingest(&self, rows: &mut dyn Iterator<Item = Change>) -> Result<(), RowStoreError> {
        // Collect the rows before taking the lock, because their iterator may read a snapshot of this row
        // store.
        let rows: Vec<Change> = rows.collect();
        if let Some(pair) = rows.windows(2).find(|pair| pair[0].0 >= pair[1].0) {
            panic!("ingested rows are not in ascending order: {:?} before {:?}", pair[0].0, pair[1].0);
        }

        let mut images = self.lock();
        images.charge("ingest")?;
        images.check_space("ingest")?;

        let image = Arc::make_mut(&mut images.visible);
        for (key, value) in rows {
            image.put(key, value);
        }
        image.trim();
        Ok(())
    }

    fn persist(&self) -> Result<(), RowStoreError> {
        let mut images = self.lock();
        images.charge("persist")?;
        images.durable = images.visible.clone();
        Ok(())
    }

    /// Immediately drops a range of rows that will never be read again.
    fn abandon(&self, rows: Range<Bytes>) {
        let mut images = self.lock();
        let image = Arc::make_mut(&mut images.visible);
        while let Some((key, _)) =
            image.first(&Bound::Included(rows.start.clone()), &Bound::Excluded(rows.end.clone()))
        {
            image.put(key, None);
        }
    }

    fn recheck(&self) -> Result<(), RowStoreError> {
        let mut images = self.lock();
        images.rot.check_all()?;
        images.rot = Arc::new(images.rot.unnoticed());
        Ok(())
    }

    fn begin_replace(&self) -> Result<Box<dyn Replacement>, RowStoreError> {
        self.lock().check_space("begin to replace")?;
        Ok(Box::new(MemoryReplacement { row_store: self.clone(), staged: BTreeMap::new() }))
    }

    fn size_bytes(&self) -> u64 {
        self.lock().visible.bytes
    }

    /// Reports unlimited space, so that callers discover a full disk by writing ([`MemoryRows::set_full`]).
    fn free_bytes(&self) -> Result<u64, RowStoreError> {
        Ok(u64::MAX)
    }

    fn is_full(&self) -> bool {
        false
    }
}

struct MemorySnapshot {
    image: Arc<Image>,
    files: Arc<()>,
    rot: Arc<Rot>,
    row_store: MemoryRows,
}

impl MemorySnapshot {
    fn checked(&self, rows: MemoryScan) -> RowIter {
        let rot = Arc::clone(&self.rot);
        Box::new(rows.map(move |row| row.and_then(|row| rot.check(&row.0).map(|()| row))))
    }
}

impl RowSnapshot for MemorySnapshot {
    fn damage(&self) -> Option<&str> {
        self.rot.found.get().map(String::as_str)
    }

    fn is_outdated(&self) -> bool {
        !Arc::ptr_eq(&self.files, &self.row_store.lock().files)
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
        self.rot.check(key)?;
        Ok(self.image.get(key).cloned())
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.checked(MemoryScan::new(self.image.clone(), start, end, false))
    }

    fn scan_back(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.checked(MemoryScan::new(self.image.clone(), start, end, true))
    }
}

/// A scan that owns the rows it reads. It cannot also borrow an iterator over them, so it searches for each
/// row from the previous one.
struct MemoryScan {
    image: Arc<Image>,
    start: Bound<Bytes>,
    end: Bound<Bytes>,
    backwards: bool,
}

impl MemoryScan {
    fn new(image: Arc<Image>, start: Bound<&[u8]>, end: Bound<&[u8]>, backwards: bool) -> Self {
        Self {
            image,
            start: start.map(Bytes::copy_from_slice),
            end: end.map(Bytes::copy_from_slice),
            backwards,
        }
    }

    /// Returns whether a range's bounds cross (its start is after its end), which would make
    /// `BTreeMap::range` panic.
    fn is_empty(&self) -> bool {
        match (&self.start, &self.end) {
            (Bound::Included(start), Bound::Included(end)) => start > end,
            (
                Bound::Included(start) | Bound::Excluded(start),
                Bound::Included(end) | Bound::Excluded(end),
            ) => start >= end,
            _ => false,
        }
    }
}

impl Iterator for MemoryScan {
    type Item = Result<(Bytes, Bytes), RowStoreError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.is_empty() {
            return None;
        }

        let row = if self.backwards {
            self.image.last(&self.start, &self.end)?
        } else {
            self.image.first(&self.start, &self.end)?
        };

        if self.backwards {
            self.end = Bound::Excluded(row.0.clone());
        } else {
            self.start = Bound::Excluded(row.0.clone());
        }
        Some(Ok(row))
    }
}

struct MemoryReplacement {
    row_store: MemoryRows,
    staged: BTreeMap<Bytes, Bytes>,
}

impl Replacement for MemoryReplacement {
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), RowStoreError> {
        // A real disk reads every new table back.
        if self.row_store.lock().rot.is_unreadable.load(Ordering::Relaxed) {
            let message = "the staged rows are unreadable".to_owned();
            return Err(RowStoreError { call: "ingest", message, kind: FailureKind::Damage });
        }
        self.staged.extend(rows);
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<(), RowStoreError> {
        let mut images = self.row_store.lock();
        images.charge("replace")?;

        let mut image = Image::default();
        for (key, value) in self.staged {
            image.put(key, Some(value));
        }

        // The damaged rows are gone, but a volume that is unreadable stays so.
        images.rot = Arc::new(Rot { table: OnceLock::new(), ..images.rot.unnoticed() });
        images.visible = Arc::new(image);
        images.durable = images.visible.clone();
        Ok(())
    }
}
