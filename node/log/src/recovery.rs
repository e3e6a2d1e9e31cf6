//! Crash recovery: replays the log, and tells a torn tail from corruption (protocol-aware recovery, FAST '18;
//! hazards 24, 28 and 39 to 41).
//!
//! Replay stops at the first batch that is invalid or out of sequence. That position is either the end of the
//! durable data or the site of corruption. To decide which, recovery scans the rest of the log for valid
//! batch headers. Each header contains a *synced end*, the position up to which the log was durable when the
//! batch was written.
//! - If a synced end lies past the position where replay stopped, data that may have been acknowledged is
//!   corrupt, and the log refuses to open.
//! - Otherwise, the remainder is a torn tail. Recovery overwrites it with zeros and syncs, so that it cannot
//!   reappear after a later crash.
//!
//! Recovery holds one segment and the live entries in memory.

use crate::batch::{self, Position};
use crate::config::LogConfig;
use crate::error::{IoContext, LogError, OpenError};
use crate::files::{BLOCK_BYTES, DiskDir, DiskFile};
use crate::record::{Record, Records};
use crate::replay::{Payloads, Replay};
use crate::segment::{self, LogIdentity, SegmentHeader};
use crate::segments::{self, Listing, Segment, Segments};
use crate::state::{LogStart, State};
use balsa_raft::{Entry, HardState};
use std::path::Path;

/// The durable contents of a log, from which the Raft core restarts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The last persisted term and vote.
    pub hard_state: HardState,
    /// The position after which the log starts, which is that of the last compacted entry.
    pub start: LogStart,
    /// The consecutive entries that follow the log's start position.
    pub entries: Vec<Entry>,
    /// The size of the torn tail (the incomplete writes left by a crash) that recovery discarded, in bytes.
    /// It is 0 after a clean shutdown.
    pub torn_tail_bytes: u64,
}

/// The result of recovery: the log's contents, and the state that the writer needs to resume.
pub(crate) struct Opened {
    pub(crate) segments: Segments,
    pub(crate) state: State,
    pub(crate) active: Segment,
    /// The byte offset of the next batch in the active segment.
    pub(crate) end: u64,
    pub(crate) next_batch: u64,
    /// Whether the log ends with a marker batch, which records that all earlier data is durable.
    pub(crate) marked: bool,
    pub(crate) entries: Vec<Entry>,
    pub(crate) torn_tail_bytes: u64,
}

/// Replays the log in `dir`, discards a torn tail, and makes everything else durable.
pub(crate) fn open(dir: DiskDir, config: LogConfig, identity: LogIdentity) -> Result<Opened, OpenError> {
    config.validate()?;

    // Read and check the whole log before changing anything, so that a corrupt log stays as it was found.
    let listing = Listing::read(&dir)?;
    let mut live = open_live(&dir, identity, &listing, |_| {})?;
    let mut scan = Scan::new(Payloads::Kept);
    let Tail { active, end, torn } = scan.check(&live)?;
    let Scan { replay: Some(replay), next_batch, marked, synced, .. } = scan else {
        unreachable!("the replay state was checked above")
    };

    // A torn tail can contain valid batches. Zero it, or they could line up with new batches and be replayed
    // after a later crash (hazard 24).
    let torn_tail_bytes = torn.iter().map(|range| range.end - range.begin).sum();
    for range in torn {
        // A torn tail that starts in the middle of a block shares that block with durable data, so zeroing
        // the tail is unsafe. In that case, writing continues in the next segment, and the tail stays
        // invalid.
        if range.begin.is_multiple_of(BLOCK_BYTES as u64) {
            zero(&live[range.segment], range.begin, range.end)?;
        }
    }

    // The segments after the active one are empty, and ready for use.
    let prepared = live.split_off(active + 1).into();
    let mut segments = Segments { dir, config, identity, prepared, spares: Vec::new() };
    clear_leftovers(&mut segments, &listing)?;
    let Some(active) = live.pop() else { unreachable!("{} of {} segments", active, listing.live.len()) };

    // Data past the position that the last batch recorded as synced may have been read from the page cache
    // without being durable. The same goes for the names of the files.
    let unsynced = if synced.segment == active.header.sequence { synced.offset } else { 0 };
    rewrite_and_sync(&active, unsynced.max(segment::HEADER_BYTES), end)?;
    segments::sync_dir(&segments.dir)?;

    Ok(Opened {
        segments,
        state: replay.state,
        active,
        end,
        next_batch,
        marked,
        entries: replay.entries.into(),
        torn_tail_bytes,
    })
}

