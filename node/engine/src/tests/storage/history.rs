//! When the leader drops history, and how much of it.

use super::*;
use crate::log_release::retention::Retention;
use balsa_store::command::Provenance;

/// With its margin of a tenth, this disk holds the keys and 4,000 bytes of history.
pub(super) const SMALL: u64 = 10_000;

/// Returns the revision of the compaction that the leader has proposed but not committed.
pub(super) fn proposed_compaction(node: &Node) -> Option<u64> {
    let raft = node.engine.raft();
    raft.entries_from(raft.commit_index().next(), usize::MAX).iter().find_map(|entry| match command::decode(
        &entry.data,
    )
    .ok()?
    .1
    .operation?
    {
        Operation::Compact(compact) => Some(compact.revision),
        _ => None,
    })
}

/// Returns a leader with 10,000 bytes of history, and one follower with a disk of the given capacity.
pub(super) fn leading_with_follower(capacity_bytes: u64) -> Node {
    let mut node = leading(with_headroom());
    stores(&mut node, KEYS, 10_000);
    reports(&mut node, 2, LARGE);
    reports(&mut node, 3, capacity_bytes);
    node
}

#[test]
fn a_write_drops_just_the_history_that_the_smallest_disk_cannot_hold() {
    let mut node = leading_with_follower(SMALL);
    measures(&mut node, LARGE);
    assert_eq!(writes(&mut node, &delete()), None);
    assert_eq!(proposed_compaction(&node), None, "nothing needs the space");

    assert_eq!(writes(&mut node, &put()), None);
    assert_eq!(proposed_compaction(&node), Some(60));
}

#[test]
fn a_disk_that_the_quorum_does_not_need_costs_history_only_after_a_minute() {
    let mut node = leading_with_follower(LARGE);
    for (seconds, compacts) in [(50, false), (12, true)] {
        (0..seconds / 2).for_each(|_| measures(&mut node, SMALL));
        writes(&mut node, &put());
        assert_eq!(proposed_compaction(&node).is_some(), compacts);
    }

    let mut node = leading_with_follower(LARGE);
    node.give(Event::Disconnected(OTHER));
    measures(&mut node, SMALL);
    writes(&mut node, &put());
    assert!(proposed_compaction(&node).is_some(), "the quorum needs this disk");
}

#[test]
fn a_node_that_starts_on_a_full_volume_reports_the_loss_only_after_a_minute() {
    for (volume_bytes, first_capacity_bytes) in [(LARGE + RESERVED, LARGE), (SMALL + RESERVED, SMALL)] {
        let mut node = Node::starting(3, with_headroom()).follows();
        let mut capacity_after = |seconds| {
            let space = Space { volume_bytes: Some(volume_bytes), ..disk(SMALL, KEYS) };
            (0..seconds).for_each(|_| node.give(Event::Space(space)));
            node.engine.space_report_of(ME).unwrap().recent_capacity_bytes
        };
        assert_eq!([1, 58, 1].map(&mut capacity_after), [first_capacity_bytes, first_capacity_bytes, SMALL]);
    }
}

#[test]
fn a_node_that_restarts_after_discarding_its_store_reports_the_loss_at_once() {
    for (store_bytes, expected_bytes) in [(0, SMALL), (KEYS, LARGE)] {
        let mut node = Node::starting(3, with_headroom()).follows();
        node.give(Event::StoreDamaged { applied: node.engine.raft().applied_index() });
        node.give(Event::Space(Space { volume_bytes: Some(LARGE + RESERVED), ..disk(SMALL, store_bytes) }));
        assert_eq!(node.engine.space_report_of(ME).unwrap().recent_capacity_bytes, expected_bytes);
    }
}

#[test]
fn a_leader_that_loses_its_space_drops_no_history_for_the_writes_that_wait() {
    let mut node = leading_with_follower(LARGE);
    (0..2).for_each(|_| node.give(Event::Space(Space { free_bytes: 0, ..disk(0, KEYS + 10_000) })));
    assert_eq!((writes(&mut node, &put()), proposed_compaction(&node)), (None, None));
}

#[test]
fn no_history_goes_for_a_member_that_is_down_or_cannot_hold_the_keys() {
    let mut too_small = leading_with_follower(KEYS);
    let mut down = leading_with_follower(SMALL);
    down.give(Event::Disconnected(OTHER));

    for node in [&mut too_small, &mut down] {
        measures(node, LARGE);
        assert_eq!((writes(node, &put()), proposed_compaction(node)), (None, None));
    }
}

