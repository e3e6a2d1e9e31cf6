//! Mutual exclusion end to end: however a lock is lost, the command under `balsa lock` or `balsa elect` stops
//! within one time to live, and `balsa` exits with 1.

use super::{cluster, waiting_for};
use balsa_client::Client;
use balsa_harness::binary;
use balsa_harness::cluster::{WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::proxy::Proxy;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::task::JoinSet;

const TTL: Duration = Duration::from_secs(6);
/// A shell command that prints its process ID and runs until it is stopped. It exits after a minute, so it
/// does not outlive a failed test for long.
const WORKS: &str = "echo $$; exec sleep 60";

/// A way to lose a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    Unlock,
    /// Another client releases the lock. The holder's keep-alives still succeed, but it cannot read the lock.
    UnlockUnseen,
    /// Another client releases the lock, and the command that runs under the lock ignores SIGTERM.
    UnlockOfStubbornCommand,
    Revocation,
    /// The lock expires, because the holder's keep-alives get no response.
    Expiry,
    Partition,
}

/// Starts `balsa lock` or `balsa elect` with a shell script as its command.
fn start(address: &str, subcommand: &str, name: &str, script: &str) -> Outcome<Child> {
    let mut balsa = Command::new(binary::cli()?);
    balsa.env("BALSA_ENDPOINTS", format!("http://{address}")).env("balsa", binary::cli()?);
    balsa.args([subcommand, name, "--ttl", &format!("{}s", TTL.as_secs())]);
    if subcommand == "elect" {
        balsa.args(["--value", "me"]);
    }
    balsa.args(["--", "sh", "-c", script]).stdin(Stdio::null()).stdout(Stdio::piped());
    let mut child = balsa.stderr(Stdio::piped()).kill_on_drop(true).spawn().context("run balsa")?;
    // The test runner shows what `eprintln` prints only if the test fails.
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();
    tokio::spawn(async move {
        while let Ok(Some(line)) = lines.next_line().await {
            eprintln!("{line}");
        }
    });
    Ok(child)
}

/// Waits until `balsa lock` or `balsa elect` has started its command, and returns that command's process ID.
async fn command_of(balsa: &mut Child) -> Outcome<Pid> {
    let mut lines = BufReader::new(balsa.stdout.as_mut().unwrap()).lines();
    let line = tokio::time::timeout(WAIT_TIMEOUT, lines.next_line()).await.context("wait for the command")?;
    Ok(Pid::from_raw(line.unwrap().expect("the command starts").parse().unwrap()).unwrap())
}

async fn exit_code(mut balsa: Child) -> Outcome<Option<i32>> {
    let status = tokio::time::timeout(WAIT_TIMEOUT, balsa.wait()).await.context("wait for balsa")?;
    Ok(status.context("wait for balsa")?.code())
}

async fn wait_for_queue(client: &Client, name: &str, waiting: u64) -> Outcome<()> {
    eventually("the length of the queue", WAIT_TIMEOUT, async || {
        Ok((waiting_for(client, name).await? == (true, waiting)).then_some(()))
    })
    .await
}

async fn lose(client: Client, node: String, subcommand: &str, loss: Loss) -> Outcome<()> {
    let (name, proxy) = (format!("{subcommand}/{loss:?}"), Proxy::start(node, &[]).await?);
    let trap = if loss == Loss::UnlockOfStubbornCommand { "trap '' TERM; " } else { "" };
    let mut balsa = start(&proxy.address, subcommand, &name, &format!("{trap}{WORKS}"))?;
    let command = command_of(&mut balsa).await?;
    let is_running = || test_kill_process(command).is_ok();
    let holder = client.lock_state(&name).await.context("read the lock")?.holder.expect("a holder");

    proxy.drop_requests_with(match loss {
        Loss::UnlockUnseen => Some("GET /v1/locks/"),
        Loss::Expiry => Some("/keepalive"),
        Loss::Partition => Some(""),
        Loss::Unlock | Loss::UnlockOfStubbornCommand | Loss::Revocation => None,
    });
    match loss {
        Loss::Unlock | Loss::UnlockUnseen | Loss::UnlockOfStubbornCommand => {
            assert!(client.release_lock(&name, holder.token).await.context("unlock")?.released);
        }
        Loss::Revocation => {
            client.revoke_lease(holder.lease).await.context("revoke")?;
        }
        Loss::Expiry | Loss::Partition => {
            let _next = client.lock(name.clone()).wait(WAIT_TIMEOUT).await.context("take over")?;
            assert!(!is_running(), "{name}: the command runs next to the new holder");
        }
    }
    let lost = Instant::now();
    while is_running() {
        assert!(lost.elapsed() < TTL, "{name}: the command still runs after a time to live");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    proxy.drop_requests_with(None);
    assert_eq!(exit_code(balsa).await?, Some(1), "{name}");
    Ok(())
}

#[tokio::test]
async fn however_a_lock_is_lost_its_command_stops_and_fails() -> Outcome<()> {
    use Loss::*;
    let (cluster, client) = cluster().await?;
    let cases = tokio::task::LocalSet::new();
    let mut results = JoinSet::new();
    for subcommand in ["lock", "elect"] {
        for loss in [Unlock, UnlockUnseen, UnlockOfStubbornCommand, Revocation, Expiry, Partition] {
            results.spawn_local_on(
                lose(client.clone(), cluster.address(0).to_owned(), subcommand, loss),
                &cases,
            );
        }
    }
    cases.await;
    results.join_all().await.into_iter().collect()
}

#[tokio::test]
async fn a_command_that_finishes_after_losing_its_lock_has_failed() -> Outcome<()> {
    let (cluster, _client) = cluster().await?;
    let unlocks = start(cluster.address(0), "lock", "l", "$balsa unlock l")?;
    assert_eq!(exit_code(unlocks).await?, Some(1));
    // A command under `balsa lock` may run for longer than the lock's TTL, as long as the lock is not lost.
    let sleeps = start(cluster.address(0), "lock", "l", &format!("sleep {}", TTL.as_secs() + 1))?;
    assert_eq!(exit_code(sleeps).await?, Some(0));
    Ok(())
}

#[tokio::test]
async fn standbys_keep_their_order_through_a_restart_and_outlive_their_lease() -> Outcome<()> {
    let (mut cluster, client) = cluster().await?;
    let held = client.lock("e").ttl(super::TTL).await.context("lock")?;
    let mut first = start(cluster.address(0), "elect", "e", WORKS)?;
    wait_for_queue(&client, "e", 1).await?;
    let mut second = start(cluster.address(0), "elect", "e", WORKS)?;
    wait_for_queue(&client, "e", 2).await?;
    cluster.kill(0)?;
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    held.release().await.context("release")?;
    command_of(&mut first).await?;

    let leader = client.lock_state("e").await.context("read the lock")?.holder.expect("a leader").lease;
    let leases = client.leases(None).await.context("list leases")?.leases;
    let standby = leases.iter().find(|lease| lease.lease != leader).expect("the standby's lease");
    client.revoke_lease(standby.lease).await.context("revoke")?;
    wait_for_queue(&client, "e", 1).await?;
    let terminate =
        |balsa: &Child| kill_process(Pid::from_raw(balsa.id().unwrap().cast_signed()).unwrap(), Signal::TERM);
    terminate(&first).context("stop the leader")?;
    command_of(&mut second).await?;
    terminate(&second).context("stop the leader")?;
    assert_eq!([exit_code(first).await?, exit_code(second).await?], [Some(143); 2]);
    Ok(())
}
