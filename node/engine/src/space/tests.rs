//! The policy against a model of a store whose space returns slowly, checked for what users expect.

use super::throttle::HEAVY_WAIT_MS;
use super::undos::ABANDONED_MS;
use super::*;
use balsa_store::Period;
use proptest::prelude::*;

const PERCENT: u64 = 10_000;
const LIMIT: u64 = 100 * PERCENT;
const STEP_MS: u64 = 250;

/// A leader's store, in which every write overwrites a value of its own size.
#[derive(Default)]
struct Model {
    policy: SpacePolicy,
    hints: LeaderHints,
    now_ms: u64,
    live_bytes: u64,
    periods: Vec<Period>,
    return_ms: u64,
    garbage: Vec<Returning>,
    is_any_disk_scarce: bool,
    /// The least space that keys and history have taken right after a compaction.
    least_kept_bytes: Option<u64>,
}

impl Model {
    fn new(live_percent: u64, return_ms: u64) -> Model {
        Model { live_bytes: live_percent * PERCENT, return_ms, ..Model::default() }
    }

    fn kept_bytes(&self) -> u64 {
        self.live_bytes + self.hints.history.reclaimable_bytes(u64::MAX)
    }

    fn compacted(&self) -> u64 {
        self.hints.history.compacted
    }

    fn put(&mut self, principal: &str, bytes: u64) -> bool {
        self.write(Write { principal: principal.into(), bytes, ..Write::default() })
    }

    fn bulk(&mut self, bytes: u64, reverts: Option<u64>) -> bool {
        self.hints.held = self.hints.held.or(reverts);
        self.write(Write { principal: "bulk".into(), bytes, is_bulk: true, reverts, ..Write::default() })
    }

    fn write(&mut self, write: Write) -> bool {
        let is_admitted = self.policy.admits(self.now_ms, &write);
        if is_admitted {
            let history = &mut self.hints.history;
            history.revision += 1;
            history.written_bytes += write.bytes;
            let last_revision = history.revision;
            self.periods.push(Period { last_revision, reclaimable_bytes: write.bytes, ..Period::default() });
            history.periods = self.periods.as_slice().into();
        }
        self.compact();
        is_admitted
    }

    fn compact(&mut self) {
        self.policy.note_history(self.now_ms, &self.hints.history);
        let Some(Compaction::ForSpace(revision)) = self.compaction() else { return };
        self.policy.note_dropped(self.now_ms);

        let bytes = self.hints.history.reclaimable_bytes(revision);
        self.garbage.push(Returning { since_ms: self.now_ms, bytes });
        self.hints.history.compacted = revision;
        self.periods.retain(|period| period.last_revision > revision);
        self.policy.note_history(self.now_ms, &self.hints.history);
        self.least_kept_bytes = Some(self.kept_bytes().min(self.least_kept_bytes.unwrap_or(u64::MAX)));
    }

    fn compaction(&self) -> Option<Compaction> {
        self.policy.compaction(self.now_ms, &self.hints)
    }

    /// Calls `write` four times a second, and returns the longest time for which it kept returning `false`.
    fn run(&mut self, duration_ms: u64, mut write: impl FnMut(&mut Model) -> bool) -> u64 {
        let mut waited_ms = 0;
        let mut longest_ms = 0;
        for _ in 0..duration_ms / STEP_MS {
            waited_ms = if write(self) { 0 } else { waited_ms + STEP_MS };
            longest_ms = longest_ms.max(waited_ms);

            self.now_ms += STEP_MS;
            if self.now_ms.is_multiple_of(1_000) {
                self.garbage.retain(|garbage| self.now_ms < garbage.since_ms + self.return_ms);
                let garbage_bytes: u64 = self.garbage.iter().map(|garbage| garbage.bytes).sum();
                let measured = Measurement {
                    store_bytes: self.kept_bytes() + garbage_bytes,
                    limit_bytes: Some(LIMIT),
                    log_step_bytes: 0,
                    is_any_disk_scarce: self.is_any_disk_scarce,
                };
                self.policy.measure(self.now_ms, measured);
                self.compact();
            }
        }
        longest_ms
    }

    fn idle(&mut self, duration_ms: u64) {
        self.run(duration_ms, |_| true);
    }
}

