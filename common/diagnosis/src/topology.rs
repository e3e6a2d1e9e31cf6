//! Failure domains: the hosts and zones of the voters.

use balsa_wire::cluster::{ClusterAnswer, Health, Member, quorum_size};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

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
    /// Whether it is a host or a zone.
    pub kind: Domain,
    /// The name of the host or zone.
    pub name: &'a str,
    /// The healthy voters in it.
    pub members: Vec<&'a Member>,
}

impl Domain {
    /// Returns the number of different hosts or zones that the voters are known to be in.
    pub fn count(self, cluster: &ClusterAnswer) -> usize {
        cluster.voters().filter_map(|member| self.of(cluster, member)).collect::<BTreeSet<_>>().len()
    }

    /// Returns the host or zone that is a single point of failure, if the cluster otherwise tolerates a
    /// failed member.
    pub fn critical(self, cluster: &ClusterAnswer) -> Option<CriticalDomain<'_>> {
        let healthy = cluster.voters().filter(|member| member.health == Health::Healthy);
        let spare = healthy.clone().count().saturating_sub(quorum_size(cluster.voters().count()));

        let mut groups: BTreeMap<&str, Vec<&Member>> = BTreeMap::new();
        for member in healthy {
            if let Some(name) = self.of(cluster, member) {
                groups.entry(name).or_default().push(member);
            }
        }

        let (name, members) = groups.into_iter().max_by_key(|(_, members)| members.len())?;
        (spare > 0 && members.len() > spare).then_some(CriticalDomain { kind: self, name, members })
    }

    fn of<'a>(self, cluster: &'a ClusterAnswer, member: &Member) -> Option<&'a str> {
        let location = cluster.topology.members.iter().find(|location| location.id == member.id)?;
        match self {
            Domain::Host => location.host.as_deref(),
            Domain::Zone => location.zone.as_deref(),
        }
    }
}

impl fmt::Display for Domain {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(match self {
            Domain::Host => "host",
            Domain::Zone => "zone",
        })
    }
}
