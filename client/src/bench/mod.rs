//! The benchmark: measures puts and gets against a cluster, and compares them with a no-op HTTP server and
//! with etcd.
//!
//! Every target gets the same load: connections spread evenly over its endpoints, starting with the leader,
//! each with one request at a time. The targets are measured in interleaved rounds, so that noise on the
//! machine affects all of them. Compare the ratios between targets, using the medians over the rounds.
//!
//! - `requests` builds the requests for each kind of server, and `report` computes the results. Neither does
//!   I/O.
//! - `connection` and `load` are the load generator. It uses one thread, because it often shares CPUs with
//!   the servers.
//! - `cpu` measures the servers' CPU time, and `leader` detects elections.
//! - [`baseline`] is the no-op server.
//!
//! The benchmark only reports figures. The caller decides what is fast enough.

pub mod baseline;
mod connection;
pub mod cpu;
mod leader;
mod load;
mod report;
mod requests;

pub use baseline::Baseline;
pub use report::{Case, Figures, HEADING, Report, median};
pub use requests::{Kind, Op};

use serde::Serialize;
use std::time::Duration;

/// The configuration of a benchmark run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The systems to benchmark, measured in turn.
    pub targets: Vec<Target>,
    /// The benchmark workloads to run, one after another.
    pub loads: Vec<Load>,
    /// The number of times that every workload is measured on every benchmark target.
    pub rounds: u32,
    /// The warm-up time: how long each workload runs before it is measured.
    pub warmup: Duration,
    /// How long each benchmark workload is measured.
    pub duration: Duration,
    /// The number of distinct keys that the benchmark reads and writes.
    pub keys: usize,
    /// The size of each value that the benchmark writes, in bytes of JSON.
    pub value_bytes: usize,
}

impl Plan {
    /// Returns the default plan: puts and gets of 256-byte values on 10,000 keys, over 64 connections.
    pub fn new(targets: Vec<Target>) -> Plan {
        Plan {
            targets,
            loads: vec![Load { op: Op::Put, connections: 64 }, Load { op: Op::Get, connections: 64 }],
            rounds: 1,
            warmup: Duration::from_secs(1),
            duration: Duration::from_secs(5),
            keys: 10_000,
            value_bytes: 256,
        }
    }
}

/// A workload: one operation at one level of concurrency.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub struct Load {
    /// The operation, put or get, that every request of the workload performs.
    pub op: Op,
    /// The number of concurrent connections.
    pub connections: usize,
}

/// A system under test: the servers of one cluster, or the baseline server.
#[derive(Clone, Debug)]
pub struct Target {
    /// The kind of server to benchmark: Balsa, etcd or the no-op baseline.
    pub kind: Kind,
    /// The servers' addresses, each `host:port` or `https://host:port`.
    pub endpoints: Vec<String>,
    /// The servers' process IDs, for measuring CPU time. Empty if they are unknown or on other machines.
    pub pids: Vec<u32>,
}

/// An error that stopped the benchmark.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct Failure(pub String);

/// Runs all benchmark measurements of `plan`, and passes each result to the callback `tell` as soon as it is
/// known. This function blocks and runs its own runtime, so do not call it from an async task.
pub fn run(plan: &Plan, mut tell: impl FnMut(&Figures)) -> Result<Report, Failure> {
    if plan.keys == 0 || plan.loads.iter().any(|load| load.connections == 0) {
        return Err(Failure("a benchmark needs at least one key and one connection".to_owned()));
    }
    if let Some(target) = plan.targets.iter().find(|target| target.endpoints.is_empty()) {
        return Err(Failure(format!("{} has no endpoint", target.kind.name())));
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| Failure(format!("cannot start a runtime: {error}")))?;
    runtime.block_on(async {
        for target in plan.targets.iter().filter(|target| target.kind != Kind::Baseline) {
            load::fill(plan, target).await?;
        }

        // The targets take turns within each round, so that noise on the machine affects all of them.
        let mut rounds = Vec::new();
        for _ in 0..plan.rounds {
            for load in &plan.loads {
                for target in &plan.targets {
                    let figures = measure(plan, target, *load).await?;
                    tell(&figures);
                    rounds.push(figures);
                }
            }
        }
        Ok(Report::of(rounds))
    })
}

async fn measure(plan: &Plan, target: &Target, load: Load) -> Result<Figures, Failure> {
    let before = leader::leader_state(target).await?;
    let measured = load::run(plan, target, load, before.leader).await?;
    let after = leader::leader_state(target).await?;
    let case = Case { load, target: target.kind };
    Ok(Figures::of(case, measured, after.term.saturating_sub(before.term)))
}
