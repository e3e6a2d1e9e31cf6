//! Failure domains: whether the loss of one host or zone would cost the quorum.
//!
//! That is a warning if spreading the members can help, which takes at least three hosts or zones. Otherwise,
//! as on a laptop or in a region with two zones, it is a note.

use super::{Finding, Place, Step, Tone, Verdict, conclude, plugin_command, slots};
use crate::cluster::{ClusterAnswer, Health, Member, quorum_size};
pub use crate::health::{MemberLocation, Topology};
use std::collections::{BTreeMap, BTreeSet};

/// The code of the finding that one host or zone holds the quorum.
pub const NOT_SPREAD: &str = "BalsaQuorumNotSpread";

/// A kind of failure domain.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Domain {
    /// One machine.
    Host,
    /// A group of machines that can fail together.
    Zone,
}

/// A host or zone without which too few healthy voters remain.
#[derive(Clone, PartialEq, Debug)]
pub struct CriticalDomain<'a> {
    /// The name of the host or zone.
    pub name: &'a str,
    /// The healthy voters in it.
    pub members: Vec<&'a Member>,
}

impl Topology {
    /// Returns the number of different hosts or zones that the voters are known to be in.
    pub fn count(&self, seen: &ClusterAnswer, domain: Domain) -> usize {
        seen.voters().filter_map(|member| self.name(member, domain)).collect::<BTreeSet<_>>().len()
    }

    /// Returns the host or zone that is a single point of failure, if the cluster otherwise tolerates a
    /// failed member.
    pub fn critical<'a>(&'a self, seen: &'a ClusterAnswer, domain: Domain) -> Option<CriticalDomain<'a>> {
        let healthy = seen.voters().filter(|member| member.health == Health::Healthy);
        let spare = healthy.clone().count().saturating_sub(quorum_size(seen.voters().count()));

        let mut groups: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
        for member in healthy {
            if let Some(name) = self.name(member, domain) {
                groups.entry(name).or_default().push(member);
            }
        }

        let (name, members) = groups.into_iter().max_by_key(|(_, members)| members.len())?;
        (spare > 0 && members.len() > spare).then_some(CriticalDomain { name, members })
    }

    /// Adds the [findings](Topology::findings) to a finished assessment, and updates its verdict.
    pub fn add_findings(
        &self,
        seen: &ClusterAnswer,
        unused: &[Domain],
        place: &Place,
        verdict: &mut Verdict,
        findings: &mut Vec<Finding>,
    ) {
        findings.extend(self.findings(seen, unused, place, verdict));
        *verdict = conclude(verdict.clone(), findings);
    }

    /// Returns a finding for a critical host and zone, and qualifies the fault tolerance that `quorum`
    /// claims. `unused` has an entry for each further host and zone that a member could move to.
    pub fn findings(
        &self,
        seen: &ClusterAnswer,
        unused: &[Domain],
        place: &Place,
        quorum: &mut Verdict,
    ) -> Vec<Finding> {
        let mut findings = Vec::new();
        if quorum.tone == Tone::Bad || seen.voters().any(|member| member.health == Health::Unknown) {
            return findings;
        }

        let mut reported = Vec::new();
        for (domain, kind) in [(Domain::Host, "host"), (Domain::Zone, "zone")] {
            let Some(CriticalDomain { name, members }) = self.critical(seen, domain) else { continue };
            // A zone with the same members as the critical host adds nothing.
            if reported == members {
                continue;
            }

            if reported.is_empty() {
                let claim = quorum.text.trim_end_matches('.');
                quorum.text = format!("{claim}, but not the loss of the {kind} {name}.");
            }

            let can_spread = self.can_spread(seen, domain, unused, place);
            let tone = if can_spread { Tone::Warning } else { Tone::Good };
            let title = format!("{} share the {kind} {name}.", slots(&members));
            let sentence = format!(
                "{title} If it fails, writes stop. To survive that, spread the members evenly over at least three {kind}s."
            );
            let steps = step_to_move(&members, kind, place).filter(|_| can_spread).into_iter().collect();
            findings.push(Finding::new(NOT_SPREAD, tone, &members, sentence, steps));
            reported = members;
        }
        findings
    }

    /// Returns whether the voters could be placed so that the quorum survives the loss of any one host or
    /// zone.
    fn can_spread(&self, seen: &ClusterAnswer, domain: Domain, unused: &[Domain], place: &Place) -> bool {
        let used = self.count(seen, domain);
        // Outside Kubernetes, there is no list of hosts, and an operator who uses several can add another.
        if domain == Domain::Host && matches!(place, Place::Machines) && used > 1 {
            return true;
        }

        let available = used + unused.iter().filter(|kind| **kind == domain).count();
        let voters = seen.voters().count();
        let largest_share = voters.div_ceil(available);
        voters - largest_share >= quorum_size(voters)
    }

    fn name(&self, member: &Member, domain: Domain) -> Option<&str> {
        let location = self.members.iter().find(|location| location.id == member.id)?;
        match domain {
            Domain::Host => location.host.as_deref(),
            Domain::Zone => location.zone.as_deref(),
        }
    }
}

fn step_to_move(members: &[&Member], kind: &str, place: &Place) -> Option<Step> {
    let Place::Kubernetes { namespace, stateful_set } = place else { return None };
    let slot = members.iter().rfind(|member| !member.leader)?.slot;
    Some(Step {
        text: format!(
            "Once a {kind} without a member has capacity, move one there. It gets a new volume, and catches up:"
        ),
        run: plugin_command(namespace, stateful_set, &format!("replace {slot} --move")),
    })
}
