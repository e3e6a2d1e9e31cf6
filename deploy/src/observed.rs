//! A snapshot of an installation as plain data, combining the Kubernetes objects with each node's view of the
//! cluster.

use crate::backup_settings::BackupSettings;
use crate::objects::split_image;
use balsa_diagnosis::topology::Domain;
use balsa_diagnosis::{Place, StatusFacts, plugin_command};
use balsa_wire::access::RoleState;
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::{ClusterAnswer, Health, Member, MembershipKind, Role};
use balsa_wire::verdict::{Diagnostics, Fault, Finding, MemberLocation, Topology};
use k8s_openapi::jiff::Timestamp;
use std::collections::BTreeSet;

/// A snapshot of one Balsa installation on Kubernetes.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Observed {
    /// The installation's namespace.
    pub namespace: String,
    /// The name of the StatefulSet.
    pub name: String,
    /// The StatefulSet, or `None` if it does not exist.
    pub set: Option<Set>,
    /// The StatefulSet's Pods, sorted by ordinal.
    pub pods: Vec<Pod>,
    /// The StatefulSet's volume claims, sorted by ordinal. Includes claims that no Pod currently uses.
    pub claims: Vec<Claim>,
    /// The ID of the cluster that was bootstrapped in this installation, according to the bootstrap
    /// ConfigMap.
    pub mark: Option<String>,
    /// The other StatefulSets whose Pods have this installation's labels, and so receive requests through its
    /// Services.
    pub same_selector: BTreeSet<String>,
    /// The cluster's RBAC roles, or `None` if they were not requested or could not be read.
    pub roles: Option<Vec<RoleState>>,
    /// One entry for each unused host and zone that could run a member.
    pub unused_domains: Vec<Domain>,
}

/// The bootstrap mark: a record in the installation's ConfigMap of the cluster that belongs to it. It stops
/// nodes with empty volumes from bootstrapping a second cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BootstrapMark {
    /// The ID of the installation's current cluster.
    pub cluster: Option<String>,
    /// The IDs of clusters that a recovery or restore abandoned, oldest first. The nodes of those clusters
    /// must never start again.
    pub given_up: Vec<String>,
    /// The ID of the cluster that a recovery was about to create (the ConfigMap key `heir`). If the recovery
    /// was interrupted, this cluster may exist on a volume that has not been inspected since.
    pub successor: Option<String>,
}

impl BootstrapMark {
    /// Returns the list of abandoned clusters with `more` appended and the `active` cluster removed.
    pub fn with_given_up<'a>(
        &self,
        more: impl IntoIterator<Item = &'a String>,
        active: Option<&str>,
    ) -> Vec<String> {
        let mut all = self.given_up.clone();
        for cluster in more {
            if !all.contains(cluster) {
                all.push(cluster.clone());
            }
        }
        all.retain(|cluster| Some(cluster.as_str()) != active);
        all
    }

    /// Returns whether a recovery or restore abandoned `cluster`.
    pub fn gave_up(&self, cluster: &str) -> bool {
        self.given_up.iter().any(|given_up| given_up == cluster)
    }
}

