//! The production [`RowStore`]: fjall, an LSM tree, written by sorted ingestion only.
//!
//! The reasons for choosing it are in `docs/decisions/0001-state-engine.md`. The store relies on these properties:
//! - An ingestion writes its tables, syncs them and their folder, and then replaces and syncs the tree's version file. So
//!   on return it is either completely durable or not there at all. [`RowStore::persist`] has nothing left to write,
//!   and only checks that the row store still works.
//! - The journal is used only for one tiny keyspace: the pointer to the keyspace that contains the rows. To replace the
//!   state, one synced write changes that pointer. Any other keyspace with rows is left over from an installation or was
//!   about to be dropped, and is deleted on opening. Only the pointer decides which one is valid, unless it was torn
//!   ([`current_number`]).
//! - If the disk is full during an ingestion, nothing refers to what was already written. The state is unchanged, and the
//!   ingestion can be tried again. (A failed sync of unreferenced files does no harm, because they are never read.)
//! - Compaction runs on its own thread (`fjall_compaction.rs`). Fjall has no workers, because they do not survive a full disk.
//! - While a snapshot is held, its rows remain readable, even if its keyspace is deleted.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::ops::{Bound, Range};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use fjall::config::{
    BlockSizePolicy, BloomConstructionPolicy, FilterPolicy, FilterPolicyEntry, PinningPolicy,
};
use fjall::{
    Database, Guard, Keyspace, KeyspaceCreateOptions, LsmError, PersistMode, Readable, Slice, Snapshot,
};

use rustix::fs::{FallocateFlags, SeekFrom};
use rustix::io::Errno;

use crate::error::RowStoreError;
use crate::fjall_compaction::{self, Compaction, FreeBytes, LEVEL_0_TABLES};
use crate::fjall_keyspace::RowKeyspace;
use crate::fjall_manifest;
use crate::fjall_trickle::trickling;
use crate::row_store::{Change, Replacement, RowIter, RowSnapshot, RowStore};

/// The memory for blocks of tables.
const CACHE_BYTES: u64 = 24 << 20;
/// Memtables contain only the pointer.
const MEMTABLE_BYTES: u64 = 1 << 20;
/// Journals contain only pointers.
const JOURNAL_BYTES: u64 = 64 << 20;
/// For a thousand changes of the pointer.
const JOURNAL_RESERVE_BYTES: u64 = 64 << 10;
/// A flush waits while compaction is behind ([`LEVEL_0_TABLES`]), up to this time.
const COMPACTION_WAIT_MAX: Duration = Duration::from_secs(1);
/// With this many tables in level 0, and no room to compact them, the store counts as full.
const LEVEL_0_TABLES_FULL: usize = 100;
/// The most tables in level 0. The row store writes the number of its runs as one byte, so with 256 the keyspace could never be
/// opened again. Its own worker would begin to compact at 255.
const LEVEL_0_TABLES_MAX: usize = 200;
const COMPACTION_POLL: Duration = Duration::from_millis(5);
/// A value of this size fills its own block.
const LARGE_BYTES: usize = 4 << 10;
const POINTER_KEYSPACE: &str = "pointer";
const POINTER_KEY: &str = "current";
const KEYSPACES_FOLDER: &str = "keyspaces";
const ROWS_PREFIX: &str = "rows-";

/// The production [`RowStore`].
pub struct FjallRows {
    shared: Arc<Shared>,
}

struct Shared {
    folder: PathBuf,
    free_bytes: FreeBytes,
    /// See [`COMPACTION_WAIT_MAX`].
    wait_max: Duration,
    /// Declared before the database, so that it ends first.
    compaction: Compaction,
    database: Database,
    pointer: Keyspace,
    /// See [`reserve_journal`].
    has_reserve: AtomicBool,
    current: Mutex<Current>,
    /// Keyspaces with rows that nobody needs, and that are still to be deleted. On a full disk, that must wait.
    unneeded: Mutex<Vec<Arc<RowKeyspace>>>,
}

/// The keyspace that the pointer refers to.
#[derive(Clone)]
struct Current {
    number: u64,
    rows: Arc<RowKeyspace>,
}

