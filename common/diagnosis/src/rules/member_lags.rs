//! `BalsaMemberLags`: a member lags, or a learner has a fault.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::members;
use crate::quorum::Quorum;
use balsa_wire::cluster::{Health, Member};
use balsa_wire::verdict::{Finding, Tone};

/// The number of log entries by which a healthy member must trail to count as lagging. The alert has the same
/// threshold.
const LAG_MAX: u64 = 10_000;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let mut findings = members::faults(facts, FindingCode::MemberLags);
    if let Quorum::Led(_) = Quorum::of(facts) {
        findings.extend(facts.cluster.members.iter().filter_map(lagging));
    }
    findings
}

fn lagging(member: &Member) -> Option<Finding> {
    let lag = member.lag?;
    if member.health != Health::Healthy || lag < LAG_MAX {
        return None;
    }

    let sentence = format!(
        "Slot {} is {lag} log entries behind. If it does not catch up, its disk or network is too slow.",
        member.slot
    );
    Some(FindingCode::MemberLags.about(&[member], Tone::Warning, sentence, Vec::new()))
}
