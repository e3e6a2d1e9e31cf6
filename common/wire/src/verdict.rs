//! Cluster health assessment: whether the cluster works, how many failures it can tolerate, and what an
//! operator should do.
//!
//! [`assess_quorum`] is a pure function of one node's view of the cluster. Other sources, such as backups and
//! quotas, add findings, and [`conclude`] derives the verdict from the whole list. The node includes both in
//! `GET /v1/cluster`, which the console displays. The CLI, the kubectl plugin and the operator [`merge`] the
//! reports of all members first. Each finding is named after the corresponding Prometheus alert.

mod damage;
mod findings;
mod steps;
pub mod topology;

use crate::cluster::{ClusterAnswer, Health, Member, MembershipKind, Phase, quorum_size};
use crate::duration::spoken;
pub use crate::health::{Diagnostics, Fault, Finding, MemberFault, Standing, Step, Tone, Verdict};
pub use findings::{conclude, merge, quorum_of};
pub use steps::{plugin_command, steps_to_enlarge, steps_to_free_space};
use steps::{step_for_recovery, steps_for_unreachable};

/// The number of log entries by which a responsive member must trail to count as lagging. The alert
/// `BalsaMemberLags` uses the same threshold.
pub const LAG_MAX: u64 = 10_000;
/// The code of the health finding which warns that one more voter failure would stop writes.
pub const AT_RISK: &str = "BalsaQuorumAtRisk";
/// The code of the health findings about lost, diverged or damaged data, and about a member's identity.
pub const INTEGRITY: &str = "BalsaIntegrityProblem";
/// The code of the health findings about disk space and the quota.
pub const DISK_FILLING: &str = "BalsaDiskFilling";
/// The code of the notes about space that has not returned yet.
pub const WRITER_THROTTLED: &str = "BalsaWriterThrottled";
/// The code of the finding about members that are too old for the node that reports it.
pub const OUTDATED: &str = "BalsaMemberOutdated";
/// A member counts as reachable if this node heard from it within this many milliseconds.
const REACHED_MS: u64 = 3_000;
const HEALTHY: &str = "The cluster is healthy.";

/// The words with which a finding describes a member that runs, but waits to recover its data.
pub const LOST_DATA: &str = "has lost data that it had acknowledged";

impl Finding {
    fn new(code: &str, tone: Tone, members: &[&Member], sentence: String, steps: Vec<Step>) -> Finding {
        let slots = members.iter().map(|member| member.slot).collect();
        Finding { code: code.to_owned(), tone, slots, for_ms: None, sentence, steps }
    }

    /// Returns whether the finding says that the member in `slot` waits to heal. Its health is `unreachable`
    /// meanwhile.
    pub fn is_healing(&self, slot: u32) -> bool {
        self.code == INTEGRITY && self.slots == [slot] && self.sentence.contains(LOST_DATA)
    }
}

impl Diagnostics {
    /// Returns the most pressing fault of a member that responds.
    pub fn fault_of(&self, member: &Member) -> Option<Fault> {
        self.faults.iter().find(|found| found.id == member.id).map(|found| found.fault)
    }
}

/// The platform on which the nodes run, which determines the commands that health findings suggest.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub enum Place {
    /// The nodes run directly on machines, typically as systemd services.
    #[default]
    Machines,
    /// The nodes run in a Kubernetes StatefulSet.
    Kubernetes {
        /// The StatefulSet's namespace.
        namespace: String,
        /// The StatefulSet's name.
        stateful_set: String,
    },
}

/// A [`Place`], and the container engine that runs the nodes there.
#[derive(Clone, Copy, Debug)]
pub struct Platform<'a> {
    /// The machines or the StatefulSet.
    pub place: &'a Place,
    /// The engine's command, such as `docker`. Without one, the advice for machines assumes systemd.
    pub container_engine: Option<&'a str>,
}

/// Derives the health verdict and findings from a node's view of the cluster, without the fault diagnostics
/// that [`assess`] takes. Every member that cannot be part of a quorum is therefore described as unreachable.
pub fn judge(seen: &ClusterAnswer, standing: &[Standing], place: &Place) -> (Verdict, Vec<Finding>) {
    assess(seen, standing, &Diagnostics::default(), place)
}

/// Derives the overall health verdict and the findings (detected problems) from a node's view of the cluster.
///
/// Only healthy voters count towards fault tolerance, and towards calling an action safe.
pub fn assess(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    place: &Place,
) -> (Verdict, Vec<Finding>) {
    let platform = Platform { place, container_engine: None };
    let (quorum, mut findings) = assess_quorum(seen, standing, diagnostics, platform);
    (conclude(quorum, &mut findings), findings)
}