proptest! {
    #[test]
    fn an_import_that_fits_loses_nothing_beside_light_writes(percent in 1..50u64, seconds in 1..60u64) {
        let mut model = Model::new(percent, 2_000);
        model.run(seconds * 1_000, |model| {
            model.bulk(percent * PERCENT / seconds / 4, None) && model.put("light", 10)
        });
        prop_assert_eq!(model.run(60_000, |model| model.put("light", 10)), 0);
        prop_assert_eq!(model.compacted(), 0);
    }

    #[test]
    fn single_writes_lose_nothing_below_nine_tenths(percent in 1..45u64, seconds in 1..60u64) {
        let mut model = Model::new(percent, 2_000);
        model.run(seconds * 1_000, |model| model.put("a", percent * PERCENT / seconds / 4));
        model.run(60_000, |model| model.put("light", 10));
        prop_assert_eq!(model.compacted(), 0);
    }

    #[test]
    fn moderate_overwriting_never_waits_and_keeps_what_fits(
        live_percent in 0..60u64,
        bytes in PERCENT / 10..PERCENT / 2,
        return_ms in 0..3_000u64,
    ) {
        let mut model = Model::new(live_percent, return_ms);
        prop_assert_eq!(model.run(300_000, |model| model.put("a", bytes)), 0);

        let half_a_minute_bytes = 120 * bytes;
        prop_assert!(model.least_kept_bytes.unwrap() + half_a_minute_bytes + 7 * PERCENT >= LIMIT);
    }

    #[test]
    fn nobody_starves_if_the_keys_fit(
        live_percent in 0..90u64,
        heavy_bytes in PERCENT / 2..6 * PERCENT,
        return_ms in 0..8_000u64,
        undo_ms in prop_oneof![Just(0), 0..200_000u64],
    ) {
        let mut model = Model::new(live_percent, return_ms);
        let waited_ms = model.run(200_000, |model| {
            if model.now_ms < undo_ms && model.compacted() == 0 {
                model.bulk(10, Some(1));
            }
            assert!(model.put("light", 100), "a light writer waits at {} ms", model.now_ms);
            model.put("heavy", heavy_bytes)
        });
        let for_undo_ms = if undo_ms > 0 { HEAVY_WAIT_MS } else { 0 };
        prop_assert!(waited_ms <= for_undo_ms + return_ms + URGENT_RETURN_MS + 2_000, "{waited_ms}");
    }
}

#[test]
fn an_overfull_store_drops_its_oldest_history_only_for_a_write() {
    let mut model = Model::new(60, 2_000);
    for _ in 0..42 {
        model.put("a", PERCENT);
    }
    model.idle(600_000);
    assert_eq!(model.compacted(), 0);

    assert_eq!(model.run(30_000, |model| model.put("a", 1)), 0);
    assert_eq!(model.compacted(), 9, "the excess and one step");
}

#[test]
fn a_short_burst_gets_no_reserve() {
    let mut model = Model::new(48, 2_000);
    model.run(2_000, |model| model.put("a", 6 * PERCENT));
    model.run(60_000, |model| model.put("light", 10));
    assert_eq!(model.compacted(), 0);
}

#[test]
fn writes_that_store_nothing_get_no_reserve() {
    let mut model = Model::new(47, 2_000);
    model.bulk(47 * PERCENT, None);
    let failing = Write { bytes: PERCENT, ..Write::default() };
    model.run(60_000, |model| model.policy.admits(model.now_ms, &failing) && model.put("light", 10));
    assert_eq!(model.compacted(), 0);
}

#[test]
fn fast_overwriting_stops_waiting_once_it_is_steady() {
    let mut model = Model::new(30, 500);
    model.run(10_000, |model| model.put("a", 4 * PERCENT));
    assert_eq!(model.run(60_000, |model| model.put("a", 4 * PERCENT)), 0);
}

/// Returns a store in which an undo of revision 2 has written its first batch.
fn undoing() -> Model {
    let mut model = Model::new(20, 1_000);
    model.put("a", 5 * PERCENT);
    model.bulk(20 * PERCENT, None);
    model.bulk(PERCENT, Some(2));
    model
}

#[test]
fn heavy_writers_wait_for_a_running_undo() {
    let mut model = undoing();
    let waited_ms = model.run(30_000, |model| {
        assert!(model.bulk(PERCENT / 8, Some(2)) && model.put("light", 10));
        model.put("heavy", PERCENT)
    });
    assert!(waited_ms > 20_000 && model.compacted() < 2);
    assert_eq!(Vec::from_iter(model.policy.throttled()), ["heavy"]);
}

#[test]
fn a_finished_undo_delays_nobody_and_an_abandoned_one_only_briefly() {
    let mut finished = undoing();
    finished.bulk(PERCENT, None);
    assert_eq!(finished.run(60_000, |model| model.put("heavy", PERCENT)), 0);

    let waited_ms = undoing().run(60_000, |model| model.put("heavy", PERCENT));
    assert!((1..ABANDONED_MS).contains(&waited_ms), "{waited_ms}");
}

/// Returns an encoded batch that deletes a key, as the policy sees it.
fn deleting_batch(reverts: Option<u64>) -> Write {
    let change = command::BulkChange { key: "key".into(), revision: 1, ..Default::default() };
    let batch = command::Command {
        caller: Some(command::Caller { name: "bulk".into(), ..Default::default() }),
        provenance: Some(command::Provenance { reverts, ..Default::default() }),
        ..command::Command::of(Operation::Bulk(command::Bulk { changes: vec![change], unchanged: None }))
    };
    Write::of(&command::encode(&batch)).expect("the batch may belong to an undo")
}

