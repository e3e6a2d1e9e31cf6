//! Opening a log: finds the valid batches, decides whether what follows them is a torn tail or damage, and cuts off a
//! torn tail.
//!
//! How damage is detected (FAST'18, protocol-aware recovery; hazards 24, 28, 39 to 41): batches are read in order as long
//! as each is valid and continues the one before. The place where this ends is either the end of the durable data, or
//! damaged. Any valid batch header further on says how far the log was durable when it was written. If that is beyond the
//! place, acknowledged data is damaged, and the log does not open. Otherwise nothing after the place was ever
//! acknowledged. It is durably overwritten with zeros, so that no later crash can bring it back.
//!
//! Memory use: one segment at a time, and the live entries.

use crate::batch::{self, Position};
use crate::config::LogConfig;
use crate::error::{Doing, LogError, OpenError};
use crate::files::{BLOCK_BYTES, Folder};
use crate::record::{Record, Records};
use crate::replay::Replay;
use crate::segment::{self, LogIdentity, SegmentHeader};
use crate::segments::{self, Listing, Segment, Segments};
use crate::state::{LogStart, State};
use balsa_raft::{Entry, HardState};
use std::collections::VecDeque;

/// What the core starts with.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    /// The last persisted term and vote.
    pub hard_state: HardState,
    /// Where the log begins.
    pub start: LogStart,
    /// All entries after `start`, contiguous.
    pub entries: Vec<Entry>,
    /// The bytes cut off at the end because they were written but never confirmed as durable; 0 after a clean stop.
    pub torn_tail_bytes: u64,
}

/// What the writer continues with.
pub(crate) struct Opened {
    pub(crate) segments: Segments,
    pub(crate) state: State,
    pub(crate) active: Segment,
    /// The position of the next batch, in bytes from the beginning of the active segment.
    pub(crate) end: u64,
    pub(crate) next_batch: u64,
    /// The last batch is a marker that covers everything before it.
    pub(crate) marked: bool,
    pub(crate) entries: Vec<Entry>,
    pub(crate) torn_tail_bytes: u64,
}