/// Returns the verdict on the quorum alone, and the findings about the members. Pass both to [`conclude`].
pub fn assess_quorum(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    platform: Platform<'_>,
) -> (Verdict, Vec<Finding>) {
    let (title, text) = match seen.phase {
        Phase::Founding | Phase::Joining => {
            let awaited = seen.waiting_for.as_deref().unwrap_or("its peers");
            ("This node is not in a cluster yet.", format!("It is waiting for {awaited}."))
        }
        Phase::Removed => {
            let others = seen.members.iter().filter(|member| Some(&member.id) != seen.node.as_ref());
            let others: Vec<&str> = others.map(|member| member.client_address.as_str()).collect();
            let alternatives =
                if others.is_empty() { "another node".to_owned() } else { others.join(" or ") };
            ("This node was removed from the cluster.", format!("Send requests to {alternatives} instead."))
        }
        Phase::Stopping => ("This node is stopping.", "Send requests to another node.".to_owned()),
        Phase::Running | Phase::Other => {
            if let Some(assessment) = damage::without_intact_copy(seen, standing, diagnostics, platform) {
                return assessment;
            }
            return match seen.leader {
                Some(_) => with_leader(seen, standing, diagnostics, platform),
                None => without_leader(seen, standing, diagnostics, platform),
            };
        }
    };
    (Verdict::new(Tone::Bad, title, text), Vec::new())
}

/// Predicts the cluster's health verdict after the member `id` is removed. The leader rejects a removal whose
/// predicted severity is [`Tone::Bad`].
pub fn without_member(seen: &ClusterAnswer, id: &str) -> Verdict {
    // A lack of storage space does not prevent removing a member.
    let mut rest = ClusterAnswer { storage_full: None, ..seen.clone() };
    rest.members.retain(|member| member.id != id);
    judge(&rest, &[], &Place::Machines).0
}

/// Returns advice to raise the feature level, if all members support a higher one than the cluster has.
pub fn feature_level_advice(seen: &ClusterAnswer) -> Option<String> {
    feature_level_advice_for(seen, "balsa")
}

/// Returns the [`feature_level_advice`] for someone who runs the CLI with the command `cli`.
pub fn feature_level_advice_for(seen: &ClusterAnswer, cli: &str) -> Option<String> {
    let supported = seen.members.iter().map(|member| member.feature_level).min().flatten()?;
    let can_raise = seen.caught_up && (1..supported).contains(&seen.feature_level);
    if !can_raise {
        return None;
    }

    Some(format!(
        "All members support feature level {supported}. Once you no longer need to roll back to an older version, \
         enable its features with `{cli} feature-level {supported}`."
    ))
}

/// Assesses the cluster from a node that knows no leader, by the number of voters that it can reach.
fn without_leader(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    platform: Platform<'_>,
) -> (Verdict, Vec<Finding>) {
    let all = seen.voters().count();
    let needed = quorum_size(all);
    let is_reached = |member: &&Member| is_reached(seen, standing, member);
    let reached = seen.voters().filter(is_reached).count();
    let mut findings = fault_findings(seen, diagnostics, platform.place, Tone::Bad, "BalsaNoLeader");

    // A quorum is within reach, or the voters are unknown, so no outage of nodes explains the lack of a
    // leader.
    if all == 0 || reached >= needed {
        let low: Vec<&Member> = seen.voters().filter(|member| member.disk_low).collect();
        if !low.is_empty() {
            return no_leader_for_lack_of_space(&low, platform.place);
        }
        let text = match &seen.waiting_for {
            Some(what) => format!("It is waiting for {what}."),
            None => "An election takes about a second. Other nodes may already know a leader.".to_owned(),
        };
        return (Verdict::new(Tone::Bad, "This node knows no leader.", text), findings);
    }

    // Too few voters respond. That is the main finding, so it goes before the faults.
    let silent: Vec<&Member> = seen.voters().filter(|member| !is_reached(member)).collect();
    findings.insert(0, quorum_lost_finding(&silent, needed - reached, standing, platform));

    // This node may be the one that is cut off, so the verdict points to the others.
    let others: Vec<&str> = silent.iter().map(|member| member.client_address.as_str()).collect();
    let reach = match reached {
        0 => "no voter".to_owned(),
        _ if seen.voters().any(|member| Some(&member.id) == seen.node.as_ref()) => {
            format!("only {} of {} nodes, including itself", words(reached), words(all))
        }
        _ => format!("only {} of {} voters", words(reached), words(all)),
    };
    let text = format!(
        "It reaches {reach}, and a quorum needs {}. Check whether the {} a leader: {}.",
        words(needed),
        if silent.len() == 1 { "other node has" } else { "others have" },
        others.join(", ")
    );
    (Verdict::new(Tone::Bad, "Writes have stopped: this node cannot reach a quorum.", text), findings)
}

