//! `failover-test`: runs the client crate's failover test, with deletion of the leader's Pod as the fault.
//!
//! It must run where the nodes' addresses can be reached: in a Pod of the cluster. An account that may only delete Pods has
//! to pass `--endpoints`; otherwise the test finds them by itself. It leaves nothing behind.

use crate::context::Context;
use crate::{Failure, Outcome};
use balsa_client::failover::{self, Plan, Striker};
use balsa_wire::access::{Anonymous, Security};
use balsa_wire::cluster::Member;

/// Deletes the leader's Pod; the StatefulSet creates a new one.
pub struct DeletePod {
    context: Context,
    by_force: bool,
}

impl Striker for DeletePod {
    async fn strike(&mut self, leader: &Member) -> Result<(), String> {
        self.context.delete_pod(leader.slot, self.by_force).await.map_err(|Failure(why)| why)
    }

    async fn heal(&mut self, _: &Member) -> Result<(), String> {
        Ok(())
    }
}

/// Options of the test.
#[derive(Clone, Debug)]
pub struct Options {
    /// Where the nodes serve clients; empty: the addresses that the members report.
    pub endpoints: Vec<String>,
    /// How often the leader's Pod is deleted.
    pub kills: u32,
    /// No grace period: the process is killed, and Kubernetes forgets the Pod before the process has ended.
    pub by_force: bool,
    /// Writes per second, and as many reads.
    pub per_second: u32,
}

/// Runs the test and prints its table. Fails if a write was lost or applied twice, or a request failed within its deadline.
pub async fn run(context: &Context, options: &Options) -> Outcome<()> {
    let endpoints = match options.endpoints.is_empty() {
        false => options.endpoints.clone(),
        true => {
            let observed = context.observe().await?;
            let security = match observed.pods.iter().find(|pod| pod.told.is_some()) {
                Some(pod) => context.ask_security(pod.ordinal).await?,
                None => None,
            };
            endpoints_of(observed.members(), security)
        }
    };
    if endpoints.is_empty() {
        return Err(Failure("no member is known: pass --endpoints".into()));
    }
    let plan = Plan {
        strikes: options.kills,
        writes_per_second: options.per_second,
        reads_per_second: options.per_second,
        clean: true,
        ..Plan::new(endpoints)
    };
    let mut striker = DeletePod { context: context.clone(), by_force: options.by_force };
    let report = failover::run(&plan, &mut striker).await.map_err(|failure| Failure(failure.0))?;
    println!("{report}");
    report.judge().map_err(|failure| Failure(failure.0))
}

/// Where the members serve clients: with TLS if the test needs a name, since the client sends no token in the clear.
fn endpoints_of(members: &[Member], security: Option<Security>) -> Vec<String> {
    let is_open = security.is_none_or(|security| security.anonymous == Anonymous::Everything);
    let scheme = if is_open { "http" } else { "https" };
    members.iter().map(|member| format!("{scheme}://{}", member.client_address)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::installation;
    use balsa_wire::access::Peers;

    #[test]
    fn a_closed_cluster_is_asked_with_tls() {
        for (anonymous, endpoint) in [
            (None, "http://balsa-0:3000"),
            (Some(Anonymous::Everything), "http://balsa-0:3000"),
            (Some(Anonymous::Some), "https://balsa-0:3000"),
            (Some(Anonymous::Nothing), "https://balsa-0:3000"),
        ] {
            let security =
                anonymous.map(|anonymous| Security { peers: Peers::Tls, anonymous, keys: Vec::new() });
            assert_eq!(endpoints_of(installation(1, "0", Some(0)).members(), security), [endpoint]);
        }
    }
}
