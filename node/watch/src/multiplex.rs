//! Multiplexing of many watches on one stream: fair scheduling and progress notifications.
//!
//! The watches take turns in *rounds*. All turns of a round read up to the same head of the ring, and each
//! turn is bounded, so a watch that is catching up does not starve the others.
//!
//! After a progress notification, a client resumes from its revision. Each watch that the notification covers
//! must satisfy:
//! ```text
//! resume_after <= revision <= cursor
//! ```
//! Above the cursor, the client would miss events. Below `resume_after`, it would receive them twice.

use crate::cursor::{Cursor, Next};
use crate::event::Event;
use crate::ring::{Ring, RingHead};
use balsa_store::{HistoryError, View};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The size limit of one watch's turn on the stream, as measured by [`Event::bytes`]. The turn ends with the
/// revision that reaches the limit.
const TURN_BYTES: usize = 768 << 10;
/// The size limit of one revision's events on a watch stream, as measured by [`Event::bytes`]: about 16 MiB
/// of keys and values.
const REVISION_BYTES_MAX: usize = 48 << 20;
/// The maximum number of pages that one call of [`Multiplex::read_history`] reads. It reads more to complete
/// a revision, so that only the running calls hold incomplete ones.
const PAGES_AT_ONCE: usize = 64;

/// The watches of a stream, by their IDs.
#[derive(Debug, Default)]
pub struct Multiplex {
    watches: BTreeMap<i64, Watch>,
    /// The ring buffer's head, up to which all watches read in this round.
    head: RingHead,
    /// The watches that still have a turn in this scheduling round, with the next one last.
    round: Vec<i64>,
    turn: Turn,
    /// The watches that have a turn in the next scheduling round.
    due: BTreeSet<i64>,
    /// Whether a watch's turn in this round ended before the watch reached the ring buffer's head.
    is_behind: bool,
    /// The client has requested a progress notification for all watches, at this revision or a later one.
    awaited: Option<u64>,
    /// Whether this round visits all watches, to determine if a progress notification for the whole stream
    /// can be sent.
    is_progress_round: bool,
    /// Whether the client has a watch that is no longer served.
    has_abandoned: bool,
}

#[derive(Debug)]
struct Watch {
    cursor: Cursor,
    /// The revision after which the client would resume this watch if it reconnected.
    resume_after: u64,
    /// Whether the watch must send a progress notification once it has caught up.
    owes_progress: bool,
}

/// One watch's turn to send events on the shared stream: the events collected for it so far.
#[derive(Debug, Default)]
struct Turn {
    events: Vec<Arc<Event>>,
    bytes: usize,
    /// Whether the events end in the middle of a revision, in which case the turn must go on.
    is_within_revision: bool,
    /// Whether the turn has requested a read of history. It gets more only to complete a revision.
    has_read_history: bool,
}

/// The next action for the owner of the stream.
#[derive(Debug)]
pub enum Step {
    /// Send these events of a watch: whole revisions, each in the order of its operations.
    Events(i64, Vec<Arc<Event>>),
    /// Notify the client that one watch, or all watches if `None`, have sent all events up to this revision.
    Progress(Option<i64>, u64),
    /// The watch is behind the ring buffer: call [`Multiplex::read_history`] for it, or abandon it.
    ReadHistory(i64),
    /// The watch has been removed, because its history cannot be read.
    Unreadable(i64, HistoryError),
    /// The watch has been removed, because its next revision is too large to be sent whole.
    TooLarge(i64, u64),
}

impl Multiplex {
    /// Adds a watch, under an ID that is not in use.
    pub fn add(&mut self, id: i64, cursor: Cursor) {
        let watch = Watch { resume_after: cursor.after(), cursor, owes_progress: false };
        let old = self.watches.insert(id, watch);
        assert!(old.is_none(), "there are two watches with the ID {id}");
        self.wake(id);
    }