/// Builds the finding for the unreachable voters in `silent`, of which a quorum needs `missing`.
fn quorum_lost_finding(
    silent: &[&Member],
    missing: usize,
    standing: &[Standing],
    platform: Platform<'_>,
) -> Finding {
    let sentence = if missing < silent.len() {
        format!("Bring {} of the unreachable nodes back online.", words(missing))
    } else {
        format!("Bring {} back online.", slots(silent).to_lowercase())
    };

    let mut steps = steps_for_unreachable(silent, platform, None);
    steps.push(step_for_recovery(platform));

    let for_ms = silent.iter().filter_map(|member| heard_ago(standing, member)).min();
    Finding { for_ms, ..Finding::new("BalsaNoLeader", Tone::Bad, silent, sentence, steps) }
}

/// Builds the health verdict for a cluster that has no leader while the voters in `low` are short of disk
/// space. A node that cannot write its log can neither lead nor vote.
fn no_leader_for_lack_of_space(low: &[&Member], place: &Place) -> (Verdict, Vec<Finding>) {
    let (disks, are) = if low.len() == 1 { ("disk", "is") } else { ("disks", "are") };
    let text = format!(
        "The {disks} of {} {are} nearly full. A node without free space cannot be the leader.",
        slots(low).to_lowercase()
    );

    let steps = steps_to_enlarge(low, place);
    let sentence = format!(
        "Free space on the {disks}. Writes resume automatically once more than `disk_headroom_bytes` is free."
    );
    let finding = Finding::new(DISK_FILLING, Tone::Bad, low, sentence, steps);
    (Verdict::new(Tone::Bad, "This node knows no leader.", text), vec![finding])
}

/// Returns whether a member is the responding node, or was heard from recently.
fn is_reached(seen: &ClusterAnswer, standing: &[Standing], member: &Member) -> bool {
    Some(&member.id) == seen.node.as_ref() || heard_ago(standing, member).is_some_and(|ms| ms < REACHED_MS)
}

fn heard_ago(standing: &[Standing], member: &Member) -> Option<u64> {
    standing.iter().find(|standing| standing.id == member.id)?.heard_ms_ago
}

/// The voter counts that determine the cluster's fault tolerance, as seen by a node that knows a leader.
struct VoterCounts {
    all: usize,
    /// The size of a quorum.
    needed: usize,
    /// The number of voters that acknowledge writes under the current leader.
    acknowledging: usize,
    /// The number of voters that acknowledge writes and could also elect another leader.
    healthy: usize,
}

impl VoterCounts {
    fn of(seen: &ClusterAnswer, diagnostics: &Diagnostics) -> VoterCounts {
        let all = seen.voters().count();
        let healthy = seen.voters().filter(|member| member.health == Health::Healthy).count();
        let still_acknowledges = |member: &&Member| {
            member.health != Health::Healthy
                && matches!(diagnostics.fault_of(member), Some(Fault::Partitioned | Fault::StoreDamaged))
        };
        let acknowledging = healthy + seen.voters().filter(still_acknowledges).count();
        VoterCounts { all, needed: quorum_size(all), acknowledging, healthy }
    }

    /// Returns how many more voter failures the cluster can tolerate.
    fn spare(&self) -> usize {
        self.healthy.saturating_sub(self.needed)
    }

    /// Returns whether enough voters acknowledge writes to commit them.
    fn has_quorum(&self) -> bool {
        self.acknowledging >= self.needed
    }

    /// Returns the severity of a finding about a voter that is out of the quorum.
    fn tone(&self) -> Tone {
        if self.has_quorum() { Tone::Warning } else { Tone::Bad }
    }

    /// Returns the alert name of a finding about a voter that is out of the quorum.
    fn code(&self) -> &'static str {
        if self.spare() == 0 { AT_RISK } else { "BalsaMemberDown" }
    }
}

