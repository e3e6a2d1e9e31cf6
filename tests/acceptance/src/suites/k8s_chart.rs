//! The `k8s-chart` test: checks the Helm chart.
//!
//! The chart must pass a server-side dry run under the `restricted` Pod security standard, and reject invalid
//! values. It must work as a dependency, as rendered manifests applied twice, and as an upgrade from the
//! previous release's chart, and print the right notes for each kind of installation. The suite `chart` has
//! the checks that need no cluster.

use balsa_harness::binary;
use balsa_harness::cluster::eventually;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::k8s::{Lab, NAME, Namespace, Release, chart, paste, released_chart, run_command};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(60);
/// How long a Pod may take to be replaced and ready.
const ROLLOUT_LIMIT: Duration = Duration::from_secs(120);
/// The commit of the previous release.
const PREVIOUS_COMMIT: &str = include_str!("../../../released/0.7.0/commit").trim_ascii();
pub(super) const PREVIOUS_VERSION: &str = "0.7.0";
/// A chart that has Balsa as a dependency.
const PARENT: &str = "\
apiVersion: v2
name: shop
version: 1.0.0
dependencies: [{name: balsa, version: '*', condition: balsa.enabled}]
";
/// The values that docs/reference/kubernetes.md gives for OpenShift.
const OPENSHIFT: &[&str] = &[
    "podSecurityContext.runAsUser=null",
    "podSecurityContext.runAsGroup=null",
    "podSecurityContext.fsGroup=null",
];
/// The API group whose objects the API server only knows if the Prometheus operator is installed.
const FOREIGN: &str = "monitoring.coreos.com/";
/// Chart settings that must be rejected, each with a part of the expected error message. A setting is either
/// a value for `--set` or a whole Helm argument.
const REJECTED: &[(&[&str], &str)] = &[
    (&["replicaCount=0"], "nobody is there to found"),
    (&["replicaCount=three"], "replicaCount is three: it must be a whole number from 0 to 64"),
    (&["replicaCount="], "replicaCount is empty: it must be"),
    (&["initialSize=10"], "initialSize is 10: it must be a whole number from 1 to 9"),
    (
        &["terminationGracePeriodSeconds=30s"],
        "terminationGracePeriodSeconds is 30s: it must be a whole number of at least 15",
    ),
    (&["service.port=http"], "service.port is http: it must be"),
    (&["persistence.size=lots"], "persistence.size is lots: write it as Kubernetes does, such as 10Gi"),
    (&["persistence.size=10GB"], "persistence.size is 10GB: write it as"),
    (&["persistence.size=10K"], "persistence.size is 10K: write it as"),
    (&["persistence.size="], "persistence.size is empty: write it as"),
    (
        &["persistence.size=10"],
        "persistence.size is 10, which is less than a megabyte: is its unit missing, as in 10Gi?",
    ),
    (&["resources.limits.memory=512"], "resources.limits.memory is 512, which is less than a megabyte"),
    (&["resources.limits.memory=512m"], "resources.limits.memory is 512m, which is less than a megabyte"),
    (&["image.tag=feature/x"], "the image is balsa:feature/x, which is no name of one"),
    (&["image.repository=https://registry.example/balsa"], "which is no name of one"),
    (&["image.repository=balsa:1", "image.tag=2"], "give the tag or digest only once"),
    (&["--set-json=image.tag=1.10"], "image.tag is the number 1.1: write it in quotes"),
    (&["image.registry=registry.example"], "'registry' not allowed"),
    (&["fullnameOverride=my_store"], "use only lower-case letters, digits and dashes"),
    (&["fullnameOverride=1store"], "must begin with a letter"),
    (&["networkPolicy.enabled=no"], "value must be one of true, false"),
    (&["--set-json=networkPolicy=null"], "networkPolicy has no settings below it"),
    (&["--set-json=livenessProbe=null"], "livenessProbe has no settings below it"),
    (&["podAnnotations.example.com/note=yes"], "write a dot within a name as \\."),
    (&["listenHost=localhost"], "listenHost is localhost: it must be an IP address"),
    (&["listenHost=127.0.0.1"], "where nobody outside of the Pod reaches a node"),
    (&["serviceAccount.create=false"], "name the account that the nodes are to have"),
    (&["config.slot=3"], "config.slot cannot be set"),
    (&["extraEnv[0].name=BALSA_ALLOW_ANONYMOUS"], "set security.allowAnonymous instead"),
    (&["config.peer-listen=0.0.0.0:1"], "config.peer-listen cannot be set"),
    (&["enabled=false"], "add `condition: balsa.enabled`"),
    (&["replicas=3"], "'replicas' not allowed"),
    (&["backup.url=s3://bucket"], "'url' not allowed"),
    (&["restore.cluster=00000000000000ab"], "restore.from is empty"),
    (&["backup.retention=last=0"], "retention"),
    (&["backup.to=s3://bucket"], "backup.to is an S3 URL, but backup.secret is empty"),
    (&["restore.from=s3://bucket"], "restore.from is an S3 URL, but backup.secret is empty"),
    (&["backup.to=s3://bucket", "backup.secret=s3"], "or set backup.allowUnencrypted"),
    (&["security.closed=false"], "set security.allowAnonymous=true"),
    (&["backup.to=s3:/bucket"], "backup.to must be s3://BUCKET/PREFIX/"),
    (&["backup.to=bucket/orders"], "backup.to must be s3://BUCKET/PREFIX/"),
    (&["backup.to=https://store.example/bucket"], "goes into backup.endpoint"),
    (&["backup.to=s3://store:9000/bucket"], "goes into backup.endpoint"),
    (&["backup.to=s3://id:pass/word@bucket"], "backup.to cannot contain credentials"),
    (&["backup.to=/var/backups"], "the Pods have no volume for it"),
    (&["backup.to=/backups2", "backup.existingClaim=nfs"], "is mounted at /backups"),
    (&["backup.to=/backups/../etc", "backup.existingClaim=nfs"], "cannot contain `.` or `..`"),
    (&["backup.interval=60"], "backup.interval is 60: write a whole number with the unit"),
    (&["backup.interval=0"], "backup.interval is 0: write a whole number with the unit"),
    (&["backup.interval=1d"], "such as 15m or 24h"),
    (&["backup.interval=744h1s"], "it must be from 1s to 744h"),
    (&["backup.keySecret=AGE-SECRET-KEY-1"], "backup.keySecret must be the name of a Secret"),
    (&["backup.keySecret=balsa-key"], "the Secret with the cluster key"),
    (&["backup.endpoint=https://id:password@store.example"], "backup.endpoint must have the form"),
    (&["backup.endpoint=s3://bucket"], "backup.endpoint must have the form"),
    (&["restore.allowEmpty=true"], "restore.from is empty"),
    (&["config.backup-to=/backups"], "config.backup-to cannot be set: use backup.to"),
];

