//! The public API of the write-ahead log. The crate documentation describes the write path and the
//! invariants.

use crate::batch;
use crate::config::LogConfig;
use crate::error::{IoContext, LogError, OpenError};
use crate::files::DiskDir;
use crate::next_segment::NextSegment;
use crate::record::{EntryRef, Record};
use crate::recovery::{self, Recovered};
use crate::segment::{self, LogIdentity};
use crate::segments::{Listing, Purpose, Segments};
use crate::state::{LogStart, State};
use crate::verifier::Verifier;
use crate::writer::{BATCH_OVERHEAD_BYTES, LAST_BATCH_OVERHEAD_BYTES, Writer};
use balsa_raft::{Entry, HardState, Index};
use std::collections::VecDeque;

/// The space, in bytes, that must remain in existing segments to write a durability marker (a batch that
/// records that all earlier data is durable) without creating a segment.
const MARKER_BYTES_MAX: u64 = batch::ALIGN_BYTES;

/// The changes that the Raft core persists in one write. The fields are applied in order, and empty fields
/// are skipped.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogWrite<'a> {
    /// The new term and vote, if either has changed.
    pub hard_state: Option<HardState>,
    /// If set, discards all entries and restarts the log after this snapshot position. The snapshot must
    /// already be durable.
    pub reset: Option<&'a LogStart>,
    /// Consecutive entries to append. Existing entries at or after the first new index are truncated.
    pub entries: &'a [Entry],
}

/// A write-ahead log that is open for appending.
///
/// Writes perform blocking I/O. Dropping the log does not flush it: unsynced writes may be lost, as in a
/// crash.
pub struct Log {
    writer: Writer,
    /// The sequence number of the batch that follows the last durability marker (a batch that records that
    /// all earlier data is durable). Until a batch with this number is written, the log needs no new marker.
    marked_until: Option<u64>,
    /// Whether to look for segment files that are no longer needed, and recycle or delete them, after the
    /// next sync.
    retire_wanted: bool,
}

impl Log {
    /// Creates a log, and its directory if necessary. The directory must not already contain a log.
    ///
    /// Creation is atomic and durable. After a crash, either the complete log exists, or [`Log::exists`]
    /// returns false and `create` can be called again.
    ///
    /// # Panics
    /// Panics if `entries` do not directly follow `start`.
    pub fn create(
        dir: DiskDir,
        config: LogConfig,
        identity: LogIdentity,
        start: LogStart,
        hard_state: HardState,
        entries: &[Entry],
    ) -> Result<Log, LogError> {
        config.validate()?;
        check_sizes(&config, entries, Some(&start))?;

        dir.disk.create_dir_all(&dir.path).context("create", &dir.path)?;
        if !Listing::read(&dir)?.live.is_empty() {
            return Err(LogError::Exists(dir.path));
        }

        // Create the first segment under a temporary name, large enough for all initial entries.
        let mut state = State::new(hard_state, start);
        let len_bytes = config.segment_bytes.max(first_segment_bytes(&config, &state, entries));
        state.enter(1, len_bytes);
        let mut segments = Segments { dir, config, identity, prepared: VecDeque::new(), spares: Vec::new() };
        segments.make_reserve()?;
        let active = segments.plan(1, len_bytes, Purpose::Entries).make()?;
        let writer = Writer::new(segments, state, active, segment::HEADER_BYTES, 1);
        let mut log = Log { writer, marked_until: None, retire_wanted: false };

        for entry in entries {
            log.writer.push(&Record::Entry(EntryRef::of(entry)))?;
        }
        log.append_marker()?;

        // One rename makes the whole log appear, so a crash cannot leave a partial log.
        let extents = log.writer.state.extents.len();
        assert_eq!(extents, 1, "segments of a log that begins with {} entries", entries.len());
        log.writer.publish_active()?;
        Ok(log)
    }

    /// Returns whether the directory contains a log.
    pub fn exists(dir: &DiskDir) -> Result<bool, LogError> {
        Ok(!Listing::read(dir)?.live.is_empty())
    }

