//! Cluster status for operators: converts the engine's [`Status`] to the API's types and to the [facts](facts())
//! of a diagnosis, and logs persistent faults.
//!
//! This crate does no I/O, so the simulator can compare the status that each node reports with the true state
//! of the cluster.

pub mod error;
mod facts;
#[cfg(test)]
mod tests;

pub use facts::{count_own_problems, describe_outdated, facts, used_percent};

use balsa_engine::evidence::NoticeKind;
use balsa_engine::health::Impairment;
use balsa_engine::status::{MemberStatus, Phase, Role, Status};
use balsa_wire::cluster::{
    self as wire, ClusterAnswer, Health, Member, MembershipKind, StoreState, quorum_size,
};
use balsa_wire::verdict::{Diagnostics, Fault, MemberFault};
use std::collections::BTreeMap;

/// A fault is logged once it has lasted this long, and counts as over once it has been absent this long, in
/// ms. Elections and quick restarts therefore log nothing.
const SETTLE_MS: u64 = 5_000;

/// Describes the cluster as this node's engine sees it. The health assessment and the fields that come from other
/// sources keep their defaults.
pub fn describe(status: &Status, store: StoreState) -> ClusterAnswer {
    let mut cluster = ClusterAnswer::default();
    cluster.cluster = status.cluster.map(|id| id.to_string());
    cluster.node = status.node.map(|id| id.to_string());
    cluster.slot = status.slot;
    cluster.version = env!("CARGO_PKG_VERSION").to_owned();
    cluster.phase = match status.phase {
        Phase::Bootstrapping => wire::Phase::Founding,
        Phase::Joining => wire::Phase::Joining,
        Phase::Running => wire::Phase::Running,
        Phase::Removed => wire::Phase::Removed,
        Phase::Stopping => wire::Phase::Stopping,
    };
    cluster.waiting_for = status.waiting_for.clone();
    cluster.role = match status.role {
        Role::Follower => wire::Role::Follower,
        Role::Candidate => wire::Role::Candidate,
        Role::Leader => wire::Role::Leader,
        Role::Learner => wire::Role::Learner,
    };
    cluster.term = status.term.0;
    cluster.leader = status.leader.map(|id| id.to_string());
    cluster.leader_address = status.leader_client_address().map(str::to_owned);
    cluster.leader_changes = status.leader_changes;
    cluster.first_index = status.first_index.0;
    cluster.last_index = status.last_index.0;
    cluster.commit_index = status.commit_index.0;
    cluster.caught_up = status.caught_up;
    cluster.feature_level = status.feature_level;
    cluster.storage_full = status.storage_full.clone();
    cluster.store = store;
    cluster.members = status.members.iter().map(|member| describe_member(status, member)).collect();
    cluster
}

fn describe_member(status: &Status, member: &MemberStatus) -> Member {
    let is_this_node = status.node == Some(member.id);
    // Software versions are reported only by peers, so fill in this node's own version directly.
    let version =
        member.version.clone().or_else(|| is_this_node.then(|| env!("CARGO_PKG_VERSION").to_owned()));

    Member {
        id: member.id.to_string(),
        slot: member.slot,
        membership: membership(member.voter),
        leader: status.leader == Some(member.id),
        peer_address: member.peer_address.clone(),
        client_address: member.client_address.clone(),
        match_index: member.match_index.map(|index| index.0),
        lag: member.match_index.map(|index| status.last_index.0.saturating_sub(index.0)),
        health: match member.active {
            Some(true) => Health::Healthy,
            Some(false) => Health::Unreachable,
            None if is_this_node => Health::Healthy,
            None => Health::Unknown,
        },
        version,
        feature_level: member.feature_level,
        disk_low: member.is_low_on_disk,
    }
}

/// Returns the API's name for a voter or a learner.
pub fn membership(voter: bool) -> MembershipKind {
    if voter { MembershipKind::Voter } else { MembershipKind::Learner }
}

/// Lists the faults of responsive members. A damaged or discarded store is listed after any other fault of its
/// member.
pub fn diagnostics(status: &Status) -> Diagnostics {
    let mut faults = Vec::new();
    for member in &status.members {
        let first = pressing_fault(member);
        let of_store = store_fault(member).filter(|fault| Some(*fault) != first);
        let own = first.into_iter().chain(of_store);
        faults.extend(own.map(|fault| MemberFault { id: member.id.to_string(), fault }));
    }
    Diagnostics { faults, store_bytes: status.store_bytes }
}

/// Returns the fault that a member's impairment stands for.
fn pressing_fault(member: &MemberStatus) -> Option<Fault> {
    Some(match member.impairment? {
        // The engine replaces a store that it has deleted for a snapshot as it would a damaged one.
        Impairment::StoreDamaged | Impairment::Behind if has_discarded_store(member) => Fault::StoreDiscarded,
        impairment => fault_of(impairment),
    })
}

/// Returns the reason why a member cannot read its store, if there is one.
fn store_fault(member: &MemberStatus) -> Option<Fault> {
    let fault = if has_discarded_store(member) { Fault::StoreDiscarded } else { Fault::StoreDamaged };
    member.is_damaged.then_some(fault)
}

fn has_discarded_store(member: &MemberStatus) -> bool {
    member.space.is_some_and(|space| space.has_discarded_store)
}