/// Checks that [`open`] would find all batches before `unsynced_batch` and all segments up to
/// `newest_segment`, without changing the log. The reads bypass the page cache if possible.
pub(crate) fn verify(
    dir: &DiskDir,
    identity: LogIdentity,
    unsynced_batch: u64,
    newest_segment: u64,
) -> Result<(), OpenError> {
    let listing = Listing::read(dir)?;
    let live = open_live(dir, identity, &listing, |file| file.prefer_direct())?;
    let mut scan = Scan::new(Payloads::Dropped);
    let Tail { active, end, .. } = scan.check(&live)?;

    // A log that has lost its end passes that check, so compare it with what the writer knows.
    if scan.next_batch < unsynced_batch {
        return Err(damaged(&live[active], end, "the log ends here, but more was synced"));
    }
    if let Some(last) = live.last()
        && last.header.sequence < newest_segment
    {
        return Err(damaged(last, 0, "the segments after it are missing"));
    }
    Ok(())
}

fn damaged(segment: &Segment, offset: u64, why: impl Into<String>) -> OpenError {
    OpenError::Damaged { file: segment.path.clone(), offset, why: why.into() }
}

/// Opens every `.log` segment and validates its header. `configure` runs on each file before the first read.
fn open_live(
    dir: &DiskDir,
    identity: LogIdentity,
    listing: &Listing,
    configure: impl Fn(&mut dyn DiskFile),
) -> Result<Vec<Segment>, OpenError> {
    if listing.live.is_empty() {
        return Err(OpenError::Missing(dir.path.clone()));
    }

    let mut live: Vec<Segment> = Vec::with_capacity(listing.live.len());
    for &sequence in &listing.live {
        let path = dir.path.join(segment::live_name(sequence));

        // Segments are created in order and retired oldest first, so no crash leaves a gap.
        if let Some(last) = live.last()
            && last.header.sequence + 1 != sequence
        {
            let why = format!("it follows segment {:x}: segments are missing", last.header.sequence);
            return Err(OpenError::Damaged { file: path, offset: 0, why });
        }

        let mut file = dir.disk.open(&path).context("open", &path)?;
        configure(&mut *file);
        let header = read_header(&*file, &path, identity, sequence)?;
        live.push(Segment { header, file, path });
    }
    Ok(live)
}

/// Reads a segment's header, and checks it against this node's identity and the file's name and length.
fn read_header(
    file: &dyn DiskFile,
    path: &Path,
    identity: LogIdentity,
    sequence: u64,
) -> Result<SegmentHeader, OpenError> {
    let damaged_at = |offset: u64, why: String| OpenError::Damaged { file: path.to_path_buf(), offset, why };

    // A segment gets its name only after its header is durable, so an invalid header is never a torn write.
    let len_bytes = file.len_bytes().context("measure", path)?;
    let mut bytes = vec![0; len_bytes.min(segment::HEADER_BYTES) as usize];
    file.read_exact_at(&mut bytes, 0).context("read", path)?;
    let header = SegmentHeader::decode(&bytes).map_err(|why| damaged_at(0, why.to_owned()))?;

    if header.version != segment::VERSION {
        return Err(OpenError::Version {
            file: path.to_path_buf(),
            found: header.version,
            supported: segment::VERSION,
        });
    }
    if header.identity != identity {
        return Err(OpenError::Identity {
            file: path.to_path_buf(),
            found_cluster: header.identity.cluster,
            found_node: header.identity.node,
            cluster: identity.cluster,
            node: identity.node,
        });
    }

    if header.sequence != sequence {
        return Err(damaged_at(0, format!("its header says that it is segment {:x}", header.sequence)));
    }
    if header.len_bytes != len_bytes {
        let why = format!("the file has {len_bytes} bytes, but was created with {}", header.len_bytes);
        return Err(damaged_at(len_bytes, why));
    }
    Ok(header)
}

