//! Divergence: the treatment of a peer that differs, and the majority that makes a node leave.

use super::*;
use crate::OfferDecision;
use crate::snapshot_frame::Offer;

const REPLY: [Body; 1] = [Body::HeartbeatReply { context: 0 }];

/// Returns a report whose history has entries of these terms from index 2 on.
fn with_history(terms: &[u64]) -> StateReport {
    StateReport { history: history(terms), ..report(2, 2, 3) }
}

fn with_digests(samples: &[(u64, u128)]) -> StateReport {
    let mut digests = Digests::default();
    for (index, digest) in samples {
        digests.add(Index(*index), *digest);
    }
    StateReport { digests, ..report(2, 2, 3) }
}

fn own_digests() -> Event<Numbers> {
    Event::Digests(with_digests(&[(8, 1), (12, 2), (13, 3)]).digests)
}

fn accepts_snapshot(node: &mut Node) -> bool {
    let offer = Offer { id: 1, ask: 1, meta: snapshot(20) };
    let effects = node.give(Event::SnapshotOffered { from: LEADER, term: Term(3), offer });
    effects.iter().any(|effect| matches!(effect, Effect::ReplyOffer { decision: OfferDecision::Accept, .. }))
}

fn has_diverged(node: &Node) -> bool {
    node.notices().contains(&NoticeKind::Diverged)
}

#[test]
fn a_forked_peer_is_ignored_until_a_report_shows_that_it_agrees() {
    let mut node = Node::committed();
    node.hear(LEADER, with_history(&[2, 3]));
    assert_eq!(node.engine.status().notices, [(0, notice(NoticeKind::Contradiction, "slot 1"))]);
    assert_eq!(node.step(LEADER, 3, heartbeat_at(0)), []);
    assert!(!accepts_snapshot(&mut node));

    node.hear(LEADER, with_history(&[2, 2]));
    assert_eq!(node.notices(), []);
    assert_eq!(node.step(LEADER, 3, heartbeat_at(0)), REPLY);
    assert!(accepts_snapshot(&mut node));
}

#[test]
fn a_peer_with_another_digest_replicates_entries_but_no_snapshot() {
    let mut node = Node::committed();
    node.give(own_digests());
    node.hear(LEADER, with_digests(&[(12, 7)]));
    assert_eq!(node.step(LEADER, 3, heartbeat_at(0)), REPLY);
    assert!(!accepts_snapshot(&mut node));
}

#[test]
fn a_contradiction_in_a_raft_message_lasts_for_its_term() {
    let mut node = Node::committed();
    node.step(LEADER, 3, append(&noop(2, 2), vec![noop(3, 3)], 3));
    assert_eq!(node.step(LEADER, 3, heartbeat_at(0)), []);
    assert_eq!(node.step(LEADER, 4, heartbeat_at(0)), REPLY);
    node.wait(1_000);
    assert_eq!(node.notices(), []);
}

#[test]
fn only_an_equal_digest_that_is_no_older_clears_a_difference() {
    for (sample, is_cleared) in [((8, 1), false), ((10, 1), false), ((12, 2), true), ((13, 3), true)] {
        let mut node = Node::committed();
        node.give(own_digests());
        node.hear(LEADER, with_digests(&[(8, 1), (12, 7)]));
        assert_eq!(node.notices(), [NoticeKind::Contradiction]);
        node.hear(LEADER, with_digests(&[sample]));
        assert_eq!(node.notices().is_empty(), is_cleared, "{sample:?}");
    }
}

#[test]
fn an_earlier_report_is_compared_again_every_second() {
    let mut node = Node::committed();
    node.hear(LEADER, with_digests(&[(12, 7)]));
    node.give(own_digests());
    assert_eq!(node.notices(), []);
    node.wait(1_000);
    assert_eq!(node.notices(), [NoticeKind::Contradiction]);
}

#[test]
fn only_a_majority_of_all_voters_with_one_other_history_stops_a_node() {
    /// The voters that the peers report, each peer's ID and history, and whether the node must leave.
    type Row = (&'static [u64], &'static [(u64, &'static [u64])], bool);
    let table: [Row; 9] = [
        (&[1, 2, 3], &[(2, &[2, 3]), (3, &[2, 3])], true),
        (&[1, 2, 3], &[(2, &[2, 3]), (3, &[2, 3, 3])], true),
        (&[1, 2, 3], &[(2, &[2, 3]), (3, &[2, 4])], false),
        (&[1, 2, 3], &[(2, &[2, 3]), (3, &[2])], false),
        (&[1, 2, 3], &[(2, &[2, 3]), (9, &[2, 3])], false),
        (&[2], &[(2, &[2, 3])], false),
        (&[1, 2, 3, 4, 5], &[(2, &[2, 3]), (3, &[2, 3])], false),
        (&[1, 2, 3, 4, 5], &[(2, &[2, 3]), (3, &[2, 3, 4]), (4, &[2, 3, 4])], true),
        // Two peers agree with the first one, but not with each other.
        (&[1, 2, 3, 4, 5], &[(2, &[2, 3]), (3, &[2, 3, 4]), (4, &[2, 3, 5])], false),
    ];
    for (voters, peers, must_leave) in table {
        let mut node = Node::committed();
        for (id, terms) in peers {
            node.hear(NodeId(*id), StateReport { voters: voters.to_vec(), ..with_history(terms) });
        }
        assert_eq!(has_diverged(&node), must_leave, "{voters:?}, {peers:?}");
    }
}

#[test]
fn an_old_report_does_not_count_towards_a_majority() {
    for (age_ms, must_leave) in [(9_999, true), (10_000, false)] {
        for state in [with_history(&[2, 3]), with_digests(&[(12, 7)])] {
            let mut node = Node::committed();
            node.give(own_digests());
            node.hear(LEADER, state.clone());
            node.wait(age_ms);
            node.hear(OTHER, state);
            assert_eq!(has_diverged(&node), must_leave, "{age_ms} ms");
        }
    }
}

#[test]
fn a_diverged_node_leaves_once_and_no_longer_votes() {
    let mut node = Node::committed();
    node.give(own_digests());
    for (peer, leaves) in [(LEADER, false), (OTHER, true), (OTHER, false)] {
        let effects = node.hear(peer, with_digests(&[(12, 7)]));
        assert_eq!(effects.iter().any(|effect| matches!(effect, Effect::Diverged)), leaves);
    }
    assert!(!node.grants(9, 9, 9));
}

#[test]
fn a_diverged_node_no_longer_waits_to_heal() {
    let raft = core(2, None, &[2, 2]);
    let mark = Mark::of(&raft, history(&[2, 2]), true);
    let mut node = Node::start(raft, Some(mark));
    node.hear(LEADER, with_history(&[2, 3]));
    node.hear(OTHER, with_history(&[2, 3]));
    node.wait(1);
    assert_eq!(node.notices(), [NoticeKind::Contradiction, NoticeKind::Diverged]);
}
