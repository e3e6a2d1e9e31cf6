//! The receiving side of a snapshot transfer: accepts chunks in order, and produces the responses for the
//! sender.
//!
//! The store's single writer owns this state, so staging and installing never race with applying entries.
//! Received chunks survive broken connections, and are kept until the transfer finishes or another one
//! replaces it. After a restart, the staged data is deleted. Only one snapshot is received at a time, which
//! limits the staged data to one copy of the store.
//!
//! The Raft core decides whether a snapshot is wanted before [`IncomingSnapshot::begin`] is called.

use crate::snapshot_frame::{Offer, Response};
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId};
use balsa_store::{SnapshotSink, StagedSnapshot, Store, StoreError};
use bytes::Bytes;

/// The number of checks without a new chunk after which a transfer counts as stalled.
const IDLE_CHECKS_MAX: u32 = 4;
/// The bounds on the number of offers that are rejected after a snapshot did not fit. A leader makes about
/// one per second.
const SKIPPED_OFFERS_MIN: u32 = 8;
const SKIPPED_OFFERS_MAX: u32 = 128;

/// The pause after a snapshot did not fit on the disk. Each attempt fills the disk for a while, so the next
/// one waits until there is more free space. It is also repeated with exponential backoff, because the
/// snapshot may have become smaller.
#[derive(Default)]
pub struct SpaceBackoff {
    /// The free space that was not enough, in bytes.
    free_bytes: u64,
    offers_to_skip: u32,
    offers_skipped: u32,
}

impl SpaceBackoff {
    /// Records that a snapshot did not fit into `free_bytes`.
    pub fn begin(&mut self, free_bytes: u64) {
        let offers_to_skip = (2 * self.offers_to_skip).clamp(SKIPPED_OFFERS_MIN, SKIPPED_OFFERS_MAX);
        *self = SpaceBackoff { free_bytes, offers_to_skip, offers_skipped: 0 };
    }

    /// Returns whether to reject an offer that arrives while the disk has `free_bytes`.
    pub fn skips_offer(&mut self, free_bytes: u64) -> bool {
        let has_more_space = free_bytes > self.free_bytes.saturating_add(self.free_bytes / 16);
        if has_more_space || self.offers_skipped >= self.offers_to_skip {
            return false;
        }
        self.offers_skipped += 1;
        true
    }
}

/// The snapshot that is being received, if any.
#[derive(Default)]
pub struct IncomingSnapshot {
    transfer: Option<Transfer>,
}

struct Transfer {
    from: NodeId,
    id: u64,
    /// The sequence number of the newest offer, which every response repeats.
    ask: u32,
    meta: SnapshotMeta,
    sink: SnapshotSink,
    /// Whether the sender has been told which snapshot chunk is needed, and that chunk has not arrived yet.
    awaits_requested_chunk: bool,
    /// The number of calls of [`IncomingSnapshot::keep_if_advancing`] since the last chunk.
    idle_checks: u32,
}

/// The result of receiving a snapshot chunk.
pub enum ChunkOutcome {
    /// The received chunk was added to the partly received (staged) snapshot.
    Added,
    /// The snapshot chunk was ignored, because it is a duplicate or the receiver is waiting for an earlier
    /// chunk to be resent.
    Ignored,
    /// The snapshot chunk was rejected. Holds the response for the sender, and the reason.
    Rejected(Response, String),
    /// The snapshot does not fit on the disk, for the given reason. The caller must reject it.
    DiskFull(String),
    /// The chunk completed the snapshot. The caller must install it and respond with [`Response::Installed`].
    Complete(StagedSnapshot, SnapshotMeta),
}