/// Deletes unfinished `.new` segments, and spare segments that have the wrong length or exceed the configured
/// number.
fn clear_leftovers(segments: &mut Segments, listing: &Listing) -> Result<(), LogError> {
    for &sequence in &listing.new {
        let path = segments.path(&segment::new_name(sequence));
        segments.dir.disk.remove(&path).context("remove", &path)?;
    }

    for &sequence in &listing.spare {
        let path = segments.path(&segment::spare_name(sequence));
        let file = segments.dir.disk.open(&path).context("open", &path)?;
        let len_bytes = file.len_bytes().context("measure", &path)?;
        if segments.wants_spare(len_bytes) {
            segments.spares.push(sequence);
        } else {
            segments.dir.disk.remove(&path).context("remove", &path)?;
        }
    }
    Ok(())
}

/// The state of a sequential scan through the log's batches.
struct Scan {
    /// The log contents replayed so far, or `None` until the first batch has been read.
    replay: Option<Replay>,
    /// The sequence number that the next batch of log records must have for replay to continue.
    next_batch: u64,
    /// Whether the last replayed batch was a marker batch: one with only markers, and perhaps a base record.
    marked: bool,
    /// How far the log was durable when the last replayed batch was written (that batch's synced end).
    synced: Position,
    /// The contents of the segment being read.
    image: Vec<u8>,
    payloads: Payloads,
}

/// The end of a log that has passed all corruption checks.
struct Tail {
    /// The position of the active segment in the list of the log's segments.
    active: usize,
    /// The byte offset in the active segment at which the valid batches end.
    end: u64,
    /// The parts of the torn tail, in log order.
    torn: Vec<TornRange>,
}

/// The part of a torn tail (the incomplete writes left by a crash) that lies in one segment.
struct TornRange {
    /// The position of that segment in the list of the log's segments.
    segment: usize,
    /// The byte offset in the segment at which the range starts.
    begin: u64,
    /// The byte offset in the segment at which the range ends, exclusive.
    end: u64,
}

impl Scan {
    fn new(payloads: Payloads) -> Scan {
        let synced = Position { segment: 0, offset: 0 };
        Scan { replay: None, next_batch: 0, marked: false, synced, image: Vec::new(), payloads }
    }

    /// Replays the log, and fails if durable data is corrupt or missing.
    fn check(&mut self, live: &[Segment]) -> Result<Tail, OpenError> {
        let (active, end) = self.replay_segments(live)?;

        // The oldest segment always has a durable first batch: a new log gets its name only after that batch
        // is synced, and a segment is retired only after its successor has one.
        let oldest = &live[0];
        let Some(replay) = &self.replay else {
            return Err(damaged(
                oldest,
                segment::HEADER_BYTES,
                "the oldest segment has no valid first batch",
            ));
        };
        replay.finish().map_err(|why| damaged(oldest, segment::HEADER_BYTES, why))?;

        let torn = self.find_torn_tail(live, active, end)?;
        Ok(Tail { active, end, torn })
    }

    /// Reads a whole segment into `image`.
    fn load(&mut self, segment: &Segment) -> Result<(), LogError> {
        self.image.resize(segment.header.len_bytes as usize, 0);
        segment.file.read_exact_at(&mut self.image, 0).context("read", &segment.path)
    }

    /// Replays batches until one is invalid or out of sequence. Returns the index in `live` of the segment
    /// where replay stopped, and the byte offset in that segment.
    fn replay_segments(&mut self, live: &[Segment]) -> Result<(usize, u64), OpenError> {
        let mut active = 0;
        self.load(&live[active])?;
        let mut end = self.replay_segment(&live[active])?;

        // The writer can leave a segment before it is full, so the log continues wherever the next segment
        // starts with the next batch.
        while active + 1 < live.len() && self.replay.is_some() {
            let next = &live[active + 1];
            self.load(next)?;
            let next_end = self.replay_segment(next)?;
            if next_end == segment::HEADER_BYTES {
                break;
            }
            active += 1;
            end = next_end;
        }
        Ok((active, end))
    }

    /// Replays the valid, consecutive batches of the loaded segment. Returns the byte offset at which they
    /// end.
    fn replay_segment(&mut self, segment: &Segment) -> Result<u64, OpenError> {
        // Records borrow from the image while replay changes `self`, so take the image out meanwhile.
        let image = std::mem::take(&mut self.image);

        let mut offset = segment::HEADER_BYTES;
        while let Some(found) = batch::find(&image, offset, segment.header.salt)
            && let Some(payload) = found.payload(&image)
        {
            // The first batch of the oldest segment can have any number. After that, a gap ends the replay.
            if self.replay.is_some() && found.header.sequence != self.next_batch {
                break;
            }
            let here = Position { segment: segment.header.sequence, offset };
            if found.header.synced > here {
                let why = format!("a batch claims a synced end beyond its own position {here:?}");
                return Err(damaged(segment, offset, why));
            }

            // The batch has passed its checksums, so a bad record in it is never a torn write.
            let starts_segment = offset == segment::HEADER_BYTES;
            self.replay_batch(segment, payload, starts_segment)
                .map_err(|why| damaged(segment, offset, why))?;

            self.next_batch = found.header.sequence + 1;
            self.synced = found.header.synced;
            offset = found.end();
        }

        self.image = image;
        Ok(offset)
    }

