//! Tests of disks that go back in time, of diverged members, and of nodes that are not who their settings
//! say.

use crate::advice::{is_slow_disk, outlook, shell, wait_until_healthy};
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually, free_address};
use balsa_harness::damage::SHORT_LOG;
use balsa_harness::failure::Outcome;
use balsa_harness::http::Request;
use balsa_harness::keys::KeyFiles;
use balsa_harness::volume::MARK;
use balsa_wire::verdict::{Finding, Step, Tone};
use rustix::process::Signal;
use serde_json::Value;
use std::os::unix::fs::FileExt;
use std::time::Duration;

const SETTINGS: [&str; 4] = ["--log-segment-bytes", "9MiB", "--voter-wait-ms", "500"];
const KEYS: u64 = 30;

async fn put_keys(cluster: &Cluster, node: usize, prefix: &str) -> Outcome<()> {
    for number in 0..KEYS {
        cluster.request_ok(node, Request::put(&format!("/v1/kv/{prefix}/{number}"), "{\"value\":1}")).await?;
    }
    Ok(())
}

async fn count(cluster: &Cluster, node: usize, prefix: &str) -> Outcome<u64> {
    let path = format!("/v1/kv?prefix={prefix}/&count_only=true");
    Ok(cluster.request_ok(node, Request::get(&path)).await?.json::<Value>()?["count"].as_u64().unwrap())
}

/// Waits until a node's status has an integrity finding that contains `text`.
async fn finding(cluster: &Cluster, node: usize, text: &str) -> Outcome<Finding> {
    let found = eventually(text, Duration::from_secs(60), async || {
        let Some(outlook) = outlook(cluster, node).await else { return Ok(None) };
        let found = outlook
            .findings
            .into_iter()
            .find(|it| it.code == "BalsaIntegrityProblem" && it.sentence.contains(text));
        assert!(found.iter().all(|finding| finding.tone <= outlook.verdict.tone));
        Ok(found)
    });
    cluster.explain(found.await)
}

/// Stops a node with SIGTERM, which brings its mark up to date.
async fn stop(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    cluster.process(node).signal(Signal::TERM)?;
    cluster.process(node).wait_for_exit(WAIT_TIMEOUT).await.map(drop)
}

fn zero_the_end_of_the_log(cluster: &mut Cluster, node: usize) {
    const LOST: usize = 64 << 10;
    let path = cluster.process(node).spec().data.join("log/0000000000000001.log");
    let end = std::fs::read(&path).unwrap().iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let file = std::fs::File::options().write(true).open(path).unwrap();
    file.write_all_at(&[0; LOST], (end - LOST) as u64).unwrap();
}

/// Makes nodes 0 and 1 continue without the keys `prefix/` that node 2 has. Node 2 stays stopped.
async fn fork(cluster: &mut Cluster, prefix: &str) -> Outcome<()> {
    fork_with(cluster, prefix, async |cluster| stop(cluster, 2).await).await
}

/// Makes nodes 0 and 1 continue without the keys `prefix/` that node 2 has, after `isolate` has taken node 2
/// away.
async fn fork_with(
    cluster: &mut Cluster,
    prefix: &str,
    isolate: impl AsyncFnOnce(&mut Cluster) -> Outcome<()>,
) -> Outcome<()> {
    let older = [cluster.snapshot_volume(0).await?, cluster.snapshot_volume(1).await?];
    cluster.wait_for_voters(2, 3).await?;
    put_keys(cluster, 2, prefix).await?;
    assert_eq!(count(cluster, 2, prefix).await?, KEYS);
    isolate(cluster).await?;
    cluster.kill(0)?;
    cluster.kill(1)?;
    for (node, snapshot) in older.iter().enumerate() {
        cluster.restore_volume(node, snapshot)?;
        cluster.restart(node)?;
    }
    cluster.wait_until_ready(0).await?;
    put_keys(cluster, 0, "after").await
}