/// The relevant parts of a StatefulSet's spec and status.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Set {
    /// The desired number of Pods.
    pub replicas: u32,
    /// The node image in the Pod template.
    pub image: String,
    /// The revision of the latest Pod template (`status.updateRevision`).
    pub revision: String,
    /// The Pod template revision of the last completed rollout. Pods with an ordinal below the rolling update
    /// partition stay at this revision.
    pub current_revision: String,
    /// The rolling update partition. Pods with a lower ordinal are not updated.
    pub partition: u32,
    /// Whether the StatefulSet controller has observed the latest spec.
    pub is_current: bool,
    /// Whether the StatefulSet is being deleted.
    pub being_deleted: bool,
    /// The number of Pods that have been ready for at least `minReadySeconds`.
    pub available: u32,
    /// The number of initial members that bootstrap the cluster, from the chart's annotation.
    pub initial_size: Option<u32>,
    /// Whether the retention policy deletes a Pod's volume when the StatefulSet is scaled down.
    pub deletes_volumes: bool,
    /// The RBAC roles that the StatefulSet declares. The chart declares `anonymous` to require
    /// authentication.
    pub declared_roles: BTreeSet<String>,
    /// Whether the nodes may serve a cluster without authentication.
    pub allows_anonymous: bool,
    /// The reason why the nodes reject the annotation with the roles.
    pub roles_error: Option<String>,
    /// The Pod template's access to backups.
    pub backups: BackupSettings,
    /// The size in the volume claim template, as a Kubernetes quantity.
    pub volume_size: Option<String>,
    /// Whether a `BalsaCluster` owns the StatefulSet.
    pub is_managed: bool,
    /// Whether a recovery or restore has told the operator to leave the installation alone.
    pub is_paused: bool,
    /// The IDs of the members whose volumes `replace` has begun to delete.
    pub replacing: BTreeSet<String>,
    /// The Helm release that has installed the StatefulSet.
    pub helm: Option<HelmRecord>,
}

/// The state of a StatefulSet as its Helm release has recorded it, to which a rollback would return.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct HelmRecord {
    /// The release's name.
    pub release: String,
    /// The value `replicaCount`.
    pub replica_count: Option<u32>,
    /// Whether another tool has changed the node image. Only Helm 4 leaves evidence of that.
    pub lacks_image: bool,
}

/// The state of a Pod, and the status reported by the Balsa node inside it.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Pod {
    /// The Pod's ordinal, which is also the slot of its member.
    pub ordinal: u32,
    /// The Pod's UID.
    pub uid: String,
    /// The revision of the Pod template that the Pod was created from.
    pub revision: String,
    /// The image of the node's container.
    pub image: String,
    /// Whether the Pod's `Ready` condition is true.
    pub ready: bool,
    /// The time at which the Pod was created, or last became ready or unready.
    pub since: Timestamp,
    /// Whether the Pod is terminating.
    pub being_deleted: bool,
    /// The reason why the Pod is not running, as reported by Kubernetes.
    pub problem: Option<String>,
    /// The restart count of the node's container.
    pub restarts: u32,
    /// The Kubernetes node that the Pod is scheduled on.
    pub node: Option<String>,
    /// The zone of the Pod's Kubernetes node.
    pub zone: Option<String>,
    /// The reason why the Pod could not be scheduled on its Kubernetes node again, such as a cordon.
    pub host_obstacle: Option<String>,
    /// The Balsa node's view of the cluster, or `None` if the request for it failed.
    pub view: Option<ClusterAnswer>,
    /// The faults that the Balsa node has detected.
    pub diagnostics: Diagnostics,
    /// The findings in the Balsa node's own status.
    pub findings: Vec<Finding>,
    /// The Balsa node's view of scheduled backups, if they are enabled.
    pub backups: Option<BackupStatus>,
    /// The error from the status request to the Balsa node, if that request failed.
    pub request_error: Option<String>,
}

/// The reasons that Kubernetes gives for a container that is starting normally.
pub(crate) const STARTING: [&str; 3] = ["Pending", "ContainerCreating", "PodInitializing"];

impl Pod {
    /// Returns the reason why the Pod is not running, or `None` if it is running, starting or terminating.
    pub fn failure(&self) -> Option<&str> {
        let is_starting = |problem: &&str| STARTING.contains(problem);
        self.problem.as_deref().filter(|problem| !is_starting(problem) && !self.being_deleted)
    }

    /// Formats the Pod's ordinal and, if known, its Kubernetes node, as in `2 on worker-1`.
    pub fn place(&self) -> String {
        self.node
            .as_ref()
            .map_or_else(|| self.ordinal.to_string(), |node| format!("{} on {node}", self.ordinal))
    }
}

