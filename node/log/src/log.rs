//! The log as its owner uses it. See the crate documentation for its invariants and how a write proceeds.

use crate::batch;
use crate::config::LogConfig;
use crate::error::{Doing, LogError, OpenError};
use crate::files::Folder;
use crate::next_segment::NextSegment;
use crate::record::{EntryRef, Record};
use crate::recovery::{self, Recovered};
use crate::segment::{self, LogIdentity};
use crate::segments::{Listing, Purpose, Segments};
use crate::state::{LogStart, State};
use crate::writer::{BATCH_OVERHEAD_BYTES, LAST_BATCH_OVERHEAD_BYTES, Writer};
use balsa_raft::{Entry, HardState, Index};
use std::collections::VecDeque;

/// Enough room for a marker that needs no new segment, in bytes.
const MARKER_BYTES_MAX: u64 = batch::ALIGN_BYTES;

/// One write: what the core wants persisted, in this order. Empty fields require nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct LogWrite<'a> {
    /// Term and vote, if they changed.
    pub hard_state: Option<HardState>,
    /// Restarts the log after this position and drops all entries. The snapshot must already be durable.
    pub reset: Option<&'a LogStart>,
    /// Contiguous entries to append. If the log already has an entry at or beyond the first index, it is truncated there.
    pub entries: &'a [Entry],
}

/// A write-ahead log, open for appending. It has a single owner, which must call it from a thread that may block.
/// Dropping it writes nothing: whatever was not synced is lost, as in a crash.
pub struct Log {
    writer: Writer,
    /// The number of the batch after the last marker. While that batch is still to be written, there is nothing to mark.
    marked_until: Option<u64>,
    /// Some segments may no longer be needed. This is checked after the next sync.
    retire_wanted: bool,
}

impl Log {
    /// Creates a log in a folder that contains none (the folder need not exist). The log is durable and marked on return.
    /// If a crash interrupts this, [`Log::exists`] is false afterwards, and `create` can be called again.
    ///
    /// # Panics
    /// If the entries do not continue `start`.
    pub fn create(
        folder: Folder,
        config: LogConfig,
        identity: LogIdentity,
        start: LogStart,
        hard_state: HardState,
        entries: &[Entry],
    ) -> Result<Log, LogError> {
        config.validate()?;
        check_sizes(&config, entries, Some(&start))?;
        folder.disk.create_dir_all(&folder.path).doing("create", &folder.path)?;
        if !Listing::read(&folder)?.live.is_empty() {
            return Err(LogError::Exists(folder.path));
        }
        let mut state = State::new(hard_state, start);
        let len_bytes = config.segment_bytes.max(first_segment_bytes(&config, &state, entries));
        state.enter(1, len_bytes);
        let mut segments =
            Segments { folder, config, identity, prepared: VecDeque::new(), spares: Vec::new() };
        segments.make_reserve()?;
        let active = segments.plan(1, len_bytes, Purpose::Entries).make()?;
        let writer = Writer::new(segments, state, active, segment::HEADER_BYTES, 1);
        let mut log = Log { writer, marked_until: None, retire_wanted: false };
        // Everything goes into one segment that has no live name yet, so a partial log never exists.
        for entry in entries {
            log.writer.push(&Record::Entry(EntryRef::of(entry)))?;
        }
        log.mark()?;
        let extents = log.writer.state.extents.len();
        assert_eq!(extents, 1, "segments of a log that begins with {} entries", entries.len());
        log.writer.publish_active()?;
        Ok(log)
    }

    /// Whether the folder contains a log.
    pub fn exists(folder: &Folder) -> Result<bool, LogError> {
        Ok(!Listing::read(folder)?.live.is_empty())
    }

