//! The state of an installation at one moment, as plain data: what Kubernetes reports, and what each node reports.

use balsa_wire::cluster::{ClusterAnswer, Health, Member, MembershipKind, Role};
use balsa_wire::verdict::{Diagnostics, Finding, Place, Verdict, assess};

/// An installation.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Observed {
    /// The namespace.
    pub namespace: String,
    /// The name of the StatefulSet.
    pub name: String,
    /// Its StatefulSet, if there is one of that name.
    pub set: Option<Set>,
    /// Its Pods, by ordinal.
    pub pods: Vec<Pod>,
    /// The claims of its volumes, by ordinal, including those that no Pod uses now.
    pub claims: Vec<Claim>,
    /// The cluster that was founded here, according to the founding mark.
    pub mark: Option<String>,
}

/// The founding mark, in the installation's ConfigMap.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Mark {
    /// The cluster that lives here.
    pub cluster: Option<String>,
    /// Clusters that were given up and must not come back.
    pub given_up: Vec<String>,
    /// The cluster that a recovery was about to create. It may exist on a volume that has not been seen since.
    pub heir: Option<String>,
}

impl Mark {
    /// All clusters that were given up, including `more`, but without `lives`.
    pub fn with_given_up<'a>(
        &self,
        more: impl IntoIterator<Item = &'a String>,
        lives: Option<&str>,
    ) -> Vec<String> {
        let mut all = self.given_up.clone();
        for cluster in more {
            if !all.contains(cluster) {
                all.push(cluster.clone());
            }
        }
        all.retain(|cluster| Some(cluster.as_str()) != lives);
        all
    }

    /// Whether this cluster was given up.
    pub fn gave_up(&self, cluster: &str) -> bool {
        self.given_up.iter().any(|given_up| given_up == cluster)
    }
}

/// A StatefulSet.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Set {
    /// The number of Pods wanted.
    pub replicas: u32,
    /// The node image wanted.
    pub image: String,
    /// The revision of the wanted Pod template, as Kubernetes names it.
    pub revision: String,
    /// The revision of the Pods that are held back: that of the last finished update.
    pub current_revision: String,
    /// Pods with a lower ordinal are not updated.
    pub partition: u32,
    /// The controller has seen the latest specification.
    pub is_current: bool,
    /// It is being deleted.
    pub being_deleted: bool,
    /// Pods that have been ready for as long as the StatefulSet requires before the next one is replaced.
    pub available: u32,
    /// How many nodes found the cluster, as recorded by the chart.
    pub initial_size: Option<u32>,
    /// Kubernetes deletes the volumes of Pods that are scaled in.
    pub deletes_volumes: bool,
}

/// A Pod, and what its node reports.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Pod {
    /// Its ordinal, which is also its member's slot.
    pub ordinal: u32,
    /// The revision of the template that it was created from.
    pub revision: String,
    /// Its image.
    pub image: String,
    /// Kubernetes considers it ready.
    pub ready: bool,
    /// It is being deleted.
    pub being_deleted: bool,
    /// Why it is not running, in Kubernetes' words.
    pub trouble: Option<String>,
    /// How many times its container was restarted.
    pub restarts: u32,
    /// The Kubernetes node that it is on.
    pub node: Option<String>,
    /// Its node's view of the cluster, if it answered.
    pub told: Option<ClusterAnswer>,
    /// The faults that its node reports.
    pub diagnostics: Diagnostics,
    /// The error if the node could not be asked.
    pub silence: Option<String>,
}

impl Pod {
    /// Returns why the Pod does not run, unless it is merely starting or stopping.
    pub fn failure(&self) -> Option<&str> {
        let is_starting = |trouble: &&str| ["ContainerCreating", "PodInitializing"].contains(trouble);
        self.trouble.as_deref().filter(|trouble| !is_starting(trouble) && !self.being_deleted)
    }

    /// Its ordinal, and the machine it is on, if known.
    pub fn place(&self) -> String {
        self.node
            .as_ref()
            .map_or_else(|| self.ordinal.to_string(), |node| format!("{} on {node}", self.ordinal))
    }
}

/// What to do about a Pod that does not stop.
pub const STOPS_NOT: &str = "Kubernetes keeps a Pod whose machine does not answer. \
     If the machine is gone for good: `kubectl delete pod NAME --force`";

/// A claim of a volume.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Claim {
    /// Its name.
    pub name: String,
    /// The ordinal of the Pod that it belongs to.
    pub ordinal: u32,
    /// It is bound to a volume.
    pub bound: bool,
    /// Its capacity, as Kubernetes writes it.
    pub capacity: Option<String>,
}

impl Observed {
    /// For the commands in advice.
    pub fn place(&self) -> Place {
        Place::Kubernetes { namespace: self.namespace.clone(), stateful_set: self.name.clone() }
    }

    /// The leader's view of the cluster. A deposed leader that does not know it yet has a lower term, and is ignored.
    pub fn leader(&self) -> Option<&ClusterAnswer> {
        let told = self.pods.iter().filter_map(|pod| pod.told.as_ref());
        told.filter(|told| told.role == Role::Leader && told.leader.is_some()).max_by_key(|told| told.term)
    }

