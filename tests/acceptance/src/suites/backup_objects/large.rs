//! The memory that a node under load needs to upload and verify one large encrypted backup.

use super::fixture::{Fixture, ONCE, Settings};
use super::memory::{Baseline, Sampler};
use super::{Report, Scale, data};
use crate::verdict::mib;
use balsa_harness::failure::{Outcome, ensure};
use balsa_harness::keys::{Load, authorize_load};
use balsa_harness::seaweed::Seaweed;
use std::time::{Duration, Instant};

const BACKUP_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) async fn run(store: &Seaweed, scale: &Scale, report: &mut Report) -> Outcome<()> {
    println!("large: one backup of {} MB", scale.large_megabytes);
    let mut fixture = Fixture::start(1).await?;
    let outcome = run_on(&mut fixture, store, scale, report).await;
    fixture.cluster.explain(outcome)
}

async fn run_on(fixture: &mut Fixture, store: &Seaweed, scale: &Scale, report: &mut Report) -> Outcome<()> {
    let bucket = store.create_bucket("large").await?;
    let token = authorize_load(&fixture.cluster, "load").await?;
    data::fill(&fixture.cluster, scale.large_megabytes).await?;
    let baseline = Baseline::measure(fixture, &token, scale.baseline).await?;
    let key = fixture.new_backup_key("backup.key").await?;
    fixture.restart_with(&Settings::backups(store, &bucket, ONCE).with("BALSA_BACKUP_KEY", key)).await?;

    let (sampler, started) = (Sampler::start(&mut fixture.cluster), Instant::now());
    let load = Load::start(&fixture.cluster, Some((&token, &fixture.keys.ca())))?;
    let backup = fixture.wait_for("the large backup", BACKUP_TIMEOUT, |status| status.newest.clone()).await?;
    let (peaks, took) = (sampler.finish(), started.elapsed().as_secs_f64());
    ensure(backup.bytes >= scale.large_megabytes * 1_000_000, || format!("{backup:?} is too small"))?;
    let slowest_ms = load.finish(&fixture.cluster).await?.operation_longest_ms;
    println!(
        "  {} stored and verified in {took:.1} s; the slowest request took {slowest_ms} ms",
        mib(backup.bytes)
    );
    baseline.judge(&peaks, scale.large_megabytes, report);
    fixture.destroy()?;
    bucket.remove().await
}