/// Returns the advice for a Pod that is stuck terminating. `pod` has the arguments that select it.
pub fn stuck_pod_advice(pod: &str) -> String {
    format!(
        "Kubernetes cannot finish deleting a Pod while its machine is unreachable. \
         If the machine is permanently lost, run `kubectl delete pod {pod} --force`"
    )
}

/// The state of a PersistentVolumeClaim.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Claim {
    /// The claim's name.
    pub name: String,
    /// The ordinal of the Pod that the claim belongs to.
    pub ordinal: u32,
    /// The claim's UID.
    pub uid: String,
    /// The Kubernetes node that the volume was provisioned for. A local volume stays there.
    pub host: Option<String>,
    /// Whether the claim is bound to a volume.
    pub bound: bool,
    /// The volume's capacity as a Kubernetes quantity, such as `8Gi`.
    pub capacity: Option<String>,
    /// The requested size, which exceeds the capacity while the volume is being expanded.
    pub requested: Option<String>,
    /// The storage class of a claim that has never had a volume.
    pub pending_class: Option<String>,
    /// Whether the claim has the annotations that keep GitOps tools from deleting it.
    pub is_protected: bool,
}

impl Observed {
    /// Returns advice to record a size or an image that the Helm release lacks, if there is one.
    pub(crate) fn helm_advice(&self) -> Option<String> {
        let set = self.set.as_ref().filter(|set| !set.is_managed)?;
        let helm = set.helm.as_ref()?;

        let mut values = Vec::new();
        if helm.replica_count.is_some_and(|count| count != set.replicas) {
            values.push(format!("replicaCount={}", set.replicas));
        }
        if helm.lacks_image {
            let (repository, tag) = split_image(&set.image);
            let tag = tag.get(1..).unwrap_or("latest");
            values.push(format!("image.repository={repository} --set-string image.tag={tag}"));
        }

        let (namespace, release) = (&self.namespace, &helm.release);
        (!values.is_empty()).then(|| {
            format!(
                "Record the change with `helm -n {namespace} upgrade {release} CHART --reuse-values --set {}`, \
                 so that a rollback keeps it. Use the chart's installed version.",
                values.join(",")
            )
        })
    }

    /// Returns the installation's namespace and name, which are used to build the commands that health
    /// findings suggest.
    pub fn place(&self) -> Place {
        Place::Kubernetes { namespace: self.namespace.clone(), stateful_set: self.name.clone() }
    }

    /// Returns the command that runs the plugin with `arguments` on this installation.
    pub fn command(&self, arguments: &str) -> String {
        plugin_command(&self.namespace, &self.name, arguments)
    }

    /// Returns the leader's view of the cluster. If several nodes claim to lead, the highest term wins,
    /// because a deposed leader may not have noticed yet.
    pub fn leader(&self) -> Option<&ClusterAnswer> {
        let views = self.pods.iter().filter_map(|pod| pod.view.as_ref());
        views.filter(|view| view.role == Role::Leader && view.leader.is_some()).max_by_key(|view| view.term)
    }

    /// Returns the facts in one node's view, with the hosts and zones that Kubernetes knows.
    pub fn facts(&self, view: &ClusterAnswer) -> StatusFacts {
        let locate = |member: &Member| {
            let pod = self.pod(member.slot)?;
            Some(MemberLocation { id: member.id.clone(), host: pod.node.clone(), zone: pod.zone.clone() })
        };

        let mut cluster = view.clone();
        cluster.diagnostics = self.pod(view.slot).map(|pod| pod.diagnostics.clone()).unwrap_or_default();
        cluster.topology = Topology { members: view.members.iter().filter_map(locate).collect() };
        StatusFacts {
            place: self.place(),
            unused_domains: self.unused_domains.clone(),
            ..StatusFacts::of(cluster)
        }
    }

