mod guards;
mod model;
mod rollout;

use super::*;
use crate::observed::Observed;
use crate::operator::report;
use crate::operator::snapshot::Defaults;
use crate::resource::{BalsaCluster, ClusterStatus};
use crate::sample::installation;
use k8s_openapi::ByteString;
use k8s_openapi::jiff::Timestamp;
use serde_json::Value;

fn new(spec: Value) -> Snapshot {
    let mut cluster = BalsaCluster::new("balsa", typed(spec));
    cluster.metadata.uid = Some("1".into());
    Snapshot {
        cluster,
        accepted: None,
        observed: Observed { name: "balsa".into(), namespace: "default".into(), ..Observed::default() },
        objects: [].into(),
        secrets: [("s3".into(), [("AWS_ACCESS_KEY_ID".into(), ByteString(vec![1]))].into())].into(),
        check: None,
        foreign_change: None,
        defaults: Defaults { image: "balsa:1".into(), pull_secrets: Vec::new() },
        now: Timestamp::UNIX_EPOCH,
    }
}

/// Returns a cluster that the operator has created, with members as for [`installation`].
fn running(members: &str, leader: Option<u32>) -> Snapshot {
    let size = members.split(' ').count() as u32;
    let mut snapshot = new(json!({"replicaCount": size, "backup": {"to": "s3://b/", "secret": "s3"}}));
    reconcile(&mut snapshot);
    snapshot.observed = installation(size, members, leader);
    set(&mut snapshot).volume_size = Some("8Gi".into());
    snapshot.observed.pods.iter_mut().for_each(|pod| pod.uid = pod.ordinal.to_string());
    set_anonymous(&mut snapshot, Anonymous::Nothing);
    snapshot
}

/// Sets the permissions that the members report for anonymous clients.
fn set_anonymous(snapshot: &mut Snapshot, anonymous: Anonymous) {
    for view in snapshot.observed.pods.iter_mut().filter_map(|pod| pod.view.as_mut()) {
        view.security.anonymous = anonymous;
    }
}

fn set(snapshot: &mut Snapshot) -> &mut Set {
    snapshot.observed.set.as_mut().unwrap()
}

/// Stores the planned objects in the snapshot, and returns a summary of the steps.
fn reconcile(snapshot: &mut Snapshot) -> String {
    let plan = plan(snapshot);
    snapshot.accepted = plan.accepted;
    let steps = plan.steps.iter().filter_map(|step| {
        store(snapshot, step);
        Some(match step {
            Step::Annotate(_) => return None,
            Step::Check(_) => "check".to_owned(),
            Step::Create(object) | Step::Apply(object) => describe(object),
            Step::Delete(object) | Step::Orphan(object) => format!("delete {}", describe(object)),
            Step::Expand { claim, .. } => format!("expand {claim}"),
            Step::Restart { pod, .. } => format!("restart {pod}"),
            Step::DeleteRole { role, .. } => format!("delete role {role}"),
        })
    });
    steps.collect::<Vec<_>>().join(", ")
}

/// Applies a step to the snapshot's objects.
fn store(snapshot: &mut Snapshot, step: &Step) {
    match step {
        Step::Check(pod) => {
            snapshot.check.insert((**pod).clone()).metadata.creation_timestamp = typed(json!(snapshot.now));
        }
        Step::Create(object) | Step::Apply(object) => {
            snapshot.objects.insert(describe(object), object.clone());
        }
        Step::Annotate(patch) => {
            let object = snapshot.objects.get_mut(&describe(patch)).unwrap();
            object.annotations_mut().extend(patch.annotations().clone());
        }
        Step::Delete(object) | Step::Orphan(object) => {
            snapshot.objects.remove(&describe(object));
            snapshot.check.take_if(|_| kind(object).kind == "Pod");
        }
        Step::Expand { .. } | Step::Restart { .. } | Step::DeleteRole { .. } => {}
    }
}

#[track_caller]
fn assert_state(snapshot: &Snapshot, reason: Reason, text: &str) {
    let state = report::update(&mut ClusterStatus::default(), snapshot, plan(snapshot).states);
    assert!(state.reason == reason && state.message.contains(text), "{state:?}");
}

