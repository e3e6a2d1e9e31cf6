//! The command line tool as used by scripts and shells: completion, manual, closed pipes, output that is not
//! a terminal, exit codes.

mod apply;
mod context;
mod end_dates;
mod every_command;
mod holders;
mod link;
mod load;
mod mistakes;
mod prefixes;
mod privacy;
mod replaced_cluster;
mod repository;
mod rollout;
mod services;
mod shell;
mod space;
mod supervisor;
mod sync;
mod synced_directory;
mod undo;
mod values;

use balsa_harness::binary;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use std::process::{Output, Stdio};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

async fn balsa(arguments: &[&str]) -> Outcome<Output> {
    let mut command = Command::new(binary::cli()?);
    command.args(arguments).stdin(Stdio::null()).output().await.context("run balsa")
}

/// Runs a script with bash, with the tool's path in `$balsa`.
async fn sh(script: &str, endpoint: &str) -> Outcome<(Option<i32>, String, String)> {
    let mut command = shell::bash();
    command.args(["-c", script]).env("balsa", binary::cli()?).env("BALSA_ENDPOINTS", endpoint);
    let said = command.stdin(Stdio::null()).output().await.context("run bash")?;
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Ok((said.status.code(), text(&said.stdout), text(&said.stderr)))
}

#[tokio::test]
async fn completion_for_each_shell() -> Outcome<()> {
    for (shell, says) in
        [("bash", "complete -F _balsa"), ("zsh", "#compdef balsa"), ("fish", "complete -c balsa")]
    {
        let said = balsa(&["completion", shell]).await?;
        let script = String::from_utf8_lossy(&said.stdout);
        assert!(said.status.success(), "{shell}: {}", said.status);
        for part in [says, "failover-test", "if-revision"] {
            assert!(script.contains(part), "{shell}: no `{part}` in {script}");
        }
    }
    // bash, if available, accepts its completion script and completes with it.
    let completes = "eval \"$($balsa completion bash)\" && COMP_WORDS=(balsa tra) COMP_CWORD=1 && _balsa balsa tra balsa && echo ${COMPREPLY[@]}";
    let (code, said, err) = sh(completes, "").await?;
    assert_eq!((code, said.as_str()), (Some(0), "transfer\n"), "{err}");
    assert_eq!(balsa(&["completion", "cmd"]).await?.status.code(), Some(2));
    Ok(())
}

#[tokio::test]
async fn the_manual_has_every_command() -> Outcome<()> {
    let whole = balsa(&["man"]).await?;
    let text = String::from_utf8_lossy(&whole.stdout);
    for command in [
        "get",
        "put",
        "delete",
        "range",
        "txn",
        "watch",
        "lease",
        "lock",
        "elect",
        "members",
        "status",
        "backup",
        "restore",
        "check",
        "bench",
        "completion",
        "man",
    ] {
        assert!(text.contains(&format!("balsa\\-{command}(1)")), "no {command} in {text}");
    }
    assert!(text.contains("Exit codes"), "{text}");
    let lock = balsa(&["man", "lock"]).await?;
    assert!(String::from_utf8_lossy(&lock.stdout).contains("BALSA_LOCK_TOKEN"));
    assert_eq!(balsa(&["man", "nothing"]).await?.status.code(), Some(2));

    let folder = tempfile::tempdir().context("create a directory")?;
    let pages = folder.path().join("man1");
    assert!(balsa(&["man", "--all", pages.to_str().unwrap()]).await?.status.success());
    assert!(pages.join("balsa.1").is_file() && pages.join("balsa-lease-grant.1").is_file());
    Ok(())
}

