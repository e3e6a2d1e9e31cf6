//! The log's write path: buffers records into batches, writes them to the active segment, rolls over to the
//! next segment, and tracks how far the log is durable. [`crate::Log`] decides what to write and when to
//! sync.
//!
//! Invariant: the writer leaves a segment only after it is completely durable, so only the last segment that
//! contains batches can have a torn tail.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::batch::{self, BatchHeader, Position};
use crate::error::{IoContext, LogError};
use crate::files::{BLOCK_BYTES, DiskDir};
use crate::next_segment::NextSegment;
use crate::record::Record;
use crate::segment;
use crate::segments::{self, Purpose, Segment, SegmentPlan, Segments};
use crate::state::State;
use crate::verifier::{KnownEnd, Verifier};

/// The capacity, in bytes, to which the write buffer shrinks after a large batch.
const BUFFER_BYTES_KEPT: usize = 1 << 20;
/// The maximum size of a batch's header and padding, in bytes.
pub(crate) const BATCH_OVERHEAD_BYTES: usize = batch::HEADER_BYTES + BLOCK_BYTES;
/// The maximum size of the header and padding of a segment's last batch, which need not be padded to a whole
/// block.
pub(crate) const LAST_BATCH_OVERHEAD_BYTES: usize = batch::HEADER_BYTES + batch::ALIGN_BYTES as usize;

/// The writing end of an open log.
pub(crate) struct Writer {
    pub(crate) segments: Segments,
    /// The log's metadata after all records added so far, including those that are not durable yet.
    pub(crate) state: State,
    active: Segment,
    /// The byte offset of the next batch in the active segment. It is always a block boundary or the end of
    /// the segment.
    end: u64,
    /// The position up to which the log is durable.
    synced: Position,
    /// Whether a batch has been written since the last sync.
    dirty: bool,
    /// The batch being built: either empty, or space for the header followed by encoded records.
    buffer: Vec<u8>,
    /// The sequence number of the next batch.
    next_batch: u64,
    /// The end of the log, shared with its verifiers.
    known_end: Arc<KnownEnd>,
    /// The handle for the next segment after those already prepared, which another thread may be creating.
    next: Option<NextSegment>,
    /// The sequence number below which segments may be damaged, and so must not be recycled.
    recyclable_from: u64,
    /// The free space that a write must leave if it adds a file to a log that could cycle through its files.
    pub(crate) growth_floor_bytes: u64,
    /// The error that made the log unusable. Once it is set, all writes are rejected.
    failure: Option<String>,
}

impl Writer {
    /// Creates a writer for a log that is durable up to offset `end` of the active segment. If `end` is in
    /// the middle of a block, writing continues in the next segment, so that a torn write cannot damage that
    /// block.
    pub(crate) fn new(
        segments: Segments,
        state: State,
        mut active: Segment,
        end: u64,
        next_batch: u64,
    ) -> Writer {
        active.file.prefer_direct();

        let synced = Position { segment: active.header.sequence, offset: end };
        let end = if end.is_multiple_of(BLOCK_BYTES as u64) { end } else { active.header.len_bytes };
        let known_end = Arc::new(KnownEnd {
            unsynced_batch: AtomicU64::new(next_batch),
            newest_segment: AtomicU64::new(segments.next_sequence(&active) - 1),
        });

        Writer {
            segments,
            state,
            active,
            end,
            synced,
            dirty: false,
            buffer: Vec::new(),
            next_batch,
            known_end,
            next: None,
            growth_floor_bytes: 0,
            recyclable_from: 0,
            failure: None,
        }
    }

    pub(crate) fn verifier(&self) -> Verifier {
        Verifier {
            dir: self.segments.dir.clone(),
            identity: self.segments.identity,
            end: Arc::clone(&self.known_end),
        }
    }

    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Returns an error if an earlier failure has made the log unusable.
    pub(crate) fn check(&self) -> Result<(), LogError> {
        match &self.failure {
            Some(why) => Err(LogError::Poisoned(why.clone())),
            None => Ok(()),
        }
    }

    /// Returns the sequence number of the next batch.
    pub(crate) fn next_batch(&self) -> u64 {
        self.next_batch
    }

    /// Returns the number of bytes used in the active segment, including buffered records.
    pub(crate) fn active_bytes(&self) -> u64 {
        self.end + self.buffer.len() as u64
    }

