//! The `noisy-client` test: 20 callers share three members. `balsa top` must name the one that rewrites a
//! large key and the one that lists a large prefix, although all send the same number of requests, and
//! `balsa du` must account for the rewrites. Then one of two [teams] exhausts its limits.

mod teams;

use super::accident::shell;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT};
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::http::{Connection, Request};
use futures_util::future::try_join_all;
use std::path::Path;

const CALLERS: usize = 20;
const REWRITER: usize = 7;
const LISTER: usize = 14;
const VALUE_BYTES: usize = 200_000;

/// Runs the `noisy-client` test, and returns its measurements.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    let work = tempfile::tempdir().context("create a directory")?;
    shell(work.path(), "", "balsa-node new-key >key && balsa-node admin-token --cluster-key key >token")
        .await?;
    let key = work.path().join("key").display().to_string();
    let mut cluster = Cluster::start(3, &["--cluster-key", &key]).await?;
    let outcome = scenario(&mut cluster, work.path(), if quick { 200 } else { 2_000 }).await;
    let named = cluster.explain(outcome)?;
    drop(cluster);
    Ok(format!("{named}; {}", teams::run(work.path(), &key, quick).await?))
}

async fn scenario(cluster: &mut Cluster, work: &Path, rounds: usize) -> Outcome<String> {
    let endpoints = cluster.addresses().join(",");
    let sh = async |script: &str| shell(work, &endpoints, script).await;
    sh(&format!("balsa role put apps --allow =read,write --allow-prefix empty-prefix $(seq -f '--member app-%g' 0 {CALLERS})")).await?;
    sh("seq -f 'ITEM%g=some-value' 1000 | balsa import catalog/ -").await?;
    let mut callers = Vec::new();
    for number in 0..CALLERS {
        let token = sh(&format!("balsa token new app-{number} | tee app")).await?;
        callers.push((Connection::new(cluster.address(number % 3)), format!("Bearer {}", token.trim())));
    }
    for round in 0..rounds {
        try_join_all(
            callers
                .iter_mut()
                .enumerate()
                .map(|(number, (connection, bearer))| call(connection, bearer, number, round)),
        )
        .await?;
    }

    let top = sh("balsa top --limit 3 2>&1").await?;
    let du = sh("balsa du").await?;
    println!("{top}\n{du}");
    let names = |line: usize, caller: usize, prefix: &str| {
        top.lines()
            .nth(line)
            .is_some_and(|line| line.starts_with(&format!("app-{caller} ")) && line.ends_with(prefix))
    };
    ensure(
        names(1, REWRITER, "\tcache/blob") && names(2, LISTER, "\tcatalog/") && !top.contains("missing"),
        || "top names other callers".into(),
    )?;
    let bytes = "cache/blob".len() + VALUE_BYTES + 2;
    let expected = format!("cache/\t1\t{bytes}\t{}\t{}\tcache/blob", rounds - 1, (rounds - 1) * bytes);
    ensure(du.lines().nth(1) == Some(&expected), || format!("du does not start with {expected}"))?;

    let denied = sh("! BALSA_TOKEN_FILE=app balsa top 2>&1").await?;
    ensure(denied.contains("may not administer"), || denied.clone())?;
    cluster.kill(0)?;
    cluster.kill(2)?;
    let alone = sh("balsa top 2>&1").await?;
    ensure(alone.matches("is missing").count() == 2 && alone.contains("cache/blob"), || {
        format!("without a quorum: {alone}")
    })?;
    Ok(format!(
        "one command named both noisy callers among {CALLERS}, after {rounds} requests each; du was exact"
    ))
}

async fn call(connection: &mut Connection, bearer: &str, number: usize, round: usize) -> Outcome<()> {
    let own = format!("/v1/kv/apps/{number}/{round}/state");
    let body = format!(r#"{{"value":"{}"}}"#, "x".repeat(if number == REWRITER { VALUE_BYTES } else { 100 }));
    let request = match number {
        REWRITER => Request::put("/v1/kv/cache/blob", &body),
        LISTER => Request::get("/v1/kv?prefix=catalog/"),
        _ => Request::put(&own, &body),
    };
    let headers = [("authorization", bearer), ("content-type", "application/json")];
    let response = connection.send(Request { headers: &headers, ..request }, WAIT_TIMEOUT).await;
    response.context("send a request")?.ensure_success("a caller's request").map(drop)
}
