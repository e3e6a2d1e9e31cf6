//! *Persist*: carries out the engine's [`LogJob`]s on the log, in order, with one fdatasync for all that are waiting.
//!
//! A full disk is not a failure: the write waits, and nothing is acknowledged meanwhile. A leader in that state steps down
//! (its own append is not durable within an election timeout). Writing goes on as soon as there is room (hazard 43).

use super::event::LogJob;
use super::flush_stage::StoreRoom;
use balsa_log::{Log, LogError, LogWrite, NextSegment};
use balsa_raft::ready::PersistToken;
use std::collections::VecDeque;

/// How much is appended before the free disk space is checked again: a check costs a system call, and the headroom is far
/// larger.
const LOOK_EACH_BYTES: usize = 64 << 10;

/// How far [`LogStage::run`] got.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// The newest write that is durable now.
    pub durable: Option<PersistToken>,
    /// The disk is full: the jobs that are left must be tried again.
    pub full: bool,
}

/// The log and what was last made durable.
pub struct LogStage {
    log: Log,
    headroom_bytes: u64,
    store_room: StoreRoom,
    /// How much may be appended before the next check of the free disk space.
    unseen_bytes: usize,
    /// There was no room for the next segment: it is tried again only when there is time.
    is_cramped: bool,
}

impl LogStage {
    /// A stage over an open log. Entries are taken only while the disk has more than `headroom_bytes` left: the
    /// rest is for what must go on (the store's flushes, and votes, unless entries wait before them).
    pub fn new(log: Log, headroom_bytes: u64) -> LogStage {
        LogStage { log, headroom_bytes, store_room: StoreRoom::default(), unseen_bytes: 0, is_cramped: false }
    }

    /// Where the store says that it waits for room on the disk. Meanwhile no entries are taken, because applied entries
    /// that are only in memory would have no bound. They wait as they do when the log itself has no room.
    pub fn store_room(&self) -> StoreRoom {
        self.store_room.clone()
    }

    /// Carries out jobs in order, and removes those that are done from `jobs`. What is left did not fit on a full disk: it
    /// must be tried again, and nothing after it is lost or overtakes it. After an error the node must stop.
    pub fn run(&mut self, jobs: &mut VecDeque<LogJob>) -> Result<Progress, LogError> {
        let mut durable = None;
        let mut full = false;
        let has_room =
            !self.store_room.is_full() && self.has_headroom(jobs.iter().map(LogJob::bytes).sum())?;
        while let Some(job) = jobs.front() {
            if job.entries() > 0 && !has_room {
                full = true;
                break;
            }
            match self.carry_out(job) {
                Ok(written) => durable = written.or(durable),
                Err(LogError::Full { .. }) => {
                    full = true;
                    break;
                }
                Err(error) => return Err(error),
            }
            jobs.pop_front();
        }
        if durable.is_some() {
            self.log.sync()?;
        }
        if full {
            self.make_room(jobs)?;
        }
        Ok(Progress { durable, full })
    }

    /// Whether the disk has room for this many bytes of entries above the headroom.
    fn has_headroom(&mut self, bytes: usize) -> Result<bool, LogError> {
        if bytes > self.unseen_bytes {
            if self.log.free_bytes()? <= self.headroom_bytes {
                return Ok(false);
            }
            self.unseen_bytes = bytes.max(LOOK_EACH_BYTES);
        }
        self.unseen_bytes -= bytes;
        Ok(true)
    }

    fn carry_out(&mut self, job: &LogJob) -> Result<Option<PersistToken>, LogError> {
        match job {
            LogJob::Persist { token, hard_state, reset, entries } => {
                self.log.append(&LogWrite { hard_state: *hard_state, entries, reset: reset.as_ref() })?;
                Ok(Some(*token))
            }
            LogJob::Release(start) => {
                self.log.release(start)?;
                Ok(None)
            }
        }
    }

    /// Releases that wait behind a write that does not fit may be what makes it fit. They concern entries that have long
    /// been durable, so they may go first.
    fn make_room(&mut self, jobs: &mut VecDeque<LogJob>) -> Result<(), LogError> {
        let mut left = VecDeque::with_capacity(jobs.len());
        for job in jobs.drain(..) {
            match job {
                LogJob::Release(start) => self.log.release(&start)?,
                write => left.push_back(write),
            }
        }
        *jobs = left;
        Ok(())
    }

    /// Nothing has come for a while: marks the end of what is durable.
    pub fn idle(&mut self) -> Result<(), LogError> {
        self.is_cramped = false;
        self.log.mark()
    }

    /// The log's next segment, if it has to be made; best beside the next writes, so that none of them waits for it.
    pub fn next_segment(&mut self) -> Result<Option<NextSegment>, LogError> {
        if self.is_cramped {
            return Ok(None);
        }
        match self.log.next_segment() {
            Err(LogError::Full { .. }) => {
                self.is_cramped = true; // the reserve is enough for now; the next write will tell
                Ok(None)
            }
            next => next,
        }
    }

    /// How much can be written before the log needs a new segment, in bytes.
    pub fn ready_bytes(&self) -> u64 {
        self.log.ready_bytes()
    }

    /// The log's size on disk, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.log.size_bytes()
    }
}