    /// Returns the number of bytes that still fit into the segment being written and those created in
    /// advance.
    pub(crate) fn ready_bytes(&self) -> u64 {
        let prepared = self.segments.prepared.iter().map(Segment::capacity_bytes);
        self.active_bytes_left() + prepared.sum::<u64>()
    }

    fn active_bytes_left(&self) -> u64 {
        self.active.header.len_bytes.saturating_sub(self.active_bytes())
    }

    /// Adds a record to the current batch. If the record does not fit, writes that batch out and starts a new
    /// one.
    ///
    /// # Panics
    /// Panics if the record is inconsistent with the earlier records.
    pub(crate) fn push(&mut self, record: &Record<'_>) -> Result<(), LogError> {
        let bytes = record.encoded_bytes();
        self.begin_batch();

        // Limit the size of the batch. A record that exceeds the limit by itself gets its own batch.
        let has_records = self.buffer.len() > batch::HEADER_BYTES;
        if has_records && self.buffer.len() + bytes > self.segments.config.batch_bytes_max() {
            self.write_out()?;
            self.begin_batch();
        }

        // A batch never spans segments, so continue in the next one if the record does not fit.
        while !self.fits(bytes) {
            self.write_out()?;
            let has_space = !matches!(record, Record::Entry(_)) || !self.segments.prepared.is_empty();
            debug_assert!(has_space, "no space was reserved for an entry of {bytes} bytes");
            self.roll()?;
            self.begin_batch();
        }

        record.encode(&mut self.buffer);
        if let Err(why) = self.state.apply(record) {
            panic!("inconsistent record appended to the log: {why}");
        }
        Ok(())
    }

    /// Starts a batch in the buffer, unless one is already being built.
    fn begin_batch(&mut self) {
        if !self.buffer.is_empty() {
            return;
        }

        // Leave space for the header, which `write_out` fills in.
        self.buffer.resize(batch::HEADER_BYTES, 0);

        // A segment starts with a summary of all earlier records, so that older segments can be removed.
        if self.end == segment::HEADER_BYTES {
            self.state.base().encode(&mut self.buffer);
        }
    }

    /// Returns whether the current batch would still fit into the active segment with `bytes` more.
    fn fits(&self, bytes: usize) -> bool {
        let batch_bytes = ((self.buffer.len() + bytes) as u64).next_multiple_of(batch::ALIGN_BYTES);
        self.end + batch_bytes <= self.active.header.len_bytes
    }

    /// Writes the buffered records and makes them durable.
    pub(crate) fn sync(&mut self) -> Result<(), LogError> {
        self.write_out()?;
        self.sync_active()
    }

    /// Writes the current batch to the active segment, without syncing it. An empty batch is discarded.
    fn write_out(&mut self) -> Result<(), LogError> {
        if self.buffer.len() <= batch::HEADER_BYTES {
            self.buffer.clear();
            return Ok(());
        }

        // The header records how far the log is durable at this moment. Recovery uses that to tell corruption
        // from a torn tail.
        let header = BatchHeader {
            salt: self.active.header.salt,
            sequence: self.next_batch,
            offset: self.end,
            synced: self.synced,
        };
        let left_bytes = (self.active.header.len_bytes - self.end) as usize;
        batch::seal(&mut self.buffer, &header, left_bytes);

        let written =
            self.active.file.write_all_at(&self.buffer, self.end).context("write", &self.active.path);
        self.poison_on_error(written)?;

        self.end += self.buffer.len() as u64;
        self.next_batch += 1;
        self.dirty = true;
        self.buffer.clear();
        self.buffer.shrink_to(BUFFER_BYTES_KEPT);
        Ok(())
    }

    /// Makes the batches that have been written to the active segment durable.
    fn sync_active(&mut self) -> Result<(), LogError> {
        if !self.dirty {
            return Ok(());
        }

        // A failed sync is never retried, because the kernel may have dropped the data (hazard 38).
        let synced = self.active.file.sync_data().context("sync", &self.active.path);
        self.poison_on_error(synced)?;

        self.dirty = false;
        self.synced = Position { segment: self.active.header.sequence, offset: self.end };
        self.known_end.unsynced_batch.store(self.next_batch, Ordering::Release);
        Ok(())
    }

    /// Renames the active segment to its `.log` name, which makes it part of the log.
    pub(crate) fn publish_active(&mut self) -> Result<(), LogError> {
        let published = segments::publish(&self.segments.dir, &mut self.active);
        self.poison_on_error(published)
    }

