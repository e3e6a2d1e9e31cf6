//! Upgrades a Helm release and an operator of 0.5.0, with that version's own binaries, authentication and
//! load.

use super::*;
use balsa_harness::failure::ensure;
use balsa_harness::k8s::{Load, Release, Steady, deploy, paste, released_chart};

const COMMIT: &str = "85c73fb";
const IMAGE: &str = "balsa:0.5.0";

pub(super) async fn run(namespace: &Namespace) -> Outcome<String> {
    let binaries = balsa_harness::binary::released("0.5.0")?.filter(|it| it.join("balsa-deploy").exists());
    let Some(binaries) = binaries else {
        println!(
            "skipped: the upgrade from 0.5.0, which needs its packaged programs: run `tests/released/build FOLDER`"
        );
        return Ok("not upgraded from 0.5.0".into());
    };
    let (folder, old_chart) = released_chart(COMMIT)?;
    let (old_chart, tar) = (old_chart.display().to_string(), folder.path().join("image.tar"));
    let build = format!(
        "deploy/build-image --binaries '{}' --tag {IMAGE} --out '{}'",
        binaries.display(),
        tar.display()
    );
    paste(namespace, &build).await?;
    namespace.lab().load_image(&tar).await?;

    let by_helm = Namespace::with("balsa-previous-chart", async |namespace| {
        let values = json!({"image": {"pullPolicy": "Never"}, "security": security(namespace)}).to_string();
        helm(namespace, &["install", NAME, &old_chart, "--values=-"], &values).await?;
        under_load(namespace, async |release| {
            release.upgrade(&[]).await?;
            release.wait_for_rollout(LIMIT).await
        })
        .await
    });
    let by_helm = by_helm.await?;

    let install = [
        "install",
        "balsa-operator",
        &format!("{old_chart}-operator"),
        "--set=image.pullPolicy=Never",
        "--wait",
    ];
    helm(namespace, &install, "").await?;
    apply(namespace, NAME, json!({"security": security(namespace)})).await?;
    wait_until_ready(namespace).await?;
    let by_operator = under_load(namespace, async |release| {
        let before = release.pods().await?;
        let crds = format!("{}-operator/crds", chart().display());
        namespace.kubectl(&["apply", "--server-side", "--force-conflicts", "--filename", &crds]).await?;
        install_operator(namespace, namespace.lab().image(), 1).await?;
        wait_for_reconciliations(namespace, 2).await?;
        ensure(release.pods().await? == before, || "the new operator restarted a member".into())?;
        deploy(namespace, &["upgrade", namespace.lab().image()]).await?;
        wait_until_ready(namespace).await
    });
    Ok(format!(
        "from 0.5.0 without a failure: the chart with {by_helm}, the operator with {}",
        by_operator.await?
    ))
}

fn security(namespace: &Namespace) -> Value {
    let allow = ["load/", "stop/"].map(|prefix| json!({"prefix": prefix, "can": ["read", "write"]}));
    let role = json!({"allow": allow, "members": [format!("kubernetes:{}/default", namespace.name())]});
    json!({"closed": true, "roles": {"load": role}})
}

async fn under_load(
    namespace: &Namespace,
    upgrade: impl AsyncFnOnce(&Release<'_>) -> Outcome<()>,
) -> Outcome<String> {
    let release = Release::existing(namespace);
    release.wait_until_healthy(3, LIMIT).await?;
    ensure_contains(&release.wait_for_leader(LIMIT).await?.version, "0.5.0")?;
    let load =
        Load::start(namespace, "load", &Steady { has_name: true, per_second: 50, ..Steady::default() })
            .await?;
    release.wait_for_writes(100, LIMIT).await?;
    upgrade(&release).await?;
    release.wait_until_healthy(3, LIMIT).await?;
    let pods = release.pods().await?;
    ensure(pods.iter().all(|pod| pod.image == namespace.lab().image()), || {
        format!("not upgraded: {pods:?}")
    })?;
    let report = load.finish().await?;
    report.ensure_no_failures()?;
    Ok(format!("{} writes", report.writes.ok))
}
