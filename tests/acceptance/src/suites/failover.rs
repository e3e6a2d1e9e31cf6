//! `failover`: the client crate's failover test, which stops the leader many times under load.
//!
//! No acknowledged write may be lost, none applied twice, and no operation may fail within its deadline. The
//! time without writes after the leader is stopped must stay within the limits. Then the same load runs while the
//! [membership changes](membership).

use crate::verdict::{Verdict, miss};
use balsa_client::failover::{self, Plan, Report};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::leader_stop::{LeaderStopper, StopMethod, ensure_no_failures, plan};
use balsa_harness::membership::{self, Load};
use std::time::Duration;

const NODES: usize = 3;
/// The limits for the write outage after SIGKILL: for the median, and for each single failover.
const KILL_GAP_MEDIAN_MAX: Duration = Duration::from_millis(400);
const KILL_GAP_MAX: Duration = Duration::from_millis(1_500);
/// The limit for the write outage after SIGTERM.
const TERMINATE_GAP_MAX: Duration = Duration::from_millis(100);

/// The arguments of `failover`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of times to stop the leader [default: 20, quick: 5]
    #[arg(long, visible_alias = "kills")]
    stops: Option<u32>,
    /// Leave out the handovers after SIGTERM and the membership changes. Their limits are for an optimized build.
    #[arg(long)]
    only_kills: bool,
}

/// Runs the `failover` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    let killed = run_with(StopMethod::Kill, arguments, quick).await?;
    if arguments.only_kills {
        return Ok(killed);
    }
    let terminated = run_with(StopMethod::Terminate, arguments, quick).await?;
    let changes = membership::Options { rounds: if quick { 1 } else { 3 }, load: Load::default() };
    Ok(killed.and(terminated).and(membership::run(&changes).await?.into()))
}

async fn run_with(how: StopMethod, arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    disk::require_real()?;
    let mut cluster = Cluster::start(NODES, &[]).await?;
    let plan = Plan { strikes: arguments.stops.unwrap_or(if quick { 5 } else { 20 }), ..plan(&cluster) };
    let outcome = strike_and_evaluate(&mut cluster, &plan, how).await;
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

fn evaluate(report: &Report, how: StopMethod) -> Verdict {
    let (median_max, longest_max) = match how {
        StopMethod::Kill => (KILL_GAP_MEDIAN_MAX, KILL_GAP_MAX),
        StopMethod::Terminate => (TERMINATE_GAP_MAX, TERMINATE_GAP_MAX),
    };
    let (median, longest) = (report.gap_median(), report.gap_longest);
    let figures = format!(
        "{how:?}: {} strikes, {} writes, 0 lost, 0 twice, 0 errors, gap median {} ms, longest {} ms, longest operation {} ms",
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
