//! When a member deletes its outdated store, and which shortfall it reports otherwise.

use super::*;
use crate::evidence::CommitHistory;
use crate::snapshot_frame::Offer;
use crate::status::Shortfall;

/// This capacity holds one store, but not two.
const FOR_ONE: u64 = KEYS * 3 / 2;
pub(super) const AHEAD: u64 = 20;

/// Returns a follower with an outdated store, whose leader is ahead of it.
pub(super) fn returning(capacity_bytes: u64) -> Node {
    let mut node = Node::starting(3, with_headroom()).follows();
    node.hears(2, Body::Heartbeat { commit: Index(1), context: 0 });
    node.give(Event::Connected(OTHER));
    stores(&mut node, KEYS, 0);
    measures(&mut node, capacity_bytes);

    has_committed(&mut node, 2, AHEAD, SelfReport::default());
    node
}

pub(super) fn has_committed(node: &mut Node, id: u64, last_index: u64, report: SelfReport) {
    let mut history = CommitHistory::default();
    for index in 1..=last_index {
        history.add_entry(&Entry {
            index: Index(index),
            term: TERM,
            kind: EntryKind::Noop,
            data: Bytes::new(),
        });
    }

    let space = Some(sizes(LARGE));
    let state =
        StateReport { term: TERM.0, last_term: TERM.0, last_index, history, space, ..Default::default() };
    introduces(node, id, false, Some(state), report);
}

pub(super) fn is_offered_a_snapshot(node: &mut Node) {
    let meta = SnapshotMeta { index: Index(AHEAD), term: TERM, membership: Arc::new(membership()) };
    node.give(Event::SnapshotOffered { from: LEADER, term: TERM, offer: Offer { id: 1, ask: 1, meta } });
}

fn shortfall(node: &Node) -> Option<Shortfall> {
    node.engine.status().members[0].space.unwrap().shortfall
}

#[test]
fn the_store_is_deleted_only_for_a_snapshot_that_does_not_fit_beside_it() {
    for (capacity_bytes, is_deleted) in [(2 * KEYS, false), (2 * KEYS - 1, true)] {
        let mut node = returning(capacity_bytes);
        has_committed(&mut node, 3, AHEAD, SelfReport::default());
        measures(&mut node, capacity_bytes);
        assert!(!node.has_discarded_store, "no snapshot was offered");

        is_offered_a_snapshot(&mut node);
        assert_eq!((node.has_discarded_store, shortfall(&node)), (is_deleted, None));
    }
}

#[test]
fn the_store_stays_until_a_quorum_of_the_others_has_newer_intact_copies() {
    let damaged = || SelfReport { repair_index: Some(Index(AHEAD)), ..SelfReport::default() };
    for third in [None, Some((1, SelfReport::default())), Some((AHEAD, damaged()))] {
        let mut node = returning(FOR_ONE);
        if let Some((last_index, report)) = third.clone() {
            has_committed(&mut node, 3, last_index, report);
        }

        is_offered_a_snapshot(&mut node);
        assert!(!node.has_discarded_store, "{third:?}");
        let missing_bytes = 2 * KEYS + 100 - FOR_ONE;
        assert_eq!(shortfall(&node), Some(Shortfall { missing_bytes, is_too_small: false }));

        has_committed(&mut node, 3, AHEAD, SelfReport::default());
        measures(&mut node, FOR_ONE);
        assert!(node.has_discarded_store, "{third:?}");
    }
}

#[test]
fn a_volume_that_cannot_hold_the_keys_keeps_its_store_and_names_the_missing_space() {
    let mut node = returning(KEYS - 500);
    has_committed(&mut node, 3, AHEAD, SelfReport::default());
    is_offered_a_snapshot(&mut node);

    assert!(!node.has_discarded_store);
    assert_eq!(shortfall(&node), Some(Shortfall { missing_bytes: 500 + KEYS / 4 + 100, is_too_small: true }));
}