impl IncomingSnapshot {
    /// Starts or resumes receiving a snapshot whose offer the Raft core has accepted. Returns the response
    /// for the sender.
    pub fn begin(&mut self, store: &Store, from: NodeId, offer: Offer) -> Result<Response, StoreError> {
        let Offer { id, ask, meta } = offer;

        // A repeated offer resumes its transfer, with the chunks that have already arrived.
        if let Some(transfer) = &mut self.transfer
            && transfer.matches(from, id)
            && transfer.meta == meta
        {
            transfer.ask = ask;
            return Ok(transfer.request_next_chunk());
        }

        // Drop the old snapshot transfer first, because dropping it deletes its staged data.
        self.transfer = None;
        let sink = store.begin_install()?;
        let transfer = Transfer { from, id, ask, meta, sink, awaits_requested_chunk: false, idle_checks: 0 };
        Ok(self.transfer.insert(transfer).request_next_chunk())
    }

    /// Returns whether a snapshot is being received.
    pub fn is_under_way(&self) -> bool {
        self.transfer.is_some()
    }

    /// Returns whether a snapshot is being received. Abandons a transfer that has had no chunk for several
    /// calls, because its sender may never come back.
    pub fn keep_if_advancing(&mut self) -> bool {
        let Some(transfer) = &mut self.transfer else { return false };
        transfer.idle_checks += 1;
        if transfer.idle_checks > IDLE_CHECKS_MAX {
            self.transfer = None;
        }
        self.is_under_way()
    }

    /// Abandons the snapshot transfer, and deletes its staged data, if the store has already applied the
    /// snapshot's index from the log.
    pub fn handle_applied(&mut self, index: Index) {
        self.transfer.take_if(|transfer| transfer.meta.index <= index);
    }

    /// Abandons the snapshot transfer, and deletes its staged data. Returns the rejection for the sender.
    pub fn reject(&mut self, id: u64) -> Response {
        self.transfer = None;
        Response::Rejected { id }
    }

    /// Handles a received snapshot chunk.
    pub fn take(&mut self, from: NodeId, id: u64, sequence: u32, data: &Bytes) -> ChunkOutcome {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.matches(from, id)) else {
            let why = "no such snapshot is being received".to_string();
            return ChunkOutcome::Rejected(Response::Rejected { id }, why);
        };

        // Ignore a duplicate, and a chunk that was sent before the sender was told to go back to an earlier
        // one.
        let wanted = transfer.sink.wanted_sequence();
        if sequence < wanted || (sequence > wanted && transfer.awaits_requested_chunk) {
            return ChunkOutcome::Ignored;
        }
        if sequence > wanted {
            let why = format!("got chunk {sequence} instead of {wanted}");
            return ChunkOutcome::Rejected(transfer.request_next_chunk(), why);
        }

        // A corrupt chunk is requested again, and any other error ends the transfer.
        match transfer.sink.add_chunk(data) {
            Ok(()) => {
                transfer.awaits_requested_chunk = false;
                transfer.idle_checks = 0;
            }
            Err(error) if error.is_disk_full() => return ChunkOutcome::DiskFull(error.to_string()),
            Err(error @ StoreError::BadChunk { .. }) => {
                return ChunkOutcome::Rejected(transfer.request_next_chunk(), error.to_string());
            }
            Err(error) => return self.abandon(id, &error),
        }

        // The last chunk ends the transfer, and its data is staged for the installation.
        let Some(Transfer { sink, meta, .. }) = self.transfer.take_if(|transfer| transfer.sink.is_complete())
        else {
            return ChunkOutcome::Added;
        };
        match sink.stage() {
            Ok(staged) => ChunkOutcome::Complete(staged, meta),
            Err(error) if error.is_disk_full() => ChunkOutcome::DiskFull(error.to_string()),
            Err(error) => self.abandon(id, &error),
        }
    }

    /// Abandons the snapshot transfer after a store error. The node keeps running without the
    /// snapshot.
    fn abandon(&mut self, id: u64, error: &StoreError) -> ChunkOutcome {
        ChunkOutcome::Rejected(self.reject(id), error.to_string())
    }
}