    /// Stops serving a watch without telling its client. The client would apply a progress notification for
    /// the whole stream to this watch too, so none is sent from now on.
    pub fn abandon(&mut self, id: i64) {
        self.remove(id);
        self.has_abandoned = true;
    }

    /// Removes a watch, even while it is being served. The client must be told before it is sent anything
    /// else.
    pub fn remove(&mut self, id: i64) {
        if self.round.last() == Some(&id) {
            self.round.pop();
            self.turn = Turn::default();
        }
        self.watches.remove(&id);
        self.due.remove(&id);
    }

    /// Schedules a watch that may have new events.
    pub fn wake(&mut self, id: i64) {
        self.due.insert(id);
    }

    /// Schedules all watches to be checked for new events.
    pub fn wake_all(&mut self) {
        self.due.extend(self.watches.keys());
    }

    /// Requests a progress notification for one watch.
    pub fn request_progress(&mut self, id: i64) {
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.owes_progress = true;
            self.wake(id);
        }
    }

    /// Requests a progress notification for each watch that would resume from before `revision`.
    pub fn request_progress_if_behind(&mut self, revision: u64) {
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.resume_after < revision) {
            watch.owes_progress = true;
            self.due.insert(*id);
        }
    }

    /// Requests one progress notification for the whole stream, once all watches have reached `revision`.
    pub fn request_stream_progress(&mut self, revision: u64) {
        self.awaited = Some(revision);

        // The current round cannot satisfy a request beyond its head.
        if revision > self.head.revision {
            self.is_progress_round = false;
        }
    }

    /// Returns whether a progress notification for the whole stream is pending. If so, the stream's owner
    /// must begin a round whenever the ring buffer's head moves, even without events.
    pub fn owes_progress(&self) -> bool {
        self.awaited.is_some()
    }

    /// Begins the next scheduling round, after [`Multiplex::next`] has ended the previous one. Returns
    /// whether the round has any work.
    pub fn begin_round(&mut self, head: RingHead) -> bool {
        assert!(self.round.is_empty(), "a round begins before the turns of {:?}", self.round);
        self.head = head;

        // A progress round visits every watch, so it is put off while any is still catching up.
        let was_behind = std::mem::take(&mut self.is_behind) && !self.due.is_empty();
        self.is_progress_round = !was_behind && self.awaited.is_some_and(|awaited| awaited <= head.revision);
        if self.is_progress_round {
            self.wake_all();
        }

        self.round.extend(std::mem::take(&mut self.due).into_iter().rev());
        self.is_progress_round || !self.round.is_empty()
    }

    /// Returns the next action for the stream's owner, or `None` at the end of the scheduling round.
    pub fn next(&mut self, ring: &Ring) -> Option<Step> {
        while let Some(&id) = self.round.last() {
            if let Some(step) = self.take_turn(id, ring) {
                return Some(step);
            }
        }

        let was_progress_round = std::mem::take(&mut self.is_progress_round);
        if !was_progress_round || self.has_abandoned {
            return None;
        }
        self.finish_progress_round()
    }

    /// Returns the progress notification for the whole stream, if it is true of every watch.
    fn finish_progress_round(&mut self) -> Option<Step> {
        let through = self.head.revision;

        // If any watch is elsewhere, try again in a later round. A watch may start beyond the head, which
        // must reach it first.
        if !self.watches.values().all(|watch| watch.is_at(through)) {
            let furthest = self.watches.values().map(|watch| watch.resume_after).max();
            self.awaited = self.awaited.max(furthest);
            return None;
        }

        self.awaited = None;
        for watch in self.watches.values_mut() {
            watch.resume_after = through;
        }
        if self.watches.is_empty() { None } else { Some(Step::Progress(None, through)) }
    }

    /// Reads the history of a watch that is behind, and continues the round. Returns the steps taken, which
    /// the owner must carry out in order before it calls [`Multiplex::next`] again. May read the disk.
    ///
    /// Many watches fall behind together when a client reconnects. One call serves as many of them as fit
    /// into one turn, because a handoff to a thread that may block costs more than reading a quiet watch's
    /// history.
    pub fn read_history(&mut self, id: i64, ring: &Ring, view: &View) -> Vec<Step> {
        let mut steps = Vec::new();
        let mut pages = 0;
        let mut bytes = 0;

        let mut next = Some(Step::ReadHistory(id));
        while let Some(step) = next {
            match step {
                // The watch's turn is unfinished, so `next` requests this page again.
                Step::ReadHistory(_) if pages >= PAGES_AT_ONCE && !self.turn.is_within_revision => {
                    self.turn.has_read_history = false;
                    break;
                }
                Step::ReadHistory(id) => {
                    pages += 1;
                    if let Some(watch) = self.watches.get_mut(&id)
                        && let Err(error) = watch.cursor.read_history(view)
                    {
                        self.remove(id);
                        steps.push(Step::Unreadable(id, error));
                    }
                }
                Step::Events(_, ref events) => {
                    bytes += events.iter().map(|event| event.bytes()).sum::<usize>();
                    steps.push(step);
                }
                Step::Progress(..) | Step::Unreadable(..) | Step::TooLarge(..) => steps.push(step),
            }
            next = if bytes < TURN_BYTES { self.next(ring) } else { None };
        }
        steps
    }

    /// Continues the turn of the watch `id`, which is the next in the round. Returns `None` if the turn ends
    /// with nothing to send.
    fn take_turn(&mut self, id: i64, ring: &Ring) -> Option<Step> {
        // The watch may have been removed since the round began.
        let Some(watch) = self.watches.get_mut(&id) else {
            self.round.pop();
            return None;
        };

        // Collect events until the watch has caught up or used up its turn. A turn never ends within a
        // revision, because the client must receive each revision whole.
        let turn = &mut self.turn;
        let is_behind = loop {
            if turn.bytes >= TURN_BYTES && !turn.is_within_revision {
                break true;
            }
            match watch.cursor.next(ring, self.head) {
                Next::Revision(revision) => {
                    turn.bytes += revision.events.iter().map(|event| event.bytes()).sum::<usize>();
                    turn.events.extend(revision.events);
                    turn.is_within_revision = !revision.is_last;
                    if turn.bytes > REVISION_BYTES_MAX {
                        self.remove(id);
                        return Some(Step::TooLarge(id, revision.revision));
                    }
                }
                Next::Wait => break false,
                Next::Behind if turn.has_read_history && !turn.is_within_revision => break true,
                Next::Behind => {
                    turn.has_read_history = true;
                    return Some(Step::ReadHistory(id));
                }
            }
        };

        // End the turn. A turn sends either events or a progress notification, so a watch that has both, or
        // is still behind, gets another in the next round.
        self.round.pop();
        self.is_behind |= is_behind;
        let mut events = std::mem::take(turn).events;
        if is_behind || (watch.owes_progress && !events.is_empty()) {
            self.due.insert(id);
        }

        if let Some(last) = events.last() {
            watch.resume_after = last.revision;
            events.sort_by_key(|event| (event.revision, event.nth));
            return Some(Step::Events(id, events));
        }
        if is_behind {
            return None;
        }

        // The request for progress is dropped if the watch is beyond the head.
        let through = self.head.revision;
        let owed_progress = std::mem::take(&mut watch.owes_progress);
        if !owed_progress || !watch.is_at(through) {
            return None;
        }
        watch.resume_after = through;
        Some(Step::Progress(Some(id), through))
    }
}

impl Watch {
    /// Returns whether the client could resume this watch after `revision` without missing or repeating
    /// events.
    fn is_at(&self, revision: u64) -> bool {
        self.resume_after <= revision && revision <= self.cursor.after()
    }
}
