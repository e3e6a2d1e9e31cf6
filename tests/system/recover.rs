//! Tests of disaster recovery with real processes: after a permanent loss of quorum, a survivor continues as
//! a new cluster.

use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT};
use balsa_harness::failure::Outcome;
use balsa_harness::http::Request;
use balsa_wire::cluster::Phase;
use balsa_wire::kv::{Item, PutAnswer};

const REVISION_JUMP_MIN: u64 = 1_000_000_000_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_recovered_survivor_keeps_its_data_and_other_nodes_rejoin() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    for value in 1..=3 {
        cluster.request_ok(0, Request::put("/a", &format!("{{\"value\":{value}}}"))).await?;
    }
    let once = Request {
        headers: &[("Idempotency-Key", "k"), ("Content-Type", "application/json")],
        ..Request::put("/v1/kv/b", "{\"value\":1}")
    };
    let first = cluster.request_ok(0, once).await?.text();
    cluster.wait_until_digests_agree().await?;
    let old = cluster.status(2).await?.cluster;

    cluster.kill_all()?;
    cluster.wipe(0)?; // Node 0 loses its disk, while node 1 keeps a disk that belongs to the old cluster.
    let told = cluster.repair(2, "recover", &[]).await?;
    assert!(told.contains("Nothing was done"), "{told}");
    let done = cluster.repair(2, "recover", &["--yes"]).await?;
    assert!(done.contains("a cluster of one"), "{done}");
    let aside = cluster.repair(1, "set-aside", &["--yes"]).await?;
    assert!(aside.contains("removed-"), "{aside}");

    cluster.restart(2)?;
    let seen = cluster.wait_for_voters(2, 1).await?;
    assert_ne!(seen.cluster, old);
    assert!(seen.store.revision > REVISION_JUMP_MIN);
    for node in [0, 1] {
        cluster.restart(node)?;
    }
    let joined = cluster.wait_for_voters(2, 3).await?;
    assert_eq!(joined.cluster, seen.cluster);
    for node in 0..3 {
        let item: Item = cluster.request_ok(node, Request::get("/a")).await?.json()?;
        assert_eq!((item.json::<u64>().ok(), item.version), (Some(3), 3), "node {node}");
        assert!(item.revision < REVISION_JUMP_MIN, "a key must keep its revision");
        let again = cluster.request_ok(node, once).await?;
        assert_eq!(again.text(), first, "a retry must get the same answer");
    }
    let written = cluster.request_ok(1, Request::put("/c", "{\"value\":1}")).await?;
    assert!(written.json::<PutAnswer>()?.revision > REVISION_JUMP_MIN);

    // Archived data from former member identities can be deleted on request while the nodes are running.
    for (node, kept) in [(1, "removed-"), (2, "recovered-")] {
        let listed = cluster.repair(node, "clear-aside", &[]).await?;
        assert!(listed.contains(kept) && listed.contains("nothing was done"), "{listed}");
        let cleared = cluster.repair(node, "clear-aside", &["--yes"]).await?;
        assert!(cleared.contains("deleted") && cleared.contains(kept), "{cleared}");
        let listed = cluster.repair(node, "clear-aside", &[]).await?;
        assert!(listed.contains("no data is set aside"), "{listed}");
    }
    cluster.wait_until_digests_agree().await.map(|_| ())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_node_starts_on_an_interrupted_recovery() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[]).await?;
    cluster.kill(0)?;
    let record = cluster.process(0).spec().data.join("recovering.json");
    std::fs::write(&record, "{}").unwrap();
    cluster.restart(0)?;
    let status = cluster.process(0).wait_for_exit(WAIT_TIMEOUT).await?;
    assert!(!status.success());
    let output = cluster.process(0).log_tail(3);
    assert!(output.contains("recover --yes"), "{output}");
    std::fs::remove_file(&record).unwrap();
    cluster.restart(0)?;
    cluster.wait_for_phase(0, Phase::Running).await.map(|_| ())
}
