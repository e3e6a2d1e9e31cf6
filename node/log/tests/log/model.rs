//! Model-based tests: compares the log with a naive in-memory model over random writes, restarts and power
//! losses.

use crate::support::{
    IDENTITY, Model, SEGMENT_BYTES, Step, View, config, folder, open, prepare, run, script,
};
use balsa_log::{Log, LogConfig, LogWrite, OpenError, SimDisk};
use balsa_raft::{Entry, EntryKind, Index, Term};
use bytes::Bytes;
use proptest::prelude::*;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

#[derive(Clone, Copy, Debug)]
enum Action {
    Do(Step),
    /// The process crashes and reopens the log.
    Restart,
    PowerLoss(u64),
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        2 => Just(Action::Do(Step::Vote)),
        8 => (0usize..7, 0usize..5_000).prop_map(|(count, bytes)| Action::Do(Step::Append(count, bytes))),
        3 => (1usize..9).prop_map(|count| Action::Do(Step::Overwrite(count))),
        6 => Just(Action::Do(Step::Sync)),
        1 => Just(Action::Do(Step::Mark)),
        3 => (0usize..8).prop_map(|left| Action::Do(Step::Release(left))),
        1 => (0usize..9).prop_map(|ahead| Action::Do(Step::Reset(ahead))),
        1 => (0usize..9).prop_map(|back| Action::Do(Step::ResetBack(back))),
        1 => Just(Action::Do(Step::Prepare)),
        1 => any::<bool>().prop_map(|make| Action::Do(Step::RequestSegment(make))),
        1 => Just(Action::Restart),
        2 => any::<u64>().prop_map(Action::PowerLoss),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn recovers_the_same_state_as_the_model(actions in prop::collection::vec(action(), 1..80)) {
        let disk = SimDisk::new();
        let mut model = Model::new();
        let mut log = model.create(&disk).unwrap();
        let mut asked = false;
        for action in actions {
            match action {
                Action::Do(step) => {
                    asked |= matches!(step, Step::RequestSegment(_));
                    model.step(&mut log, step).unwrap();
                    prop_assert_eq!(log.last_index(), model.now().last());
                    prop_assert_eq!(log.start(), &model.now().start);
                    prop_assert_eq!(log.first_index(), model.now().start.index.next());
                    prop_assert_eq!(log.hard_state(), model.now().hard_state);
                    // The log's reported size does not include a segment file that is still being created in
                    // advance.
                    let apart = disk.used_bytes() - log.disk_bytes();
                    prop_assert!(apart == 0 || asked && apart == config().segment_bytes, "{} bytes", apart);
                    continue;
                }
                Action::Restart => disk.crash(),
                Action::PowerLoss(seed) => {
                    let mut random = SplitMix64::seed_from_u64(seed);
                    disk.power_loss(&mut || random.next_u64());
                }
            }
            let (reopened, recovered) = open(&disk).unwrap();
            model.recovered(&recovered, "after a restart");
            log = reopened;
            asked = false;
        }
        log.append_marker().unwrap();
        model.acknowledge_all();
        let mut random = SplitMix64::seed_from_u64(1);
        disk.power_loss(&mut || random.next_u64());
        let (_, recovered) = open(&disk).unwrap();
        prop_assert_eq!(recovered.torn_tail_bytes, 0);
        model.recovered(&recovered, "at the end");
    }
}

/// Returns a copy of the disk with one corrupted file, and a description of the corruption.
fn damaged(disk: &SimDisk, file: usize, place: u64, kind: u8) -> (SimDisk, String) {
    let disk = disk.fork();
    let files: Vec<_> = disk.paths().into_iter().filter(|path| path.extension().unwrap() == "log").collect();
    let file = &files[file % files.len()];
    let mut bytes = disk.contents(file).unwrap();
    // Place the corruption in the used part of the file, where the batches are.
    let used = bytes.len() - bytes.iter().rev().take_while(|&&byte| byte == 0).count();
    let at = place as usize % used;
    let sector = at / 512 * 512;
    match kind {
        0 => bytes[at] ^= 1 << (place % 8),
        1 => bytes[sector..sector + 512].fill(0),
        _ => bytes[sector..].fill(0),
    }
    disk.edit(file, &bytes);
    (disk, format!("damage of kind {kind} at {at} of {}", file.display()))
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]
    /// After a single corruption, the log either recovers everything that a later batch recorded as durable,
    /// or refuses to open. Corruption of the last sync's data can look like a torn tail until another batch
    /// is written.
    #[test]
    fn corruption_never_silently_loses_synced_data(
        actions in prop::collection::vec(action(), 1..60),
        damages in prop::collection::vec((any::<usize>(), any::<u64>(), 0u8..3), 20),
    ) {
        let disk = SimDisk::new();
        let mut model = Model::new();
        let mut log = model.create(&disk).unwrap();
        for action in actions {
            match action {
                Action::Do(step) => model.step(&mut log, step).unwrap(),
                Action::Restart | Action::PowerLoss(_) => {
                    disk.crash();
                    let (reopened, recovered) = open(&disk).unwrap();
                    model.recovered(&recovered, "after a restart");
                    log = reopened;
                }
            }
        }
        drop(log);
        disk.crash();
        for (file, place, kind) in damages {
            let (disk, context) = damaged(&disk, file, place, kind);
            match open(&disk) {
                Ok((_, recovered)) => {
                    let mut model = model.clone();
                    // Zeroing the rest of the segment file also erases the later batch headers that would
                    // reveal the data loss.
                    model.acknowledged = if kind == 2 { 0 } else { model.vouched };
                    model.recovered(&recovered, &context);
                }
                Err(OpenError::Damaged { .. }) => {}
                Err(error) => panic!("{context}: {error}"),
            }
        }
    }
}