fn fault_of(impairment: Impairment) -> Fault {
    match impairment {
        Impairment::StoreDamaged => Fault::StoreDamaged,
        Impairment::DiskFull => Fault::DiskFull,
        Impairment::DiskStalled => Fault::DiskStalled,
        Impairment::Behind => Fault::Behind,
        Impairment::Partitioned => Fault::Partitioned,
        Impairment::DiskSlow => Fault::DiskSlow,
    }
}

/// Returns whether the cluster would lose its quorum without the node that produced this status. Always
/// `false` for clusters of one or two voters, where every voter is needed anyway.
pub fn is_needed(cluster: &ClusterAnswer) -> bool {
    let voters = cluster.voters().count();
    let others = cluster.voters().filter(|member| cluster.node.as_ref() != Some(&member.id));
    let healthy_others = others.filter(|member| member.health == Health::Healthy).count();
    cluster.leader.is_some() && voters > 2 && healthy_others < quorum_size(voters)
}

/// Produces one log warning for each persistent fault, and one notice when the fault clears.
#[derive(Debug, Default)]
pub struct FaultLog {
    episodes: BTreeMap<Topic, Episode>,
}

/// A log line produced by [`FaultLog`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Line {
    /// A fault has persisted long enough to be reported.
    Warning(String),
    /// A reported fault has cleared.
    Cleared(String),
}

/// The key under which a fault is tracked. A variant's number is the member slot of the affected node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Topic {
    NoLeader,
    NoQuorum,
    Outdated,
    Silent(u32),
    Disabled(u32),
    Slow(u32),
    Notice(u32, NoticeKind),
}

#[derive(Debug)]
struct Episode {
    first_seen_ms: u64,
    last_seen_ms: u64,
    /// The fault's warning, once it has been logged.
    logged: Option<String>,
}

impl FaultLog {
    /// Returns the log lines for faults that have persisted or cleared. Call this about once a second, with
    /// the time of a monotonic clock.
    pub fn update(&mut self, now_ms: u64, status: &Status) -> Vec<Line> {
        let mut lines = Vec::new();
        for (topic, text) in faults(status) {
            let new = Episode { first_seen_ms: now_ms, last_seen_ms: now_ms, logged: None };
            let episode = self.episodes.entry(topic).or_insert(new);
            episode.last_seen_ms = now_ms;

            // A notice is logged at once. Other faults must last, because elections and restarts cause them
            // too.
            let is_due = now_ms >= episode.first_seen_ms + SETTLE_MS || matches!(topic, Topic::Notice(..));
            if is_due && episode.logged.is_none() {
                episode.logged = Some(text.clone());
                lines.push(Line::Warning(text));
            }
        }

        // Without a leader, the state of the other members is unknown, so no fault is logged as cleared.
        if status.leader.is_some() {
            let over = self.episodes.extract_if(.., |_, episode| now_ms >= episode.last_seen_ms + SETTLE_MS);
            for (_, episode) in over {
                if let Some(warning) = episode.logged {
                    lines.push(Line::Cleared(warning));
                }
            }
        }
        lines
    }
}

/// Lists the current faults, each with its warning.
fn faults(status: &Status) -> Vec<(Topic, String)> {
    if status.phase != Phase::Running {
        return Vec::new();
    }

    let mut found: Vec<(Topic, String)> = status.members.iter().filter_map(member_fault).collect();
    for (slot, notice) in &status.notices {
        if let Some(problem) = facts::problem(*slot, notice) {
            found.push((Topic::Notice(*slot, notice.kind()), problem.sentence()));
        }
    }
    found.extend(describe_outdated(status).map(|text| (Topic::Outdated, text)));
    found.extend(quorum_fault(status));
    found
}

/// Returns the fault of one member, if it is impaired or silent.
fn member_fault(member: &MemberStatus) -> Option<(Topic, String)> {
    let slot = member.slot;
    let address = &member.peer_address;

    if let Some(impairment) = member.impairment
        && let Some(fault) = pressing_fault(member)
    {
        let topic = if impairment.is_disabling() { Topic::Disabled(slot) } else { Topic::Slow(slot) };
        return Some((topic, format!("slot {slot} at {address} {}", fault.describe())));
    }
    if member.active == Some(false) {
        return Some((Topic::Silent(slot), format!("slot {slot} at {address} does not answer the leader")));
    }
    None
}

/// Returns the fault that keeps the cluster from committing writes, if there is one.
fn quorum_fault(status: &Status) -> Option<(Topic, String)> {
    let voters = status.members.iter().filter(|member| member.voter);
    let all = voters.clone().count();
    let needed = quorum_size(all);

    if status.leader.is_none() {
        let quorum = if all == 0 { "most".to_owned() } else { format!("{needed} of {all}") };
        let text = format!(
            "no leader: this node serves no writes until {quorum} voters run and reach each other; see `balsa status`"
        );
        return Some((Topic::NoLeader, text));
    }

    // A partitioned or damaged member is not healthy, but it still acknowledges the leader's writes.
    let acknowledges = |member: &&MemberStatus| {
        member.active != Some(false)
            || matches!(member.impairment, Some(Impairment::Partitioned | Impairment::StoreDamaged))
    };
    let acknowledging = voters.filter(acknowledges).count();
    if all > 0 && acknowledging < needed {
        let text = format!(
            "no quorum: {acknowledging} of {all} voters acknowledge writes, and {needed} are needed; see `balsa status`"
        );
        return Some((Topic::NoQuorum, text));
    }
    None
}
