//! Tests of I/O errors and full disks. The log must either reject all further writes or report that nothing
//! changed, and a restart must recover every acknowledged write (hazards 38, 43).

use crate::support::{
    IDENTITY, Model, SEGMENT_BYTES, Step, config, folder, open, path, prepare, print_cases, run, script,
};
use balsa_log::files::sim::{Fault, OpKind};
use balsa_log::{Log, LogConfig, LogError, LogStart, LogWrite, SimDisk};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::io::ErrorKind;

/// Reopens the log after a disk fault, and checks its contents against the test's in-memory reference model.
fn restart(disk: &SimDisk, mut model: Model, created: bool, seed: Option<u64>, context: &str) {
    disk.clear_faults();
    match seed {
        None => disk.crash(),
        Some(seed) => {
            let mut random = SplitMix64::seed_from_u64(seed);
            disk.power_loss(&mut || random.next_u64());
        }
    }
    if !created && !Log::exists(&folder(disk)).unwrap() {
        model.create(disk).unwrap_or_else(|error| panic!("{context}: create again: {error}"));
        return;
    }
    let (mut log, recovered) = open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    model.recovered(&recovered, context);
    model.step(&mut log, Step::Append(2, 50)).unwrap();
    model.step(&mut log, Step::Mark).unwrap();
    // Recovery can read the data of a failed sync from the page cache and report it as durable. Check that
    // the recovered data survives a power loss.
    drop(log);
    disk.power_loss(&mut || 0);
    let (_, recovered) = open(disk).unwrap_or_else(|error| panic!("{context}: once more: {error}"));
    model.recovered(&recovered, context);
}

#[test]
fn each_call_fails_once() {
    let total = {
        let disk = SimDisk::new();
        run(&disk, &script()).2.unwrap();
        disk.counters().total
    };
    for nth in 1..=total {
        for seed in [None, Some(nth), Some(nth + 1000)] {
            let disk = SimDisk::new();
            disk.fail_at(nth);
            let (mut model, log, result) = run(&disk, &script());
            let context = format!("call {nth}, seed {seed:?}");
            let error = result.expect_err(&context);
            assert!(matches!(error, LogError::Io { .. }), "{context}: {error}");
            let created = log.is_some();
            if let Some(mut log) = log {
                // After the injected disk fault, the log must either reject every write or work normally.
                let next = model.step(&mut log, Step::Append(1, 20));
                let synced = model.step(&mut log, Step::Sync);
                match next {
                    Ok(()) => synced.unwrap(),
                    Err(LogError::Poisoned(_)) => {
                        assert!(matches!(synced, Err(LogError::Poisoned(_))), "{context}: {synced:?}");
                        assert!(matches!(log.append_marker(), Err(LogError::Poisoned(_))), "{context}");
                        assert!(matches!(log.next_segment(0), Err(LogError::Poisoned(_))), "{context}");
                    }
                    Err(error) => panic!("{context}: {error}"),
                }
            }
            restart(&disk, model, created, seed, &context);
        }
    }
    print_cases("each call fails once", total * 3);
}

#[test]
fn torn_writes() {
    for bytes in [0, 1, 511, 512, 513, 4096, 4097, 6000] {
        for nth in 1..30 {
            let disk = SimDisk::new();
            let mut writes = 0;
            disk.set_hook(move |op| {
                writes += u64::from(op.kind == OpKind::Write);
                if op.kind == OpKind::Write && writes == nth { Fault::Tear(bytes) } else { Fault::None }
            });
            let (model, log, result) = run(&disk, &script());
            result.expect_err("a torn write");
            restart(
                &disk,
                model.clone(),
                log.is_some(),
                (nth % 2 == 0).then_some(nth),
                &format!("write {nth}"),
            );
        }
    }
    print_cases("torn writes", 8 * 29);
}