    /// Syncs the active segment and then switches to the next segment. Recovery relies on the sync coming
    /// first.
    fn roll(&mut self) -> Result<(), LogError> {
        self.sync_active()?;

        if self.segments.prepared.is_empty() {
            // A write of entries has prepared its segments in advance (`reserve_space`), and other records
            // use the segment reserved for a full disk. If that reserve is gone too, part of a write may
            // already be buffered. Report a fatal I/O error, because `LogError::Full` promises that the log
            // is unchanged.
            let prepared = self.prepare(Purpose::Control).map_err(|error| match error {
                LogError::Full { path, source } => LogError::Io { operation: "allocate", path, source },
                error => error,
            });
            self.poison_on_error(prepared)?;
        }

        let Some(mut next) = self.segments.prepared.pop_front() else {
            unreachable!("no segment is prepared behind {:x}", self.active.header.sequence)
        };
        self.state.enter(next.header.sequence, next.header.len_bytes);
        next.file.prefer_direct();
        self.active = next;
        self.end = segment::HEADER_BYTES;
        Ok(())
    }

    /// Moves on to a segment that did not exist before. All records added so far must be durable.
    pub(crate) fn abandon_segments(&mut self) -> Result<(), LogError> {
        self.segments.forget_deleted()?;

        if self.next.is_some() {
            // The segment that is being created in the background may already be among the damaged files.
            self.prepare(Purpose::Entries)?;
        }
        self.prepare(Purpose::Entries)?;

        // Sequence numbers must have no gap, so pass through every prepared segment to reach the new one.
        while !self.segments.prepared.is_empty() {
            self.roll()?;
            // Recovery stops at a segment without batches.
            self.push(&Record::Marker)?;
            self.sync()?;
        }
        self.recyclable_from = self.active.header.sequence;
        Ok(())
    }

    /// Prepares enough segments for records of the given sizes before any of them is pushed, so that a full
    /// disk rejects either the whole write or none of it.
    ///
    /// The estimate follows the logic of `push` and rounds up. `membership_bytes` is the size of a new
    /// membership that the base record of a new segment may have to include.
    pub(crate) fn reserve_space(
        &mut self,
        membership_bytes: usize,
        records_bytes: impl Iterator<Item = usize>,
    ) -> Result<(), LogError> {
        let reserved = self.segments.make_reserve();
        self.poison_on_error(reserved)?;

        // Assume that every batch starts with a base record, and that every segment ends with a padded batch.
        let base_bytes = self.state.base().encoded_bytes() + membership_bytes;
        let empty_batch_bytes = batch::HEADER_BYTES + base_bytes;
        let slack_bytes = (base_bytes + LAST_BATCH_OVERHEAD_BYTES) as u64;
        let batch_bytes_max = self.segments.config.batch_bytes_max();

        let mut left_bytes = self.active_bytes_left().saturating_sub(slack_bytes);
        let mut batch_bytes = empty_batch_bytes + self.buffer.len();
        let mut segments_used = 0;
        for record_bytes in records_bytes {
            // A record that starts a new batch also pays for a header and the previous batch's padding.
            let mut needed_bytes = record_bytes;
            batch_bytes += record_bytes;
            if batch_bytes > batch_bytes_max {
                needed_bytes += BATCH_OVERHEAD_BYTES;
                batch_bytes = empty_batch_bytes + record_bytes;
            }

            // A record that does not fit starts the next segment, which may have to be created first.
            while needed_bytes as u64 > left_bytes {
                if segments_used == self.segments.prepared.len() {
                    if self.next.is_none()
                        && self.growth_floor_bytes > 0
                        && self.should_not_grow(self.growth_floor_bytes)?
                    {
                        let path = self.segments.dir.path.clone();
                        return Err(LogError::Full { path, source: std::io::ErrorKind::StorageFull.into() });
                    }
                    self.prepare(Purpose::Entries)?;
                }
                left_bytes =
                    self.segments.prepared[segments_used].capacity_bytes().saturating_sub(slack_bytes);
                segments_used += 1;
                needed_bytes = record_bytes;
                batch_bytes = empty_batch_bytes + record_bytes;
            }
            left_bytes -= needed_bytes as u64;
        }
        Ok(())
    }

