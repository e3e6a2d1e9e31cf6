//! Clients that renew on time: holders of locks through the Rust client, and of leases through the etcd API.

use balsa_client::Client;
use balsa_client::recipes::Lock;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::gateway::{call, number};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::task::JoinSet;

/// One lock and one etcd lease for each node. Dropping the holders stops their renewals.
pub(super) struct Holders {
    locks: Vec<Lock>,
    leases: Vec<u64>,
    client: Client,
    _renewals: JoinSet<()>,
}

impl Holders {
    pub(super) async fn start(
        addresses: &[String],
        etcd_addresses: &[String],
        ttl: Duration,
    ) -> Outcome<Holders> {
        let connect = || Client::builder().endpoints(addresses).build().context("connect");
        let (mut locks, mut leases, mut renewals) = (Vec::new(), Vec::new(), JoinSet::new());
        for (node, address) in etcd_addresses.iter().enumerate() {
            locks.push(connect()?.lock(format!("holder/{node}")).ttl(ttl).await.context("acquire a lock")?);
            let granted: Value = call(address, "lease/grant", &json!({"TTL": ttl.as_secs()}))
                .await?
                .ensure_success("a grant")?
                .json()?;
            let lease = number(&granted["ID"]);
            leases.push(lease);
            renewals.spawn(renew(etcd_addresses.to_vec(), node, lease, ttl));
        }
        Ok(Holders { locks, leases, client: connect()?, _renewals: renewals })
    }

    /// Fails if a lock or a lease has been lost.
    pub(super) async fn check(&self) -> Outcome<()> {
        let locks = self.locks.iter().filter(|lock| lock.is_lost()).count();
        let mut leases = 0;
        for lease in &self.leases {
            leases += usize::from(self.client.lease(*lease).await.context("read a lease")?.is_none());
        }
        ensure(locks + leases == 0, || {
            format!("{locks} locks and {leases} etcd leases were lost, of {} each", self.locks.len())
        })
    }
}

/// Renews a lease as etcd's Go client does: after a third of its TTL, and on the next node half a second
/// after a failure.
async fn renew(addresses: Vec<String>, mut node: usize, lease: u64, ttl: Duration) {
    let request = json!({"ID": lease.to_string()});
    loop {
        let response =
            tokio::time::timeout(ttl / 3, call(&addresses[node], "lease/keepalive", &request)).await;
        if matches!(response, Ok(Ok(response)) if response.text().contains("TTL")) {
            tokio::time::sleep(ttl / 3).await;
        } else {
            node = (node + 1) % addresses.len();
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
    }
}