    /// Opens the log, runs crash recovery, and returns the log with its contents. Everything returned is
    /// durable.
    pub fn open(
        dir: DiskDir,
        config: LogConfig,
        identity: LogIdentity,
    ) -> Result<(Log, Recovered), OpenError> {
        let opened = recovery::open(dir, config, identity)?;
        check_base(&opened.segments.config, &opened.state)?;

        let recovered = Recovered {
            hard_state: opened.state.hard_state,
            start: opened.state.start.clone(),
            entries: opened.entries,
            torn_tail_bytes: opened.torn_tail_bytes,
        };
        let writer = Writer::new(opened.segments, opened.state, opened.active, opened.end, opened.next_batch);
        let marked_until = opened.marked.then(|| writer.next_batch());
        let mut log = Log { writer, marked_until, retire_wanted: false };

        // The previous process may have stopped between releasing entries and retiring their segments.
        log.writer.retire()?;

        // End the log with a marker, so that later damage to the recovered data is not taken for a torn tail.
        //
        // A full disk must not prevent the node from starting. Until the segment reserved for a full disk
        // exists again, the log rejects entries but accepts other records, such as votes.
        match log.writer.segments.make_reserve() {
            Ok(()) => log.append_marker()?,
            Err(LogError::Full { .. }) if log.ready_bytes() >= MARKER_BYTES_MAX => log.append_marker()?,
            Err(LogError::Full { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok((log, recovered))
    }

    /// Returns a handle with which another thread can verify the log's files.
    pub fn verifier(&self) -> Verifier {
        self.writer.verifier()
    }

    /// Continues in a new segment, because an existing one is damaged. The existing segments are deleted
    /// instead of recycled once their entries are released. [`LogError::Full`] leaves the log unchanged.
    pub fn abandon_segments(&mut self) -> Result<(), LogError> {
        self.sync()?;
        self.writer.abandon_segments()?;
        self.retire_wanted = true;
        self.sync()
    }

    /// Buffers a write. It becomes durable at the next [`Log::sync`], which covers all earlier appends with
    /// one fsync (group commit).
    ///
    /// [`LogError::TooLarge`] and [`LogError::Full`] leave the log unchanged. A full disk rejects only writes
    /// that contain entries; votes, releases and resets use a reserved segment.
    ///
    /// # Panics
    /// Panics if the entries are not consecutive, leave a gap, or lie at or before the log's start. Also
    /// panics if the term decreases or the vote changes within a term. The Raft core never produces such
    /// writes.
    pub fn append(&mut self, write: &LogWrite<'_>) -> Result<(), LogError> {
        self.writer.check()?;
        let LogWrite { hard_state, reset, entries } = *write;
        check_sizes(&self.writer.segments.config, entries, reset)?;

        // Translate the write into records. The files are append-only, so overwriting entries takes a
        // truncation record.
        let last = reset.map_or(self.last_index(), |start| start.index);
        let overwriting = entries.first().filter(|first| first.index <= last);
        let control_records = [
            hard_state.map(Record::HardState),
            reset.map(|start| Record::Reset(start.borrow())),
            overwriting.map(|first| Record::Truncate(first.index.prev())),
        ];
        let entry_records = entries.iter().map(|entry| Record::Entry(EntryRef::of(entry)));
        let records = control_records.into_iter().flatten().chain(entry_records);

        // Find space for all records first, so that a full disk leaves the log unchanged.
        if !entries.is_empty() {
            let membership_bytes = reset.map_or(0, |start| start.membership.len());
            let sizes = records.clone().map(|record| record.encoded_bytes());
            self.writer.reserve_space(membership_bytes, sizes)?;
        }

        // A reset makes the older segments obsolete, but only once it is durable.
        self.retire_wanted |= reset.is_some();
        for record in records {
            self.writer.push(&record)?;
        }
        Ok(())
    }

    /// Writes all buffered appends and makes them durable. After a failure, the unsynced appends may or may
    /// not be durable, and every later write fails.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.writer.check()?;
        self.writer.sync()?;
        if self.retire_wanted {
            self.retire_wanted = false;
            self.writer.retire()?;
        }
        Ok(())
    }

    /// Syncs the log, and then writes a marker batch which records that all earlier data is durable. Recovery
    /// can then tell later corruption of that data from a torn tail.
    ///
    /// Call this when the log is idle and before shutdown. It does nothing if the log already ends with a
    /// marker batch.
    pub fn append_marker(&mut self) -> Result<(), LogError> {
        // Sync first, because the marker's header covers only what is durable when it is written.
        self.sync()?;

        let is_marked = self.marked_until == Some(self.writer.next_batch());
        if !is_marked {
            self.writer.push(&Record::Marker)?;
            self.sync()?;
            self.marked_until = Some(self.writer.next_batch());
        }
        Ok(())
    }

    /// Compacts the log by releasing the entries up to `to.index`, whose effects must already be durable in
    /// the state machine.
    ///
    /// This syncs all buffered appends, and then recycles or deletes obsolete segments. It does nothing if
    /// the log already starts at or after `to`.
    ///
    /// # Panics
    /// Panics if `to` is past the last entry.
    pub fn release(&mut self, to: &LogStart) -> Result<(), LogError> {
        self.writer.check()?;
        if to.index <= self.start().index {
            return Ok(());
        }

        check_sizes(&self.writer.segments.config, &[], Some(to))?;
        self.writer.push(&Record::Release(to.borrow()))?;
        self.retire_wanted = true;
        self.sync()
    }

    /// Frees disk space by deleting the files that are kept for reuse. The segment reserved for a full disk
    /// stays.
    pub fn delete_spares(&mut self) -> Result<(), LogError> {
        self.writer.delete_spares()
    }

    /// Makes a write fail with [`LogError::Full`] if it would add a file beyond
    /// [`SEGMENTS_MIN`](crate::SEGMENTS_MIN), and leave less than `bytes` on the disk.
    pub fn set_growth_floor(&mut self, bytes: u64) {
        self.writer.growth_floor_bytes = bytes;
    }

    /// Returns a handle with which another thread can create the next segment in advance, or `None` if that
    /// segment exists or has already been requested. Until the active segment is half full, the log waits for an older
    /// one to reuse. A log that has [`SEGMENTS_MIN`](crate::SEGMENTS_MIN) files adds another in
    /// advance only if that leaves `keep_free_bytes` on the disk.
    ///
    /// Without this, the write that fills a segment waits while a new one is zero-filled (tens of
    /// milliseconds) or recycled (a few milliseconds). [`LogError::Full`] means that the disk had no space
    /// for the previously requested segment, and leaves the log unchanged.
    pub fn next_segment(&mut self, keep_free_bytes: u64) -> Result<Option<NextSegment>, LogError> {
        self.writer.check()?;
        self.writer.next_segment(keep_free_bytes)
    }

    /// Returns the number of bytes written to the log's segments, including released entries whose segments
    /// have not been removed yet.
    pub fn size_bytes(&self) -> u64 {
        let extents = &self.writer.state.extents;
        let before_active = extents.iter().take(extents.len().saturating_sub(1));
        let full_bytes: u64 = before_active.map(|extent| extent.len_bytes).sum();
        full_bytes + self.writer.active_bytes()
    }

    /// Returns the disk space used by the log's files in bytes, including prepared and spare segments.
    pub fn disk_bytes(&self) -> u64 {
        let live = self.writer.state.extents.iter().map(|extent| extent.len_bytes);
        live.sum::<u64>() + self.writer.segments.idle_bytes()
    }

    /// Returns the number of bytes that still fit into the segment being written and those created in
    /// advance. Writing more needs additional disk space, unless a spare segment file can be recycled; the
    /// spare reserved for a full disk does not count.
    pub fn ready_bytes(&self) -> u64 {
        self.writer.ready_bytes()
    }

    /// Returns the free space on the log's file system, in bytes. If the query fails, the log rejects all
    /// further writes.
    pub fn free_bytes(&mut self) -> Result<u64, LogError> {
        self.writer.free_bytes()
    }

    /// Returns the error that made the log unusable, if any.
    pub fn failure(&self) -> Option<&str> {
        self.writer.failure()
    }

    /// Returns the position after which the log starts, which is that of the last compacted entry.
    pub fn start(&self) -> &LogStart {
        &self.writer.state.start
    }

    /// Returns the index of the first entry or, if the log is empty, of the next entry to be appended.
    pub fn first_index(&self) -> Index {
        self.start().index.next()
    }

    /// Returns the index of the last appended entry, which may not be durable yet. For an empty log, this is
    /// the start index.
    pub fn last_index(&self) -> Index {
        self.writer.state.last
    }

    /// Returns the last appended term and vote, which may not be durable yet.
    pub fn hard_state(&self) -> HardState {
        self.writer.state.hard_state
    }
}

/// Checks that no payload, and no membership, exceeds `max_record_bytes`.
fn check_sizes(config: &LogConfig, entries: &[Entry], start: Option<&LogStart>) -> Result<(), LogError> {
    let max = config.max_record_bytes;
    let payload_sizes = entries.iter().map(|entry| entry.data.len());
    let membership_size = start.map(|start| start.membership.len());
    match payload_sizes.chain(membership_size).max() {
        Some(bytes) if bytes > max => Err(LogError::TooLarge { bytes, max }),
        _ => Ok(()),
    }
}

/// Checks that a segment of the configured size can hold its first (base) record plus a record of the maximum
/// size.
fn check_base(config: &LogConfig, state: &State) -> Result<(), LogError> {
    let records_bytes = state.base().encoded_bytes() + config.max_record_bytes;
    let needed = segment::HEADER_BYTES + (records_bytes + 2 * LAST_BATCH_OVERHEAD_BYTES) as u64;
    if config.segment_bytes < needed {
        return Err(LogError::Config(format!(
            "segment_bytes {} is too small for the membership of {} bytes in this log: at least {needed} is needed",
            config.segment_bytes,
            state.start.membership.len()
        )));
    }
    Ok(())
}

/// Returns the segment length needed for all initial entries of a new log, in bytes. Keeping them in one
/// segment lets a single rename create the log atomically.
fn first_segment_bytes(config: &LogConfig, state: &State, entries: &[Entry]) -> u64 {
    let entries_bytes: usize =
        entries.iter().map(|entry| Record::Entry(EntryRef::of(entry)).encoded_bytes()).sum();
    let records_bytes = entries_bytes + state.base().encoded_bytes() + Record::Marker.encoded_bytes();

    // Any two consecutive batches together exceed the batch size limit, which bounds the number of batches.
    let batches = 3 + 2 * records_bytes / config.batch_bytes_max();
    let bytes = records_bytes + batches * BATCH_OVERHEAD_BYTES;
    segment::HEADER_BYTES + (bytes as u64).next_multiple_of(segment::HEADER_BYTES)
}
