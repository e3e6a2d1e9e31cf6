//! The members' hosts and zones. Each member tells its peers its own in the handshake of their streams.

use balsa_diagnosis::topology::Domain;
use balsa_engine::status::{MemberStatus, Status};
use balsa_peer::{Inbound, Location};
use balsa_shell::metrics::Metrics;
use balsa_shell::threads::Handle;
use balsa_wire::cluster::StoreState;
use balsa_wire::verdict::{MemberLocation, Topology};
use std::sync::Arc;
use std::time::Duration;

/// The interval between updates of the metrics.
const INTERVAL: Duration = Duration::from_secs(5);

/// The source of the members' locations.
#[derive(Clone, Debug, Default)]
pub struct Locations {
    /// This node's location.
    pub own: Location,
    /// The peers' streams to this node.
    pub inbound: Inbound,
}

impl Locations {
    /// Returns the known locations of the members in `status`.
    pub(crate) fn of(&self, status: &Status) -> Topology {
        let locate = |member: &MemberStatus| {
            let is_own = status.node == Some(member.id);
            let Location { host, zone } =
                if is_own { self.own.clone() } else { self.inbound.location_of(member.id) };
            (host.is_some() || zone.is_some()).then(|| MemberLocation {
                id: member.id.to_string(),
                host,
                zone,
            })
        };
        Topology { members: status.members.iter().filter_map(locate).collect() }
    }

    /// Keeps the metrics about hosts and zones current.
    pub async fn export(self, handle: Handle, metrics: Arc<Metrics>) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            let status = handle.status();
            // Only the members matter here, so the state of the store is a placeholder.
            let mut cluster = balsa_status::describe(&status, StoreState::default());
            cluster.topology = self.of(&status);

            for (domain, count, is_critical) in [
                (Domain::Host, &metrics.voter_hosts, &metrics.quorum_on_one_host),
                (Domain::Zone, &metrics.voter_zones, &metrics.quorum_in_one_zone),
            ] {
                count.set(i64::try_from(domain.count(&cluster)).unwrap_or(i64::MAX));
                is_critical.set(domain.critical(&cluster).is_some().into());
            }
        }
    }
}
