//! The benchmark `bench-everyday`: steady lease renewals and failovers beside etcd.

use super::kubernetes_load::client::Client;
use crate::support::etcd::{self, Etcd};
use crate::support::manual;
use crate::support::servers::Servers;
use balsa_client::bench::cpu::used_by_all;
use balsa_client::bench::median;
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::gateway::call;
use balsa_harness::{disk, process};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, stream};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const RENEWING_CLIENTS: u32 = 300;
const RENEWAL_SECONDS: u32 = 9;
/// The timeout of each attempt to write during a failover.
const ATTEMPT: Duration = Duration::from_millis(50);

#[derive(Clone, Copy)]
enum Workload {
    Renewals { per_second: u32 },
    Failover(Signal),
}

/// Each row's name, unit and workload.
const ROWS: [(&str, &str, Workload); 4] = [
    ("CPU time per renewal, at 1,000 a second", "µs", Workload::Renewals { per_second: 1_000 }),
    ("CPU time per renewal, at 100 a second", "µs", Workload::Renewals { per_second: 100 }),
    ("time without writes after the leader is killed", "ms", Workload::Failover(Signal::KILL)),
    ("time without writes after the leader freezes", "ms", Workload::Failover(Signal::STOP)),
];

/// Runs the benchmark, with a new cluster for each measurement.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    disk::require_real()?;
    let etcd = etcd::find().ok_or_else(|| Failure("no etcd to compare with: set BALSA_ETCD".to_owned()))?;
    let (rounds, mut rows) =
        (if quick { 1 } else { 3 }, vec!["measurement | Balsa | etcd | ratio".to_owned()]);
    for (name, unit, workload) in ROWS {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for _ in 0..rounds {
            ours.push(workload.on_balsa().await?);
            theirs.push(workload.measure(&Servers::of_etcd(&Etcd::start(&etcd, 3).await?)).await?);
        }
        let (ours, theirs) = (median(ours.into_iter()), median(theirs.into_iter()));
        let ratio = ours / theirs;
        let ratio = if ratio < 0.01 { "< 0.01".to_owned() } else { format!("{ratio:.2}") };
        rows.push(format!("{name} | {ours:.0} {unit} | {theirs:.0} {unit} | {ratio}"));
    }
    manual::publish("bench-everyday", rounds, &rows)?;
    Ok("no failed request".to_owned())
}

impl Workload {
    async fn on_balsa(self) -> Outcome<f64> {
        let mut cluster = Cluster::start(3, &["--etcd-listen", OWN_ADDRESS]).await?;
        let servers = Servers::of_balsa(&mut cluster);
        self.measure(&servers).await
    }

    async fn measure(self, servers: &Servers) -> Outcome<f64> {
        match self {
            Workload::Renewals { per_second } => renewals(servers, per_second).await,
            Workload::Failover(signal) => failover(servers, signal).await,
        }
    }
}

/// Returns the servers' CPU time per renewal, in µs. Each client has its own lease and connection.
async fn renewals(servers: &Servers, per_second: u32) -> Outcome<f64> {
    let endpoints = servers.endpoints.iter().cycle().take(RENEWING_CLIENTS as usize);
    let clients = try_join_all(endpoints.map(|endpoint| Client::connect(endpoint))).await?;
    let leases = try_join_all(clients.iter().map(|client| client.grant(10))).await?;
    let (start, each) = (Instant::now(), per_second * RENEWAL_SECONDS / RENEWING_CLIENTS);
    let all = clients.iter().zip(leases).zip(0..).map(|((client, lease), nth)| {
        let paced = stream::iter(0..each).then(move |round| async move {
            sleep_until(start + Duration::from_secs(1) * (round * RENEWING_CLIENTS + nth) / per_second).await;
            lease
        });
        client.keep_alive(paced, each as usize)
    });
    Ok(cpu_us(&servers.pids, try_join_all(all)).await? / f64::from(each * RENEWING_CLIENTS))
}

/// Signals the leader, and returns the time until a follower accepts a write, in ms.
async fn failover(servers: &Servers, signal: Signal) -> Outcome<f64> {
    let (put, mut leader) = (json!({"key": "YQ==", "value": "YQ=="}), None);
    for (node, endpoint) in servers.endpoints.iter().enumerate() {
        call(endpoint, "kv/put", &put).await?.ensure_success("a put")?;
        let status: Value = call(endpoint, "maintenance/status", &json!({})).await?.json()?;
        leader = leader.or((status["leader"] == status["header"]["member_id"]).then_some(node));
    }
    let leader = leader.ok_or_else(|| Failure(format!("{} has no leader", servers.name)))?;
    let (follower, start) = (&servers.endpoints[(leader + 1) % servers.endpoints.len()], Instant::now());
    process::signal(servers.pids[leader], signal)?;
    while !matches!(timeout(ATTEMPT, call(follower, "kv/put", &put)).await, Ok(Ok(response)) if response.is_success())
    {
        ensure(start.elapsed() < WAIT_TIMEOUT, || format!("{} does not fail over", servers.name))?;
    }
    Ok(start.elapsed().as_secs_f64() * 1e3)
}

async fn cpu_us<T>(pids: &[u32], work: impl Future<Output = Outcome<T>>) -> Outcome<f64> {
    let used = || used_by_all(pids).context("read the servers' CPU time");
    let before = used()?;
    work.await?;
    Ok((used()? - before).as_secs_f64() * 1e6)
}
