//! Tests of `balsa-node throwaway`, and of the etcd API's idempotency keys on such a node.

use balsa_harness::binary;
use balsa_harness::failure::{Context, Outcome, ensure};
use tokio::process::Command;

/// Runs a script with `tmp` as its temporary directory, and returns its output.
async fn sh(script: &str) -> Outcome<String> {
    let prelude = r#"set -e; mkdir tmp; export TMPDIR=$PWD/tmp XDG_CONFIG_HOME=$PWD no_proxy='*'
        await() { until eval "$1" >/dev/null 2>&1; do ((SECONDS < 90)) || { echo "never: $1" >&2; exit 1; }; sleep 0.05; done; }"#;
    let directory = tempfile::tempdir().context("create a directory")?;
    let mut command = Command::new("bash");
    command.args(["-c", &format!("{prelude}\n{script}")]).current_dir(&directory);
    command.env("balsa", binary::cli()?).env("node", binary::node()?);

    let output = command.output().await.context("run bash")?;
    ensure(output.status.success(), || String::from_utf8_lossy(&output.stderr).into_owned())?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[tokio::test]
async fn nothing_is_left_however_the_node_or_its_parent_ends() -> Outcome<()> {
    let script = r#"set -m
        for end in 'kill $pid' 'kill -9 $pid' 'kill -9 $parent' 'kill -9 -- -$parent'; do
          rm -f lines pid
          BALSA_LISTEN=nonsense bash -c '"$node" throwaway >lines & echo $! >pid; wait' & parent=$!
          await '[ -s lines ] && [ -s pid ]'; pid=$(cat pid); url=$(head -n 1 lines)
          "$balsa" --endpoints "$url" increment visits
          (($(du -sk tmp | cut -f 1) < 5000))

          eval "$end"
          await '[ -z "$(ls tmp)" ] && ! curl -s "$url/livez"'
        done"#;
    assert_eq!(sh(script).await?, "1\n".repeat(4));
    Ok(())
}

#[tokio::test]
async fn a_node_whose_parent_ends_at_once_does_not_stay() -> Outcome<()> {
    let script = r#"setsid -w bash -c '(while [ -e /proc/$$ ]; do sleep 0.01; done; exec "$node" throwaway) >lines 2>log &'
        await 'grep "already ended" log'; ls tmp; cat lines"#;
    assert_eq!(sh(script).await?, "");
    Ok(())
}

#[tokio::test]
async fn the_gateway_takes_an_idempotency_key_in_either_header() -> Outcome<()> {
    let script = r#""$node" throwaway >lines &
        await '[ -s lines ]'; { read -r url; read -r etcd; } <lines
        for header in Idempotency-Key Grpc-Metadata-Idempotency-Key; do
          curl -fs -H "$header: one" "$etcd/v3/kv/put" -d '{"key": "YQ==", "value": "MQ=="}' >/dev/null
        done
        "$balsa" --endpoints "$url" -o json get a | grep -o '"version":[0-9]*'"#;
    assert_eq!(sh(script).await?, "\"version\":1\n");
    Ok(())
}

#[tokio::test]
async fn a_secure_node_prints_what_a_client_needs() -> Outcome<()> {
    let script = r#""$node" throwaway --secure >lines &
        await '[ -s lines ]'; { read -r url; read -r etcd; read -r token; read -r ca; } <lines
        export BALSA_ENDPOINTS=$url BALSA_CA=$ca
        "$balsa" put a 1 || echo denied
        BALSA_TOKEN=$token "$balsa" increment a
        curl -fs --cacert "$ca" -u ":$token" "$etcd/v3/kv/range" -d '{"key": "YQ=="}' | grep -c MQ=="#;
    assert_eq!(sh(script).await?, "denied\n1\n1\n");
    Ok(())
}
