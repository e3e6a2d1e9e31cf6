//! Tests for the apply thread: when the fast path bypasses it, backups and snapshots, and that it always
//! exits.

use super::super::snapshot_streams::{StreamContext, StreamSettings};
use super::*;
use balsa_engine::snapshot_frame::Offer;
use balsa_engine::stages::apply_stage::ApplyStage;
use balsa_log::{DiskDir, SimDisk};
use balsa_peer::{Inbound, Inbox, InvalidFrame, LocalIdentity, PeerConfig};
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Entry, EntryKind, Index, Term};
use balsa_store::command::{self, Command, Operation, Put};
use balsa_store::{MemoryRows, Store, StoreConfig};
use bytes::Bytes;
use std::sync::mpsc::Receiver;
use std::time::Duration;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};

#[derive(Clone)]
struct NoopInbox;

impl Inbox for NoopInbox {
    async fn message(&self, _: NodeId, _: Vec<Bytes>) -> Result<(), InvalidFrame> {
        Ok(())
    }
    async fn connected(&self, _: NodeId) {}
    async fn disconnected(&self, _: NodeId) {}
    async fn removed(&self, _: NodeId) {}
    async fn bulk(&self, _: NodeId, _: Vec<Bytes>) -> Result<(), InvalidFrame> {
        Ok(())
    }
    async fn control(&self, _: Bytes) -> Bytes {
        Bytes::new()
    }
}

struct Lane {
    lane: ApplyLane,
    jobs: Option<QueueReceiver<Work>>,
    flushes: Receiver<(FlushJob, Flushed)>,
    events: UnboundedReceiver<Event<Live>>,
    metrics: Arc<Metrics>,
    engine: MemoryRows,
    _runtime: tokio::runtime::Runtime,
}

/// Creates an `ApplyLane` for an empty store that flushes its overlay (memtable) at `overlay_bytes`.
fn lane(overlay_bytes: usize) -> Lane {
    lane_with_headroom(overlay_bytes, 0)
}

/// Creates an `ApplyLane` for an empty store on a disk that must keep `headroom_bytes` free.
fn lane_with_headroom(overlay_bytes: usize, headroom_bytes: u64) -> Lane {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let metrics = Arc::new(Metrics::new().unwrap());
    let (events, told) = unbounded_channel();
    let (flush_jobs, flushes) = std::sync::mpsc::channel();
    let local = LocalIdentity { cluster: 1, node: NodeId(1), incarnation: 1 };
    let (config, handle) = (PeerConfig::default(), runtime.handle().clone());
    let hub = Arc::new(PeerHub::start(config, local, NoopInbox, Inbound::default(), handle.clone()));
    let context =
        StreamContext { hub: hub.clone(), events: events.clone(), metrics: metrics.clone(), runtime: handle };
    let settings = StreamSettings { bytes_per_second: 1, timeout: Duration::from_secs(1), first_id: 1 };
    let config = StoreConfig { overlay_bytes, ..StoreConfig::default() };
    let engine = MemoryRows::new();
    let store = Store::open(Arc::new(engine.clone()), config).unwrap();
    let dir = DiskDir { disk: Arc::new(SimDisk::new()), path: "data".into() };
    let (lane, jobs) = ApplyLane::new(Writer {
        store: StoreWriter::new(ApplyStage::new(store, dir, headroom_bytes)),
        flushes: flush_jobs,
        begin_flush: Arc::new(|| Box::new(|| ())),
        events,
        hub,
        streams: Streams::new(settings, context),
        metrics: metrics.clone(),
        published: Arc::default(),
        backups: WaitingBackups::default(),
        last_freed: None,
    });
    Lane { lane, jobs: Some(jobs), flushes, events: told, metrics, engine, _runtime: runtime }
}

/// Returns one committed entry at `index`, which puts the key `key-INDEX`.
fn put(index: u64) -> VecDeque<Committed<Live>> {
    let put = Put { key: Bytes::from(format!("key-{index}")), value: "v".into(), ..Put::default() };
    let data = command::encode(&Command::of(Operation::Put(put)));
    let entry = Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, data };
    VecDeque::from([Committed { entry, origin: None }])
}

