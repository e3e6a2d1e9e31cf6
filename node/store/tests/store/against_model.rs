//! Compares the store with the reference model, through random histories of log entries, flushes, crashes and
//! snapshot transfers.

use std::cell::Cell;

use balsa_store::FEATURE_LEVEL;
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::common::histories::{Step, any_step, any_step_with_rules};
use crate::common::real_disk::RealDisk;
use crate::common::rig::Rig;
use crate::common::small_config;

#[test]
fn a_store_in_memory_matches_the_model() {
    check_histories(any_step(), 0, cases());
}

#[test]
fn a_store_with_prefix_rules_matches_the_model() {
    check_histories(any_step_with_rules(), FEATURE_LEVEL, cases() / 4);
}

/// Returns the number of random histories, which `BALSA_MODEL_CASES` sets.
fn cases() -> u32 {
    std::env::var("BALSA_MODEL_CASES")
        .map_or(1000, |cases| cases.parse().expect("BALSA_MODEL_CASES is a number"))
}

/// Runs random histories from a feature level, and prints how many log entries they had.
fn check_histories(step: impl Strategy<Value = Step>, level: u32, cases: u32) {
    let config = ProptestConfig { cases, failure_persistence: None, ..ProptestConfig::default() };
    let operations = Cell::new(0u64);
    let tried = TestRunner::new(config).run(&prop::collection::vec(step, 1..160), |steps| {
        balsa_store::shrink_pages([1, 2, 3, usize::MAX][steps.len() % 4]);
        let mut rig = Rig::at_level(small_config(), level);
        for step in steps {
            operations.set(operations.get() + u64::from(matches!(step, Step::Apply { .. })));
            rig.step(step);
        }
        rig.restart();
        rig.settle();
        Ok(())
    });
    println!("operations: {}", operations.get());
    if let Err(error) = tried {
        panic!("{error}");
    }
    assert!(operations.get() >= 30 * u64::from(cases), "the histories are too short");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 24, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_store_on_disk_matches_the_model(steps in prop::collection::vec(any_step(), 1..160)) {
        let mut rig = Rig::new(small_config(), RealDisk::new());
        for step in steps {
            rig.step(step);
        }
        rig.restart();
    }
}
