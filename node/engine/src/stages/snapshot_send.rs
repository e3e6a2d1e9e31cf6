//! The sending side of a snapshot transfer, as a state machine without I/O.
//!
//! The driver decides how frames travel, at what rate, and when an unresponsive receiver times out. The
//! snapshot stays open across broken connections and rewinds to whichever chunk the receiver needs, so chunks
//! that have arrived are not sent again.
//!
//! Invariants:
//! - After an interruption, chunks are sent only once the receiver has responded to an offer made since then.
//! - The transfer fails if the receiver keeps requesting the same chunk on an unbroken connection.

use crate::snapshot_frame::{Offer, Response, SnapshotFrame};
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, Term};
use balsa_store::{SnapshotSource, StoreError};
use std::time::Duration;

/// A snapshot transfer fails once the receiver has repeated its request for the same chunk this many times in
/// a row.
const SAME_CHUNK_MAX: u32 = 8;
/// How long to wait for the receiver's response before repeating a snapshot offer.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// The interval between snapshot offers while the receiver is not connected.
const RECONNECT_INTERVAL: Duration = Duration::from_millis(50);

/// A snapshot that is being sent.
pub struct OutgoingSnapshot {
    id: u64,
    source: SnapshotSource,
    term: Term,
    meta: Option<SnapshotMeta>,
    /// The sequence number of the newest offer.
    ask: u32,
    /// The sequence number of the oldest snapshot offer whose response is still valid. Several offers may be
    /// outstanding, so that the sender still accepts a response that arrives after it has repeated the offer.
    open_from: u32,
    phase: Phase,
    /// The snapshot chunk that the receiver requested last.
    wanted: Option<u32>,
    /// How many times in a row the receiver has repeated its request for the same chunk on an unbroken
    /// connection.
    repeats: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The sender is waiting for the receiver to report which snapshot chunk it needs next.
    Asking,
    Streaming,
    /// All chunks of the snapshot have been sent.
    Sent,
}

/// The effect of a receiver's response on an outgoing snapshot transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SendOutcome {
    /// The snapshot transfer continues with the chunk that the receiver requested.
    Continue {
        /// Whether an interrupted snapshot transfer resumes after the chunks that the receiver kept.
        resumed: bool,
    },
    /// The receiver's response was ignored, because it was stale or belonged to another snapshot transfer.
    Nothing,
    /// The receiver has installed the snapshot.
    Installed,
    /// The snapshot transfer failed for the given reason.
    Failed(&'static str),
}

impl OutgoingSnapshot {
    /// Creates a transfer for a newly opened snapshot. `id` must be unique.
    pub fn new(id: u64, source: SnapshotSource) -> OutgoingSnapshot {
        OutgoingSnapshot {
            id,
            source,
            term: Term(0),
            meta: None,
            ask: 0,
            open_from: 1,
            phase: Phase::Asking,
            wanted: None,
            repeats: 0,
        }
    }

    /// Returns the index of the last entry included in the snapshot.
    pub fn index(&self) -> Index {
        Index(self.source.index())
    }

    /// Starts or restarts the snapshot transfer in `term`, beginning with an offer to the receiver.
    pub fn start(&mut self, term: Term, meta: SnapshotMeta) {
        assert_eq!(meta.index, self.index(), "the metadata does not match the snapshot");
        self.term = term;
        self.meta = Some(meta);
        self.broken();
    }

    /// Returns the next frame to send: a snapshot chunk of about `bytes_max` bytes, or a snapshot offer.
    /// Returns `None` before [`OutgoingSnapshot::start`].
    pub fn next_frame(&mut self, bytes_max: usize) -> Result<Option<SnapshotFrame>, StoreError> {
        Ok(self.next_chunk(bytes_max)?.or_else(|| self.ask()))
    }

    /// Records whether the connection accepted the last frame of the snapshot transfer. Returns how long to
    /// wait for the receiver's response before sending the next frame.
    pub fn sent(&mut self, was_taken: bool) -> Duration {
        match (was_taken, self.phase) {
            (true, Phase::Streaming) => Duration::ZERO,
            (true, Phase::Asking | Phase::Sent) => ASK_INTERVAL,
            (false, Phase::Asking) => RECONNECT_INTERVAL,
            (false, Phase::Streaming | Phase::Sent) => {
                self.broken();
                RECONNECT_INTERVAL
            }
        }
    }

    /// Pauses the snapshot transfer until the receiver reports again which chunk it needs, because frames may
    /// have been lost.
    pub(super) fn broken(&mut self) {
        self.phase = Phase::Asking;
        self.open_from = self.ask + 1;
    }

    /// Returns a new snapshot offer, which asks the receiver which chunk it needs next. Returns `None` before
    /// [`OutgoingSnapshot::start`].
    pub(super) fn ask(&mut self) -> Option<SnapshotFrame> {
        let meta = self.meta.clone()?;
        self.ask += 1;
        Some(SnapshotFrame::Ask { term: self.term, offer: Offer { id: self.id, ask: self.ask, meta } })
    }

    /// Returns the next chunk of about `bytes_max` bytes, or `None` if the transfer is paused or all chunks
    /// have been sent.
    pub(super) fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<SnapshotFrame>, StoreError> {
        if self.phase != Phase::Streaming {
            return Ok(None);
        }

        let sequence = self.source.next_sequence();
        let Some(data) = self.source.next_chunk(bytes_max)? else {
            self.phase = Phase::Sent;
            return Ok(None);
        };
        Ok(Some(SnapshotFrame::Chunk { id: self.id, sequence, data }))
    }

    /// Handles a response from the snapshot's receiver.
    pub fn handle(&mut self, response: Response) -> Result<SendOutcome, StoreError> {
        match response {
            Response::Wanted { id, ask, sequence }
                if id == self.id && (self.open_from..=self.ask).contains(&ask) =>
            {
                self.continue_at(sequence)
            }
            Response::Installed { id } if id == self.id => Ok(SendOutcome::Installed),
            Response::Rejected { id } if id == self.id => {
                Ok(SendOutcome::Failed("the receiver rejected the snapshot"))
            }
            Response::Wanted { .. } | Response::Installed { .. } | Response::Rejected { .. } => {
                Ok(SendOutcome::Nothing)
            }
        }
    }

    /// Continues the transfer with the chunk that the receiver has requested.
    fn continue_at(&mut self, sequence: u32) -> Result<SendOutcome, StoreError> {
        if sequence > self.source.next_sequence() {
            return Ok(SendOutcome::Failed("the receiver requested a chunk that does not exist"));
        }

        // A snapshot chunk that was lost when a connection broke does not count as corrupt.
        let was_asking = self.phase == Phase::Asking;
        let is_repeated = !was_asking && self.wanted == Some(sequence);
        self.repeats = if is_repeated { self.repeats + 1 } else { 0 };
        self.wanted = Some(sequence);
        if self.repeats >= SAME_CHUNK_MAX {
            return Ok(SendOutcome::Failed("the receiver requested the same chunk too many times"));
        }

        let resumed = sequence > 0 && (was_asking || sequence < self.source.next_sequence());
        self.source.resume_at(sequence)?;
        self.phase = Phase::Streaming;

        // Responses to earlier offers know nothing of the chunks that are sent from now on.
        self.open_from = self.ask;
        Ok(SendOutcome::Continue { resumed })
    }
}