#[tokio::test]
async fn a_closed_pipe_is_not_an_error() -> Outcome<()> {
    for command in ["man", "completion bash", "--help"] {
        let (_, _, err) = sh(&format!("$balsa {command} | true"), "").await?;
        assert_eq!(err, "", "{command}");
    }
    let (code, _, _) = sh("$balsa get 2>&1 >&- | true; exit ${PIPESTATUS[0]}", "").await?;
    assert_eq!(code, Some(2));
    // Even if an error message cannot be printed, the exit code is right.
    let nowhere = format!("http://127.0.0.1:{}", balsa_harness::ports::free()?);
    let (code, _, _) =
        sh("$balsa --timeout 200ms get a 2>&1 | true; exit ${PIPESTATUS[0]}", &nowhere).await?;
    assert_eq!(code, Some(3));
    Ok(())
}

/// A node without a leader holds a write until its deadline. The client must wait that long, and then report
/// that the write was not applied.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_a_write_is_known_not_to_be_applied() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&cluster.running()).await?;
    let survivor = (leader + 2) % 3;
    // The follower is killed first, or it could elect the survivor, which would then append the write.
    cluster.kill((leader + 1) % 3)?;
    cluster.kill(leader)?;
    eventually("the loss of the leader", WAIT_TIMEOUT, async || {
        Ok(cluster.status(survivor).await?.leader.is_none().then_some(()))
    })
    .await?;
    let left = format!("http://{}", cluster.address(survivor));
    let (code, said, err) = sh("$balsa put a 1", &left).await?;
    assert_eq!((code, said.as_str()), (Some(1), ""), "{err}");
    assert!(err.contains("not applied") && err.contains("no_leader"), "{err}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pipes_and_exit_codes_with_a_cluster() -> Outcome<()> {
    let cluster = Cluster::start(1, &[]).await?;
    let endpoint = format!("http://{}", cluster.address(0));
    for (script, code, out) in [
        ("for n in $(seq 0 20); do echo $n | $balsa put k/$n - || exit; done | tail -1", 0, "revision 21\n"),
        ("$balsa range k/ --keys | head -1; exit ${PIPESTATUS[0]}", 0, "k/0\n"),
        ("$balsa member list | grep -c ^", 0, "2\n"),
        ("$balsa get absent", 1, ""),
        (
            "$balsa put plain 'some text' && [ \"$($balsa get plain --text)\" = 'some text' ]",
            0,
            "revision 22\n",
        ),
        ("$balsa put plain {color:blue}", 2, ""),
        ("$balsa compact 999", 1, ""),
        ("$balsa put k/0 1 --if-absent", 1, ""),
        // With `-o json`, errors are JSON, too, whether they come from a node or not.
        (
            "$balsa -o json get absent 2>&1 | grep -o '\"detail.*'",
            0,
            "\"detail\":\"there is no key `absent`\",\"code\":\"key_not_found\"}\n",
        ),
        ("$balsa -o json put k/0 1 --if-absent 2>&1 | grep -c '\"code\":\"precondition_failed\"'", 0, "1\n"),
        ("$balsa put", 2, ""),
        ("$balsa clear", 2, ""),
        ("echo '{\"if\":[{\"key\":\"k/1\",\"value\":2}]}' | $balsa txn - >/dev/null", 1, ""),
        ("$balsa lock l -- sh -c 'exit 7'", 7, ""),
        ("$balsa elect e --value me -- $balsa get e", 0, "\"me\"\n"),
        // However the command ends, the lock is released. Without a terminal, the command's own children are
        // ended, too; otherwise, bash would wait for their output.
        ("$balsa lock l --ttl 10m -- ./no-such-command", 2, ""),
        (
            "setsid --wait $balsa lock l --ttl 10m -- sh -c 'sleep 1000 & until ps -o comm= -p $! | grep -q sleep; do :; done; kill $PPID; wait'",
            143,
            "",
        ),
        (
            "setsid --wait $balsa lock l --ttl 10m -- sh -c 'trap \"echo told; exit 5\" INT; sleep 1000 & \
             until ps -o comm= -p $! | grep -q sleep; do :; done; kill -INT $PPID; wait'",
            5,
            "told\n",
        ),
        ("$balsa elect l --value me --ttl 10m -- true 2>&1", 0, "leads l, token …\n"),
        ("$balsa lock l -- sh -c 'kill -HUP $PPID; while :; do :; done'", 129, ""),
        ("trap '' HUP; $balsa lock l -- sh -c 'kill -HUP $PPID; exit 3'", 3, ""),
        // A client that is terminated while it waits for a lock leaves no entry in the lock's queue.
        (
            "$balsa lock l -- sh -c '$balsa lock l --ttl 10m --wait 10m -- true & \
             until $balsa -o json lease list | grep -q 600000; do :; done; kill $!; wait $!'; $balsa lock l -- true",
            0,
            "",
        ),
        // A value stored as text is printed unchanged.
        (
            "printf 'a\\n\\nb' | $balsa put note - --content-type text/plain >/dev/null; $balsa get note",
            0,
            "a\n\nb",
        ),
        ("$balsa backup /dev/stdout 2>/dev/null | $balsa backup --verify - | cut -d: -f1", 0, "complete\n"),
        // Failing to print to a full disk fails a `get`, but not a `put` that the cluster has applied.
        #[cfg(target_os = "linux")]
        ("$balsa get k/0 --raw >/dev/full", 1, ""),
        #[cfg(target_os = "linux")]
        ("$balsa put k/0 0 >/dev/full", 0, ""),
        ("$balsa backup - | head -c 1 >/dev/null", 0, ""),
        ("$balsa restore /nowhere --data /nowhere/either", 1, ""),
    ] {
        let (got, said, err) = sh(script, &endpoint).await?;
        let said =
            said.split("token ").next().map_or(said.clone(), |before| match said.split_once("token ") {
                Some((_, rest)) => {
                    format!("{before}token …{}", rest.trim_start_matches(|c: char| c.is_ascii_digit()))
                }
                None => said.clone(),
            });
        assert_eq!((got, said.as_str()), (Some(code), out), "{script}: {err}");
    }
    // No colours and no progress messages if the output is not a terminal.
    for command in [
        "status",
        "members",
        "backup backup.test",
        "bench --duration 100ms --warmup 50ms --keys 10 --rounds 2",
    ] {
        let folder = tempfile::tempdir().context("make a folder")?;
        let script = format!("cd {} && $balsa {command}", folder.path().display());
        let (code, said, err) = sh(&script, &endpoint).await?;
        assert_eq!(code, Some(0), "{command}: {err}");
        assert!(!said.contains('\x1b') && err.is_empty(), "{command}: {said}{err}");
    }
    // On a terminal, the output has colours and progress messages.
    let script = "on-terminal \"$balsa members\"";
    if sh("command -v script", "").await?.0 == Some(0) {
        let (code, said, err) = sh(script, &endpoint).await?;
        assert!(code == Some(0) && said.contains("\x1b[32mhealthy"), "{said}{err}");
        let (_, said, _) = sh(&format!("NO_COLOR=1 {script}"), &endpoint).await?;
        assert!(!said.contains("\x1b[32m"), "{said}");
    }
    Ok(())
}

