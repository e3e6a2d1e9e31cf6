//! Table-driven and property tests for the choice of the member to remove after a scale-in.

use super::*;
use balsa_engine::status::Role;
use balsa_raft::Index;
use proptest::prelude::*;

fn set(replicas: u32) -> StatefulSet {
    StatefulSet { replicas, ..StatefulSet::default() }
}

/// Parses a member: `2` (voter at slot 2), `2?` (voter that does not answer), `2l` (learner), `2@80` (has the
/// log up to index 80). Its ID is its slot + 1. A second member at a slot is `2'`, with an ID that is 10
/// higher.
fn member(text: &str) -> MemberStatus {
    let slot: u32 = text[..1].parse().unwrap();
    let matched = text.split_once('@').map_or(100, |(_, index)| index.parse().unwrap());
    MemberStatus {
        id: NodeId(u64::from(slot) + if text.contains('\'') { 11 } else { 1 }),
        slot,
        peer_address: String::new(),
        client_address: String::new(),
        etcd_address: Default::default(),
        voter: !text.contains('l'),
        promote: true,
        match_index: Some(Index(matched)),
        active: Some(!text.contains('?')),
        version: None,
        feature_level: Some(2),
        impairment: None,
        is_damaged: false,
        is_low_on_disk: false,
        space: None,
        heard_ms_ago: None,
        free_bytes: None,
    }
}

/// Builds the status of a leader in slot `leader`, from a space-separated list of members.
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
    let nobody = Decision::NoChange;
    // Columns: members, leader's slot, replicas, expected decision.
    let table = [
        ("0 1 2", 0, 3, nobody(NoChangeReason::AllWanted)),
        ("0 1 2", 0, 5, nobody(NoChangeReason::AllWanted)),
        ("0 1 2 3 4", 0, 3, remove(4)),
        ("0 1 2 3", 0, 3, remove(3)),
        ("0 1 2 3 4", 2, 1, hand_over(0)),
        ("0 1 2 3 4", 0, 1, remove(4)),
        // A leader that was scaled in hands over to the remaining voter with the longest log.
        ("0@90 1@95 2 3 4", 4, 3, hand_over(2)),
        ("0 1@95 2@95 3 4", 4, 3, hand_over(0)),
        ("0? 1? 2l 3 4", 4, 3, nobody(NoChangeReason::NobodyTakesOver)),
        ("0? 1 2 3 4", 3, 2, hand_over(1)),
        // Learners are removed first, then unresponsive voters.
        ("0 1 2 3l 4", 0, 3, remove(3)),
        ("0 1 2 3? 4", 0, 3, remove(3)),
        ("0 1 2 3?l 4l", 0, 3, remove(3)),
        // Member slot 0 lost its volume and has only a learner, which must become a voter before the other
        // members leave.
        ("0l 1 2", 1, 1, nobody(NoChangeReason::NoVoterStays)),
        ("0? 0'l 1 2", 1, 1, nobody(NoChangeReason::NobodyTakesOver)),
        // The only member was scaled in, but removing it would leave no voter.
        ("3", 3, 3, nobody(NoChangeReason::NoVoterStays)),
        ("0", 0, 1, nobody(NoChangeReason::AllWanted)),
        ("", 0, 1, nobody(NoChangeReason::AllWanted)),
    ];
    for (members, leader, replicas, expected) in table {
        let decision = decide(
            &StatefulSetLookup::Found(set(replicas)),
            ENDPOINT_REMOVAL_DELAY,
            &status(members, leader),
        );
        assert_eq!(decision, expected, "{members}, led by {leader}, {replicas} wanted");
    }
}

#[test]
fn an_inconclusive_lookup_removes_no_member() {
    let deleted = StatefulSet { being_deleted: true, ..set(1) };
    let table = [
        (StatefulSetLookup::Missing, Inconclusive::Missing),
        (StatefulSetLookup::NoResponse("timeout".into()), Inconclusive::NoResponse("timeout".into())),
        (StatefulSetLookup::Found(deleted.clone()), Inconclusive::BeingDeleted),
        (StatefulSetLookup::Found(StatefulSet { replicas: 0, ..deleted }), Inconclusive::BeingDeleted),
        (StatefulSetLookup::Found(set(0)), Inconclusive::NoReplicas),
    ];
    for (seen, unsaid) in table {
        assert_eq!(seen.wants(0), Err(unsaid.clone()), "{seen:?}");
        let decision = decide(&seen, ENDPOINT_REMOVAL_DELAY, &status("0 1 2 3 4", 0));
        assert_eq!(decision, Decision::NoChange(NoChangeReason::Inconclusive(unsaid)), "{seen:?}");
    }
}

#[test]
fn removal_waits_for_a_stable_replica_count() {
    let seen = StatefulSetLookup::Found(set(1));
    let soon = ENDPOINT_REMOVAL_DELAY - Duration::from_millis(1);
    assert_eq!(decide(&seen, soon, &status("0 1 2", 0)), Decision::NoChange(NoChangeReason::JustChanged));
    assert_eq!(decide(&seen, ENDPOINT_REMOVAL_DELAY, &status("0 1 2", 0)), remove(2));
    assert_eq!(decide(&seen, soon, &status("0 1 2", 2)), hand_over(0), "nobody is removed by that");
}

#[test]
fn ordinals_may_begin_above_zero() {
    let seen = StatefulSetLookup::Found(StatefulSet { first_ordinal: 2, ..set(3) });
    for (slot, wanted) in [(0, false), (1, false), (2, true), (4, true), (5, false)] {
        assert_eq!(seen.wants(slot), Ok(wanted), "{slot}");
    }
    assert_eq!(decide(&seen, ENDPOINT_REMOVAL_DELAY, &status("1 2 3 4", 2)), remove(1));
}

#[test]
fn a_voter_that_is_not_known_to_respond_does_not_take_over() {
    let mut status = status("0 1 2", 2);
    status.members[0].active = None;
    let decision = decide(&StatefulSetLookup::Found(set(1)), ENDPOINT_REMOVAL_DELAY, &status);
    assert_eq!(decision, Decision::NoChange(NoChangeReason::NobodyTakesOver));
}

#[test]
fn a_learner_leaves_before_an_unresponsive_voter() {
    let decision =
        decide(&StatefulSetLookup::Found(set(3)), ENDPOINT_REMOVAL_DELAY, &status("0 1 2 3l 4?", 0));
    assert_eq!(decision, remove(3));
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
        let seen = StatefulSetLookup::Found(StatefulSet { first_ordinal, ..set(replicas) });
        match decide(&seen, ENDPOINT_REMOVAL_DELAY, &status) {
            Decision::Remove { id, slot } => {
                prop_assert_eq!(seen.wants(slot), Ok(false));
                prop_assert_ne!(status.node, Some(id));
                prop_assert!(status.members.iter().any(|m| m.voter && seen.wants(m.slot) == Ok(true)));
            }
            Decision::HandOver { slot, .. } => {
                prop_assert_eq!(seen.wants(slot), Ok(true));
                prop_assert_eq!(seen.wants(leader), Ok(false));
            }
            Decision::NoChange(_) => {}
        }
    }
}