impl Transfer {
    fn matches(&self, from: NodeId, id: u64) -> bool {
        self.from == from && self.id == id
    }

    /// Returns the response that tells the sender where to continue.
    fn request_next_chunk(&mut self) -> Response {
        self.awaits_requested_chunk = true;
        Response::Wanted { id: self.id, ask: self.ask, sequence: self.sink.wanted_sequence() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot_frame::SnapshotFrame;
    use crate::stages::apply_jobs::{ApplyJob, StoreWriter};
    use crate::stages::apply_stage::ApplyStage;
    use crate::stages::snapshot_send::{OutgoingSnapshot, SendOutcome};
    use crate::tests::Numbers;
    use balsa_log::{DiskDir, SimDisk};
    use balsa_raft::Term;
    use balsa_raft::membership::Membership;
    use balsa_store::command::{self, Command, Operation, Put};
    use balsa_store::{MemoryRows, StoreConfig};
    use std::sync::Arc;

    const SENDER: NodeId = NodeId(1);
    const CHUNK_BYTES: usize = 1 << 10;
    const KEYS: u64 = 100;

    /// Returns a flushed store that holds `keys` keys.
    fn store(keys: u64) -> Store {
        let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
        for index in 1..=keys {
            let key = Bytes::from(format!("key-{index}"));
            let put = Put { key, value: Bytes::from(vec![b'v'; 200]), ..Put::default() };
            let entry = command::encode(&Command::of(Operation::Put(put)));
            store.apply(index, &entry).unwrap();
        }
        if let Some(job) = store.force_rotate() {
            let index = job.run().unwrap();
            store.handle_flushed(index).unwrap();
        }
        store
    }

    fn outgoing(id: u64, store: &Store, term: u64) -> OutgoingSnapshot {
        let mut outgoing = OutgoingSnapshot::new(id, store.begin_snapshot());
        let meta = SnapshotMeta {
            index: outgoing.index(),
            term: Term(1),
            membership: Arc::new(Membership::default()),
        };
        outgoing.start(Term(term), meta);
        outgoing
    }

    /// Delivers a snapshot offer to the receiver, and the receiver's response to the sender.
    fn ask(
        outgoing: &mut OutgoingSnapshot,
        incoming: &mut IncomingSnapshot,
        receiver: &Store,
    ) -> SendOutcome {
        let Some(SnapshotFrame::Ask { offer, .. }) = outgoing.ask() else { panic!("no question") };
        let response = incoming.begin(receiver, SENDER, offer).unwrap();
        outgoing.handle(response).unwrap()
    }

    fn chunk(outgoing: &mut OutgoingSnapshot) -> Option<(u64, u32, Bytes)> {
        outgoing.next_chunk(CHUNK_BYTES).unwrap().map(|frame| match frame {
            SnapshotFrame::Chunk { id, sequence, data } => (id, sequence, data),
            other => panic!("{other:?} instead of a chunk"),
        })
    }

    /// Transfers the remaining chunks and installs the snapshot. Returns the number of chunks transferred.
    fn bring(
        outgoing: &mut OutgoingSnapshot,
        incoming: &mut IncomingSnapshot,
        receiver: &mut Store,
    ) -> usize {
        let mut taken = 0;
        while let Some((id, sequence, data)) = chunk(outgoing) {
            match incoming.take(SENDER, id, sequence, &data) {
                ChunkOutcome::Added => taken += 1,
                ChunkOutcome::Complete(staged, _) => {
                    taken += 1;
                    receiver.install_snapshot(staged).unwrap();
                    assert_eq!(outgoing.handle(Response::Installed { id }).unwrap(), SendOutcome::Installed);
                }
                ChunkOutcome::Ignored => panic!("chunk {sequence} is ignored"),
                ChunkOutcome::DiskFull(why) => panic!("chunk {sequence} does not fit: {why}"),
                ChunkOutcome::Rejected(response, why) => {
                    panic!("chunk {sequence} is not taken: {why}, {response:?}")
                }
            }
        }
        taken
    }

    #[test]
    fn a_snapshot_that_filled_the_disk_waits_for_more_space_or_a_backoff() {
        let (sender, disk) = (store(KEYS), Arc::new(SimDisk::default()));
        let folder = DiskDir { disk: disk.clone(), path: "data".into() };
        let mut writer = StoreWriter::new(ApplyStage::new(store(0), folder, 1_000));
        let mut run = |job| writer.run_job::<Numbers>(job, |_, _| unreachable!()).unwrap().rejected.is_none();
        let offer = || {
            let Some(SnapshotFrame::Ask { offer, .. }) = outgoing(1, &sender, 1).ask() else {
                panic!("no offer")
            };
            ApplyJob::ReceiveSnapshot { from: SENDER, offer }
        };
        for (capacity, rejected_offers) in [(5_000, 0), (760, 8), (760, 16), (5_000, 0)] {
            disk.set_capacity(Some(capacity));
            assert_eq!((0..100).take_while(|_| !run(offer())).count(), rejected_offers);
            disk.set_capacity(Some(750));
            assert!(!run(ApplyJob::SnapshotChunk { from: SENDER, id: 1, sequence: 0, data: Bytes::new() }));
        }
    }

    #[test]
    fn a_request_to_delete_the_outdated_store_spares_a_snapshot_that_has_replaced_it() {
        let (sender, receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        ask(&mut outgoing, &mut incoming, &receiver);
        let install = loop {
            let (id, sequence, data) = chunk(&mut outgoing).unwrap();
            if let ChunkOutcome::Complete(staged, meta) = incoming.take(SENDER, id, sequence, &data) {
                break ApplyJob::Install { from: SENDER, id, staged, meta };
            }
        };

        let disk = Arc::new(SimDisk::default());
        let mut writer =
            StoreWriter::new(ApplyStage::new(receiver, DiskDir { disk, path: "data".into() }, 0));
        let mut is_discarded_by = |job| {
            writer.run_job::<Numbers>(job, |_, _| unreachable!()).unwrap();
            writer.store().is_discarded()
        };
        assert!(!is_discarded_by(install));
        assert!(!is_discarded_by(ApplyJob::Discard(Index(KEYS - 1))));
        assert!(is_discarded_by(ApplyJob::Discard(Index(KEYS))));
    }

    #[test]
    fn only_a_stalled_transfer_is_abandoned() {
        let (sender, receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        ask(&mut outgoing, &mut incoming, &receiver);
        for _ in 0..3 {
            let (id, sequence, data) = chunk(&mut outgoing).unwrap();
            assert!(matches!(incoming.take(SENDER, id, sequence, &data), ChunkOutcome::Added));
            assert!((0..IDLE_CHECKS_MAX).all(|_| incoming.keep_if_advancing()));
        }
        assert!(!incoming.keep_if_advancing());
    }

    #[test]
    fn disconnections_alone_never_fail_a_transfer() {
        let (sender, receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        for _ in 0..50 {
            assert!(matches!(ask(&mut outgoing, &mut incoming, &receiver), SendOutcome::Continue { .. }));
            chunk(&mut outgoing).unwrap(); // simulate a chunk that is lost when the connection breaks
            outgoing.broken();
        }
    }

    #[test]
    fn transfer_resumes_without_resending_received_chunks() {
        let (sender, mut receiver) = (store(KEYS), store(0));
        let whole = {
            let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
            let mut other = store(0);
            ask(&mut outgoing, &mut incoming, &other);
            bring(&mut outgoing, &mut incoming, &mut other)
        };
        assert!(whole > 20, "{whole} chunks");
        let (mut outgoing, mut incoming) = (outgoing(2, &sender, 1), IncomingSnapshot::default());
        assert!(chunk(&mut outgoing).is_none(), "nothing leaves before the receiver has said where it is");
        assert_eq!(ask(&mut outgoing, &mut incoming, &receiver), SendOutcome::Continue { resumed: false });
        for _ in 0..10 {
            let (id, sequence, data) = chunk(&mut outgoing).unwrap();
            assert!(matches!(incoming.take(SENDER, id, sequence, &data), ChunkOutcome::Added));
        }
        // Two more snapshot chunks are lost when the connection breaks.
        chunk(&mut outgoing).unwrap();
        chunk(&mut outgoing).unwrap();
        outgoing.broken();
        assert!(chunk(&mut outgoing).is_none());
        assert_eq!(ask(&mut outgoing, &mut incoming, &receiver), SendOutcome::Continue { resumed: true });
        assert_eq!(bring(&mut outgoing, &mut incoming, &mut receiver), whole - 10);
        assert_eq!(receiver.position(), sender.position());
        assert!(!incoming.is_under_way());
    }

    /// The sender repeats its snapshot offer on a timer. If the receiver's responses take longer than the
    /// timer's interval, none matches the newest offer, so the sender must also accept responses to older
    /// offers.
    #[test]
    fn response_to_an_older_offer_is_accepted() {
        let (sender, mut receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        for breaks in 0..2 {
            let Some(SnapshotFrame::Ask { offer, .. }) = outgoing.ask() else { panic!("no question") };
            let late = incoming.begin(&receiver, SENDER, offer).unwrap();
            (0..20).for_each(|_| assert!(outgoing.ask().is_some()));
            assert_eq!(outgoing.handle(late).unwrap(), SendOutcome::Continue { resumed: breaks > 0 });
            assert_eq!(
                outgoing.handle(late).unwrap(),
                SendOutcome::Nothing,
                "it says nothing of what has left since"
            );
            let (id, sequence, data) = chunk(&mut outgoing).unwrap();
            assert!(matches!(incoming.take(SENDER, id, sequence, &data), ChunkOutcome::Added));
            outgoing.broken();
        }
        assert_eq!(ask(&mut outgoing, &mut incoming, &receiver), SendOutcome::Continue { resumed: true });
        bring(&mut outgoing, &mut incoming, &mut receiver);
        assert_eq!(receiver.position(), sender.position());
    }

    #[test]
    fn transfer_resumes_in_a_later_term_of_the_same_sender() {
        let (sender, mut receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        ask(&mut outgoing, &mut incoming, &receiver);
        let (id, sequence, data) = chunk(&mut outgoing).unwrap();
        assert!(matches!(incoming.take(SENDER, id, sequence, &data), ChunkOutcome::Added));
        let membership = Arc::new(Membership::default());
        outgoing.start(Term(5), SnapshotMeta { index: Index(KEYS), term: Term(1), membership });
        assert_eq!(ask(&mut outgoing, &mut incoming, &receiver), SendOutcome::Continue { resumed: true });
        bring(&mut outgoing, &mut incoming, &mut receiver);
        assert_eq!(receiver.position(), sender.position());
    }

    #[test]
    fn a_damaged_chunk_is_rejected_and_sent_again() {
        let (sender, mut receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        ask(&mut outgoing, &mut incoming, &receiver);
        let (id, sequence, data) = chunk(&mut outgoing).unwrap();
        let mut damaged = data.to_vec();
        damaged[40] ^= 1;
        let ChunkOutcome::Rejected(response, _) = incoming.take(SENDER, id, sequence, &damaged.into()) else {
            panic!("a damaged chunk is taken")
        };
        // The receiver ignores snapshot chunks that were already in flight behind the corrupt chunk.
        let (_, next, behind) = chunk(&mut outgoing).unwrap();
        assert!(matches!(incoming.take(SENDER, id, next, &behind), ChunkOutcome::Ignored));
        assert_eq!(outgoing.handle(response).unwrap(), SendOutcome::Continue { resumed: false });
        bring(&mut outgoing, &mut incoming, &mut receiver);
        assert_eq!(receiver.position(), sender.position());
    }

    #[test]
    fn a_chunk_that_never_arrives_whole_ends_the_transfer() {
        let (sender, receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        let mut heard = ask(&mut outgoing, &mut incoming, &receiver);
        let mut times = 0;
        while let SendOutcome::Continue { .. } = heard {
            let (id, sequence, data) = chunk(&mut outgoing).unwrap();
            let ChunkOutcome::Rejected(response, _) = incoming.take(SENDER, id, sequence, &data.slice(1..))
            else {
                panic!("a chunk that was cut is taken")
            };
            heard = outgoing.handle(response).unwrap();
            times += 1;
            assert!(times < 100, "without end");
        }
        assert!(matches!(heard, SendOutcome::Failed(_)), "{heard:?}");
        assert!(times > 3, "given up after {times} times");
    }

    #[test]
    fn new_transfer_replaces_the_previous_one() {
        let (sender, mut receiver) = (store(KEYS), store(0));
        let mut first = outgoing(1, &sender, 1);
        let mut incoming = IncomingSnapshot::default();
        ask(&mut first, &mut incoming, &receiver);
        let mut second = outgoing(2, &sender, 1);
        assert_eq!(ask(&mut second, &mut incoming, &receiver), SendOutcome::Continue { resumed: false });
        let (id, sequence, data) = chunk(&mut first).unwrap();
        let ChunkOutcome::Rejected(response, _) = incoming.take(SENDER, id, sequence, &data) else {
            panic!("a chunk of another transfer is taken")
        };
        assert!(matches!(first.handle(response).unwrap(), SendOutcome::Failed(_)));
        assert_eq!(second.handle(response).unwrap(), SendOutcome::Nothing, "it is not meant");
        bring(&mut second, &mut incoming, &mut receiver);
        assert_eq!(receiver.position(), sender.position());
    }

    #[test]
    fn restarted_receiver_starts_from_the_first_chunk() {
        let (sender, mut receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        ask(&mut outgoing, &mut incoming, &receiver);
        let (id, sequence, data) = chunk(&mut outgoing).unwrap();
        assert!(matches!(incoming.take(SENDER, id, sequence, &data), ChunkOutcome::Added));
        let mut incoming = IncomingSnapshot::default(); // simulate a restart of the snapshot receiver
        outgoing.broken();
        assert_eq!(ask(&mut outgoing, &mut incoming, &receiver), SendOutcome::Continue { resumed: false });
        bring(&mut outgoing, &mut incoming, &mut receiver);
        assert_eq!(receiver.position(), sender.position());
    }

    #[test]
    fn staged_snapshot_is_dropped_once_the_log_catches_up() {
        let (sender, receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        ask(&mut outgoing, &mut incoming, &receiver);
        incoming.handle_applied(Index(KEYS - 1));
        assert!(incoming.is_under_way());
        incoming.handle_applied(Index(KEYS));
        assert!(!incoming.is_under_way());
    }

    #[test]
    fn response_from_before_a_disconnection_is_ignored() {
        let (sender, receiver) = (store(KEYS), store(0));
        let (mut outgoing, mut incoming) = (outgoing(1, &sender, 1), IncomingSnapshot::default());
        let Some(SnapshotFrame::Ask { offer, .. }) = outgoing.ask() else { panic!("no question") };
        let early = incoming.begin(&receiver, SENDER, offer).unwrap();
        outgoing.broken();
        outgoing.ask();
        assert_eq!(outgoing.handle(early).unwrap(), SendOutcome::Nothing);
        assert!(chunk(&mut outgoing).is_none());
        let beyond = Response::Wanted { id: 1, ask: 2, sequence: 7 };
        assert!(matches!(outgoing.handle(beyond).unwrap(), SendOutcome::Failed(_)), "it was never made");
    }
}
