//! The diagnosis of a whole cluster, from the reports of several nodes.

use crate::Diagnosis;
use crate::members::is_about_silence;
use crate::rules::{FindingCode, backup_old, is_note};
use crate::verdict::{HEALTHY, conclude};
use balsa_wire::backup_status::BackupStatus;
use balsa_wire::cluster::{ClusterAnswer, Health};
use balsa_wire::verdict::{Finding, Tone, Verdict};

/// Completes the `diagnosis` of one node's view, `cluster`, with what only the other members know: the findings
/// that do not follow from such a view, and the [merged](BackupStatus::merge) state of the `backups`.
///
/// `reports` has each member's slot and findings. The first to report on a subject prevails.
pub fn merge<'a>(
    cluster: &ClusterAnswer,
    diagnosis: Diagnosis,
    reports: impl IntoIterator<Item = (u32, &'a [Finding])>,
    backups: Option<&BackupStatus>,
) -> Diagnosis {
    let Diagnosis { verdict, mut findings } = diagnosis;
    for (slot, reported) in reports {
        if slot == cluster.slot {
            adopt_sizes(cluster, &mut findings, reported);
        }
        add_first_hand(&mut findings, slot, reported);
    }

    findings.retain(|finding| finding.code != FindingCode::BackupOld);
    findings.extend(backups.and_then(backup_old::describe));

    // While all voters are healthy, a warning came from a finding, which may be gone now.
    let is_from_finding =
        verdict.tone == Tone::Warning && cluster.voters().all(|member| member.health == Health::Healthy);
    let quorum = if is_from_finding { Verdict::new(Tone::Good, HEALTHY, verdict.text) } else { verdict };
    conclude(quorum, findings)
}

/// Prefers a node's own findings about space to those that were derived from its response, which lacks the sizes.
fn adopt_sizes(cluster: &ClusterAnswer, findings: &mut [Finding], reported: &[Finding]) {
    let has_fault = |slot: u32| {
        cluster.members.iter().any(|it| it.slot == slot && cluster.diagnostics.fault_of(it).is_some())
    };

    for finding in findings.iter_mut().filter(|finding| !reported.contains(finding)) {
        let may_be_about_space = finding.code == FindingCode::DiskFilling
            || matches!(finding.slots[..], [slot] if has_fault(slot));
        if may_be_about_space && let Some(own) = reported.iter().find(|own| has_same_subject(own, finding)) {
            finding.clone_from(own);
        }
    }
}

/// Adds what the member in `slot` reports about itself and about the cluster as a whole.
fn add_first_hand(findings: &mut Vec<Finding>, slot: u32, reported: &[Finding]) {
    let is_news = |finding: &&Finding| {
        let is_first_hand = finding.slots.is_empty() || finding.slots == [slot];
        let is_known = findings.iter().any(|known| has_same_subject(known, finding));
        (is_note(finding) || !follows_from_view(finding)) && is_first_hand && !is_known
    };
    let news: Vec<Finding> = reported.iter().filter(is_news).cloned().collect();
    findings.extend(news);

    // A leader of an earlier release knows nothing of this. To it, the member seems healthy or unreachable.
    if let Some(outdated) = reported.iter().find(|finding| finding.code == FindingCode::MemberOutdated) {
        findings.retain(|finding| !(is_about_silence(finding) && finding.slots == [slot]));
        if findings.iter().all(|finding| finding.code != FindingCode::MemberOutdated) {
            findings.push(outdated.clone());
        }
    }
}

/// Returns whether a problem is derived from a view of the members, of which only one may count.
fn follows_from_view(finding: &Finding) -> bool {
    let codes = [
        FindingCode::MemberOutdated,
        FindingCode::NoLeader,
        FindingCode::QuorumAtRisk,
        FindingCode::MemberDown,
        FindingCode::StoreDamaged,
        FindingCode::FsyncSlow,
        FindingCode::DiskFilling,
        FindingCode::MemberLags,
        FindingCode::QuorumNotSpread,
    ];
    codes.iter().any(|code| finding.code == *code)
}

fn has_same_subject(one: &Finding, other: &Finding) -> bool {
    one.code == other.code && one.slots == other.slots
}
