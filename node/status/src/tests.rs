//! Table tests of the rules for member health, quorum and fault reporting.

use super::*;
use balsa_diagnosis::{Diagnosis, FindingCode, diagnose, is_note};
use balsa_engine::evidence::Notice;
use balsa_engine::limit::Limit;
use balsa_engine::request::{ReadError, Unavailable, WriteError};
use balsa_raft::{Index, NodeId};
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::verdict::{Finding, Tone, Verdict};

/// Builds the status of the node in slot 0, which is also the leader. Each word of `members` is the state of
/// one slot, with the prefix `learner-` if that member does not vote.
fn status(members: &str) -> Status {
    let member = |(slot, word): (u32, &str)| {
        let (active, impairment) = match word.trim_start_matches("learner-") {
            "up" => (Some(true), None),
            "down" => (Some(false), None),
            "unknown" => (None, None),
            "slow" => (Some(true), Some(Impairment::DiskSlow)),
            "full" => (Some(false), Some(Impairment::DiskFull)),
            "stalled" => (Some(false), Some(Impairment::DiskStalled)),
            "behind" => (Some(false), Some(Impairment::Behind)),
            "partitioned" => (Some(false), Some(Impairment::Partitioned)),
            other => panic!("unknown state {other}"),
        };
        MemberStatus {
            id: NodeId(u64::from(slot) + 1),
            slot,
            peer_address: format!("peer-{slot}"),
            client_address: format!("client-{slot}"),
            etcd_address: Default::default(),
            voter: !word.starts_with("learner-"),
            promote: false,
            match_index: None,
            active,
            impairment,
            is_damaged: false,
            version: None,
            feature_level: None,
            is_low_on_disk: false,
            space: None,
            heard_ms_ago: None,
            free_bytes: None,
        }
    };
    Status {
        node: Some(NodeId(1)),
        leader: Some(NodeId(1)),
        phase: Phase::Running,
        members: (0..).zip(members.split_whitespace()).map(member).collect(),
        ..Status::default()
    }
}

fn without_leader(members: &str) -> Status {
    Status { leader: None, ..status(members) }
}

fn described(status: &Status) -> ClusterAnswer {
    describe(status, StoreState { applied_index: 0, revision: 0, digest: String::new() })
}

#[test]
fn another_member_is_healthy_only_if_it_is_known_to_be_active() {
    use Health::{Healthy, Unknown, Unreachable};
    for (state, own, other, fault) in [
        ("up", Healthy, Healthy, None),
        ("unknown", Healthy, Unknown, None),
        ("down", Unreachable, Unreachable, None),
        ("slow", Healthy, Healthy, Some(Fault::DiskSlow)),
        ("full", Unreachable, Unreachable, Some(Fault::DiskFull)),
        ("stalled", Unreachable, Unreachable, Some(Fault::DiskStalled)),
        ("behind", Unreachable, Unreachable, Some(Fault::Behind)),
        ("partitioned", Unreachable, Unreachable, Some(Fault::Partitioned)),
    ] {
        for leader in [None, Some(NodeId(1)), Some(NodeId(2))] {
            let status = Status { leader, ..status(&format!("{state} {state} learner-{state}")) };
            let members = described(&status).members;
            let health: Vec<_> = members.iter().map(|member| member.health).collect();
            assert_eq!(health, [own, other, other], "{state} with the leader {leader:?}");
            let fault_of = |member: Member| Some(MemberFault { id: member.id, fault: fault? });
            let faults: Vec<_> = members.into_iter().filter_map(fault_of).collect();
            assert_eq!(diagnostics(&status).faults, faults, "{state}");
        }
    }
}

#[test]
fn each_member_has_its_own_role_lag_and_version() {
    let mut status = Status { leader: Some(NodeId(2)), last_index: Index(10), ..status("up up learner-up") };
    status.members[0].match_index = Some(Index(7));
    status.members[1].match_index = Some(Index(12));
    status.members[1].version = Some("0.1.0".into());
    let cluster = described(&status);
    assert_eq!(cluster.leader_address.as_deref(), Some("client-1"));
    let members = cluster.members.iter().map(|it| (it.membership, it.leader, it.lag, it.version.as_deref()));
    assert_eq!(
        members.collect::<Vec<_>>(),
        [
            (MembershipKind::Voter, false, Some(3), Some(env!("CARGO_PKG_VERSION"))),
            (MembershipKind::Voter, true, Some(0), Some("0.1.0")),
            (MembershipKind::Learner, false, None, None),
        ]
    );
}

