//! `BalsaQuorumAtRisk`: one more failure would stop writes.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::members;
use balsa_wire::verdict::Finding;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let mut findings = Vec::from_iter(members::silent_voters(facts, FindingCode::QuorumAtRisk));
    findings.extend(members::faults(facts, FindingCode::QuorumAtRisk));
    findings
}
