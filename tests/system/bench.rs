//! Tests of `balsa bench` with three real nodes. Every request must succeed, and the report must match the
//! data that was written.

use balsa_harness::binary;
use balsa_harness::cluster::Cluster;
use balsa_harness::failure::{Context, Outcome};
use std::process::Stdio;
use tokio::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn the_bench_reports_what_it_did() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    let endpoints: Vec<&str> = (0..3).map(|node| cluster.address(node)).collect();
    let mut command = Command::new(binary::cli()?);
    command.args(["--endpoints", &endpoints.join(","), "-o", "json", "bench", "--baseline"]);
    command.args(["--connections", "6", "--warmup", "100ms", "--duration", "2s", "--keys", "60"]);
    // The CPU time of other processes comes from `/proc`.
    let measures_cpu = cfg!(target_os = "linux");
    if measures_cpu {
        for node in 0..3 {
            let pid = cluster.process(node).pid().unwrap();
            command.args(["--pid", &pid.to_string()]);
        }
    }
    let said = command.stdin(Stdio::null()).output().await.context("run balsa bench")?;
    let text = String::from_utf8_lossy(&said.stdout);
    assert!(said.status.success(), "{}: {text}{}", said.status, String::from_utf8_lossy(&said.stderr));

    let report: serde_json::Value = serde_json::from_str(&text).context("read the report")?;
    let medians = report["medians"].as_array().unwrap();
    let cases: Vec<_> =
        medians.iter().map(|case| [&case["op"], &case["target"], &case["connections"]]).collect();
    let expected = serde_json::json!([
        ["put", "baseline", 6],
        ["put", "balsa", 6],
        ["get", "baseline", 6],
        ["get", "balsa", 6],
    ]);
    assert_eq!(serde_json::json!(cases), expected);
    for case in medians {
        assert!(case["per_second"].as_f64() > Some(0.0), "{case}");
        assert_eq!(case["errors"], 0, "{case}");
        assert!(!measures_cpu || case["server_cpu_s_per_100k"].is_f64(), "{case}");
        assert!(case["p50_us"].as_u64() <= case["max_us"].as_u64(), "{case}");
    }
    // The benchmark wrote exactly 60 keys, each with the expected value.
    for node in 0..3 {
        let response =
            cluster.request_ok(node, balsa_harness::http::Request::get("/v1/kv/bench/00059")).await?;
        let item: serde_json::Value = response.json()?;
        assert_eq!(item["value"].as_str().map(str::len), Some(254));
    }
    let beyond = cluster
        .request(0, balsa_harness::http::Request::get("/v1/kv/bench/00060"))
        .await
        .context("send a request")?;
    assert_eq!(beyond.status, 404);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_that_fail_are_errors() -> Outcome<()> {
    let mut command = Command::new(binary::cli()?);
    let nowhere = format!("127.0.0.1:{}", balsa_harness::ports::free()?);
    command.args(["--endpoints", &nowhere, "bench", "--warmup", "50ms", "--duration", "50ms"]);
    let said = command.stdin(Stdio::null()).output().await.context("run balsa bench")?;
    assert_eq!(said.status.code(), Some(1));
    let text = String::from_utf8_lossy(&said.stderr);
    assert!(text.contains("cannot write the keys"), "{text}");
    Ok(())
}