/// The image digest that replaces the placeholder `DIGEST` in the test tables.
const DIGEST: &str = "sha256:0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";

/// Valid settings in the forms that users write, each with text that the chart must render without access to
/// a cluster.
const TAKEN: &[(&[&str], &str)] = &[
    // Chart values for a cluster that was bootstrapped with three nodes and scaled down or to zero, and for
    // an existing service account.
    (&["replicaCount=1", "initialSize=3"], "replicas: 1\n"),
    (&["replicaCount=0", "initialSize=3"], "replicas: 0\n"),
    (&["serviceAccount.create=false", "serviceAccount.name=ours"], "serviceAccountName: ours\n"),
    // Numbers and booleans given as strings, as other templating tools write them, and strings given as
    // numbers and booleans.
    (&["--set-string=replicaCount=4"], "replicas: 4\n"),
    (&["--set-string=service.port=80"], "port: 80\n"),
    (&["--set-string=serviceAccount.create=false", "serviceAccount.name=ours"], "serviceAccountName: ours\n"),
    (&["podLabels.team=7"], "team: \"7\"\n"),
    (&["nodeSelector.ssd=true"], "ssd: \"true\"\n"),
    (&["podAnnotations.example\\.com/port=3000"], "example.com/port: \"3000\"\n"),
    (
        &["extraEnv[0].name=RUST_BACKTRACE", "extraEnv[0].value=1"],
        "name: RUST_BACKTRACE\n              value: \"1\"\n",
    ),
    (
        &["--set-json=config.quota_bytes=100000000000"],
        "name: BALSA_QUOTA_BYTES\n              value: \"100000000000\"\n",
    ),
    (&["config.tick_ms=1.5"], "value: \"1.5\"\n"),
    (&["config.election-timeout-ms=1000"], "name: BALSA_ELECTION_TIMEOUT_MS\n"),
    (&["config.BALSA_LOG_FILTER=debug"], "name: BALSA_LOG_FILTER\n"),
    // Ways to write sizes that the chart must accept.
    (&["persistence.size=10G"], "storage: 10G\n"),
    (&["persistence.size=1.5Ti"], "storage: 1.5Ti\n"),
    (&["--set-json=persistence.size=10737418240"], "storage: 10737418240\n"),
    (&["persistence.storageClass=-"], "storageClassName: \"\"\n"),
    // Ways to name the container image that the chart must accept.
    (
        &["image.repository=registry.example:5000/team/balsa"],
        "image: registry.example:5000/team/balsa:0.8.0\n",
    ),
    (&["image.repository=registry.example:5000/balsa:1.2"], "image: registry.example:5000/balsa:1.2\n"),
    (&["image.repository=registry.example/balsa@DIGEST"], "image: registry.example/balsa@DIGEST\n"),
    (&["image.tag=DIGEST"], "image: balsa@DIGEST\n"),
    (&["image.tag=1.2@DIGEST"], "image: balsa:1.2@DIGEST\n"),
    (&["--set-json=image.tag=20261224"], "image: balsa:20261224\n"),
    (&["image.tag="], "image: balsa:0.8.0\n"),
    (&["imagePullSecrets[0]=registry"], "- name: registry\n"),
    (
        &["global.imagePullSecrets[0]=shared", "imagePullSecrets[0].name=own"],
        "- name: own\n        - name: shared\n",
    ),
    (&["global.imageRegistry=mirror.example/"], "image: mirror.example/balsa:0.8.0\n"),
    (
        &["global.imageRegistry=mirror.example", "image.repository=team/balsa"],
        "image: mirror.example/team/balsa:0.8.0\n",
    ),
    (
        &["global.imageRegistry=mirror.example", "image.repository=hub:5000/a/balsa"],
        "image: mirror.example/a/balsa:0.8.0\n",
    ),
    (
        &["global.imageRegistry=m.example/p", "image.repository=m.example/p/balsa:1"],
        "image: m.example/p/balsa:1\n",
    ),
    (OPENSHIFT, "  fsGroupChangePolicy: OnRootMismatch\n        runAsNonRoot: true\n        seccompProfile:"),
    (&["listenHost=::"], "value: \"[::]:3000\"\n"),
    // Backup settings, also without the defaults, as after an upgrade with the values of a released chart.
    (
        &["backup.to= S3://bucket ", "backup.secret=s3", "backup.keySecret=k", "backup.interval=null"],
        "value: \"S3://bucket\"\n",
    ),
    (
        &["backup.to=s3://bucket,backup.allowUnencrypted=true", "extraEnv[0].name=AWS_ACCESS_KEY_ID"],
        "name: BALSA_BACKUP_TO\n",
    ),
    (
        &["backup.to=file:///backups", "backup.existingClaim=nfs", "backup.interval=1h30m"],
        "value: \"1h30m\"\n",
    ),
    (&["backup.endpoint=http://[fd00::1]:9000/"], "value: \"http://[fd00::1]:9000/\"\n"),
    (&["backup=null", "restore=null"], "kind: StatefulSet\n"),
];