#[test]
fn a_node_is_needed_unless_the_other_healthy_voters_are_a_quorum() {
    for (members, needed) in [
        ("up", false),
        ("up up", false),
        ("up up learner-up", false),
        ("up up up", false),
        ("full up up", false),
        ("up up slow", false),
        ("up up down", true),
        ("up up unknown", true),
        ("up up full", true),
        ("up up partitioned", true),
        ("up up down learner-up", true),
        ("up up down learner-up learner-up", true),
        ("up up up learner-down", false),
        ("learner-up up up down", false),
        ("up up up up", false),
        ("up up up down", true),
        ("up up up up down", false),
        ("up up up down down", true),
    ] {
        for leader in [NodeId(1), NodeId(2)] {
            let status = Status { leader: Some(leader), ..status(members) };
            assert_eq!(is_needed(&described(&status)), needed, "{members}");
        }
        assert!(!is_needed(&described(&without_leader(members))), "{members} has no quorum to lose");
    }
}

#[test]
fn the_quorum_counts_the_voters_that_acknowledge_writes() {
    use Topic::{Disabled, NoLeader, NoQuorum, Silent, Slow};
    for (status, expected) in [
        (status(""), &[][..]),
        (status("up"), &[]),
        (status("up unknown unknown"), &[]),
        (status("up up down"), &[Silent(2)]),
        (status("up slow slow"), &[Slow(1), Slow(2)]),
        (status("up partitioned partitioned"), &[Disabled(1), Disabled(2)]),
        (status("up learner-down learner-full"), &[Silent(1), Disabled(2)]),
        (status("up up up down down"), &[Silent(3), Silent(4)]),
        (status("full"), &[Disabled(0), NoQuorum]),
        (status("up stalled behind"), &[Disabled(1), Disabled(2), NoQuorum]),
        (status("up down learner-up"), &[Silent(1), NoQuorum]),
        (status("up up down down"), &[Silent(2), Silent(3), NoQuorum]),
        (without_leader("up unknown unknown"), &[NoLeader]),
        (Status { phase: Phase::Stopping, ..without_leader("up down down") }, &[]),
    ] {
        let topics: Vec<Topic> = faults(&status).into_iter().map(|(topic, _)| topic).collect();
        assert_eq!(topics, expected, "{:?}", status.members);
    }
}

#[test]
fn a_fault_is_logged_once_after_it_has_persisted_and_once_after_it_has_cleared() {
    let (healthy, faulty) = (status("up up up"), status("up up down"));
    let text = || "slot 2 at peer-2 does not answer the leader".to_owned();
    let mut log = FaultLog::default();
    for (now_ms, status, expected) in [
        // A short fault is never logged.
        (1_000, &faulty, None),
        (6_000, &healthy, None),
        (10_000, &faulty, None),
        (14_999, &faulty, None),
        (15_000, &faulty, Some(Line::Warning(text()))),
        (16_000, &healthy, None),
        (17_000, &faulty, None),
        (21_999, &healthy, None),
        (22_000, &without_leader("up unknown unknown"), None),
        (22_000, &healthy, Some(Line::Cleared(text()))),
        (60_000, &healthy, None),
    ] {
        assert_eq!(log.update(now_ms, status), Vec::from_iter(expected), "at {now_ms} ms");
    }
}

#[test]
fn only_a_write_that_may_still_commit_has_an_unknown_outcome() {
    for (reason, code) in [
        (Unavailable::NoLeader, Code::NoLeader),
        (Unavailable::Stopping, Code::Stopping),
        (Unavailable::Overloaded(Limit::EngineQueue), Code::Overloaded),
    ] {
        assert_eq!(error::read_code(&reason.clone().into()), code);
        assert_eq!(error::classify_write(&reason.into()), (code, Outcome::NotApplied));
    }
    assert_eq!(error::read_code(&ReadError::NotConfirmed), Code::NotConfirmed);
    for (failure, expected) in [
        (WriteError::Overwritten, (Code::Overwritten, Outcome::NotApplied)),
        (WriteError::StorageFull { why: "a disk".into() }, (Code::StorageFull, Outcome::NotApplied)),
        (WriteError::Unknown { why: "a timeout" }, (Code::OutcomeUnknown, Outcome::Unknown)),
    ] {
        assert_eq!(error::classify_write(&failure), expected);
    }
}

