//! `failover` and `handover`: the client crate's failover test, which stops the leader many times under load.
//!
//! No acknowledged write may be lost, none applied twice, and no operation may fail within its deadline. The time without
//! writes after the leader is stopped must stay within the limits.

use super::disk;
use super::verdict::{Verdict, miss};
use crate::cluster::Cluster;
use crate::failure::{Context, Outcome, ensure};
use crate::leader_stop::{LeaderStopper, StopMethod, plan};
use balsa_client::failover::{self, Plan, Report};
use std::time::Duration;

/// Options of the `failover` and `handover` tests.
#[derive(Debug, Clone)]
pub struct Options {
    /// How the leader is stopped.
    pub how: StopMethod,
    /// The number of times to stop the leader.
    pub strikes: u32,
}

const NODES: usize = 3;
/// The limits for the write outage after SIGKILL: for the median, and for each single failover.
const KILL_GAP_MEDIAN_MAX: Duration = Duration::from_millis(400);
const KILL_GAP_MAX: Duration = Duration::from_millis(1_500);
/// The limit for the write outage after SIGTERM.
const TERMINATE_GAP_MAX: Duration = Duration::from_millis(100);

/// Runs the `failover` or `handover` test, and returns its measurements.
pub async fn run(options: &Options) -> Outcome<Verdict> {
    disk::require_real()?;
    let mut cluster = Cluster::start(NODES, &[]).await?;
    let plan = Plan { strikes: options.strikes, ..plan(&cluster) };
    let outcome = strike_and_evaluate(&mut cluster, &plan, options.how).await;
    cluster.explain(outcome)
}

async fn strike_and_evaluate(cluster: &mut Cluster, plan: &Plan, how: StopMethod) -> Outcome<Verdict> {
    println!(
        "{NODES} nodes, {} writes/s and {} reads/s by {} clients, {} strikes",
        plan.writes_per_second, plan.reads_per_second, plan.clients, plan.strikes
    );
    let report = failover::run(plan, &mut LeaderStopper::new(cluster, how)).await;
    let report = report.context("finish the failover test")?;
    println!("{report}");
    let each: Vec<String> = report.gaps.iter().map(|gap| gap.as_millis().to_string()).collect();
    println!("gaps after each strike, in ms: {}", each.join(" "));
    let (index, digest) = cluster.wait_until_digests_agree().await?;
    println!("all nodes are at index {index} with digest {digest}");
    ensure_no_failures(&report)?;
    Ok(evaluate(&report, how))
}

/// Checks that no write was lost or applied twice, and that no operation failed within its deadline.
pub(super) fn ensure_no_failures(report: &Report) -> Outcome<()> {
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

fn evaluate(report: &Report, how: StopMethod) -> Verdict {
    let (median_max, longest_max) = match how {
        StopMethod::Kill => (KILL_GAP_MEDIAN_MAX, KILL_GAP_MAX),
        StopMethod::Terminate => (TERMINATE_GAP_MAX, TERMINATE_GAP_MAX),
    };
    let (median, longest) = (report.gap_median(), report.gap_longest);
    let figures = format!(
        "{} strikes, {} writes, 0 lost, 0 twice, 0 errors, gap median {} ms, longest {} ms, longest operation {} ms",
        report.gaps.len(),
        report.writes.ok,
        median.as_millis(),
        longest.as_millis(),
        report.operation_longest.as_millis()
    );
    Verdict::of(
        figures,
        [
            miss(median <= median_max, || {
                format!("the median gap is more than {} ms", median_max.as_millis())
            }),
            miss(longest <= longest_max, || {
                format!("the longest gap is more than {} ms", longest_max.as_millis())
            }),
        ],
    )
}