/// Release names and the object names derived from them. Helm allows dots and up to 53 characters in a
/// release name.
const NAMES: [(&str, &str); 4] = [
    ("kv", "kv-balsa"),
    ("team.balsa", "team-balsa"),
    ("a.b", "a-b-balsa"),
    ("platform.configuration-store-production-eu-west-1", "platform-configuration-store-production"),
];

/// Runs the `k8s-chart` test, and returns its measurements.
pub(crate) async fn run() -> Outcome<String> {
    let figures = [
        Namespace::with("balsa-chart", check).await?,
        Namespace::with("balsa-dependency", as_dependency).await?,
        Namespace::with("balsa-rendered", apply_twice).await?,
        Namespace::with("balsa-notes", check_notes).await?,
        Namespace::with("balsa-extras", with_extras_under_a_quota).await?,
        Namespace::with("balsa-previous", upgrade_from_previous).await?,
    ];
    Ok(figures.join("; "))
}

/// Installs a parent chart with its Balsa dependency disabled, and then enabled. The Pod runs with a user ID
/// from OpenShift's range.
async fn as_dependency(namespace: &Namespace) -> Outcome<String> {
    let lab = namespace.lab();
    let parent = tempfile::tempdir().context("create a directory for the parent chart")?;
    std::fs::write(parent.path().join("Chart.yaml"), PARENT).context("write the parent chart")?;
    let (chart, charts) = (chart(), parent.path().join("charts"));
    lab.call("helm", &["package", text(&chart)?, "--destination", text(&charts)?], "", LIMIT).await?;
    let install = async |values: &str| {
        let release = ["upgrade", "--install", "shop", text(parent.path())?, "--namespace", namespace.name()];
        lab.call("helm", &[&release[..], &["--set", values]].concat(), "", LIMIT).await
    };
    install("balsa.enabled=false").await?;
    let objects = namespace.kubectl(&["get", "all", "--output", "name"]).await?;
    ensure(objects.is_empty(), || format!("a dependency that is switched off created {objects}"))?;

    let user = ["runAsUser", "fsGroup"]
        .map(|field| format!("balsa.podSecurityContext.{field}=1000680000"))
        .join(",");
    install(&format!(
        "balsa.enabled=true,balsa.replicaCount=1,balsa.image.repository={},balsa.image.pullPolicy=Never,{user}",
        lab.image()
    ))
    .await?;
    let ready =
        ["wait", "statefulset/shop-balsa", "--for=jsonpath={.status.readyReplicas}=1", "--timeout=55s"];
    namespace.kubectl(&ready).await?;

    // The kubectl plugin only needs `--name` once the namespace has a second Balsa installation.
    let plugin = binary::deploy()?;
    let status = async || {
        let mut command = lab.command(text(&plugin)?)?;
        command.args(["--namespace", namespace.name(), "status"]);
        run_command(command, "", LIMIT).await
    };
    ensure_contains(&status().await?, "leader    slot 0")?;
    let second = [
        "install",
        "kv",
        text(&chart)?,
        "--namespace",
        namespace.name(),
        "--set",
        "replicaCount=0,initialSize=1",
    ];
    lab.call("helm", &second, "", LIMIT).await?;
    ensure_contains(
        &status().await.unwrap_or_else(|Failure(why)| why),
        "several installations (kv-balsa, shop-balsa)",
    )?;
    Ok("as a dependency off and on".to_owned())
}

