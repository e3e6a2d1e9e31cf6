//! The `backup-objects` test: scheduled backups to a real S3-compatible store.
//!
//! Each `Part` has its own module, cluster and bucket. The test inspects buckets with `curl`, and uses Balsa
//! only through its binaries and APIs.

mod data;
mod fixture;
mod memory;

mod integrity;
mod interrupted;
mod large;
mod outages;
mod restore;
mod retention;
mod under_load;

use crate::verdict::Verdict;
use balsa_harness::disk;
use balsa_harness::failure::Outcome;
use balsa_harness::seaweed::Seaweed;
use std::net::Ipv4Addr;
use std::time::Duration;

/// The arguments of the `backup-objects` test.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only this part of the test.
    only: Option<Part>,
    /// The size of the data under load, in MB [default: 200, quick: 20]
    #[arg(long)]
    megabytes: Option<u64>,
    /// The size of the large backup, in MB [default: 2000, quick: 100]
    #[arg(long)]
    large_megabytes: Option<u64>,
}

/// A part of the test.
#[derive(Clone, Copy, PartialEq, Eq, Debug, clap::ValueEnum)]
enum Part {
    /// Frequent backups under load while leaders are killed, followed by two restores.
    UnderLoad,
    /// The memory that one large backup needs.
    Large,
    /// A node that is killed during an upload.
    Interrupted,
    /// Encryption, damaged backups and wrong keys.
    Integrity,
    /// The deletion of old backups.
    Retention,
    /// Stores that are down, silent or misconfigured.
    Outages,
}

/// The sizes and durations of the measurements.
#[derive(Clone, Copy, Debug)]
struct Scale {
    megabytes: u64,
    large_megabytes: u64,
    /// The interval between backups under load.
    interval: Duration,
    /// The number of intervals for which the load runs.
    intervals: u32,
    /// The duration of the load without backups, which gives the baseline for memory.
    baseline: Duration,
}

impl Scale {
    const FULL: Scale = Scale {
        megabytes: 200,
        large_megabytes: 2_000,
        interval: Duration::from_secs(10),
        intervals: 18,
        baseline: Duration::from_secs(30),
    };
    const QUICK: Scale = Scale {
        megabytes: 20,
        large_megabytes: 100,
        interval: Duration::from_secs(3),
        intervals: 7,
        baseline: Duration::from_secs(3),
    };
}

/// The results of the parts that have run.
#[derive(Debug, Default)]
struct Report {
    figures: Vec<String>,
    misses: Vec<Option<String>>,
}

/// Runs the `backup-objects` test.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<Verdict> {
    disk::require_real()?;
    let mut scale = if quick { Scale::QUICK } else { Scale::FULL };
    scale.megabytes = arguments.megabytes.unwrap_or(scale.megabytes);
    scale.large_megabytes = arguments.large_megabytes.unwrap_or(scale.large_megabytes);
    let is_selected = |part| arguments.only.is_none_or(|only| only == part);

    let mut store = Seaweed::start(Ipv4Addr::LOCALHOST).await?;
    let mut report = Report::default();
    if is_selected(Part::UnderLoad) {
        under_load::run(&store, &scale, &mut report).await?;
    }
    if is_selected(Part::Large) {
        large::run(&store, &scale, &mut report).await?;
    }
    // These parts measure nothing and mostly wait, so they run concurrently.
    let checked = tokio::try_join!(
        run_if(is_selected(Part::Interrupted), interrupted::run(&store)),
        run_if(is_selected(Part::Integrity), integrity::run(&store)),
        run_if(is_selected(Part::Retention), retention::run(&store)),
    )?;
    report.figures.extend(<[_; 3]>::from(checked).into_iter().flatten());
    if is_selected(Part::Outages) {
        outages::run(&mut store, &mut report).await?;
    }
    Ok(Verdict::of(report.figures.join("; "), report.misses))
}

async fn run_if(is_selected: bool, part: impl Future<Output = Outcome<String>>) -> Outcome<Option<String>> {
    if is_selected { part.await.map(Some) } else { Ok(None) }
}
