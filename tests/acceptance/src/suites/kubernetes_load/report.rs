//! The results of a run, the table that compares them, and the verdict.

use crate::support::servers::PeakMemory;
use crate::verdict::median;
use balsa_harness::failure::{Outcome, ensure};
use std::collections::BTreeSet;
use std::time::Duration;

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
    /// The use after the measured load. The peak can still include memory that is left over from the fill and
    /// the lists.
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

/// A label, a unit, and the figure.
type Row = (&'static str, &'static str, fn(&Figures) -> Option<f64>);

/// Lower is better in every row.
const ROWS: [Row; 11] = [
    ("CPU time per write, summed over all members", "ms", |run| run.cpu_per_write.map(ms)),
    ("write latency, median", "ms", |run| run.write_latency.p50.map(ms)),
    ("write latency, p99", "ms", |run| run.write_latency.p99.map(ms)),
    ("watch lag, median", "ms", |run| run.watch_lag.p50.map(ms)),
    ("watch lag, p99", "ms", |run| run.watch_lag.p99.map(ms)),
    ("duration of the initial lists", "s", |run| Some(run.list_duration.as_secs_f64())),
    ("peak anonymous memory during those lists", "MiB", |run| run.list_memory.anonymous_bytes.map(mib)),
    ("peak anonymous memory of a member", "MiB", |run| run.memory.anonymous_bytes.map(mib)),
    ("peak resident memory of a member", "MiB", |run| run.memory.resident_bytes.map(mib)),
    ("anonymous memory of a member at the end", "MiB", |run| run.final_anonymous_bytes.map(mib)),
    ("disk space of a member at the end", "MiB", |run| run.disk_bytes.map(mib)),
];

impl Percentiles {
    pub(super) fn of(mut samples: Vec<Duration>) -> Percentiles {
        samples.sort_unstable();
        let percentile = |percent: usize| samples.get(samples.len() * percent / 100).copied();
        Percentiles { p50: percentile(50), p99: percentile(99) }
    }
}

impl Figures {
    pub(super) fn summary(&self) -> String {
        format!(
            "{}: {:.0} of {:.0} writes per second",
            self.name, self.achieved_per_second, self.scheduled_per_second
        )
    }
}

/// Returns a table with the medians of each system. With two systems, it adds the ratio of the first to the
/// second.
pub(super) fn table(results: &[Figures]) -> Vec<String> {
    let names = Vec::from_iter(results.iter().map(|run| run.name).collect::<BTreeSet<_>>());
    let mut rows = vec![format!(
        "measurement | {}{}",
        names.join(" | "),
        if names.len() == 2 { " | ratio" } else { "" }
    )];
    for (label, unit, figure) in ROWS {
        let of = |name: &&str| median(results.iter().filter(|run| run.name == *name).map(figure));
        let Some(cells) = names.iter().map(of).collect::<Option<Vec<f64>>>() else { continue };
        let mut row = label.to_owned();
        for cell in &cells {
            row += &format!(" | {cell:.*} {unit}", if *cell < 10.0 { 2 } else { 0 });
        }
        if let [balsa, etcd] = cells[..] {
            row += &format!(" | {:.2}", balsa / etcd);
        }
        rows.push(row);
    }
    rows
}

/// Fails if any system had a problem, and otherwise returns the write rates.
pub(super) fn verdict(results: &[Figures]) -> Outcome<String> {
    let problems: Vec<String> = results
        .iter()
        .flat_map(|run| run.problems.iter().map(|problem| format!("{}: {problem}", run.name)))
        .collect();
    ensure(problems.is_empty(), || problems.join("\n"))?;
    Ok(results.iter().map(Figures::summary).collect::<Vec<_>>().join("; "))
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1_000.0
}

fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}
