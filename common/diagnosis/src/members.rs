//! Descriptions of silent and faulty members. Their code depends on the quorum, so several rules share them.

use crate::facts::{Shortfall, StatusFacts};
use crate::quorum::{Quorum, heard_ago, is_silent};
use crate::rules::FindingCode;
use crate::rules::member_outdated::outdated;
use crate::steps::{steps_for_unreachable, steps_to_enlarge, steps_to_free_space};
use crate::words::slots;
use balsa_wire::cluster::{Health, Member, MembershipKind};
use balsa_wire::duration::spoken;
use balsa_wire::verdict::{Fault, Finding, Step, Tone};

/// Returns whether another rule knows the real cause of a finding. The members concerned are running, so the advice
/// for an unreachable one would mislead.
pub(crate) fn has_known_cause(facts: &StatusFacts, finding: &Finding) -> bool {
    if finding.slots.is_empty() || finding.code == FindingCode::MemberOutdated {
        return false;
    }

    let is_outdated = |slot: &u32| outdated(facts).any(|member| member.slot == *slot);
    finding.slots.iter().all(is_outdated)
        || (is_about_silence(finding) && finding.slots.iter().all(|slot| is_explained(facts, *slot)))
}

/// Returns whether a finding says that members take no part in the cluster.
pub(crate) fn is_about_silence(finding: &Finding) -> bool {
    finding.code == FindingCode::QuorumAtRisk || finding.code == FindingCode::MemberDown
}

/// Returns whether a notice explains why the member in `slot` takes no part in the cluster.
pub(crate) fn is_explained(facts: &StatusFacts, slot: u32) -> bool {
    facts.notices.iter().any(|notice| notice.slot == slot && notice.explains_silence())
}

/// Describes the voters that do not respond to the leader, if that belongs under `code`.
pub(crate) fn silent_voters(facts: &StatusFacts, code: FindingCode) -> Option<Finding> {
    let cluster = &facts.cluster;
    let Quorum::Led(counts) = Quorum::of(facts) else { return None };
    let silent: Vec<&Member> = cluster.voters().filter(|member| is_silent(cluster, member)).collect();
    let first = silent.first().filter(|_| counts.code() == code)?;

    let for_ms = silent.iter().filter_map(|member| heard_ago(cluster, member)).max();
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
    let sentence = format!("{} {state}. {outlook}", slots(&silent));

    // Replacing a member is suggested only with a healthy majority, because it could otherwise lose data.
    let healthy = cluster.voters().find(|member| member.health == Health::Healthy);
    let join_through = healthy.filter(|_| counts.healthy >= counts.needed);
    let steps = if is_explained(facts, first.slot) {
        Vec::new()
    } else {
        steps_for_unreachable(&silent, facts, join_through)
    };

    Some(Finding { for_ms, ..code.about(&silent, counts.tone(), sentence, steps) })
}

/// Describes those faults of responding members that belong under `code`.
pub(crate) fn faults(facts: &StatusFacts, code: FindingCode) -> Vec<Finding> {
    let cluster = &facts.cluster;
    let (voter_code, voter_tone) = match Quorum::of(facts) {
        Quorum::Electing | Quorum::Lost(_) => (FindingCode::NoLeader, Tone::Bad),
        Quorum::Led(counts) => (counts.code(), counts.tone()),
        _ => return Vec::new(),
    };

    let mut findings = Vec::new();
    for found in &cluster.diagnostics.faults {
        let Some(member) = cluster.members.iter().find(|member| member.id == found.id) else { continue };

        // A slow disk and the fault of a learner take no voter out of the quorum.
        let (own_code, tone) = match found.fault {
            Fault::DiskSlow => (FindingCode::FsyncSlow, Tone::Warning),
            Fault::StoreDamaged => (FindingCode::StoreDamaged, voter_tone),
            _ if member.membership != MembershipKind::Voter => (FindingCode::MemberLags, Tone::Warning),
            _ => (voter_code, voter_tone),
        };
        if own_code != code {
            continue;
        }

        let is_most_pressing = cluster.diagnostics.fault_of(member) == Some(found.fault);
        let lack = lack_of_space(facts, member).filter(|_| is_most_pressing);
        let (sentence, steps) = lack.unwrap_or_else(|| describe_fault(facts, member, found.fault));
        findings.push(code.about(&[member], tone, sentence, steps));
    }
    findings
}

/// Returns the sentence and the steps for a member that lacks the space to catch up.
pub(crate) fn lack_of_space(facts: &StatusFacts, member: &Member) -> Option<(String, Vec<Step>)> {
    let slot = member.slot;
    let Shortfall { missing_bytes, fits_without_store } =
        facts.disks.iter().find(|disk| disk.slot == slot)?.shortfall?;

    let missing = format!("{missing_bytes} more bytes ({} MiB)", missing_bytes.div_ceil(1 << 20));
    let sentence = if fits_without_store {
        format!(
            "Slot {slot} has no space for a snapshot beside its outdated store: its volume needs {missing}. It \
             deletes that store by itself once a majority of the voters is up to date without it."
        )
    } else {
        format!(
            "Slot {slot} has too little disk space for the data: its volume needs {missing}. It catches up \
             automatically once there is space."
        )
    };
    Some((sentence, steps_to_enlarge(&[member], &facts.place)))
}

fn describe_fault(facts: &StatusFacts, member: &Member, fault: Fault) -> (String, Vec<Step>) {
    let advice = match fault {
        Fault::DiskFull => "It catches up automatically once there is space.",
        Fault::DiskStalled | Fault::DiskSlow => "Check the device, and what else uses it.",
        Fault::Behind => "If it does not catch up, its disk or network is too slow.",
        Fault::Partitioned => "Check the network between the peer addresses.",
        Fault::StoreDamaged => {
            "Its log names the file. It resumes if the file becomes readable again, and otherwise gets a good copy \
             from the leader, which needs free space for a second copy."
        }
        Fault::StoreDiscarded => "It serves reads again once that has arrived.",
        _ => "See its log.",
    };
    let steps =
        if fault == Fault::DiskFull { steps_to_free_space(&[member], facts, None) } else { Vec::new() };
    (format!("Slot {} {}. {advice}", member.slot, fault.describe()), steps)
}
