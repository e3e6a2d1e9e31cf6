//! The `k8s-account` test: runs a node against the real API server, over TLS with a ServiceAccount token.
//!
//! The chart's Role must grant enough permissions to bootstrap a cluster, write the bootstrap mark and read
//! the StatefulSet. Kubernetes rotates the token and the CA while a Pod runs, so a running node must pick up
//! the new ones. The node is a local process, so that the test can replace those files.

use balsa_harness::cluster::{Cluster, eventually};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::k8s::{NAME, Namespace, chart};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// The timeout for each wait in this test.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
/// The kinds of chart objects that give a node its access to the Kubernetes API.
const OBJECTS: [&str; 4] = ["ServiceAccount", "ConfigMap", "Role", "RoleBinding"];

/// Runs the `k8s-account` test, and returns its measurements.
pub(crate) async fn run() -> Outcome<String> {
    Namespace::with("balsa-account", async |namespace| run_a_node(namespace).await).await
}

async fn run_a_node(namespace: &Namespace) -> Outcome<String> {
    make_account(namespace).await?;
    let account = Account::fetch(namespace).await?;
    let url = namespace.lab().kubectl(&["config", "view", "--minify", "--raw", "--output", SERVER]).await?;
    let folder = account.folder.path().to_str().ok_or_else(|| Failure("a path is not UTF-8".into()))?;
    let arguments =
        ["--kubernetes-stateful-set", NAME, "--kubernetes-api", url.trim(), "--kubernetes-account", folder];
    let mut cluster = Cluster::start(1, &arguments).await?;
    let id = cluster.cluster_view(0).await?.and_then(|seen| seen.cluster).unwrap_or_default();
    let mark = format!("{NAME}-founding");
    let marked =
        namespace.kubectl(&["get", "configmap", &mark, "--output", "jsonpath={.data.cluster}"]).await?;
    ensure(marked == id, || format!("cluster {id} was founded, but the mark says {marked:?}"))?;

    // The leader reads its StatefulSet every second, and logs each change.
    let mut told = 0;
    told = tells(&mut cluster, told, "there is no such StatefulSet").await?;
    account.write("token", "not a token")?;
    told = tells(&mut cluster, told, "401").await?;
    account.write("token", &token(namespace).await?)?;
    told = tells(&mut cluster, told, "there is no such StatefulSet").await?;
    account.write("ca.crt", "")?;
    told = tells(&mut cluster, told, "certificate").await?;
    account.write("ca.crt", &account.authority)?;
    tells(&mut cluster, told, "there is no such StatefulSet").await?;
    Ok("founded and marked over TLS; token and CA replaced while the node was running".into())
}

const SERVER: &str = "jsonpath={.clusters[0].cluster.server}";

/// Waits until the node logs `words` about the API server after byte offset `told` of its log. Returns the
/// log's new length.
async fn tells(cluster: &mut Cluster, told: usize, words: &str) -> Outcome<usize> {
    eventually(&format!("the node to log: {words}"), WAIT_TIMEOUT, async || {
        let output = cluster.process(0).log();
        let new = output.get(told..).unwrap_or_default();
        let line = new.lines().find(|line| line.contains("no member is removed") && line.contains(words));
        Ok(line.map(|_| output.len()))
    })
    .await
}

/// Creates the chart's ServiceAccount and related objects, without any Pod.
async fn make_account(namespace: &Namespace) -> Outcome<()> {
    let lab = namespace.lab();
    let chart = chart();
    let chart = chart.to_str().ok_or_else(|| Failure("the chart's path is not UTF-8".into()))?;
    let arguments = ["template", NAME, chart, "--namespace", namespace.name(), "--skip-tests"];
    let rendered = lab.call("helm", &arguments, "", WAIT_TIMEOUT).await?;
    let is_part =
        |object: &&str| OBJECTS.iter().any(|kind| object.lines().any(|line| line == format!("kind: {kind}")));
    let parts: Vec<&str> = rendered.split("\n---\n").filter(is_part).collect();
    lab.call("kubectl", &["apply", "--filename", "-"], &parts.join("\n---\n"), WAIT_TIMEOUT).await.map(|_| ())
}

/// A ServiceAccount's files, as they are in a Pod.
struct Account {
    folder: TempDir,
    authority: String,
}

impl Account {
    async fn fetch(namespace: &Namespace) -> Outcome<Account> {
        let get = ["get", "configmap", "kube-root-ca.crt", "--output", "jsonpath={.data.ca\\.crt}"];
        let authority = eventually("the cluster's CA to be published", WAIT_TIMEOUT, async || {
            Ok(namespace.kubectl(&get).await.ok().filter(|text| !text.is_empty()))
        });
        let authority = authority.await?;
        let folder = tempfile::tempdir().context("create a directory for an account")?;
        let account = Account { folder, authority };
        account.write("ca.crt", &account.authority)?;
        account.write("namespace", namespace.name())?;
        account.write("token", &token(namespace).await?)?;
        Ok(account)
    }

    /// Replaces a file atomically, as the kubelet does.
    fn write(&self, name: &str, text: &str) -> Outcome<()> {
        let new = self.folder.path().join("new");
        let to: &Path = &self.folder.path().join(name);
        std::fs::write(&new, text).and_then(|()| std::fs::rename(&new, to)).context("write an account's file")
    }
}

async fn token(namespace: &Namespace) -> Outcome<String> {
    namespace.kubectl(&["create", "token", NAME, "--duration", "10m"]).await
}