#[test]
fn the_fast_path_is_used_only_while_the_thread_is_idle() {
    let mut lane = lane(1 << 20);
    let (lane, jobs) = (&lane.lane, lane.jobs.take().unwrap());
    assert!(lane.try_apply(&mut put(1)).unwrap().is_some());
    lane.send(ApplyJob::Apply(put(2)));
    let mut third = put(3);
    assert!(lane.try_apply(&mut third).unwrap().is_none(), "the one before is not applied");
    assert_eq!(third.len(), 1);
    lane.sender().send(Work::Halt);
    lane.run(&jobs).unwrap();
    let applied = lane.writer.lock().store.store().applied_index();
    assert_eq!(applied, 2);
}

#[test]
fn the_fast_path_updates_the_metrics() {
    let lane = lane(1 << 20);
    lane.lane.try_apply(&mut put(1)).unwrap().unwrap();
    assert_eq!(lane.metrics.revision.get(), 1);
    assert!(lane.metrics.overlay_bytes.get() > 0);
}

/// A failed flush never reports completion. The node then stops, and the apply thread must not keep waiting
/// for the flush.
#[test]
fn halt_works_while_a_flush_is_stuck() {
    let mut lane = lane(1);
    lane.lane.try_apply(&mut put(1)).unwrap().unwrap();
    assert!(lane.flushes.try_recv().is_ok(), "the overlay is full");
    lane.lane.try_apply(&mut put(2)).unwrap().unwrap();
    let mut third = put(3);
    assert!(lane.lane.try_apply(&mut third).unwrap().is_none(), "both are");
    lane.lane.send(ApplyJob::Apply(third));
    lane.lane.sender().send(Work::Halt);
    let (applying, jobs) = (lane.lane.clone(), lane.jobs.take().unwrap());
    let (ended, end) = std::sync::mpsc::channel();
    std::thread::spawn(move || ended.send(applying.run(&jobs)));
    end.recv_timeout(Duration::from_secs(10)).expect("the thread ends").unwrap();
    assert!(lane.events.try_recv().is_err(), "nothing was applied");
}

/// A flush may be waiting for disk space that is freed only when the files replaced by a compaction are
/// released.
#[test]
fn replaced_files_are_released_while_both_overlays_are_full() {
    let mut lane = lane(1);
    for index in 1..=2 {
        lane.lane.try_apply(&mut put(index)).unwrap().unwrap();
    }
    let replaced = lane.engine.compact();
    lane.lane.send(ApplyJob::Apply(put(3)));
    lane.lane.send(ApplyJob::RenewView);
    lane.lane.sender().send(Work::Halt);
    lane.lane.run(&lane.jobs.take().unwrap()).unwrap();
    assert_eq!(lane.lane.writer.lock().store.store().applied_index(), 2, "the flush has not ended");
    assert!(replaced.upgrade().is_none());
}

#[test]
fn only_a_flush_soon_after_another_is_a_burst() {
    let earlier = Instant::now();
    assert!(!is_burst(None, earlier), "the first flush");

    let just_under = BURST_INTERVAL - Duration::from_millis(1);
    for (gap, expected) in [(Duration::ZERO, true), (just_under, true), (BURST_INTERVAL, false)] {
        assert_eq!(is_burst(Some(earlier), earlier + gap), expected, "after {gap:?}");
    }
}

const SENDER: NodeId = NodeId(2);

/// Returns a job that starts receiving a snapshot at index 1.
fn offer() -> ApplyJob<Live> {
    let meta = SnapshotMeta { index: Index(1), term: Term(1), membership: Arc::default() };
    ApplyJob::ReceiveSnapshot { from: SENDER, offer: Offer { id: 1, ask: 1, meta } }
}