impl FjallRows {
    /// Opens the row store in its own folder, which is initialised if it is missing or empty. Only one process may do that.
    /// The folder is locked against other processes as long as the row store or one of its snapshots is held.
    pub fn open(folder: &Path) -> Result<Self, RowStoreError> {
        let disk = folder.to_owned();
        Self::open_within(folder, Arc::new(move || free_bytes(&disk)))
    }

    /// The same, with another function for the free space.
    pub(crate) fn open_within(folder: &Path, free_bytes: FreeBytes) -> Result<Self, RowStoreError> {
        let open = failed("open");
        let is_new = begin_if_blank(folder).map_err(|error| open(error.into()))?;
        fjall_manifest::check(folder)?;
        let Opened { database, pointer, current, unneeded } = open_database(folder, is_new)?;
        if is_new {
            database.persist(PersistMode::SyncAll).map_err(open)?;
            end_making(folder, sync_folder).map_err(|error| open(error.into()))?;
        }
        let compaction = Compaction::start(&database, Arc::clone(&free_bytes))?;
        compaction.request(&current.rows);
        let shared = Shared {
            folder: folder.to_owned(),
            free_bytes,
            wait_max: COMPACTION_WAIT_MAX,
            compaction,
            database,
            pointer,
            has_reserve: AtomicBool::new(false),
            current: Mutex::new(current),
            unneeded: Mutex::new(unneeded),
        };
        shared.delete_unneeded().map_err(open)?;
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Sets the size limit in bytes. Near it, deletions free space sooner. Default: none.
    pub fn set_quota(&self, bytes: u64) {
        self.shared.compaction.set_quota(bytes);
    }
}

/// A database with its required keyspaces.
struct Opened {
    database: Database,
    pointer: Keyspace,
    current: Current,
    unneeded: Vec<Arc<RowKeyspace>>,
}

fn open_database(folder: &Path, is_new: bool) -> Result<Opened, RowStoreError> {
    let open = failed("open");
    let database = Database::builder(folder)
        .cache_size(CACHE_BYTES)
        .max_journaling_size(JOURNAL_BYTES)
        .worker_threads_unchecked(0)
        .open()
        .map_err(open)?;
    let pointer = database.keyspace(POINTER_KEYSPACE, options).map_err(open)?;
    let said = pointer.get(POINTER_KEY).map_err(open)?.map(|number| parse_number(&number)).transpose()?;
    let number = match is_new {
        true => 0,
        false => current_number(said, database.list_keyspace_names().iter().map(|name| &**name))?,
    };
    if said != Some(number) {
        pointer.insert(POINTER_KEY, number.to_be_bytes()).map_err(open)?;
    }
    let rows = |name: &str| database.keyspace(name, options).map(RowKeyspace::new).map_err(open);
    let name = rows_name(number);
    let current = Current { number, rows: rows(&name)? };
    let names = database.list_keyspace_names().into_iter();
    let others = names.filter(|other| other.starts_with(ROWS_PREFIX) && **other != *name);
    let unneeded = others.map(|other| rows(&other)).collect::<Result<_, _>>()?;
    Ok(Opened { database, pointer, current, unneeded })
}

/// Which of these keyspaces has the current rows, given what the pointer says.
///
/// A loss of power while the pointer changes may tear the block of the journal that also has its last value, or all of them. It is
/// then missing, or names rows that were deleted long ago. Rows are replaced by those with a higher number, and deleted only after
/// the change, so the current ones are the lowest that are there.
fn current_number<'a>(said: Option<u64>, names: impl Iterator<Item = &'a str>) -> Result<u64, RowStoreError> {
    let numbers = names.filter_map(|name| name.strip_prefix(ROWS_PREFIX)?.parse().ok());
    let numbers: BTreeSet<u64> = numbers.collect();
    let kept = said.filter(|number| numbers.contains(number));
    kept.or(numbers.first().copied()).ok_or_else(|| {
        // The row store would create them, and the store would begin with nothing.
        let message = "the keyspace with the current rows is missing".into();
        RowStoreError { call: "open", message, no_room: false }
    })
}