/// Assesses the cluster from a node that knows a leader, by the leader's report on each member.
fn with_leader(
    seen: &ClusterAnswer,
    standing: &[Standing],
    diagnostics: &Diagnostics,
    platform: Platform<'_>,
) -> (Verdict, Vec<Finding>) {
    if seen.voters().any(|member| member.health == Health::Unknown) {
        let title = "This node has no recent report from the leader.";
        let text = "It cannot tell how many failures the cluster can tolerate. Try again in a second.";
        return (Verdict::new(Tone::Warning, title, text), Vec::new());
    }

    // A member with a fault also has the health `Unreachable`, although it responds.
    let is_silent =
        |member: &&Member| member.health == Health::Unreachable && diagnostics.fault_of(member).is_none();
    let silent: Vec<&Member> = seen.voters().filter(is_silent).collect();
    let low: Vec<&Member> = seen.members.iter().filter(|member| member.disk_low).collect();
    let counts = VoterCounts::of(seen, diagnostics);

    // The order matters, because `conclude` keeps it among equally severe findings.
    let mut findings = Vec::new();
    if let Some(why) = &seen.storage_full {
        let sentence = format!("New data is rejected: {why}.");
        let steps = steps_to_free_space(&low, diagnostics, platform.place);
        findings.push(Finding::new(DISK_FILLING, Tone::Bad, &low, sentence, steps));
    }

    if !silent.is_empty() {
        findings.push(silent_voters_finding(&silent, &counts, seen, standing, platform));
    }
    findings.extend(fault_findings(seen, diagnostics, platform.place, counts.tone(), counts.code()));
    for member in seen.members.iter().filter(is_silent) {
        if member.membership != MembershipKind::Voter {
            findings.push(silent_learner_finding(member, standing));
        }
    }

    // Warn of a nearly full disk, unless one of the findings above already covers it.
    if seen.storage_full.is_none() {
        for member in low.iter().filter(|member| diagnostics.fault_of(member) != Some(Fault::DiskFull)) {
            let sentence = format!("The disk of slot {} is nearly full.", member.slot);
            let steps = steps_to_free_space(&[member], diagnostics, platform.place);
            findings.push(Finding::new(DISK_FILLING, Tone::Warning, &[member], sentence, steps));
        }
    }

    findings.extend(seen.members.iter().filter_map(lag_finding));
    (quorum_verdict(seen, &counts, silent.len()), findings)
}

/// Builds the finding for the voters in `silent`, which do not respond to the leader.
fn silent_voters_finding(
    silent: &[&Member],
    counts: &VoterCounts,
    seen: &ClusterAnswer,
    standing: &[Standing],
    platform: Platform<'_>,
) -> Finding {
    let for_ms = silent.iter().filter_map(|member| heard_ago(standing, member)).max();
    let state = match (for_ms, silent.len()) {
        (Some(ms), 1) => format!("has been unreachable for {}", spoken(ms)),
        (Some(ms), _) => format!("have been unreachable for {}", spoken(ms)),
        (None, 1) => "is unreachable".to_owned(),
        (None, _) => "are unreachable".to_owned(),
    };
    let outlook = if counts.has_quorum() {
        "The other nodes keep serving. A node that comes back catches up automatically."
    } else if silent.len() == 1 {
        "Do not replace its disk: it may hold one of the last copies of recent writes."
    } else {
        "Do not replace their disks: they may hold the last copies of recent writes."
    };
    let sentence = format!("{} {state}. {outlook}", slots(silent));

    // Replacing a member is suggested only with a healthy majority, because it could otherwise lose data.
    let healthy = seen.voters().find(|member| member.health == Health::Healthy);
    let join_through = healthy.filter(|_| counts.healthy >= counts.needed);
    let steps = steps_for_unreachable(silent, platform, join_through);

    Finding { for_ms, ..Finding::new(counts.code(), counts.tone(), silent, sentence, steps) }
}

fn silent_learner_finding(learner: &Member, standing: &[Standing]) -> Finding {
    let sentence = format!(
        "The learner in slot {} is unreachable. Check that it is running, and that the other nodes can connect to {}.",
        learner.slot, learner.peer_address
    );
    let for_ms = heard_ago(standing, learner);
    Finding { for_ms, ..Finding::new("BalsaMemberDown", Tone::Warning, &[learner], sentence, Vec::new()) }
}

/// Returns a finding if a healthy member trails the leader by [`LAG_MAX`] entries or more.
fn lag_finding(member: &Member) -> Option<Finding> {
    let lag = member.lag?;
    if member.health != Health::Healthy || lag < LAG_MAX {
        return None;
    }

    let sentence = format!(
        "Slot {} is {lag} log entries behind. If it does not catch up, its disk or network is too slow.",
        member.slot
    );
    Some(Finding::new("BalsaMemberLags", Tone::Warning, &[member], sentence, Vec::new()))
}

