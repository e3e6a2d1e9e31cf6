//! Tests for the log thread: when the fast path bypasses it, and that acknowledged writes are durable.

use super::*;
use balsa_log::files::sim::{Fault, OpKind};
use balsa_log::{DiskDir, Log, LogConfig, LogIdentity, LogStart, SimDisk};
use balsa_raft::{Entry, EntryKind, HardState, Index, Term};
use bytes::Bytes;
use std::io::ErrorKind;
use std::path::PathBuf;
use tokio::sync::mpsc::unbounded_channel;

fn folder(disk: &SimDisk) -> DiskDir {
    DiskDir { disk: Arc::new(disk.clone()), path: "data".into() }
}

const IDENTITY: LogIdentity = LogIdentity { cluster: 1, node: 1 };

/// Creates a `LogLane` for an empty log.
fn lane(disk: &SimDisk) -> (LogLane, LogThread) {
    lane_with_headroom(disk, 0)
}

/// Creates a `LogLane` for an empty log on a disk that must keep `headroom_bytes` free.
fn lane_with_headroom(disk: &SimDisk, headroom_bytes: u64) -> (LogLane, LogThread) {
    let start = LogStart { index: Index(0), term: Term(0), membership: Bytes::new() };
    let log =
        Log::create(folder(disk), LogConfig::default(), IDENTITY, start, HardState::default(), &[]).unwrap();
    let stage = LogStage::new(log, balsa_log::Archive::new(folder(disk)), headroom_bytes, 0);
    LogLane::new(Writer::new(stage, Arc::new(Metrics::new().unwrap())))
}

fn append(index: u64, bytes: usize) -> LogJob {
    let data = Bytes::from(vec![7; bytes]);
    let entry = Entry { index: Index(index), term: Term(1), kind: EntryKind::Command, data };
    LogJob::Persist { token: PersistToken(index), hard_state: None, reset: None, entries: vec![entry] }
}

/// Returns a job that persists only a new term, which is allowed even on a full disk.
fn vote(token: u64) -> LogJob {
    let hard_state = Some(HardState { term: Term(token), vote: None });
    LogJob::Persist { token: PersistToken(token), hard_state, reset: None, entries: Vec::new() }
}

/// Drops the `LogLane` and runs the log thread until it exits. Returns the completion tokens of the writes
/// that the thread reported as durable.
fn run_out(lane: LogLane, thread: LogThread) -> Vec<PersistToken> {
    drop(lane);
    let (events, mut told) = unbounded_channel();
    thread.run(&events, &Fatal::default()).unwrap();
    drop(events);
    std::iter::from_fn(|| told.blocking_recv())
        .map(|event| match event {
            Event::Persisted(token) => token,
            _ => panic!("the thread tells of writes only"),
        })
        .collect()
}

/// Simulates a power failure, reopens the log, and returns its last index.
fn last_after_power_loss(disk: &SimDisk) -> Index {
    disk.power_loss(&mut || 0);
    Log::open(folder(disk), LogConfig::default(), IDENTITY).unwrap().0.last_index()
}

#[test]
fn fast_path_writes_survive_a_power_failure() {
    let disk = SimDisk::new();
    let (mut lane, thread) = lane(&disk);
    assert_eq!(lane.try_persist(append(1, 100)), Ok(Some(PersistToken(1))));
    // Reset the slow-disk state: the fsync looks slow if this test's thread was preempted during it.
    thread.writer.lock().slow_until = None;
    assert_eq!(lane.try_persist(append(2, 100)), Ok(Some(PersistToken(2))));
    assert_eq!(last_after_power_loss(&disk), Index(2));
}

#[test]
fn the_fast_path_is_used_only_while_the_thread_is_idle() {
    let disk = SimDisk::new();
    let (mut lane, thread) = lane(&disk);
    assert_eq!(lane.try_persist(append(1, SMALL_BYTES + 1)), Ok(None), "it is large");
    assert_eq!(lane.try_persist(append(2, 100)), Ok(None), "the one before is not persisted");
    assert_eq!(run_out(lane, thread), [PersistToken(2)], "one sync for both");
    assert_eq!(last_after_power_loss(&disk), Index(2));
}

#[test]
fn one_slow_sync_disables_the_fast_path_for_a_while() {
    let (mut lane, thread) = lane(&SimDisk::new());
    let now = Instant::now();
    let mut writer = thread.writer.lock();
    writer.note(now, SLOW);
    assert!(writer.is_quick(now));
    writer.note(now, Duration::from_secs(1));
    writer.note(now, SLOW * 2);
    writer.note(now, Duration::ZERO);
    assert!(!writer.is_quick(now) && !writer.is_quick(now + Duration::from_secs(99)));
    assert!(writer.is_quick(now + Duration::from_secs(100)));
    drop(writer);
    assert_eq!(lane.try_persist(append(1, 100)), Ok(None));
    assert_eq!(run_out(lane, thread), [PersistToken(1)]);
}

