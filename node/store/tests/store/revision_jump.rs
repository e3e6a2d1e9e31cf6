//! Tests of the revision jump: a state that continues as a new cluster loses nothing, and all its new
//! revisions and indexes are higher.

use balsa_random::Random;
use balsa_store::command::{CommandResult, OpenSession, Operation, encode, stamp};
use balsa_store::{MemoryRows, Position, REVISION_JUMP_MIN, RevisionJump, Store};
use bytes::Bytes;
use std::sync::Arc;

use crate::common::{clear, command, put, small_config, text, with_key, with_session};

fn entry(command: &balsa_store::command::Command, time_ms: u64) -> Bytes {
    stamp(encode(command), time_ms)
}

#[test]
fn a_revision_jump_keeps_keys_replies_and_sessions_and_advances_all_numbers() {
    let row_store = MemoryRows::new();
    let mut store = Store::open(Arc::new(row_store.clone()), small_config()).unwrap();
    let commands = [
        command(put("gone", "0")),
        command(clear()),
        command(put("a", "1")),
        with_key("k", "f", put("b", "2")),
        command(Operation::OpenSession(OpenSession {})),
        with_session(5, 1, 1, put("c", "3")),
    ];
    for (at, command) in commands.iter().enumerate() {
        store.apply(at as u64 + 1, &entry(command, 10)).unwrap();
    }
    let before = store.position();
    let to = store.revision_jump(IN_2026_MS).unwrap();
    assert!(to.revision >= before.revision + REVISION_JUMP_MIN);
    store.jump_to(to).unwrap();
    drop(store);
    row_store.crash();

    let mut store = Store::open(Arc::new(row_store), small_config()).unwrap();
    let position = store.position();
    assert_eq!((position.revision, position.compacted), (to.revision, to.revision));
    assert_eq!((position.applied_index, position.time_ms), (to.applied_index, before.time_ms));
    let view = store.reader().view();
    for (key, value) in [("a", Some("1")), ("b", Some("2")), ("c", Some("3")), ("gone", None)] {
        let found = view.get(key.as_bytes()).unwrap();
        assert_eq!(found.map(|found| found.value), value.map(text), "{key}");
    }
    // Retries of earlier requests get their recorded replies, and are not applied again.
    let next = to.applied_index;
    for (at, command) in [&commands[3], &commands[5]].into_iter().enumerate() {
        let reply = store.apply(next + 1 + at as u64, &entry(command, 20)).unwrap();
        assert!(reply.replayed, "{reply:?}");
    }
    let reply = store.apply(next + 3, &entry(&command(put("a", "4")), 30)).unwrap();
    let Some(CommandResult::Put(done)) = reply.result else { panic!("{reply:?}") };
    assert_eq!(done.revision, to.revision + 1);
    // Garbage collection still removes old rows after the state has become a new cluster.
    store.flush().unwrap();
    store.apply(next + 4, &entry(&command(put("d", "5")), 40)).unwrap();
    store.flush().unwrap();
    assert_eq!(store.stats().live_keys, 4);
}

const IN_2026_MS: u64 = 1_780_000_000_000;

/// Restores random backups of random earlier clusters, each of which writes up to 100,000 times a second.
#[test]
fn every_cluster_starts_above_all_numbers_of_all_earlier_ones() {
    for seed in 0..200 {
        let mut random = Random::new(seed);
        // An ordinary backup, and one of a cluster that version 0.3 has restored five times in a row.
        let mut backups = vec![7, (IN_2026_MS - 1_735_689_600_000) * 1_000 + 4 * REVISION_JUMP_MIN];
        let (mut now_ms, mut highest) = (IN_2026_MS, backups[1]);
        for _ in 0..50 {
            let number = *random.pick(&backups);
            let start = RevisionJump::of(number, number, now_ms).unwrap();
            assert!(start.revision > highest && start.applied_index > highest, "seed {seed}");
            assert!(
                RevisionJump::generation(start.applied_index) > RevisionJump::generation(highest),
                "seed {seed}"
            );
            let lifetime_ms = *random.pick(&[1, 2_000, 3_600_000, 2_000_000_000]);
            highest = start.revision + random.below(100 * lifetime_ms);
            backups.push(random.between(start.revision, highest));
            now_ms += lifetime_ms;
        }
    }
}

#[test]
fn a_state_that_is_ahead_of_the_clock_still_jumps_and_gets_a_warning() {
    let ahead = RevisionJump::of(7, 6, IN_2026_MS + 86_400_000).unwrap();
    let state =
        Position { applied_index: ahead.applied_index, revision: ahead.revision, ..Position::default() };
    let after = |now_ms| RevisionJump::of(state.applied_index, state.revision, now_ms).unwrap().revision;
    for now_ms in [0, IN_2026_MS, u64::MAX] {
        assert!(after(now_ms) >= state.revision + REVISION_JUMP_MIN, "{now_ms}");
        assert!(RevisionJump::is_clock_suspect(&state, now_ms), "{now_ms}");
    }
    assert!(after(IN_2026_MS + 60_000) > after(IN_2026_MS) + 60 * 100_000);
    assert!(!RevisionJump::is_clock_suspect(&state, IN_2026_MS + 86_400_001));
}

#[test]
fn numbers_stay_exact_in_json() {
    let mut store = Store::open(Arc::new(MemoryRows::new()), small_config()).unwrap();
    store.apply(1, &entry(&command(put("a", "1")), 10)).unwrap();
    let mut jumps = 0;
    while let Some(to) = store.revision_jump(0) {
        store.jump_to(to).unwrap();
        jumps += 1;
        assert!(to.revision < 1 << 53 && to.applied_index < 1 << 53);
    }
    assert_eq!(jumps, 8_908);
}
