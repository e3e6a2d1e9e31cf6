//! The diagnosis of a cluster: whether it works, how many failures it can tolerate, and what an operator
//! should do.
//!
//! [`diagnose`] is a pure function from one node's [`StatusFacts`] to a verdict and findings. The node serves the
//! result in `GET /v1/cluster`. The CLI, the kubectl plugin and the operator [`merge()`] the results of all members.
//!
//! To add a finding:
//! 1. Add its fact to [`StatusFacts`]. Collect it in `node/status/src/facts.rs` if the engine's status has it, and
//!    otherwise in `node/service/src/status/cluster_status.rs`.
//! 2. Write its rule as a file in `rules`, such as `rule_not_in_force.rs`. In `rules/mod.rs`, declare the module and add
//!    the code. [`FindingCode::note`] leaves the verdict unchanged, and `FindingCode::about` takes a severity.
//! 3. Give it a row in `docs/reference/diagnostics.md`, and a heading in `docs/runbook.md`.

pub mod credential;
mod facts;
mod members;
mod merge;
pub mod notice;
mod quorum;
mod rules;
mod steps;
pub mod topology;
mod verdict;
mod words;

pub use facts::{
    Compaction, CrowdedLimit, Disk, IssuerFacts, Place, QuotaShare, RuleProblem, Shortfall, StatusFacts,
    StoreSpace,
};
pub use merge::merge;
pub use rules::member_outdated::describe_outdated;
pub use rules::{FindingCode, is_note};
pub use steps::plugin_command;

use balsa_wire::cluster::ClusterAnswer;
use balsa_wire::verdict::{Finding, Verdict};

/// The health of a cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Diagnosis {
    /// The summary, which is as severe as the worst finding.
    pub verdict: Verdict,
    /// The problems by falling severity, followed by the notes.
    pub findings: Vec<Finding>,
}

/// Derives the verdict and the findings from what one node knows.
///
/// Only healthy voters count towards fault tolerance, and towards calling an action safe.
pub fn diagnose(facts: &StatusFacts) -> Diagnosis {
    let findings = FindingCode::ALL.iter().flat_map(|code| code.findings(facts));
    let findings = findings.filter(|finding| !members::has_known_cause(facts, finding));
    verdict::conclude(verdict::on_quorum(facts), findings.collect())
}

/// Predicts the verdict after the member `id` is removed. The leader rejects a removal whose verdict is bad.
pub fn without_member(cluster: &ClusterAnswer, id: &str) -> Verdict {
    // Only the members' health counts. A lack of storage space does not prevent a removal.
    let mut rest = cluster.clone();
    rest.members.retain(|member| member.id != id);
    rest.storage_full = None;
    (rest.standing, rest.diagnostics, rest.topology) = Default::default();
    diagnose(&StatusFacts::of(rest)).verdict
}

/// Returns advice to raise the feature level, if all members support a higher one than the cluster has. `cli` is the
/// command that runs the CLI.
pub fn feature_level_advice(cluster: &ClusterAnswer, cli: &str) -> Option<String> {
    let supported = cluster.members.iter().map(|member| member.feature_level).min().flatten()?;
    let can_raise = cluster.caught_up && (1..supported).contains(&cluster.feature_level);
    if !can_raise {
        return None;
    }

    Some(format!(
        "All members support feature level {supported}. Once you no longer need to roll back to an older version, \
         enable its features with `{cli} feature-level {supported}`."
    ))
}

#[cfg(test)]
mod tests;
