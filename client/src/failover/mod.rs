//! The failover test: kills the leader of any cluster under load, and checks that a new leader is elected and
//! that every write matches the outcome reported to its client.
//!
//! 1. A smoke test checks the basic operations.
//! 2. Several clients write unique keys and read acknowledged ones at a constant rate, each operation with a
//!    deadline. Meanwhile a [`Striker`] kills the leader, once or several times.
//! 3. Every write is read back. An acknowledged write must exist at its revision and with version 1. A write
//!    that was reported as not applied must not exist. No write may have been applied twice.
//!
//! [`Command`] kills the leader with a shell command, and [`Processes`] runs and kills its own local nodes.
//!
//! ```no_run
//! # async fn example() -> Result<(), balsa_client::failover::Failure> {
//! use balsa_client::failover::{self, Command, Plan};
//!
//! let plan = Plan::new(["http://127.0.0.1:3000", "http://127.0.0.1:3001", "http://127.0.0.1:3002"]);
//! let mut kill = Command::new("kill -9 $(cat balsa-data/node-$((BALSA_LEADER_SLOT + 1))/balsa.pid)");
//! let report = failover::run(&plan, &mut kill).await?;
//! println!("{report}");
//! assert!(report.violations().is_empty());
//! # Ok(())
//! # }
//! ```

mod command;
mod leader_probe;
mod load;
mod processes;
mod record;
mod report;
mod verify;

pub use command::Command;
pub use leader_probe::LeaderProbe;
pub use processes::Processes;
pub use report::{Counts, Measurement, Pause, Report};

use crate::{Client, ExactlyOnce};
use balsa_wire::cluster::{ClusterAnswer, Health, Member};
use std::future::Future;
use std::time::{Duration, Instant};

/// The configuration of a failover test.
#[derive(Clone, Debug)]
pub struct Plan {
    /// One or more endpoints of the cluster, each `http://HOST:PORT` or `HOST:PORT`.
    pub endpoints: Vec<String>,
    /// The number of clients, each with its own connections and session.
    pub clients: usize,
    /// Writes per second, over all clients.
    pub writes_per_second: u32,
    /// Reads per second, over all clients.
    pub reads_per_second: u32,
    /// The timeout of each operation, including retries.
    pub timeout: Duration,
    /// The number of times that the leader is killed.
    pub strikes: u32,
    /// How long the load runs undisturbed before and after each kill.
    pub calm: Duration,
    /// The time limit for electing a new leader, and for all members to recover before the leader is killed
    /// again.
    pub patience: Duration,
    /// The prefix of all keys that the test writes.
    pub prefix: String,
    /// Whether to delete the test's keys at the end.
    pub clean: bool,
}

impl Plan {
    /// Returns the default plan: 200 writes/s and 200 reads/s from 8 clients, a 5 s timeout, and one kill of
    /// the leader.
    pub fn new<T: Into<String>>(endpoints: impl IntoIterator<Item = T>) -> Plan {
        Plan {
            endpoints: endpoints.into_iter().map(Into::into).collect(),
            clients: 8,
            writes_per_second: 200,
            reads_per_second: 200,
            timeout: Duration::from_secs(5),
            strikes: 1,
            calm: Duration::from_secs(1),
            patience: Duration::from_secs(60),
            prefix: format!("failover-test/{:08x}", crate::transport::random()),
            clean: false,
        }
    }

    fn client(&self) -> Result<Client, Failure> {
        let builder = Client::builder().endpoints(self.endpoints.clone()).timeout(self.timeout);
        builder.exactly_once(ExactlyOnce::Session).build().map_err(|error| Failure(error.to_string()))
    }
}

/// A fault injector: kills or otherwise disrupts the leader (a *strike*), and restores it afterwards.
pub trait Striker {
    /// Injects the fault into `leader`, and resolves once the fault is in effect.
    fn strike(&mut self, leader: &Member) -> impl Future<Output = Result<(), String>> + Send;

    /// Restores the former leader after the injected fault. May do nothing if a supervisor restarts the node.
    fn heal(&mut self, leader: &Member) -> impl Future<Output = Result<(), String>> + Send;
}

/// An error that stopped the failover test, or the reason why its result is a failure.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

/// How often the cluster's status is polled while waiting for a leader or for recovery.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the failover test. Violations are returned in the report, not as an error.
pub async fn run(plan: &Plan, striker: &mut impl Striker) -> Result<Report, Failure> {
    Ok(measure(plan, striker).await?.report)
}

