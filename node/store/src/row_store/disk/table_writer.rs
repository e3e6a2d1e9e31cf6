//! Creation of table files.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use lsm_tree::config::BloomConstructionPolicy;
use lsm_tree::{
    AbstractTree, AnyTree, Cache, Checksum, DescriptorTable, InternalValue, Slice, Table, TreeId,
};

use super::damage::{blame, hash};
use super::directory::LockedKeyspace;
use super::skipped::SkippedTombstones;

const BLOCK_BYTES: u32 = 4 << 10;
const BLOOM_BITS_PER_KEY: f32 = 10.0;
/// The approximate size of a row in a table, apart from its key and value.
pub(super) const ROW_OVERHEAD_BYTES: u64 = 8;
/// A table is synced in pieces of this size while it is written. One sync of the whole table would delay the
/// next sync of the Raft log, and with it every client's write.
const SYNC_BYTES: u64 = 512 << 10;
/// The size of the block cache for small tables, which are those that fit into it.
///
/// Blocks leave a cache only when it is full, even if their table is gone. Small tables are soon replaced, so a
/// store with few keys would fill the main cache with dead blocks.
const SMALL_CACHE_BYTES: u64 = 4 << 20;

/// The state that all tables of a tree share.
pub(super) struct TableFiles {
    /// The size at which a table file is finished and the next one starts.
    pub(super) table_bytes: u64,
    pub(super) skipped_tombstones: SkippedTombstones,
    tree_id: TreeId,
    cache: Arc<Cache>,
    small_cache: Arc<Cache>,
    descriptors: Option<Arc<DescriptorTable>>,
    next_table_id: AtomicU64,
    next_manifest_id: AtomicU64,
    keyspace: LockedKeyspace,
}

impl TableFiles {
    /// Creates the state that all tables share, from the tree that `lsm-tree` has opened.
    pub(super) fn new(keyspace: LockedKeyspace, opened: &AnyTree, table_bytes: u64) -> Self {
        let version = opened.current_version();
        Self {
            table_bytes,
            skipped_tombstones: SkippedTombstones::default(),
            tree_id: opened.id(),
            cache: Arc::clone(&opened.tree_config().cache),
            small_cache: Arc::new(Cache::with_capacity_bytes(SMALL_CACHE_BYTES)),
            descriptors: opened.tree_config().descriptor_table.clone(),
            next_table_id: AtomicU64::new(
                version.iter_tables().map(|table| table.id() + 1).max().unwrap_or(0),
            ),
            next_manifest_id: AtomicU64::new(version.id() + 1),
            keyspace,
        }
    }

    pub(super) fn keyspace(&self) -> &Path {
        &self.keyspace.path
    }

    pub(super) fn tables_directory(&self) -> PathBuf {
        self.keyspace().join(lsm_tree::file::TABLES_FOLDER)
    }

    /// Closes a table's cached file descriptor, so that the next read opens the file again.
    pub(super) fn close(&self, table: &Table) {
        if let Some(descriptors) = &self.descriptors {
            descriptors.remove_for_table(&(self.tree_id, table.id()).into());
        }
    }

    pub(super) fn next_manifest_id(&self) -> u64 {
        self.next_manifest_id.fetch_add(1, Ordering::Relaxed)
    }

    /// Opens a table that has just been written, and for which `lsm-tree` has computed the checksum
    /// `written`.
    ///
    /// After a short write, `lsm-tree` hashes the rest of the buffer twice. The checksum therefore comes from
    /// the file itself, which is still in the page cache.
    fn open_written(&self, path: &Path, written: Checksum) -> lsm_tree::Result<Table> {
        let checksum = Checksum::from_raw(hash(File::open(path)?, &mut |_| Ok(()))?);
        let is_small = fs::metadata(path)?.len() < SMALL_CACHE_BYTES;
        let cache = Arc::clone(if is_small { &self.small_cache } else { &self.cache });
        let descriptors = self.descriptors.clone();

        // The table's filters and indexes are not pinned in memory, so that memory use does not grow with the
        // data.
        let table =
            Table::recover(path.to_owned(), checksum, 0, self.tree_id, cache, descriptors, false, false)?;

        if checksum != written {
            // The checksums of the blocks tell a short write from corruption.
            table.scan()?.try_for_each(|row| row.map(drop))?;
        }
        Ok(table)
    }
}

