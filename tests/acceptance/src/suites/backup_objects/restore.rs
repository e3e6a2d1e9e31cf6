//! The loss of a whole cluster, and its restore with `balsa restore` and with `restore_from`.

use super::data::Contents;
use super::fixture::{Fixture, PREFIX, Settings};
use crate::verdict::{mib, thousands};
use balsa_harness::binary::text;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::Request;
use balsa_harness::seaweed::Bucket;
use std::time::{Duration, Instant};

/// Destroys the cluster, which takes backups with `settings`, and restores it in both ways. Returns the
/// figures.
pub(super) async fn run(
    fixture: &mut Fixture,
    bucket: &Bucket,
    settings: &Settings,
    interval: Duration,
) -> Outcome<String> {
    let url = bucket.url(PREFIX);
    let timeout = WAIT_TIMEOUT + 3 * interval;
    let newest = fixture.wait_for_backup(timeout).await?;
    let (contents, ancestor) = (Contents::read(&fixture.cluster).await?, fixture.cluster_id().await?);
    fixture.destroy()?;
    let keys = thousands(contents.keys());
    println!("  destroyed the cluster; its last backup has {keys} keys in {}", mib(newest.bytes));
    for option in ["--list", "--verify"] {
        let output = settings.balsa(&["backup", option, &url]).await?;
        ensure(output.contains(&ancestor), || format!("balsa backup {option} lacks {ancestor}: {output}"))?;
    }

    let mut single = Fixture::start(1).await?;
    let outcome = restore_by_hand(&mut single, &url, settings, &contents).await;
    single.cluster.explain(outcome)?;
    drop(single);

    let started = Instant::now();
    fixture.start_with(&settings.with("BALSA_RESTORE_FROM", &url))?;
    fixture.cluster.wait_until_all_are_ready().await?;
    println!("  restore_from: all nodes are ready after {:.1} s", started.elapsed().as_secs_f64());
    check(&fixture.cluster, &contents).await?;
    fixture.cluster.wait_until_digests_agree().await?;
    let own = fixture.cluster_id().await?;
    ensure(own != ancestor, || format!("the restored cluster has kept the ID {own}"))?;
    let next = fixture.wait_for("a backup of the restored cluster", timeout, |status| {
        status.newest.clone().filter(|newest| newest.name.contains(&own))
    });
    println!("  the restored cluster continues with {}", next.await?.name);
    Ok(format!("both restores have the same {keys} keys"))
}

async fn restore_by_hand(
    fixture: &mut Fixture,
    url: &str,
    settings: &Settings,
    contents: &Contents,
) -> Outcome<()> {
    fixture.destroy()?;
    let cluster = &mut fixture.cluster;
    let data = cluster.process(0).spec().data.clone();
    let settings = settings
        .with("BALSA_ADVERTISE", cluster.address(0))
        .with("BALSA_PEER_ADVERTISE", cluster.argument(0, "--peer-listen")?);
    let started = Instant::now();
    settings.balsa(&["restore", url, "--data", text(&data)?, "--yes"]).await?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    println!("  balsa restore: the node is ready after {:.1} s", started.elapsed().as_secs_f64());
    check(cluster, contents).await
}

/// Checks that a restored cluster has the `contents`, and still requires authentication.
async fn check(cluster: &Cluster, contents: &Contents) -> Outcome<()> {
    let anonymous = Request { headers: &[("authorization", "")], ..Request::get("/v1/kv/leased") };
    let status = cluster.request(0, anonymous).await.context("read without a token")?.status;
    ensure(status == 401, || format!("the restored cluster responds to an anonymous read with {status}"))?;
    contents.ensure_in(cluster).await
}
