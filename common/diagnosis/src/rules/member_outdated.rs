//! `BalsaMemberOutdated`: a member's release is too old.

use super::FindingCode;
use crate::facts::StatusFacts;
use balsa_wire::cluster::Member;
use balsa_wire::verdict::{Finding, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let Some(sentence) = describe_outdated(facts) else { return Vec::new() };
    let tone = if facts.cluster.leader.is_some() { Tone::Warning } else { Tone::Bad };
    vec![FindingCode::MemberOutdated.about(&Vec::from_iter(outdated(facts)), tone, sentence, Vec::new())]
}

/// Names the members that this node ignores, and says what to do. Returns `None` if there are none.
pub fn describe_outdated(facts: &StatusFacts) -> Option<String> {
    let describe = |member: &Member| {
        let version = member.version.as_deref().unwrap_or("an unknown release");
        Some(format!(
            "Slot {} runs {version}, and supports only feature level {}.",
            member.slot, member.feature_level?
        ))
    };
    let members = Vec::from_iter(outdated(facts).filter_map(describe));

    (!members.is_empty()).then(|| {
        format!(
            "{} Nodes of {} ignore a member below level {}. Remove its setting feature_level if it has one, and \
             otherwise upgrade it.",
            members.join(" "),
            facts.cluster.version,
            facts.oldest_level
        )
    })
}

/// Returns the members that this node ignores.
pub(crate) fn outdated(facts: &StatusFacts) -> impl Iterator<Item = &Member> {
    let members = facts.cluster.members.iter();
    members.filter(|member| member.feature_level.is_some_and(|level| level < facts.oldest_level))
}