#[test]
fn a_failed_fsync_is_never_retried() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    model.step(&mut log, Step::Append(1, 100)).unwrap();
    disk.set_hook(|op| match op.kind {
        OpKind::Sync => Fault::Fail(ErrorKind::Other),
        _ => Fault::None,
    });
    assert!(log.failure().is_none());
    assert!(matches!(log.sync(), Err(LogError::Io { operation: "sync", .. })));
    assert!(log.failure().is_some_and(|why| why.contains("sync")));
    disk.clear_faults();
    let syncs = disk.counters().syncs;
    assert!(matches!(log.sync(), Err(LogError::Poisoned(_))));
    assert!(matches!(log.append(&LogWrite::default()), Err(LogError::Poisoned(_))));
    assert!(matches!(log.append_marker(), Err(LogError::Poisoned(_))));
    let beyond = LogStart { index: log.last_index(), ..LogStart::default() };
    assert!(matches!(log.release(&beyond), Err(LogError::Poisoned(_))));
    assert_eq!(disk.counters().syncs, syncs);
}

/// Appends entries until the disk is full, and checks that the rejected write leaves the log unchanged.
fn fill(disk: &SimDisk, model: &mut Model, log: &mut Log) {
    loop {
        let before = model.clone();
        match model.step(log, Step::Append(3, 2_400)) {
            Ok(()) => model.step(log, Step::Sync).unwrap(),
            Err(LogError::Full { .. }) => {
                *model = before;
                break;
            }
            Err(error) => panic!("{error}"),
        }
        assert!(disk.used_bytes() <= 5 * SEGMENT_BYTES, "{} bytes", disk.used_bytes());
    }
    assert_eq!(log.last_index(), model.now().last());
    assert!(log.failure().is_none());
    // A failed segment allocation must not leave a partial file behind.
    assert!(disk.paths().iter().all(|path| path.extension().is_some_and(|e| e != "new")));
}

#[test]
fn a_full_disk_rejects_only_entries() {
    let disk = SimDisk::new();
    let (mut model, log, result) = run(&disk, &[Step::Append(4, 200), Step::Sync]);
    result.unwrap();
    let mut log = log.unwrap();
    disk.set_capacity(Some(5 * SEGMENT_BYTES));
    fill(&disk, &mut model, &mut log);
    for round in 0..6 {
        // Writing votes and durability markers still succeeds on a full disk, using the reserve segment if
        // necessary.
        for _ in 0..3 {
            model.step(&mut log, Step::Vote).unwrap();
            model.step(&mut log, Step::Mark).unwrap();
        }
        assert!(matches!(model.clone().step(&mut log, Step::Append(40, 4_000)), Err(LogError::Full { .. })));
        if round % 2 == 1 {
            // The log can be reopened while the disk is full.
            drop(log);
            let mut random = SplitMix64::seed_from_u64(round);
            disk.power_loss(&mut || random.next_u64());
            let (reopened, recovered) = open(&disk).unwrap();
            model.recovered(&recovered, "on a full disk");
            log = reopened;
        }
        // Releasing (compacting) log entries frees disk space, after which appends succeed again.
        model.step(&mut log, Step::Release(3)).unwrap();
        model.step(&mut log, Step::Append(4, 4_000)).unwrap();
        model.step(&mut log, Step::Sync).unwrap();
        fill(&disk, &mut model, &mut log);
    }
    disk.crash();
    let (_, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "after the disk was full");
}

/// The log's reserve segment must survive a power loss, because a full disk would have no space to recreate
/// it.
#[test]
fn the_reserve_is_durable_once_the_log_is_open() {
    let disk = SimDisk::new();
    let (_, log, _) = run(&disk, &[]);
    drop(log);
    disk.crash();
    let (spare, folder) = (path("0000000000000000.spare"), folder(&disk));
    folder.disk.remove(&spare).unwrap();
    folder.disk.sync_dir(&folder.path).unwrap();
    let (log, _) = open(&disk).unwrap();
    drop(log);
    disk.power_loss(&mut || 0);
    assert_eq!(disk.contents(&spare).map(|bytes| bytes.len()), Some(SEGMENT_BYTES as usize));
}

