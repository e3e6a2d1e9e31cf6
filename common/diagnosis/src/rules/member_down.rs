//! `BalsaMemberDown`: a member takes no part, and the cluster can tolerate another failure.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::members;
use crate::quorum::{Quorum, heard_ago, is_silent};
use balsa_wire::cluster::{Member, MembershipKind};
use balsa_wire::verdict::{Finding, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(members::silent_voters(facts, FindingCode::MemberDown));
    findings.extend(members::faults(facts, FindingCode::MemberDown));

    if let Quorum::Led(_) = Quorum::of(facts) {
        let learners =
            facts.cluster.members.iter().filter(|member| member.membership != MembershipKind::Voter);
        let silent = learners.filter(|learner| is_silent(&facts.cluster, learner));
        findings.extend(silent.map(|learner| silent_learner(facts, learner)));
    }
    findings
}

fn silent_learner(facts: &StatusFacts, learner: &Member) -> Finding {
    let sentence = format!(
        "The learner in slot {} is unreachable. Check that it is running, and that the other nodes can connect to {}.",
        learner.slot, learner.peer_address
    );
    let for_ms = heard_ago(&facts.cluster, learner);
    Finding { for_ms, ..FindingCode::MemberDown.about(&[learner], Tone::Warning, sentence, Vec::new()) }
}
