//! The life cycle of segment files: creation, publication, recycling and deletion.
//!
//! Renames and syncs are ordered so that a crash at any point leaves a valid log:
//! - A new segment starts under a name that recovery does not replay (`.new`, or `.spare` if it is recycled).
//!   It is *published*, that is, renamed to `.log`, only after its header is durable.
//! - A segment is *retired* by renaming it to `.spare` or deleting it. The directory is synced before the
//!   file is reused and before the next segment is retired, so the `.log` sequence numbers never have a gap.
//! - A segment is retired only after a durable record shows that it is no longer needed.

use crate::config::LogConfig;
use crate::error::{IoContext, LogError};
use crate::files::{DiskDir, DiskFile};
use crate::segment::{self, FileName, LogIdentity, SegmentHeader};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// The number of spare segment files reserved for writing Raft votes and log compaction (release) records
/// when the disk is full. Compaction frees space only if its own record can be written (hazard 43).
const RESERVE_SEGMENTS: usize = 1;

/// The kind of record that a new segment is needed for, which decides whether the segment reserved for a full
/// disk may be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// The new segment is for Raft entries, which must not use the segment reserved for a full disk.
    Entries,
    /// The new segment is for a record other than an entry (a vote, log compaction, log reset or durability
    /// marker), which may use the segment reserved for a full disk.
    Control,
}

/// An open segment file.
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) path: PathBuf,
}

impl Segment {
    /// Returns the number of bytes available for batches in an empty segment.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.header.len_bytes.saturating_sub(segment::HEADER_BYTES)
    }
}

/// The sequence numbers of the files in the log directory, grouped by file type.
#[derive(Default, Debug)]
pub(crate) struct Listing {
    pub(crate) live: Vec<u64>,
    pub(crate) new: Vec<u64>,
    pub(crate) spare: Vec<u64>,
}

impl Listing {
    /// Lists the log directory. A missing directory is treated as empty.
    pub(crate) fn read(dir: &DiskDir) -> Result<Listing, LogError> {
        let mut listing = Listing::default();
        if !dir.disk.exists(&dir.path).context("look for", &dir.path)? {
            return Ok(listing);
        }

        for name in dir.disk.list(&dir.path).context("list", &dir.path)? {
            match segment::parse_name(&name) {
                FileName::Live(sequence) => listing.live.push(sequence),
                FileName::New(sequence) => listing.new.push(sequence),
                FileName::Spare(sequence) => listing.spare.push(sequence),
                FileName::Other => {}
            }
        }
        listing.live.sort_unstable();
        Ok(listing)
    }
}

/// The log directory, with the prepared and spare segments that do not contain batches yet.
pub(crate) struct Segments {
    pub(crate) dir: DiskDir,
    pub(crate) config: LogConfig,
    pub(crate) identity: LogIdentity,
    /// Empty segments that were added to the log in advance, in sequence order.
    pub(crate) prepared: VecDeque<Segment>,
    /// The sequence numbers of segment files that the log no longer needs, and that have the configured
    /// length and can be reused.
    pub(crate) spares: Vec<u64>,
}

impl Segments {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path.join(name)
    }

    /// Plans a new log segment, recycling a spare file if one is available. Only control records, such as
    /// votes, may take the last spare, which is reserved for a full disk.
    pub(crate) fn plan(&mut self, sequence: u64, len_bytes: u64, purpose: Purpose) -> SegmentPlan {
        let reserved = match purpose {
            Purpose::Entries => RESERVE_SEGMENTS,
            Purpose::Control => 0,
        };
        let can_recycle = self.spares.len() > reserved && len_bytes == self.config.segment_bytes;
        let spare = if can_recycle { self.spares.pop() } else { None };

        let header = SegmentHeader::new(self.identity, sequence, len_bytes, self.config.salt);
        SegmentPlan { dir: self.dir.clone(), header, spare }
    }

    /// Returns whether a segment for entries can reuse a spare file.
    pub(crate) fn can_recycle(&self) -> bool {
        self.spares.len() > RESERVE_SEGMENTS
    }

    /// Creates the segment reserved for a full disk, if there is no spare segment. A failure leaves the log's
    /// contents unchanged.
    pub(crate) fn make_reserve(&mut self) -> Result<(), LogError> {
        if self.spares.len() >= RESERVE_SEGMENTS {
            return Ok(());
        }

        // Segment sequence numbers start at 1, so the file name for number 0 cannot collide with a retired
        // segment's.
        let path = self.path(&segment::spare_name(0));
        let file = allocate(&self.dir, &path, self.config.segment_bytes)?;

        // Sync the reserve segment, or a power loss could remove it and leave no space to recreate it.
        file.sync_data().context("sync", &path)?;
        sync_dir(&self.dir)?;
        self.spares.push(0);
        Ok(())
    }

    /// Removes the oldest segment from the log, and keeps its file for reuse if a spare is needed. A failure
    /// is fatal to the log.
    pub(crate) fn retire(&mut self, sequence: u64, len_bytes: u64) -> Result<(), LogError> {
        if !self.wants_spare(len_bytes) {
            return self.delete(sequence);
        }

        // The new name must be durable before the file is reused. Otherwise, a power loss could bring back
        // the old name with another segment's header.
        let live = self.path(&segment::live_name(sequence));
        let spare = self.path(&segment::spare_name(sequence));
        self.dir.disk.rename(&live, &spare).context("rename", &live)?;
        sync_dir(&self.dir)?;
        self.spares.push(sequence);
        Ok(())
    }

    /// Removes the oldest segment from the log, and deletes its file unless that is missing. A failure is
    /// fatal to the log.
    pub(crate) fn delete(&mut self, sequence: u64) -> Result<(), LogError> {
        self.remove_file(&segment::live_name(sequence))
    }

    /// Deletes the spare segments, except the one reserved for a full disk. A failure is fatal to the log.
    pub(crate) fn delete_spares(&mut self) -> Result<(), LogError> {
        let reserved = self.spares.len().min(RESERVE_SEGMENTS);
        for sequence in self.spares.split_off(reserved) {
            self.remove_file(&segment::spare_name(sequence))?;
        }
        Ok(())
    }

    /// Durably deletes a file, unless it is missing.
    fn remove_file(&self, name: &str) -> Result<(), LogError> {
        let path = self.path(name);
        match self.dir.disk.remove(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            removed => removed.context("remove", &path)?,
        }
        sync_dir(&self.dir)
    }

    /// Creates the directory again if it was deleted, and forgets the spare segments that were.
    pub(crate) fn forget_deleted(&mut self) -> Result<(), LogError> {
        self.dir.disk.create_dir_all(&self.dir.path).context("create", &self.dir.path)?;
        let existing = Listing::read(&self.dir)?.spare;
        self.spares.retain(|spare| existing.contains(spare));
        Ok(())
    }

    /// Returns whether to keep an unused file of `len_bytes` as a spare: it must have the configured length,
    /// and there must not be enough spares already.
    pub(crate) fn wants_spare(&self, len_bytes: u64) -> bool {
        len_bytes == self.config.segment_bytes
            && self.spares.len() < self.config.recycle_segments + RESERVE_SEGMENTS
    }

    /// Returns the sequence number for the next new segment.
    pub(crate) fn next_sequence(&self, active: &Segment) -> u64 {
        self.prepared.back().unwrap_or(active).header.sequence + 1
    }

    /// Returns the total size, in bytes, of the segment files that were created in advance or are kept for
    /// reuse.
    pub(crate) fn idle_bytes(&self) -> u64 {
        let prepared: u64 = self.prepared.iter().map(|segment| segment.header.len_bytes).sum();
        prepared + self.spares.len() as u64 * self.config.segment_bytes
    }
}