/// Runs the advised steps for diverged data, and returns its differences from the cluster.
async fn export_and_clear(cluster: &Cluster, steps: &[Step]) -> Outcome<String> {
    let directory = tempfile::tempdir().unwrap();
    let mut outputs = Vec::new();
    for step in steps {
        outputs.push(shell(cluster, 0, &step.run, &[])?.current_dir(&directory).output().await.unwrap());
    }
    assert!(outputs[0].status.success() && outputs[2].status.success(), "{outputs:?}");
    Ok(String::from_utf8_lossy(&outputs[1].stdout).into_owned())
}

/// Removes the member `id` from slot 2, and gives that slot to a new node.
async fn replace_slot_2(cluster: &mut Cluster, id: &str) -> Outcome<()> {
    cluster.wait_until_ready(1).await?;
    cluster.remove(0, id).await?;
    cluster.join_as(0, 2, &free_address()?)?;
    cluster.wait_for_voters(0, 3).await.map(drop)
}

/// Stops and removes the member in slot 2, and returns its ID.
async fn remove_slot_2(cluster: &mut Cluster) -> Outcome<String> {
    cluster.wait_until_ready(2).await?;
    let id = cluster.identity(2).await?;
    stop(cluster, 2).await?;
    cluster.remove(0, &id).await?;
    cluster.wait_for_voters(0, 2).await?;
    Ok(id)
}

