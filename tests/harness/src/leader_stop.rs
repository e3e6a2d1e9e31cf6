//! Stops the leader of a cluster that this process started, and restarts it.

use crate::cluster::{Cluster, WAIT_TIMEOUT};
use crate::failure::{Failure, Outcome, ensure};
use balsa_client::failover::{Plan, Report, Striker};
use balsa_wire::cluster::Member;
use rustix::process::Signal;

/// How a node is stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StopMethod {
    /// SIGKILL, which simulates a crash.
    Kill,
    /// SIGTERM. The node transfers leadership, completes pending requests and exits.
    Terminate,
}

/// A [`Striker`] that stops and restarts the leader of a local [`Cluster`] for the failover test.
#[derive(Debug)]
pub struct LeaderStopper<'a> {
    cluster: &'a mut Cluster,
    how: StopMethod,
}

impl<'a> LeaderStopper<'a> {
    /// Creates a `LeaderStopper` that stops the leader of `cluster` with the method `how`.
    pub fn new(cluster: &'a mut Cluster, how: StopMethod) -> LeaderStopper<'a> {
        LeaderStopper { cluster, how }
    }

    fn find(&self, leader: &Member) -> Outcome<usize> {
        let found =
            (0..self.cluster.size()).find(|node| self.cluster.address(*node) == leader.client_address);
        found.ok_or_else(|| {
            Failure(format!("the leader's address {} belongs to no node", leader.client_address))
        })
    }

    async fn hit(&mut self, leader: &Member) -> Outcome<()> {
        let node = self.find(leader)?;
        match self.how {
            StopMethod::Kill => self.cluster.kill(node),
            StopMethod::Terminate => self.cluster.process(node).signal(Signal::TERM),
        }
    }

    async fn bring_back(&mut self, leader: &Member) -> Outcome<()> {
        let node = self.find(leader)?;
        if self.how == StopMethod::Terminate {
            let status = self.cluster.process(node).wait_for_exit(WAIT_TIMEOUT).await?;
            ensure(status.success(), || format!("node {node} ended with {status} on SIGTERM"))?;
        }
        self.cluster.restart(node)?;
        self.cluster.wait_until_ready(node).await
    }
}

impl Striker for LeaderStopper<'_> {
    async fn strike(&mut self, leader: &Member) -> Result<(), String> {
        self.hit(leader).await.map_err(|Failure(why)| why)
    }

    async fn heal(&mut self, leader: &Member) -> Result<(), String> {
        self.bring_back(leader).await.map_err(|Failure(why)| why)
    }
}

/// Returns the failover test's default settings, with the addresses of all nodes of `cluster`.
pub fn plan(cluster: &Cluster) -> Plan {
    Plan::new(cluster.addresses())
}

/// Checks that no write was lost or applied twice, and that no operation failed within its deadline.
pub fn ensure_no_failures(report: &Report) -> Outcome<()> {
    let violations = report.violations();
    ensure(violations.is_empty(), || {
        let first = violations.first().copied().unwrap_or_default();
        format!("{} violations; the first: {first}", violations.len())
    })?;
    ensure(report.errors() == 0, || {
        let first = report.first_errors.first().map_or("", String::as_str);
        format!("{} operations failed; the first: {first}", report.errors())
    })
}
