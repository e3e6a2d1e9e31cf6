//! Named contexts.

use super::values::Store;
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::Outcome;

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
    assert_eq!(sh("$balsa diff shop/ --against staging || echo $?").await?.0, "update shop/a\n- 1\n+ 2\n1\n");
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
    sh(r#"sed -i "s|$own|$1|" $BALSA_CONTEXTS_FILE; ! $balsa put shop/a 3"#).await?;
    sh("$balsa context accept production; $balsa put shop/a 3").await?;
    Ok(())
}