/// The parameters for creating one segment. A plan does not borrow the log, so another thread can carry it
/// out.
pub(crate) struct SegmentPlan {
    dir: DiskDir,
    header: SegmentHeader,
    /// The sequence number of the spare segment to recycle, or `None` to allocate a new file.
    spare: Option<u64>,
}

impl SegmentPlan {
    /// Creates the segment file without making it part of the log. A failure leaves the log unchanged.
    pub(crate) fn make(self) -> Result<Segment, LogError> {
        let SegmentPlan { dir, header, spare } = self;
        let name = match spare {
            Some(sequence) => segment::spare_name(sequence),
            None => segment::new_name(header.sequence),
        };
        let path = dir.path.join(name);

        // A recycled file keeps its old batches, which the salt in the new header makes invalid.
        let file = match spare {
            Some(_) => dir.disk.open(&path).context("open", &path)?,
            None => allocate(&dir, &path, header.len_bytes)?,
        };
        file.write_all_at(&header.encode(), 0).context("write", &path)?;
        Ok(Segment { header, file, path })
    }

    /// Creates the segment and publishes it as part of the log. [`LogError::Full`] leaves the log unchanged.
    pub(crate) fn make_live(self) -> Result<Segment, LogError> {
        let dir = self.dir.clone();
        let mut segment = self.make()?;
        publish(&dir, &mut segment)?;
        Ok(segment)
    }
}

/// Syncs a segment and renames it to its `.log` name, which makes it part of the log. A failure is fatal to
/// the log.
pub(crate) fn publish(dir: &DiskDir, segment: &mut Segment) -> Result<(), LogError> {
    segment.file.sync_data().context("sync", &segment.path)?;
    let live = dir.path.join(segment::live_name(segment.header.sequence));
    dir.disk.rename(&segment.path, &live).context("rename", &segment.path)?;
    segment.path = live;
    sync_dir(dir)
}

pub(crate) fn sync_dir(dir: &DiskDir) -> Result<(), LogError> {
    dir.disk.sync_dir(&dir.path).context("sync", &dir.path)
}

/// Creates a zero-filled file, and replaces any that an earlier attempt has left at `path`.
fn allocate(dir: &DiskDir, path: &Path, len_bytes: u64) -> Result<Box<dyn DiskFile>, LogError> {
    let disk = &dir.disk;
    if disk.exists(path).context("look for", path)? {
        disk.remove(path).context("remove", path)?;
    }

    let file = disk.create(path).map_err(|source| full_or_failed("create", path, source))?;
    if let Err(source) = file.allocate_zeroed(len_bytes) {
        drop(file);
        // Delete the partial segment file to free its space. If deletion fails, the next startup removes the
        // file, because it is not part of the log.
        let _ = disk.remove(path);
        return Err(full_or_failed("allocate", path, source));
    }
    Ok(file)
}

/// Tells a full disk, which the log survives, from any other I/O error, which is fatal.
fn full_or_failed(operation: &'static str, path: &Path, source: io::Error) -> LogError {
    let path = path.to_path_buf();
    match source.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => LogError::Full { path, source },
        _ => LogError::Io { operation, path, source },
    }
}