#[test]
fn ready_bytes_fit_without_a_new_segment() {
    let disk = SimDisk::new();
    let mut model = Model::new();
    let mut log = model.create(&disk).unwrap();
    let files = || disk.paths().len();
    let one = log.ready_bytes();
    assert!(prepare(&mut log).unwrap());
    assert_eq!((log.ready_bytes(), files()), (one + SEGMENT_BYTES - 4096, 3));
    let both = log.ready_bytes() + log.size_bytes();
    for step in [Step::Append(1, 100), Step::Sync, Step::Append(2, 2_400)] {
        model.step(&mut log, step).unwrap();
        assert_eq!(log.ready_bytes() + log.size_bytes(), both, "after {step:?}");
    }
    while log.ready_bytes() >= 4096 {
        assert_eq!(files(), 3, "with {} bytes ready", log.ready_bytes());
        model.step(&mut log, Step::Vote).unwrap();
        model.step(&mut log, Step::Sync).unwrap();
    }
}

#[test]
fn a_segment_that_is_released_in_time_is_reused_instead_of_a_new_file() {
    for releases in [true, false] {
        let disk = SimDisk::new();
        let mut model = Model::new();
        let mut log = model.create(&disk).unwrap();

        for _ in 0..40 {
            for step in [Step::Append(1, 100), Step::Sync, Step::Prepare] {
                model.step(&mut log, step).unwrap();
            }
            if releases && log.size_bytes() > SEGMENT_BYTES {
                model.step(&mut log, Step::Release(0)).unwrap();
                model.step(&mut log, Step::Sync).unwrap();
            }
            assert!(log.ready_bytes() >= SEGMENT_BYTES / 3, "the next segment is late");
        }
        assert_eq!(disk.paths().len() == 3, releases, "{:?}", disk.paths());
    }
}

#[test]
fn releases_keep_the_log_bounded() {
    let disk = SimDisk::new();
    let (mut model, log, result) = run(&disk, &script());
    result.unwrap();
    let mut log = log.unwrap();
    for _ in 0..300 {
        model.step(&mut log, Step::Append(5, 2_400)).unwrap();
        model.step(&mut log, Step::Release(4)).unwrap();
        assert!(log.size_bytes() <= 3 * SEGMENT_BYTES, "{} bytes", log.size_bytes());
        assert!(log.disk_bytes() <= 4 * SEGMENT_BYTES, "{} bytes", log.disk_bytes());
        assert!(disk.used_bytes() <= 4 * SEGMENT_BYTES, "{} bytes", disk.used_bytes());
    }
    disk.crash();
    let (_, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "after many releases");
}

#[test]
fn resets_keep_the_log_bounded() {
    let disk = SimDisk::new();
    let mut model = Model::new();
    let mut log = model.create(&disk).unwrap();
    for _ in 0..100 {
        for step in [Step::Append(5, 2_400), Step::Reset(1), Step::Sync] {
            model.step(&mut log, step).unwrap();
        }
        assert!(log.disk_bytes() <= 4 * SEGMENT_BYTES, "{} bytes", log.disk_bytes());
        assert!(disk.used_bytes() <= 4 * SEGMENT_BYTES, "{} bytes", disk.used_bytes());
    }
}

#[test]
fn several_appends_share_one_write_and_one_fsync() {
    let disk = SimDisk::new();
    let mut model = Model::new();
    let mut log = model.create(&disk).unwrap();
    let before = disk.counters();
    for _ in 0..5 {
        model.step(&mut log, Step::Append(1, 100)).unwrap();
    }
    assert_eq!(disk.counters(), before, "nothing is written before the sync");
    log.sync().unwrap();
    let after = disk.counters();
    assert_eq!((after.writes - before.writes, after.syncs - before.syncs), (1, 1));
    log.sync().unwrap();
    assert_eq!(disk.counters(), after, "nothing to sync");
}

