//! The files of a log: created, published, recycled, removed. Knows headers and names, but not what batches mean.
//!
//! The order in which names change makes a crash harmless at any point:
//! - A new segment has a name that is not part of the log (`.new`, or the `.spare` that it is recycled from). It gets its
//!   live name only after its header is durable.
//! - A retiring segment durably loses its live name before its content is overwritten and before the next one retires, so
//!   the live sequence numbers never have a gap.
//! - A file with a live name is removed only if a durable record says that it is no longer needed.

use crate::config::LogConfig;
use crate::error::{Doing, LogError};
use crate::files::{DiskFile, Folder};
use crate::segment::{self, FileName, LogIdentity, SegmentHeader};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// How many spares are reserved for records that a full disk must not stop: a release can free space only if there is
/// room to write it (hazard 43).
const RESERVE_SEGMENTS: usize = 1;

/// The records that a segment is created for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Purpose {
    /// Entries, now or later. Does not use the reserve.
    Entries,
    /// A vote, a release, a reset or a marker.
    Control,
}

/// An open segment.
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Box<dyn DiskFile>,
    pub(crate) path: PathBuf,
}

impl Segment {
    /// The bytes available for batches.
    pub(crate) fn capacity_bytes(&self) -> u64 {
        self.header.len_bytes.saturating_sub(segment::HEADER_BYTES)
    }
}

/// The log's files by kind, as sequence numbers.
#[derive(Default, Debug)]
pub(crate) struct Listing {
    pub(crate) live: Vec<u64>,
    pub(crate) new: Vec<u64>,
    pub(crate) spare: Vec<u64>,
}

