//! Crash consistency tests: injects a power loss or a process crash at every disk operation. Acknowledged
//! data must survive, and the recovered log must equal one of its earlier states (hazards 2, 23, 24, 41, 42).

use crate::support::{
    IDENTITY, Model, Step, View, config, folder, open, path, print_cases, run, script, thoroughness,
};
use balsa_log::files::BLOCK_BYTES;
use balsa_log::{Log, LogConfig, SimDisk};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};

/// Runs the workload until the process stops at the `nth` disk operation. Returns `None` if the workload has
/// fewer operations.
fn run_until(nth: u64) -> Option<(SimDisk, Model, bool)> {
    let disk = SimDisk::new();
    disk.halt_at(nth);
    let (model, log, result) = run(&disk, &script());
    result.is_err().then_some((disk, model, log.is_some()))
}

/// Reopens the log, or creates it if creation was interrupted, and performs a few more writes.
fn recover(disk: &SimDisk, mut model: Model, created: bool, context: &str) {
    if !created && !Log::exists(&folder(disk)).unwrap() {
        model.create(disk).unwrap_or_else(|error| panic!("{context}: create again: {error}"));
        return;
    }
    let (mut log, recovered) = open(disk).unwrap_or_else(|error| panic!("{context}: {error}"));
    model.recovered(&recovered, context);
    // Everything that `Log::open` returned must survive an immediate power loss.
    let dark = disk.fork();
    dark.power_loss(&mut || 0);
    let (_, again) = open(&dark).unwrap_or_else(|error| panic!("{context}, in the dark: {error}"));
    assert_eq!(View::of(&again), View::of(&recovered), "{context}, in the dark");
    for step in [Step::Append(3, 400), Step::Sync, Step::Overwrite(2), Step::Append(1, 60)] {
        model.step(&mut log, step).unwrap_or_else(|error| panic!("{context}: {step:?}: {error}"));
    }
    drop(log);
    disk.power_loss(&mut || 0);
    let (_, recovered) = open(disk).unwrap_or_else(|error| panic!("{context}, again: {error}"));
    model.recovered(&recovered, context);
}

#[test]
fn power_loss_at_every_call() {
    let mut calls = 0;
    let seeds = thoroughness("BALSA_TORTURE_SEEDS", 24);
    while let Some((base, model, created)) = run_until(calls + 1) {
        calls += 1;
        for seed in 0..seeds {
            let disk = base.fork();
            let mut random = SplitMix64::seed_from_u64(seed * 7919 + calls);
            match seed {
                0 => disk.power_loss(&mut || 0),
                1 => disk.power_loss(&mut || u64::MAX),
                _ => disk.power_loss(&mut || random.next_u64()),
            }
            recover(&disk, model.clone(), created, &format!("call {calls}, seed {seed}"));
        }
    }
    print_cases("power lost at each call, other sectors lost each time", calls * seeds);
    assert!(calls > 100, "{calls} calls");
}

#[test]
fn the_process_dies_at_every_call() {
    let mut calls = 0;
    while let Some((disk, model, created)) = run_until(calls + 1) {
        calls += 1;
        disk.crash();
        recover(&disk, model, created, &format!("call {calls}"));
    }
    print_cases("the process dies at each call", calls);
    assert!(calls > 100, "{calls} calls");
}

#[test]
fn power_loss_at_every_call_of_a_recovery() {
    let mut calls = 0;
    let mut recoveries = 0;
    while let Some((base, model, created)) = run_until(calls + 1) {
        calls += 1;
        if !created {
            continue;
        }
        let mut random = SplitMix64::seed_from_u64(calls);
        base.power_loss(&mut || random.next_u64());
        for nth in 1.. {
            let disk = base.fork();
            disk.halt_at(nth);
            if open(&disk).is_ok() {
                break;
            }
            recoveries += 1;
            disk.power_loss(&mut || random.next_u64());
            recover(&disk, model.clone(), created, &format!("call {calls}, then call {nth} of the recovery"));
        }
    }
    print_cases("power lost at each call of a recovery", recoveries);
    assert!(recoveries > 1000, "{recoveries} recoveries");
}

/// The log is reopened with a longer, shorter or unchanged segment length, and spare segments of the old and
/// new lengths exist. Only spares of the configured length may be recycled, because recovery treats a segment
/// whose length differs from its header as corrupt.
#[test]
fn the_process_dies_at_every_call_after_segments_became_longer_or_shorter() {
    use Step::*;
    let lengths = [5, 9, 17].map(|blocks| blocks * BLOCK_BYTES);
    let steps = [
        Append(9, 4_000),
        Sync,
        Release(2),
        Prepare,
        Append(20, 4_000),
        Sync,
        Release(1),
        Append(9, 4_000),
        Mark,
    ];
    // Reopens the log with segments of `length` bytes and runs the workload. Fails if any disk operation
    // fails.
    let go_on = |disk: &SimDisk, length: usize, model: &mut Model, context: &str| {
        let config = LogConfig { segment_bytes: length as u64, recycle_segments: 2, ..config() };
        let opened = Log::open(folder(disk), config, IDENTITY);
        let Ok((mut log, recovered)) = opened else { return Err(opened.err().unwrap().to_string()) };
        model.recovered(&recovered, context);
        steps.iter().try_for_each(|step| model.step(&mut log, *step)).map_err(|error| error.to_string())
    };
    let mut cases = 0;
    for (before, after) in lengths.into_iter().flat_map(|before| lengths.map(|after| (before, after))) {
        let context = format!("from {before} to {after}");
        let (base, mut model) = (SimDisk::new(), Model::new());
        drop(model.create(&base).unwrap());
        base.crash();
        go_on(&base, before, &mut model, &context).unwrap();
        base.crash();
        for (length, name) in lengths.into_iter().zip(["fa", "fb", "fc"]) {
            base.edit(&path(&format!("00000000000000{name}.spare")), &vec![0x42; length]);
        }
        for nth in 1.. {
            let (disk, mut model, context) = (base.fork(), model.clone(), format!("{context}, call {nth}"));
            disk.halt_at(nth);
            let ended = go_on(&disk, after, &mut model, &context);
            let mut random = SplitMix64::seed_from_u64(nth);
            disk.power_loss(&mut || random.next_u64());
            disk.clear_faults();
            for _ in 0..2 {
                go_on(&disk, after, &mut model, &context)
                    .unwrap_or_else(|error| panic!("{context}: {error}"));
                disk.crash();
            }
            cases += 1;
            if ended.is_ok() {
                break;
            }
        }
    }
    print_cases("segments of another length, and the process dies at each call", cases);
    assert!(cases > 500, "{cases} cases");
}
