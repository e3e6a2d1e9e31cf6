//! Named contexts.

use super::link::{Fault, Link};
use super::values::Store;
use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::failure::Outcome;
use std::sync::atomic::Ordering;

#[tokio::test]
async fn a_context_writes_only_to_its_own_cluster() -> Outcome<()> {
    let (production, staging) =
        (Store::start(&["--cluster-name", "Shop"]).await?, Cluster::start(1, &[]).await?);
    let staging = format!("http://{}", staging.address(0));
    let sh = async |script: &str| {
        let setup =
            "export BALSA_CONTEXTS_FILE=config/contexts.json; own=$BALSA_ENDPOINTS; unset BALSA_ENDPOINTS";
        production.sh(&format!("{setup}; {script}"), &staging).await
    };
    sh("$balsa context add production --endpoints $own; $balsa context add staging --endpoints $1").await?;
    sh("$balsa context use production; $balsa put shop/a 1; $balsa put shop/a 2 --context staging").await?;
    let reads = "$balsa get shop/a; BALSA_ENDPOINTS=$1 $balsa get shop/a; $balsa --context staging lock l -- $balsa get shop/a";
    assert_eq!(sh(reads).await?.0, "1\n2\n2\n");
    assert_eq!(
        sh("$balsa diff shop/ --against staging --hide-values=false || echo $?").await?.0,
        "update shop/a\n- 1\n+ 2\n1\n"
    );
    assert_eq!(sh("$balsa diff shop/ --against $1 --hide-values || echo $?").await?.0, "update shop/a\n1\n");

    for write in
        ["put shop/a 3", "delete shop/a", "clear --yes", "lease grant 1m", "lock l -- true", "compact 1"]
    {
        let (_, said) = sh(&format!("! $balsa --context production --endpoints $1 {write}")).await?;
        assert!(said.contains("run: balsa context accept production"), "{write}: {said}");
    }
    assert_eq!(
        sh("$balsa --context staging get shop/a; $balsa --context staging lease list").await?.0,
        "2\n"
    );
    sh("! $balsa --context '' put shop/a 3").await?;

    let (_, said) = sh("$balsa delete-prefix shop/").await?;
    assert!(said.contains("using cluster Shop (") && said.ends_with(" --context production\n"), "{said}");

    let pasted = r#"hint=$(BALSA_ENDPOINTS=$1 $balsa delete-prefix shop/ 2>&1); ! eval "$balsa ${hint##*run: balsa }""#;
    assert!(sh(pasted).await?.1.contains("is meant for cluster"));

    // The same endpoints now lead to another cluster, as after a restore.
    sh(r#"sed -i.old "s|$own|$1|" $BALSA_CONTEXTS_FILE; ! $balsa put shop/a 3"#).await?;
    sh("$balsa context accept production; $balsa put shop/a 3").await?;
    Ok(())
}

/// Starts two clusters, of which the first has the context `production`, and returns a prelude for scripts in
/// which it is current.
async fn two_clusters() -> Outcome<(Store, Store, String)> {
    let (production, staging) = (Store::start(&[]).await?, Store::start(&[]).await?);
    let prelude = format!(
        "export BALSA_CONTEXTS_FILE=contexts.json staging={}; own=$BALSA_ENDPOINTS; unset BALSA_ENDPOINTS",
        staging.address()
    );
    let script = "$balsa context add production --endpoints $own; $balsa context use production
        $balsa put shop/db production; $balsa put shop/db staging --endpoints $staging";
    production.sh(&format!("{prelude}; {script}"), "").await?;
    Ok((production, staging, prelude))
}

#[tokio::test]
async fn a_child_reaches_its_parents_cluster_unless_it_names_another() -> Outcome<()> {
    let (store, _staging, prelude) = two_clusters().await?;
    let get = "$balsa get -r shop/db";
    for (script, expected) in [
        (format!("$balsa --endpoints $staging lock l -- {get}"), "staging"),
        (format!("$balsa --endpoints $staging elect e --value 1 -- {get}"), "staging"),
        (format!("$balsa --endpoints $staging sync shop/ out --once -- {get}"), "staging"),
        (format!("VISUAL='{get} #' $balsa --endpoints $staging edit shop/db"), "staging"),
        (format!("BALSA_ENDPOINTS=$own $balsa --endpoints $staging lock l -- {get}"), "staging"),
        (format!("$balsa --endpoints $staging lock l -- $balsa lock m -- {get}"), "staging"),
        (format!("$balsa --endpoints $staging lock l -- {get} --context production"), "production"),
        (
            format!("$balsa --endpoints $staging lock l -- $balsa --context production lock l -- {get}"),
            "production",
        ),
        ("BALSA_ENDPOINTS=$own $balsa --context production lock l -- sh -c 'curl -s $BALSA_ENDPOINTS/v1/kv/shop/db?raw'".to_owned(), "\"production\""),
        (format!("$balsa lock l -- sh -c 'cd /; {get}'"), "production"),
    ] {
        assert_eq!(store.sh(&format!("{prelude}; {script}"), "").await?.0.trim(), expected, "{script}");
    }
    let (_, said) = store.sh(&format!("{prelude}; ! BALSA_ENDPOINTS= {get}"), "").await?;
    assert!(said.contains("BALSA_ENDPOINTS is set but empty"), "{said}");
    Ok(())
}

#[tokio::test]
async fn no_request_is_served_by_the_other_cluster_behind_a_load_balancer() -> Outcome<()> {
    let (production, staging, prelude) = two_clusters().await?;
    let balancer = Link::start(&[&production.address(), &staging.address()], Fault::None, false).await?;
    let script = "export BALSA_CONTEXT=production BALSA_ENDPOINTS=$1
        for n in $(seq 12); do $balsa put new/$n 1 >&2 || true; $balsa get -r shop/db || true; done";
    let (read, _) = production.sh(&format!("{prelude}; {script}"), &balancer.url).await?;
    assert!(!read.contains("staging"), "{read}");
    assert_eq!(staging.sh("$balsa range new/ --count", "").await?.0, "0\n");
    Ok(())
}

#[tokio::test]
async fn the_token_of_a_context_goes_only_to_its_cluster() -> Outcome<()> {
    let (production, staging, prelude) = two_clusters().await?;
    let prelude = format!(
        "{prelude}; echo secret >token; $balsa context remove production; $balsa context add production --endpoints $own --token-file token
        export BALSA_CONTEXT=production"
    );
    let other = Link::start(&[&staging.address()], Fault::None, false).await?;
    let id = staging.client.status().await.unwrap().cluster.unwrap();
    let script = format!(
        "for command in 'get shop/db' 'put a 1' 'watch a' status 'diff shop/ --against {}'; do $balsa --endpoints $1 $command || true; done
        BALSA_EXPECTED_CLUSTER={id} $balsa --endpoints $1 put a 1",
        other.url
    );
    production.sh(&format!("{prelude}; {script}"), &other.url).await?;
    assert_eq!(other.tokens.load(Ordering::Relaxed), 0);

    let own = Link::start(&[&production.address()], Fault::None, false).await?;
    production.sh(&format!("{prelude}; $balsa --endpoints $1 get shop/db || true"), &own.url).await?;
    assert_eq!(own.tokens.load(Ordering::Relaxed), 1);
    Ok(())
}

#[tokio::test]
async fn a_running_sync_follows_a_new_cluster_once_its_context_accepts_it() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[]).await?;
    let directory = tempfile::tempdir().unwrap();
    let endpoint = cluster.address(0).to_owned();
    let script = format!(
        r#"set -e; cd '{}'; export BALSA_CONTEXTS_FILE=contexts.json; trap 'kill $(jobs -p); cat *.log >&2' EXIT
        await() {{ until grep -qs "$1" $2; do [ $SECONDS -lt 120 ]; sleep 0.05; done; }}
        $balsa context add shop --endpoints $BALSA_ENDPOINTS; $balsa put a older; $balsa put a old
        old=$($balsa status | awk '$1 == "cluster" {{ print $2 }}')
        $balsa --context shop sync a file --raw 2>sync.log &
        BALSA_EXPECTED_CLUSTER=$old $balsa --context shop sync a pinned --raw 2>pinned.log &
        await old file; await old pinned; touch started

        await 'balsa context accept shop' sync.log; $balsa put a new; grep old file
        $balsa context accept shop; await new file
        $balsa put a newer; await newer file; grep old pinned"#,
        directory.path().display()
    );

    let replace_cluster = async {
        let has_started = async || Ok(directory.path().join("started").exists().then_some(()));
        eventually("sync to start", WAIT_TIMEOUT, has_started).await?;
        cluster.kill(0)?;
        cluster.wipe(0)?;
        cluster.restart(0)
    };
    let ((code, _, log), ()) = tokio::try_join!(super::sh(&script, &endpoint), replace_cluster)?;
    assert_eq!(code, Some(0), "{log}");
    Ok(())
}
