//! The client's features that combine several requests: locks and sessions (held, released and lost),
//! transactions, and ranges.

mod exclusion;

use balsa_client::Client;
use balsa_client::wire::problem::Code;
use balsa_client::wire::txn::OpResult;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::{Connection, Request};
use balsa_wire::leases::LockState;
use rustix::process::Signal;
use std::time::{Duration, Instant};

/// A TTL longer than any test, so that nothing expires by accident.
const TTL: Duration = Duration::from_secs(600);

async fn cluster() -> Outcome<(Cluster, Client)> {
    let cluster = Cluster::start(1, &[]).await?;
    let client = Client::connect(&format!("http://{}", cluster.address(0))).context("make a client")?;
    Ok((cluster, client))
}

async fn waiting_for(client: &Client, name: &str) -> Outcome<(bool, u64)> {
    let state = client.lock_state(name).await.context("read the lock's state")?;
    Ok((state.holder.is_some(), state.waiting))
}

async fn is_free(client: &Client, name: &str) -> Outcome<()> {
    eventually("the lock to be free", WAIT_TIMEOUT, async || {
        Ok((waiting_for(client, name).await? == (false, 0)).then_some(()))
    })
    .await
}

#[tokio::test]
async fn a_cancelled_waiter_leaves_no_queue_entry_or_lock() -> Outcome<()> {
    let (_cluster, client) = cluster().await?;
    let session = client.session(TTL).await.context("open a session")?;
    for of_session in [false, true] {
        let held = client.lock("l").ttl(TTL).await.context("lock")?;
        let mut asking = client.lock("l").ttl(TTL).wait(WAIT_TIMEOUT);
        if of_session {
            asking = asking.session(&session);
        }
        let queued = eventually("a place in the queue", WAIT_TIMEOUT, async || {
            Ok((waiting_for(&client, "l").await? == (true, 1)).then_some(()))
        });
        tokio::select! {
            got = asking => panic!("{got:?}"),
            queued = queued => queued?,
        }
        held.release().await.context("release")?;
        is_free(&client, "l").await?;
    }
    // Dropping a held lock without releasing it explicitly also frees the lock.
    drop(client.lock("l").session(&session).await.context("lock")?);
    is_free(&client, "l").await
}

#[tokio::test]
async fn a_lock_is_lost_when_its_session_ends_or_its_ttl_expires() -> Outcome<()> {
    let (_cluster, client) = cluster().await?;
    let session = client.session(TTL).await.context("open a session")?;
    let lock = client.lock("l").session(&session).await.context("lock")?;
    assert!(!lock.is_lost() && !session.is_lost());
    session.close().await.context("close")?;
    assert!(lock.is_lost());
    lock.lost().await;
    is_free(&client, "l").await?;

    let session = client.session(TTL).await.context("open a session")?;
    let lock = client.lock("l").session(&session).await.context("lock")?;
    drop(session);
    assert!(lock.is_lost());
    drop(lock);
    is_free(&client, "l").await?;

    // Block the only thread for longer than the lock's TTL, so that the client can neither renew the lock nor
    // notice its expiry.
    let short = Duration::from_millis(300);
    let lock = client.lock("l").ttl(short).await.context("lock")?;
    std::thread::sleep(3 * short);
    assert!(lock.is_lost());
    Ok(())
}

#[tokio::test]
async fn a_lock_is_rejected_while_it_is_held() -> Outcome<()> {
    let (_cluster, client) = cluster().await?;
    let held = client.lock("l").ttl(TTL).await.context("lock")?;
    let rejected = client.lock("l").await.map(|lock| lock.token());
    assert_eq!(rejected.unwrap_err().cause().code(), Some(Code::LockBusy));
    let next = client.lock("l").wait(WAIT_TIMEOUT).into_future();
    let (released, next) = tokio::join!(held.release(), next);
    released.context("release")?;
    assert!(!next.context("wait for the lock")?.is_lost());
    Ok(())
}

#[tokio::test]
async fn a_transaction_runs_the_branch_that_its_conditions_select() -> Outcome<()> {
    let (_cluster, client) = cluster().await?;
    for is_first in [true, false] {
        let txn = client.txn().if_absent("a").put("a", &1).otherwise().get("a");
        let done = txn.await.context("transact")?;
        let has_put = matches!(done.results[..], [OpResult::Put(_)]);
        assert_eq!((done.succeeded, has_put), (is_first, is_first));
    }
    let txn = client.txn().if_exists("a").if_version("a", 1).if_value("a", &1).delete("a");
    assert!(txn.await.context("transact")?.succeeded);
    Ok(())
}

#[tokio::test]
async fn a_range_read_returns_all_pages() -> Outcome<()> {
    let (_cluster, client) = cluster().await?;
    for n in 0..5 {
        client.put(format!("k/{n}"), &n).await.context("put")?;
    }
    let range = || client.range().prefix("k/").limit(2);
    assert_eq!(range().await.context("read")?.len(), 5);
    assert_eq!(range().count().await.context("count")?, 5);
    Ok(())
}