impl Listing {
    /// A missing folder counts as an empty one.
    pub(crate) fn read(folder: &Folder) -> Result<Listing, LogError> {
        let mut listing = Listing::default();
        if !folder.disk.exists(&folder.path).doing("look for", &folder.path)? {
            return Ok(listing);
        }
        for name in folder.disk.list(&folder.path).doing("list", &folder.path)? {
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

/// The log's folder, and the segments in it that hold no batches.
pub(crate) struct Segments {
    pub(crate) folder: Folder,
    pub(crate) config: LogConfig,
    pub(crate) identity: LogIdentity,
    /// Published ahead of need, in order of their sequence numbers.
    pub(crate) prepared: VecDeque<Segment>,
    /// Retired segments of the configured length, by the sequence number in their name.
    pub(crate) spares: Vec<u64>,
}

impl Segments {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path.join(name)
    }

    /// Plans the creation of a segment. The last spare is the reserve, for records that free space or that a full disk
    /// must not stop.
    pub(crate) fn plan(&mut self, sequence: u64, len_bytes: u64, purpose: Purpose) -> Plan {
        let kept = match purpose {
            Purpose::Entries => RESERVE_SEGMENTS,
            Purpose::Control => 0,
        };
        let recycles = self.spares.len() > kept && len_bytes == self.config.segment_bytes;
        let spare = if recycles { self.spares.pop() } else { None };
        let header = SegmentHeader::new(self.identity, sequence, len_bytes, self.config.salt);
        Plan { folder: self.folder.clone(), header, spare }
    }

    /// Makes sure that there is a reserve. A failure leaves the log unchanged.
    pub(crate) fn make_reserve(&mut self) -> Result<(), LogError> {
        if self.spares.len() < RESERVE_SEGMENTS {
            // No segment has sequence number 0, so no retiring segment takes this name.
            let path = self.path(&segment::spare_name(0));
            let file = allocate(&self.folder, &path, self.config.segment_bytes)?;
            // Otherwise a power loss could remove it just when the disk is full.
            file.sync_data().doing("sync", &path)?;
            sync_dir(&self.folder)?;
            self.spares.push(0);
        }
        Ok(())
    }

    /// Takes the oldest segment out of the log. A failure is final.
    pub(crate) fn retire(&mut self, sequence: u64, len_bytes: u64) -> Result<(), LogError> {
        let live = self.path(&segment::live_name(sequence));
        if len_bytes == self.config.segment_bytes && self.spares.len() < self.spares_max() {
            let spare = self.path(&segment::spare_name(sequence));
            self.folder.disk.rename(&live, &spare).doing("rename", &live)?;
            sync_dir(&self.folder)?;
            self.spares.push(sequence);
        } else {
            self.folder.disk.remove(&live).doing("remove", &live)?;
            sync_dir(&self.folder)?;
        }
        Ok(())
    }

    /// How many retired segments to keep at most.
    pub(crate) fn spares_max(&self) -> usize {
        self.config.recycle_segments + RESERVE_SEGMENTS
    }

    /// The sequence number for a new segment after the existing ones.
    pub(crate) fn next_sequence(&self, active: &Segment) -> u64 {
        self.prepared.back().unwrap_or(active).header.sequence + 1
    }

    /// The bytes of segments that hold no batches.
    pub(crate) fn idle_bytes(&self) -> u64 {
        let prepared: u64 = self.prepared.iter().map(|segment| segment.header.len_bytes).sum();
        prepared + self.spares.len() as u64 * self.config.segment_bytes
    }
}

/// Everything needed to create a segment, independently of the log.
pub(crate) struct Plan {
    folder: Folder,
    header: SegmentHeader,
    /// The retired segment to recycle.
    spare: Option<u64>,
}

impl Plan {
    /// Creates a segment that is not yet part of the log. A failure leaves the log unchanged.
    pub(crate) fn make(self) -> Result<Segment, LogError> {
        let Plan { folder, header, spare } = self;
        let name = spare.map_or_else(|| segment::new_name(header.sequence), segment::spare_name);
        let path = folder.path.join(name);
        let file = match spare {
            Some(_) => folder.disk.open(&path).doing("open", &path)?,
            None => allocate(&folder, &path, header.len_bytes)?,
        };
        file.write_all_at(&header.encode(), 0).doing("write", &path)?;
        Ok(Segment { header, file, path })
    }

    /// Creates a segment that is part of the log. [`LogError::Full`] leaves the log unchanged.
    pub(crate) fn make_live(self) -> Result<Segment, LogError> {
        let folder = self.folder.clone();
        let mut segment = self.make()?;
        publish(&folder, &mut segment)?;
        Ok(segment)
    }
}

/// Makes a segment durable and then part of the log. A failure is final.
pub(crate) fn publish(folder: &Folder, segment: &mut Segment) -> Result<(), LogError> {
    segment.file.sync_data().doing("sync", &segment.path)?;
    let live = folder.path.join(segment::live_name(segment.header.sequence));
    folder.disk.rename(&segment.path, &live).doing("rename", &segment.path)?;
    segment.path = live;
    sync_dir(folder)
}

pub(crate) fn sync_dir(folder: &Folder) -> Result<(), LogError> {
    folder.disk.sync_dir(&folder.path).doing("sync", &folder.path)
}

fn allocate(folder: &Folder, path: &Path, len_bytes: u64) -> Result<Box<dyn DiskFile>, LogError> {
    let disk = &folder.disk;
    if disk.exists(path).doing("look for", path)? {
        disk.remove(path).doing("remove", path)?;
    }
    let file = disk.create(path).map_err(|source| full_or_failed("create", path, source))?;
    if let Err(source) = file.allocate_zeroed(len_bytes) {
        drop(file);
        // Free the space at once. If that fails, the next start does it, because the file is not part of the log.
        let _ = disk.remove(path);
        return Err(full_or_failed("allocate", path, source));
    }
    Ok(file)
}

fn full_or_failed(doing: &'static str, path: &Path, source: io::Error) -> LogError {
    let path = path.to_path_buf();
    match source.kind() {
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => LogError::Full { path, source },
        _ => LogError::Io { doing, path, source },
    }
}
