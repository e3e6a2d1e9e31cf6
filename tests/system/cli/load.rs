//! `balsa load` and `balsa failover-test`: the keys that they leave, and their verdict on a stalled cluster.

use super::sh;
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::{Context, Outcome};

const PRELUDE: &str = r#"set -e
gentle="--writes-per-second 25 --reads-per-second 25 --operation-timeout 60s"
wait_for_keys() {
  until $balsa range load/ --keys | grep -q 'load/.*/'; do [ $SECONDS -lt 60 ]; sleep 0.1; done
}
"#;

#[tokio::test]
async fn the_keys_of_a_load_are_deleted_by_the_flag_or_the_printed_command() -> Outcome<()> {
    let cluster = Cluster::start(3, &[]).await?;
    for script in [
        "$balsa put load/balancer 1; $balsa load $gentle --clean --duration 1s",
        "$balsa load $gentle --clean --duration 60s & wait_for_keys; kill $!; wait $!",
        "$balsa failover-test $gentle --clean --kill-command '$balsa transfer'",
        r#"advice=$($balsa load $gentle --duration 1s 2>&1 | sed -n 's/.*run: balsa //p')
           wait_for_keys; eval "\$balsa $advice""#,
    ] {
        let script = format!("{PRELUDE} ({script}) >&2; $balsa range --keys");
        let (code, keys, log) = sh(&script, cluster.address(0)).await?;
        assert_eq!((code, keys.as_str()), (Some(0), "load/balancer\n"), "{script}\n{log}");
    }
    Ok(())
}

#[tokio::test]
async fn a_stalled_cluster_fails_the_load_but_builds_no_backlog() -> Outcome<()> {
    let cluster = Cluster::start(1, &[]).await?;
    let pid = cluster.pids()[0];
    let script = format!(
        "{PRELUDE} $balsa -o json load --until stop --duration 90s &
         wait_for_keys; kill -STOP {pid}; sleep 7; kill -CONT {pid}; $balsa put stop 1 >&2; wait $!"
    );
    let (code, report, log) = sh(&script, cluster.address(0)).await?;
    assert_eq!(code, Some(1), "{log}");
    assert!(log.contains("missed rate") && log.contains("operations failed"), "{log}");

    // Without a bound, about 400 writes would time out.
    let report: serde_json::Value = serde_json::from_str(&report).context("parse the report")?;
    let failed: u64 = ["not_applied", "unknown"].iter().filter_map(|it| report["writes"][it].as_u64()).sum();
    assert!((1..=100).contains(&failed), "{report}");
    assert!(report["skipped"].as_u64() > Some(1000), "{report}");
    Ok(())
}

#[tokio::test]
async fn a_load_reports_no_strike() -> Outcome<()> {
    let cluster = Cluster::start(1, &[]).await?;
    let script =
        format!("{PRELUDE} $balsa load $gentle --clean --duration 1s | awk '/^strikes/ {{ print $2 }}'");
    let (_, strikes, log) = sh(&script, cluster.address(0)).await?;
    assert_eq!(strikes, "0\n", "{log}");
    Ok(())
}