/// Writes rows in ascending order to as many tables as they need. All keys in a table have the same first
/// byte (section).
///
/// The tables are durable but marked as deleted, so they disappear unless a manifest that lists them is
/// committed.
pub(super) struct TableWriter<'a> {
    files: &'a TableFiles,
    /// The disk space left for the table files that this writer has yet to write.
    space_bytes: u64,
    previous_key: Option<Slice>,
    open: Option<OpenTable>,
    finished: Vec<Arc<Table>>,
}

struct OpenTable {
    writer: lsm_tree::table::Writer,
    /// A second handle to the table file, because the `lsm-tree` writer does not expose its own.
    file: File,
    path: RemoveOnDrop,
    /// The size of the rows before prefix compression.
    row_bytes: u64,
    unsynced_bytes: u64,
    next_sync: Instant,
}

impl<'a> TableWriter<'a> {
    pub(super) fn new(files: &'a TableFiles) -> Self {
        Self::within(files, u64::MAX)
    }

    /// Creates a writer that fails as on a full disk once its tables exceed `space_bytes`.
    pub(super) fn within(files: &'a TableFiles, space_bytes: u64) -> Self {
        Self { files, space_bytes, previous_key: None, open: None, finished: Vec::new() }
    }

    pub(super) fn write(&mut self, row: InternalValue) -> lsm_tree::Result<()> {
        let key = &row.key.user_key;
        if let Some(previous) = self.previous_key.replace(key.clone()) {
            assert!(previous < *key, "rows are out of order: {previous:?} before {key:?}");
            let is_full = self.open.as_ref().is_some_and(|table| table.row_bytes >= self.files.table_bytes);
            if is_full || previous[0] != key[0] {
                self.cut()?;
            }
        }

        let table = match &mut self.open {
            Some(table) => table,
            none => none.insert(OpenTable::create(self.files)?),
        };
        let bytes = (key.len() + row.value.len()) as u64 + ROW_OVERHEAD_BYTES;
        table.writer.write(row)?;
        table.row_bytes += bytes;
        table.unsynced_bytes += bytes;

        if table.unsynced_bytes >= SYNC_BYTES {
            if table.file.metadata()?.len() > self.space_bytes {
                return Err(io::Error::from(ErrorKind::StorageFull).into());
            }
            table.sync_piece()?;
        }
        Ok(())
    }

    /// Ends the current table, so that the next row starts a new one.
    pub(super) fn cut(&mut self) -> lsm_tree::Result<()> {
        let Some(OpenTable { writer, mut path, .. }) = self.open.take() else { return Ok(()) };
        let (_, written) = writer.finish()?.expect("a table is created for its first row");
        let table = self.files.open_written(&path.path, written).map_err(blame(&path.path))?;

        // The table takes over the removal of its file, until a manifest that lists it is committed.
        table.is_deleted.store(true, Ordering::Release);
        path.is_kept = true;

        self.space_bytes = self.space_bytes.saturating_sub(table.metadata.file_size);
        self.finished.push(Arc::new(table));
        Ok(())
    }

    pub(super) fn finish(mut self) -> lsm_tree::Result<Vec<Arc<Table>>> {
        self.cut()?;
        Ok(self.finished)
    }
}

impl OpenTable {
    fn create(files: &TableFiles) -> lsm_tree::Result<Self> {
        let id = files.next_table_id.fetch_add(1, Ordering::Relaxed);
        let path = files.tables_directory().join(id.to_string());
        let path = RemoveOnDrop { path, is_kept: false };

        let writer = lsm_tree::table::Writer::new(path.path.clone(), id, 0)
            .map_err(blame(&path.path))?
            .use_data_block_size(BLOCK_BYTES)
            .use_bloom_policy(BloomConstructionPolicy::BitsPerKey(BLOOM_BITS_PER_KEY))
            .use_partitioned_index()
            .use_partitioned_filter();
        let file = File::open(&path.path).map_err(blame(&path.path))?;
        Ok(Self { writer, file, path, row_bytes: 0, unsynced_bytes: 0, next_sync: Instant::now() })
    }

    /// Syncs the part of the table written so far. On a slow disk, skips some syncs so that syncing takes at
    /// most half of the time.
    fn sync_piece(&mut self) -> io::Result<()> {
        self.unsynced_bytes = 0;
        let start = Instant::now();
        if start >= self.next_sync {
            self.file.sync_data()?;
            self.next_sync = start + 2 * start.elapsed();
        }
        Ok(())
    }
}

/// A guard that removes the file of an unfinished table when it is dropped.
struct RemoveOnDrop {
    path: PathBuf,
    is_kept: bool,
}

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        if !self.is_kept {
            // If removing the unfinished table file fails, the row store removes it at the next start.
            let _ = fs::remove_file(&self.path);
        }
    }
}