/// Opening the log on a full disk keeps the segment reserved for a full disk, and the configured number of
/// spare segment files.
#[test]
fn a_start_on_a_full_disk_keeps_the_reserve() {
    let disk = SimDisk::new();
    let (mut model, log, result) = run(&disk, &[Step::Append(30, 4_000), Step::Sync, Step::Release(1)]);
    result.unwrap();
    drop(log);
    disk.crash();
    let spares = || disk.paths().iter().filter(|path| path.extension().is_some_and(|e| e == "spare")).count();
    assert_eq!(spares(), 2);
    disk.set_capacity(Some(disk.used_bytes()));
    for (recycle_segments, kept) in [(1, 2), (0, 1), (0, 1)] {
        let config = LogConfig { recycle_segments, ..config() };
        let (log, recovered) = Log::open(folder(&disk), config, IDENTITY).unwrap();
        model.recovered(&recovered, "on a full disk");
        assert_eq!(spares(), kept);
        drop(log);
        disk.crash();
        disk.set_capacity(Some(disk.used_bytes()));
    }
}

#[test]
fn deleting_the_spares_keeps_the_reserve_and_the_entries() {
    let disk = SimDisk::new();
    let (mut model, log, result) = run(&disk, &[Step::Append(30, 4_000), Step::Sync, Step::Release(1)]);
    result.unwrap();
    let mut log = log.unwrap();
    let spares = || disk.paths().iter().filter(|path| path.extension().is_some_and(|e| e == "spare")).count();
    assert_eq!(spares(), 2);

    for _ in 0..2 {
        log.delete_spares().unwrap();
        assert_eq!(spares(), 1);
    }
    model.step(&mut log, Step::Append(30, 4_000)).unwrap();
    model.step(&mut log, Step::Sync).unwrap();

    drop(log);
    disk.crash();
    let (_, recovered) = Log::open(folder(&disk), config(), IDENTITY).unwrap();
    model.recovered(&recovered, "after deleting the spares");
}

/// After Raft votes have used up the segment reserved for a full disk, the log accepts entries only once it
/// has created a new reserve.
#[test]
fn the_reserve_is_recreated_before_entries_are_accepted() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    let has_spare = || disk.paths().iter().any(|path| path.extension().is_some_and(|e| e == "spare"));
    while has_spare() {
        model.step(&mut log, Step::Vote).unwrap();
        model.step(&mut log, Step::Sync).unwrap();
    }
    model.step(&mut log, Step::Append(1, 10)).unwrap();
    assert!(has_spare());
}

/// Opening the log writes a durability marker if one fits, even if there is no space to recreate the reserve
/// segment.
#[test]
fn a_start_marks_the_log_as_long_as_a_marker_fits() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    while disk.paths().iter().any(|path| path.extension().is_some_and(|e| e == "spare")) {
        model.step(&mut log, Step::Vote).unwrap();
        model.step(&mut log, Step::Sync).unwrap();
    }
    drop(log);
    disk.crash();
    let (mut log, _) = open(&disk).unwrap();
    let before = disk.counters();
    log.append_marker().unwrap();
    assert_eq!(disk.counters(), before, "it is marked");
}

/// Opening the log needs no free disk space, not even for the marker that records the recovered data as
/// durable.
#[test]
fn a_log_that_is_full_to_the_last_byte_opens() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    let failed = loop {
        let before = model.clone();
        if let Err(error) = model.step(&mut log, Step::Vote).and_then(|()| model.step(&mut log, Step::Sync)) {
            model = before;
            break error;
        }
    };
    assert!(matches!(failed, LogError::Io { operation: "allocate", .. }), "{failed}");
    drop(log);
    disk.crash();
    let (log, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "full to the last byte");
    assert_eq!(log.ready_bytes(), 0);
}

/// If a crash interrupts log compaction before obsolete segments are removed, reopening the log removes them.
#[test]
fn opening_retires_obsolete_segments() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[Step::Append(10, 4_000), Step::Sync]);
    let mut log = log.unwrap();
    disk.set_hook(|op| match op.kind {
        OpKind::Rename => Fault::Fail(ErrorKind::Other),
        _ => Fault::None,
    });
    assert!(matches!(model.step(&mut log, Step::Release(1)), Err(LogError::Io { operation: "rename", .. })));
    assert!(log.size_bytes() > SEGMENT_BYTES, "{} bytes", log.size_bytes());
    drop(log);
    disk.clear_faults();
    disk.crash();
    let (log, recovered) = open(&disk).unwrap();
    model.recovered(&recovered, "after the crash");
    assert!(log.size_bytes() <= SEGMENT_BYTES, "{} bytes", log.size_bytes());
}