/// Returns a health finding for each member that responds but has a fault. The severity `tone` and the alert
/// name `code` apply to voters that the fault takes out of the quorum.
fn fault_findings(
    seen: &ClusterAnswer,
    diagnostics: &Diagnostics,
    place: &Place,
    tone: Tone,
    code: &str,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    for found in &diagnostics.faults {
        let fault = found.fault;
        let Some(member) = seen.members.iter().find(|member| member.id == found.id) else { continue };

        // A slow disk and the fault of a learner take no voter out of the quorum.
        let (code, tone) = match fault {
            Fault::DiskSlow => ("BalsaFsyncSlow", Tone::Warning),
            Fault::StoreDamaged => (damage::CODE, tone),
            _ if member.membership != MembershipKind::Voter => ("BalsaMemberLags", Tone::Warning),
            _ => (code, tone),
        };

        let advice = match fault {
            Fault::DiskFull => "It catches up automatically once there is space.",
            Fault::DiskStalled | Fault::DiskSlow => "Check the device, and what else uses it.",
            Fault::Behind => "If it does not catch up, its disk or network is too slow.",
            Fault::Partitioned => "Check the network between the peer addresses.",
            Fault::StoreDamaged => damage::ADVICE,
            Fault::StoreDiscarded => "It serves reads again once that has arrived.",
            Fault::Other => "See its log.",
        };
        let sentence = format!("Slot {} {}. {advice}", member.slot, fault.describe());
        let steps = match fault {
            Fault::DiskFull => steps_to_free_space(&[member], diagnostics, place),
            _ => Vec::new(),
        };
        findings.push(Finding::new(code, tone, &[member], sentence, steps));
    }
    findings
}

/// Returns the verdict on a cluster with a leader, from its most severe condition. `silent` is the number of
/// voters that do not respond at all.
fn quorum_verdict(seen: &ClusterAnswer, counts: &VoterCounts, silent: usize) -> Verdict {
    let all = counts.all;
    let spare = counts.spare();

    if !counts.has_quorum() {
        let needed = words(counts.needed);
        let text = match counts.acknowledging {
            0 => "No node can acknowledge writes.".to_owned(),
            some => format!(
                "Only {} of {} nodes can acknowledge writes, and {needed} are needed.",
                words(some),
                words(all)
            ),
        };
        return Verdict::new(Tone::Bad, "Writes have stopped.", text);
    }

    if seen.storage_full.is_some() {
        let text = "Reads and deletes work. Writes that need space fail with status 507.";
        return Verdict::new(Tone::Bad, "New data is rejected for lack of space.", text);
    }

    let unhealthy: Vec<&Member> = seen.voters().filter(|member| member.health != Health::Healthy).collect();
    if !unhealthy.is_empty() {
        let number = capital(&words(unhealthy.len()));
        let are = if unhealthy.len() == 1 { "node is" } else { "nodes are" };
        let (state, back) =
            if silent == unhealthy.len() { ("unreachable", "back") } else { ("unhealthy", "healthy") };
        let text = match spare {
            0 if unhealthy.len() == 1 => {
                format!(
                    "Until {} is {back}, the cluster cannot tolerate another failure.",
                    slots(&unhealthy).to_lowercase()
                )
            }
            0 => format!("Until one of them is {back}, the cluster cannot tolerate another failure."),
            1 => "The cluster can tolerate one more failure.".to_owned(),
            more => format!("The cluster can tolerate {} more failures.", words(more)),
        };
        return Verdict::new(Tone::Warning, format!("{number} {are} {state}. Writes continue."), text);
    }

    let tolerance = match spare {
        0 => "cannot tolerate a failure".to_owned(),
        1 => "can tolerate one failure".to_owned(),
        more => format!("can tolerate {} failures", words(more)),
    };
    let text = match all {
        1 => "One node holds every write. If its disk is lost, so is the data.".to_owned(),
        _ => format!("{} nodes hold every write. The cluster {tolerance}.", capital(&words(all))),
    };
    Verdict::new(Tone::Good, HEALTHY, text)
}

/// Formats the members' slot numbers as `Slot 2` or `Slots 1 and 2`.
fn slots(members: &[&Member]) -> String {
    let numbers: Vec<String> = members.iter().map(|member| member.slot.to_string()).collect();
    match &numbers[..] {
        [one] => format!("Slot {one}"),
        [first @ .., last] => format!("Slots {} and {last}", first.join(", ")),
        [] => String::new(),
    }
}

/// Spells out a number below ten, and formats larger numbers as digits.
fn words(number: usize) -> String {
    let small = ["no", "one", "two", "three", "four", "five", "six", "seven", "eight", "nine"];
    small.get(number).map_or_else(|| number.to_string(), |word| (*word).to_owned())
}

fn capital(word: &str) -> String {
    let mut letters = word.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

#[cfg(test)]
mod tests;
