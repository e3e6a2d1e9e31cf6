//! The results of a run, the table that compares them, and the verdict.

use crate::support::servers::PeakMemory;
use crate::verdict::{Verdict, miss};
use balsa_harness::failure::{Outcome, ensure};
use std::time::Duration;

/// The fraction of the scheduled write rate that a system must achieve.
const RATE_MIN: f64 = 0.95;

/// The results for one system. A figure is `None` if it could not be measured.
pub(super) struct Figures {
    pub(super) name: &'static str,
    pub(super) scheduled_per_second: f64,
    pub(super) achieved_per_second: f64,
    /// The CPU time of all members together.
    pub(super) cpu_per_write: Option<Duration>,
    pub(super) write_latency: Percentiles,
    pub(super) watch_lag: Percentiles,
    /// The peak during the measured load.
    pub(super) memory: PeakMemory,
    /// The use after the measured load. The peak can still include memory that is left over from the fill and the lists.
    pub(super) final_anonymous_bytes: Option<u64>,
    /// The peak during the initial lists.
    pub(super) list_memory: PeakMemory,
    /// The time until all API servers, listing concurrently, had every resource.
    pub(super) list_duration: Duration,
    pub(super) disk_bytes: Option<u64>,
    /// Descriptions of failed writes and incorrect watches.
    pub(super) problems: Vec<String>,
}

pub(super) struct Percentiles {
    p50: Option<Duration>,
    p99: Option<Duration>,
}

struct Row {
    label: &'static str,
    figure: fn(&Figures) -> Option<f64>,
    /// The highest ratio of Balsa's figure to etcd's that meets the target.
    target: Option<f64>,
}

/// The memory target applies to anonymous memory. etcd's total also counts its mapped database, which the kernel can evict.
const ROWS: [Row; 12] = [
    Row { label: "writes per second", figure: |run| Some(run.achieved_per_second), target: None },
    Row {
        label: "CPU time per write, all members (ms)",
        figure: |run| run.cpu_per_write.map(ms),
        target: Some(0.5),
    },
    Row { label: "write p50 (ms)", figure: |run| run.write_latency.p50.map(ms), target: None },
    Row { label: "write p99 (ms)", figure: |run| run.write_latency.p99.map(ms), target: Some(1.0) },
    Row { label: "watch lag p50 (ms)", figure: |run| run.watch_lag.p50.map(ms), target: None },
    Row { label: "watch lag p99 (ms)", figure: |run| run.watch_lag.p99.map(ms), target: Some(1.0) },
    Row {
        label: "peak anonymous RSS (MiB)",
        figure: |run| run.memory.anonymous_bytes.map(mib),
        target: Some(0.5),
    },
    Row { label: "peak total RSS (MiB)", figure: |run| run.memory.resident_bytes.map(mib), target: None },
    Row {
        label: "anonymous RSS at the end (MiB)",
        figure: |run| run.final_anonymous_bytes.map(mib),
        target: None,
    },
    Row { label: "disk at the end (MiB)", figure: |run| run.disk_bytes.map(mib), target: None },
    Row { label: "initial list (s)", figure: |run| Some(run.list_duration.as_secs_f64()), target: None },
    Row {
        label: "initial list, peak anonymous RSS (MiB)",
        figure: |run| run.list_memory.anonymous_bytes.map(mib),
        target: None,
    },
];

impl Percentiles {
    pub(super) fn of(mut samples: Vec<Duration>) -> Percentiles {
        samples.sort_unstable();
        let percentile = |percent: usize| samples.get(samples.len() * percent / 100).copied();
        Percentiles { p50: percentile(50), p99: percentile(99) }
    }
}

impl Figures {
    /// Returns the figures that have a target, in one line.
    pub(super) fn summary(&self) -> String {
        let rows = ROWS.iter().filter(|row| row.target.is_some());
        let figures = rows.filter_map(|row| Some(format!("{} {:.2}", row.label, (row.figure)(self)?)));
        format!("{}: {}", self.name, figures.collect::<Vec<_>>().join(", "))
    }
}

/// Formats one column for each system. With two systems, it adds the ratio of the first to the second, and the targets.
pub(super) fn table(results: &[Figures]) -> String {
    let mut text = format!("{:<40}", "");
    for figures in results {
        text += &format!("{:>11}", figures.name);
    }
    if results.len() == 2 {
        text += "   ratio  target";
    }
    for row in &ROWS {
        text += &format!("\n{:<40}", row.label);
        let cells: Vec<Option<f64>> = results.iter().map(row.figure).collect();
        for cell in &cells {
            text += &cell.map_or_else(|| format!("{:>11}", "-"), |figure| format!("{figure:>11.2}"));
        }
        if let [Some(balsa), Some(etcd)] = cells[..] {
            let ratio = balsa / etcd;
            text += &format!("{ratio:>8.2}");
            if let Some(target) = row.target {
                text += &format!("  at most {target:.1}: {}", if ratio <= target { "met" } else { "missed" });
            }
        }
    }
    text + "\nMemory and disk are those of the largest member. The targets do not affect the verdict."
}

/// Fails if any system had a problem, and reports a miss if one did not keep up with the schedule.
pub(super) fn verdict(results: &[Figures]) -> Outcome<Verdict> {
    let problems: Vec<String> = results
        .iter()
        .flat_map(|run| run.problems.iter().map(|problem| format!("{}: {problem}", run.name)))
        .collect();
    ensure(problems.is_empty(), || problems.join("\n"))?;
    let misses = results.iter().map(|run| {
        let (achieved, scheduled) = (run.achieved_per_second, run.scheduled_per_second);
        miss(achieved >= RATE_MIN * scheduled, || {
            format!("{} achieved only {achieved:.0} of {scheduled:.0} writes per second", run.name)
        })
    });
    Ok(Verdict::of(results.iter().map(Figures::summary).collect::<Vec<_>>().join("; "), misses))
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
