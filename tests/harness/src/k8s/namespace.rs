//! A temporary namespace that enforces the `restricted` Pod security standard.

use super::{Lab, NODE_PODS};
use crate::failure::{Failure, Outcome};
use serde_json::{Value, json};
use std::process::Stdio;
use std::time::Duration;

/// The environment variable that, if set, keeps a test's Kubernetes namespace after the test ends.
const KEEP: &str = "BALSA_KEEP_NAMESPACE";
/// The timeout for applying an object, and for deleting the namespace.
const CHANGE_LIMIT: Duration = Duration::from_secs(180);

/// A namespace. Dropping it deletes it with everything in it.
#[derive(Debug)]
pub struct Namespace {
    lab: Lab,
    name: String,
}

impl Namespace {
    /// Runs a test in a new namespace whose name starts with `prefix`. A failure includes the cluster's state
    /// and logs.
    pub async fn with(prefix: &str, bar: impl AsyncFnOnce(&Namespace) -> Outcome<String>) -> Outcome<String> {
        let namespace = Namespace::create(&Lab::find().await?, prefix).await?;
        match bar(&namespace).await {
            Ok(figures) => Ok(figures),
            Err(failure) => Err(namespace.explain(failure).await),
        }
    }

    async fn create(lab: &Lab, prefix: &str) -> Outcome<Namespace> {
        let namespace = Namespace { lab: lab.clone(), name: format!("{prefix}-{:x}", std::process::id()) };
        namespace.create_object().await?;
        Ok(namespace)
    }

    async fn create_object(&self) -> Outcome<()> {
        self.lab.kubectl(&["create", "namespace", &self.name]).await?;
        let level = "pod-security.kubernetes.io/enforce=restricted";
        self.lab.kubectl(&["label", "namespace", &self.name, level]).await.map(drop)
    }

    /// Deletes the namespace with everything in it, and creates an empty one with the same name.
    pub async fn recreate(&self) -> Outcome<()> {
        self.lab.call("kubectl", &["delete", "namespace", &self.name], "", CHANGE_LIMIT).await?;
        self.create_object().await
    }

    /// Creates or updates an object in this namespace.
    pub async fn apply(&self, object: &Value) -> Outcome<()> {
        let apply = ["--namespace", &self.name, "apply", "--filename", "-"];
        self.lab.call("kubectl", &apply, &object.to_string(), CHANGE_LIMIT).await.map(drop)
    }

    /// Creates a volume claim. It is `ReadWriteOnce`, which every storage class supports, so the Pods that
    /// share it must run on one Kubernetes node. The scheduler ensures that for local volumes.
    pub async fn create_claim(&self, name: &str) -> Outcome<()> {
        self.apply(&json!({
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": name},
            "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
        }))
        .await
    }

    /// Returns the namespace's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the Kubernetes cluster that contains the namespace.
    pub fn lab(&self) -> &Lab {
        &self.lab
    }

    /// Runs kubectl in this namespace, and returns its output.
    pub async fn kubectl(&self, arguments: &[&str]) -> Outcome<String> {
        self.lab.kubectl(&[&["--namespace", &self.name], arguments].concat()).await
    }

    /// Adds the cluster's state and logs to a failure.
    async fn explain(&self, Failure(why): Failure) -> Failure {
        let mut text = why;
        for arguments in [
            &["get", "statefulsets,pods,persistentvolumeclaims,jobs", "--output", "wide"][..],
            &["get", "events", "--sort-by", ".lastTimestamp"],
            &["logs", "--prefix", "--tail", "40", "--selector", NODE_PODS],
            &["logs", "--prefix", "--tail", "40", "--selector", "batch.kubernetes.io/job-name"],
        ] {
            let output = self.kubectl(arguments).await.unwrap_or_else(|Failure(why)| why);
            text.push_str(&format!("\n--- kubectl {}\n{}", arguments.join(" "), last_lines(&output, 150)));
        }
        Failure(text)
    }
}

fn last_lines(text: &str, count: usize) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(count)..].join("\n")
}

impl Drop for Namespace {
    fn drop(&mut self) {
        if std::env::var_os(KEEP).is_some() {
            return;
        }
        let Ok(mut command) = self.lab.command("kubectl") else { return };
        command.args(["delete", "namespace", &self.name, "--wait=false"]);
        // Ignore a failure to delete the namespace, because `drop` cannot report errors.
        let _ = command.as_std_mut().stdout(Stdio::null()).stderr(Stdio::null()).status();
    }
}