fn finish_check(snapshot: &mut Snapshot, code: i32) {
    let state = json!({"terminated": {"exitCode": code, "message": "error: invalid value"}});
    snapshot.check.as_mut().unwrap().status =
        typed(json!({"startTime": snapshot.now, "containerStatuses": [{"name": "balsa", "state": state}]}));
}

const UNSCHEDULED: &str = "0/3 nodes are available";

fn leave_unscheduled(snapshot: &mut Snapshot) {
    let condition = json!({"type": "PodScheduled", "status": "False", "message": UNSCHEDULED});
    snapshot.check.as_mut().unwrap().status = typed(json!({"conditions": [condition]}));
}

fn pass_check(snapshot: &mut Snapshot) {
    assert!(reconcile(snapshot).starts_with("check"));
    snapshot.check.as_mut().unwrap().status = typed(json!({"phase": "Succeeded"}));
    reconcile(snapshot);
}

#[test]
fn a_check_waits_for_a_machine_until_the_deadline() {
    let mut snapshot = running("0 1 2", Some(0));
    snapshot.cluster.spec.progress_deadline_seconds = 600;
    snapshot.cluster.spec.config.insert("a".into(), json!(1));
    reconcile(&mut snapshot);
    leave_unscheduled(&mut snapshot);
    for (seconds, reason) in [(599, Reason::Validating), (600, Reason::CheckFailed)] {
        snapshot.now = Timestamp::from_second(seconds).unwrap();
        assert_state(&snapshot, reason, UNSCHEDULED);
    }
    snapshot.check.as_mut().unwrap().status = typed(json!({"startTime": snapshot.now}));
    assert_state(&snapshot, Reason::Validating, "Checking");
}

#[test]
fn the_settings_of_a_new_cluster_are_checked_but_not_those_of_a_returning_one() {
    let mut snapshot = new(json!({"config": {"tick_mss": 1}}));
    assert_eq!(reconcile(&mut snapshot), "check");
    let pod = snapshot.check.take().unwrap().spec.unwrap();
    assert_eq!(pod.containers[0].args.as_ref().unwrap(), &["pre-stop", "--tick-mss=1"]);
    assert_eq!(pod.service_account_name, None);
    snapshot.observed.mark = Some("c1".into());
    assert!(reconcile(&mut snapshot).ends_with("StatefulSet balsa"));
}

#[test]
fn a_change_that_was_rolled_back_is_retried_on_request() {
    let mut snapshot = running("0 1 2?", Some(0));
    snapshot.cluster.spec.config.insert("a".into(), json!(1));
    for number in ["1", "2"] {
        snapshot.check = None;
        pass_check(&mut snapshot);
        for _ in 0..3 {
            snapshot.now += std::time::Duration::from_secs(180);
            reconcile(&mut snapshot);
        }
        assert_state(
            &snapshot,
            Reason::RolledBack,
            &format!("balsacluster/balsa --overwrite {RETRY}={number}`"),
        );
        snapshot.cluster.annotations_mut().insert(RETRY.into(), number.into());
    }
}

#[test]
fn roles_change_without_a_restart_unless_they_are_invalid() {
    let declared =
        |snapshot: &Snapshot| snapshot.objects["StatefulSet balsa"].annotations()[roles::ANNOTATION].clone();
    let mut snapshot = running("0 1 2?", Some(0));
    snapshot.cluster.spec.security.closed = true;
    pass_check(&mut snapshot);
    snapshot.check = None;
    let template = snapshot.accepted.as_ref().unwrap().template.clone();
    snapshot.cluster.spec.security.roles = typed(json!({"shop": {"members": ["web"]}}));
    assert!(!reconcile(&mut snapshot).contains("check"));
    assert!(declared(&snapshot).contains("web") && snapshot.accepted.as_ref().unwrap().template == template);

    snapshot.cluster.spec.security.roles = typed(json!({"shop": {"members": ["a b"]}}));
    reconcile(&mut snapshot);
    assert_state(&snapshot, Reason::InvalidSpec, "security.roles: in the role `shop`, a member is `a b`");
    assert!(declared(&snapshot).contains("web"));
}