    /// Replays the records in the `payload` of one batch.
    fn replay_batch(
        &mut self,
        segment: &Segment,
        payload: &[u8],
        starts_segment: bool,
    ) -> Result<(), String> {
        self.marked = true;
        for (number, record) in Records::of(payload).enumerate() {
            let record = record?;

            // Every segment starts with a base record, and has no other.
            let is_base = matches!(record, Record::Base(..));
            let expects_base = starts_segment && number == 0;
            if is_base != expects_base {
                return Err(format!("record {number} of a batch is {record:?}"));
            }

            match &mut self.replay {
                Some(replay) => replay.apply(&record)?,
                None => self.replay = Some(Replay::begin(&record, self.payloads)?),
            }
            if is_base && let Some(replay) = &mut self.replay {
                replay.state.enter(segment.header.sequence, segment.header.len_bytes);
            }
            self.marked &= is_base || record == Record::Marker;
        }
        Ok(())
    }

    /// Examines the log after the last valid batch. Returns the ranges of the torn tail, or an error if a
    /// later batch header shows that durable data is corrupt.
    fn find_torn_tail(
        &mut self,
        live: &[Segment],
        active: usize,
        end: u64,
    ) -> Result<Vec<TornRange>, OpenError> {
        let replay_end = Position { segment: live[active].header.sequence, offset: end };
        let mut torn = Vec::new();
        for (position, segment) in live.iter().enumerate().skip(active) {
            self.load(segment)?;
            let begin = if position == active { end } else { segment::HEADER_BYTES };

            // A damaged header does not tell where the next batch starts, so try every possible offset.
            let mut torn_end = begin;
            for offset in (begin..segment.header.len_bytes).step_by(batch::ALIGN_BYTES as usize) {
                let Some(found) = batch::find(&self.image, offset, segment.header.salt) else { continue };

                // The data where replay stopped had been synced, and may have been acknowledged.
                if found.header.synced > replay_end {
                    let why = format!(
                        "no valid batch begins here, but when batch {} at byte {offset} of {} was written, the log was \
                         already durable beyond this point",
                        found.header.sequence,
                        segment.path.display()
                    );
                    return Err(damaged(&live[active], end, why));
                }
                torn_end = torn_end.max(found.end().min(segment.header.len_bytes));
            }

            if torn_end > begin {
                torn.push(TornRange { segment: position, begin, end: torn_end });
            }
        }
        Ok(torn)
    }
}

/// Makes part of a segment durable by rewriting it unchanged and syncing it.
///
/// The previous process may have died before syncing this range, or its sync may have failed. After a failed
/// sync, the kernel marks the pages clean and keeps serving them from the cache, and the next sync succeeds
/// without writing them (hazard 38, ATC 2020). A sync alone would therefore prove nothing. Whole blocks are
/// rewritten, because a power loss during a partial block write can destroy the block.
fn rewrite_and_sync(segment: &Segment, begin: u64, end: u64) -> Result<(), LogError> {
    let block = BLOCK_BYTES as u64;
    let begin = begin - begin % block;
    let end = end.next_multiple_of(block).min(segment.header.len_bytes);

    let mut bytes = vec![0; end.saturating_sub(begin) as usize];
    segment.file.read_exact_at(&mut bytes, begin).context("read", &segment.path)?;
    segment.file.write_all_at(&bytes, begin).context("write", &segment.path)?;
    segment.file.sync_data().context("sync", &segment.path)
}

/// Durably overwrites part of a segment with zeros.
fn zero(segment: &Segment, begin: u64, end: u64) -> Result<(), LogError> {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    for offset in (begin..end).step_by(ZEROS.len()) {
        let bytes = (end - offset).min(ZEROS.len() as u64);
        segment.file.write_all_at(&ZEROS[..bytes as usize], offset).context("write", &segment.path)?;
    }
    segment.file.sync_data().context("sync", &segment.path)
}
