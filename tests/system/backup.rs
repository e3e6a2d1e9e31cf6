//! Backs up a real cluster while it is being written to, and restores the backup.

use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use balsa_harness::{backup, binary, process};
use balsa_wire::kv::{Item, PutAnswer};
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::process::{Child, Command};

const REVISION_JUMP_MIN: u64 = 1_000_000_000_000;
const WRITERS: u64 = 6;
const KEYS_EACH: u64 = 40;

/// The revision and value of every acknowledged write, by key.
type Written = BTreeMap<String, Vec<(u64, u64)>>;

/// Writes to this writer's own keys, one after another, until `stop` is set.
async fn write(address: String, writer: u64, stop: Arc<AtomicBool>) -> Outcome<Written> {
    let mut connection = Connection::new(address);
    let mut written = Written::new();
    for value in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = format!("w{writer}-{}", value % KEYS_EACH);
        let (path, body) = (format!("/{key}"), format!("{{\"value\":{value}}}"));
        let response = connection.send(Request::put(&path, &body), WAIT_TIMEOUT).await.context("put")?;
        ensure(response.is_success(), || response.text())?;
        let put: PutAnswer = response.json()?;
        written.entry(key).or_default().push((put.revision, value));
    }
    Ok(written)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_backup_under_load_restores_completely() -> Outcome<()> {
    let cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let follower = (leader + 1) % 3;
    let once = Request {
        headers: &[("Idempotency-Key", "k"), ("Content-Type", "application/json")],
        ..Request::put("/v1/kv/once", "{\"value\":1}")
    };
    let first = cluster.request_ok(0, once).await?.text();

    let stop = Arc::new(AtomicBool::new(false));
    let writing: Vec<_> = (0..WRITERS)
        .map(|writer| {
            let address = cluster.address(writer as usize % 3).to_string();
            tokio::spawn(write(address, writer, Arc::clone(&stop)))
        })
        .collect();
    let folder = tempfile::tempdir().context("create a directory")?;
    let file = folder.path().join("balsa.backup");
    let mut kept = None;
    for _ in 0..4 {
        let asked_at = cluster.request_ok(leader, Request::get("/v1/kv/once")).await?;
        let at_least: u64 = asked_at.header("balsa-revision").and_then(|text| text.parse().ok()).unwrap();
        let taken = backup::take(cluster.address(follower), &file).await?;
        assert!(taken.backup.revision >= at_least, "{taken:?} is older than the request, {at_least}");
        kept = Some(taken);
    }
    stop.store(true, Ordering::Relaxed);
    let mut written = Written::new();
    for writer in writing {
        written.extend(writer.await.context("write")??);
    }
    let kept = kept.unwrap();
    assert_eq!(backup::verify(&file).await?, kept);
    assert!(!folder.path().join("balsa.backup.partial").exists());

    let mut restored = backup::blank().await?;
    let told = backup::restore(&mut restored, 0, &file, false).await?;
    assert!(told.contains("Nothing was done") && told.contains(&kept.backup.digest), "{told}");
    let done = backup::restore(&mut restored, 0, &file, true).await?;
    assert!(done.contains("a cluster of one"), "{done}");
    restored.restart(0)?;
    restored.wait_until_ready(0).await?;
    let seen = restored.status(0).await?;
    assert_eq!(seen.store.digest, kept.backup.digest);
    assert!(
        seen.store.revision >= kept.backup.revision + REVISION_JUMP_MIN,
        "new revisions must not overlap with old ones"
    );
    assert!(seen.cluster.is_some() && seen.cluster.as_ref() != Some(&kept.backup.cluster));

    // Each key has the value it had at the backup's revision, and keys that were created later do not exist.
    let mut keys = 1; // Start the key count at 1, to include the key that the earlier `once` request wrote.
    for (key, writes) in &written {
        let before = writes.iter().rfind(|(revision, _)| *revision <= kept.backup.revision);
        let response = restored.request(0, Request::get(&format!("/{key}"))).await.context("get")?;
        match before {
            Some((revision, value)) => {
                let item: Item = response.json()?;
                assert_eq!((item.revision, item.json().ok()), (*revision, Some(*value)), "{key}");
                keys += 1;
            }
            None => assert_eq!(response.status, 404, "{key}"),
        }
    }
    assert_eq!(kept.backup.keys, keys);
    assert_eq!(restored.request_ok(0, once).await?.text(), first, "a retry must get the same answer");

    // Other nodes can join the restored cluster.
    let joined = restored.join(0)?;
    restored.wait_for_voters(0, 2).await?;
    let written = restored.request_ok(joined, Request::put("/new", "{\"value\":1}")).await?;
    assert!(written.json::<PutAnswer>()?.revision > REVISION_JUMP_MIN);
    restored.wait_until_digests_agree().await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_backup_matches_every_node_and_a_corrupt_one_is_rejected() -> Outcome<()> {
    let cluster = Cluster::start(3, &[]).await?;
    for number in 0..10 {
        cluster.request_ok(0, Request::put(&format!("/key-{number}"), "{\"value\":1}")).await?;
    }
    let (index, digest) = cluster.wait_until_digests_agree().await?;
    let folder = tempfile::tempdir().context("create a directory")?;
    let file = folder.path().join("balsa.backup");
    for node in 0..3 {
        let taken = backup::take(cluster.address(node), &file).await?;
        assert_eq!((taken.backup.index, &taken.backup.digest, taken.backup.keys), (index, &digest, 10));
    }

    let good = std::fs::read(&file).context("read the backup")?;
    let mut restored = backup::blank().await?;
    let mut flipped = good.clone();
    flipped[good.len() / 2] ^= 4;
    let cases = [
        (flipped, "damaged"),
        (good[..good.len() - 1].to_vec(), "cut off"),
        (b"{}".to_vec(), "not a Balsa backup"),
    ];
    for (bytes, word) in cases {
        let bad = folder.path().join("bad.backup");
        std::fs::write(&bad, bytes).context("write a bad backup")?;
        let rejected = backup::restore(&mut restored, 0, &bad, true).await.unwrap_err();
        assert!(rejected.0.contains(word), "{rejected}");
        let rejected = backup::verify(&bad).await.unwrap_err();
        assert!(rejected.0.contains(word), "{rejected}");
        let data = restored.process(0).spec().data.clone();
        let mut files: Vec<_> =
            std::fs::read_dir(&data).context("look")?.flatten().map(|file| file.file_name()).collect();
        files.sort();
        assert_eq!(files, ["lock", "restore-expected"]);
    }
    Ok(())
}

/// A rate limit that keeps a backup in progress for as long as the test needs.
const SLOW: [&str; 2] = ["--backup-bytes-per-second", "262144"];

/// Starts a single node whose backup takes about 45 seconds.
async fn slow_node() -> Outcome<Cluster> {
    let cluster = Cluster::start(1, &SLOW).await?;
    let body = format!("{{\"value\":\"{}\"}}", "x".repeat(150_000));
    for number in 0..80 {
        cluster.request_ok(0, Request::put(&format!("/key-{number}"), &body)).await?;
    }
    Ok(cluster)
}

/// Runs the shell commands in `setup` and then `balsa backup FILE`, and waits until part of the backup is on
/// disk.
async fn begin_backup(cluster: &Cluster, setup: &str, file: &Path) -> Outcome<Child> {
    let mut command = Command::new("sh");
    command.args(["-c", &format!("{setup} exec \"$0\" backup \"$1\"")]).arg(binary::cli()?).arg(file);
    command.env("BALSA_ENDPOINTS", cluster.address(0)).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.kill_on_drop(true).spawn().context("run balsa backup")?;
    let partial = file.with_added_extension("partial");
    eventually("a backup in progress", WAIT_TIMEOUT, async || {
        Ok(std::fs::metadata(&partial).is_ok_and(|found| found.len() > 0).then_some(()))
    })
    .await?;
    Ok(child)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_crash_leaves_no_partial_backup_file() -> Outcome<()> {
    let mut cluster = slow_node().await?;
    let folder = tempfile::tempdir().context("create a directory")?;
    let taking = begin_backup(&cluster, "", &folder.path().join("balsa.backup")).await?;
    cluster.kill(0)?;
    let done = taking.wait_with_output().await.context("take a backup")?;
    assert_eq!(done.status.code(), Some(1));
    assert_eq!(std::fs::read_dir(&folder).context("list the directory")?.count(), 0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_to_a_file_starts_again_after_a_node_restart() -> Outcome<()> {
    let mut cluster = slow_node().await?;
    let folder = tempfile::tempdir().context("create a directory")?;
    let file = folder.path().join("balsa.backup");
    let taking = begin_backup(&cluster, "", &file).await?;
    cluster.request_ok(0, Request::put("/later", "{\"value\":1}")).await?;
    cluster.process(0).set_argument(SLOW[0], "83886080");
    cluster.kill(0)?;
    cluster.restart(0)?;
    let done = taking.wait_with_output().await.context("take a backup")?;
    let stderr = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success() && stderr.contains("starting the backup again"), "{stderr}");
    assert_eq!(backup::verify(&file).await?.backup.keys, 81);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_signal_deletes_the_partial_file_and_keeps_the_previous_backup() -> Outcome<()> {
    let cluster = slow_node().await?;
    let folder = tempfile::tempdir().context("create a directory")?;
    let file = folder.path().join("balsa.backup");
    // The start of a backup stands for the previous one, because a whole one would take too long.
    begin_backup(&cluster, "", &file).await?.kill().await.context("end a backup")?;
    std::fs::rename(file.with_added_extension("partial"), &file).context("keep the backup")?;
    let previous = std::fs::read(&file).context("read the file")?;

    // The signals that the test runner ignores, such as SIGHUP under `nohup`, cannot reach its children.
    let stopping = [Signal::TERM, Signal::INT, Signal::HUP].into_iter().filter(|it| !is_ignored(*it));
    let cases = stopping.map(|signal| ("", vec![signal]));
    for (setup, signals) in cases.chain([("trap '' HUP INT;", vec![Signal::HUP, Signal::INT, Signal::TERM])])
    {
        let taking = begin_backup(&cluster, setup, &file).await?;
        let overlapping = backup::take(cluster.address(0), &file).await.unwrap_err();
        assert!(overlapping.0.contains("another process is writing"), "{overlapping}");
        for signal in &signals {
            process::signal(taking.id().unwrap(), *signal)?;
        }
        let done = taking.wait_with_output().await.context("take a backup")?;
        assert_eq!(done.status.signal(), signals.last().map(|signal| signal.as_raw()), "{done:?}");
        assert!(
            String::from_utf8_lossy(&done.stderr).contains("the backup was interrupted by SIG"),
            "{done:?}"
        );
        assert_eq!(std::fs::read_dir(&folder).context("list the directory")?.count(), 1);
        assert!(std::fs::read(&file).context("read the file")? == previous);
    }
    Ok(())
}

/// Returns whether child processes inherit `signal` as ignored.
fn is_ignored(signal: Signal) -> bool {
    let script = format!("kill -{} $$", signal.as_raw());
    std::process::Command::new("sh").args(["-c", &script]).status().unwrap().success()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_starts_on_an_interrupted_restore() -> Outcome<()> {
    let mut cluster = backup::blank().await?;
    let data = cluster.process(0).spec().data.clone();
    std::fs::write(data.join("restoring.json"), "{}").context("write a record")?;
    cluster.restart(0)?;
    let status = cluster.process(0).wait_for_exit(WAIT_TIMEOUT).await?;
    assert!(!status.success());
    let output = cluster.process(0).log_tail(3);
    assert!(output.contains("restore --yes"), "{output}");
    Ok(())
}
