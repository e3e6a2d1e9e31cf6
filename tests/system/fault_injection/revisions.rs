//! Tests that no revision or fencing token is issued twice across restores and recoveries.

use balsa_harness::backup;
use balsa_harness::binary;
use balsa_harness::cluster::Cluster;
use balsa_harness::disk_faults::{self, FaultyDisk};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::Request;
use balsa_wire::kv::PutAnswer;
use serde_json::Value;
use std::path::Path;

/// Checks that the node issues a higher revision and fencing token than `highest`, and updates both.
async fn issue(cluster: &mut Cluster, highest: &mut [u64; 2]) -> Outcome<()> {
    cluster.wait_until_ready(0).await?;
    let put: PutAnswer = cluster.request_ok(0, Request::put("/owner", r#"{"value":1}"#)).await?.json()?;
    let path = format!("/v1/locks/job-{}", put.revision);
    let lock = Request { method: "POST", path: &path, headers: &[], body: r#"{"ttl":"1m"}"# };
    let token = cluster.request_ok(0, lock).await?.json::<Value>()?["token"].as_u64().unwrap();
    assert!(
        put.revision > highest[0] && token > highest[1],
        "{} and {token} after {highest:?}",
        put.revision
    );
    *highest = [put.revision, token];
    Ok(())
}

async fn restore(cluster: &mut Cluster, file: &Path) -> Outcome<()> {
    cluster.kill(0)?;
    cluster.wipe(0)?;
    backup::restore(cluster, 0, file, true).await?;
    cluster.restart(0)
}

#[tokio::test]
async fn every_later_cluster_starts_above_all_earlier_ones() -> Outcome<()> {
    let directory = tempfile::tempdir_in(binary::scratch()?).unwrap();
    let [first, second] = ["first", "second"].map(|name| directory.path().join(name));
    let (mut cluster, mut highest) = (Cluster::start(1, &[]).await?, [0, 0]);
    issue(&mut cluster, &mut highest).await?;
    backup::take(cluster.address(0), &first).await?;
    restore(&mut cluster, &first).await?;
    issue(&mut cluster, &mut highest).await?;
    backup::take(cluster.address(0), &second).await?;
    for file in [&second, &second, &first, &second] {
        restore(&mut cluster, file).await?;
        issue(&mut cluster, &mut highest).await?;
        cluster.kill(0)?;
        cluster.repair(0, "recover", &["--yes"]).await?;
        cluster.restart(0)?;
        issue(&mut cluster, &mut highest).await?;
    }
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "shifts the clock with LD_PRELOAD")]
async fn a_clock_that_is_behind_the_data_gets_a_warning() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[]).await?;
    issue(&mut cluster, &mut [0, 0]).await?;
    let data = cluster.process(0).spec().data.clone();
    let (file, blank) = (data.with_extension("backup"), data.with_extension("blank"));
    backup::take(cluster.address(0), &file).await?;
    cluster.kill(0)?;
    let restore = ["restore", binary::text(&file)?, "--data", binary::text(&blank)?];
    for arguments in [&restore[..], &["recover", "--data", binary::text(&data)?]] {
        for (shift_ms, warns) in [(0, false), (-3_600_000, true)] {
            FaultyDisk::of(&data).shift_wall_clock(shift_ms)?;
            let mut command = tokio::process::Command::new(binary::node()?);
            let output = command
                .args(arguments)
                .envs(disk_faults::environment(&data)?)
                .output()
                .await
                .context("run")?;
            assert!(output.status.success(), "{output:?}");
            assert_eq!(
                String::from_utf8_lossy(&output.stderr).contains("this machine's clock"),
                warns,
                "{output:?}"
            );
        }
    }
    Ok(())
}