/// `balsa watch` must survive a cluster restart, because a supervisor would restart it at a later revision
/// and miss events.
#[tokio::test(flavor = "multi_thread")]
async fn a_watch_outlives_its_cluster_and_misses_nothing() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[]).await?;
    let endpoint = format!("http://{}", cluster.address(0));
    let mut command = Command::new(binary::cli()?);
    command.args(["--endpoints", &endpoint, "--timeout", "3s", "watch", "a", "--count", "1"]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut watching = command.spawn().context("run balsa watch")?;
    let mut out = BufReader::new(watching.stdout.take().unwrap()).lines();
    let mut err = BufReader::new(watching.stderr.take().unwrap()).lines();
    let begun = out.next_line().await.context("read the first line")?;
    assert!(begun.as_ref().is_some_and(|line| line.starts_with("progress ")), "{begun:?}");
    cluster.kill(0)?;
    let told = err.next_line().await.context("read what it says")?;
    assert!(told.as_ref().is_some_and(|line| line.contains("trying again")), "{told:?}");
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(sh("$balsa put a 1", &endpoint).await?.0, Some(0));
    while let Some(line) = out.next_line().await.context("read a change")? {
        assert!(line.starts_with("progress ") || line.starts_with("put "), "{line}");
    }
    assert_eq!(watching.wait().await.context("wait for balsa watch")?.code(), Some(0));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoints_of_two_clusters_are_rejected() -> Outcome<()> {
    let (mut one, mut other) = (Cluster::start(1, &[]).await?, Cluster::start(1, &[]).await?);
    one.wait_until_all_are_ready().await?;
    other.wait_until_all_are_ready().await?;
    let endpoints = format!("{},{}", one.address(0), other.address(0));
    for (command, expected) in [("status --check", 1), ("status", 0), ("get a", 2), ("put a 1", 2)] {
        let (code, _, err) = sh(&format!("$balsa {command}"), &endpoints).await?;
        assert!(code == Some(expected) && err.contains("different clusters"), "{command}: {code:?}, {err}");
    }
    Ok(())
}

#[tokio::test]
async fn backups_and_data_directories_are_private() -> Outcome<()> {
    use std::os::unix::fs::PermissionsExt;
    let mut cluster = Cluster::start(1, &[]).await?;
    let (directory, data) = (tempfile::tempdir().unwrap(), cluster.process(0).spec().data.clone());
    let script = format!(
        "umask 022; cd {:?}; touch b.partial; $balsa backup b >&2 && {:?} restore b --data r --yes >&2 && \
         test -d r/state && find b r {data:?}/* -perm -040 -o -perm -020 -o -perm -010 -o -perm -004 -o -perm -002 -o -perm -001",
        directory.path(),
        binary::node()?,
    );
    let (code, readable, err) = sh(&script, &format!("http://{}", cluster.address(0))).await?;
    assert_eq!((code, readable.as_str()), (Some(0), ""), "{err}");

    // Reset the data directories' permissions to those that an older release created.
    cluster.kill(0)?;
    let parts = ["log", "state"].map(|part| data.join(part));
    parts.iter().for_each(|part| std::fs::set_permissions(part, PermissionsExt::from_mode(0o755)).unwrap());
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(parts.map(|part| part.metadata().unwrap().permissions().mode() & 0o777), [0o750; 2]);
    Ok(())
}

#[tokio::test]
async fn a_node_survives_sighup_and_a_log_that_nobody_reads() -> Outcome<()> {
    use balsa_harness::http::Request;
    use rustix::process::Signal;
    use std::io::Write;
    let mut cluster = Cluster::start(1, &[]).await?;
    cluster.kill(0)?;
    // The node's standard error is a pipe that is already full.
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("log");
    assert!(Command::new("mkfifo").arg(&path).status().await.context("run mkfifo")?.success());
    let mut pipe = std::fs::File::options().read(true).write(true).open(&path).context("open the pipe")?;
    rustix::fs::fcntl_setfl(&pipe, rustix::fs::OFlags::NONBLOCK).context("configure the pipe")?;
    while pipe.write(b"\n").is_ok() {}
    cluster.process(0).spec_mut().runner =
        ["sh", "-c", "exec \"$@\" 2>\"$0\"", path.to_str().unwrap()].map(String::from).into();
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    cluster.process(0).signal(Signal::HUP)?;
    cluster.request_ok(0, Request::put("/a", "{\"value\":1}")).await?;
    cluster.process(0).signal(Signal::TERM)?;
    assert!(cluster.process(0).wait_for_exit(WAIT_TIMEOUT).await?.success());
    Ok(())
}

#[tokio::test]
async fn a_slot_in_place_of_a_node_id_gets_a_hint() -> Outcome<()> {
    let cluster = Cluster::start(3, &[]).await?;
    for (command, hint) in [("transfer 2", true), ("members remove 2", true), ("transfer 7", false)] {
        let (code, _, log) = sh(&format!("$balsa {command}"), cluster.address(0)).await?;
        assert_eq!((code, log.contains("--slot")), (Some(1), hint), "{command}: {log}");
    }
    Ok(())
}
