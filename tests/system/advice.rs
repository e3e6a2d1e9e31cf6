//! Tests of the advice in status. Each brings a cluster into a bad state, pastes the suggested commands into
//! a shell, and checks that the cluster is healthy afterwards.

use balsa_harness::cluster::{Cluster, WAIT_TIMEOUT, eventually};
use balsa_harness::damage::{DETECTION, SHORT_LOG, flip_bit};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::http::Request;
use balsa_harness::{backup, binary};
use balsa_wire::cluster::ClusterAnswer;
use balsa_wire::verdict::{Finding, Tone};
use std::process::Stdio;
use tokio::process::{Child, Command};

pub(crate) async fn outlook(cluster: &Cluster, node: usize) -> Option<ClusterAnswer> {
    cluster.request_ok(node, Request::get("/v1/cluster")).await.and_then(|response| response.json()).ok()
}

/// Waits for a finding with `code` whose last step contains `command`.
async fn finding(cluster: &Cluster, node: usize, code: &str, command: &str) -> Outcome<Finding> {
    let is_it = |finding: &Finding| {
        finding.code == code && finding.steps.last().is_some_and(|step| step.run.contains(command))
    };
    eventually(&format!("the finding {code}"), DETECTION, async || {
        Ok(outlook(cluster, node).await.and_then(|outlook| outlook.findings.into_iter().find(is_it)))
    })
    .await
}

/// Returns whether a finding reports a slow disk. On a busy machine, that is true whatever the test does.
pub(crate) fn is_slow_disk(finding: &Finding) -> bool {
    finding.code == "BalsaFsyncSlow"
}

/// Waits until a node's verdict is good, or warns of nothing but a [slow disk](is_slow_disk).
pub(crate) async fn wait_until_healthy(cluster: &Cluster, node: usize) -> Outcome<()> {
    let is_healthy = |outlook: &ClusterAnswer| {
        let problems: Vec<_> =
            outlook.findings.iter().filter(|finding| !balsa_diagnosis::is_note(finding)).collect();
        match outlook.verdict.tone {
            Tone::Good => true,
            Tone::Warning => !problems.is_empty() && problems.into_iter().all(is_slow_disk),
            _ => false,
        }
    };

    let mut last = None;
    let healthy = eventually("a healthy status", WAIT_TIMEOUT, async || {
        last = outlook(cluster, node).await;
        Ok(last.as_ref().is_some_and(is_healthy).then_some(()))
    })
    .await;
    cluster.explain(healthy.context(format!("leave the state {last:#?}")))
}

/// Returns a shell that runs a suggested command, with its placeholders filled in, against a node.
pub(crate) fn shell(cluster: &Cluster, node: usize, run: &str, values: &[(&str, &str)]) -> Outcome<Command> {
    let run = values.iter().fold(run.to_owned(), |run, (placeholder, value)| run.replace(placeholder, value));
    let directories =
        [binary::node()?, binary::cli()?].map(|path| path.parent().unwrap().display().to_string());
    let mut shell = Command::new("bash");
    shell.args(["-c", &format!("exec {run}")]).stdin(Stdio::null()).kill_on_drop(true);
    shell.env("PATH", format!("{}:{}", directories.join(":"), std::env::var("PATH").unwrap()));
    shell.env("BALSA_ENDPOINTS", cluster.address(node));
    Ok(shell)
}