/// Marks a folder that is being initialised. If the process ends during that, fjall cannot open the result, and no data
/// was ever stored in it.
const BEING_MADE: &str = "being-made";
/// File systems create this in their root folder.
const NOT_OURS: &str = "lost+found";

/// Whether the row store must be initialised in this folder. Removes the remains of an interrupted initialisation.
fn begin_if_blank(folder: &Path) -> io::Result<bool> {
    fs::create_dir_all(folder)?;
    let names: io::Result<Vec<OsString>> =
        fs::read_dir(folder)?.map(|entry| Ok(entry?.file_name())).collect();
    let names: Vec<OsString> = names?.into_iter().filter(|name| name != NOT_OURS).collect();
    if !names.is_empty() && !names.iter().any(|name| name == BEING_MADE) {
        return Ok(false);
    }
    File::create(folder.join(BEING_MADE))?.sync_all()?;
    sync_folder(folder)?;
    for left in names.iter().filter(|name| *name != BEING_MADE).map(|name| folder.join(name)) {
        match left.is_dir() {
            true => fs::remove_dir_all(left)?,
            false => fs::remove_file(left)?,
        }
    }
    Ok(true)
}

/// Initialisation is complete: from now on, the folder may contain data.
fn end_making(folder: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    sync(&folder.join(KEYSPACES_FOLDER))?;
    fs::remove_file(folder.join(BEING_MADE))?;
    sync(folder)
}