#[test]
fn a_newer_operator_changes_no_pod() {
    let mut snapshot = running("0 1 2", Some(0));
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::Healthy, "");
    // An older operator built another template from the same spec.
    snapshot.accepted.as_mut().unwrap().template.spec.as_mut().unwrap().enable_service_links = None;
    reconcile(&mut snapshot);
    let template =
        |snapshot: &Snapshot| snapshot.objects["StatefulSet balsa"].data["spec"]["template"].clone();
    let before = template(&snapshot);
    snapshot.defaults = Defaults { image: "balsa:2".into(), pull_secrets: vec!["registry".into()] };
    assert_eq!(reconcile(&mut snapshot), "");
    snapshot.cluster.spec.replica_count = 5;
    assert_eq!(reconcile(&mut snapshot), "CronJob balsa-failover, StatefulSet balsa");
    assert_eq!(template(&snapshot), before);
}

#[test]
fn a_template_is_applied_only_after_its_own_check() {
    let mut snapshot = running("0 1 2", Some(0));
    snapshot.cluster.spec.config.insert("a".into(), json!(1));
    assert_eq!(reconcile(&mut snapshot), "check");
    assert_eq!(reconcile(&mut snapshot), "");
    finish_check(&mut snapshot, 2);
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::CheckFailed, "invalid value");
    finish_check(&mut snapshot, 0);
    snapshot.cluster.spec.config.insert("a".into(), json!(2));
    assert_eq!(reconcile(&mut snapshot), "delete Pod balsa-check-settings");
    assert_eq!(reconcile(&mut snapshot), "check");
    finish_check(&mut snapshot, 0);
    assert_eq!(reconcile(&mut snapshot), "StatefulSet balsa");
}

#[test]
fn the_leader_is_restarted_last() {
    let mut snapshot = running("0 1 2", Some(2));
    set(&mut snapshot).revision = "new".into();
    for ordinal in [1, 0, 2] {
        assert_eq!(reconcile(&mut snapshot), format!("restart balsa-{ordinal}"));
        snapshot.observed.pods[ordinal].revision = "new".into();
    }
    assert_eq!(reconcile(&mut snapshot), "");
}

#[test]
fn a_second_operator_keeps_the_first_ones_choice() {
    let mut snapshot = running("0 1 2", Some(1));
    set(&mut snapshot).revision = "new".into();
    snapshot.cluster.status = Some(ClusterStatus { restarted_pod: Some("1".into()), ..Default::default() });
    assert_eq!(reconcile(&mut snapshot), "restart balsa-1");
}

#[test]
fn only_the_broken_pod_is_replaced_while_a_member_is_down() {
    let mut snapshot = running("0? 1 2 3 4", Some(1));
    set(&mut snapshot).revision = "new".into();
    assert_eq!(reconcile(&mut snapshot), "restart balsa-0");
    snapshot.observed.pods[0].revision = "new".into();
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::Updating, "Not ready: balsa-0.");
    snapshot.cluster.spec.replica_count = 3;
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::ScalingBlocked, "balsa-0 is down");
}

#[test]
fn no_running_member_is_restarted_in_a_weakened_cluster() {
    for (members, leader) in
        [("0 1? 2?", None), ("0 1< 2", Some(0)), ("0 1! 2", Some(0)), ("0 1l 2", Some(0))]
    {
        let mut snapshot = running(members, leader);
        set(&mut snapshot).revision = "new".into();
        assert_eq!(reconcile(&mut snapshot), "", "{members}");
    }
    let command = "`kubectl balsa --namespace default --name balsa recover`";
    assert_state(&running("0 1? 2?", None), Reason::MembersNotReady, command);
}

#[test]
fn only_a_changed_value_of_a_secret_starts_a_rollout() {
    let mut snapshot = running("0 1 2", Some(0));
    let mut secret = snapshot.secrets.remove("s3").unwrap();
    assert_eq!(reconcile(&mut snapshot), "");
    for (key, steps) in [("unused", ""), ("AWS_ACCESS_KEY_ID", "check")] {
        secret.insert(key.into(), ByteString(vec![2]));
        snapshot.secrets.insert("s3".into(), secret.clone());
        assert_eq!(reconcile(&mut snapshot), steps);
    }
}

