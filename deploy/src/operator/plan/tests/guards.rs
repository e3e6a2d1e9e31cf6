//! Tests of the conditions that keep the plan from acting on foreign, stale or unchecked state.

use super::*;
use crate::operator::accepted::secret_references;

#[test]
fn no_spec_is_accepted_while_another_owner_has_one_of_its_names() {
    for name in ["StatefulSet balsa", "Service balsa", "ConfigMap balsa-ca"] {
        let metadata =
            json!({"annotations": {OWNER: "other"}, "labels": {"app.kubernetes.io/name": "other"}});
        let mut snapshot = new(json!({}));
        snapshot.objects.insert(name.into(), typed(json!({"metadata": metadata})));
        assert_eq!(reconcile(&mut snapshot), "", "{name}");
        assert_eq!(snapshot.accepted, None, "{name}");
    }
}

#[test]
fn an_object_that_another_owner_has_taken_over_is_not_overwritten() {
    for name in ["StatefulSet balsa", "Service balsa"] {
        let mut snapshot = running("0 1 2", Some(0));
        snapshot.objects.get_mut(name).unwrap().annotations_mut().insert(OWNER.into(), "other".into());
        assert_eq!(reconcile(&mut snapshot), "", "{name}");
        assert_state(&snapshot, Reason::InvalidSpec, "does not belong to this resource");
    }
}

#[test]
fn an_update_is_conditional_on_the_version_that_was_read() {
    let mut snapshot = running("0 1 2", Some(0));
    let service = snapshot.objects.get_mut("Service balsa").unwrap();
    service.metadata.resource_version = Some("7".into());
    service.data["spec"]["type"] = json!("NodePort");

    let Some(Step::Apply(update)) = plan(&snapshot).steps.pop() else { panic!("the drift is not corrected") };
    assert_eq!(update.resource_version().as_deref(), Some("7"));
}

#[test]
fn a_terminating_object_is_not_deleted_again() {
    let mut snapshot = running("0 1 2", Some(0));
    let now = json!(snapshot.now);
    snapshot.cluster.spec.network_policy.enabled = false;
    snapshot.objects.get_mut("NetworkPolicy balsa").unwrap().metadata.deletion_timestamp = typed(now.clone());
    snapshot.check = typed(json!({"metadata": {"name": "balsa-check-settings", "deletionTimestamp": now}}));
    assert_eq!(reconcile(&mut snapshot), "");
}

#[test]
fn a_running_cluster_whose_status_was_lost_is_checked_before_it_changes() {
    let mut snapshot = running("0 1 2", Some(0));
    snapshot.accepted = None;
    assert_eq!(reconcile(&mut snapshot), "check");
}

#[test]
fn settings_are_not_checked_while_no_pod_runs() {
    let mut stopped = running("0 1 2", Some(0));
    set(&mut stopped).replicas = 0;
    stopped.observed.pods.clear();

    for mut snapshot in [stopped, new(json!({}))] {
        snapshot.cluster.spec.replica_count = 0;
        snapshot.cluster.spec.config.insert("a".into(), json!(1));
        let steps = reconcile(&mut snapshot);
        assert!(!steps.contains("check") && steps.ends_with("StatefulSet balsa"), "{steps}");
    }
}

#[test]
fn a_recreated_stateful_set_keeps_the_members_of_the_previous_one() {
    let mut snapshot = running("0 1 2 3 4", Some(0));
    snapshot.cluster.status = Some(ClusterStatus { replicas: 5, ..Default::default() });
    snapshot.cluster.spec.replica_count = 3;
    snapshot.observed.set = None;
    snapshot.objects.remove("StatefulSet balsa");

    reconcile(&mut snapshot);
    assert_eq!(snapshot.objects["StatefulSet balsa"].data["spec"]["replicas"], 5);
}

#[test]
fn ready_pods_without_a_leader_are_not_scaled_down() {
    let mut snapshot = running("0 1 2", None);
    snapshot.observed.pods.iter_mut().for_each(|pod| pod.ready = true);
    snapshot.cluster.spec.replica_count = 1;
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::ScalingBlocked, "there is no leader");
}