#[test]
fn a_write_to_a_full_disk_is_queued_for_the_thread() {
    let (mut lane, thread) = lane_with_headroom(&SimDisk::new(), u64::MAX);
    assert_eq!(lane.try_persist(append(1, 100)), Ok(None));
    assert_eq!(lane.try_persist(append(2, 100)), Ok(None), "nothing overtakes it");
    assert_eq!(run_out(lane, thread), [], "and nothing is acknowledged");
}

/// A leader that kept appending while its store is out of space would commit entries that it cannot apply,
/// and would not hand over leadership.
#[test]
fn entries_wait_while_the_store_is_out_of_space() {
    let (mut lane, thread) = lane(&SimDisk::new());
    thread.writer.lock().stage.store_full_flag().set(true);
    assert_eq!(lane.try_persist(append(1, 100)), Ok(None));
    assert_eq!(run_out(lane, thread), [], "nothing is acknowledged");
}

/// Reporting a write as persisted implies that all earlier writes are too, so no write may overtake one that
/// waits for disk space.
#[test]
fn the_fast_path_stays_closed_while_a_write_waits_for_space() {
    let (mut lane, thread) = lane_with_headroom(&SimDisk::new(), u64::MAX);
    lane.send(vote(1));
    lane.send(append(2, 100));
    let (events, mut told) = unbounded_channel();
    let running = std::thread::spawn(move || thread.run(&events, &Fatal::default()));
    assert!(matches!(told.blocking_recv(), Some(Event::Persisted(PersistToken(1)))));
    assert_eq!(lane.try_persist(vote(3)), Ok(None), "the entry before it is not persisted");
    drop(lane);
    running.join().unwrap().unwrap();
}

#[test]
fn corruption_after_an_idle_period_is_not_treated_as_a_torn_write() {
    let disk = SimDisk::new();
    let (mut lane, thread) = lane(&disk);
    lane.try_persist(append(1, 100)).unwrap();
    run_out(lane, thread);
    let written = |path: &PathBuf| {
        let bytes = disk.contents(path).unwrap();
        Some((path.clone(), bytes.windows(100).position(|bytes| bytes == [7; 100])?))
    };
    let (file, offset) = disk.paths().iter().find_map(written).unwrap();
    disk.flip_bit(&file, offset as u64, 0);
    assert!(Log::open(folder(&disk), LogConfig::default(), IDENTITY).is_err());
}

#[test]
fn an_idle_fast_path_notifies_the_thread_once() {
    let (mut lane, thread) = lane(&SimDisk::new());
    lane.tick();
    assert!(thread.work.try_recv().is_err(), "there is nothing to mark");
    let written = Instant::now();
    lane.try_persist(append(1, 100)).unwrap();
    let settle = loop {
        lane.tick();
        if let Ok(work) = thread.work.try_recv() {
            break work;
        }
        assert!(written.elapsed() < Duration::from_secs(10), "never told");
        std::thread::yield_now();
    };
    assert!(matches!(settle, Work::Settle) && written.elapsed() >= IDLE);
    lane.tick();
    assert!(thread.work.try_recv().is_err(), "once");
}

/// Without preallocation, the write that fills a log segment would have to wait until the next segment file
/// is filled with zeros.
#[test]
fn the_next_segment_is_made_while_writes_come_without_a_pause() {
    let disk = SimDisk::new();
    let (mut lane, thread) = lane(&disk);
    let (events, mut told) = unbounded_channel();
    let running = std::thread::spawn(move || thread.run(&events, &Fatal::default()));
    let segments =
        || disk.paths().iter().filter(|path| path.extension().is_some_and(|is| is == "log")).count();
    let began = Instant::now();
    for index in 1.. {
        lane.send(append(index, 100));
        assert!(
            matches!(told.blocking_recv(), Some(Event::Persisted(PersistToken(token))) if token == index)
        );
        if segments() == 2 {
            break;
        }
        assert!(
            began.elapsed() < Duration::from_secs(10),
            "{index} writes, and no segment for those to come"
        );
    }
    drop(lane);
    running.join().unwrap().unwrap();
}

/// A failed fsync of the next log segment must stop the node at once. Otherwise the log notices the failure
/// only when it first needs that segment.
#[test]
fn a_segment_whose_sync_fails_stops_the_node_at_once() {
    let disk = SimDisk::new();
    let (lane, thread) = lane(&disk);
    disk.set_hook(|op| match op.kind {
        OpKind::Sync if op.path.extension().is_some_and(|is| is == "new") => Fault::Fail(ErrorKind::Other),
        _ => Fault::None,
    });
    let (fatal, (events, _told)) = (Fatal::default(), unbounded_channel());
    let began = Instant::now();
    let running = std::thread::spawn({
        let fatal = fatal.clone();
        move || thread.run(&events, &fatal)
    });
    while !fatal.is_reported() {
        assert!(began.elapsed() < Duration::from_secs(10), "nobody says that a sync failed");
        std::thread::yield_now();
    }
    drop(lane);
    let _ = running.join().unwrap();
}
