//! A temporary namespace that enforces the `restricted` Pod security standard.

use super::{Lab, NODE_PODS};
use crate::failure::{Failure, Outcome};
use std::process::Stdio;

/// The environment variable that, if set, keeps a test's Kubernetes namespace after the test ends.
const KEEP: &str = "BALSA_KEEP_NAMESPACE";

/// A namespace. Dropping it deletes it with everything in it.
#[derive(Debug)]
pub struct Namespace {
    lab: Lab,
    name: String,
}

impl Namespace {
    /// Runs a test in a new namespace whose name starts with `prefix`. A failure includes the cluster's state and logs.
    pub async fn with(prefix: &str, bar: impl AsyncFnOnce(&Namespace) -> Outcome<String>) -> Outcome<String> {
        let namespace = Namespace::create(&Lab::find().await?, prefix).await?;
        match bar(&namespace).await {
            Ok(figures) => Ok(figures),
            Err(failure) => Err(namespace.explain(failure).await),
        }
    }

    async fn create(lab: &Lab, prefix: &str) -> Outcome<Namespace> {
        let name = format!("{prefix}-{:x}", std::process::id());
        lab.kubectl(&["create", "namespace", &name]).await?;
        let namespace = Namespace { lab: lab.clone(), name };
        let level = "pod-security.kubernetes.io/enforce=restricted";
        lab.kubectl(&["label", "namespace", &namespace.name, level]).await?;
        Ok(namespace)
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
        let mut command = self.lab.command("kubectl");
        command.args(["delete", "namespace", &self.name, "--wait=false"]);
        // Ignore a failure to delete the namespace, because `drop` cannot report errors.
        let _ = command.as_std_mut().stdout(Stdio::null()).stderr(Stdio::null()).status();
    }
}
