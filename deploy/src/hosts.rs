//! The Kubernetes nodes that the members run on. Reading them needs a cluster-wide permission, so everything
//! here is optional.

use crate::context::Context;
use crate::observed::Observed;
use balsa_diagnosis::topology::Domain;
use k8s_openapi::api::core::v1::{Node, Taint, Toleration};
use kube::api::ListParams;
use kube::{Api, ResourceExt};
use std::collections::BTreeSet;
use std::time::Duration;

const ZONE: &str = "topology.kubernetes.io/zone";
/// The number of hosts that are listed in search of an unused one.
const SAMPLE: u32 = 16;
const TIMEOUT: Duration = Duration::from_secs(5);

impl Context {
    /// Adds the facts about hosts to `observed`, as far as they can be read. `tolerations` are those of the
    /// Pod template.
    pub(crate) async fn observe_hosts(&self, observed: &mut Observed, tolerations: &[Toleration]) {
        let api: Api<Node> = Api::all(self.client.clone());
        let names: BTreeSet<&str> = observed.pods.iter().filter_map(|pod| observed.host_of(pod)).collect();

        // The sample may lack hosts that members run on, so those are read by name.
        let read = async {
            let mut hosts = api.list(&ListParams::default().limit(SAMPLE)).await?.items;
            for name in names {
                if hosts.iter().all(|host| host.name_any() != name) {
                    hosts.extend(api.get_opt(name).await?);
                }
            }
            Ok::<_, kube::Error>(hosts)
        };
        if let Ok(Ok(hosts)) = tokio::time::timeout(TIMEOUT, read).await {
            add_hosts(observed, &hosts, tolerations);
        }
    }
}

/// Adds each Pod's zone and host obstacle to `observed`, and the unused hosts and zones that could run a
/// member.
fn add_hosts(observed: &mut Observed, hosts: &[Node], tolerations: &[Toleration]) {
    for at in 0..observed.pods.len() {
        let name = observed.host_of(&observed.pods[at]);
        let Some(host) = hosts.iter().find(|host| host.metadata.name.as_deref() == name) else { continue };
        observed.pods[at].zone = host.labels().get(ZONE).cloned();
        observed.pods[at].host_obstacle = obstacle(host, tolerations);
    }

    let mut zones: BTreeSet<&String> = observed.pods.iter().filter_map(|pod| pod.zone.as_ref()).collect();
    let is_unused = |host: &Node| observed.pods.iter().all(|pod| pod.node != host.metadata.name);
    for host in hosts.iter().filter(|host| is_unused(host) && obstacle(host, tolerations).is_none()) {
        observed.unused_domains.push(Domain::Host);
        if host.labels().get(ZONE).is_some_and(|zone| zones.insert(zone)) {
            observed.unused_domains.push(Domain::Zone);
        }
    }
}

/// Returns why the scheduler would not put a member's Pod on `host`, such as `node2 is cordoned`.
fn obstacle(host: &Node, tolerations: &[Toleration]) -> Option<String> {
    let is_tolerated = |taint: &Taint| tolerations.iter().any(|toleration| tolerates(toleration, taint));
    let mut taints = host.spec.as_ref()?.taints.iter().flatten();
    let taint = taints.find(|taint| taint.effect != "PreferNoSchedule" && !is_tolerated(taint))?;
    Some(match taint.key.as_str() {
        "node.kubernetes.io/unschedulable" => format!("{} is cordoned", host.name_any()),
        key => format!("{} has the taint {key}", host.name_any()),
    })
}

/// Returns whether a toleration matches a taint. An empty key or effect matches all of them.
fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let matches =
        |own: &Option<String>, text: &str| own.as_ref().is_none_or(|own| own.is_empty() || own == text);
    let has_value = toleration.operator.as_deref() == Some("Exists")
        || toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default();
    matches(&toleration.key, &taint.key) && matches(&toleration.effect, &taint.effect) && has_value
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::objects::typed;
    use crate::sample::installation;
    use serde_json::json;

    #[test]
    fn only_a_taint_that_the_pods_do_not_tolerate_is_an_obstacle() {
        let host = |name: &str, key: &str, effect: &str| {
            typed(json!({"metadata": {"name": name}, "spec": {"taints": [{"key": key, "effect": effect}]}}))
        };
        let hosts = [
            host("node-0", "node.kubernetes.io/unschedulable", "NoSchedule"),
            host("node-1", "storage", "NoSchedule"),
            host("node-2", "old", "PreferNoSchedule"),
            host("unused", "storage", "NoSchedule"),
        ];
        for (tolerations, second) in [
            (json!([]), Some("node-1 has the taint storage")),
            (json!([{"key": "storage", "value": "ssd"}]), Some("node-1 has the taint storage")),
            (json!([{"key": "storage", "operator": "Exists"}]), None),
        ] {
            let mut observed = installation(3, "0 1 2", Some(0));
            // A Pod that waits for its host is found through its volume.
            observed.claims[0].host = observed.pods[0].node.take();
            add_hosts(&mut observed, &hosts, &typed::<Vec<_>>(tolerations));
            let obstacles = Vec::from_iter(observed.pods.iter().map(|pod| pod.host_obstacle.as_deref()));
            assert_eq!(obstacles, [Some("node-0 is cordoned"), second, None]);
            assert_eq!(observed.unused_domains.is_empty(), second.is_some());
        }
    }

    #[test]
    fn each_unused_host_and_zone_counts_once() {
        let hosts = [("node-0", "x"), ("a", "x"), ("b", "y"), ("c", "y")]
            .map(|(name, zone)| typed(json!({"metadata": {"name": name, "labels": {ZONE: zone}}})));
        let mut observed = installation(3, "0 1 2", Some(0));
        add_hosts(&mut observed, &hosts, &[]);
        assert_eq!(observed.unused_domains, [Domain::Host, Domain::Host, Domain::Zone, Domain::Host]);
    }
}