    /// Adds one empty segment to the log in advance, using the segment created in the background if one was
    /// requested.
    fn prepare(&mut self, purpose: Purpose) -> Result<(), LogError> {
        let from_background = self.next.take().and_then(|next| next.finish());
        let made = match from_background {
            // If background segment creation found the disk full, try again: space may have been freed, and
            // control records such as votes can use the reserve segment.
            None | Some(Err(LogError::Full { .. })) => self.plan(purpose).make_live(),
            Some(made) => made,
        };
        self.add_prepared(made)
    }

    /// Returns whether another file would leave less than `keep_free_bytes`, although the log can cycle through
    /// the files that it has once it is released.
    fn should_not_grow(&mut self, keep_free_bytes: u64) -> Result<bool, LogError> {
        let has_enough_files = self.state.extents.len() > 1;
        let needed_bytes = keep_free_bytes.saturating_add(self.segments.config.segment_bytes);
        Ok(has_enough_files && !self.segments.can_recycle() && self.free_bytes()? < needed_bytes)
    }

    /// Returns whether there is time to wait for the release of an older segment. Filling a new file with zeros
    /// would write each of its blocks twice.
    fn may_recycle_soon(&self) -> bool {
        let has_older_segment = self.state.extents.len() > 1;
        has_older_segment && !self.segments.can_recycle() && self.active_bytes() < self.active_bytes_left()
    }

    /// Returns a handle for creating the next segment in the background, or `None` if that segment exists, has
    /// already been requested, or is not due.
    pub(crate) fn next_segment(&mut self, keep_free_bytes: u64) -> Result<Option<NextSegment>, LogError> {
        // Collect the previously requested segment, if it is finished.
        if let Some(made) = self.next.as_ref().and_then(NextSegment::take_made) {
            self.next = None;
            self.add_prepared(made)?;
        }

        if self.next.is_some() || !self.segments.prepared.is_empty() {
            return Ok(None);
        }

        if self.may_recycle_soon() || self.should_not_grow(keep_free_bytes)? {
            return Ok(None);
        }

        self.next = Some(NextSegment::new(self.plan(Purpose::Entries)));
        Ok(self.next.clone())
    }

    /// Plans the segment that follows the active and the prepared ones.
    fn plan(&mut self, purpose: Purpose) -> SegmentPlan {
        let sequence = self.segments.next_sequence(&self.active);
        self.segments.plan(sequence, self.segments.config.segment_bytes, purpose)
    }

    /// Queues a newly created segment behind the active one, or handles the failure to create it.
    fn add_prepared(&mut self, made: Result<Segment, LogError>) -> Result<(), LogError> {
        let segment = self.poison_on_error(made)?;
        self.known_end.newest_segment.store(segment.header.sequence, Ordering::Release);
        self.segments.prepared.push_back(segment);
        Ok(())
    }

    /// Recycles or deletes the oldest segments whose entries are all no longer needed. All records added so
    /// far must be durable.
    pub(crate) fn retire(&mut self) -> Result<(), LogError> {
        // A power loss could undo a release that is not durable, and its entries would then be missing.
        assert!(self.buffer.is_empty() && !self.dirty, "segments retire before a sync");

        while let Some(extent) = self.state.removable() {
            let may_be_damaged = extent.sequence < self.recyclable_from;
            let retired = if may_be_damaged {
                self.segments.delete(extent.sequence)
            } else {
                self.segments.retire(extent.sequence, extent.len_bytes)
            };
            self.poison_on_error(retired)?;
            self.state.extents.pop_front();
        }
        Ok(())
    }

    /// Deletes the spare segments, except the one reserved for a full disk.
    pub(crate) fn delete_spares(&mut self) -> Result<(), LogError> {
        self.check()?;
        let deleted = self.segments.delete_spares();
        self.poison_on_error(deleted)
    }

    /// Returns the free space on the log's file system, in bytes.
    pub(crate) fn free_bytes(&mut self) -> Result<u64, LogError> {
        self.check()?;
        let DiskDir { disk, path } = &self.segments.dir;
        let free = disk.free_bytes(path).context("determine the free space for", path);
        self.poison_on_error(free)
    }

    /// Marks the log as unusable if `result` is an error. A full disk is the exception, because that error
    /// leaves the log unchanged.
    fn poison_on_error<T>(&mut self, result: Result<T, LogError>) -> Result<T, LogError> {
        if let Err(error) = &result
            && !matches!(error, LogError::Full { .. })
        {
            self.failure = Some(error.to_string());
        }
        result
    }
}