#[test]
fn a_marker_is_written_once() {
    let disk = SimDisk::new();
    let (_, log, _) = run(&disk, &[Step::Append(1, 10), Step::Mark]);
    let mut log = log.unwrap();
    let before = disk.counters();
    log.append_marker().unwrap();
    log.append_marker().unwrap();
    assert_eq!(disk.counters(), before);
    disk.crash();
    let (_, _) = open(&disk).unwrap();
    let written = disk.counters().writes - before.writes;
    assert_eq!(written, 1, "the end of a clean log is written again, as it is, and nothing else");
}

#[test]
fn a_log_may_move_to_its_own_thread() {
    fn check<T: Send + 'static>() {}
    check::<balsa_log::Log>();
}

#[test]
fn a_log_can_be_created_empty() {
    let disk = SimDisk::new();
    let mut model = Model::new();
    model.states[0].entries.clear();
    drop(model.create(&disk).unwrap());
    disk.crash();
    let (mut log, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "after a restart");
    model.step(&mut log, Step::Append(2, 100)).unwrap();
}

/// A new log can start with entries so large that each entry needs its own batch.
#[test]
fn creation_accepts_entries_of_any_size() {
    for bytes in [0, 100, 300, 480, 600] {
        let disk = SimDisk::new();
        let mut model = Model::new();
        let template = model.now().entries[1].clone();
        let entry = |n| Entry { index: Index(n), data: vec![7; bytes].into(), ..template.clone() };
        model.states[0].entries = (1..=100).map(entry).collect();
        drop(model.create(&disk).unwrap());
        disk.crash();
        let (_, recovered) = open(&disk).unwrap();
        model.recovered(&recovered, "after a restart");
    }
}

#[test]
fn creation_accepts_more_than_a_segment_of_entries() {
    let disk = SimDisk::new();
    let mut model = Model::new();
    let template = model.now().entries[1].clone();
    model.states[0].entries = (1..=100)
        .map(|n| Entry {
            index: Index(n),
            data: Bytes::from(vec![n as u8; 6 * n as usize]),
            ..template.clone()
        })
        .collect();
    let mut log = model.create(&disk).unwrap();
    assert!(log.size_bytes() > 30_000, "{} bytes", log.size_bytes());
    assert!(log.disk_bytes() < 160_000, "{} bytes", log.disk_bytes());
    model.step(&mut log, Step::Append(6, 5_000)).unwrap();
    model.step(&mut log, Step::Sync).unwrap();
    disk.crash();
    let (mut log, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "after a restart");
    for _ in 0..9 {
        model.step(&mut log, Step::Release(2)).unwrap();
        model.step(&mut log, Step::Append(6, 5_000)).unwrap();
    }
    assert!(log.disk_bytes() <= 5 * SEGMENT_BYTES, "{} bytes", log.disk_bytes());
}

fn entries(first: u64, count: u64, bytes: usize) -> Vec<Entry> {
    let entry = |index| Entry {
        index: Index(index),
        term: Term(1),
        kind: EntryKind::Command,
        data: Bytes::from(vec![1; bytes]),
    };
    (first..first + count).map(entry).collect()
}

/// Reserving space before an append always prepares enough segments, at any fill level, even if each new
/// segment's first (base) record contains a membership from the same write.
#[test]
fn space_is_reserved_for_records_of_every_size() {
    let config = LogConfig { segment_bytes: 32 << 10, ..config() };
    let View { hard_state, start, .. } = Model::new().now().clone();
    for bytes in 0..=600 {
        let disk = SimDisk::new();
        let first = entries(1, 2, 30);
        let mut log =
            Log::create(folder(&disk), config.clone(), IDENTITY, start.clone(), hard_state, &first).unwrap();
        for count in [3, 40, 9, 261, 1, 125] {
            let mut entries = entries(log.last_index().0 + 1, count, bytes);
            if count == 261 {
                entries[0].kind = EntryKind::Membership;
            }
            log.append(&LogWrite { hard_state: None, reset: None, entries: &entries }).unwrap();
            if count % 3 == 1 {
                log.sync().unwrap();
            }
        }
        assert_eq!(log.last_index(), Index(2 + 439));
    }
}

#[test]
fn initial_entries_always_fit_in_one_segment() {
    let View { hard_state, start, .. } = Model::new().now().clone();
    for bytes in 0..=600 {
        let disk = SimDisk::new();
        let entries = entries(1, 37, bytes);
        let log = Log::create(folder(&disk), config(), IDENTITY, start.clone(), hard_state, &entries);
        assert_eq!(log.unwrap().last_index(), Index(37), "{bytes} bytes each");
    }
}