/// Runs the failover test like [`run`], and also returns whether the load kept its rate.
pub async fn measure(plan: &Plan, striker: &mut impl Striker) -> Result<Measurement, Failure> {
    if plan.clients == 0 || plan.writes_per_second == 0 {
        return Err(Failure("a failover test needs at least one client and one write per second".to_owned()));
    }
    let client = plan.client()?;
    wait_until_healthy(&client, plan.patience).await?;
    verify::basics(&client, &plan.prefix).await?;

    measure_under_load(plan, async || {
        let mut strikes = Vec::new();
        for _ in 0..plan.strikes {
            tokio::time::sleep(plan.calm).await;
            let (leader, term) = wait_until_healthy(&client, plan.patience).await?;

            let struck_at = Instant::now();
            striker.strike(&leader).await.map_err(Failure)?;
            wait_until_elected(&client, term, plan.patience).await?;
            strikes.push(struck_at);

            tokio::time::sleep(plan.calm).await;
            striker.heal(&leader).await.map_err(Failure)?;
        }
        Ok(strikes)
    })
    .await
}

/// Runs the plan's load while `action` disrupts the cluster, and reports what the clients saw. `action`
/// returns the times of its faults, and the report has the write outage after each. [`Plan::strikes`] is
/// ignored.
pub async fn under_load(
    plan: &Plan,
    action: impl AsyncFnOnce() -> Result<Vec<Instant>, Failure>,
) -> Result<Report, Failure> {
    Ok(measure_under_load(plan, action).await?.report)
}

/// Runs the load like [`under_load`], and also returns whether it kept its rate.
pub async fn measure_under_load(
    plan: &Plan,
    action: impl AsyncFnOnce() -> Result<Vec<Instant>, Failure>,
) -> Result<Measurement, Failure> {
    if plan.clients == 0 {
        return Err(Failure("a load needs at least one client".to_owned()));
    }
    let client = plan.client()?;
    // The client for the read-back resolves the endpoints now, because the faults may include DNS.
    let _ = client.status().await;

    let load = load::Load::start(plan)?;
    let outcome = action().await;
    let records = load.finish().await;

    // A cluster that stays down allows no report, so the error says what the load has seen.
    let with_counts = |Failure(why)| match Report::of(records.clone(), Default::default(), &[]).errors() {
        0 => Failure(why),
        errors => Failure(format!("{errors} operations failed, and no write was verified: {why}")),
    };
    let fault_times = outcome.map_err(with_counts)?;
    let findings = verify::read_back(&client, &records.writes).await.map_err(with_counts)?;
    if plan.clean {
        verify::delete_all(&client, &records.writes).await?;
    }
    Ok(Measurement { skipped: records.skipped, report: Report::of(records, findings, &fault_times) })
}

/// Waits until all members are healthy and have caught up. Returns the leader and its term.
async fn wait_until_healthy(client: &Client, timeout: Duration) -> Result<(Member, u64), Failure> {
    let healthy_leader = |status: &ClusterAnswer| {
        let healthy = status.members.iter().all(|member| member.health == Health::Healthy);
        let caught_up = status.members.iter().all(|member| member.lag.is_some_and(|lag| lag < 1_000));
        // A follower repeats the leader's view, and behind a port mapping, the client may never reach the
        // leader.
        let leader = status.members.iter().find(|member| member.leader)?;
        (healthy && caught_up).then(|| (leader.clone(), status.term))
    };
    poll_until("all members to become healthy", client, timeout, healthy_leader).await
}

/// Waits for a leader in a term after `term`. It may be the killed node, if that restarts quickly enough.
async fn wait_until_elected(client: &Client, term: u64, timeout: Duration) -> Result<(), Failure> {
    let elected = |status: &ClusterAnswer| (status.leader.is_some() && status.term > term).then_some(());
    poll_until(&format!("a leader of a later term than {term}"), client, timeout, elected).await
}

/// Polls the cluster's status until `find` returns a value. `what` describes that value in the error.
async fn poll_until<T>(
    what: &str,
    client: &Client,
    timeout: Duration,
    find: impl Fn(&ClusterAnswer) -> Option<T>,
) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        let status = client.status().await;
        if let Some(found) = status.as_ref().ok().and_then(&find) {
            return Ok(found);
        }

        if started.elapsed() > timeout {
            let cause = match status {
                Ok(_) => "`balsa status` shows the state of each member".to_owned(),
                Err(error) => format!("the last request failed: {error}"),
            };
            return Err(Failure(format!("gave up waiting for {what} after {timeout:?}; {cause}")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