#[test]
fn the_stateful_set_is_not_recreated_while_a_member_is_down() {
    for (members, steps) in [("0 1 2", "delete StatefulSet balsa"), ("0 1 2?", "")] {
        let mut snapshot = running(members, Some(0));
        snapshot.cluster.spec.persistence.size.0 = "16Gi".into();
        for claim in &mut snapshot.observed.claims {
            claim.requested = Some("16Gi".into());
            claim.capacity = Some("16Gi".into());
        }
        assert_eq!(reconcile(&mut snapshot), steps, "{members}");
    }
}

#[test]
fn a_check_fails_if_it_does_not_finish_and_is_repeated_after_a_failure() {
    let starting = json!({"waiting": {"reason": "ContainerCreating"}});
    let exited = |code: i32| json!({"terminated": {"exitCode": code}});
    for (state, seconds, expected) in [
        (starting.clone(), 120, "Pending"),
        (starting, 121, "does not finish"),
        (exited(2), 300, "exit code 2"),
        (exited(2), 301, "Outdated"),
        (exited(0), 301, "Passed"),
    ] {
        let mut snapshot = new(json!({}));
        let template = PodTemplateSpec::default();
        let mut pod = check::pod(&snapshot, &template);
        pod.status = typed(
            json!({"startTime": snapshot.now, "containerStatuses": [{"name": "balsa", "state": state}]}),
        );
        snapshot.now = Timestamp::from_second(seconds).unwrap();

        let verdict = format!("{:?}", check::verdict(&snapshot, &pod, &template));
        assert!(verdict.contains(expected), "{state} after {seconds} s: {verdict}");
    }
}

#[test]
fn the_pod_of_a_check_is_no_member_and_mounts_no_claim() {
    let snapshot = running("0 1 2", Some(0));
    let pod = check::pod(&snapshot, &snapshot.accepted.as_ref().unwrap().template);
    assert_eq!(pod.labels()["app.kubernetes.io/component"], "check-settings");
    assert!(!json!(pod).to_string().contains("persistentVolumeClaim"));
}

#[test]
fn a_missing_secret_is_rejected_only_if_it_would_replace_a_working_one() {
    let is_valid = |old: &str, name: &str, exists: bool| {
        let mut snapshot = new(json!({"backup": {"secret": old}}));
        snapshot.accepted = Some(Accepted::candidate(&snapshot).unwrap());
        snapshot.cluster.spec.backup.secret = name.into();
        snapshot.secrets.clear();
        if exists {
            snapshot.secrets.insert(name.into(), [].into());
        }
        Accepted::candidate(&snapshot).is_ok()
    };
    assert!(!is_valid("s3", "s4", false));
    assert!(is_valid("s3", "s4", true));
    assert!(is_valid("s3", "s3", false), "the Secret was deleted");
    assert!(is_valid("s3", "", false), "no Secret is wanted");
    assert!(is_valid("missing", "s4", false), "the previous Secret never existed");
}

#[test]
fn invalid_prefix_rules_are_not_applied() {
    let mut snapshot = running("0 1 2", Some(0));
    snapshot.cluster.spec.security.prefixes = typed(json!({"shop/": 1}));
    assert_eq!(reconcile(&mut snapshot), "");
    assert_state(&snapshot, Reason::InvalidSpec, "security.prefixes");
}

#[test]
fn no_member_of_an_open_cluster_restarts_without_a_decision() {
    for decision in
        [json!({"allowAnonymous": true}), json!({"closed": true}), json!({"roles": {"anonymous": {}}})]
    {
        let mut snapshot = running("0 1 2", Some(0));
        set_anonymous(&mut snapshot, Anonymous::Everything);
        snapshot.cluster.spec.config = typed(json!({"log_filter": "debug"}));
        assert_eq!(reconcile(&mut snapshot), "");
        assert_state(&snapshot, Reason::InvalidSpec, "set security.allowAnonymous");

        snapshot.cluster.spec.security = typed(decision);
        assert!(reconcile(&mut snapshot).starts_with("check"));
    }
}

#[test]
fn no_secret_is_read_whose_name_could_change_the_url() {
    let sources = ["s3.eu-1", "..", "a/b", ""].map(|name| json!({"secretRef": {"name": name}}));
    let template: PodTemplateSpec =
        typed(json!({"spec": {"containers": [{"name": "balsa", "envFrom": sources}]}}));
    assert_eq!(Vec::from_iter(secret_references(&template).into_keys()), ["s3.eu-1"]);
}
