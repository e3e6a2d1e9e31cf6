//! The mark: the losses that it proves, and the times at which it is written.

use super::*;
use balsa_raft::{EntryId, PersistToken};

/// Delivers an append of term 2, and returns the token of its log write, which stays unfinished.
fn append_unsynced(node: &mut Node, index: u64) -> PersistToken {
    let body = append(&noop(2, index - 1), vec![noop(2, index)], 0);
    let message = PeerMessage::Raft(Message { from: LEADER, to: ME, term: Term(2), body });
    node.engine.handle(node.now_ms, Event::Message { from: LEADER, message });
    let token = |effect: Effect<Numbers>| match effect {
        Effect::Log(LogJob::Persist { token, .. }) => Some(token),
        _ => None,
    };
    node.engine.finish().into_iter().find_map(token).unwrap()
}

#[test]
fn each_fact_in_a_mark_proves_a_loss_on_its_own() {
    let mark_of = |raft: Raft, committed: &[u64]| Mark::of(&raft, history(committed), false);
    let intact = || core(2, None, &[2]);
    let voted = || core(2, Some(LEADER), &[2]);
    for (case, mark, raft, is_lost) in [
        ("unchanged", mark_of(intact(), &[2]), intact(), false),
        ("recorded loss", Mark::of(&intact(), history(&[]), true), intact(), true),
        ("earlier term", mark_of(core(3, None, &[2]), &[]), intact(), true),
        ("later term", mark_of(voted(), &[]), core(3, None, &[]), false),
        ("vote kept", mark_of(voted(), &[]), voted(), false),
        ("vote lost", mark_of(voted(), &[]), intact(), true),
        ("longer log", mark_of(intact(), &[]), core(2, None, &[2, 2]), false),
        ("shorter log", mark_of(core(2, None, &[2, 2]), &[]), intact(), true),
        ("old entries truncated", mark_of(core(3, None, &[2, 2]), &[]), core(3, None, &[2]), false),
        ("committed entry lost", mark_of(intact(), &[2]), core(3, None, &[]), true),
        ("committed entry replaced", mark_of(intact(), &[2]), core(3, None, &[3]), true),
        ("committed entry compacted", mark_of(intact(), &[2]), compacted_core(5), false),
        ("first retained entry lost", mark_of(intact(), &[2, 2]), compacted_core(2), true),
    ] {
        assert_eq!(mark.proves_loss(&raft), is_lost, "{case}");
    }
}

#[test]
fn a_changed_mark_is_written_once_a_second_or_on_request() {
    let mut node = Node::start(core(2, None, &[2]), None);
    node.hear(LEADER, report(2, 2, 2));
    node.hear(OTHER, report(2, 2, 2));
    for last in [2, 3] {
        node.step(LEADER, 2, append(&noop(2, last), vec![noop(2, last + 1)], 0));
        assert_eq!(marks(node.wait(999)).len(), 0);
        assert_eq!(marks(node.wait(1)).len(), 1);
    }

    for (last, wait_ms) in [(4, 0), (5, 1_000)] {
        node.step(LEADER, 2, append(&noop(2, last), vec![noop(2, last + 1)], 0));
        node.engine.request_mark();
        assert_eq!(marks(node.wait(wait_ms)).len(), 1);
    }
}

#[test]
fn a_restarted_node_reports_its_mark_before_it_has_written_another() {
    let raft = core(2, None, &[2, 2]);
    let mark = Mark::of(&raft, history(&[2]), false);
    let engine: Engine<Numbers> = Engine::new(config(), raft, clock(), LeaderHints::default(), Some(mark));
    assert_eq!(engine.state_report(OTHER).kept, 2);
}

/// Under load, some log write is always unfinished, so a mark that was replaced would never be written.
#[test]
fn a_mark_waits_only_for_the_log_writes_before_it() {
    let mark_of = |terms: &[u64]| Mark::of(&core(2, Some(ME), terms), history(&[]), false);
    let mut node = Node::settled();
    let first = append_unsynced(&mut node, 3);
    let second = append_unsynced(&mut node, 4);
    assert_eq!(marks(node.wait(1_000)), []);
    let third = append_unsynced(&mut node, 5);
    assert_eq!(marks(node.wait(1_000)), []);

    assert_eq!(marks(node.give(Event::Persisted(first))), []);
    assert_eq!(marks(node.give(Event::Persisted(second))), [mark_of(&[2, 2, 2])]);
    assert_eq!(marks(node.give(Event::Persisted(third))), [mark_of(&[2, 2, 2, 2])]);
}

#[test]
fn a_restarted_node_is_outdated_until_it_has_applied_what_it_may_have_committed() {
    let raft = || core(2, None, &[2, 2]);
    let mark = |committed: &[u64]| Some(Mark::of(&raft(), history(committed), false));
    for (mark, needed) in [(None, 3), (mark(&[2]), 2), (mark(&[]), 1)] {
        let mut node = Node::start(raft(), mark);
        node.apply(needed - 1);
        assert!(node.engine.status().is_store_outdated, "{needed}");
        node.apply(needed);
        assert!(!node.engine.status().is_store_outdated, "{needed}");
    }
}

#[test]
fn a_node_that_has_caught_up_is_not_outdated_by_its_uncommitted_entries() {
    let mut node = Node::start(core(2, None, &[2, 2]), None);
    node.wait(WAIT_MS);
    node.step(LEADER, 3, append(&noop(2, 2), vec![], 1));
    node.apply(1);
    assert!(!node.engine.status().is_store_outdated);
}

#[test]
fn a_node_with_lost_data_is_outdated_whatever_it_has_applied() {
    let mut node = Node::lost(core(2, None, &[2]));
    node.apply(2);
    assert!(node.engine.status().is_store_outdated);
}

#[test]
fn the_history_includes_snapshots_and_applied_entries_beyond_the_mark() {
    let committed = |node: &Node| node.engine.state_report(OTHER).history.last();
    let entry = |index| EntryId { term: Term(2), index: Index(index) };
    assert_eq!(committed(&Node::start(compacted_core(5), None)), entry(5));

    let restored = Restored {
        hard_state: HardState { term: Term(2), vote: None },
        entries: vec![Raft::bootstrap_entry(&membership()), noop(2, 2), noop(2, 3), noop(2, 4)],
        applied: Index(3),
        ..Restored::blank()
    };
    let mut node = Node::start(Raft::new(Config::with_defaults(ME, 1), restored).unwrap(), None);
    assert_eq!(committed(&node), entry(3));

    node.wait(WAIT_MS);
    node.give(Event::SnapshotInstalled { meta: snapshot(9), time_ms: 0, hints: LeaderHints::default() });
    assert_eq!(committed(&node), entry(9));
}
