//! Tests of the conditions under which a rollout succeeds, continues or is rolled back.

use super::*;
use crate::operator::accepted::Rollout;
use balsa_wire::cluster::Phase;

/// The state of a rollout.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Stage {
    Running,
    Succeeded,
    RolledBack,
}

/// The results of [`stages`] for a rollout that continues, that fails at its deadline, and that fails at
/// once.
const CONTINUES: [Stage; 3] = [Stage::Running; 3];
const FAILS_LATE: [Stage; 3] = [Stage::Running, Stage::Running, Stage::RolledBack];
const FAILS_AT_ONCE: [Stage; 3] = [Stage::RolledBack; 3];

/// Returns a cluster in a rollout that has reached the Pods in `updated`.
fn rolling(members: &str, leader: Option<u32>, updated: &[usize]) -> Snapshot {
    let mut snapshot = running(members, leader);
    snapshot.cluster.spec.config.insert("a".into(), json!(1));
    pass_check(&mut snapshot);

    set(&mut snapshot).revision = "new".into();
    for ordinal in updated {
        snapshot.observed.pods[*ordinal].revision = "new".into();
    }
    snapshot
}

/// Like [`rolling`], but Pod 2 crashes.
fn crashing(members: &str, leader: Option<u32>, updated: &[usize]) -> Snapshot {
    let mut snapshot = rolling(members, leader, updated);
    snapshot.observed.pods[2].problem = Some("CrashLoopBackOff".into());
    snapshot
}

/// Reconciles at the given time, and returns the state of the rollout.
fn stage_at(snapshot: &mut Snapshot, seconds: i64) -> Stage {
    snapshot.now = Timestamp::from_second(seconds).unwrap();
    reconcile(snapshot);
    match snapshot.accepted.as_ref().unwrap().rollout {
        Some(Rollout::Running { .. }) => Stage::Running,
        Some(Rollout::RolledBack { .. }) => Stage::RolledBack,
        None => Stage::Succeeded,
    }
}

/// Returns the state of the rollout at once, just before its deadline, and at its deadline.
fn stages(mut snapshot: Snapshot) -> [Stage; 3] {
    [0, 179, 180].map(|seconds| stage_at(&mut snapshot, seconds))
}

/// Returns a configuration whose template depends on `number`.
fn configuration(number: u32) -> Accepted {
    Accepted::candidate(&new(json!({"config": {"a": number}}))).unwrap()
}

#[test]
fn a_rollout_succeeds_once_all_members_are_updated_and_healthy() {
    assert_eq!(stages(rolling("0 1 2", Some(0), &[0, 1, 2])), [Stage::Succeeded; 3]);
    assert_eq!(stages(rolling("0 1 2", Some(0), &[2])), CONTINUES);
    assert_eq!(stages(rolling("0 1< 2", Some(0), &[0, 1, 2])), CONTINUES);

    // The revision in a stale status is that of the previous template.
    let mut stale = rolling("0 1 2", Some(0), &[0, 1, 2]);
    set(&mut stale).is_current = false;
    assert_eq!(stages(stale), CONTINUES);
}

#[test]
fn an_updated_pod_that_does_not_start_fails_the_rollout_at_the_deadline() {
    assert_eq!(stages(crashing("0 1 2?", Some(0), &[2])), FAILS_LATE);
    assert_eq!(stages(rolling("0 1 2?", Some(0), &[2])), FAILS_LATE);

    let mut unready = rolling("0 1 2", Some(0), &[2]);
    unready.observed.pods[2].ready = false;
    assert_eq!(stages(unready), FAILS_LATE);

    let mut missing = rolling("0 1 2?", Some(0), &[]);
    missing.observed.pods.pop();
    assert_eq!(stages(missing), FAILS_LATE);
}

#[test]
fn a_pod_that_is_down_for_another_reason_does_not_fail_the_rollout() {
    assert_eq!(stages(crashing("0 1 2?", Some(0), &[])), CONTINUES, "it has the previous template");
    assert_eq!(stages(rolling("0 1 2", None, &[2])), CONTINUES, "it only lacks a leader");

    // Pod 3 starts the deadline, but is only catching up.
    let mut lost_host = rolling("0 1 2 3< 4?", Some(0), &[3, 4]);
    lost_host.observed.pods[3].ready = false;
    lost_host.observed.pods[4].host_obstacle = Some("it is lost".into());
    assert_eq!(stages(lost_host), CONTINUES);
}

