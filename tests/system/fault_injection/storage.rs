//! Tests of full disks and quotas. Requests that need space get a 507, all other requests keep working, and
//! puts succeed again once space is freed.

use crate::advice::outlook;
use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually, free_address};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::{Request, Response};
use balsa_log::{Disk as _, RealDisk};
use balsa_wire::problem::{Code, Outcome as Truth};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const NODES: usize = 3;

fn delete(path: &str) -> Request<'_> {
    Request { method: "DELETE", path, headers: &[], body: "" }
}

/// Returns whether a write was rejected for lack of space. Fails on any other error.
fn is_full(response: Response, what: &str) -> Outcome<bool> {
    if response.status != 507 {
        response.ensure_success(what)?;
        return Ok(false);
    }
    let problem = response.problem()?;
    ensure(problem.code == Code::StorageFull && problem.outcome == Some(Truth::NotApplied), || {
        format!("{what} was refused with {problem:?}")
    })?;
    Ok(true)
}

/// Puts to each node in turn, until there is no space.
async fn put_until_full(cluster: &Cluster, body: &str) -> Outcome<()> {
    let mut number = 0;
    eventually("a put to be refused for lack of space", WAIT_TIMEOUT, async || {
        number += 1;
        let path = format!("/v1/kv/{}", number % 100);
        let response = cluster.request(number % NODES, Request::put(&path, body)).await.context("put")?;
        Ok(is_full(response, &path)?.then_some(()))
    })
    .await
}

/// Restarts a node with a headroom above the disk's free space, but below twice that space. A new node might
/// not start with it.
async fn restart_nearly_full(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    let free = RealDisk.free_bytes(&binary::scratch()?).context("measure the free space")?;
    let arguments = &mut cluster.process(node).spec_mut().arguments;
    arguments.extend(["--disk-headroom-bytes".into(), (free / 2 * 3).to_string()]);
    cluster.restart_gracefully(node).await
}

