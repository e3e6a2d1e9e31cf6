//! Scheduled backups to a directory, and the restore at bootstrap. `tests/run backup-objects` covers S3.

use balsa_backup::{Backup, Destination, Location, new_key};
use balsa_harness::cluster::{Cluster, OWN_ADDRESS, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Request, send};
use balsa_harness::keys::KeyFiles;
use balsa_wire::base64::encode;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use tempfile::TempDir;

const ANONYMOUS: &[(&str, &str)] = &[("authorization", "")];

/// A destination and a backup key.
struct Backups(TempDir);

impl Backups {
    fn new() -> Outcome<Backups> {
        let backups = Backups(tempfile::tempdir().context("create a directory")?);
        fs::write(backups.path("key"), new_key()).context("write the key")?;
        Ok(backups)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Starts a cluster that backs up every second, and restores from the same directory.
    async fn start(&self, nodes: usize, more: &[&str]) -> Outcome<Cluster> {
        let (to, key) = (self.path("backups"), self.path("key"));
        let (to, key) = (to.to_str().unwrap(), key.to_str().unwrap());
        let backup = ["--backup-to", to, "--backup-interval-ms", "1s", "--backup-key", key];
        let restore = ["--restore-from", to, "--restore-allow-empty", "true"];
        Cluster::start(nodes, &[&backup[..], &restore, more].concat()).await
    }

    /// Returns the verified backups, newest first.
    fn list(&self) -> Vec<Backup> {
        let catalog = Destination::open(&Location::Local(self.path("backups"))).and_then(|it| it.catalog());
        catalog.unwrap_or_default().backups.into_iter().filter(|backup| backup.is_verified).collect()
    }

    /// Waits for a backup that has all writes to the cluster so far.
    async fn wait_for_current(&self, cluster: &Cluster, node: usize) -> Outcome<Backup> {
        let revision = status(cluster, node).await?["store"]["revision"].as_u64().unwrap();
        let current = async || Ok(self.list().into_iter().find(|backup| backup.name.revision >= revision));
        cluster.explain(eventually("a current backup", WAIT_TIMEOUT, current).await)
    }
}

/// Returns a node's status, or `null` if the node does not respond.
async fn status(cluster: &Cluster, node: usize) -> Outcome<Value> {
    cluster
        .request(node, Request::get("/v1/cluster"))
        .await
        .map_or(Ok(Value::Null), |response| response.json())
}

/// Waits until the text at `pointer` in a node's status contains `expected`.
async fn wait_for_text(cluster: &Cluster, node: usize, pointer: &str, expected: &str) -> Outcome<()> {
    let found = async || {
        let status = status(cluster, node).await?;
        Ok(status.pointer(pointer).and_then(Value::as_str).filter(|text| text.contains(expected)).map(drop))
    };
    cluster.explain(eventually(expected, WAIT_TIMEOUT, found).await)
}

async fn post(cluster: &Cluster, path: &str, body: Value) -> Outcome<Value> {
    cluster.request_ok(0, Request { method: "POST", ..Request::put(path, &body.to_string()) }).await?.json()
}

async fn etcd(cluster: &Cluster, token: &str, method: &str, body: Value) -> Outcome<Value> {
    let (path, body) = (format!("/v3/{method}"), body.to_string());
    let request = Request { method: "POST", path: &path, headers: &[("authorization", token)], body: &body };
    let response =
        send(&cluster.argument(0, "--etcd-listen")?, request, WAIT_TIMEOUT).await.context(method)?;
    response.ensure_success(method)?.json()
}

fn lose_all_disks(cluster: &mut Cluster) -> Outcome<()> {
    cluster.kill_all()?;
    (0..cluster.size()).try_for_each(|node| cluster.wipe(node))
}

/// Starts all nodes, and checks until they are ready that none serves an anonymous read of `/a`.
async fn restart_without_anonymous_access(cluster: &mut Cluster) -> Outcome<()> {
    (0..cluster.size()).try_for_each(|node| cluster.restart(node))?;
    let all_reject = async || {
        let mut rejecting = 0;
        for node in 0..cluster.size() {
            let read = Request { headers: ANONYMOUS, ..Request::get("/v1/kv/a?consistency=stale") };
            let Ok(response) = cluster.request(node, read).await else { continue };
            assert!([401, 503].contains(&response.status), "node {node}: {}", response.text());
            rejecting += usize::from(response.status == 401);
        }
        Ok((rejecting == cluster.size()).then_some(()))
    };
    cluster.explain(eventually("all nodes to know the roles", WAIT_TIMEOUT, all_reject).await)?;
    cluster.wait_until_all_are_ready().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_loses_all_disks_is_restored_once() -> Outcome<()> {
    let (backups, keys) = (Backups::new()?, KeyFiles::new()?);
    let key = keys.key();
    let mut cluster =
        backups.start(3, &["--cluster-key", key.to_str().unwrap(), "--etcd-listen", OWN_ADDRESS]).await?;
    let role = json!({"allow": [{"prefix": "", "can": ["read", "write"]}], "members": ["app"]}).to_string();
    cluster.request_ok(0, Request::put("/v1/roles/app", &role)).await?;
    let token =
        post(&cluster, "/v1/tokens", json!({"name": "app"})).await?["token"].as_str().unwrap().to_owned();
    etcd(&cluster, &token, "lease/grant", json!({"ID": 7, "TTL": 600})).await?;
    let binary = json!({"key": encode(b"\xFFkey"), "value": encode(b"\0\xFE"), "lease": 7});
    etcd(&cluster, &token, "kv/put", binary).await?;
    let lock = post(&cluster, "/v1/locks/job", json!({"ttl": "10m"})).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    let everything = json!({"key": encode(b"\0"), "range_end": encode(b"\0")});
    let before = etcd(&cluster, &token, "kv/range", everything.clone()).await?;
    let original = backups.wait_for_current(&cluster, 0).await?.name.cluster;

    lose_all_disks(&mut cluster)?;
    restart_without_anonymous_access(&mut cluster).await?;
    assert_eq!(etcd(&cluster, &token, "kv/range", everything).await?["kvs"], before["kvs"]);
    assert_eq!(etcd(&cluster, &token, "lease/timetolive", json!({"ID": 7})).await?["grantedTTL"], "600");
    let held: Value = cluster.request_ok(1, Request::get("/v1/locks/job")).await?.json()?;
    assert!(lock["token"].is_u64() && held["holder"]["token"] == lock["token"], "{lock} {held}");
    assert_eq!(cluster.wait_for_voters(0, 3).await?.members.len(), 3);

    // The first node loses its disk again, and joins instead of restoring.
    let restored = status(&cluster, 0).await?["cluster"].clone();
    cluster.request_ok(0, Request::put("/a", r#"{"value":2}"#)).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(status(&cluster, 0).await?["cluster"], restored);
    assert_eq!(cluster.request_ok(0, Request::get("/a")).await?.json::<Value>()?["value"], 2);

    // The new member has learnt where the cluster came from.
    wait_for_text(&cluster, 0, "/backups/notes/0", "this cluster continues them").await?;
    let current = backups.wait_for_current(&cluster, 0).await?.name.cluster;
    assert_ne!(current, original);
    wait_for_text(&cluster, 0, "/backups/newest/name", &format!("{current:016x}")).await?;
    assert!(cluster.metric(0, "balsa_backup_newest_timestamp_seconds").await? > 0);
    cluster.wait_until_digests_agree().await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_of_an_open_cluster_does_not_open_a_cluster_with_authentication() -> Outcome<()> {
    let (backups, keys) = (Backups::new()?, KeyFiles::new()?);
    let mut open = backups.start(1, &[]).await?;
    open.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    backups.wait_for_current(&open, 0).await?;
    open.kill(0)?;
    let key = keys.key();
    let mut closed = backups.start(1, &["--cluster-key", key.to_str().unwrap()]).await?;
    lose_all_disks(&mut closed)?;
    restart_without_anonymous_access(&mut closed).await?;
    assert_eq!(closed.request_ok(0, Request::get("/a")).await?.json::<Value>()?["value"], 1);

    // Without a cluster key, nobody could use the restored cluster.
    backups.wait_for_current(&closed, 0).await?;
    closed.kill(0)?;
    open.wipe(0)?;
    open.restart(0)?;
    wait_for_text(&open, 0, "/waiting_for", "needs a cluster key").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_waits_with_its_reason_and_never_starts_empty() -> Outcome<()> {
    let backups = Backups::new()?;
    let mut cluster = backups.start(1, &[]).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    let good = backups.wait_for_current(&cluster, 0).await?.name;
    lose_all_disks(&mut cluster)?;
    let (directory, away, key) = (backups.path("backups"), backups.path("away"), backups.path("key"));
    let right_key = fs::read(&key).unwrap();
    let waits_for = async |cluster: &Cluster, reason: &str| -> Outcome<()> {
        wait_for_text(cluster, 0, "/waiting_for", reason).await?;
        assert_eq!(cluster.request(0, Request::get("/readyz")).await.context("probe")?.status, 503);
        Ok(())
    };

    fs::write(&key, new_key()).unwrap();
    cluster.restart(0)?;
    waits_for(&cluster, "another backup key").await?;

    cluster.kill(0)?;
    fs::write(&key, right_key).unwrap();
    fs::rename(&directory, &away).unwrap();
    fs::create_dir(&directory).unwrap();
    cluster.process(0).set_argument("--restore-allow-empty", "false");
    cluster.restart(0)?;
    waits_for(&cluster, "holds no backups").await?;

    // A damaged backup is not an empty destination, and the node is killed with a partly restored store.
    cluster.kill(0)?;
    let bytes = fs::read(away.join(good.to_string())).unwrap();
    let newer = balsa_backup::BackupName { time_ms: good.time_ms + 1, ..good };
    fs::write(directory.join(newer.to_string()), &bytes[..bytes.len() - 1]).unwrap();
    cluster.process(0).set_argument("--restore-allow-empty", "true");
    cluster.restart(0)?;
    waits_for(&cluster, "damaged or cut off").await?;
    cluster.kill(0)?;
    let data = cluster.process(0).spec().data.clone();
    fs::write(data.join("restoring-at-bootstrap"), "").unwrap();
    fs::create_dir_all(data.join("state")).unwrap();
    fs::write(data.join("state/half"), "").unwrap();

    fs::write(directory.join(good.to_string()), bytes).unwrap();
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(cluster.request_ok(0, Request::get("/a")).await?.json::<Value>()?["value"], 1);
    assert!(!data.join("state/half").exists() && !data.join("restoring-at-bootstrap").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn recovered_and_restored_clusters_form_a_chain_until_a_copy_forks_it() -> Outcome<()> {
    let backups = Backups::new()?;
    let mut cluster = backups.start(1, &[]).await?;
    let (to, key) = (backups.path("backups"), backups.path("key"));
    let (clients, peers) = (cluster.argument(0, "--listen")?, cluster.argument(0, "--peer-listen")?);
    let (to, key) = (to.to_str().unwrap(), key.to_str().unwrap());
    let mut clusters = vec![backups.wait_for_current(&cluster, 0).await?.name.cluster];
    let restore = [to, "--backup-key", key, "--advertise", &clients, "--peer-advertise", &peers, "--yes"];
    for (command, arguments) in [("recover", &["--yes"][..]), ("restore", &restore)] {
        cluster.kill(0)?;
        if command == "restore" {
            cluster.wipe(0)?;
        }
        cluster.repair(0, command, arguments).await?;
        cluster.restart(0)?;
        cluster.wait_until_ready(0).await?;
        clusters.push(backups.wait_for_current(&cluster, 0).await?.name.cluster);
    }
    assert!(clusters[0] != clusters[1] && clusters[1] != clusters[2]);
    // A copy follows the chain, and both clusters keep taking backups.
    let inherited: Vec<Backup> =
        backups.list().into_iter().filter(|backup| backup.name.cluster != clusters[2]).collect();
    let mut copy = backups.start(1, &[]).await?;
    let copy_id = format!("{:016x}", backups.wait_for_current(&copy, 0).await?.name.cluster);
    wait_for_text(&cluster, 0, "/backups/notes/0", &format!("(theirs is {copy_id})")).await?;
    let revision =
        cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?.json::<Value>()?["revision"]
            .take();
    wait_for_text(&cluster, 0, "/backups/newest/name", &format!("-{revision}.")).await?;
    wait_for_text(&copy, 0, "/backups/notes/0", "does not continue").await?;
    copy.kill(0)?;

    lose_all_disks(&mut cluster)?;
    cluster.restart(0)?;
    wait_for_text(&cluster, 0, "/waiting_for", "choose one with restore_cluster").await?;
    cluster.kill(0)?;
    cluster
        .process(0)
        .spec_mut()
        .environment
        .push(("BALSA_RESTORE_CLUSTER".into(), format!("{:016x}", clusters[2]).into()));
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    cluster.request_ok(0, Request::get("/a")).await?;
    assert!(backups.list().ends_with(&inherited));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn status_names_the_backup_from_before_a_clear() -> Outcome<()> {
    let backups = Backups::new()?;
    let cluster = backups.start(1, &["--backup-retention", "last=1,hourly=0,daily=0,weekly=0"]).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    backups.wait_for_current(&cluster, 0).await?;
    cluster.request_ok(0, Request { method: "POST", ..Request::get("/clear") }).await?;
    wait_for_text(&cluster, 0, "/backups/notes/0", "-1.backup.age, which is kept until").await?;
    cluster.request_ok(0, Request::put("/b", r#"{"value":1}"#)).await?;
    let pruned =
        async || Ok(backups.list().iter().map(|backup| backup.name.revision).eq([3, 2, 1]).then_some(()));
    eventually("only the newest and the two around the clear to remain", WAIT_TIMEOUT, pruned).await
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_that_disagree_about_restoring_wait_and_say_why() -> Outcome<()> {
    let backups = Backups::new()?;
    let to = backups.path("backups");
    let mut cluster =
        Cluster::start(2, &["--backup-to", to.to_str().unwrap(), "--backup-interval-ms", "1s"]).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    cluster.wait_until_digests_agree().await?;
    backups.wait_for_current(&cluster, 0).await?;
    lose_all_disks(&mut cluster)?;
    let restore = |cluster: &mut Cluster, node| {
        cluster.process(node).spec_mut().environment.push(("BALSA_RESTORE_FROM".into(), to.clone()));
        cluster.restart(node)
    };
    cluster.restart(0)?;
    restore(&mut cluster, 1)?;
    for node in [0, 1] {
        wait_for_text(&cluster, node, "/waiting_for", "the lowest slot would restore nothing").await?;
    }
    cluster.kill(0)?;
    restore(&mut cluster, 0)?;
    cluster.wait_until_all_are_ready().await?;
    cluster.request_ok(1, Request::get("/a")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rejected_restore_starts_no_empty_cluster_and_can_be_repeated() -> Outcome<()> {
    let backups = Backups::new()?;
    let mut cluster = Cluster::start(1, &[]).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    let (bytes, file) = (cluster.request_ok(0, Request::get("/v1/backup")).await?.body, backups.path("one"));
    lose_all_disks(&mut cluster)?;
    let arguments = [file.to_str().unwrap(), "--yes"];
    fs::write(&file, &bytes[..bytes.len() - 20]).unwrap();
    cluster.repair(0, "restore", &arguments).await.unwrap_err();
    cluster.restart(0)?;
    assert!(!cluster.process(0).wait_for_exit(WAIT_TIMEOUT).await?.success());
    cluster.wait_for_log(0, "a restore into this data directory has failed").await?;
    fs::write(&file, bytes).unwrap();
    cluster.repair(0, "restore", &arguments).await?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    cluster.request_ok(0, Request::get("/a")).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_outlast_the_leader_and_a_missing_key_and_are_never_plaintext() -> Outcome<()> {
    let backups = Backups::new()?;
    let mut cluster = backups.start(3, &[]).await?;
    backups.wait_for_current(&cluster, 0).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    cluster.kill(leader)?;
    let survivor = cluster.wait_for_leader(&cluster.running()).await?;
    fs::rename(backups.path("key"), backups.path("away")).unwrap();
    wait_for_text(&cluster, survivor, "/backups/error", "cannot use the backup key").await?;
    cluster.request_ok(survivor, Request::put("/a", r#"{"value":1}"#)).await?;
    fs::rename(backups.path("away"), backups.path("key")).unwrap();
    backups.wait_for_current(&cluster, survivor).await?;
    assert!(backups.list().iter().all(|backup| backup.name.is_encrypted));
    let recovered =
        async || Ok(status(&cluster, survivor).await?["backups"]["error"].is_null().then_some(()));
    eventually("the error to clear", WAIT_TIMEOUT, recovered).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_does_not_hide_overdue_backups() -> Outcome<()> {
    for has_backup in [false, true] {
        let backups = Backups::new()?;
        let destination = backups.path("backups");
        if !has_backup {
            fs::write(&destination, "not a directory").unwrap();
        }
        let arguments = ["--backup-to", destination.to_str().unwrap(), "--backup-interval-ms", "1s"];
        let mut cluster = Cluster::start(1, &arguments).await?;
        if has_backup {
            break_destination_after_a_backup(&mut cluster, &backups).await?;
        }
        wait_for_text(&cluster, 0, "/verdict/title", "backups are overdue").await?;
        let before = status(&cluster, 0).await?["backups"].clone();

        cluster.kill(0)?;
        cluster.restart(0)?;
        wait_for_text(&cluster, 0, "/backups/destination", "backups").await?;

        let after = status(&cluster, 0).await?["backups"].clone();
        assert_eq!(after["newest"], before["newest"]);
        assert!(after["age_ms"].as_u64() >= before["age_ms"].as_u64(), "{before} became {after}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_has_seen_no_backup_learns_their_age_from_its_peers() -> Outcome<()> {
    let backups = Backups::new()?;
    let destination = backups.path("backups");
    let arguments = ["--backup-to", destination.to_str().unwrap(), "--backup-interval-ms", "1s"];
    let mut cluster = Cluster::start(1, &arguments).await?;
    break_destination_after_a_backup(&mut cluster, &backups).await?;

    let newcomer = cluster.join(0)?;
    let has_finding = async || {
        let status = status(&cluster, newcomer).await?;
        Ok(status["findings"].to_string().contains("The newest backup is").then_some(status))
    };
    let status = cluster.explain(eventually("the age of the backup", WAIT_TIMEOUT, has_finding).await)?;
    assert_eq!(status["backups"]["newest"], Value::Null);
    Ok(())
}

/// Replaces the destination of a cluster of one node with a file.
async fn break_destination_after_a_backup(cluster: &mut Cluster, backups: &Backups) -> Outcome<()> {
    wait_for_text(cluster, 0, "/backups/newest/name", ".backup").await?;

    // The node is frozen, so that it cannot create the directory again in between.
    cluster.process(0).signal(Signal::STOP)?;
    fs::rename(backups.path("backups"), backups.path("away")).unwrap();
    fs::write(backups.path("backups"), "not a directory").unwrap();
    cluster.process(0).signal(Signal::CONT)
}