#[test]
fn history_goes_for_a_member_that_waits_for_a_snapshot_even_without_writes() {
    let mut node = leading_with_follower(SMALL);
    let state = StateReport { space: Some(sizes(SMALL)), ..StateReport::default() };
    let report = SelfReport { repair_index: Some(Index(1)), ..SelfReport::default() };
    introduces(&mut node, 3, false, Some(state), report);

    measures(&mut node, LARGE);
    assert_eq!(proposed_compaction(&node), Some(60));
}

#[test]
fn a_full_store_drops_only_history_of_unknown_size() {
    for (is_complete, compaction) in [(true, None), (false, Some(100))] {
        let mut node = leading(EngineConfig { quota_bytes: KEYS, ..with_headroom() });
        let periods =
            [Period { last_revision: 100, reclaimable_bytes: 50, is_complete, ..Period::default() }].into();
        has_history(
            &mut node,
            HistorySize { revision: 100, periods, key_bytes: KEYS, ..HistorySize::default() },
        );

        assert!(full_reason(&mut node, &put()).is_some());
        assert_eq!(proposed_compaction(&node), compaction);
    }
}

#[test]
fn a_running_undo_keeps_the_history_that_it_needs() {
    let mut node = leading_with_follower(SMALL);
    let provenance = Some(Provenance { reverts: Some(21), ..Provenance::default() });

    assert_eq!(writes(&mut node, &Command { provenance, ..put() }), None);
    assert_eq!(proposed_compaction(&node), Some(20));
}

/// The target is 9,000 bytes, and a sixteenth of it may be unflushed.
#[test]
fn the_store_is_flushed_before_its_changes_outgrow_the_target_or_the_free_space() {
    for (free_bytes, limit_bytes) in [(LARGE, 562), (1_600, 200)] {
        for (unflushed_bytes, is_flushing) in
            [(limit_bytes, false), (limit_bytes + 1, false), (limit_bytes + 1, true)]
        {
            let mut node = leading_with_follower(SMALL);
            node.give(Event::Space(Space { free_bytes, ..disk(0, LARGE) }));
            node.flushes = 0;

            let history = HistorySize { unflushed_bytes, is_flushing, ..node.hints.history.clone() };
            has_history(&mut node, history);
            let is_due = unflushed_bytes > limit_bytes && !is_flushing;
            assert_eq!(node.flushes > 0, is_due, "{unflushed_bytes} of {free_bytes} bytes");
        }
    }
}

#[test]
fn a_compaction_is_flushed_if_the_files_take_more_than_half_of_the_target() {
    for (store_bytes, compacted, is_flushed) in [(4_501, 1, true), (4_500, 1, false), (4_501, 0, false)] {
        let mut node = leading_with_follower(SMALL);
        node.give(Event::Space(disk(LARGE, store_bytes)));
        node.flushes = 0;

        let history = HistorySize { compacted, ..node.hints.history.clone() };
        has_history(&mut node, history);
        assert_eq!(node.flushes > 0, is_flushed, "{store_bytes} bytes, compacted to {compacted}");
    }
}

#[test]
fn a_store_above_its_target_is_flushed_every_five_seconds_while_it_has_changes() {
    for (history_bytes, has_changes, flushes) in
        [(4_100, true, [1, 1, 2]), (4_100, false, [0; 3]), (4_000, true, [0; 3])]
    {
        let mut node = leading_with_follower(SMALL);
        stores(&mut node, KEYS, history_bytes);
        let applied = node.engine.raft().applied_index();
        node.engine.retention = Retention::new(if has_changes { applied.prev() } else { applied });
        node.flushes = 0;

        let flushes_until = |now_ms| {
            node.now_ms = now_ms;
            node.all_respond(&[2, 3]);
            measures(&mut node, LARGE);
            node.flushes
        };
        assert_eq!([100, 5_099, 5_100].map(flushes_until), flushes, "{history_bytes} bytes, {has_changes}");
    }
}

#[test]
fn an_idle_store_keeps_its_history_although_the_quorum_is_short_of_space() {
    let mut node = leading_with_follower(SMALL);
    reports(&mut node, 2, SMALL);
    measures(&mut node, LARGE);
    assert_eq!(proposed_compaction(&node), None);
}