/// Runs a command that must succeed, and returns its standard output.
async fn run(mut shell: Command) -> Outcome<String> {
    let output = shell.output().await.context("run a suggested command")?;
    assert!(output.status.success(), "{shell:?}: {output:?}");
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

fn serve(mut shell: Command) -> Outcome<Child> {
    shell.stdout(Stdio::null()).stderr(Stdio::null()).spawn().context("start a suggested node")
}

#[tokio::test]
async fn a_lost_leader_has_an_unknown_lag_and_is_replaced() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await?;
    let lost = cluster.wait_for_leader(&[0, 1, 2]).await?;
    cluster.kill(lost)?;
    let node = cluster.wait_for_leader(&cluster.running()).await?;
    let finding = finding(&cluster, node, "BalsaQuorumAtRisk", "--join").await?;
    let response = cluster.request_ok(node, Request::get("/v1/cluster")).await?;
    let member = &response.json::<ClusterAnswer>()?.members[lost];
    assert_eq!(
        (member.match_index, member.lag, response.json::<ClusterAnswer>()?.standing[lost].behind_ms),
        (None, None, None)
    );

    let empty = cluster.process(lost).spec().data.with_extension("empty");
    let _node = serve(shell(
        &cluster,
        node,
        &finding.steps.last().unwrap().run,
        &[("EMPTY-DIR", binary::text(&empty)?)],
    )?)?;
    wait_until_healthy(&cluster, node).await?;
    cluster.request_ok(lost, Request::get("/a")).await.map(drop)
}

#[tokio::test]
async fn a_lost_quorum_allows_stale_reads_and_a_recovery() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &[]).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":"kept"}"#)).await?;
    cluster.wait_until_digests_agree().await?;
    cluster.kill(1)?;
    cluster.kill(2)?;
    let finding = finding(&cluster, 0, "BalsaNoLeader", "recover").await?;
    let [.., read, recover] = &finding.steps[..] else { panic!("{finding:?}") };
    assert!(run(shell(&cluster, 0, &read.run, &[("KEY", "a")])?).await?.contains("kept"));

    cluster.kill(0)?;
    let data = cluster.process(0).spec().data.clone();
    let values = [("DIR", binary::text(&data)?)];
    assert!(run(shell(&cluster, 0, &recover.run, &values)?).await?.contains("Add --yes"));
    run(shell(&cluster, 0, &format!("{} --yes", recover.run), &values)?).await?;
    cluster.restart(0)?;
    wait_until_healthy(&cluster, 0).await?;
    cluster.request_ok(0, Request::get("/a")).await.map(drop)
}

