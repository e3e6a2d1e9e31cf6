//! `BalsaQuorumNotSpread`: one host or zone holds the quorum.
//!
//! That is a warning if spreading the members can help, which takes at least three hosts or zones. Otherwise,
//! as on a laptop or in a region with two zones, it is a note.

use super::FindingCode;
use crate::facts::Place;
use crate::facts::StatusFacts;
use crate::quorum::Quorum;
use crate::steps::plugin_command;
use crate::topology::{CriticalDomain, Domain};
use crate::words::slots;
use balsa_wire::cluster::{Member, quorum_size};
use balsa_wire::verdict::{Finding, Step, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let describe = |CriticalDomain { kind, name, members }: CriticalDomain<'_>| {
        let sentence = format!(
            "{} share the {kind} {name}. If it fails, writes stop. To survive that, spread the members evenly over at \
             least three {kind}s.",
            slots(&members)
        );
        if can_spread(facts, kind) {
            let steps = Vec::from_iter(step_to_move(&members, kind, &facts.place));
            FindingCode::QuorumNotSpread.about(&members, Tone::Warning, sentence, steps)
        } else {
            FindingCode::QuorumNotSpread.about(&members, Tone::Good, sentence, Vec::new())
        }
    };
    single_points_of_failure(facts).into_iter().map(describe).collect()
}

/// Returns the host and the zone whose loss would stop a cluster that now accepts writes.
pub(crate) fn single_points_of_failure(facts: &StatusFacts) -> Vec<CriticalDomain<'_>> {
    let has_quorum = matches!(Quorum::of(facts), Quorum::Led(counts) if counts.has_quorum());
    if !has_quorum || facts.cluster.storage_full.is_some() {
        return Vec::new();
    }

    // A zone with the same members as the critical host adds nothing.
    let mut domains =
        Vec::from_iter([Domain::Host, Domain::Zone].iter().filter_map(|kind| kind.critical(&facts.cluster)));
    domains.dedup_by(|zone, host| zone.members == host.members);
    domains
}

/// Returns whether the voters could be placed so that the quorum survives the loss of any one host or zone.
fn can_spread(facts: &StatusFacts, kind: Domain) -> bool {
    let used = kind.count(&facts.cluster);
    // Outside Kubernetes, there is no list of hosts, and an operator who uses several can add another.
    if kind == Domain::Host && facts.place == Place::Machines && used > 1 {
        return true;
    }

    let available = used + facts.unused_domains.iter().filter(|unused| **unused == kind).count();
    let voters = facts.cluster.voters().count();
    let largest_share = voters.div_ceil(available);
    voters - largest_share >= quorum_size(voters)
}

fn step_to_move(members: &[&Member], kind: Domain, place: &Place) -> Option<Step> {
    let Place::Kubernetes { namespace, stateful_set } = place else { return None };
    let slot = members.iter().rfind(|member| !member.leader)?.slot;
    Some(Step {
        text: format!(
            "Once a {kind} without a member has capacity, move one there. It gets a new volume, and catches up:"
        ),
        run: plugin_command(namespace, stateful_set, &format!("replace {slot} --move")),
    })
}