    /// Returns the fault of a member that responds, as the leader reports it.
    pub fn fault_of(&self, member: &Member) -> Option<Fault> {
        self.pod(self.leader()?.slot)?.diagnostics.fault_of(member)
    }

    /// Returns the Kubernetes node of a Pod or, if it is not scheduled, of its volume.
    pub fn host_of<'a>(&'a self, pod: &'a Pod) -> Option<&'a str> {
        pod.node.as_deref().or_else(|| self.claim(pod.ordinal)?.host.as_deref())
    }

    /// Returns the volume claim of the Pod with this ordinal, if it exists.
    pub fn claim(&self, ordinal: u32) -> Option<&Claim> {
        self.claims.iter().find(|claim| claim.ordinal == ordinal)
    }

    /// Returns the member list from the leader or, if there is no leader, from the node with the most recent
    /// log.
    pub fn members(&self) -> &[Member] {
        let views = self.pods.iter().filter_map(|pod| pod.view.as_ref());
        let best = self.leader().or_else(|| views.max_by_key(|view| (view.term, view.last_index)));
        best.map_or(&[], |view| &view.members)
    }

    /// Returns the Pod with this ordinal, if it exists.
    pub fn pod(&self, ordinal: u32) -> Option<&Pod> {
        self.pods.iter().find(|pod| pod.ordinal == ordinal)
    }

    /// Returns whether the cluster is fully healthy at `size` members: it has a leader, its members occupy
    /// exactly the slots `0..size`, all are caught-up voters, and every Pod is ready.
    pub fn is_healthy(&self, size: u32) -> bool {
        self.is_healthy_except(size, None)
    }

    /// Returns whether the cluster is fully healthy at `size` members, ignoring the health of the Pod and the
    /// member at slot `except`.
    pub fn is_healthy_except(&self, size: u32, except: Option<u32>) -> bool {
        let Some(leader) = self.leader() else { return false };
        let has_all_slots = leader.members.iter().map(|member| member.slot).eq(0..size);
        has_all_slots && self.unhealthy(size).iter().all(|slot| Some(*slot) == except)
    }

    /// Returns the slots below `size` that lack a ready Pod, or a healthy voter according to the leader.
    pub fn unhealthy(&self, size: u32) -> Vec<u32> {
        let is_ready = |slot| self.pod(slot).is_some_and(|pod| pod.ready && !pod.being_deleted);
        let votes = |slot| {
            self.leader().is_none_or(|view| {
                view.members.iter().any(|member| member.slot == slot && is_healthy_voter(member))
            })
        };
        (0..size).filter(|slot| !is_ready(*slot) || !votes(*slot)).collect()
    }

    /// Returns the Pods that appear to be running but whose node did not respond, each with the request's
    /// error.
    pub fn unreachable(&self) -> impl Iterator<Item = (&Pod, &str)> {
        let runs = |pod: &&Pod| pod.problem.is_none() && !pod.being_deleted;
        self.pods.iter().filter(runs).filter_map(|pod| Some((pod, pod.request_error.as_deref()?)))
    }

    /// Returns the ordinal and claim name of each bound volume.
    pub fn volumes(&self) -> Vec<(u32, String)> {
        let bound = self.claims.iter().filter(|claim| claim.bound);
        bound.map(|claim| (claim.ordinal, claim.name.clone())).collect()
    }

    /// Returns the slots (Pod ordinals) of the voters in the most recent known member list.
    pub fn voters(&self) -> Vec<u32> {
        let voters = self.members().iter().filter(|member| member.membership == MembershipKind::Voter);
        voters.map(|member| member.slot).collect()
    }

    /// Returns a one-line summary of the leader and the members, for progress messages.
    pub fn summary(&self) -> String {
        let Some(leader) = self.leader() else {
            let responding = self.pods.iter().filter(|pod| pod.view.is_some()).count();
            return format!("no leader; {responding} of {} nodes respond", self.pods.len());
        };
        let members: Vec<String> = leader.members.iter().map(describe_member).collect();
        format!("leader slot {}; members {}", leader.slot, members.join(" "))
    }
}