#[test]
fn a_full_disk_during_creation_leaves_no_log() {
    for capacity in [0, 100, SEGMENT_BYTES, 2 * SEGMENT_BYTES - 1] {
        let disk = SimDisk::new();
        disk.set_capacity(Some(capacity));
        let (mut model, log, result) = run(&disk, &[]);
        assert!(log.is_none() && matches!(result, Err(LogError::Full { .. })), "{capacity}: {result:?}");
        assert!(!Log::exists(&folder(&disk)).unwrap());
        disk.set_capacity(None);
        let mut log = model.create(&disk).unwrap();
        model.step(&mut log, Step::Mark).unwrap();
    }
}

/// Some file systems report that they are full when a file is created, instead of when it is written.
#[test]
fn a_full_directory_rejects_entries() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    disk.set_hook(|op| match op.kind {
        OpKind::Create => Fault::Fail(ErrorKind::StorageFull),
        _ => Fault::None,
    });
    assert!(matches!(prepare(&mut log), Err(LogError::Full { .. })));
    assert!(matches!(model.clone().step(&mut log, Step::Append(20, 5_000)), Err(LogError::Full { .. })));
    model.step(&mut log, Step::Vote).unwrap();
    model.step(&mut log, Step::Sync).unwrap();
    restart(&disk, model, true, Some(1), "a full folder");
}

#[test]
fn an_oversized_payload_is_rejected_without_effect() {
    let disk = SimDisk::new();
    let (mut model, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    let rejected = model.clone().step(&mut log, Step::Append(3, 5_001));
    assert!(matches!(rejected, Err(LogError::TooLarge { bytes: 5_001, max: 5_000 })), "{rejected:?}");
    let start =
        LogStart { index: log.last_index(), membership: vec![0; 5_001].into(), ..LogStart::default() };
    assert!(matches!(log.release(&start), Err(LogError::TooLarge { .. })));
    let reset = log.append(&LogWrite { reset: Some(&start), ..LogWrite::default() });
    assert!(matches!(reset, Err(LogError::TooLarge { .. })));
    assert!(log.failure().is_none());
    model.step(&mut log, Step::Append(3, 5_000)).unwrap();
    model.step(&mut log, Step::Sync).unwrap();
    restart(&disk, model, true, Some(1), "too large");
}

/// Reopening the log with new settings fails if a segment could not hold the membership plus the largest
/// entry.
#[test]
fn a_segment_too_small_for_the_membership_is_rejected() {
    let disk = SimDisk::new();
    let (_, log, _) = run(&disk, &[]);
    let mut log = log.unwrap();
    let start = LogStart { index: log.last_index(), membership: vec![7; 600].into(), ..LogStart::default() };
    log.release(&start).unwrap();
    drop(log);
    disk.crash();
    let rejection = |segment_bytes, max_record_bytes| {
        let config = LogConfig { segment_bytes, max_record_bytes, ..config() };
        let opened = Log::open(folder(&disk), config, IDENTITY).map(|_| disk.crash());
        opened.map_or_else(|error| error.to_string(), |()| String::new())
    };
    for (segment_bytes, max_record_bytes) in [(6144, 600), (6656, 764)] {
        let rejected = rejection(segment_bytes, max_record_bytes);
        assert!(rejected.contains("too small for the membership of 600 bytes"), "{rejected}");
    }
    assert_eq!(rejection(6656, 763), "", "to the last byte");
}

#[test]
fn the_log_adds_no_file_that_would_leave_less_than_its_growth_floor() {
    for (floor_bytes, files) in [(0, 5), (SEGMENT_BYTES, 4), (5 * SEGMENT_BYTES, 3)] {
        let disk = SimDisk::new();
        let (mut model, log, _) = run(&disk, &[Step::Append(4, 200), Step::Sync]);
        let mut log = log.unwrap();
        disk.set_capacity(Some(5 * SEGMENT_BYTES));
        log.set_growth_floor(floor_bytes);

        fill(&disk, &mut model, &mut log);
        assert_eq!(disk.used_bytes() / SEGMENT_BYTES, files, "with a floor of {floor_bytes} bytes");
    }
}