#[test]
fn another_fault_does_not_hide_a_damaged_store() {
    let mut status = status("full");
    status.members[0].is_damaged = true;
    let faults: Vec<Fault> = diagnostics(&status).faults.iter().map(|found| found.fault).collect();
    assert_eq!(faults, [Fault::DiskFull, Fault::StoreDamaged]);
}

#[test]
fn a_store_that_was_deleted_for_a_snapshot_is_not_called_damaged() {
    let mut status = status("up up behind");
    let member = &mut status.members[2];
    (member.impairment, member.is_damaged) = (Some(Impairment::StoreDamaged), true);
    let faults = |status: &Status| Vec::from_iter(diagnostics(status).faults.iter().map(|found| found.fault));
    assert_eq!(faults(&status), [Fault::StoreDamaged]);

    status.members[2].space.get_or_insert_default().has_discarded_store = true;
    assert_eq!(faults(&status), [Fault::StoreDiscarded]);
    let (_, warning) = member_fault(&status.members[2]).unwrap();
    assert!(warning.contains("has deleted its outdated store"), "{warning}");

    status.leader = None;
    assert_eq!(faults(&status), [Fault::StoreDiscarded]);
}

fn assess(status: &Status) -> (Verdict, Vec<Finding>) {
    let Diagnosis { verdict, findings } = diagnose(&facts(status, StoreState::default()));
    (verdict, findings)
}

#[test]
fn without_a_leader_the_verdict_says_which_stores_were_deleted() {
    let mut status = without_leader("unknown unknown unknown");
    let member = &mut status.members[0];
    (member.impairment, member.is_damaged) = (Some(Impairment::StoreDamaged), true);
    assert!(assess(&status).0.text.ends_with("Nothing has been deleted."));

    // No step looks for a damaged file, and the log cannot rebuild the store.
    status.members[0].space.get_or_insert_default().has_discarded_store = true;
    let (verdict, findings) = assess(&status);
    assert_eq!(verdict.text, "Slot 0: the node has deleted its outdated store to make room for a snapshot.");
    assert!(findings[0].sentence.starts_with("Check that slots 1 and 2 can be reached"), "{findings:?}");
    assert!(findings[0].steps.iter().all(|step| !step.run.contains("store is damaged")), "{findings:?}");

    status.members[1].is_damaged = true;
    let (verdict, findings) = assess(&status);
    assert!(verdict.text.starts_with("Slot 1: the store is damaged"), "{verdict:?}");
    assert!(verdict.text.ends_with("to make room for a snapshot."), "{verdict:?}");
    assert!(findings[0].sentence.starts_with("Check that slot 2 can be reached"), "{findings:?}");
}

#[test]
fn pinned_files_are_a_note_and_no_integrity_problem() {
    let mut status = status("up up up");
    let notice = Notice { kind: NoticeKind::PinnedFiles.into(), detail: "a scheduled backup".to_owned() };
    status.notices.push((0, notice));
    assert_eq!(count_own_problems(&status), 0);

    let (_, findings) = assess(&status);
    let [finding] = &findings[..] else { panic!("{findings:?}") };
    assert!(is_note(finding) && finding.code == FindingCode::WriterThrottled, "{finding:?}");
    assert!(finding.sentence.contains("in use by a scheduled backup"), "{finding:?}");
}

#[test]
fn outdated_members_are_named_instead_of_being_taken_for_unreachable() {
    for (mut status, outdated, tone, title) in [
        (status("up up down"), 2.., Tone::Warning, "Writes continue"),
        (without_leader("up unknown unknown"), 1.., Tone::Bad, "too new for the other members"),
    ] {
        for member in &mut status.members[outdated] {
            (member.version, member.feature_level) = (Some("0.6.0".to_owned()), Some(8));
        }

        assert!(faults(&status).iter().any(|(_, text)| text.contains("supports only feature level 8")));

        let (quorum, findings) = assess(&status);
        let [finding] = &findings[..] else { panic!("{findings:?}") };
        assert!(
            finding.sentence.contains("Slot 2 runs 0.6.0, and supports only feature level 8."),
            "{finding:?}"
        );
        assert!(finding.tone == tone && quorum.title.contains(title), "{finding:?}, {quorum:?}");
    }
}
