//! Part of `undo`: a user clears all keys, many writes follow, and all nodes restart. The runbook's commands
//! must find and revert the clear. Then all disks are lost, and the scheduled backups must give the keys from
//! just before it.

use balsa_client::Client;
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::k8s::run_command;
use balsa_wire::time::{Moment, format_exactly};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const FIND: &str = "balsa history --deletes --since '2h ago'";
const REVERT: &str = "balsa undo --revision";
const ROLES: &str =
    r#"{"anonymous": {}, "ops": {"allow": [{"prefix": "", "can": ["admin"]}], "members": ["cleanup-job"]}}"#;
/// The number of cleared keys that are written again before the revert.
const REWRITTEN: usize = 100;

/// Runs the scenario, and returns its measurements.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    // Both forms exceed the 120,000 revisions at which history is compacted by count.
    let (keys, writes) = if quick { (10_000, 130_000) } else { (100_000, 300_000) };
    let runbook = include_str!("../../../../docs/runbook.md");
    ensure(runbook.contains(FIND) && runbook.contains(REVERT), || "the runbook has other commands".into())?;
    let work = tempfile::tempdir().context("create a directory")?;
    shell(work.path(), "", "balsa-node new-key >key && balsa-node admin-token --cluster-key key >token")
        .await?;
    let [key, backups] = ["key", "backups"].map(|name| work.path().join(name).display().to_string());
    let settings =
        ["--cluster-key", &key, "--roles", ROLES, "--backup-to", &backups, "--backup-interval-ms", "15s"];
    let mut cluster = Cluster::start(3, &settings).await?;
    let outcome = scenario(&mut cluster, work.path(), keys, writes).await;
    cluster.explain(outcome)
}

async fn scenario(cluster: &mut Cluster, work: &Path, keys: usize, writes: usize) -> Outcome<String> {
    let endpoints = cluster.addresses().join(",");
    let sh = async |script: &str| shell(work, &endpoints, script).await;
    let client = Client::builder()
        .endpoints(cluster.addresses())
        .token(sh("cat token").await?.trim())
        .timeout(WAIT_TIMEOUT);
    let client = client.build().context("create a client")?;
    let mut expected = BTreeMap::new();
    write(&client, &mut expected, (0..keys).map(|number| (format!("shop/{number}"), number))).await?;
    let (before, exported) = (sh("balsa -o json range").await?, sh("balsa export shop/").await?);
    let lease = sh("balsa -o json lease grant 1h").await?;
    let lease = serde_json::from_str::<serde_json::Value>(&lease).context("parse the lease")?["lease"].take();
    sh(&format!("balsa put presence 1 --lease {lease} && balsa token new cleanup-job >job")).await?;
    eventually("the declared roles", WAIT_TIMEOUT, async || {
        Ok(sh("balsa role list").await?.contains("cleanup-job").then_some(()))
    })
    .await?;
    let hint =
        sh(&format!("BALSA_TOKEN_FILE=job balsa clear --yes 2>&1 && balsa lease revoke {lease}")).await?;

    write(&client, &mut expected, (0..REWRITTEN).map(|number| (format!("shop/{number}"), keys))).await?;
    write(&client, &mut expected, (REWRITTEN..writes).map(|number| (format!("later/{}", number % 1_000), 1)))
        .await?;
    cluster.kill_all()?;
    (0..cluster.size()).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_until_all_are_ready().await?;

    let started = Instant::now();
    let found = sh(FIND).await?;
    let (searched, columns) = (started.elapsed(), found.split('\t').collect::<Vec<_>>());
    ensure(columns.len() == 5 && columns[2..4] == ["cleanup-job", &format!("{} deleted", keys + 1)], || {
        format!("history printed: {found}")
    })?;
    let revert = format!("{REVERT} {}", columns[0]);
    ensure(hint.contains(&revert), || format!("clear printed: {hint}"))?;
    let report = sh(&revert).await?;
    let reverted = started.elapsed() - searched;
    ensure(
        report.matches("changed shop/").count() == REWRITTEN && report.contains("leased presence"),
        || report.clone(),
    )?;
    ensure(sh(&revert).await?.contains("\n0 put, 0 deleted"), || "a second revert wrote keys".into())?;
    let now: BTreeMap<String, usize> =
        serde_json::from_str(&sh("balsa export '' --allow empty-prefix").await?)
            .context("parse the export")?;
    ensure(now == expected, || {
        format!("the {} keys differ from the {} expected", now.len(), expected.len())
    })?;

    let Ok(Moment::Time(cleared_ms)) = columns[1].parse() else {
        return Err(balsa_harness::failure::Failure(found));
    };
    let moment = format_exactly(cleared_ms - 1);
    let export = format!("balsa export shop/ --from backups --at {moment}");
    eventually("a backup after the clear", 2 * WAIT_TIMEOUT, async || Ok(sh(&export).await.ok())).await?;
    cluster.kill_all()?;
    (0..cluster.size()).try_for_each(|node| cluster.wipe(node))?;
    ensure(sh(&export).await? == exported, || "the export from the backup differs".into())?;
    let (backups, peer) = (work.join("backups").display().to_string(), cluster.argument(0, "--peer-listen")?);
    let address = cluster.address(0).to_owned();
    let restore =
        [&backups, "--rewind-to", &moment, "--advertise", &address, "--peer-advertise", &peer, "--yes"];
    let restored = cluster.repair(0, "restore", &restore).await?;
    ensure(restored.contains("lease or lock is gone: 1 keys, such as presence"), || restored.clone())?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    ensure(sh("balsa -o json range").await? == before, || {
        "the restored keys or their revisions differ".into()
    })?;
    let note = async || {
        Ok(sh("balsa status").await.ok().filter(|status| status.contains("another cluster has backups")))
    };
    let status = eventually("a note on the old backups", 2 * WAIT_TIMEOUT, note).await?;
    ensure(status.contains("does not continue them") && !status.contains("--delete-cluster"), || {
        status.clone()
    })?;
    Ok(format!(
        "a clear of {keys} keys was found behind {writes} writes in {searched:.1?} and reverted in {reverted:.1?}, with 2 \
         commands; the backups gave the exact keys before it"
    ))
}

async fn write(
    client: &Client,
    expected: &mut BTreeMap<String, usize>,
    items: impl Iterator<Item = (String, usize)>,
) -> Outcome<()> {
    let puts = items.map(|(key, value)| {
        expected.insert(key.clone(), value);
        client.put(key, &value).into_future()
    });
    stream::iter(puts).buffer_unordered(128).try_for_each(async |_| Ok(())).await.context("write")
}

/// Runs a script in `work` as an administrator, and returns its standard output.
pub(super) async fn shell(work: &Path, endpoints: &str, script: &str) -> Outcome<String> {
    let mut command = tokio::process::Command::new("bash");
    let script = format!(r#"balsa() {{ "$CLI" "$@"; }}; balsa-node() {{ "$NODE" "$@"; }}; {script}"#);
    command.args(["-c", &script]).current_dir(work).env("CLI", binary::cli()?).env("NODE", binary::node()?);
    command.env("BALSA_ENDPOINTS", endpoints).env("BALSA_TOKEN_FILE", "token");
    run_command(command, "", Duration::from_secs(120)).await
}