    /// Opens the log and returns its contents, all of which is durable.
    pub fn open(
        folder: Folder,
        config: LogConfig,
        identity: LogIdentity,
    ) -> Result<(Log, Recovered), OpenError> {
        let opened = recovery::open(folder, config, identity)?;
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
        log.writer.retire()?;
        // A full disk must not prevent a node from starting. Without a reserve, the log takes everything but entries.
        match log.writer.segments.make_reserve() {
            Ok(()) => log.mark()?,
            Err(LogError::Full { .. }) if log.ready_bytes() >= MARKER_BYTES_MAX => log.mark()?,
            Err(LogError::Full { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        Ok((log, recovered))
    }

    /// Takes a write. Nothing is durable until [`Log::sync`] returns; all appends before it share one fsync.
    /// [`LogError::TooLarge`] and [`LogError::Full`] leave the log unchanged. A full disk refuses only writes with
    /// entries: votes, releases and resets go into a reserve.
    ///
    /// # Panics
    /// If the entries are not contiguous, leave a gap after the last entry, or lie at or below the start; or if the term
    /// decreases or the vote changes within a term. The core never does that.
    pub fn append(&mut self, write: &LogWrite<'_>) -> Result<(), LogError> {
        self.writer.check()?;
        let LogWrite { hard_state, reset, entries } = *write;
        check_sizes(&self.writer.segments.config, entries, reset)?;
        let before = [hard_state.map(Record::HardState), reset.map(|start| Record::Reset(start.borrow()))];
        let last = reset.map_or(self.last_index(), |start| start.index);
        let truncate = entries.first().filter(|first| first.index <= last);
        let records = before
            .into_iter()
            .flatten()
            .chain(truncate.map(|first| Record::Truncate(first.index.prev())))
            .chain(entries.iter().map(|entry| Record::Entry(EntryRef::of(entry))));
        if !entries.is_empty() {
            let membership_bytes = reset.map_or(0, |start| start.membership.len());
            self.writer.make_room(membership_bytes, records.clone().map(|record| record.encoded_bytes()))?;
        }
        self.retire_wanted |= reset.is_some();
        for record in records {
            self.writer.push(&record)?;
        }
        Ok(())
    }

    /// Writes everything that was appended, and makes it durable. A failure is final: what was appended since the last
    /// success may or may not be durable, and every later call fails.
    pub fn sync(&mut self) -> Result<(), LogError> {
        self.writer.check()?;
        self.writer.sync()?;
        if self.retire_wanted {
            self.retire_wanted = false;
            self.writer.retire()?;
        }
        Ok(())
    }

    /// Makes everything durable and records that in the log. If any of it is damaged later, the damage cannot be mistaken
    /// for a torn tail. Call this in idle moments and before the process ends. Does nothing if the log is already marked.
    pub fn mark(&mut self) -> Result<(), LogError> {
        self.sync()?;
        if self.marked_until != Some(self.writer.next_batch()) {
            self.writer.push(&Record::Marker)?;
            self.sync()?;
            self.marked_until = Some(self.writer.next_batch());
        }
        Ok(())
    }

    /// Gives up the entries up to `to.index`, whose effect must be durable elsewhere. This also syncs everything that was
    /// appended, then recycles or removes the segments that are no longer needed. Does nothing if the log already begins
    /// at `to` or later.
    ///
    /// # Panics
    /// If `to` is beyond the last entry.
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

    /// The next segment, to be created ahead of need and in parallel with writes. `None` if it exists, or was already
    /// requested. Without this, the write that fills a segment waits until a new one is zero-filled (tens of ms) or
    /// recycled (a few ms). [`LogError::Full`] means that there was no room for the segment requested last. The log is
    /// unchanged.
    pub fn next_segment(&mut self) -> Result<Option<NextSegment>, LogError> {
        self.writer.check()?;
        self.writer.next_segment()
    }

    /// The bytes of all batches in the log, including those that are no longer needed but not yet retired.
    pub fn size_bytes(&self) -> u64 {
        let extents = &self.writer.state.extents;
        let full = extents.iter().take(extents.len().saturating_sub(1)).map(|extent| extent.len_bytes);
        full.sum::<u64>() + self.writer.active_bytes()
    }

    /// The disk space of the log's files in bytes, including prepared and spare ones.
    pub fn disk_bytes(&self) -> u64 {
        let live = self.writer.state.extents.iter().map(|extent| extent.len_bytes);
        live.sum::<u64>() + self.writer.segments.idle_bytes()
    }

    /// The bytes that can be written before a new segment is needed. That takes disk space, unless there is a spare
    /// beyond the reserve. Nodes that keep a reserve for deletes check this.
    pub fn ready_bytes(&self) -> u64 {
        self.writer.ready_bytes()
    }

    /// The free space on the log's disk in bytes. If this fails, the log accepts no more writes.
    pub fn free_bytes(&mut self) -> Result<u64, LogError> {
        self.writer.free_bytes()
    }

    /// Why the log accepts no more writes, if it does not.
    pub fn failure(&self) -> Option<&str> {
        self.writer.failure()
    }

    /// Where the log begins.
    pub fn start(&self) -> &LogStart {
        &self.writer.state.start
    }

    /// The index of the first entry in the log, or of the next one if the log is empty.
    pub fn first_index(&self) -> Index {
        self.start().index.next()
    }

    /// The index of the last entry, appended but not necessarily durable; the start's index if there is none.
    pub fn last_index(&self) -> Index {
        self.writer.state.last
    }

    /// The term and vote, appended but not necessarily durable.
    pub fn hard_state(&self) -> HardState {
        self.writer.state.hard_state
    }
}

fn check_sizes(config: &LogConfig, entries: &[Entry], start: Option<&LogStart>) -> Result<(), LogError> {
    let max = config.max_record_bytes;
    let sizes = entries.iter().map(|entry| entry.data.len()).chain(start.map(|start| start.membership.len()));
    match sizes.max() {
        Some(bytes) if bytes > max => Err(LogError::TooLarge { bytes, max }),
        _ => Ok(()),
    }
}

/// Every segment begins with a base record, and must have room for any record after it.
fn check_base(config: &LogConfig, state: &State) -> Result<(), LogError> {
    let needed = segment::HEADER_BYTES
        + (state.base().encoded_bytes() + config.max_record_bytes + 2 * LAST_BATCH_OVERHEAD_BYTES) as u64;
    if config.segment_bytes < needed {
        return Err(LogError::Config(format!(
            "segment_bytes {} is too small for the membership of {} bytes in this log: at least {needed} is needed",
            config.segment_bytes,
            state.start.membership.len()
        )));
    }
    Ok(())
}

/// The length that the first segment needs to hold everything a log begins with, in bytes. This way, founding needs only
/// one rename.
fn first_segment_bytes(config: &LogConfig, state: &State, entries: &[Entry]) -> u64 {
    let entries_bytes = entries.iter().map(|e| Record::Entry(EntryRef::of(e)).encoded_bytes()).sum::<usize>();
    let records_bytes = entries_bytes + state.base().encoded_bytes() + Record::Marker.encoded_bytes();
    // Any two consecutive batches together hold more than the maximum of one.
    let batches = 3 + 2 * records_bytes / config.batch_bytes_max();
    let bytes = records_bytes + batches * BATCH_OVERHEAD_BYTES;
    segment::HEADER_BYTES + (bytes as u64).next_multiple_of(segment::HEADER_BYTES)
}
