//! `bench-ratio --before`: is this build slower than another one?
//!
//! Each build has a cluster that runs all the time, but only one of them is under load at a time. Each load is measured on
//! both clusters in direct succession, and they take turns in going first. Only the ratio of such a pair counts. So a
//! disturbance that lasts longer than a pair affects both.

use super::bench_ratio::{GET_64, NODES, PUT_64, runtime, target};
use super::disk;
use super::verdict::{Verdict, miss};
use crate::binary;
use crate::cluster::{Cluster, Disks};
use crate::failure::{Failure, Outcome, ensure};
use balsa_client::bench::{self, Figures, HEADING, Load, Plan, Target, median};
use std::path::PathBuf;
use std::time::Duration;

/// For puts and gets: the least of the other build's throughput, and the most of its processor time.
const RATIO_MIN: [f64; 2] = [0.97, 0.95];
const COST_MAX: [f64; 2] = [1.03, 1.08];
const LOADS: [(&str, Load); 2] = [("puts", PUT_64), ("gets", GET_64)];

/// Runs the pairs; `before` is the other build's `balsa-node`.
pub fn run(before: PathBuf, pairs: u32) -> Outcome<Verdict> {
    disk::require_real()?;
    let runtime = runtime()?;
    let start = |binary| runtime.block_on(Cluster::start_build(binary, Disks::Sound, NODES, &[]));
    let (mut now, mut before) = (start(binary::node()?)?, start(before)?);
    let (now, before) = (target(&mut now), target(&mut before));
    println!("{HEADING}");
    let (mut ratios, mut costs) = (LOADS.map(|_| Vec::new()), LOADS.map(|_| Vec::new()));
    for pair in 0..pairs {
        for (((name, load), ratios), costs) in LOADS.iter().zip(&mut ratios).zip(&mut costs) {
            let (of_now, of_before) = if pair.is_multiple_of(2) {
                let of_now = measure(&now, *load)?;
                (of_now, measure(&before, *load)?)
            } else {
                let of_before = measure(&before, *load)?;
                (measure(&now, *load)?, of_before)
            };
            println!("{of_now}\n{of_before}");
            let ratio = of_now.per_second / of_before.per_second.max(1.0);
            println!("{name}: {ratio:.2} of the other build");
            ratios.push(ratio);
            costs.extend(
                of_now
                    .server_cpu_s_per_100k
                    .zip(of_before.server_cpu_s_per_100k)
                    .map(|(now, before)| now / before),
            );
        }
    }
    let [puts, gets] = ratios.map(|ratios| median(ratios.into_iter()));
    let [cost_of_puts, cost_of_gets] = costs.map(|costs| median(costs.into_iter()));
    let figures = format!(
        "medians of {pairs} pairs: puts {puts:.2}, gets {gets:.2} of the other build, for {cost_of_puts:.2} and {cost_of_gets:.2} \
         of its processor time"
    );
    let judge = |at: usize, ratio, cost| {
        let (name, least, most) = (LOADS[at].0, RATIO_MIN[at], COST_MAX[at]);
        [
            miss(ratio >= least, || format!("{name} reach less than {least} of the other build")),
            miss(cost <= most, || format!("{name} take more than {most} of its processor time")),
        ]
    };
    Ok(Verdict::of(figures, [judge(0, puts, cost_of_puts), judge(1, gets, cost_of_gets)].concat()))
}

fn measure(target: &Target, load: Load) -> Outcome<Figures> {
    let plan = Plan {
        loads: vec![load],
        warmup: Duration::from_millis(700),
        duration: Duration::from_millis(3_500),
        ..Plan::new(vec![target.clone()])
    };
    let report = bench::run(&plan, |_| {}).map_err(|failure| Failure(failure.to_string()))?;
    let figures =
        report.rounds.into_iter().next().ok_or_else(|| Failure("nothing was measured".to_owned()))?;
    ensure(figures.errors == 0, || format!("requests failed: {figures}"))?;
    Ok(figures)
}