#[test]
fn batches_that_only_delete_continue_and_finish_an_undo() {
    let mut model = undoing();
    model.run(40_000, |model| {
        assert!(model.policy.admits(model.now_ms, &deleting_batch(Some(2))));
        model.put("heavy", PERCENT)
    });
    assert!(model.compacted() < 2);

    model.policy.admits(model.now_ms, &deleting_batch(None));
    model.idle(1_000);
    assert_eq!(model.run(30_000, |model| model.put("heavy", PERCENT / 2)), 0);
}

#[test]
fn a_writer_waits_for_a_slow_undo_only_once() {
    let mut model = Model::new(70, 1_000);
    let mut waited_ms = 0;
    model.run(200_000, |model| {
        if model.compacted() == 0 {
            model.bulk(1, Some(1));
        }
        waited_ms += if model.put("heavy", PERCENT / 4) { 0 } else { STEP_MS };
        true
    });
    assert!((HEAVY_WAIT_MS..HEAVY_WAIT_MS + 5_000).contains(&waited_ms), "{waited_ms}");
}

#[test]
fn an_inherited_hold_delays_nobody_while_there_is_room() {
    let mut model = Model::new(65, 1_000);
    model.put("a", 5 * PERCENT);
    model.policy.start_leading(0, Some(1));
    assert_eq!(model.run(14_000, |model| model.put("heavy", PERCENT / 4)), 0);
}

#[test]
fn a_bulk_write_makes_room_for_the_next_step_of_the_log() {
    for (log_step_bytes, compacts) in [(0, false), (20 * PERCENT, true)] {
        let mut model = Model::new(40, 0);
        model.put("a", 45 * PERCENT);
        model.idle(120_000);

        let store_bytes = model.kept_bytes();
        let measured =
            Measurement { store_bytes, limit_bytes: Some(LIMIT), log_step_bytes, ..Default::default() };
        model.policy.measure(model.now_ms, measured);
        model.bulk(PERCENT, None);
        assert_eq!(model.compacted() > 0, compacts);
    }
}

#[test]
fn a_new_leader_spares_the_undo_of_its_predecessor() {
    let mut model = undoing();
    model.policy = SpacePolicy::default();
    model.policy.start_leading(0, model.hints.held);
    model.put("heavy", LIMIT);
    model.run(10_000, |model| model.put("light", 10));
    assert_eq!(model.compacted(), 1);
}

#[test]
fn an_undo_loses_its_history_before_light_writers_wait() {
    let mut model = undoing();
    let waited_ms = model.run(50_000, |model| {
        model.bulk(1, Some(2));
        (0..10).all(|team| model.put(&team.to_string(), PERCENT / 20))
    });
    assert!(waited_ms == 0 && model.compacted() >= 2, "{waited_ms}");
}

#[test]
fn the_trim_of_a_kept_prefix_waits_for_a_hold_only_while_there_is_room() {
    for (live_percent, held, is_trimmed) in [(10, 4, true), (10, 3, false), (100, 3, true)] {
        let mut model = Model::new(live_percent, 0);
        let trim = CompactKept { id: 1, revision: 3 };
        model.hints = LeaderHints { trim: Some(trim), held: Some(held), ..LeaderHints::default() };
        model.idle(1_000);
        assert_eq!(model.compaction(), is_trimmed.then_some(Compaction::OverBudget(trim)));
    }
}

#[test]
fn a_scarce_disk_ends_the_minimum_age_at_the_next_write() {
    for is_any_disk_scarce in [false, true] {
        let mut model = Model { is_any_disk_scarce, ..Model::default() };
        model.hints.extra_history = Some(5);
        model.idle(1_000);
        assert_eq!(model.compaction(), None);

        model.put("a", 1);
        assert_eq!(model.compaction(), is_any_disk_scarce.then_some(Compaction::Expired(5)));
    }
}

#[test]
fn a_negligible_history_is_not_dropped_for_a_reserve() {
    let mut model = Model::new(97, 0);
    model.run(10_000, |model| model.put("a", PERCENT / 16));
    assert_eq!(model.compacted(), 0);
}

#[test]
fn only_a_store_near_its_limit_is_flushed() {
    for (live_percent, flushes) in [(90, 0), (100, 2)] {
        let mut model = Model::new(live_percent, 0);
        model.hints.history.unflushed_bytes = 1;
        let mut flushed = 0;
        model.run(10_000, |model| {
            flushed += u32::from(model.policy.take_flush());
            true
        });
        assert_eq!(flushed, flushes);
    }
}
