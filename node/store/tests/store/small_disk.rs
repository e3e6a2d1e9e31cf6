//! The production row store on a completely full disk (hazard 43). It rejects writes, and recovers when space
//! is freed.
//!
//! The disk is a small tmpfs in a mount namespace of the test's thread. Without permission to mount, the
//! tests are skipped.

use balsa_store::row_store::RowStore;
use balsa_store::{DiskRows, RowStoreError};
use bytes::Bytes;
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_change};
use rustix::thread::UnshareFlags;
use std::ffi::CString;
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const DISK_BYTES: usize = 16 << 20;
const PAGE_BYTES: usize = 4 << 10;

struct SmallDisk {
    folder: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts the small test disk, or returns `None` if this process may not mount file systems.
    fn new() -> Option<SmallDisk> {
        let folder = tempfile::tempdir().unwrap();
        // The new mount namespace applies only to this thread and the threads that it starts.
        #[expect(deprecated, reason = "only unsharing open files is unsafe")]
        match rustix::thread::unshare(UnshareFlags::NEWNS) {
            Err(Errno::PERM) => {
                eprintln!("skipped: this process may not mount a file system");
                return None;
            }
            done => done.unwrap(),
        }
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC).unwrap();
        let size = CString::new(format!("size={DISK_BYTES}")).unwrap();
        mount("balsa-test", folder.path(), "tmpfs", MountFlags::empty(), Some(&*size)).unwrap();
        Some(SmallDisk { folder })
    }

    fn ballast(&self) -> PathBuf {
        self.folder.path().join("ballast")
    }

    /// Fills the disk, leaving this many file system pages free.
    fn fill(&self, pages_left: usize) {
        let mut ballast = File::create(self.ballast()).unwrap();
        let mut written = 0;
        while ballast.write_all(&[1; PAGE_BYTES]).is_ok() {
            written += PAGE_BYTES;
        }
        ballast.set_len((written - pages_left * PAGE_BYTES) as u64).unwrap();
    }

    /// Frees the ballast's space by truncating it. Deleting frees it only once the file's last reference is
    /// gone.
    fn empty(&self) {
        File::create(self.ballast()).unwrap();
    }

    fn open(&self, name: &str) -> DiskRows {
        DiskRows::open(&Path::join(self.folder.path(), name)).unwrap()
    }
}

fn row(key: &str) -> (Bytes, Bytes) {
    (Bytes::copy_from_slice(key.as_bytes()), Bytes::from_static(b"value"))
}

fn ingest(rows: &DiskRows, key: &str) -> Result<(), RowStoreError> {
    rows.ingest(&mut std::iter::once(row(key)).map(|(key, value)| (key, Some(value))))
}

fn has(rows: &DiskRows, key: &str) -> bool {
    rows.snapshot().get(key.as_bytes()).unwrap().is_some()
}

#[test]
fn a_flush_on_a_full_disk_is_atomic_and_the_next_one_works() {
    let Some(disk) = SmallDisk::new() else { return };
    let (mut done, mut rejected) = (0, 0);
    for pages_left in 0..40 {
        let name = format!("rows-{pages_left}");
        let rows = disk.open(&name);
        disk.fill(pages_left);
        match ingest(&rows, "first") {
            Ok(()) => done += 1,
            Err(error) => {
                assert!(error.is_disk_full(), "{pages_left} pages left: {error}");
                rejected += 1;
            }
        }
        disk.empty();
        for key in ["second", "third"] {
            ingest(&rows, key).unwrap_or_else(|error| panic!("{pages_left} pages left: {error}"));
            rows.persist().unwrap_or_else(|error| panic!("{pages_left} pages left: {error}"));
        }
        drop(rows);
        let rows = disk.open(&name);
        assert!(has(&rows, "second") && has(&rows, "third"));
        drop(rows);
        std::fs::remove_dir_all(disk.folder.path().join(name)).unwrap();
    }
    assert!(done > 0 && rejected > 0, "{done} done, {rejected} refused");
}

#[test]
fn a_snapshot_that_is_complete_is_installed_even_on_a_full_disk() {
    let Some(disk) = SmallDisk::new() else { return };
    let mut rows = disk.open("rows");
    for number in 0..90 {
        let key = number.to_string();
        let mut replacement = rows.begin_replace().unwrap();
        replacement.add(&mut std::iter::once(row(&key))).unwrap();
        disk.fill(0);
        replacement.finish().unwrap_or_else(|error| panic!("snapshot {number}: {error}"));
        assert!(has(&rows, &key));
        if number % 40 == 39 {
            drop(rows);
            rows = disk.open("rows");
            assert!(has(&rows, &key));
        }
        disk.empty();
        ingest(&rows, "next").unwrap();
    }
}

/// The files of replaced rows must be deleted after their last reader, or they would fill the disk.
#[test]
fn replaced_rows_are_freed_after_their_last_reader() {
    let Some(disk) = SmallDisk::new() else { return };
    let rows = disk.open("rows");
    let tables = || std::fs::read_dir(disk.folder.path().join("rows/keyspaces/2/tables")).unwrap().count();
    ingest(&rows, "0").unwrap();
    for number in 1..4 {
        let before = rows.snapshot();
        let mut replacement = rows.begin_replace().unwrap();
        replacement.add(&mut std::iter::once(row(&number.to_string()))).unwrap();
        replacement.finish().unwrap();
        let reads = |number: i32| before.get(number.to_string().as_bytes()).unwrap().is_some();
        assert_eq!((reads(number - 1), reads(number)), (true, false));
        assert_eq!(tables(), 2);
        drop(before);
        let began = Instant::now();
        while tables() > 1 {
            assert!(began.elapsed() < Duration::from_secs(60), "the files of replaced rows are still there");
            std::thread::sleep(Duration::from_millis(10));
        }
    }
}