#[test]
fn the_deadline_does_not_run_without_a_host_or_during_a_pause() {
    let mut cordoned = crashing("0 1 2?", Some(0), &[2]);
    cordoned.observed.pods[2].host_obstacle = Some("it is cordoned".into());
    stage_at(&mut cordoned, 0);
    cordoned.observed.pods[2].host_obstacle = None;
    assert_eq!(stage_at(&mut cordoned, 180), Stage::Running);

    let mut paused = crashing("0 1 2?", Some(0), &[2]);
    stage_at(&mut paused, 0);
    set(&mut paused).is_paused = true;
    stage_at(&mut paused, 100);
    set(&mut paused).is_paused = false;
    assert_eq!(stage_at(&mut paused, 180), Stage::Running);
}

#[test]
fn a_failed_pod_ends_the_rollout_at_once_if_the_quorum_is_at_stake() {
    assert_eq!(stages(crashing("0 1? 2?", None, &[2])), FAILS_AT_ONCE);

    let mut terminating = crashing("0 1 2?", Some(0), &[2]);
    terminating.observed.pods[1].being_deleted = true;
    assert_eq!(stages(terminating), FAILS_AT_ONCE);

    let mut joining = crashing("0 1 2?", Some(0), &[2]);
    joining.observed.pods[1].view.as_mut().unwrap().phase = Phase::Joining;
    assert_eq!(stages(joining), FAILS_AT_ONCE);
}

#[test]
fn a_lost_quorum_alone_does_not_shorten_the_deadline() {
    assert_eq!(stages(crashing("0 1? 2?", None, &[0, 2])), FAILS_LATE, "no Pod runs the previous template");

    let mut starting = rolling("0 1? 2?", None, &[2]);
    starting.observed.pods[2].problem = Some("ContainerCreating".into());
    assert_eq!(stages(starting), FAILS_LATE);
}

#[test]
fn a_rollout_returns_only_to_a_different_template_that_has_run() {
    let good = configuration(1);
    let returns_to_good =
        |down_since_s| Some(Rollout::Running { last_good: Box::new(good.clone()), down_since_s });
    assert_eq!(good.followed_by(configuration(2), true).rollout, returns_to_good(None));
    assert_eq!(good.followed_by(configuration(2), false).rollout, None, "the cluster is not bootstrapped");

    let failing = Accepted { rollout: returns_to_good(Some(5)), ..configuration(2) };
    assert_eq!(failing.followed_by(configuration(1), true).rollout, None);
    assert_eq!(failing.followed_by(configuration(2), true).rollout, returns_to_good(Some(5)));
    assert_eq!(failing.followed_by(configuration(3), true).rollout, returns_to_good(None));
}

#[test]
fn a_failed_template_stays_rejected_until_the_retry_annotation_gets_a_new_value() {
    let failed = configuration(2);
    let template_hash = hash(json!(failed.template));
    let rollout = Rollout::RolledBack { template_hash, why: "it crashed".into(), retry: Some("1".into()) };
    let restored = Accepted { rollout: Some(rollout), ..configuration(1) };

    assert_eq!(restored.rejection_of(&failed, Some("1")), Some("it crashed"));
    assert_eq!(restored.rejection_of(&failed, None), Some("it crashed"));
    assert_eq!(restored.rejection_of(&failed, Some("2")), None);
    assert_eq!(restored.rejection_of(&configuration(3), Some("1")), None);
}

#[test]
fn neither_a_rollback_nor_a_name_conflict_pauses_the_restarts() {
    let mut rolled_back = crashing("0 1? 2?", None, &[2]);
    assert_eq!(stage_at(&mut rolled_back, 0), Stage::RolledBack);
    reconcile(&mut rolled_back);
    rolled_back.observed.pods = installation(3, "0 1 2", Some(0)).pods;
    assert_eq!(reconcile(&mut rolled_back), "restart balsa-2");

    let mut conflicting = running("0 1 2", Some(0));
    set(&mut conflicting).revision = "new".into();
    conflicting.observed.same_selector = ["other".into()].into();
    assert_eq!(reconcile(&mut conflicting), "restart balsa-2");
    assert_state(&conflicting, Reason::NameConflict, "also select");
}

#[test]
fn no_role_is_deleted_while_a_rollback_could_declare_it_again_and_admin_never() {
    let mut snapshot = rolling("0 1< 2", Some(0), &[0, 1, 2]);
    let mark = snapshot.objects.get_mut("ConfigMap balsa-founding").unwrap();
    mark.data["data"] = json!({"cluster": "c1"});
    mark.annotations_mut().insert("balsa.kv/declared-roles".into(), json!(["admin", "shop"]).to_string());
    let roles = ["admin", "shop"].map(|role| json!({"role": role, "allow": [], "members": []}));
    snapshot.observed.roles = typed(json!(roles));
    assert!(!reconcile(&mut snapshot).contains("delete role"));

    // The lagging member catches up, which completes the rollout.
    snapshot.observed.pods[0].view.as_mut().unwrap().members[1].lag = Some(0);
    assert_eq!(reconcile(&mut snapshot), "delete role shop");
}