/// Applies the output of `helm template`, and applies it again with a different image tag.
async fn apply_twice(namespace: &Namespace) -> Outcome<String> {
    let (lab, chart, release) = (namespace.lab(), chart(), Release::existing(namespace));
    for image in [lab.old_image()?, lab.image()] {
        let values = format!("replicaCount=1,initialSize=1,image.repository={image},image.pullPolicy=Never");
        let template = ["template", NAME, text(&chart)?, "--namespace", namespace.name(), "--set", &values];
        let rendered = lab.call("helm", &template, "", LIMIT).await?;
        lab.call("kubectl", &["apply", "--filename", "-"], &rendered, LIMIT).await?;
        release.wait_for_rollout(ROLLOUT_LIMIT).await?;
        let pod = release.wait_until_healthy(1, ROLLOUT_LIMIT).await?;
        ensure(pod.image == image, || format!("the Pod runs {}, not {image}", pod.image))?;
        let running = namespace.kubectl(&["get", "pods,jobs", "--output", "name"]).await?;
        ensure(running.trim() == format!("pod/{NAME}-0"), || format!("the manifests started {running}"))?;
    }
    Ok("rendered and applied with two tags".to_owned())
}

/// Checks the chart's notes in two cases: the installation awaits a restore, or its values disable
/// authentication while its volumes have authentication enabled.
async fn check_notes(namespace: &Namespace) -> Outcome<String> {
    let release =
        Release::install(namespace, &["replicaCount=0", "initialSize=1", "security.closed=true"]).await?;
    let notes = release.notes().await?;
    ensure_contains(&notes, "restore FILE --yes")?;
    ensure(!notes.contains("port-forward"), || format!("there is no Pod, but the notes say: {notes}"))?;
    release.upgrade(&["replicaCount=1"]).await?;
    release.wait_until_healthy(1, ROLLOUT_LIMIT).await?;
    release.uninstall(ROLLOUT_LIMIT).await?;

    let release = Release::install(namespace, &["replicaCount=1"]).await?;
    ensure_contains(&release.notes().await?, "If authentication was enabled on them, it still is")?;
    let pod = release.wait_until_healthy(1, ROLLOUT_LIMIT).await?;
    ensure(release.rejects_anonymous(&pod.name, "v1/cluster").await, || "authentication is off".to_owned())?;
    Ok("notes fit a restore and existing volumes".to_owned())
}