/// A client waiting for a lock must get an error when its node is partitioned, because it might otherwise be
/// granted the lock without ever learning of it.
#[tokio::test]
async fn a_lock_waiter_gets_an_error_when_its_node_is_partitioned() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &["--request-timeout-ms", "2000"]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let request = |body| Request { method: "POST", path: "/v1/locks/l", headers: &[], body };
    cluster.request_ok(leader, request("{\"ttl\":\"10m\"}")).await?;
    let address = cluster.address(leader).to_owned();
    let waiting = tokio::spawn(async move {
        Connection::new(address).send(request("{\"wait\":\"10m\"}"), WAIT_TIMEOUT).await
    });
    eventually("a place in the queue", WAIT_TIMEOUT, async || {
        let state: LockState = cluster.request_ok(leader, Request::get("/v1/locks/l")).await?.json()?;
        Ok((state.waiting == 1).then_some(()))
    })
    .await?;
    for node in (0..3).filter(|node| *node != leader) {
        cluster.kill(node)?;
    }
    let told = waiting.await.context("wait for the lock")?;
    assert_eq!(told.map(|response| response.status).ok(), Some(504));
    Ok(())
}

/// The lock is granted to a waiter while that waiter's node is paused. When the node resumes, it must not
/// treat the wait as timed out and release the lock.
#[tokio::test]
async fn a_resumed_node_does_not_release_a_granted_lock() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let sleeper = (leader + 1) % 3;
    let client = Client::connect(&format!("http://{}", cluster.address(leader))).context("make a client")?;
    let held = client.lock("l").ttl(TTL).await.context("lock")?;
    let address = cluster.address(sleeper).to_owned();
    let wait = Duration::from_secs(3);
    let waiting = tokio::spawn(async move {
        let body = "{\"ttl\":\"10m\",\"wait\":\"3s\"}";
        let request = Request { method: "POST", path: "/v1/locks/l", headers: &[], body };
        Connection::new(address).send(request, WAIT_TIMEOUT).await
    });
    // The leader knows the waiter first. If its node is paused before it does too, the outcome is unknown.
    eventually("a place in the queue", WAIT_TIMEOUT, async || {
        let state: LockState = cluster.request_ok(sleeper, Request::get("/v1/locks/l")).await?.json()?;
        Ok((state.waiting == 1).then_some(()))
    })
    .await?;
    let queued = Instant::now();
    cluster.process(sleeper).signal(Signal::STOP)?;
    held.release().await.context("release")?;
    tokio::time::sleep_until((queued + wait).into()).await;
    cluster.process(sleeper).signal(Signal::CONT)?;
    let told = waiting.await.context("wait for the lock")?;
    assert_eq!(told.map(|response| response.status).ok(), Some(200));
    assert_eq!(waiting_for(&client, "l").await?, (true, 0), "the holder lost the lock");
    Ok(())
}

/// A node must cancel lock waits when it shuts down. Each waiter would otherwise delay the shutdown and be
/// disconnected anyway.
#[tokio::test]
async fn lock_waiters_do_not_delay_shutdown() -> Outcome<()> {
    let (mut cluster, client) = cluster().await?;
    let _held = client.lock("l").ttl(TTL).await.context("lock")?;
    let request = Request { method: "POST", path: "/v1/locks/l", headers: &[], body: "{\"wait\":\"10m\"}" };
    let address = cluster.address(0).to_owned();
    let waiting = tokio::spawn(async move { Connection::new(address).send(request, WAIT_TIMEOUT).await });
    eventually("a place in the queue", WAIT_TIMEOUT, async || {
        Ok((waiting_for(&client, "l").await? == (true, 1)).then_some(()))
    })
    .await?;
    cluster.process(0).signal(Signal::TERM)?;
    let told = waiting.await.context("wait for the lock")?;
    assert_eq!(told.map(|response| response.status).ok(), Some(504));
    Ok(())
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "counts the node's open files in /proc")]
async fn a_burst_of_calls_uses_a_bounded_number_of_connections() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[]).await?;
    let client = Client::connect(&format!("http://{}", cluster.address(0))).context("make a client")?;
    let mut puts = tokio::task::JoinSet::new();
    for number in 0..900 {
        let client = client.clone();
        puts.spawn(async move { client.put(format!("burst/{number}"), &number).await });
    }
    for result in puts.join_all().await {
        result.context("put")?;
    }
    // The client keeps its idle connections.
    let pid = cluster.process(0).pid().unwrap();
    let open = std::fs::read_dir(format!("/proc/{pid}/fd")).context("list the node's files")?.count();
    assert!(open < 600, "the node has {open} open files");
    Ok(())
}