/// Returns whether a member is a voter that is reachable and less than [`LAG_MAX`] entries behind the leader.
pub fn is_healthy_voter(member: &Member) -> bool {
    member.membership == MembershipKind::Voter
        && member.health == Health::Healthy
        && member.lag.is_some_and(|lag| lag < LAG_MAX)
}

/// The replication lag, in log entries, at which a member no longer counts as caught up.
pub const LAG_MAX: u64 = 1_000;

fn describe_member(member: &Member) -> String {
    let learner = if member.membership == MembershipKind::Voter { "" } else { " (learner)" };
    let unhealthy = if member.health == Health::Unreachable { " (unhealthy)" } else { "" };
    format!("{}{learner}{unhealthy}", member.slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;

    /// A partitioned leader does not know that it was deposed, and its log may be longer than the new
    /// leader's.
    #[test]
    fn leader_with_the_highest_term_wins() {
        let mut seen = installation(3, "0 1 2", Some(2));
        let deposed = seen.pods[0].view.as_mut().unwrap();
        (deposed.role, deposed.leader, deposed.term) = (Role::Leader, deposed.node.clone(), 3);
        (deposed.last_index, deposed.members) = (900, installation(3, "0 1? 2?", Some(0)).members().to_vec());
        assert_eq!(seen.leader().map(|view| view.slot), Some(2));
        assert!(seen.is_healthy(3), "{}", seen.summary());
        // When no node leads, the member list comes from the node with the higher Raft term, even if another
        // node has a longer log.
        for pod in &mut seen.pods {
            pod.view.as_mut().unwrap().role = Role::Follower;
        }
        assert!(seen.members().iter().all(|member| member.health == Health::Healthy));
    }

    #[test]
    fn abandoned_list_keeps_order_and_omits_the_active_cluster() {
        let given_up = ["a", "b"].map(str::to_owned).into();
        let mark = BootstrapMark { cluster: Some("a".into()), given_up, successor: Some("c".into()) };
        let more = ["c", "a"].map(str::to_owned);
        assert_eq!(mark.with_given_up(&more, None), ["a", "b", "c"]);
        assert_eq!(mark.with_given_up(&more, Some("b")), ["a", "c"]);
        assert!(mark.gave_up("b") && !mark.gave_up("c"));
    }

    #[test]
    fn a_node_that_names_no_leader_does_not_lead() {
        let mut seen = installation(3, "0 1 2", None);
        seen.pods[0].view.as_mut().unwrap().role = Role::Leader;
        assert_eq!(seen.leader(), None);
    }

    #[test]
    fn a_healthy_voter_is_reachable_and_known_to_be_caught_up() {
        let healthy = installation(1, "0", Some(0)).members()[0].clone();
        assert!(is_healthy_voter(&Member { lag: Some(LAG_MAX - 1), ..healthy.clone() }));
        for member in [
            Member { membership: MembershipKind::Learner, ..healthy.clone() },
            Member { health: Health::Unreachable, ..healthy.clone() },
            Member { lag: Some(LAG_MAX), ..healthy.clone() },
            Member { lag: None, ..healthy },
        ] {
            assert!(!is_healthy_voter(&member), "{member:?}");
        }
    }

    #[test]
    fn a_healthy_slot_has_a_ready_pod_and_a_healthy_voter() {
        let mut seen = installation(5, "0 1 2 3< 4", Some(0));
        seen.pods[1].ready = false;
        seen.pods[2].being_deleted = true;
        seen.pods.pop();
        assert_eq!(seen.unhealthy(5), [1, 2, 3, 4]);
    }

    #[test]
    fn a_cluster_with_a_surplus_member_is_not_healthy() {
        assert!(!installation(3, "0 1 2 3", Some(0)).is_healthy(3));
    }
}
