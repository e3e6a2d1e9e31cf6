//! The failover test: kills the leader of any cluster under load, and checks that it is replaced and that every write is
//! what its client was told.
//!
//! 1. Basic operations, each read back.
//! 2. Several clients write unique keys and read acknowledged ones at a constant rate, each operation with a deadline.
//!    Meanwhile a [`Striker`] kills the leader, once or several times.
//! 3. Every write is read back. Acknowledged ones must exist, at their revision and in their first version; those that
//!    were not applied must not exist; none may have been applied twice.
//!
//! How a leader is killed is up to the striker.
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
pub use report::{Counts, Pause, Report};

use crate::{Client, ExactlyOnce};
use balsa_wire::cluster::{ClusterAnswer, Health, Member, Role};
use std::future::Future;
use std::time::{Duration, Instant};

/// What to run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The cluster: `http://HOST:PORT` or `HOST:PORT`, one or more.
    pub endpoints: Vec<String>,
    /// Number of clients, each with connections and a session of its own.
    pub clients: usize,
    /// Writes per second, over all clients.
    pub writes_per_second: u32,
    /// Reads per second, over all clients.
    pub reads_per_second: u32,
    /// The deadline of each operation.
    pub timeout: Duration,
    /// How often the leader is killed.
    pub strikes: u32,
    /// How long the load runs undisturbed before and after each strike.
    pub calm: Duration,
    /// How long the cluster may take to elect a new leader, and to have all members back before the next strike.
    pub patience: Duration,
    /// The prefix of all keys.
    pub prefix: String,
    /// Whether the keys are deleted at the end; else they are left in the cluster.
    pub clean: bool,
}

impl Plan {
    /// The default load: 200 writes/s and 200 reads/s by 8 clients, 5 s for each operation, one strike.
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
        let building = Client::builder().endpoints(self.endpoints.clone()).timeout(self.timeout);
        building.exactly_once(ExactlyOnce::Session).build().map_err(|error| Failure(error.to_string()))
    }
}

/// Kills the leader, or disturbs it in another way, and brings it back.
pub trait Striker {
    /// Strikes `leader`, and resolves when that is done.
    fn strike(&mut self, leader: &Member) -> impl Future<Output = Result<(), String>> + Send;

    /// Brings back the node that was struck. Does nothing if something else does that.
    fn heal(&mut self, leader: &Member) -> impl Future<Output = Result<(), String>> + Send;
}

/// Why the test could not go on, or why its result is not good.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

/// How often the cluster is asked who leads.
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

/// Runs the test. What it found is in the report, violations included.
pub async fn run(plan: &Plan, striker: &mut impl Striker) -> Result<Report, Failure> {
    if plan.clients == 0 || plan.writes_per_second == 0 {
        return Err(Failure("a failover test needs at least one client and one write per second".to_owned()));
    }
    let client = plan.client()?;
    wait_until_whole(&client, plan.patience).await?;
    verify::basics(&client, &plan.prefix).await?;

    under_load(plan, async || {
        let mut strikes = Vec::new();
        for _ in 0..plan.strikes {
            tokio::time::sleep(plan.calm).await;
            let (leader, term) = wait_until_whole(&client, plan.patience).await?;
            let at = Instant::now();
            striker.strike(&leader).await.map_err(Failure)?;
            wait_until_elected(&client, term, plan.patience).await?;
            strikes.push(at);
            tokio::time::sleep(plan.calm).await;
            striker.heal(&leader).await.map_err(Failure)?;
        }
        Ok(strikes)
    })
    .await
}

/// Runs the plan's load while `deed` does something to the cluster, and reports what clients saw. `deed` returns the
/// times of its strikes, and the report has the gap after each. The plan's own strikes are not used.
pub async fn under_load(
    plan: &Plan,
    deed: impl AsyncFnOnce() -> Result<Vec<Instant>, Failure>,
) -> Result<Report, Failure> {
    let client = plan.client()?;
    let load = load::Load::start(plan)?;
    let outcome = deed().await;
    let records = load.finish().await;
    let moments = outcome?;
    let findings = verify::read_back(&client, &records.writes).await?;
    if plan.clean {
        verify::delete_all(&client, &records.writes).await?;
    }
    Ok(Report::of(records, findings, &moments))
}

/// Waits until all members are healthy and have caught up. Returns the leader and its term.
async fn wait_until_whole(client: &Client, patience: Duration) -> Result<(Member, u64), Failure> {
    let whole = |seen: &ClusterAnswer| {
        let healthy = seen.members.iter().all(|member| member.health == Health::Healthy);
        let caught_up = seen.members.iter().all(|member| member.lag.is_some_and(|lag| lag < 1_000));
        let leads = seen.role == Role::Leader && healthy && caught_up;
        seen.members.iter().find(|member| leads && member.leader).map(|leader| (leader.clone(), seen.term))
    };
    look_until("all members to answer the leader", client, patience, whole).await
}

/// Waits for a leader of a later term. It may be the same node, if it is back soon enough.
async fn wait_until_elected(client: &Client, term: u64, patience: Duration) -> Result<(), Failure> {
    let elected = |seen: &ClusterAnswer| (seen.leader.is_some() && seen.term > term).then_some(());
    look_until(&format!("a leader of a later term than {term}"), client, patience, elected).await
}

async fn look_until<T>(
    what: &str,
    client: &Client,
    patience: Duration,
    look: impl Fn(&ClusterAnswer) -> Option<T>,
) -> Result<T, Failure> {
    let started = Instant::now();
    loop {
        let seen = client.status().await;
        if let Some(found) = seen.as_ref().ok().and_then(&look) {
            return Ok(found);
        }
        if started.elapsed() > patience {
            return Err(Failure(format!(
                "gave up waiting for {what} after {patience:?}; the cluster's last state: {seen:?}"
            )));
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}