/// Leases expire by cluster time, so a node that becomes leader after installing a snapshot must continue
/// from the snapshot's time.
#[test]
fn an_installed_snapshot_reports_its_cluster_time() {
    let mut store = Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).unwrap();
    store.apply(1, &command::stamp(put(1)[0].entry.data.clone(), 5_000)).unwrap();
    store.flush().unwrap();
    let mut source = store.begin_snapshot();
    let mut lane = lane(1 << 20);
    lane.lane.send(offer());
    while let (sequence, Some(data)) = (source.next_sequence(), source.next_chunk(1 << 10).unwrap()) {
        lane.lane.send(ApplyJob::SnapshotChunk { from: SENDER, id: 1, sequence, data });
    }
    lane.lane.sender().send(Work::Halt);
    lane.lane.run(&lane.jobs.take().unwrap()).unwrap();
    let told = lane.events.try_recv().unwrap();
    assert!(matches!(told, Event::SnapshotInstalled { time_ms: 5_000, .. }), "{told:?}");
}

#[test]
fn a_disk_without_headroom_receives_no_snapshot() {
    for (headroom_bytes, is_received) in [(0, true), (u64::MAX, false)] {
        let mut lane = lane_with_headroom(1 << 20, headroom_bytes);
        lane.lane.send(offer());
        lane.lane.sender().send(Work::Halt);
        lane.lane.run(&lane.jobs.take().unwrap()).unwrap();
        assert_eq!(lane.lane.writer.lock().store.is_receiving(), is_received);
    }
}

/// Watches, lock requests and reads of future revisions must be woken whether an entry is applied on the
/// engine thread (the fast path) or on the apply thread.
#[test]
fn both_apply_paths_wake_waiters() {
    let mut lane = lane(1 << 20);
    let published = lane.lane.writer.lock().published.clone();
    let listener = published.listen();
    let mut next = std::pin::pin!(listener.next());
    lane.lane.try_apply(&mut put(1)).unwrap().unwrap();
    assert!(next.as_mut().enable(), "the fast path");
    let mut next = std::pin::pin!(listener.next());
    lane.lane.send(ApplyJob::Apply(put(2)));
    lane.lane.sender().send(Work::Halt);
    lane.lane.run(&lane.jobs.take().unwrap()).unwrap();
    assert!(next.as_mut().enable(), "the apply thread");
}

impl Lane {
    /// Runs all queued jobs on the calling thread.
    fn run(&self, jobs: &QueueReceiver<Work>) {
        self.lane.sender().send(Work::Halt);
        self.lane.run(jobs).unwrap();
    }

    /// Queues a backup request, and returns the receiver of its snapshot.
    fn back_up(&self) -> oneshot::Receiver<SnapshotSource> {
        let (response, begun) = oneshot::channel();
        self.lane.sender().send(Work::BeginBackup(response));
        begun
    }
}

#[test]
fn a_backup_starts_once_its_entries_are_durable() {
    let mut lane = lane(1 << 20);
    let jobs = lane.jobs.take().unwrap();
    lane.lane.send(ApplyJob::Apply(put(1)));
    lane.lane.send(ApplyJob::FlushAll);
    lane.run(&jobs);
    let (first, _) = lane.flushes.try_recv().unwrap();
    lane.lane.send(ApplyJob::Apply(put(2)));
    lane.run(&jobs);
    let mut begun = lane.back_up();
    lane.run(&jobs);
    assert!(lane.flushes.try_recv().is_err(), "a flush is under way, of less");
    lane.lane.send(ApplyJob::Flushed(first.run().unwrap()));
    lane.run(&jobs);
    let (next, _) = lane.flushes.try_recv().expect("now its own can run");
    assert!(begun.try_recv().is_err());
    lane.lane.send(ApplyJob::Flushed(next.run().unwrap()));
    lane.run(&jobs);
    assert!(lane.flushes.try_recv().is_err());
    assert!(begun.try_recv().unwrap().index() >= 2);
}

#[test]
fn a_durable_or_cancelled_backup_causes_no_flush() {
    let mut lane = lane(1 << 20);
    let jobs = lane.jobs.take().unwrap();
    let mut begun = lane.back_up();
    lane.run(&jobs);
    assert!(lane.flushes.try_recv().is_err());
    assert_eq!(begun.try_recv().unwrap().index(), 0);
    lane.lane.send(ApplyJob::Apply(put(1)));
    drop(lane.back_up());
    lane.run(&jobs);
    assert!(lane.flushes.try_recv().is_err());
}
