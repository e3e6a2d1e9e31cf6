//! A member returns to a cluster on ext4 volumes that hold the keys, but no second store. Needs root.

use balsa_harness::cluster::{Cluster, Disks, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::random::Random;
use std::time::Instant;

/// By the sizing formula, the volumes of 512 MiB just suffice for these keys.
const KEYS: usize = 200;
const VALUE_BYTES: usize = 500_000;
/// The number of times that each key is overwritten while the member is away.
const ROUNDS: u64 = 4;

/// Runs the scenario with default settings, and returns a summary.
pub(super) async fn run() -> Outcome<String> {
    let mut cluster = Cluster::start_on(Disks::Small, 3, &[]).await?;
    let outcome = let_member_return(&mut cluster).await;
    cluster.explain(outcome)
}

async fn let_member_return(cluster: &mut Cluster) -> Outcome<String> {
    cluster.wait_until_all_are_ready().await?;
    write_all_keys(cluster, 0).await?;
    cluster.wait_until_digests_agree().await?;

    let away = (cluster.wait_for_leader(&[0, 1, 2]).await? + 1) % 3;
    cluster.kill(away)?;
    for round in 1..=ROUNDS {
        write_all_keys(cluster, round).await?;
    }

    let started = Instant::now();
    cluster.restart(away)?;
    cluster.wait_for_log(away, "deleting the outdated store").await?;
    cluster.wait_until_all_are_ready().await?;
    cluster.wait_until_digests_agree().await?;
    Ok(format!("a member on a small volume caught up in {} s", started.elapsed().as_secs()))
}

/// Writes incompressible values. The client retries while it is throttled, but fails on a 507.
async fn write_all_keys(cluster: &Cluster, round: u64) -> Outcome<()> {
    let addresses = cluster.running().into_iter().map(|node| cluster.address(node).to_owned());
    let client = balsa_client::Client::builder()
        .endpoints(addresses)
        .timeout(WAIT_TIMEOUT)
        .build()
        .context("connect")?;

    let mut random = Random::new(round);
    for key in 0..KEYS {
        let value: Vec<u8> = (0..VALUE_BYTES / 8).flat_map(|_| random.draw().to_le_bytes()).collect();
        client
            .put_raw(format!("key-{key}"), "application/octet-stream", value)
            .await
            .context("write a value")?;
    }
    Ok(())
}
