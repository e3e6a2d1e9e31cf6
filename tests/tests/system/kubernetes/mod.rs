//! Real processes with a fake Kubernetes API server: membership follows the StatefulSet, but nothing is derived from a
//! missing answer, and a blank disk never founds a second cluster.

mod api_server;

use api_server::ApiServer;
use balsa_tests::cluster::{Cluster, PATIENCE, eventually};
use balsa_tests::failure::{Context, Outcome};
use balsa_tests::http::{Answer, Ask};
use balsa_wire::cluster::{ClusterAnswer, Health, Phase, Role};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

async fn start(nodes: usize) -> Outcome<(ApiServer, Cluster)> {
    let api = ApiServer::start(nodes as u32).await;
    let cluster = Cluster::start(nodes, &api.arguments()).await?;
    cluster.wait_for_voters(0, nodes).await?;
    Ok((api, cluster))
}

/// A leader that has looked this often has acted on what it saw.
const ENOUGH: u64 = 8;

/// Waits until the StatefulSet was read this many more times. Each node that looks does so once a second.
async fn looks(api: &ApiServer, count: u64) -> Outcome<()> {
    let before = api.state().looks;
    eventually("looks at the StatefulSet", PATIENCE, async || {
        Ok((api.state().looks >= before + count).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn members_follow_the_replicas_down_and_up_again() -> Outcome<()> {
    let (api, cluster) = start(3).await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":1}")).await?;
    cluster.hand_to(2, 0).await?; // the leader is among those removed
    let old = [cluster.identity(1).await?, cluster.identity(2).await?];

    api.state().replicas = 1;
    cluster.wait_for_voters(0, 1).await?;
    for node in [1, 2] {
        cluster.wait_for_phase(node, Phase::Removed).await?;
    }
    // Their Pods were never stopped. An API server that does not answer does not say that they are wanted again.
    api.state().silent = true;
    looks(&api, 3 * 3).await?;
    api.state().silent = false;
    looks(&api, 3).await?;
    for (node, old) in [1, 2].into_iter().zip(&old) {
        assert_eq!(&cluster.wait_for_phase(node, Phase::Removed).await?.node.unwrap_or_default(), old);
    }
    // Once they are, they join with a new identity on the same disks.
    api.state().replicas = 3;
    cluster.wait_for_voters(0, 3).await?;
    for (node, old) in [1, 2].into_iter().zip(old) {
        assert_ne!(cluster.identity(node).await?, old);
    }
    cluster.wait_until_digests_agree().await?;
    let read = cluster.ask_well(2, Ask::get("/a")).await?.text();
    assert!(read.contains("\"value\":1"), "{read}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_says_nothing_removes_nobody() -> Outcome<()> {
    let (api, cluster) = start(3).await?;
    let before = ids(&cluster.wait_for_voters(0, 3).await?);
    api.state().replicas = 1; // somebody's mistake
    looks(&api, 2).await?;
    api.state().replicas = 0;
    looks(&api, 2).await?;
    api.state().being_deleted = true;
    api.state().replicas = 1;
    looks(&api, ENOUGH).await?;
    api.state().missing = true;
    looks(&api, 2).await?;
    api.state().silent = true;
    looks(&api, 2).await?;
    assert_eq!(ids(&cluster.wait_for_voters(0, 3).await?), before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn what_would_cost_the_quorum_waits() -> Outcome<()> {
    let (api, mut cluster) = start(3).await?;
    cluster.hand_to(0, 0).await?;
    cluster.kill(1)?;
    eventually("the leader to miss slot 1", PATIENCE, async || {
        let seen = cluster.look(0).await?;
        Ok(seen.filter(|seen| seen.members[1].health == Health::Unreachable).map(|_| ()))
    })
    .await?;
    api.state().replicas = 2;
    looks(&api, ENOUGH).await?;
    let seen = cluster.look(0).await?.map(|seen| seen.members.len());
    assert_eq!(seen, Some(3), "without slot 2, only one of two would answer");
    cluster.restart(1)?;
    cluster.wait_for_voters(0, 2).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founded_cluster_leaves_its_mark_and_a_lost_disk_heals() -> Outcome<()> {
    let (api, mut cluster) = start(3).await?;
    let id = cluster.wait_for_voters(0, 3).await?.cluster;
    assert_eq!(
        api.state().mark.clone().map(|mark| mark["cluster"].as_str().map(str::to_owned)),
        Some(id.clone())
    );
    cluster.ask_well(1, Ask::put("/a", "{\"value\":1}")).await?;
    let lost = cluster.identity(0).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.restart(0)?;
    let seen = cluster.wait_for_voters(0, 3).await?;
    assert_eq!(seen.cluster, id);
    assert!(!ids(&seen).contains(&lost));
    // If somebody deletes the mark, the next leader writes it again, also one that has led before.
    let first = cluster.wait_for_leader(&[0, 1, 2]).await?;
    for next in [(first + 1) % 3, first] {
        looks(&api, 2).await?; // the leader has found the mark
        api.state().mark = None;
        cluster.hand_to(next, 0).await?;
        eventually("the mark to be there again", PATIENCE, async || Ok(api.state().mark.clone().map(|_| ())))
            .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_given_up_stops_and_does_not_come_back() -> Outcome<()> {
    let (api, mut cluster) = start(3).await?;
    let own = cluster.wait_for_voters(0, 3).await?.cluster.unwrap_or_default();
    let mark = json!({"cluster": "00000000000000bb", "given_up": format!("0000000000000007,{own}")});
    // Two nodes are running, and one is restarted.
    cluster.kill(2)?;
    api.state().mark = Some(mark.clone());
    for node in [0, 1, 2] {
        if node == 2 {
            cluster.restart(node)?;
        }
        let status = cluster.process(node).wait_for_end(PATIENCE).await?;
        let said = cluster.process(node).last_words(3);
        assert!(!status.success() && said.contains("was given up"), "node {node}: {said}");
    }
    // A majority is restarted: its leader must not mistake the mark for its own.
    for node in 0..3 {
        cluster.restart(node)?;
    }
    for node in 0..3 {
        cluster.process(node).wait_for_end(PATIENCE).await?;
    }
    assert_eq!(api.state().mark, Some(mark));
    // A node with an interrupted recovery reports who must finish it, because another cluster may be in use by now.
    let record = cluster.process(0).recipe().data.join("recovering.json");
    std::fs::write(&record, "{}").unwrap();
    cluster.restart(0)?;
    cluster.process(0).wait_for_end(PATIENCE).await?;
    let said = cluster.process(0).last_words(3);
    assert!(said.contains("finish it with `kubectl balsa recover --yes`"), "{said}");
    std::fs::remove_file(&record).unwrap();
    api.state().mark = None;
    for node in 0..3 {
        cluster.restart(node)?;
    }
    cluster.wait_for_voters(0, 3).await.map(|_| ()) // nothing was lost
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blank_disk_founds_nothing_where_a_cluster_was_founded() -> Outcome<()> {
    let (api, mut cluster) = start(1).await?;
    let mark = api.state().mark.clone();
    cluster.kill(0)?;
    cluster.wipe(0)?;
    cluster.restart(0)?;
    let seen =
        eventually("the node with the blank disk to report what it is waiting for", PATIENCE, async || {
            let seen = cluster.look(0).await?;
            Ok(seen
                .filter(|seen| seen.waiting_for.as_ref().is_some_and(|waits| waits.contains("founded here"))))
        })
        .await?;
    assert_eq!((seen.phase, seen.node), (Phase::Founding, None));
    assert!(seen.waiting_for.unwrap().contains("ConfigMap kv-founding"));
    assert_eq!(api.state().mark, mark);
    let ready = cluster.ask(0, Ask::get("/readyz")).await.unwrap();
    assert_eq!(ready.status, 503);
    assert!(ready.text().contains("recover or restore"), "{}", ready.text());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_founded_while_the_api_server_does_not_answer() -> Outcome<()> {
    let (api, mut cluster) = start(1).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    api.state().mark = None;
    api.state().silent = true;
    cluster.restart(0)?;
    eventually("the node with the blank disk to report what it is waiting for", PATIENCE, async || {
        let seen = cluster.look(0).await?;
        let waits = seen.and_then(|seen| seen.waiting_for);
        Ok(waits.filter(|waits| waits.contains("was founded here before (")).map(|_| ()))
    })
    .await?;
    // The mark that it then writes is its own, even if the answer is lost.
    api.state().loses_an_answer = true;
    api.state().silent = false;
    cluster.wait_for_voters(0, 1).await?;
    assert!(!api.state().loses_an_answer);
    assert!(api.state().mark.is_some());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_that_found_at_the_same_time_only_one_leaves_its_mark() -> Outcome<()> {
    let (api, mut cluster) = start(1).await?;
    cluster.kill(0)?;
    cluster.wipe(0)?;
    let rival = json!({"cluster": "00000000000000bb"});
    api.state().mark = None;
    api.state().rival = Some(rival.clone());
    cluster.restart(0)?;
    eventually("the node with the blank disk to see the other's mark", PATIENCE, async || {
        let waits = cluster.look(0).await?.and_then(|seen| seen.waiting_for);
        Ok(waits.filter(|waits| waits.contains("00000000000000bb, which was founded here")).map(|_| ()))
    })
    .await?;
    assert_eq!(api.state().mark, Some(rival));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slot_beyond_the_founders_joins() -> Outcome<()> {
    let (api, mut cluster) = start(1).await?;
    api.state().replicas = 2;
    cluster.add_beyond_founders(1)?;
    let seen = cluster.wait_for_voters(0, 2).await?;
    assert_eq!(seen.members.iter().map(|member| member.slot).collect::<Vec<_>>(), [0, 1]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn before_a_pod_stops_it_hands_over_and_waits_only_where_it_was_scaled_in() -> Outcome<()> {
    let (api, cluster) = start(3).await?;
    // Services need 5 s to forget a Pod that comes back. An API server that does not answer may know more in 10 s.
    type Change = fn(&ApiServer);
    let changes: [(Change, u64); 3] =
        [(|_| {}, 5), (|api| api.state().replicas = 0, 0), (|api| api.state().silent = true, 10)];
    for (change, wait_s) in changes {
        change(&api);
        cluster.hand_to(2, 0).await?;
        let started = Instant::now();
        let said = cluster.pre_stop(2).await?;
        assert!(said.contains("has handed over leadership"), "{said}");
        let (took, wait) = (started.elapsed(), Duration::from_secs(wait_s));
        assert!((wait..wait + Duration::from_secs(5)).contains(&took), "{took:?} instead of {wait:?}");
        assert_ne!(cluster.look(2).await?.map(|seen| seen.role), Some(Role::Leader));
        cluster.wait_for_voters(0, 3).await?;
    }
    api.state().silent = false;
    api.state().replicas = 2;
    let said = cluster.pre_stop(2).await?;
    assert!(said.contains("its member was removed"), "{said}");
    cluster.wait_for_phase(2, Phase::Removed).await?;
    cluster.wait_for_voters(0, 2).await?;
    Ok(())
}

fn ids(seen: &ClusterAnswer) -> Vec<String> {
    seen.members.iter().map(|member| member.id.clone()).collect()
}

async fn security(cluster: &Cluster) -> Outcome<Value> {
    let told: Value = cluster.ask_well(0, Ask::get("/v1/cluster")).await?.json()?;
    Ok(told["security"].clone())
}

/// It looks as if the Kubernetes cluster had signed it, with a key that nobody knows.
const FOREIGN_TOKEN: &str = "Bearer eyJhbGciOiAiUlMyNTYiLCAia2lkIjogImsifQ.eyJpc3MiOiAiaHR0cHM6Ly9rdWJlcm5ldGVzIiwgInN1YiI6ICJzIiwgImV4cCI6IDF9.e30";

/// Nodes that are given an empty Secret, and what more the chart would set.
async fn start_with_secret(api: &ApiServer, more: &[&str]) -> Outcome<Cluster> {
    let secret = ["--kubernetes-key", "kv-key", "--kubernetes-audience", "kv.ns.svc"];
    let cluster = Cluster::start(3, &[&api.arguments(), &secret[..], more].concat()).await?;
    eventually("the key and the certificate are published", PATIENCE, async || {
        let state = api.state();
        let has = |name: &str, member: &str| {
            state.objects.get(name).is_some_and(|data| data[member].as_str().is_some())
        };
        Ok((has("kv-key", "cluster.key") && has("kv-ca", "ca.crt")).then_some(()))
    })
    .await?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn founders_agree_on_a_key_in_the_secret_and_serve_everybody_unless_told_otherwise() -> Outcome<()> {
    let api = ApiServer::start(3).await;
    let roles =
        r#"{"shop": {"allow": [{"prefix": "shop/", "can": ["read"]}], "members": ["kubernetes:ns/*"]}}"#;
    let mut cluster = start_with_secret(&api, &["--roles", roles]).await?;
    cluster.wait_for_voters(0, 3).await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":1}")).await?;
    let security = security(&cluster).await?;
    assert_eq!((&security["peers"], &security["anonymous"]), (&json!("tls"), &json!("everything")));
    eventually("the declared role", PATIENCE, async || {
        Ok(cluster.ask(1, Ask::get("/v1/roles/shop")).await.ok().filter(Answer::is_success).map(drop))
    })
    .await?;
    let refused = cluster.ask(1, Ask::put("/v1/roles/shop", "{}")).await.context("ask")?;
    assert!(refused.status == 409 && refused.text().contains("declared"), "{}", refused.text());

    // A lost Secret gets its key back, and a node starts without the API server.
    let key = api.state().objects.remove("kv-key");
    eventually("the same key", PATIENCE, async || {
        Ok((api.state().objects.get("kv-key") == key.as_ref()).then_some(()))
    })
    .await?;
    api.state().silent = true;
    cluster.kill(2)?;
    cluster.restart(2)?;
    cluster.wait_for_voters(2, 3).await?;
    // What such a node cannot check is not refused for good; others know that nobody has this key.
    let token = [("authorization", FOREIGN_TOKEN)];
    for (node, status) in [(2, 503), (0, 401)] {
        eventually("the verdict on a token", PATIENCE, async || {
            let answer = cluster.ask(node, Ask { headers: &token, ..Ask::get("/a") }).await.context("ask")?;
            Ok((answer.status == status).then_some(()))
        })
        .await?;
        api.state().silent = false;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_jwks_endpoint_callers_learn_why_and_a_file_replaces_it() -> Outcome<()> {
    let api = ApiServer::start(3).await;
    api.state().lacks_jwks = true;
    let mut cluster = start_with_secret(&api, &[]).await?;
    let file = api.account.path().join("jwks.json");
    std::fs::write(&file, r#"{"keys":[]}"#).context("write the keys")?;
    cluster.kill(1)?;
    cluster
        .process(1)
        .recipe_mut()
        .arguments
        .extend(["--kubernetes-jwks".into(), file.display().to_string()]);
    cluster.restart(1)?;
    cluster.wait_until_ready(1).await?;
    let token = [("authorization", FOREIGN_TOKEN)];
    for (node, status, why) in [(0, 503, "kubernetes_jwks"), (1, 401, "knows the key")] {
        eventually(why, PATIENCE, async || {
            let answer = cluster.ask(node, Ask { headers: &token, ..Ask::get("/a") }).await.context("ask")?;
            Ok((answer.status == status && answer.text().contains(why)).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_without_a_key_stays_as_it_is() -> Outcome<()> {
    let (api, mut cluster) = start(3).await?;
    cluster.ask_well(0, Ask::put("/a", "{\"value\":1}")).await?;
    for node in 0..3 {
        cluster.kill(node)?;
        cluster.process(node).recipe_mut().arguments.extend(["--kubernetes-key", "kv-key"].map(String::from));
        cluster.restart(node)?;
        cluster.wait_for_voters(node, 3).await?;
    }
    assert_eq!(api.state().objects.get("kv-key"), None);
    assert_eq!(security(&cluster).await?["peers"], "plain");
    Ok(())
}