#[test]
fn claims_grow_before_the_stateful_set_is_recreated() {
    let mut snapshot = running("0", Some(0));
    snapshot.cluster.spec.persistence.size.0 = "4Gi".into();
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::InvalidSpec, "cannot shrink");
    snapshot.cluster.spec.persistence.size.0 = "16Gi".into();
    assert_eq!(reconcile(&mut snapshot), "expand data-balsa-0");
    snapshot.observed.claims[0].requested = Some("16Gi".into());
    assert_eq!(reconcile(&mut snapshot), "");
    snapshot.observed.claims[0].capacity = Some("16Gi".into());
    let before = snapshot.objects["StatefulSet balsa"].data.to_string();
    assert_eq!(reconcile(&mut snapshot), "delete StatefulSet balsa");
    snapshot.observed.set = None;
    assert_eq!(reconcile(&mut snapshot), "StatefulSet balsa");
    assert_eq!(snapshot.objects["StatefulSet balsa"].data.to_string(), before.replace("8Gi", "16Gi"));
}

#[test]
fn only_the_operators_own_objects_are_changed() {
    let mut snapshot = running("0 1 2", Some(0));
    for name in ["Secret balsa-key", "ConfigMap balsa-ca", "ConfigMap balsa-founding"] {
        assert_eq!(snapshot.objects[name].owner_references(), []);
        snapshot.objects.get_mut(name).unwrap().labels_mut().clear();
    }
    snapshot.objects.get_mut("Service balsa").unwrap().data["spec"]["type"] = json!("NodePort");
    snapshot.cluster.spec.network_policy.enabled = false;
    set(&mut snapshot).is_paused = true;
    assert_eq!(reconcile(&mut snapshot), "");
    set(&mut snapshot).is_paused = false;
    assert_eq!(reconcile(&mut snapshot), "delete NetworkPolicy balsa, Service balsa");

    for name in ["Service balsa", "ConfigMap balsa-ca"] {
        let mut other = new(json!({}));
        other.objects.insert(name.into(), typed(json!({"metadata": {}})));
        assert_eq!(reconcile(&mut other), "");
        assert_state(&other, Reason::InvalidSpec, &format!("{name} already exists"));
    }
}

#[test]
fn pods_with_a_broken_sidecar_are_replaced_one_at_a_time() {
    let mut snapshot = running("0 1 2", Some(1));
    set(&mut snapshot).revision = "new".into();
    snapshot.observed.pods.iter_mut().for_each(|pod| pod.ready = false);
    assert_eq!(reconcile(&mut snapshot), "restart balsa-0");
    snapshot.observed.pods[0].being_deleted = true;
    assert_eq!(reconcile(&mut snapshot), "");
}

#[test]
fn a_mistyped_secret_does_not_replace_a_working_one() {
    let mut snapshot = running("0 1 2", Some(1));
    snapshot.cluster.spec.backup.secret = "s4".into();
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::InvalidSpec, "s4, which does not exist");
}

#[test]
fn mistakes_that_the_schema_misses_are_named() {
    let container = |container: Value| json!({"podTemplate": {"spec": {"containers": [container]}}});
    for (spec, text) in [
        (json!({"podTemplate": {"spec": {"nodeSelecter": {"a": "b"}}}}), "podTemplate.spec.nodeSelecter"),
        (json!({"networkPolicy": {"clients": [{"podSelector": {"app": "b"}}]}}), "podSelector.app"),
        (json!({"config": {"Initial-Peers": "x"}}), "BALSA_INITIAL_PEERS"),
        (json!({"resources": {"limits": {"memory": "512m"}}}), "512Mi"),
        (json!({"resources": {"requests": {"memory": "2Gi"}}}), "exceeds the limit of 1Gi"),
        (container(json!({"name": "node"})), "named balsa"),
        (container(json!({"name": "balsa", "env": [{"name": "BALSA_DATA", "value": "/tmp"}]})), "BALSA_DATA"),
        (
            container(
                json!({"name": "balsa", "volumeMounts": [{"name": "x", "mountPath": "/var/lib/balsa"}]}),
            ),
            "holds the data",
        ),
    ] {
        let mut snapshot = new(spec);
        assert_eq!(reconcile(&mut snapshot), "");
        assert_state(&snapshot, Reason::InvalidSpec, text);
    }
}

