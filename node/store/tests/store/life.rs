//! Model-based tests of the store on the production row store, through flushes, snapshots, restores and
//! restarts.
//!
//! `tests/run store-life` runs the long form: `BALSA_LIFE_DEPTH` is the length of the exhaustive sequences,
//! and `BALSA_LIFE_CASES` the number of random ones.

use std::cell::Cell;

use balsa_store::command::{Operation, Put};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::common::histories::{Step, any_step};
use crate::common::real_disk::RealDisk;
use crate::common::rig::Rig;
use crate::common::{command, compact, delete, put, small_config, text};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Event {
    /// Applies entries and flushes them.
    Ingest,
    /// Compacts all history, and flushes until its rows are deleted.
    Compact,
    /// Receives a snapshot that stays staged until the next snapshot or restart.
    BeginSnapshot,
    AbortSnapshot,
    InstallSnapshot,
    Restore,
    Restart,
    Kill,
}

const EVENTS: [Event; 8] = [
    Event::Ingest,
    Event::Compact,
    Event::BeginSnapshot,
    Event::AbortSnapshot,
    Event::InstallSnapshot,
    Event::Restore,
    Event::Restart,
    Event::Kill,
];

fn run(rig: &mut Rig<RealDisk>, event: Event) {
    match event {
        Event::Ingest => {
            write(rig);
            flush(rig);
        }
        Event::Compact => {
            rig.apply(1, &command(compact(u64::MAX)));
            flush(rig);
            flush(rig);
        }
        Event::BeginSnapshot => rig.begin_snapshot(),
        Event::AbortSnapshot => rig.abort_snapshot(),
        Event::InstallSnapshot => rig.install_snapshot(),
        Event::Restore => rig.restore(),
        Event::Restart => rig.restart(),
        Event::Kill => rig.step(Step::Crash),
    }
}

/// Writes values that differ from all earlier ones.
fn write(rig: &mut Rig<RealDisk>) {
    let revision = rig.model.revision;
    let large = Put { key: text("b"), value: vec![revision as u8; 9000].into(), ..Put::default() };
    let toggle = if rig.model.keys.contains_key(&b"ab"[..]) { delete("ab") } else { put("ab", "back") };
    for operation in [put("a", &revision.to_string()), Operation::Put(large), toggle] {
        rig.apply(1, &command(operation));
    }
}

fn flush(rig: &mut Rig<RealDisk>) {
    for step in [Step::Publish, Step::Rotate, Step::Flush] {
        rig.step(step);
    }
}

fn setting(name: &str, default: u32) -> u32 {
    std::env::var(name).map_or(default, |text| text.parse().expect("the setting is a number"))
}

/// Only event sequences of the maximum length are run: shorter ones are their prefixes, and the store is
/// checked after every event.
#[test]
fn every_short_sequence_of_events_matches_the_model() {
    let depth = setting("BALSA_LIFE_DEPTH", 3);
    let sequences = EVENTS.len().pow(depth);
    for number in 0..sequences {
        let events: Vec<Event> =
            (0..depth).map(|at| EVENTS[number / EVENTS.len().pow(at) % EVENTS.len()]).collect();
        let sequence = || {
            let mut rig = Rig::new(small_config(), RealDisk::new());
            run(&mut rig, Event::Ingest);
            for &event in &events {
                write(&mut rig);
                run(&mut rig, event);
            }
            // Restart the store, because some damage to its files shows only at the next start.
            run(&mut rig, Event::Restart);
        };
        assert!(std::panic::catch_unwind(sequence).is_ok(), "failed in {events:?}");
    }
    println!("sequences: {sequences} of {depth} events");
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "a history has few steps")]
enum RandomStep {
    Event(Event),
    Step(Step),
}

#[test]
fn long_random_lives_match_the_model() {
    let any_life_step = prop_oneof![
        1 => prop::sample::select(&EVENTS[..]).prop_map(RandomStep::Event),
        5 => any_step().prop_map(RandomStep::Step),
    ];
    let cases = setting("BALSA_LIFE_CASES", 4);
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let (steps_run, restarts) = (Cell::new(0), Cell::new(0));
    let result = TestRunner::new(config).run(&prop::collection::vec(any_life_step, 1..1000), |steps| {
        let mut rig = Rig::new(small_config(), RealDisk::new());
        for step in steps {
            let is_restart = matches!(
                step,
                RandomStep::Event(Event::Restart | Event::Kill)
                    | RandomStep::Step(Step::Crash | Step::FlushAndCrash)
            );
            steps_run.set(steps_run.get() + 1);
            restarts.set(restarts.get() + u32::from(is_restart));
            match step {
                RandomStep::Event(event) => run(&mut rig, event),
                RandomStep::Step(step) => rig.step(step),
            }
        }
        Ok(())
    });
    println!("random steps: {}, restarts: {}", steps_run.get(), restarts.get());
    if let Err(error) = result {
        panic!("{error}");
    }
}
