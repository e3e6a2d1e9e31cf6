//! Tests of the roles that the StatefulSet declares.

use super::{ApiServer, looks, start_with_secret};
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::Request;
use balsa_wire::access::Roles;
use serde_json::json;

/// Waits until the members of all roles are exactly `expected`, each as `ROLE=MEMBER`.
async fn wait_for(cluster: &Cluster, node: usize, expected: &[&str]) -> Outcome<()> {
    eventually(&format!("the roles {expected:?}"), WAIT_TIMEOUT, async || {
        let Ok(response) = cluster.request_ok(node, Request::get("/v1/roles")).await else { return Ok(None) };
        let Roles { roles } = response.json()?;
        let members =
            roles.iter().flat_map(|it| it.members.iter().map(|member| format!("{}={member}", it.role)));
        Ok((Vec::from_iter(members) == expected).then_some(()))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_follow_the_stateful_set_while_a_member_is_down() -> Outcome<()> {
    let api = ApiServer::start(3).await;
    let role = |member: &str| json!({"members": [member]});
    api.state().roles = Some(json!({"admin": role("ops"), "mail": role("a"), "shop": role("b")}).to_string());
    // The setting is older than the annotation, and must never be applied.
    let mut cluster = start_with_secret(&api, &["--roles", r#"{"shop": {"members": ["revoked"]}}"#]).await?;
    wait_for(&cluster, 0, &["admin=ops", "mail=a", "shop=b"]).await?;
    cluster.request_ok(0, Request::put("/v1/roles/manual", &role("c").to_string())).await?;

    // The leader that created the roles dies, and its successor cannot read them at first.
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    api.state().silent = true;
    cluster.kill(leader)?;
    let leader = cluster.wait_for_leader(&cluster.running()).await?;
    looks(&api, 6).await?;
    wait_for(&cluster, leader, &["admin=ops", "mail=a", "manual=c", "shop=b"]).await?;

    api.state().roles = Some(json!({"shop": role("not a name")}).to_string());
    api.state().silent = false;
    looks(&api, 6).await?;
    wait_for(&cluster, leader, &["admin=ops", "mail=a", "manual=c", "shop=b"]).await?;

    api.state().roles = Some(json!({"shop": role("d")}).to_string());
    wait_for(&cluster, leader, &["admin=ops", "manual=c", "shop=d"]).await?;
    for (path, status) in [("/v1/roles/shop", 409), ("/v1/roles/mail", 200)] {
        let response = cluster.request(leader, Request::put(path, "{}")).await.context("send a request")?;
        assert_eq!(response.status, status, "{}", response.text());
    }
    Ok(())
}
