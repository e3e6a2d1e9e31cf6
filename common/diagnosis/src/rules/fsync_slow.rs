//! `BalsaFsyncSlow`: a member's disk is slow.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::members;
use balsa_wire::verdict::Finding;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    members::faults(facts, FindingCode::FsyncSlow)
}
