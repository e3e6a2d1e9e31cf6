//! `BalsaNoLeader`: there is no leader.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::members;
use crate::quorum::{Quorum, heard_ago};
use crate::steps::{step_for_recovery, steps_for_unreachable};
use crate::words::{slots, words};
use balsa_wire::cluster::{Member, quorum_size};
use balsa_wire::verdict::{Finding, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Quorum::Lost(silent) = Quorum::of(facts) {
        findings.push(lost_quorum(facts, &silent));
    }
    findings.extend(members::faults(facts, FindingCode::NoLeader));
    findings
}

fn lost_quorum(facts: &StatusFacts, silent: &[&Member]) -> Finding {
    let all = facts.cluster.voters().count();
    let missing = quorum_size(all) - (all - silent.len());
    let sentence = if missing < silent.len() {
        format!("Bring {} of the unreachable nodes back online.", words(missing))
    } else {
        format!("Bring {} back online.", slots(silent).to_lowercase())
    };

    let mut steps = steps_for_unreachable(silent, facts, None);
    steps.push(step_for_recovery(facts));

    let for_ms = silent.iter().filter_map(|member| heard_ago(&facts.cluster, member)).min();
    Finding { for_ms, ..FindingCode::NoLeader.about(silent, Tone::Bad, sentence, steps) }
}
