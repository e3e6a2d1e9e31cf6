//! The state of the quorum, on which the verdict and the findings about members depend.

use crate::facts::StatusFacts;
use crate::rules::FindingCode;
use balsa_wire::cluster::{ClusterAnswer, Health, Member, Phase, quorum_size};
use balsa_wire::verdict::{Fault, Tone};

/// A member counts as reachable if this node heard from it within this many milliseconds.
const REACHED_MS: u64 = 3_000;

/// The state of the quorum, as one node sees it.
pub(crate) enum Quorum<'a> {
    /// The node is not a running member.
    Outside,
    /// No reachable voter has an intact store. These have none.
    NoIntactStore(Vec<&'a Member>),
    /// There is no leader, although a quorum is within reach or the voters are unknown.
    Electing,
    /// There is no leader, and these voters lack the disk space to lead or vote.
    NoSpace(Vec<&'a Member>),
    /// There is no leader, because these voters cannot be reached.
    Lost(Vec<&'a Member>),
    /// There is a leader, but no recent report from it.
    Unreported,
    /// The leader has reported on every voter.
    Led(VoterCounts),
}

impl Quorum<'_> {
    pub(crate) fn of(facts: &StatusFacts) -> Quorum<'_> {
        let cluster = &facts.cluster;
        if !matches!(cluster.phase, Phase::Running | Phase::Other) {
            return Quorum::Outside;
        }

        // An intact voter repairs the others once it leads.
        let (affected, intact): (Vec<&Member>, Vec<&Member>) =
            cluster.voters().partition(|member| lacks_store(cluster, member));
        let may_repair =
            |member: &&Member| member.leader || (cluster.leader.is_none() && is_reached(cluster, member));
        if !affected.is_empty() && !intact.iter().any(may_repair) {
            return Quorum::NoIntactStore(affected);
        }

        if cluster.leader.is_some() {
            let is_unreported = cluster.voters().any(|member| member.health == Health::Unknown);
            return if is_unreported { Quorum::Unreported } else { Quorum::Led(VoterCounts::of(cluster)) };
        }

        let all = cluster.voters().count();
        let silent: Vec<&Member> = cluster.voters().filter(|member| !is_reached(cluster, member)).collect();
        if all > 0 && all - silent.len() < quorum_size(all) {
            return Quorum::Lost(silent);
        }
        let low: Vec<&Member> = cluster.voters().filter(|member| member.disk_low).collect();
        if low.is_empty() { Quorum::Electing } else { Quorum::NoSpace(low) }
    }
}

/// The voter counts that determine the cluster's fault tolerance, as seen by a node that knows a leader.
pub(crate) struct VoterCounts {
    pub(crate) all: usize,
    /// The size of a quorum.
    pub(crate) needed: usize,
    /// The number of voters that acknowledge writes under the current leader.
    pub(crate) acknowledging: usize,
    /// The number of voters that acknowledge writes and could also elect another leader.
    pub(crate) healthy: usize,
}

impl VoterCounts {
    fn of(cluster: &ClusterAnswer) -> VoterCounts {
        let all = cluster.voters().count();
        let healthy = cluster.voters().filter(|member| member.health == Health::Healthy).count();
        let still_acknowledges = |member: &&Member| {
            member.health != Health::Healthy
                && matches!(
                    cluster.diagnostics.fault_of(member),
                    Some(Fault::Partitioned | Fault::StoreDamaged)
                )
        };
        let acknowledging = healthy + cluster.voters().filter(still_acknowledges).count();
        VoterCounts { all, needed: quorum_size(all), acknowledging, healthy }
    }

    /// Returns how many more voter failures the cluster can tolerate.
    pub(crate) fn spare(&self) -> usize {
        self.healthy.saturating_sub(self.needed)
    }

    /// Returns whether enough voters acknowledge writes to commit them.
    pub(crate) fn has_quorum(&self) -> bool {
        self.acknowledging >= self.needed
    }

    /// Returns the severity of a finding about a voter that is out of the quorum.
    pub(crate) fn tone(&self) -> Tone {
        if self.has_quorum() { Tone::Warning } else { Tone::Bad }
    }

    /// Returns the code of a finding about a voter that is out of the quorum.
    pub(crate) fn code(&self) -> FindingCode {
        if self.spare() == 0 { FindingCode::QuorumAtRisk } else { FindingCode::MemberDown }
    }
}

/// Returns whether a member has a fault, even if another one is more pressing.
pub(crate) fn has_fault(cluster: &ClusterAnswer, member: &Member, fault: Fault) -> bool {
    cluster.diagnostics.faults.iter().any(|found| found.id == member.id && found.fault == fault)
}

/// Returns whether a member's store is damaged or discarded.
pub(crate) fn lacks_store(cluster: &ClusterAnswer, member: &Member) -> bool {
    has_fault(cluster, member, Fault::StoreDamaged) || has_fault(cluster, member, Fault::StoreDiscarded)
}

/// Returns whether a member does not respond to the leader. One with a fault responds, but has the same health.
pub(crate) fn is_silent(cluster: &ClusterAnswer, member: &Member) -> bool {
    member.health == Health::Unreachable && cluster.diagnostics.fault_of(member).is_none()
}

/// Returns the time since this node heard from a member, in milliseconds.
pub(crate) fn heard_ago(cluster: &ClusterAnswer, member: &Member) -> Option<u64> {
    cluster.standing.iter().find(|standing| standing.id == member.id)?.heard_ms_ago
}

/// Returns whether a member is the responding node, or was heard from recently.
fn is_reached(cluster: &ClusterAnswer, member: &Member) -> bool {
    Some(&member.id) == cluster.node.as_ref() || heard_ago(cluster, member).is_some_and(|ms| ms < REACHED_MS)
}