#[tokio::test]
async fn a_new_node_on_a_volume_that_is_too_small_states_the_size_and_creates_nothing() -> Outcome<()> {
    let folder = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
    let [clients, peers] = [free_address()?, free_address()?];
    let mut command = tokio::process::Command::new(binary::node()?);
    command.args(["serve", "--data", "new/data", "--listen", &clients, "--peer-listen", &peers]);
    command.arg("--initial-peers").arg(format!("0={peers}"));
    command.arg("--disk-headroom-bytes").arg((1u64 << 60).to_string());
    command.current_dir(folder.path()).kill_on_drop(true);

    let ended = tokio::time::timeout(WAIT_TIMEOUT, command.output()).await.context("wait for a node")?;
    let ended = ended.context("run a node")?;
    let needed = format!("It needs {} MiB", (1u64 << 40) + 64);
    assert!(!ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains(&needed), "{ended:?}");
    assert!(!folder.path().join("new").exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nearly_full_disks_reject_puts_but_allow_reads_and_deletes() -> Outcome<()> {
    let mut cluster = Cluster::start(NODES, &[]).await?;
    for node in 0..NODES {
        restart_nearly_full(&mut cluster, node).await?;
    }
    cluster.wait_until_all_are_ready().await?;
    let outcome = async {
        put_until_full(&cluster, r#"{"value":1}"#).await?;
        for node in 0..NODES {
            cluster.request_ok(node, Request::get("/v1/kv?count_only=true")).await?;
            cluster.request_ok(node, delete(&format!("/v1/kv/{node}"))).await?;
            let response =
                cluster.request(node, Request::put("/x", r#"{"value":1}"#)).await.context("put")?;
            ensure(is_full(response, "put of x")?, || format!("node {node} accepts puts"))?;
            eventually("all members to report full disks", WAIT_TIMEOUT, async || {
                let seen = cluster.cluster_view(node).await?;
                Ok(seen.filter(|seen| {
                    let why = seen.storage_full.as_deref().unwrap_or_default();
                    why.contains("nearly full") && seen.members.iter().all(|member| member.disk_low)
                }))
            })
            .await?;
        }
        cluster.request_ok(0, Request { method: "POST", path: "/clear", headers: &[], body: "" }).await?;
        Ok(())
    };
    let outcome = outcome.await;
    cluster.explain(outcome)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_exceeded_quota_is_reported_and_clears_after_deletes() -> Outcome<()> {
    let arguments = ["--quota-bytes", "8000000", "--overlay-bytes", "4194304"];
    let mut cluster = Cluster::start(NODES, &arguments).await?;
    cluster.wait_until_all_are_ready().await?;
    let outcome = async {
        let body = format!(r#"{{"value":"{}"}}"#, "v".repeat(200_000));
        put_until_full(&cluster, &body).await?;
        cluster.request_ok(1, Request { method: "POST", path: "/clear", headers: &[], body: "" }).await?;
        let now = cluster.request_ok(1, Request::get("/v1/kv?count_only=true")).await?;
        let revision = now.header("balsa-revision").ok_or(Failure("no revision".into()))?.to_string();
        let compact = Request {
            method: "POST",
            path: "/v1/compact",
            headers: &[("content-type", "application/json")],
            body: &format!(r#"{{"revision":{revision}}}"#),
        };
        cluster.request_ok(2, compact).await?;
        eventually("a put to succeed again", WAIT_TIMEOUT, async || {
            let response = cluster.request(0, Request::put("/x", r#"{"value":1}"#)).await.context("put")?;
            Ok((!is_full(response, "put of x")?).then_some(()))
        })
        .await
    };
    let outcome = outcome.await;
    cluster.explain(outcome)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_holds_up_space_is_named_by_other_members_and_cancelled() -> Outcome<()> {
    // At this rate, the backup would take two minutes.
    let mut cluster = Cluster::start(NODES, &["--backup-bytes-per-second", "65536"]).await?;
    let body = format!(r#"{{"value":"{}"}}"#, "v".repeat(500_000));
    for number in 0..16 {
        cluster.request_ok(0, Request::put(&format!("/v1/kv/{number}"), &body)).await?;
    }
    restart_nearly_full(&mut cluster, 2).await?;

    let outcome = async {
        let mut download = TcpStream::connect(cluster.address(2)).await.context("connect")?;
        download.write_all(b"GET /v1/backup HTTP/1.1\r\nhost: localhost\r\n\r\n").await.context("send")?;
        let mut start = [0; 12];
        download.read_exact(&mut start).await.context("read the status")?;
        assert_eq!(&start, b"HTTP/1.1 200");

        // Turn everything that the backup reads into garbage.
        let cleared = cluster.request_ok(0, Request { method: "POST", ..Request::get("/clear") }).await?;
        let revision = cleared.header("balsa-revision").ok_or(Failure("no revision".into()))?;
        let body = format!(r#"{{"revision":{revision}}}"#);
        cluster.request_ok(0, Request { method: "POST", ..Request::put("/v1/compact", &body) }).await?;

        for is_named in [true, false] {
            eventually(&format!("the backup to be named: {is_named}"), WAIT_TIMEOUT, async || {
                let Some(seen) = outlook(&cluster, 0).await else { return Ok(None) };
                let found = seen
                    .findings
                    .iter()
                    .any(|it| it.slots == [2] && it.sentence.contains("a backup download"));
                Ok((found == is_named).then_some(()))
            })
            .await?;
        }
        assert_eq!(cluster.metric(2, r#"balsa_backups_total{event="failed"}"#).await?, 1);

        // The connection ends, possibly with an error, and without the last chunk of a complete response.
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(WAIT_TIMEOUT, download.read_to_end(&mut rest)).await;
        ensure(ended.is_ok() && !rest.ends_with(b"\r\n0\r\n\r\n"), || {
            "the download was not cut off".to_owned()
        })
    };
    let outcome = outcome.await;
    cluster.explain(outcome)
}

/// Simulates log output that goes to a full disk or a closed pipe.
#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
async fn a_node_keeps_working_when_its_log_output_fails() -> Outcome<()> {
    let folder = tempfile::tempdir_in(binary::scratch()?).context("create a directory")?;
    let [clients, peers] = [free_address()?, free_address()?];
    let script = "\
        $node serve --data data --listen $clients --peer-listen $peers --initial-peers 0=$peers 2>/dev/full & pid=$!
        until $balsa --endpoints $clients put a 1; do kill -0 $pid || exit 1; sleep 0.05; done
        [ $(cat data/balsa.pid) = $pid ] && kill $pid && wait $pid && [ ! -e data/balsa.pid ]";
    let mut command = tokio::process::Command::new("bash");
    command.args(["-c", script]).current_dir(folder.path()).env("node", binary::node()?);
    command.env("balsa", binary::cli()?).env("clients", clients).env("peers", peers).kill_on_drop(true);
    let ended = tokio::time::timeout(WAIT_TIMEOUT, command.output()).await.context("wait for a node")?;
    let ended = ended.context("run bash")?;
    ensure(ended.status.success(), || format!("{ended:?}"))
}