    /// Returns the verdict and the findings for a node's view.
    pub fn assess(&self, told: &ClusterAnswer) -> (Verdict, Vec<Finding>) {
        let diagnostics = self.pod(told.slot).map(|pod| pod.diagnostics.clone()).unwrap_or_default();
        assess(told, &[], &diagnostics, &self.place())
    }

    /// The members as the leader knows them; without a leader, as the node with the most recent log does.
    pub fn members(&self) -> &[Member] {
        let told = self.pods.iter().filter_map(|pod| pod.told.as_ref());
        let best = self.leader().or_else(|| told.max_by_key(|told| (told.term, told.last_index)));
        best.map_or(&[], |told| &told.members)
    }

    /// The Pod of this ordinal.
    pub fn pod(&self, ordinal: u32) -> Option<&Pod> {
        self.pods.iter().find(|pod| pod.ordinal == ordinal)
    }

    /// Whether there is a leader, the members are exactly those at the slots below `size`, all of them healthy voters that
    /// are nearly up to date, and every Pod is ready.
    pub fn is_whole(&self, size: u32) -> bool {
        self.is_whole_but(size, None)
    }

    /// The same, but ignoring the state of the Pod and the member at slot `but`.
    pub fn is_whole_but(&self, size: u32, but: Option<u32>) -> bool {
        let Some(leader) = self.leader() else { return false };
        let slots: Vec<u32> = leader.members.iter().map(|member| member.slot).collect();
        let ready = |ordinal| self.pod(ordinal).is_some_and(|pod| pod.ready && !pod.being_deleted);
        slots == (0..size).collect::<Vec<_>>()
            && leader.members.iter().all(|member| Some(member.slot) == but || is_well(member))
            && (0..size).all(|ordinal| Some(ordinal) == but || ready(ordinal))
    }

    /// Pods that seem to run, but whose node could not be asked, with the error.
    pub fn silent(&self) -> impl Iterator<Item = (&Pod, &str)> {
        let runs = |pod: &&Pod| pod.trouble.is_none() && !pod.being_deleted;
        self.pods.iter().filter(runs).filter_map(|pod| Some((pod, pod.silence.as_deref()?)))
    }

    /// The volumes that exist, as ordinal and claim.
    pub fn volumes(&self) -> Vec<(u32, String)> {
        let bound = self.claims.iter().filter(|claim| claim.bound);
        bound.map(|claim| (claim.ordinal, claim.name.clone())).collect()
    }

    /// The slots of the voters, as far as known.
    pub fn voters(&self) -> Vec<u32> {
        let voters = self.members().iter().filter(|member| member.membership == MembershipKind::Voter);
        voters.map(|member| member.slot).collect()
    }

    /// A short summary for progress messages: the members and the leader.
    pub fn summary(&self) -> String {
        let Some(leader) = self.leader() else {
            let answering = self.pods.iter().filter(|pod| pod.told.is_some()).count();
            return format!("no leader; {answering} of {} nodes answer", self.pods.len());
        };
        let members: Vec<String> = leader.members.iter().map(brief).collect();
        format!("leader slot {}; members {}", leader.slot, members.join(" "))
    }
}

/// Whether a member is a voter, answers, and is nearly up to date.
pub fn is_well(member: &Member) -> bool {
    member.membership == MembershipKind::Voter
        && member.health == Health::Healthy
        && member.lag.is_some_and(|lag| lag < LAG_MAX)
}

/// A member this many entries behind is not up to date.
pub const LAG_MAX: u64 = 1_000;

fn brief(member: &Member) -> String {
    let learner = if member.membership == MembershipKind::Voter { "" } else { " (learner)" };
    let silent = if member.health == Health::Unreachable { " (silent)" } else { "" };
    format!("{}{learner}{silent}", member.slot)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;

    /// A leader that was cut off does not know that it was deposed, and may have appended more than the new one.
    #[test]
    fn the_leader_of_the_newer_term_is_believed() {
        let mut seen = installation(3, "0 1 2", Some(2));
        let deposed = seen.pods[0].told.as_mut().unwrap();
        (deposed.role, deposed.leader, deposed.term) = (Role::Leader, deposed.node.clone(), 3);
        (deposed.last_index, deposed.members) = (900, installation(3, "0 1? 2?", Some(0)).members().to_vec());
        assert_eq!(seen.leader().map(|told| told.slot), Some(2));
        assert!(seen.is_whole(3), "{}", seen.summary());
        // Without a leader, the newer term also comes before the longer log.
        for pod in &mut seen.pods {
            pod.told.as_mut().unwrap().role = Role::Follower;
        }
        assert!(seen.members().iter().all(|member| member.health == Health::Healthy));
    }

    #[test]
    fn what_goes_on_is_not_among_the_given_up_and_the_order_stays() {
        let given_up = ["a", "b"].map(str::to_owned).into();
        let mark = Mark { cluster: Some("a".into()), given_up, heir: Some("c".into()) };
        let more = ["c", "a"].map(str::to_owned);
        assert_eq!(mark.with_given_up(&more, None), ["a", "b", "c"]);
        assert_eq!(mark.with_given_up(&more, Some("b")), ["a", "c"]);
        assert!(mark.gave_up("b") && !mark.gave_up("c"));
    }
}
