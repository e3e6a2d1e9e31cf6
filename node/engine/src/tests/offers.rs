//! A follower's decision on a snapshot offer.

use super::membership::Node;
use super::writes::commits;
use super::*;
use crate::OfferDecision::{self, Accept, Held, Reject};
use crate::log_release::retention::Retention;
use crate::snapshot_frame::Offer;

fn decision(node: &mut Node, term: Term, index: u64) -> OfferDecision {
    let meta = SnapshotMeta { index: Index(index), term: TERM, membership: Arc::new(membership()) };
    node.engine
        .handle(0, Event::SnapshotOffered { from: LEADER, term, offer: Offer { id: 1, ask: 1, meta } });

    let decision = |effect| match effect {
        Effect::ReplyOffer { decision, .. } => Some(decision),
        _ => None,
    };
    node.engine.finish().into_iter().find_map(decision).unwrap()
}

/// Returns a follower that has committed 10 entries. A damaged store has applied only 5 of them.
fn with_ten_entries(is_damaged: bool) -> Node {
    let mut node = Node::following(3);
    node.hears(2, commits((Index(1), TERM), Index(5), TERM));
    if is_damaged {
        node.give(Event::StoreDamaged { applied: Index(5) });
    }
    node.unapplied = Some(Vec::new());
    node.hears(2, commits((Index(5), TERM), Index(10), TERM));
    assert_eq!(node.engine.raft().commit_index(), Index(10));
    node
}

#[test]
fn committed_entries_need_no_snapshot_unless_it_repairs_the_store() {
    for (index, if_intact, if_damaged) in
        [(5, Held, Held), (6, Held, Accept), (10, Held, Accept), (11, Accept, Accept)]
    {
        let decisions =
            [false, true].map(|is_damaged| decision(&mut with_ten_entries(is_damaged), TERM, index));
        assert_eq!(decisions, [if_intact, if_damaged], "a snapshot at {index}");
    }
}

#[test]
fn a_store_that_is_ahead_of_the_log_replaces_a_snapshot_unless_it_is_damaged() {
    for (is_damaged, index, expected) in [(false, 20, Held), (false, 21, Accept), (true, 20, Accept)] {
        let mut node = with_ten_entries(is_damaged);
        node.engine.retention = Retention::new(Index(20));
        assert_eq!(decision(&mut node, TERM, index), expected, "at {index}, damaged: {is_damaged}");
    }
}

#[test]
fn a_deposed_leader_is_never_told_that_this_node_has_what_it_lacks() {
    let mut node = with_ten_entries(false);
    node.hears_in(TERM.next(), 3, Body::Heartbeat { commit: Index(0), context: 0 });
    assert_eq!([9, 10, 11].map(|index| decision(&mut node, TERM, index)), [Held, Held, Reject]);
}