#[tokio::test]
async fn an_exceeded_quota_is_cured_by_deleting_and_compacting() -> Outcome<()> {
    let cluster = Cluster::start(1, &["--quota-bytes", "8000000", "--overlay-bytes", "4194304"]).await?;
    let (body, mut number) = (format!(r#"{{"value":"{}"}}"#, "v".repeat(200_000)), 0);
    eventually("the quota to be exceeded", WAIT_TIMEOUT, async || {
        number += 1;
        let response =
            cluster.request(0, Request::put(&format!("/v1/kv/old/{number}"), &body)).await.context("put")?;
        Ok((response.status == 507).then_some(()))
    })
    .await?;
    let finding = finding(&cluster, 0, "BalsaDiskFilling", "compact").await?;
    let [look, delete, compact] = &finding.steps[..] else { panic!("{finding:?}") };
    assert!(run(shell(&cluster, 0, &look.run, &[])?).await?.contains("old/"));
    let deleted = run(shell(&cluster, 0, &delete.run, &[("OLD-PREFIX", "old")])?).await?;
    let revision = deleted.split_whitespace().skip_while(|word| *word != "revision").nth(1);
    run(shell(&cluster, 0, &compact.run, &[("REVISION", revision.unwrap_or_else(|| panic!("{deleted}")))])?)
        .await?;
    wait_until_healthy(&cluster, 0).await?;
    cluster.request_ok(0, Request::put("/a", r#"{"value":1}"#)).await.map(drop)
}

#[tokio::test]
async fn the_last_damaged_store_is_replaced_by_a_backup() -> Outcome<()> {
    let mut cluster = Cluster::start(1, &[["--scrub-interval-ms", "1000"], SHORT_LOG].concat()).await?;
    cluster.fill("k", 1).await?;
    cluster.release_logs().await?;
    let data = cluster.process(0).spec().data.clone();
    let (file, empty) = (data.with_extension("backup"), data.with_extension("empty"));
    backup::take(cluster.address(0), &file).await?;
    flip_bit(&cluster.largest_table(0)?)?;
    let finding = finding(&cluster, 0, "BalsaStoreDamaged", "serve").await?;
    let [look, restore, start] = &finding.steps[..] else { panic!("{finding:?}") };
    let log = format!("cat {}", cluster.process(0).spec().log.display());
    let named = run(shell(&cluster, 0, &look.run, &[("journalctl -u balsa", &log)])?).await?;
    assert!(named.contains("/tables/"), "{named}");

    cluster.kill(0)?;
    let values = [("FILE", binary::text(&file)?), ("EMPTY-DIR", binary::text(&empty)?)];
    run(shell(&cluster, 0, &restore.run, &values)?).await?;
    let _node = serve(shell(&cluster, 0, &start.run, &values)?)?;
    wait_until_healthy(&cluster, 0).await?;
    cluster.request_ok(0, Request::get("/v1/kv/k/0")).await.map(drop)
}

#[tokio::test]
async fn every_member_knows_when_one_host_holds_the_quorum() -> Outcome<()> {
    let mut cluster = Cluster::start(3, &["--topology-zone", "eu 1"]).await?;
    for (hosts, is_critical, tone, text) in [
        (["a", "a", "a"], 1, Tone::Good, "but not the loss of the host a."),
        (["a", "b.example", "b.example"], 1, Tone::Warning, "but not the loss of the host b.example."),
        (["a", "b.example", "c"], 0, Tone::Good, "but not the loss of the zone eu 1."),
    ] {
        for (node, host) in hosts.into_iter().enumerate() {
            let (arguments, flag) =
                (&mut cluster.process(node).spec_mut().arguments, format!("--topology-host={host}"));
            if !arguments.contains(&flag) {
                arguments.retain(|argument| !argument.starts_with("--topology-host"));
                arguments.push(flag);
                cluster.restart_gracefully(node).await?;
                cluster.wait_until_all_are_ready().await?;
            }
        }
        for node in 0..3 {
            eventually(text, WAIT_TIMEOUT, async || {
                let verdict = outlook(&cluster, node).await.map(|outlook| outlook.verdict);
                Ok(verdict.filter(|it| it.tone == tone && it.text.ends_with(text)))
            })
            .await?;
        }
        let check = shell(&cluster, 0, "balsa status --check", &[])?.output().await.context("run status")?;
        assert_eq!(check.status.success(), tone == Tone::Good, "{check:?}");
        eventually("the metric", WAIT_TIMEOUT, async || {
            Ok((cluster.metric(0, "balsa_quorum_on_one_host").await? == is_critical).then_some(()))
        })
        .await?;
    }
    Ok(())
}

#[tokio::test]
async fn the_verdict_and_the_exit_code_agree_about_overdue_backups() -> Outcome<()> {
    let mut cluster =
        Cluster::start(3, &["--backup-to=/dev/null/backups", "--backup-interval-ms=2s"]).await?;
    let leader = cluster.wait_for_leader(&[0, 1, 2]).await?;
    let wait_for_check = async |cluster: &Cluster, title: &str| {
        eventually(title, WAIT_TIMEOUT, async || {
            let mut check = shell(cluster, leader, "balsa status --check -o json", &[])?;
            let output = check.output().await.context("run status")?;
            let ClusterAnswer { verdict, .. } = serde_json::from_slice(&output.stdout).unwrap();
            assert_eq!(output.status.success(), verdict.tone == Tone::Good, "{output:?}");
            Ok(verdict.title.starts_with(title).then_some(()))
        })
        .await
    };
    wait_for_check(&cluster, "Scheduled backups are overdue.").await?;
    eventually("the leader's own warning", WAIT_TIMEOUT, async || {
        Ok(outlook(&cluster, leader).await.filter(|outlook| outlook.verdict.title.contains("overdue")))
    })
    .await?;

    // One member's backups suffice, although the leader cannot see them.
    let follower = (leader + 1) % 3;
    let spec = cluster.process(follower).spec_mut();
    spec.arguments.retain(|argument| !argument.starts_with("--backup-to"));
    spec.arguments.push(format!("--backup-to={}", spec.data.with_extension("backups").display()));
    cluster.restart_gracefully(follower).await?;
    wait_for_check(&cluster, "The cluster is healthy.").await
}
