//! An in-memory row store that counts its calls and can inject failures.

use std::ops::{Bound, Range};
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};

use balsa_store::row_store::{Change, Replacement, RowIter, RowSnapshot, RowStore};
use balsa_store::{FailureKind, MemoryRows, RowStoreError};
use bytes::Bytes;

/// An instrumented row store. Clones share their rows and counters.
#[derive(Clone)]
pub(crate) struct Probe {
    row_store: MemoryRows,
    /// The number of reads that still succeed before reads start to fail. Reaching the end of a scan counts
    /// as a read.
    pub(crate) reads_left: Arc<AtomicI64>,
    /// The bytes of all rows read. A scan that finds nothing counts as one byte.
    pub(crate) read: Arc<AtomicUsize>,
    /// The largest number of snapshot bytes passed to the row store in one call.
    pub(crate) staged: Arc<AtomicUsize>,
    /// The number of attempted ingestions.
    pub(crate) tried: Arc<AtomicU64>,
    /// The free disk space that the row store reports, in bytes.
    pub(crate) free: Arc<AtomicU64>,
}

impl Default for Probe {
    fn default() -> Probe {
        Probe::of(MemoryRows::new())
    }
}

impl Probe {
    pub(crate) fn of(row_store: MemoryRows) -> Probe {
        Probe {
            row_store,
            reads_left: Arc::new(AtomicI64::new(i64::MAX)),
            read: Arc::default(),
            staged: Arc::default(),
            tried: Arc::default(),
            free: Arc::new(AtomicU64::new(u64::MAX)),
        }
    }

    fn take_read(&self) -> Result<(), RowStoreError> {
        match self.reads_left.fetch_sub(1, Ordering::Relaxed) {
            1.. => Ok(()),
            _ => Err(RowStoreError {
                call: "read",
                message: "injected failure".into(),
                kind: FailureKind::Other,
            }),
        }
    }
}

impl RowStore for Probe {
    fn snapshot(&self) -> Arc<dyn RowSnapshot> {
        Arc::new(ProbeSnapshot { snapshot: self.row_store.snapshot(), probe: self.clone() })
    }

    fn ingest(&self, rows: &mut dyn Iterator<Item = Change>) -> Result<(), RowStoreError> {
        self.tried.fetch_add(1, Ordering::Relaxed);
        self.row_store.ingest(rows)
    }

    fn persist(&self) -> Result<(), RowStoreError> {
        self.row_store.persist()
    }

    fn abandon(&self, rows: Range<Bytes>) {
        self.row_store.abandon(rows);
    }

    fn recheck(&self) -> Result<(), RowStoreError> {
        self.row_store.recheck()
    }

    fn begin_replace(&self) -> Result<Box<dyn Replacement>, RowStoreError> {
        let replacement = self.row_store.begin_replace()?;
        Ok(Box::new(ProbeReplacement { replacement, staged: Arc::clone(&self.staged) }))
    }

    fn size_bytes(&self) -> u64 {
        self.row_store.size_bytes()
    }

    fn free_bytes(&self) -> Result<u64, RowStoreError> {
        Ok(self.free.load(Ordering::Relaxed))
    }

    fn is_full(&self) -> bool {
        self.row_store.is_full()
    }
}

struct ProbeReplacement {
    replacement: Box<dyn Replacement>,
    staged: Arc<AtomicUsize>,
}

impl Replacement for ProbeReplacement {
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), RowStoreError> {
        let mut bytes = 0;
        let added = self.replacement.add(&mut rows.inspect(|(key, value)| bytes += key.len() + value.len()));
        self.staged.fetch_max(bytes, Ordering::Relaxed);
        added
    }

    fn finish(self: Box<Self>) -> Result<(), RowStoreError> {
        self.replacement.finish()
    }
}

struct ProbeSnapshot {
    snapshot: Arc<dyn RowSnapshot>,
    probe: Probe,
}

impl ProbeSnapshot {
    fn probed(&self, mut rows: RowIter) -> RowIter {
        let probe = self.probe.clone();
        probe.read.fetch_add(1, Ordering::Relaxed);
        Box::new(std::iter::from_fn(move || {
            if let Err(error) = probe.take_read() {
                return Some(Err(error));
            }
            let row = rows.next();
            if let Some(Ok((key, value))) = &row {
                probe.read.fetch_add(key.len() + value.len(), Ordering::Relaxed);
            }
            row
        }))
    }
}

impl RowSnapshot for ProbeSnapshot {
    fn is_outdated(&self) -> bool {
        self.snapshot.is_outdated()
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
        self.probe.take_read()?;
        let row = self.snapshot.get(key)?;
        self.probe.read.fetch_add(key.len() + row.as_ref().map_or(0, Bytes::len), Ordering::Relaxed);
        Ok(row)
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.probed(self.snapshot.scan(start, end))
    }

    fn scan_back(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        self.probed(self.snapshot.scan_back(start, end))
    }
}
