//! The `k8s-install` test: a new user's first steps on Kubernetes, with the image from the README's
//! `docker build`.
//!
//! 1. The README's `helm install`, and at once `helm test --logs`. Three voters must be ready in time. The
//!    test must replace one Pod at a time, with no failed request. The README's curl commands must work
//!    through a port-forward to each Pod.
//! 2. A plain `helm install`, whose Pods have no image. Then `deploy/kind-up`, twice, with Docker and a
//!    stand-in for kind. Then `helm test --logs`, and the failover test as a Job. This part uses the Helm 3
//!    binary that `BALSA_HELM3` names, if it is set. The quick form skips this part.

use super::k8s_backup::steps::ensure_contains;
use balsa_harness::cluster::eventually_at;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::k8s::{
    Disruptions, Forward, NAME, Namespace, PodWatch, Release, chart, documented, paste, run_command,
};
use balsa_harness::readme::Session;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The time limit from `helm install` until three voters are ready.
const INSTALL_MAX: Duration = Duration::from_secs(30);
/// The limit for one run of the failover test: Helm's default timeout, and a margin.
const TEST_LIMIT: Duration = Duration::from_secs(310);
/// The name of the stand-in's kind cluster, which must not be that of a real one on a contributor's Docker
/// engine.
const KIND_CLUSTER: &str = "balsa-stand-in";
const MEMBERS: u32 = 3;
/// The chart's default for `failoverTest.kills`.
const DEFAULT_KILLS: usize = 3;

/// Runs the `k8s-install` test, and returns its measurements.
pub(crate) async fn run(quick: bool) -> Outcome<String> {
    let installed =
        Namespace::with("balsa-install", async |namespace| install(namespace, quick).await).await?;
    if quick {
        return Ok(installed);
    }
    let on_kind = Namespace::with("balsa-kind", async |namespace| kind_up(namespace).await).await?;
    Ok(format!("{installed}; {on_kind}"))
}

async fn install(namespace: &Namespace, quick: bool) -> Outcome<String> {
    let mut settings = vec!["security.allowAnonymous=null", "failoverTest.crash=true"];
    if quick {
        settings.push("failoverTest.kills=1");
    }
    let kills = if quick { 1 } else { DEFAULT_KILLS };
    let started = Instant::now();
    let release = Release::install(namespace, &settings).await?;
    let ready = async {
        release.wait_until_healthy(MEMBERS, 2 * INSTALL_MAX).await?;
        Ok(started.elapsed())
    };
    let (ready_after, ()) =
        tokio::try_join!(ready, check_failover_test(namespace, kills, helm_test(namespace, "helm")))?;
    let tested_after = started.elapsed();
    ensure(ready_after <= INSTALL_MAX, || {
        format!("the installation took {ready_after:?}, more than {INSTALL_MAX:?}")
    })?;

    let mut session = Session::at(release.wait_for_leader(INSTALL_MAX).await?.store.revision);
    let pods = release.pods().await?.into_iter().map(|pod| format!("pod/{}", pod.name));
    for target in pods.chain([format!("service/{NAME}")]) {
        let forward = Forward::open(namespace, &target, 3000).await?;
        session.four_lines(forward.port())?;
    }
    Ok(format!(
        "{MEMBERS} ready voters after {:.1} s, helm test passed after {:.1} s with {kills} Pods replaced one at a time, {} correct \
         answers to curl",
        ready_after.as_secs_f64(),
        tested_after.as_secs_f64(),
        session.compared(),
    ))
}

async fn kind_up(namespace: &Namespace) -> Outcome<String> {
    let state = tempfile::tempdir().context("create a directory for the fakes")?;
    let helm3 = std::env::var("BALSA_HELM3").ok();
    if let Some(helm3) = &helm3 {
        std::os::unix::fs::symlink(helm3, state.path().join("helm")).context("link to Helm 3")?;
    }
    let release = Release::existing(namespace);
    install_without_image(namespace).await?;
    let output = run_kind_up(namespace, state.path(), "--set=failoverTest.kills=1").await?;
    let loaded = std::fs::read_to_string(state.path().join("loaded")).context("read the loaded images")?;
    ensure_contains(&loaded, concat!("balsa:", env!("CARGO_PKG_VERSION")))?;
    let pods = release.pods().await?;
    ensure(pods.len() == MEMBERS as usize && pods.iter().all(|pod| pod.ready), || {
        format!("kind-up returned before all Pods were ready: {pods:?}")
    })?;
    let readme = std::fs::read_to_string(root().join("README.md")).context("read the README")?;
    let printed: Vec<&str> = curl_lines(&output).collect();
    ensure(printed == curl_lines(&readme).take(4).collect::<Vec<_>>(), || {
        format!("kind-up does not print the README's curl lines: {output}")
    })?;
    let forward = Forward::open(namespace, &format!("service/{NAME}"), 3000).await?;
    Session::at(release.wait_for_leader(INSTALL_MAX).await?.store.revision).four_lines(forward.port())?;
    drop(forward);

    run_kind_up_with_stopped_node(namespace, state.path()).await?;
    let other = run_kind_up(namespace, state.path(), "--operator").await.unwrap_or_else(|Failure(why)| why);
    ensure_contains(&other, "has a Helm release")?;
    let unchanged = release.pods().await? == pods;
    ensure(unchanged, || "kind-up replaced a Pod although nothing had changed".to_owned())?;

    let helm = helm3.as_deref().unwrap_or("helm");
    check_failover_test(namespace, 1, helm_test(namespace, helm)).await?;
    check_failover_test(namespace, 1, job(namespace)).await?;
    let version = namespace.lab().call(helm, &["version", "--short"], "", TEST_LIMIT).await?;
    Ok(format!("kind-up, helm test and the Job passed with Helm {}", version.trim()))
}