fn sync_folder(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

impl Shared {
    fn current(&self) -> Current {
        // Always replaced as a whole, so it is valid even after a panic under the lock.
        self.current.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns an error if a background thread has failed. Nothing else reports that.
    fn check(&self) -> Result<(), RowStoreError> {
        self.compaction.check()?;
        self.database.persist(PersistMode::Buffer).map_err(failed("persist"))
    }

    /// Writes these rows as a new table of level 0. This bypasses the row store's own back-pressure, so it waits for compaction
    /// instead: afterwards for a while, because every read must check all of these tables, and before it until there are few
    /// enough ([`LEVEL_0_TABLES_MAX`]).
    fn ingest(
        &self,
        keyspace: &Arc<RowKeyspace>,
        rows: &mut dyn Iterator<Item = Change>,
    ) -> Result<(), RowStoreError> {
        while keyspace.l0_table_count() >= LEVEL_0_TABLES_MAX {
            self.compaction.check()?;
            if self.compaction.lacks_room() {
                let message = format!("the disk has no room to compact the last {LEVEL_0_TABLES_MAX} tables");
                return Err(RowStoreError { call: "ingest", message, no_room: true });
            }
            self.compaction.request(keyspace);
            std::thread::sleep(COMPACTION_POLL);
        }
        ingest(keyspace, rows).map_err(failed("ingest"))?;
        self.compaction.request(keyspace);
        let deadline = Instant::now() + self.wait_max;
        while keyspace.l0_table_count() >= LEVEL_0_TABLES && Instant::now() < deadline {
            std::thread::sleep(COMPACTION_POLL);
        }
        Ok(())
    }

    /// Whether there are this many tables in level 0, and no room to compact them.
    fn has_piled_up(&self, tables: usize) -> bool {
        self.compaction.lacks_room() && self.current().rows.l0_table_count() >= tables
    }

    /// Deletes them as far as there is room for that.
    fn delete_unneeded(&self) -> fjall::Result<()> {
        let mut unneeded = self.unneeded.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(rows) = unneeded.last() {
            match rows.delete(&self.database) {
                Err(error) if is_no_room(&error) => break,
                deleted => deleted?,
            }
            unneeded.pop();
        }
        Ok(())
    }

    fn delete(&self, rows: Arc<RowKeyspace>) -> fjall::Result<()> {
        self.unneeded.lock().unwrap_or_else(PoisonError::into_inner).push(rows);
        self.delete_unneeded()
    }
}

fn rows_name(number: u64) -> String {
    format!("{ROWS_PREFIX}{number}")
}

fn parse_number(bytes: &[u8]) -> Result<u64, RowStoreError> {
    let bytes = bytes.try_into().map_err(|_| RowStoreError {
        call: "open",
        message: format!("the pointer to the current rows is damaged: {}", bytes.escape_ascii()),
        no_room: false,
    })?;
    Ok(u64::from_be_bytes(bytes))
}

fn options() -> KeyspaceCreateOptions {
    KeyspaceCreateOptions::default()
        .max_memtable_size(MEMTABLE_BYTES)
        .compaction_strategy(fjall_compaction::left_to_us())
        .data_block_size_policy(BlockSizePolicy::all(4 << 10))
        .filter_policy(FilterPolicy::all(FilterPolicyEntry::Bloom(BloomConstructionPolicy::BitsPerKey(10.0))))
        // Memory must not grow with the data. Whatever is read often stays in the cache, which is limited.
        .filter_block_pinning_policy(PinningPolicy::all(false))
        .index_block_pinning_policy(PinningPolicy::all(false))
        .filter_block_partitioning_policy(PinningPolicy::all(true))
        .index_block_partitioning_policy(PinningPolicy::all(true))
}

fn failed(call: &'static str) -> impl Fn(fjall::Error) -> RowStoreError + Copy {
    move |error| row_store_error(call, &error)
}

pub(crate) fn row_store_error(call: &'static str, error: &fjall::Error) -> RowStoreError {
    RowStoreError { call, message: error.to_string(), no_room: is_no_room(error) }
}

fn is_no_room(error: &fjall::Error) -> bool {
    match error {
        fjall::Error::Io(error) | fjall::Error::Storage(LsmError::Io(error)) => {
            matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
        }
        _ => false,
    }
}

/// The free space on the disk of a folder, in bytes.
fn free_bytes(folder: &Path) -> Result<u64, RowStoreError> {
    let stat = rustix::fs::statvfs(folder).map_err(|error| RowStoreError {
        call: "determine the free disk space",
        message: error.to_string(),
        no_room: false,
    })?;
    Ok(stat.f_bavail * stat.f_frsize)
}

impl RowStore for FjallRows {
    fn snapshot(&self) -> Arc<dyn RowSnapshot> {
        let rows = self.shared.current().rows;
        let replacements = self.shared.compaction.replacements();
        let since = replacements.load(Ordering::Relaxed);
        Arc::new(FjallSnapshot { snapshot: self.shared.database.snapshot(), rows, replacements, since })
    }

    fn ingest(&self, rows: &mut dyn Iterator<Item = Change>) -> Result<(), RowStoreError> {
        self.shared.ingest(&self.shared.current().rows, rows)
    }

    fn persist(&self) -> Result<(), RowStoreError> {
        self.shared.check()
    }

    fn abandon(&self, rows: Range<Bytes>) {
        self.shared.compaction.abandon(&self.shared.current().rows, rows);
    }

    fn begin_replace(&self) -> Result<Box<dyn Replacement>, RowStoreError> {
        let begin = failed("begin to replace");
        if !self.shared.has_reserve.load(Ordering::Relaxed) {
            reserve_journal(&self.shared.folder).map_err(|error| begin(error.into()))?;
            self.shared.has_reserve.store(true, Ordering::Relaxed);
        }
        self.shared.delete_unneeded().map_err(begin)?;
        let mut number = self.shared.current().number + 1;
        while self.shared.database.keyspace_exists(&rows_name(number)) {
            number += 1;
        }
        let rows = self.shared.database.keyspace(&rows_name(number), options).map_err(begin)?;
        let staged = Current { number, rows: RowKeyspace::new(rows) };
        Ok(Box::new(FjallReplacement { shared: Arc::clone(&self.shared), staged, may_count: false }))
    }

    fn size_bytes(&self) -> u64 {
        self.shared.current().rows.disk_space()
    }

    fn free_bytes(&self) -> Result<u64, RowStoreError> {
        if self.shared.has_piled_up(LEVEL_0_TABLES_MAX) { Ok(0) } else { (self.shared.free_bytes)() }
    }

    fn is_full(&self) -> bool {
        self.shared.has_piled_up(LEVEL_0_TABLES_FULL)
    }
}

/// Takes room on the disk for what is written to the journal next, whose size stays as it is. If the disk were full when the pointer
/// changes, fjall would refuse everything from then on.
fn reserve_journal(folder: &Path) -> io::Result<()> {
    for file in fs::read_dir(folder)? {
        let path = file?.path();
        if path.extension().is_some_and(|extension| extension == "jnl") {
            let journal = File::options().write(true).open(path)?;
            let end = rustix::fs::seek(&journal, SeekFrom::Hole(0))?;
            match rustix::fs::fallocate(&journal, FallocateFlags::KEEP_SIZE, end, JOURNAL_RESERVE_BYTES) {
                Err(Errno::OPNOTSUPP) => {}
                reserved => reserved?,
            }
        }
    }
    Ok(())
}

fn ingest(keyspace: &Keyspace, rows: &mut dyn Iterator<Item = Change>) -> fjall::Result<()> {
    trickling(keyspace, || {
        let mut ingestion = keyspace.start_ingestion()?;
        for (key, value) in rows {
            match value {
                Some(value) => ingestion.write(key, value)?,
                None => ingestion.write_tombstone(key)?,
            }
        }
        ingestion.finish()
    })
}

struct FjallSnapshot {
    snapshot: Snapshot,
    rows: Arc<RowKeyspace>,
    /// How often compaction has replaced tables, now and when the snapshot was taken.
    replacements: Arc<AtomicU64>,
    since: u64,
}

impl FjallSnapshot {
    fn range(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> fjall::Iter {
        self.snapshot.range::<&[u8], _>(&**self.rows, (start, end))
    }
}

fn read_row(guard: Guard) -> Result<(Bytes, Bytes), RowStoreError> {
    let (key, value) = guard.into_inner().map_err(failed("scan"))?;
    Ok((Bytes::copy_from_slice(&key), apart(value)))
}

/// The row store returns slices of a block, and each slice keeps the whole block in memory, including a large value that may
/// be at its end. So small values are copied. A large value takes up most of its block anyway.
fn apart(value: Slice) -> Bytes {
    if value.len() < LARGE_BYTES { Bytes::copy_from_slice(&value) } else { value.into() }
}

impl RowSnapshot for FjallSnapshot {
    fn is_outdated(&self) -> bool {
        self.replacements.load(Ordering::Relaxed) != self.since
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, RowStoreError> {
        let value = self.snapshot.get(&**self.rows, fitting(key)).map_err(failed("get"))?;
        Ok(value.map(apart))
    }

    fn scan(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        Box::new(self.range(start.map(fitting), end.map(fitting)).map(read_row))
    }

    fn scan_back(&self, start: Bound<&[u8]>, end: Bound<&[u8]>) -> RowIter {
        Box::new(self.range(start.map(fitting), end.map(fitting)).rev().map(read_row))
    }
}

/// As much of a key as fjall takes; it panics at more. Every row's key is far shorter, so it compares with this as with the whole.
fn fitting(key: &[u8]) -> &[u8] {
    &key[..key.len().min(usize::from(u16::MAX))]
}

struct FjallReplacement {
    shared: Arc<Shared>,
    staged: Current,
    /// The pointer may already refer to the staged keyspace.
    may_count: bool,
}

impl Replacement for FjallReplacement {
    fn add(&mut self, rows: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), RowStoreError> {
        let mut rows = rows.map(|(key, value)| (key, Some(value)));
        self.shared.ingest(&self.staged.rows, &mut rows)
    }

    fn finish(mut self: Box<Self>) -> Result<(), RowStoreError> {
        let replace = failed("replace");
        let shared = &self.shared;
        // The row store has synced everything in the new keyspace's folder, but not the name of the folder itself.
        sync_folder(&shared.folder.join(KEYSPACES_FOLDER)).map_err(|error| replace(error.into()))?;
        // Even a failed call may have written the pointer. From here on, only the next start can tell which keyspace is
        // valid.
        self.may_count = true;
        shared.pointer.insert(POINTER_KEY, self.staged.number.to_be_bytes()).map_err(replace)?;
        shared.database.persist(PersistMode::SyncAll).map_err(replace)?;
        let mut current = shared.current.lock().unwrap_or_else(PoisonError::into_inner);
        let before = std::mem::replace(&mut *current, self.staged.clone());
        drop(current);
        shared.delete(before.rows).map_err(replace)
    }
}

impl Drop for FjallReplacement {
    fn drop(&mut self) {
        if !self.may_count {
            let _ = self.shared.delete(Arc::clone(&self.staged.rows));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_staged_stays_once_the_pointer_may_name_it() {
        let folder = tempfile::tempdir().unwrap();
        let row_store = FjallRows::open(folder.path()).unwrap();
        let replacement = row_store.begin_replace().unwrap();
        // Without its keyspace, the pointer cannot be written.
        let Shared { database, pointer, .. } = &*row_store.shared;
        database.delete_keyspace(pointer.clone()).unwrap();
        assert!(replacement.finish().is_err());
        assert!(database.keyspace_exists(&rows_name(1)));
    }

    #[test]
    fn rows_that_are_missing_are_not_taken_for_an_empty_store() {
        let folder = tempfile::tempdir().unwrap();
        let row_store = FjallRows::open(folder.path()).unwrap();
        let keyspace = row_store.shared.current().rows.path().to_owned();
        drop(row_store);
        fs::remove_dir_all(keyspace).unwrap();
        let error = FjallRows::open(folder.path()).err().expect("its rows are gone");
        assert!(error.message.contains("missing"), "{error}");
    }

    #[test]
    fn a_torn_pointer_does_not_lose_the_rows() {
        for left in [None, Some(0u64)] {
            let folder = tempfile::tempdir().unwrap();
            let row_store = FjallRows::open(folder.path()).unwrap();
            for text in ["old", "current"] {
                let mut replacement = row_store.begin_replace().unwrap();
                replacement.add(&mut [(Bytes::from("key"), Bytes::from(text))].into_iter()).unwrap();
                replacement.finish().unwrap();
            }
            let Shared { database, pointer, .. } = &*row_store.shared;
            database.keyspace(&rows_name(3), options).unwrap(); // staged when the power was lost
            match left {
                None => pointer.remove(POINTER_KEY).unwrap(),
                Some(old) => pointer.insert(POINTER_KEY, old.to_be_bytes()).unwrap(),
            }
            row_store.persist().unwrap();
            drop(row_store);
            for _ in 0..2 {
                let row_store = FjallRows::open(folder.path()).unwrap();
                assert_eq!(
                    row_store.snapshot().get(b"key").unwrap(),
                    Some(Bytes::from("current")),
                    "{left:?}"
                );
            }
        }
    }

    /// The store keeps some keys for long, and an answer may consist of many small values, while a block may be megabytes
    /// large.
    #[test]
    fn what_is_kept_of_a_block_keeps_no_other_value_in_memory() {
        let folder = tempfile::tempdir().unwrap();
        let row_store = FjallRows::open(folder.path()).unwrap();
        let rows = [("a", 1), ("b", 1 << 20)]
            .map(|(key, bytes)| (Bytes::from(key), Some(Bytes::from(vec![7; bytes]))));
        row_store.ingest(&mut rows.into_iter()).unwrap();
        let snapshot = row_store.snapshot();
        let all = Bound::Unbounded;
        for mut rows in [snapshot.scan(all, all), snapshot.scan_back(all, all)] {
            let mut rows: Vec<_> = std::iter::from_fn(|| rows.next()).map(Result::unwrap).collect();
            rows.sort();
            let [(a, small), (b, _large)] = &rows[..] else { panic!("{} rows", rows.len()) };
            assert!(a.is_unique() && b.is_unique() && small.is_unique(), "it is a part of something larger");
        }
        assert!(snapshot.get(b"a").unwrap().unwrap().is_unique());
    }

    /// If the mark came back after a power loss, everything would be deleted.
    #[test]
    fn that_it_is_made_is_synced_and_so_is_what_was_made_before() {
        let folder = tempfile::tempdir().unwrap();
        let mark = folder.path().join(BEING_MADE);
        File::create(&mark).unwrap();
        let synced = std::cell::RefCell::new(Vec::new());
        let sync = |at: &Path| {
            synced.borrow_mut().push((at.to_owned(), mark.exists()));
            Ok(())
        };
        end_making(folder.path(), sync).unwrap();
        let expected = [(folder.path().join("keyspaces"), true), (folder.path().to_owned(), false)];
        assert_eq!(synced.into_inner(), expected);
    }

    #[test]
    fn compaction_outlives_a_full_disk_and_any_other_failure_of_it_is_told() {
        for no_room in [true, false] {
            let folder = tempfile::tempdir().unwrap();
            let mut row_store = FjallRows::open(folder.path()).unwrap();
            let tries = Arc::new(AtomicU64::new(0));
            let counted = Arc::clone(&tries);
            let shared = Arc::get_mut(&mut row_store.shared).unwrap();
            let free_bytes = move || {
                counted.fetch_add(1, Ordering::SeqCst);
                Err(RowStoreError { call: "compact", message: "injected".into(), no_room })
            };
            let failing = Compaction::start(&shared.database, Arc::new(free_bytes));
            shared.compaction = failing.unwrap();
            row_store.ingest(&mut [(Bytes::from("a"), Some(Bytes::from("1")))].into_iter()).unwrap();
            let began = Instant::now();
            while if no_room { tries.load(Ordering::SeqCst) < 2 } else { row_store.persist().is_ok() } {
                assert!(began.elapsed() < Duration::from_secs(60), "no room: {no_room}");
                std::thread::sleep(COMPACTION_POLL);
            }
            assert_eq!(row_store.persist().is_ok(), no_room);
        }
    }

    /// With 256 of them, the row store could never open the keyspace again.
    #[test]
    fn tables_that_find_no_room_to_be_compacted_are_refused_until_there_is_some() {
        let folder = tempfile::tempdir().unwrap();
        let (free, looks) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        let open = || {
            let (free, looks) = (Arc::clone(&free), Arc::clone(&looks));
            let free_bytes = Arc::new(move || {
                looks.fetch_add(1, Ordering::SeqCst);
                Ok(free.load(Ordering::SeqCst))
            });
            let mut row_store = FjallRows::open_within(folder.path(), free_bytes).unwrap();
            Arc::get_mut(&mut row_store.shared).unwrap().wait_max = Duration::ZERO;
            row_store
        };
        let mut row_store = open();
        let row = |number: u8| (Bytes::from("key"), Some(Bytes::from(vec![number])));
        let mut ingested = 0;
        let refused = loop {
            match row_store.ingest(&mut [row(ingested)].into_iter()) {
                Ok(()) => ingested = ingested.checked_add(1).expect("too many tables were ingested"),
                Err(error) => break error,
            }
        };
        assert!(refused.no_room, "{refused}");
        assert!(row_store.is_full() && row_store.free_bytes().unwrap() == 0);

        drop(row_store);
        row_store = open();
        assert_eq!(row_store.snapshot().get(b"key").unwrap(), row(ingested - 1).1);
        wait_until("there is no room", || row_store.is_full());
        let before = looks.load(Ordering::SeqCst);
        wait_until("there may be room by now", || looks.load(Ordering::SeqCst) > before + 3);
        free.store(1 << 30, Ordering::SeqCst);
        wait_until("there is room again", || !row_store.is_full());
        row_store.ingest(&mut [row(ingested)].into_iter()).unwrap();
        assert_eq!(row_store.snapshot().get(b"key").unwrap(), row(ingested).1);
    }

    fn wait_until(what: &str, holds: impl Fn() -> bool) {
        let began = Instant::now();
        while !holds() {
            assert!(began.elapsed() < Duration::from_secs(60), "it does not notice that {what}");
            std::thread::sleep(COMPACTION_POLL);
        }
    }

    #[test]
    fn a_disk_without_room_is_told_from_one_that_fails() {
        let cases = [
            (ErrorKind::StorageFull, true),
            (ErrorKind::QuotaExceeded, true),
            (ErrorKind::PermissionDenied, false),
            (ErrorKind::Other, false),
        ];
        for (kind, no_room) in cases {
            let errors = [fjall::Error::Io(kind.into()), fjall::Error::Storage(LsmError::Io(kind.into()))];
            for error in errors {
                assert_eq!(row_store_error("ingest", &error).no_room, no_room, "{error:?}");
            }
        }
        assert!(!is_no_room(&fjall::Error::Poisoned));
    }
}