#[test]
fn only_an_added_setting_is_checked_for_its_spelling() {
    let mut snapshot = running("0 1 2", Some(0));
    snapshot.cluster.spec.config.insert("tick_mss".into(), json!(1));
    reconcile(&mut snapshot);
    finish_check(&mut snapshot, 0);
    reconcile(&mut snapshot);
    reconcile(&mut snapshot);
    snapshot.cluster.spec.config = typed(json!({"TICK-MSS": 2, "election_timout_ms": 1000}));
    assert_eq!(reconcile(&mut snapshot), "check");
    let arguments = snapshot.check.unwrap().spec.unwrap().containers[0].args.clone().unwrap();
    assert_eq!(arguments, ["pre-stop", "--election-timout-ms=1000"]);
}

#[test]
fn no_cluster_is_created_behind_another_ones_selector() {
    let mut snapshot = new(json!({}));
    snapshot.observed.same_selector = ["balsa-balsa".into()].into();
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::NameConflict, "StatefulSet balsa-balsa has the labels");
}

#[test]
fn a_new_cluster_inherits_the_operators_pull_secrets() {
    let mut snapshot = new(json!({}));
    snapshot.defaults.pull_secrets = vec!["registry".into()];
    reconcile(&mut snapshot);
    let pod = &snapshot.objects["StatefulSet balsa"].data["spec"]["template"]["spec"];
    assert_eq!(pod["imagePullSecrets"], json!([{"name": "registry"}]));
}

#[test]
fn a_pod_that_stays_down_stalls_the_resource() {
    let mut snapshot = running("0 1 2?", Some(0));
    snapshot.observed.pods[2].problem = Some("ImagePullBackOff".into());
    for (seconds, expected) in [(179, "Reconciling"), (180, "Stalled")] {
        snapshot.now = Timestamp::from_second(seconds).unwrap();
        let mut status = ClusterStatus::default();
        report::update(&mut status, &snapshot, plan(&snapshot).states);
        let true_ones = status.conditions.iter().filter(|it| it.status == "True").map(|it| it.type_.as_str());
        assert_eq!(Vec::from_iter(true_ones), ["Available", "Degraded", expected]);
    }
}

#[test]
fn nothing_is_applied_while_the_stateful_set_is_being_deleted() {
    let mut snapshot = running("0 1 2", Some(0));
    set(&mut snapshot).being_deleted = true;
    snapshot.cluster.spec.replica_count = 5;
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::Updating, "being replaced");
}

#[test]
fn no_pod_is_restarted_by_the_plan_that_changes_the_stateful_set() {
    let mut snapshot = running("0 1 2", Some(0));
    set(&mut snapshot).revision = "new".into();
    snapshot.cluster.spec.replica_count = 5;
    let steps = plan(&snapshot).steps;
    let updates = Vec::from_iter(steps.iter().map(Step::updates_stateful_set));
    assert_eq!(updates, [false, false, true], "an annotation, the CronJob and the StatefulSet");
}

#[test]
fn a_paused_rollout_replaces_only_failed_pods() {
    let pauses: [fn(&mut Snapshot); 2] = [
        |snapshot| drop(snapshot.cluster.spec.config.insert("a".into(), json!(1))),
        |snapshot| snapshot.foreign_change = Some("spec.template".into()),
    ];
    for pause in pauses {
        for (members, problem) in [("0 1 2", None), ("0 1 2?", Some("CrashLoopBackOff"))] {
            let mut snapshot = running(members, Some(0));
            set(&mut snapshot).revision = "new".into();
            snapshot.observed.pods[2].problem = problem.map(str::to_owned);
            pause(&mut snapshot);
            assert_eq!(reconcile(&mut snapshot).contains("restart"), problem.is_some(), "{members}");
        }
    }
}

