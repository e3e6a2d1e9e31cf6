//! Expiring tokens, as each member's status and the long-running commands report them.

use super::shell;
use balsa_harness::binary;
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::{Context, Outcome, ensure};
use balsa_harness::keys::KeyFiles;

/// Runs a script as an administrator. `on N ARGUMENT…` sends a command to one member, and `notes N` prints
/// that member's own view.
async fn sh(cluster: &Cluster, keys: &KeyFiles, script: &str) -> Outcome<String> {
    let prelude = r#"set -e; nodes=($nodes); export BALSA_ENDPOINTS=https://${nodes[0]}
        on() { $balsa --endpoints https://${nodes[$1]} "${@:2}"; }
        get() { curl -s --noproxy '*' --cacert $BALSA_CA -u ":${3:-$BALSA_TOKEN}" https://${nodes[$1]}$2; }
        notes() { get $1 /v1/cluster ${2-}; }
        await() { until eval "$1" >/dev/null 2>&1; do ((SECONDS < 90)) || { echo "never: $1" >&2; exit 1; }; sleep 0.1; done; }"#;
    let mut command = shell::bash();
    command.args(["-c", &format!("{prelude}\n{script}")]).current_dir(keys.key().with_file_name(""));
    command.env("balsa", binary::cli()?).env("nodes", cluster.addresses().join(" "));
    command.env("BALSA_CA", keys.ca()).env("BALSA_TOKEN", keys.admin_token()?);

    let output = command.output().await.context("run bash")?;
    ensure(output.status.success(), || String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test]
async fn every_member_knows_of_a_token_that_another_has_seen_also_after_a_restart() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let mut cluster = Cluster::start(3, &["--cluster-key", keys.key().to_str().unwrap()]).await?;

    let script = r#"$balsa role put shop --allow =read --allow-prefix empty-prefix --member web --member other >&2
        $balsa token new other --ttl 90d >other; $balsa token new idle --ttl 1s >&2; $balsa token new web --ttl 8s >web
        use() { get 1 /v1/whoami $(cat web) >/dev/null; }
        await "use; notes 2 | grep 'Token [^ ]* of .web. expired'"
        await "use; get 0 /metrics | grep -x 'balsa_credentials_expiring{kind=\"token\"} 1'"
        use; $balsa status --check 2>status >/dev/null; grep -c idle status || true
        notes 2 $(cat other) | grep -c web || true

        # The advice ends the note.
        grep -E '^ +balsa token' status | sed 's/balsa/$balsa/; s/ttl 8s/ttl 90d/' >advice; wc -l <advice; . advice >&2
        await "get 2 /metrics | grep -x 'balsa_credentials_expiring{kind=\"token\"} 0'""#;
    assert_eq!(sh(&cluster, &keys, script).await?, "0\n0\n2\n");

    let list = r#"list() { on-terminal "$balsa --endpoints https://${nodes[1]} token list" </dev/null | tr -d '\r'; }
        await "list | grep 'other.*last used'"
        list | cut -f 2- | sed 's/ 20[^[:space:]]*Z//g'"#;
    let expected =
        "idle\tended\tcreated\tno use seen\nother\t89d\tcreated\tlast used\nweb\t89d\tcreated\tno use seen\n";
    let saved = (0..3).map(|node| cluster.argument(node, "--data")).collect::<Outcome<Vec<_>>>()?;
    let all_saved = saved
        .iter()
        .map(|data| format!("await '[ $(grep -o ttl_ms.:7776000000 {data}/gossip.json | wc -l) = 2 ]'"));
    sh(&cluster, &keys, &all_saved.collect::<Vec<_>>().join("\n")).await?;

    cluster.kill_all()?;
    (0..3).try_for_each(|node| cluster.restart(node))?;
    cluster.wait_until_all_are_ready().await?;
    assert_eq!(sh(&cluster, &keys, list).await?, expected);

    let piped = "on 1 token list | cut -f 2,3; BALSA_TOKEN=$(cat other) on 1 whoami | cut -f 3";
    assert_eq!(sh(&cluster, &keys, piped).await?, "idle\tended\nother\t89d\nweb\t89d\nfor 89d\n");
    Ok(())
}

#[tokio::test]
async fn a_member_with_an_outdated_store_announces_no_token() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let mut cluster = Cluster::start(3, &["--cluster-key", keys.key().to_str().unwrap()]).await?;
    let use_token =
        r#"[ -e web ] || $balsa token new web --ttl 1s >web; use() { get 0 /v1/whoami $(cat web); }"#;
    sh(&cluster, &keys, &format!("{use_token}\nawait 'use; notes 0 | grep BalsaCredentialEnds'")).await?;

    // The others might revoke the token meanwhile.
    cluster.kill(1)?;
    cluster.kill(2)?;
    let is_silent = "use; notes 0 | grep findings | grep -v BalsaCredentialEnds";
    sh(&cluster, &keys, &format!("{use_token}\nawait '{is_silent}'")).await.map(drop)
}

#[tokio::test]
async fn a_restart_of_an_idle_cluster_does_not_revive_an_expired_token() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let mut cluster = Cluster::start(1, &["--cluster-key", keys.key().to_str().unwrap()]).await?;
    let expire =
        r#"$balsa token new web --ttl 5s >web; await "get 0 /v1/whoami $(cat web) | grep 'expired [1-9]'""#;
    sh(&cluster, &keys, expire).await?;

    cluster.restart_gracefully(0).await?;
    cluster.wait_until_all_are_ready().await?;
    let answer = sh(&cluster, &keys, "get 0 /v1/whoami $(cat web)").await?;
    assert!(answer.contains("expired"), "{answer}");
    Ok(())
}

#[tokio::test]
async fn each_long_running_command_says_once_that_its_token_has_expired() -> Outcome<()> {
    let keys = KeyFiles::new()?;
    let cluster = Cluster::start(1, &["--cluster-key", keys.key().to_str().unwrap()]).await?;
    let script = r#"{ $balsa role put shop --allow =read,write,lock --allow-prefix empty-prefix --member web; $balsa put a/x 1; } >&2
        $balsa token new web --ttl 10s >token; trap 'kill $(jobs -p) 2>/dev/null || true' EXIT
        start() { env -u BALSA_TOKEN BALSA_TOKEN_FILE=token $balsa "$@" >/dev/null 2>$1.log & }
        start register k v --ttl 3s --drain 0s -- sleep 100; start exec a/ --restart --splay 0s -- sleep 100
        start status --watch; start sync a/ out/; start lock l --ttl 3s -- sleep 100

        await "get 0 /v1/whoami $(cat token) | grep 'expired \([6-9]\|[1-9][0-9]\) s ago'"
        for command in register exec status sync lock; do await "grep expired $command.log"; done
        grep -c expired {register,exec,status,sync}.log; grep -c 'the lock was lost.*expired' lock.log

        $balsa token new web >new; mv new token; $balsa put a/x 2 >&2
        await '$balsa get k'; await 'grep 2 out/x'; await 'grep restarting exec.log'"#;
    let once = ["register", "exec", "status", "sync"].map(|command| format!("{command}.log:1\n")).concat();
    assert_eq!(sh(&cluster, &keys, script).await?, once + "1\n");
    Ok(())
}
