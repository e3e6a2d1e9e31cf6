//! The `bench-ratio --before` test: detects performance regressions against another build.
//!
//! Each build has its own cluster, and only one is under load at a time. Within a paired measurement, the
//! load alternates between the clusters every half second, so that noise that lasts seconds affects both.
//! Only the ratio within a pair is evaluated. A cluster's CPU time includes its background work during the
//! other cluster's turns.

use super::bench_ratio::{GET_64, NODES, PUT_64, runtime, target};
use balsa_client::bench::cpu::used_by_all;
use balsa_client::bench::{self, Load, Plan, Target, median};
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, Disks};
use balsa_harness::disk;
use balsa_harness::failure::{Context, Outcome, ensure};
use std::path::PathBuf;
use std::time::Duration;

const LOADS: [(&str, Load); 2] = [("puts", PUT_64), ("gets", GET_64)];
/// The number of measured time slices for each cluster in a paired measurement, after one warm-up slice.
const TURNS: usize = 10;

/// One cluster's results in a paired measurement.
#[derive(Clone, Copy)]
struct Measured {
    per_second: f64,
    processor_seconds: f64,
}

/// Runs `pairs` paired measurements of this build and the baseline build, whose `balsa-node` is `before`.
pub(crate) fn run(before: PathBuf, pairs: u32) -> Outcome<String> {
    disk::require_real()?;
    let runtime = runtime()?;
    let start = |binary| runtime.block_on(Cluster::start_build(binary, Disks::Normal, NODES, &[]));
    let (now, before) = (start(binary::node()?)?, start(before)?);
    let (now, before) = (target(&now), target(&before));
    let (mut ratios, mut costs) = (LOADS.map(|_| Vec::new()), LOADS.map(|_| Vec::new()));
    for pair in 0..pairs {
        for (((name, load), ratios), costs) in LOADS.iter().zip(&mut ratios).zip(&mut costs) {
            let [of_now, of_before] = if pair.is_multiple_of(2) {
                measure([&now, &before], *load)?
            } else {
                let [of_before, of_now] = measure([&before, &now], *load)?;
                [of_now, of_before]
            };
            let ratio = of_now.per_second / of_before.per_second.max(1.0);
            let cost = of_now.processor_seconds / of_before.processor_seconds / ratio;
            println!(
                "{name}: {:.0} per second, {ratio:.2} of the other build, each for {cost:.2} of its processor time",
                of_now.per_second
            );
            ratios.push(ratio);
            costs.push(cost);
        }
    }
    let [puts, gets] = ratios.map(|ratios| median(ratios.into_iter()));
    let [cost_of_puts, cost_of_gets] = costs.map(|costs| median(costs.into_iter()));
    let figures = format!(
        "medians of {pairs} pairs: puts {puts:.2}, gets {gets:.2} of the other build, for {cost_of_puts:.2} and {cost_of_gets:.2} \
         of its processor time"
    );
    Ok(figures)
}

fn measure(targets: [&Target; 2], load: Load) -> Outcome<[Measured; 2]> {
    let plan = Plan {
        loads: vec![load],
        rounds: 1 + TURNS as u32,
        warmup: Duration::from_millis(50),
        duration: Duration::from_millis(450),
        ..Plan::new(targets.map(Target::clone).into())
    };
    let mut used = Vec::new();
    let note_used = |_: &_| used.push(targets.map(|target| used_by_all(&target.pids)));
    let turns = bench::run(&plan, note_used).context("measure")?.rounds;
    for turn in &turns {
        ensure(turn.errors == 0, || format!("requests failed: {turn}"))?;
    }
    let of = |which: usize| -> Outcome<Measured> {
        let used_after = |turn: usize| used[turn][which].clone().context("read the processor time");
        let counted = turns.iter().skip(2 + which).step_by(2);
        Ok(Measured {
            per_second: counted.map(|turn| turn.per_second).sum::<f64>() / TURNS as f64,
            processor_seconds: (used_after(turns.len() - 1)? - used_after(1)?).as_secs_f64(),
        })
    };
    Ok([of(0)?, of(1)?])
}