pub(crate) fn open(folder: Folder, config: LogConfig, identity: LogIdentity) -> Result<Opened, OpenError> {
    config.validate()?;
    let listing = Listing::read(&folder)?;
    if listing.live.is_empty() {
        return Err(OpenError::Missing(folder.path));
    }
    let mut segments = Segments { folder, config, identity, prepared: VecDeque::new(), spares: Vec::new() };
    let mut live = open_live(&segments, &listing)?;
    let synced = Position { segment: 0, offset: 0 };
    let mut scan = Scan { replay: None, next_batch: 0, marked: false, synced, image: Vec::new() };
    let (active, end) = scan.read_all(&live)?;
    let Some(replay) = &scan.replay else {
        return Err(damaged(&live[0], segment::HEADER_BYTES, "the oldest segment has no valid first batch"));
    };
    replay.finish().map_err(|why| damaged(&live[0], segment::HEADER_BYTES, why))?;
    let torn = scan.judge(&live, active, end)?;
    // Only now is it certain that the log may be changed.
    let torn_tail_bytes = torn.iter().map(|torn| torn.end - torn.begin).sum();
    for torn in torn {
        // Otherwise it begins in a block with durable data, and the log continues in the next segment (see `batch`). Nothing
        // is written after it, so it stays invalid.
        if torn.begin.is_multiple_of(BLOCK_BYTES as u64) {
            zero(&live[torn.at], torn.begin, torn.end)?;
        }
    }
    let Scan { replay: Some(replay), next_batch, marked, synced, .. } = scan else {
        unreachable!("a replay that was there is gone")
    };

    segments.prepared = live.split_off(active + 1).into();
    clear_leftovers(&mut segments, &listing)?;
    let Some(active) = live.pop() else { unreachable!("{} of {} segments", active, listing.live.len()) };
    // Data read beyond the last batch's synced end may be only in the page cache.
    let unsynced = if synced.segment == active.header.sequence { synced.offset } else { 0 };
    write_again(&active, unsynced.max(segment::HEADER_BYTES), end)?;
    segments::sync_dir(&segments.folder)?;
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

fn damaged(segment: &Segment, offset: u64, why: impl Into<String>) -> OpenError {
    OpenError::Damaged { file: segment.path.clone(), offset, why: why.into() }
}

/// Opens every live segment and checks its header.
fn open_live(segments: &Segments, listing: &Listing) -> Result<Vec<Segment>, OpenError> {
    let mut live: Vec<Segment> = Vec::with_capacity(listing.live.len());
    for &sequence in &listing.live {
        let path = segments.path(&segment::live_name(sequence));
        if let Some(last) = live.last()
            && last.header.sequence + 1 != sequence
        {
            let why = format!("it follows segment {:x}: segments are missing", last.header.sequence);
            return Err(OpenError::Damaged { file: path, offset: 0, why });
        }
        let file = segments.folder.disk.open(&path).doing("open", &path)?;
        let len_bytes = file.len_bytes().doing("measure", &path)?;
        let mut bytes = vec![0; len_bytes.min(segment::HEADER_BYTES) as usize];
        file.read_exact_at(&mut bytes, 0).doing("read", &path)?;
        let header = match SegmentHeader::decode(&bytes) {
            Ok(header) => header,
            Err(why) => return Err(OpenError::Damaged { file: path, offset: 0, why: why.into() }),
        };
        if header.version != segment::VERSION {
            let (found, supported) = (header.version, segment::VERSION);
            return Err(OpenError::Version { file: path, found, supported });
        }
        let LogIdentity { cluster, node } = segments.identity;
        if header.identity != segments.identity {
            let LogIdentity { cluster: found_cluster, node: found_node } = header.identity;
            return Err(OpenError::Identity { file: path, found_cluster, found_node, cluster, node });
        }
        if header.sequence != sequence {
            let why = format!("its header says that it is segment {:x}", header.sequence);
            return Err(OpenError::Damaged { file: path, offset: 0, why });
        }
        if header.len_bytes != len_bytes {
            let why = format!("the file has {len_bytes} bytes, but was created with {}", header.len_bytes);
            return Err(OpenError::Damaged { file: path, offset: len_bytes, why });
        }
        live.push(Segment { header, file, path });
    }
    Ok(live)
}

/// Handles files whose names are not part of the log: removes unfinished ones, and keeps as many spares as configured.
fn clear_leftovers(segments: &mut Segments, listing: &Listing) -> Result<(), LogError> {
    for &sequence in &listing.new {
        let path = segments.path(&segment::new_name(sequence));
        segments.folder.disk.remove(&path).doing("remove", &path)?;
    }
    for &sequence in &listing.spare {
        let path = segments.path(&segment::spare_name(sequence));
        let file = segments.folder.disk.open(&path).doing("open", &path)?;
        let len_bytes = file.len_bytes().doing("measure", &path)?;
        if len_bytes == segments.config.segment_bytes && segments.spares.len() < segments.spares_max() {
            segments.spares.push(sequence);
        } else {
            segments.folder.disk.remove(&path).doing("remove", &path)?;
        }
    }
    Ok(())
}

/// The state while batches are read.
struct Scan {
    /// `None` before the first batch.
    replay: Option<Replay>,
    /// The sequence number that continues the last batch.
    next_batch: u64,
    marked: bool,
    /// How far the log was durable when the last batch was written.
    synced: Position,
    /// The contents of the segment being read.
    image: Vec<u8>,
}

impl Scan {
    fn load(&mut self, segment: &Segment) -> Result<(), LogError> {
        self.image.resize(segment.header.len_bytes as usize, 0);
        segment.file.read_exact_at(&mut self.image, 0).doing("read", &segment.path)
    }

    /// Replays all batches that continue the log. Returns the segment and the byte where they end.
    fn read_all(&mut self, live: &[Segment]) -> Result<(usize, u64), OpenError> {
        let mut at = 0;
        self.load(&live[at])?;
        let mut offset = self.read_segment(&live[at])?;
        while at + 1 < live.len() && self.replay.is_some() {
            self.load(&live[at + 1])?;
            let next_offset = self.read_segment(&live[at + 1])?;
            if next_offset == segment::HEADER_BYTES {
                break;
            }
            at += 1;
            offset = next_offset;
        }
        Ok((at, offset))
    }

    /// Replays the batches of one segment that continue the log. Returns where they end.
    fn read_segment(&mut self, segment: &Segment) -> Result<u64, OpenError> {
        let mut offset = segment::HEADER_BYTES;
        let image = std::mem::take(&mut self.image);
        while let Some(found) = batch::find(&image, offset, segment.header.salt)
            && let Some(payload) = found.payload(&image)
        {
            let first = offset == segment::HEADER_BYTES;
            if self.replay.is_some() && found.header.sequence != self.next_batch {
                break;
            }
            let here = Position { segment: segment.header.sequence, offset };
            if found.header.synced > here {
                return Err(damaged(
                    segment,
                    offset,
                    format!("a batch claims a synced end beyond its own position {here:?}"),
                ));
            }
            self.replay_batch(segment, payload, first).map_err(|why| damaged(segment, offset, why))?;
            self.next_batch = found.header.sequence + 1;
            self.synced = found.header.synced;
            offset = found.end();
        }
        self.image = image;
        Ok(offset)
    }

    fn replay_batch(&mut self, segment: &Segment, payload: &[u8], first: bool) -> Result<(), String> {
        self.marked = true;
        for (number, record) in Records::of(payload).enumerate() {
            let record = record?;
            let is_base = matches!(record, Record::Base(..));
            if is_base != (first && number == 0) {
                return Err(format!("record {number} of a batch is {record:?}"));
            }
            match &mut self.replay {
                Some(replay) => replay.apply(&record)?,
                None => self.replay = Some(Replay::begin(&record)?),
            }
            if is_base && let Some(replay) = &mut self.replay {
                replay.state.enter(segment.header.sequence, segment.header.len_bytes);
            }
            self.marked &= is_base || record == Record::Marker;
        }
        Ok(())
    }

    /// Decides between torn tail and damage, given where the valid batches end. Returns the parts to overwrite with
    /// zeros.
    fn judge(&mut self, live: &[Segment], active: usize, end: u64) -> Result<Vec<Torn>, OpenError> {
        let here = Position { segment: live[active].header.sequence, offset: end };
        let mut torn = Vec::new();
        for (at, segment) in live.iter().enumerate().skip(active) {
            self.load(segment)?;
            let begin = if at == active { end } else { segment::HEADER_BYTES };
            let mut torn_end = begin;
            for offset in (begin..segment.header.len_bytes).step_by(batch::ALIGN_BYTES as usize) {
                let Some(found) = batch::find(&self.image, offset, segment.header.salt) else { continue };
                if found.header.synced > here {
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
                torn.push(Torn { at, begin, end: torn_end });
            }
        }
        Ok(torn)
    }
}

/// A part of the torn tail.
struct Torn {
    /// The index of the live segment.
    at: usize,
    /// Where it begins in the segment, in bytes.
    begin: u64,
    /// Where it ends in the segment, in bytes.
    end: u64,
}

/// Writes part of a segment again, unchanged, and syncs it. A killed process may never have synced it. Or a sync failed:
/// the kernel then treats the pages as clean, still returns what was written, and lets the next sync succeed without
/// writing anything (hazard 38, ATC 2020). So a sync alone would prove nothing. It writes whole blocks, because only these
/// survive a power loss meanwhile.
fn write_again(segment: &Segment, begin: u64, end: u64) -> Result<(), LogError> {
    let block = BLOCK_BYTES as u64;
    let (begin, end) = (begin - begin % block, end.next_multiple_of(block).min(segment.header.len_bytes));
    let mut bytes = vec![0; end.saturating_sub(begin) as usize];
    segment.file.read_exact_at(&mut bytes, begin).doing("read", &segment.path)?;
    segment.file.write_all_at(&bytes, begin).doing("write", &segment.path)?;
    segment.file.sync_data().doing("sync", &segment.path)
}

fn zero(segment: &Segment, begin: u64, end: u64) -> Result<(), LogError> {
    static ZEROS: [u8; 1 << 16] = [0; 1 << 16];
    for offset in (begin..end).step_by(ZEROS.len()) {
        let bytes = (end - offset).min(ZEROS.len() as u64);
        segment.file.write_all_at(&ZEROS[..bytes as usize], offset).doing("write", &segment.path)?;
    }
    segment.file.sync_data().doing("sync", &segment.path)
}