/// Installs the chart with a sidecar, an extra volume and annotations under a quota that rejects the Pod, and
/// then follows the advice in the notes.
async fn with_extras_under_a_quota(namespace: &Namespace) -> Outcome<String> {
    namespace.kubectl(&["create", "quota", "cpu", "--hard=limits.cpu=8"]).await?;
    let mounts = json!([{"name": "shared", "mountPath": "/shared"}]);
    let sidecar = json!({
        "name": "sync",
        "image": namespace.lab().image(),
        "imagePullPolicy": "Never",
        "command": ["/balsa", "sync", "app/", "/shared/app/"],
        "volumeMounts": mounts,
        "resources": {"limits": {"cpu": "100m"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let settings = [
        "replicaCount=1",
        "persistence.annotations.tier=gold",
        "commonAnnotations.team=shop",
        r#"--set-json=extraVolumes=[{"name":"shared","emptyDir":{}}]"#,
        &format!("--set-json=extraVolumeMounts={mounts}"),
        &format!("--set-json=sidecars=[{sidecar}]"),
    ];
    let release = Release::install(namespace, &settings).await?;

    eventually("the quota to reject the Pod", LIMIT, async || {
        let events = namespace.kubectl(&["describe", "statefulset", NAME]).await?;
        Ok(events.contains("must specify limits.cpu").then_some(()))
    })
    .await?;
    ensure_contains(&release.notes().await?, "--set resources.limits.cpu=2")?;
    release.upgrade(&["resources.limits.cpu=2"]).await?;
    let pod = release.wait_until_healthy(1, ROLLOUT_LIMIT).await?;

    // The sidecar writes a key to a file, which the node's container then reads.
    let balsa = ["exec", &pod.name, "--", "/balsa"];
    namespace.kubectl(&[&balsa[..], &["put", "app/a.json", r#"{"b":1}"#]].concat()).await?;
    let import = [&balsa[..], &["import", "copy/", "/shared/app/a.json"]].concat();
    eventually("the sidecar's file", LIMIT, async || Ok(namespace.kubectl(&import).await.ok())).await?;

    let annotations = async |object: &str| {
        namespace.kubectl(&["get", object, "--output=jsonpath={.metadata.annotations}"]).await
    };
    ensure_contains(&annotations(&format!("pvc/data-{NAME}-0")).await?, r#""tier":"gold""#)?;
    ensure_contains(&annotations(&format!("service/{NAME}")).await?, r#""team":"shop""#)?;
    Ok("with a sidecar under a quota".to_owned())
}

/// Unpacks the previous release's charts into a temporary directory, and returns the path of the nodes'
/// chart.
pub(super) fn previous_chart() -> Outcome<(TempDir, PathBuf)> {
    released_chart(PREVIOUS_COMMIT)
}

/// Loads the previous release's image into the lab, under the name that its charts use, and returns that
/// name. Reports a skip if its packaged programs are missing.
pub(super) async fn load_previous_image(namespace: &Namespace) -> Outcome<Option<String>> {
    let binaries = binary::released(PREVIOUS_VERSION)?;
    let Some(binaries) = binaries.filter(|it| it.join("balsa-deploy").exists()) else {
        println!(
            "skipped: the upgrade from {PREVIOUS_VERSION}, which needs its packaged programs: run `tests/released/build FOLDER`"
        );
        return Ok(None);
    };

    let directory = TempDir::new().context("create a directory")?;
    let (image, tar) = (format!("balsa:{PREVIOUS_VERSION}"), directory.path().join("image.tar"));
    let build = format!(
        "deploy/build-image --binaries '{}' --tag {image} --out '{}'",
        binaries.display(),
        tar.display()
    );
    paste(namespace, &build).await?;
    namespace.lab().load_image(&tar).await?;
    Ok(Some(image))
}

/// Upgrades from the previous release's chart and reuses that chart's values, which lack every setting added
/// since.
async fn upgrade_from_previous(namespace: &Namespace) -> Outcome<String> {
    let (_directory, released) = previous_chart()?;
    let image = namespace.lab().old_image()?;
    let release = Release::install_chart(namespace, &released, image, &["replicaCount=1"]).await?;
    let before = release.wait_until_healthy(1, ROLLOUT_LIMIT).await?;
    release.upgrade(&["security.allowAnonymous=true"]).await?;
    release.wait_for_rollout(ROLLOUT_LIMIT).await?;
    let after = release.wait_until_healthy(1, ROLLOUT_LIMIT).await?;
    ensure(after.uid != before.uid, || "the upgrade replaced no Pod".into())?;
    Ok("upgraded from the previous chart".to_owned())
}

fn ensure_contains(output: &str, expected: &str) -> Outcome<()> {
    ensure(output.contains(expected), || format!("`{expected}` is missing in: {output}"))
}

async fn check(namespace: &Namespace) -> Outcome<String> {
    let lab = namespace.lab();
    let chart = chart();
    let chart = text(&chart)?;
    let sets = value_sets()?;
    let mut taken = 0;
    for set in &sets {
        let values = text(set)?;
        let rendered = render(lab, namespace.name(), values).await?;
        let own: Vec<&str> = rendered.split("\n---\n").filter(|object| !object.contains(FOREIGN)).collect();
        let arguments =
            ["apply", "--server-side", "--dry-run=server", "--validate=strict", "--filename", "-"];
        let said = lab.call("kubectl", &arguments, &own.join("\n---\n"), LIMIT).await?;
        taken += said.lines().count();
    }
    let render_with = async |name: &str, settings: &[&str]| {
        let mut arguments = vec!["template", name, chart];
        let settings: Vec<String> =
            settings.iter().map(|setting| setting.replace("DIGEST", DIGEST)).collect();
        for setting in &settings {
            if !setting.starts_with("--") {
                arguments.push("--set");
            }
            arguments.push(setting);
        }
        lab.call("helm", &arguments, "", LIMIT).await
    };
    for (settings, words) in TAKEN {
        let rendered = render_with(NAME, settings).await?;
        ensure(rendered.contains(&words.replace("DIGEST", DIGEST)), || {
            format!("the chart with {settings:?} does not contain `{words}`: {rendered}")
        })?;
    }
    for (release, name) in NAMES {
        let rendered = render_with(release, &[]).await?;
        let object = format!("kind: StatefulSet\nmetadata:\n  name: {name}\n");
        ensure(rendered.contains(&object), || format!("release {release} is not called {name}: {rendered}"))?;
    }
    for (settings, why) in REJECTED {
        let said = render_with(NAME, settings).await;
        let Err(Failure(said)) = said else {
            return Err(Failure(format!("the chart accepts {settings:?}")));
        };
        ensure(said.contains(why), || {
            format!("the chart refuses {settings:?}, but does not say `{why}`: {said}")
        })?;
    }
    Ok(format!(
        "{} sets of values give {taken} objects accepted by the API server, {} forms of settings \
         taken, {} refused with the cause",
        sets.len(),
        TAKEN.len(),
        REJECTED.len()
    ))
}

async fn render(lab: &Lab, namespace: &str, values: &str) -> Outcome<String> {
    let chart = chart();
    let arguments = ["template", NAME, text(&chart)?, "--namespace", namespace, "--values", values];
    lab.call("helm", &arguments, "", LIMIT).await
}

/// Returns the sorted paths of the Helm values files to test.
fn value_sets() -> Outcome<Vec<PathBuf>> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("k8s/values");
    let entries = std::fs::read_dir(&folder).context(format!("list {}", folder.display()))?;
    let mut sets: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    sets.retain(|path| path.extension().is_some_and(|ending| ending == "yaml") && !is_record(path));
    sets.sort();
    ensure(!sets.is_empty(), || format!("{} has no files with values", folder.display()))?;
    Ok(sets)
}

fn is_record(path: &Path) -> bool {
    path.to_str().is_some_and(|path| path.ends_with(".golden.yaml"))
}

fn text(path: &Path) -> Outcome<&str> {
    path.to_str().ok_or_else(|| Failure(format!("{} is not UTF-8", path.display())))
}
