//! `balsa-node throwaway`, and what a program in another language sees on it.

use balsa_harness::binary;
use balsa_harness::failure::{Context, Outcome, ensure};
use tokio::process::Command;

/// Runs a script whose temporary directory is `tmp`, and returns its output.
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

#[tokio::test]
async fn a_name_that_both_kinds_of_locks_use_gets_a_warning() -> Outcome<()> {
    let script = r#""$node" throwaway >lines &
        await '[ -s lines ]'; { read -r url; read -r etcd; } <lines; export BALSA_ENDPOINTS=$url
        warnings() { "$balsa" "$@" 2>&1 | grep -c 'etcd API' || true; }

        curl -fs "$etcd/v3/lease/grant" -d '{"TTL": 600, "ID": 171}' >/dev/null
        curl -fs "$etcd/v3/lock/lock" -d '{"name": "YS9i", "lease": 171}' >/dev/null
        "$balsa" put c/ab 1 >/dev/null
        warnings lock a/b -- true; warnings elect a/b 1 -- true; warnings locks
        warnings lock a -- true; warnings lock c -- true"#;
    assert_eq!(sh(script).await?, "1\n1\n1\n0\n0\n");
    Ok(())
}