/// Runs `deploy/kind-up` again, which must start a stopped container that has the label of kind's nodes.
async fn run_kind_up_with_stopped_node(namespace: &Namespace, state: &Path) -> Outcome<()> {
    let docker = async |arguments: &str| paste(namespace, &format!("docker {arguments}")).await;
    let node = format!("{KIND_CLUSTER}-control-plane");
    let options = format!("--detach --pull never --name {node} --label io.x-k8s.kind.cluster={KIND_CLUSTER}");
    docker(&format!("run {options} balsa:kind dev --nodes 1 --secure")).await?;
    docker(&format!("stop {node}")).await?;

    let outcome = run_kind_up(namespace, state, "--set=failoverTest.kills=1").await;
    let running = docker("ps").await?;
    docker(&format!("rm --force {node}")).await?;
    outcome.context("run kind-up again")?;
    ensure_contains(&running, &node)
}

/// Installs the chart with its default image, which the cluster lacks, and waits until all Pods are stuck.
async fn install_without_image(namespace: &Namespace) -> Outcome<()> {
    let chart = chart().display().to_string();
    let arguments =
        ["install", NAME, &chart, "--namespace", namespace.name(), "--set=image.pullPolicy=Never"];
    let notes = namespace.lab().call("helm", &arguments, "", TEST_LIMIT).await?;
    ensure_contains(&notes, "ImagePullBackOff")?;
    ensure_contains(&notes, "kind load docker-image balsa:")?;
    eventually_at(Duration::from_secs(1), "the Pods to lack their image", TEST_LIMIT, async || {
        let pods = namespace.kubectl(&["get", "pods"]).await?;
        Ok((pods.matches("ErrImageNeverPull").count() == MEMBERS as usize).then_some(()))
    })
    .await
}

/// Runs `deploy/kind-up` with the image that the cluster already has, and returns its output.
pub(super) async fn run_kind_up(namespace: &Namespace, state: &Path, option: &str) -> Outcome<String> {
    const SCRIPT: &str = r#"REAL_KUBECONFIG=$KUBECONFIG KUBECONFIG=$FAKE_STATE/kubeconfig \
        PATH=$FAKE_STATE:$PWD/tests/acceptance/k8s/fakes:$PATH exec deploy/kind-up "$@""#;
    let image = namespace.lab().image();
    let mut command = namespace.lab().command("bash")?;
    command.current_dir(root()).env("FAKE_STATE", state).env("NAMESPACE", namespace.name());
    command.env("KIND_CLUSTER_NAME", KIND_CLUSTER);
    command.args(["-c", SCRIPT, "bash", option, "--set"]);
    command.arg(format!("image.repository={image},image.tag="));
    run_command(command, "", TEST_LIMIT).await
}

/// Runs the failover test, and checks its log against the Pod deletions that a Kubernetes watch observed.
async fn check_failover_test(
    namespace: &Namespace,
    kills: usize,
    test: impl Future<Output = Outcome<String>>,
) -> Outcome<()> {
    let watch = PodWatch::start(namespace)?;
    let log = test.await?;
    println!("{log}");
    let seen = watch.finish().await?;
    // The crash may hit a Pod that an earlier test has crashed, which is then replaced.
    let resets = usize::from(log.contains("was replaced to reset its restart delay"));
    let expected = Disruptions { graceful: kills - 1 + resets, forced: 1, most_down: 1, still_down: 0 };
    ensure(seen == expected, || format!("expected {expected:?}, but saw {seen:?}"))?;
    for (text, expected) in [
        (", graceful; the leader handed over;", kills - 1),
        (", no grace period;", 1),
        ("killed with SIGKILL; the leader could not hand over;", 1),
        ("PASS: no request failed", 1),
    ] {
        let count = log.matches(text).count();
        ensure(count == expected, || format!("the log has `{text}` {count} times, not {expected}"))?;
    }
    Ok(())
}

async fn helm_test(namespace: &Namespace, helm: &str) -> Outcome<String> {
    let arguments = ["test", NAME, "--namespace", namespace.name(), "--logs"];
    namespace.lab().call(helm, &arguments, "", TEST_LIMIT).await.context("pass helm test")
}

/// Runs the failover test as a Job with the manual's commands, and returns its log.
pub(super) async fn job(namespace: &Namespace) -> Outcome<String> {
    let commands = documented("operating/kubernetes.md", "create job failover")?;
    paste(namespace, &commands.replace("-n balsa ", &format!("-n {} ", namespace.name()))).await?;
    eventually_at(Duration::from_secs(2), "the Job to complete", TEST_LIMIT, async || {
        let true_conditions = r#"--output=jsonpath={.status.conditions[?(@.status=="True")].type}"#;
        let conditions = namespace.kubectl(&["get", "job/failover", true_conditions]).await?;
        if conditions.contains("Failed") {
            return Err(Failure("the Job failed".to_owned()));
        }
        Ok(conditions.contains("Complete").then_some(()))
    })
    .await?;
    namespace.kubectl(&["logs", "job/failover"]).await
}

fn curl_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| line.starts_with("curl "))
}

fn root() -> PathBuf {
    balsa_harness::workspace().to_owned()
}
