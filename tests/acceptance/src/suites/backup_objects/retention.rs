//! Retention, checked against a table of dates: for a cluster's own backups, an ancestor's, and an unrelated
//! cluster's.

use super::fixture::{Fixture, ONCE, POLL_INTERVAL, PREFIX, Settings};
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually_at};
use balsa_harness::failure::{Failure, Outcome, ensure};
use balsa_harness::http::Request;
use balsa_harness::seaweed::{Bucket, Seaweed};
use std::collections::BTreeSet;

const KEPT: bool = true;
const DELETED: bool = false;
/// The dates and times of old backups, and their fate after one new backup. The policy keeps the last 3
/// backups, and the newest of 24 hours, 7 days and 5 weeks that have one. The new backup is the first of each
/// kind.
const TABLE: &[(&str, &str, bool)] = &[
    ("20240306", "1040", KEPT), // the second backup, hour, day and week
    ("20240306", "1020", KEPT), // the third backup
    ("20240306", "1000 0910", DELETED),
    ("20240306", "0930 0830 0730 0630 0530 0430 0330 0230 0130 0030", KEPT), // hours 3 to 12
    ("20240305", "2330 2230 2130 2030 1930 1830 1730 1630 1530 1430 1330 1230", KEPT), // hours 13 to 24, day 3
    ("20240305", "1200 1159", DELETED),
    ("20240304", "2000", KEPT), // day 4
    ("20240304", "0000", DELETED),
    ("20240303", "2359", KEPT), // day 5, and the Sunday of week 3
    ("20240302", "1200", KEPT), // day 6
    ("20240229", "1200", KEPT), // day 7, after a day without backups
    ("20240228", "1200", DELETED),
    ("20240226", "0000", DELETED), // the Monday of week 3
    ("20240225", "2359", KEPT),    // the Sunday of week 4
    ("20240219", "1200", DELETED),
    ("20240207", "1200", KEPT), // week 5, after a week without backups
    ("20240204", "1200", DELETED),
    ("20230101", "1200", DELETED),
];
/// Objects that are not scheduled backups of this destination, and must never be deleted.
const OTHER_OBJECTS: [&str; 3] =
    ["notes.txt", "by-hand.backup", "nested/balsa-20220101T120000.000Z-00000000000000ab-0.backup"];
const UNRELATED_BACKUP: &str = "balsa-20230101T110000.000Z-00000000000000ab-0.backup";

pub(super) async fn run(store: &Seaweed) -> Outcome<String> {
    let mut fixture = Fixture::start(1).await?;
    let outcome = run_on(&mut fixture, store).await;
    fixture.cluster.explain(outcome)
}

async fn run_on(fixture: &mut Fixture, store: &Seaweed) -> Outcome<String> {
    let bucket = store.create_bucket("retention").await?;
    fixture.cluster.request_ok(0, Request::put("/v1/kv/key", r#"{"value":1}"#)).await?;
    let first = fixture.cluster_id().await?;
    let (kept, deleted) = (backups(&first, KEPT), backups(&first, DELETED));
    let others = OTHER_OBJECTS.into_iter().chain([UNRELATED_BACKUP]);
    plant(&bucket, kept.iter().chain(&deleted).map(String::as_str).chain(others)).await?;

    let newest =
        ensure_pruned(fixture, store, &bucket, &[&kept[..], &[UNRELATED_BACKUP.to_owned()]].concat()).await?;
    println!(
        "retention: of the cluster's own backups, {} are kept and {} deleted",
        kept.len(),
        deleted.len()
    );

    // The restored cluster finds the same table, but the backups are now those of its ancestor.
    fixture.destroy()?;
    Settings::access(store)
        .balsa(&["backup", "--delete-cluster", "00000000000000ab", &bucket.url(PREFIX), "--yes"])
        .await?;
    fixture.restart_with(&Settings::access(store).with("BALSA_RESTORE_FROM", bucket.url(PREFIX))).await?;
    ensure(fixture.cluster_id().await? != first, || "the restored cluster has kept its ID".to_owned())?;
    bucket.delete(&format!("{PREFIX}{newest}")).await?;
    plant(&bucket, deleted.iter().map(String::as_str)).await?;
    ensure_pruned(fixture, store, &bucket, &[&kept[..], &deleted].concat()).await?;
    println!("retention: a restored cluster deletes no backup of its ancestor");
    fixture.destroy()?;
    bucket.remove().await?;
    Ok(format!("retention matches {} dates", kept.len() + deleted.len()))
}

/// Returns the names of the backups of `cluster` that have this `fate` in the table.
fn backups(cluster: &str, fate: bool) -> Vec<String> {
    let rows = TABLE.iter().filter(|(.., is_kept)| *is_kept == fate);
    rows.flat_map(|(date, times, _)| {
        times.split(' ').map(move |time| format!("balsa-{date}T{time}00.000Z-{cluster}-0.backup"))
    })
    .collect()
}

async fn plant(bucket: &Bucket, names: impl Iterator<Item = &str>) -> Outcome<()> {
    for name in names {
        bucket.put(&format!("{PREFIX}{name}"), b"old").await?;
    }
    Ok(())
}

/// Lets the cluster take one backup, and checks that exactly the `kept` ones remain beside it. Returns its
/// name.
async fn ensure_pruned(
    fixture: &mut Fixture,
    store: &Seaweed,
    bucket: &Bucket,
    kept: &[String],
) -> Outcome<String> {
    fixture.restart_with(&Settings::backups(store, bucket, ONCE)).await?;
    let newest = fixture.wait_for_backup(WAIT_TIMEOUT).await?.name;
    let mut expected: BTreeSet<String> = kept.iter().chain([&newest]).cloned().collect();
    expected.extend(OTHER_OBJECTS.map(str::to_owned));
    let mut found = BTreeSet::new();
    let pruned = eventually_at(POLL_INTERVAL, "the expected objects", WAIT_TIMEOUT, async || {
        found = bucket.list(PREFIX).await?.into_iter().map(|object| object.name).collect();
        Ok((found == expected).then_some(()))
    });
    pruned.await.map_err(|why| {
        Failure(format!("{why}; missing: {:?}; unexpected: {:?}", &expected - &found, &found - &expected))
    })?;
    Ok(newest)
}