/// Restarts an initial member at another peer address, and waits until node 2 knows that address.
async fn move_member(cluster: &mut Cluster, node: usize) -> Outcome<()> {
    let old = format!("{node}={}", cluster.argument(node, "--peer-listen")?);
    let address = free_address()?;
    let initial_peers =
        cluster.argument(node, "--initial-peers")?.replace(&old, &format!("{node}={address}"));
    cluster.process(node).set_argument("--peer-listen", &address);
    cluster.process(node).set_argument("--initial-peers", &initial_peers);
    cluster.restart_gracefully(node).await?;

    eventually("the new address to be recorded", WAIT_TIMEOUT, async || {
        let view = cluster.cluster_view(2).await?;
        Ok(view.filter(|view| view.members.iter().any(|member| member.peer_address == address)))
    })
    .await?;
    cluster.wait_for_voters(2, 3).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_survive_a_lost_log_tail_although_the_intact_member_starts_last() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    cluster.kill(2)?;
    cluster.wait_for_leader(&[0, 1]).await?;
    put_keys(&cluster, 0, "new").await?;
    cluster.request_ok(1, Request::get("/v1/backup")).await?; // Flushes the store, which is then ahead of the log.
    stop(&mut cluster, 1).await?;
    cluster.kill(0)?;
    zero_the_end_of_the_log(&mut cluster, 1);
    cluster.restart(1)?;
    cluster.restart(2)?;
    assert_eq!(finding(&cluster, 2, "waiting for a report from slot 0.").await?.slots, [1]);
    let members = shell(&cluster, 2, "balsa members", &[])?.output().await.unwrap();
    assert_eq!(String::from_utf8_lossy(&members.stdout).matches("healing").count(), 1, "{members:?}");
    assert!(!cluster.request(2, Request::put("/a", "{\"value\":1}")).await.unwrap().is_success());

    cluster.restart(0)?;
    cluster.wait_until_all_are_ready().await?;
    for node in 0..3 {
        assert_eq!(count(&cluster, node, "new").await?, KEYS);
    }
    wait_until_healthy(&cluster, 1).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolled_back_member_is_named_and_catches_up_without_a_write() -> Outcome<()> {
    for size in [2, 3] {
        let mut cluster = Cluster::start(size, &SETTINGS).await?;
        let snapshot = cluster.snapshot_volume(1).await?;
        cluster.wait_for_voters(0, size).await?;
        put_keys(&cluster, 1, "new").await?;
        count(&cluster, 1, "new").await?;
        cluster.restart_gracefully(1).await?;
        cluster.kill(1)?;
        cluster.restore_volume(1, &snapshot)?;
        cluster.restart(1)?;
        let healed = finding(&cluster, 0, "has recovered it").await?;
        assert_eq!((healed.slots, healed.tone), (vec![1], Tone::Good));
        assert_eq!(count(&cluster, 1, "new").await?, KEYS);
        wait_until_healthy(&cluster, 0).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_node_with_a_lost_log_tail_stops_with_advice_that_works() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &SETTINGS).await?;
    put_keys(&cluster, 0, "old").await?;
    put_keys(&cluster, 0, "new").await?;
    stop(&mut cluster, 0).await?;
    zero_the_end_of_the_log(&mut cluster, 0);
    for _ in 0..2 {
        cluster.restart(0)?;
        assert!(!cluster.process(0).wait_for_exit(WAIT_TIMEOUT).await?.success());
        assert!(cluster.process(0).log_tail(2).contains("`balsa-node recover --data DIR --yes`"));
    }
    cluster.repair(0, "recover", &["--yes"]).await?;
    cluster.restart(0)?;
    wait_until_healthy(&cluster, 0).await?;
    assert_eq!(count(&cluster, 0, "old").await?, KEYS);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_data_is_set_aside_once_and_its_keys_can_be_exported() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    fork(&mut cluster, "first").await?;
    cluster.restart(2)?;
    let steps = finding(&cluster, 0, "set its old data aside").await?.steps;
    cluster.wait_for_voters(0, 3).await?;
    cluster.wait_until_digests_agree().await?;
    assert_eq!((count(&cluster, 2, "first").await?, count(&cluster, 2, "after").await?), (0, KEYS));

    fork(&mut cluster, "second").await?;
    cluster.restart(2)?;
    finding(&cluster, 0, "serves no requests").await?;
    let stale = cluster.request(2, Request::get("/v1/kv/second/0?consistency=stale")).await.unwrap();
    assert!(stale.status == 503 && stale.text().contains("has diverged"), "{}", stale.text());

    let differences = export_and_clear(&cluster, &steps).await?;
    assert!(differences.contains("first/29") && !differences.contains("second/"), "{differences}");

    cluster.wait_for_voters(0, 3).await?;
    cluster.wait_until_ready(2).await?;
    assert!(cluster.repair(2, "clear-aside", &["--yes"]).await?.contains("diverged-"));
    wait_until_healthy(&cluster, 0).await
}

/// Follows the procedure in `docs/operating/recovery.md`.
#[tokio::test(flavor = "multi_thread")]
async fn recovering_restored_volumes_issues_no_fencing_token_twice() -> Outcome<()> {
    async fn token(cluster: &Cluster) -> Outcome<u64> {
        let output =
            shell(cluster, 2, "balsa lock job -- printenv BALSA_LOCK_TOKEN", &[])?.output().await.unwrap();
        Ok(String::from_utf8_lossy(&output.stdout).trim().parse().unwrap_or_else(|_| panic!("{output:?}")))
    }
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    put_keys(&cluster, 2, "old").await?;
    count(&cluster, 2, "old").await?;
    let mut snapshots = Vec::new();
    for node in 0..3 {
        snapshots.push(cluster.snapshot_volume(node).await?);
    }
    for _ in 0..2 {
        cluster.wait_for_voters(2, 3).await?;
        put_keys(&cluster, 2, "later").await?;
        let before = token(&cluster).await?;
        cluster.kill_all()?;
        for (node, snapshot) in snapshots.iter().enumerate() {
            cluster.restore_volume(node, snapshot)?;
            cluster.repair(node, if node == 2 { "recover" } else { "set-aside" }, &["--yes"]).await?;
            cluster.restart(node)?;
        }
        cluster.wait_for_voters(2, 3).await?;
        assert!(token(&cluster).await? > before);
        assert_eq!(count(&cluster, 0, "old").await?, KEYS);
    }
    wait_until_healthy(&cluster, 2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_alone_never_denies_old_keys_or_roles() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let mut cluster =
        Cluster::start(3, &["--cluster-key", keys.key().to_str().unwrap(), "--request-timeout-ms", "2000"])
            .await?;
    put_keys(&cluster, 0, "old").await?;
    count(&cluster, 0, "old").await?;
    stop(&mut cluster, 0).await?;
    cluster.kill_all()?;
    for expected in [200, 503] {
        cluster.restart(0)?;
        cluster.wait_for_phase(0, balsa_wire::cluster::Phase::Running).await?;
        let stale = cluster.request(0, Request::get("/v1/kv/old/29?consistency=stale")).await.unwrap();
        assert_eq!(stale.status, expected, "{}", stale.text());
        let status: Value = cluster.request_ok(0, Request::get("/v1/cluster")).await?.json()?;
        assert_eq!(status["security"]["anonymous"], "nothing");
        cluster.kill(0)?;
        std::fs::write(cluster.process(0).spec().data.join(MARK), "torn").unwrap();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_that_name_another_cluster_are_reported_with_advice_that_works() -> Outcome<()> {
    let (mut own, other) = (Cluster::start(1, &SETTINGS).await?, Cluster::start(1, &SETTINGS).await?);
    let peers = format!("{},1={}", own.argument(0, "--initial-peers")?, other.argument(0, "--peer-listen")?);
    own.process(0).set_argument("--initial-peers", &peers);
    own.restart_gracefully(0).await?;
    assert_eq!(finding(&own, 0, "its setting initial_peers names").await?.tone, Tone::Warning);

    let arguments = &mut own.process(0).spec_mut().arguments;
    let at = arguments.iter().position(|argument| argument == "--slot").unwrap();
    arguments.splice(at..at + 4, ["--join".to_owned(), format!("http://{}", other.address(0))]);
    stop(&mut own, 0).await?;
    own.restart(0)?;
    let advice = "balsa-node set-aside --data DIR --yes";
    eventually("the node to exit", WAIT_TIMEOUT, async || {
        Ok(own.process(0).log().contains(advice).then_some(()))
    })
    .await?;
    assert!(own.request_ok(0, Request::put("/lost", r#"{"value": 1}"#)).await.is_err());
    own.kill(0)?;
    let data = own.argument(0, "--data")?;
    assert!(shell(&own, 0, advice, &[("DIR", &data)])?.output().await.unwrap().status.success());
    own.restart(0)?;
    other.wait_for_voters(0, 2).await?;
    wait_until_healthy(&own, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_with_a_wrong_address_finishes_once_the_address_is_corrected() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &SETTINGS).await?;
    for is_removed_meanwhile in [false, true] {
        cluster.process(0).signal(Signal::STOP)?;
        let node = cluster.join(0)?;
        cluster.kill(node)?;
        cluster.process(0).signal(Signal::CONT)?;
        cluster.process(node).spec_mut().arguments.extend(["--peer-advertise".to_owned(), free_address()?]);
        cluster.restart(node)?;
        finding(&cluster, node, "has not finished joining").await?;
        let id = cluster.identity(node).await?;
        cluster.kill(node)?;
        if is_removed_meanwhile {
            cluster.remove(0, &id).await?;
        }
        let address = cluster.argument(node, "--peer-listen")?;
        cluster.process(node).set_argument("--peer-advertise", &address);
        cluster.restart(node)?;
        cluster.wait_for_voters(0, node + 1).await?;
    }
    wait_until_healthy(&cluster, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_at_the_peer_port_says_so() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &SETTINGS).await?;
    cluster.kill(0)?;
    let node = cluster.join(0)?;
    cluster.kill(node)?;
    let peer_port = cluster.argument(0, "--peer-listen")?;
    cluster.process(node).set_argument("--join", &peer_port);
    cluster.restart(0)?;
    cluster.restart(node)?;

    let says_so =
        async || Ok(outlook(&cluster, node).await.filter(|it| it.verdict.text.contains("peer port")));
    cluster.explain(eventually("the mistake to be named", WAIT_TIMEOUT, says_so).await).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_is_reported_until_it_stops() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let snapshot = cluster.snapshot_volume(2).await?;
    let mut clone = cluster.start_clone(2, &snapshot)?;
    finding(&cluster, 0, "Both connect as slot 2").await?;
    put_keys(&cluster, 0, "new").await?;
    clone.kill()?;
    wait_until_healthy(&cluster, 0).await?;
    assert_eq!(count(&cluster, 2, "new").await?, KEYS);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_node_that_has_forgotten_all_other_members_heals() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &["--voter-wait-ms", "20000"]).await?;
    let snapshot = cluster.snapshot_volume(0).await?;
    for voters in [2, 3] {
        cluster.join(0)?;
        cluster.wait_for_voters(0, voters).await?;
    }
    cluster.transfer_leadership_to(2, 0).await?;
    put_keys(&cluster, 2, "new").await?;
    cluster.kill(0)?;
    cluster.restore_volume(0, &snapshot)?;
    cluster.process(0).spec_mut().arguments.push("--founding-wait-ms=40000".to_owned());
    cluster.restart(0)?;
    cluster.wait_until_ready(0).await?;
    assert_eq!(count(&cluster, 0, "new").await?, KEYS);
    wait_until_healthy(&cluster, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_data_is_kept_if_its_member_was_removed_meanwhile() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let id = cluster.identity(2).await?;
    fork(&mut cluster, "only").await?;
    cluster.wait_until_ready(1).await?;
    cluster.remove(0, &id).await?;
    cluster.restart(2)?;
    assert!(finding(&cluster, 0, "set its old data aside").await?.sentence.contains("/diverged-"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_data_is_found_if_the_join_finishes_before_the_first_exchange() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[SHORT_LOG, ["--voter-wait-ms", "500"]].concat()).await?;
    let id = cluster.identity(2).await?;
    fork(&mut cluster, "only").await?;
    cluster.wait_until_ready(1).await?;
    cluster.remove(0, &id).await?;
    // The node rejoins from a snapshot, so only the other members' histories show the fork.
    cluster.release_logs().await?;

    // While the old data is out of sight, no exchange can take place, however long the join takes.
    cluster.repair(2, "set-aside", &["--yes"]).await?;
    let name = cluster.set_aside(2)?.remove(0);
    let data = cluster.process(2).spec().data.clone();
    let hidden = data.with_file_name("hidden");
    std::fs::rename(data.join(&name), &hidden).unwrap();
    cluster.restart(2)?;
    cluster.wait_for_voters(0, 3).await?;

    // Afterwards, neither the node's identities nor its settings have the address of another member.
    move_member(&mut cluster, 0).await?;
    move_member(&mut cluster, 1).await?;
    stop(&mut cluster, 2).await?;
    std::fs::rename(&hidden, data.join(&name)).unwrap();

    // The first start finds the fork, and the second must still report it.
    for _ in 0..2 {
        cluster.restart(2)?;
        assert!(finding(&cluster, 2, "set its old data aside").await?.sentence.contains("/diverged-"));
        finding(&cluster, 0, "set its old data aside").await?;
        let findings = outlook(&cluster, 0).await.unwrap().findings;
        assert!(!findings.iter().any(|it| it.sentence.contains("a former member")), "{findings:#?}");
        stop(&mut cluster, 2).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_data_survives_a_second_removal_before_its_comparison() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[SHORT_LOG, ["--voter-wait-ms", "500"]].concat()).await?;
    let id = cluster.identity(2).await?;
    fork(&mut cluster, "only").await?;
    cluster.wait_until_ready(1).await?;
    cluster.remove(0, &id).await?;
    cluster.release_logs().await?;

    // The node rejoins from a snapshot, and is removed again, while its old data is out of sight.
    cluster.repair(2, "set-aside", &["--yes"]).await?;
    let name = cluster.set_aside(2)?.remove(0);
    let data = cluster.process(2).spec().data.clone();
    let hidden = data.with_file_name("hidden");
    std::fs::rename(data.join(&name), &hidden).unwrap();
    cluster.restart(2)?;
    cluster.wait_for_voters(0, 3).await?;
    remove_slot_2(&mut cluster).await?;
    std::fs::rename(&hidden, data.join(&name)).unwrap();

    cluster.restart(2)?;
    let found = finding(&cluster, 0, "set its old data aside").await?;
    assert!(found.sentence.contains(&name.replace("removed-", "/diverged-")), "{found:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn data_that_the_members_have_confirmed_is_replaced_at_the_next_removal() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SHORT_LOG).await?;
    let first = remove_slot_2(&mut cluster).await?;
    // The node rejoins from a snapshot, so its own history cannot confirm the old data.
    cluster.release_logs().await?;
    cluster.restart(2)?;
    cluster.wait_for_voters(0, 3).await?;

    let record = cluster.process(2).spec().data.join(format!("removed-{first:0>16}/compared"));
    eventually("the comparison", WAIT_TIMEOUT, async || Ok(record.exists().then_some(()))).await?;

    let second = remove_slot_2(&mut cluster).await?;
    cluster.restart(2)?;
    cluster.wait_for_voters(0, 3).await?;
    assert_eq!(cluster.set_aside(2)?, [format!("removed-{second:0>16}")]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_data_is_reported_although_another_node_has_taken_its_slot() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let key = keys.key();
    let settings = [&SETTINGS[..], &["--cluster-key", key.to_str().unwrap()]].concat();
    let mut cluster = Cluster::start(3, &settings).await?;
    let id = cluster.identity(2).await?;
    fork(&mut cluster, "only").await?;
    replace_slot_2(&mut cluster, &id).await?;
    // A member's directory knows its peers, so this setting is optional.
    let arguments = &mut cluster.process(2).spec_mut().arguments;
    let at = arguments.iter().position(|argument| argument == "--initial-peers").unwrap();
    arguments.drain(at..at + 2);
    cluster.restart(2)?;
    for node in [0, 1, 3] {
        let found = finding(&cluster, node, "a former member").await?;
        assert!(found.sentence.contains(&cluster.argument(2, "--peer-listen")?), "{found:?}");
        let mut findings = outlook(&cluster, node).await.unwrap().findings;
        findings.retain(|finding| !is_slow_disk(finding));
        assert_eq!(findings.len(), 1, "{findings:#?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn diverged_data_is_reported_if_its_member_was_removed_while_it_was_frozen() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &SETTINGS).await?;
    let id = cluster.identity(2).await?;
    fork_with(&mut cluster, "only", async |cluster| {
        cluster.restart_gracefully(2).await?; // Brings the mark up to date.
        cluster.wait_until_ready(2).await?;
        cluster.process(2).signal(Signal::STOP)
    })
    .await?;
    replace_slot_2(&mut cluster, &id).await?;
    cluster.process(2).signal(Signal::CONT)?;
    let steps = finding(&cluster, 0, "a former member").await?.steps;
    assert!(export_and_clear(&cluster, &steps).await?.contains("only/29"));
    wait_until_healthy(&cluster, 0).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joined_after_the_snapshots_sets_its_data_aside() -> Outcome<()> {
    let mut cluster = Cluster::start(2, &SETTINGS).await?;
    let older = [cluster.snapshot_volume(0).await?, cluster.snapshot_volume(1).await?];
    let late = cluster.join(0)?;
    cluster.wait_for_voters(late, 3).await?;
    put_keys(&cluster, late, "only").await?;
    count(&cluster, late, "only").await?;
    stop(&mut cluster, late).await?;
    cluster.kill_all()?;
    for (node, snapshot) in older.iter().enumerate() {
        cluster.restore_volume(node, snapshot)?;
        cluster.restart(node)?;
    }
    cluster.wait_until_ready(0).await?;
    cluster.join_as(0, 2, &free_address()?)?;
    cluster.wait_for_voters(0, 3).await?;
    cluster.restart(late)?;
    let steps = finding(&cluster, 0, "/diverged-").await?.steps;
    assert!(export_and_clear(&cluster, &steps).await?.contains("only/29"));
    wait_until_healthy(&cluster, 0).await
}