#[test]
fn a_reduction_waits_for_the_bootstrap_and_lasts_until_the_pods_are_gone() {
    let mut snapshot = running("0? 1? 2?", None);
    snapshot.observed.mark = None;
    snapshot.cluster.spec.replica_count = 1;
    assert_state(&snapshot, Reason::ScalingBlocked, "not bootstrapped yet");

    let mut snapshot = running("0 1 2", Some(0));
    snapshot.observed.pods.push(installation(4, "0 1 2", Some(0)).pods.remove(3));
    assert_state(&snapshot, Reason::Updating, "Scaling down to 3.");
}

#[test]
fn a_retired_role_is_deleted_once_no_pod_can_declare_it() {
    let with_retired_roles = |anonymous_rules: Value| {
        let mut snapshot = running("0 1 2", Some(0));
        let mark = snapshot.objects.get_mut("ConfigMap balsa-founding").unwrap();
        mark.data["data"] = json!({"cluster": "c1"});
        let retired = json!(["anonymous", "gone", "shop"]).to_string();
        mark.annotations_mut().insert("balsa.kv/declared-roles".into(), retired);
        snapshot.observed.roles = typed(json!([
            {"role": "anonymous", "allow": anonymous_rules, "members": []},
            {"role": "shop", "allow": [], "members": []},
        ]));
        snapshot
    };
    assert_eq!(reconcile(&mut with_retired_roles(json!([]))), "delete role shop");
    let mut snapshot = with_retired_roles(json!([{"prefix": "", "can": ["read"]}]));
    assert_eq!(reconcile(&mut snapshot), "delete role anonymous, delete role shop");

    let obstacles: [fn(&mut Snapshot); 3] = [
        |snapshot| set(snapshot).revision = "new".into(),
        |snapshot| snapshot.foreign_change = Some("spec.template".into()),
        |snapshot| drop(snapshot.cluster.spec.config.insert("a".into(), json!(1))),
    ];
    for (number, obstacle) in obstacles.into_iter().enumerate() {
        let mut snapshot = with_retired_roles(json!([]));
        obstacle(&mut snapshot);
        assert!(!reconcile(&mut snapshot).contains("delete role"), "obstacle {number}");
    }
}

#[test]
fn only_the_bound_claims_of_members_grow() {
    let mut snapshot = running("0 1", Some(0));
    snapshot.observed.claims = installation(4, "0", Some(0)).claims;
    snapshot.observed.claims[1].bound = false;
    snapshot.cluster.spec.persistence.size.0 = "16Gi".into();
    assert_eq!(reconcile(&mut snapshot), "expand data-balsa-0");
}

#[test]
fn a_size_is_too_small_only_below_both_the_template_and_every_claim() {
    for (template, claim, is_rejected) in
        [("16Gi", "16Gi", true), ("16Gi", "8Gi", false), ("8Gi", "16Gi", false), ("4Gi", "16Gi", false)]
    {
        let mut snapshot = running("0", Some(0));
        set(&mut snapshot).volume_size = Some(template.into());
        snapshot.observed.claims[0].requested = Some(claim.into());
        reconcile(&mut snapshot);
        let is_invalid = plan(&snapshot).states.iter().any(|state| state.reason == Reason::InvalidSpec);
        assert_eq!(is_invalid, is_rejected, "{template} and {claim}");
    }
}

#[test]
fn a_new_cluster_adopts_a_restored_key_and_the_state_of_earlier_nodes() {
    let labels = json!({"app.kubernetes.io/name": "balsa"});
    for (name, mut object) in [
        (
            "Secret balsa-key",
            json!({"kind": "Secret", "metadata": {"name": "balsa-key"}, "data": {"cluster.key": "a2V5"}}),
        ),
        (
            "ConfigMap balsa-ca",
            json!({"kind": "ConfigMap", "metadata": {"name": "balsa-ca", "labels": labels}}),
        ),
    ] {
        let mut snapshot = new(json!({}));
        object["apiVersion"] = json!("v1");
        snapshot.objects.insert(name.into(), typed(object));
        assert!(reconcile(&mut snapshot).ends_with("StatefulSet balsa"), "{name}");
    }
}
