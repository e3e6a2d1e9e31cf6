//! Tables of StatefulSets, and which member leaves.

use super::*;
use balsa_engine::status::Role;
use balsa_raft::Index;
use proptest::prelude::*;

fn set(replicas: u32) -> StatefulSet {
    StatefulSet { replicas, ..StatefulSet::default() }
}

/// Parses a member: `2` (voter at slot 2), `2?` (voter that does not answer), `2l` (learner), `2@80` (has the log up to
/// index 80). Its ID is its slot + 1. A second member at a slot is `2'`, with an ID that is 10 higher.
fn member(text: &str) -> MemberStatus {
    let slot: u32 = text[..1].parse().unwrap();
    let matched = text.split_once('@').map_or(100, |(_, index)| index.parse().unwrap());
    MemberStatus {
        id: NodeId(u64::from(slot) + if text.contains('\'') { 11 } else { 1 }),
        slot,
        peer_address: String::new(),
        client_address: String::new(),
        voter: !text.contains('l'),
        promote: true,
        match_index: Some(Index(matched)),
        active: Some(!text.contains('?')),
        version: None,
        feature_level: Some(2),
        impairment: None,
        is_low_on_disk: false,
        heard_ms_ago: None,
        free_bytes: None,
    }
}

/// The view of the leader at slot `leader`.
fn status(members: &str, leader: u32) -> Status {
    Status {
        node: Some(NodeId(u64::from(leader) + 1)),
        slot: leader,
        role: Role::Leader,
        commit_index: Index(100),
        members: members.split_whitespace().map(member).collect(),
        ..Status::default()
    }
}

fn remove(slot: u32) -> Decision {
    Decision::Remove { id: NodeId(u64::from(slot) + 1), slot }
}

fn hand_over(slot: u32) -> Decision {
    Decision::HandOver { to: NodeId(u64::from(slot) + 1), slot }
}

#[test]
fn which_member_leaves_next() {
    let nobody = Decision::Nobody;
    // members, leader's slot, replicas, what follows
    let table = [
        ("0 1 2", 0, 3, nobody(Reason::AllWanted)),
        ("0 1 2", 0, 5, nobody(Reason::AllWanted)),
        ("0 1 2 3 4", 0, 3, remove(4)),
        ("0 1 2 3", 0, 3, remove(3)),
        ("0 1 2 3 4", 2, 1, hand_over(0)),
        ("0 1 2 3 4", 0, 1, remove(4)),
        // A leader that has to leave hands over to the member that stays and has the most complete log.
        ("0@90 1@95 2 3 4", 4, 3, hand_over(2)),
        ("0 1@95 2@95 3 4", 4, 3, hand_over(0)),
        ("0? 1? 2l 3 4", 4, 3, nobody(Reason::NobodyTakesOver)),
        ("0? 1 2 3 4", 3, 2, hand_over(1)),
        // Learners leave first, then voters that do not answer.
        ("0 1 2 3l 4", 0, 3, remove(3)),
        ("0 1 2 3? 4", 0, 3, remove(3)),
        ("0 1 2 3?l 4l", 0, 3, remove(3)),
        // Slot 0 lost its volume and has only a learner, which must become a voter before the others leave.
        ("0l 1 2", 1, 1, nobody(Reason::NoVoterStays)),
        ("0? 0'l 1 2", 1, 1, nobody(Reason::NobodyTakesOver)),
        // The only member is not wanted, but no other could continue.
        ("3", 3, 3, nobody(Reason::NoVoterStays)),
        ("0", 0, 1, nobody(Reason::AllWanted)),
        ("", 0, 1, nobody(Reason::AllWanted)),
    ];
    for (members, leader, replicas, expected) in table {
        let decision = decide(&Seen::Found(set(replicas)), FORGET_TIME, &status(members, leader));
        assert_eq!(decision, expected, "{members}, led by {leader}, {replicas} wanted");
    }
}

#[test]
fn an_unclear_answer_removes_no_member() {
    let deleted = StatefulSet { being_deleted: true, ..set(1) };
    let table = [
        (Seen::Missing, Unsaid::Missing),
        (Seen::Unanswered("timeout".into()), Unsaid::Unanswered("timeout".into())),
        (Seen::Found(deleted.clone()), Unsaid::BeingDeleted),
        (Seen::Found(StatefulSet { replicas: 0, ..deleted }), Unsaid::BeingDeleted),
        (Seen::Found(set(0)), Unsaid::NoReplicas),
    ];
    for (seen, unsaid) in table {
        assert_eq!(seen.wants(0), Err(unsaid.clone()), "{seen:?}");
        let decision = decide(&seen, FORGET_TIME, &status("0 1 2 3 4", 0));
        assert_eq!(decision, Decision::Nobody(Reason::Unsaid(unsaid)), "{seen:?}");
    }
}

#[test]
fn a_size_counts_only_once_it_has_stayed() {
    let seen = Seen::Found(set(1));
    let soon = FORGET_TIME - Duration::from_millis(1);
    assert_eq!(decide(&seen, soon, &status("0 1 2", 0)), Decision::Nobody(Reason::JustChanged));
    assert_eq!(decide(&seen, FORGET_TIME, &status("0 1 2", 0)), remove(2));
    assert_eq!(decide(&seen, soon, &status("0 1 2", 2)), hand_over(0), "nobody is removed by that");
}

#[test]
fn ordinals_may_begin_above_zero() {
    let seen = Seen::Found(StatefulSet { first_ordinal: 2, ..set(3) });
    for (slot, wanted) in [(0, false), (1, false), (2, true), (4, true), (5, false)] {
        assert_eq!(seen.wants(slot), Ok(wanted), "{slot}");
    }
    assert_eq!(decide(&seen, FORGET_TIME, &status("1 2 3 4", 2)), remove(1));
}

proptest! {
    #[test]
    fn only_unwanted_members_leave_and_only_wanted_ones_take_over(
        members in proptest::collection::vec((0u32..7, any::<bool>(), any::<bool>()), 0..7),
        leader in 0u32..7, replicas in 0u32..8, first_ordinal in 0u32..3,
    ) {
        let texts: Vec<String> = members.iter()
            .map(|(slot, silent, learner)| {
                format!("{slot}{}{}", if *silent { "?" } else { "" }, if *learner { "l" } else { "" })
            })
            .collect();
        let status = status(&texts.join(" "), leader);
        let seen = Seen::Found(StatefulSet { first_ordinal, ..set(replicas) });
        match decide(&seen, FORGET_TIME, &status) {
            Decision::Remove { id, slot } => {
                prop_assert_eq!(seen.wants(slot), Ok(false));
                prop_assert_ne!(status.node, Some(id));
                prop_assert!(status.members.iter().any(|m| m.voter && seen.wants(m.slot) == Ok(true)));
            }
            Decision::HandOver { slot, .. } => {
                prop_assert_eq!(seen.wants(slot), Ok(true));
                prop_assert_eq!(seen.wants(leader), Ok(false));
            }
            Decision::Nobody(_) => {}
        }
    }
}
