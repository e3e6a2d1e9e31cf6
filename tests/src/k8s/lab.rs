//! The Kubernetes cluster, and the tools to use it.
//!
//! Either `KUBECONFIG` names a running cluster whose nodes have the image `BALSA_IMAGE`, with kubectl and helm on the PATH.
//! Or `KUBELAB` names a script that starts a cluster on this machine (`up --nodes 3`), prints its environment (`env`), and
//! loads images (`load-tar`). In this case, `BALSA_IMAGE_TAR` and `BALSA_IMAGE_OLD_TAR` are loaded.
//!
//! `BALSA_IMAGE_OLD` names an image to upgrade from, whose nodes have a lower feature level.

use super::command::run;
use crate::failure::{Context, Failure, Outcome, ensure};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::process::Command;

/// The timeout for a kubectl or helm command that is not told to wait for a condition.
const CALL_LIMIT: Duration = Duration::from_secs(60);
/// How long starting the cluster or loading an image may take.
const START_LIMIT: Duration = Duration::from_secs(300);
/// The number of Kubernetes nodes in a cluster that the tests start themselves.
const NODES: &str = "3";

/// The Kubernetes cluster that the tests run on.
#[derive(Clone, Debug)]
pub struct Lab {
    environment: Vec<(String, String)>,
    script: Option<PathBuf>,
    /// The name of the Balsa container image under test, as used in Pod specs.
    image: String,
    /// The image to upgrade from, if there is one.
    old_image: Option<String>,
}

impl Lab {
    /// Finds or starts the Kubernetes cluster, and makes sure that it has the Balsa container image.
    pub async fn find() -> Outcome<Lab> {
        // Build `balsa-deploy` now if necessary, so that the build does not disturb a measurement.
        crate::binary::deploy()?;
        let image = std::env::var("BALSA_IMAGE").map_err(|_| Failure("BALSA_IMAGE is not set".into()))?;
        let old_image = std::env::var("BALSA_IMAGE_OLD").ok();
        let mut lab = Lab { environment: Vec::new(), script: None, image, old_image };
        match (std::env::var_os("KUBELAB"), std::env::var_os("KUBECONFIG")) {
            (Some(script), _) => {
                lab.script = Some(script.into());
                lab.start().await?;
            }
            (None, Some(_)) => {}
            (None, None) => {
                return Err(Failure(
                    "no cluster: set KUBECONFIG to use a running one, or KUBELAB to a script that starts one"
                        .into(),
                ));
            }
        }
        lab.kubectl(&["get", "--raw", "/readyz"]).await?;
        for tar in ["BALSA_IMAGE_TAR", "BALSA_IMAGE_OLD_TAR"].into_iter().filter_map(std::env::var_os) {
            lab.load_image(Path::new(&tar)).await?;
        }
        Ok(lab)
    }

    async fn start(&mut self) -> Outcome<()> {
        self.environment = self.told_environment().await?;
        let config = self.environment.iter().find(|(name, _)| name == "KUBECONFIG");
        let config = config.ok_or_else(|| Failure("`env` of KUBELAB did not print KUBECONFIG".into()))?;
        if !Path::new(&config.1).exists() {
            self.script(&["up", "--nodes", NODES]).await?;
            self.environment = self.told_environment().await?;
        }
        Ok(())
    }

    /// Returns the environment that the cluster script's `env` command prints. Its output is shell code, so a shell
    /// evaluates it.
    async fn told_environment(&self) -> Outcome<Vec<(String, String)>> {
        let mut shell = Command::new("bash");
        let script = self.script.as_deref().unwrap_or(Path::new(""));
        shell.args(["-c", r#"eval "$("$1" env)" && echo "$KUBECONFIG" && echo "$PATH""#, "bash"]).arg(script);
        let told = run(shell, "", CALL_LIMIT).await?;
        let names = ["KUBECONFIG", "PATH"].map(str::to_string);
        Ok(names.into_iter().zip(told.lines().map(str::to_string)).collect())
    }

    /// Loads an image from a tar file on all nodes.
    pub async fn load_image(&self, tar: &Path) -> Outcome<()> {
        ensure(self.script.is_some(), || {
            "BALSA_IMAGE_TAR needs KUBELAB: a cluster of KUBECONFIG must already have the image".into()
        })?;
        let tar = tar.to_str().ok_or_else(|| Failure(format!("{} is not UTF-8", tar.display())))?;
        self.script(&["load-tar", tar]).await.map(|_| ())
    }

    /// Runs the script that started the Kubernetes cluster. Some faults need this script, because they cannot be caused
    /// through the Kubernetes API.
    pub async fn script(&self, arguments: &[&str]) -> Outcome<String> {
        let script = self.script.as_ref();
        let script =
            script.ok_or_else(|| Failure(format!("KUBELAB is not set, but is needed for {arguments:?}")))?;
        let mut command = Command::new(script);
        command.args(arguments);
        run(command, "", START_LIMIT).await
    }

    /// Returns the name of the Balsa container image under test, as used in Pod specs.
    pub fn image(&self) -> &str {
        &self.image
    }

    /// Returns the image to upgrade from.
    pub fn old_image(&self) -> Outcome<&str> {
        let missing = || {
            Failure(
                "BALSA_IMAGE_OLD is not set: it must name an image whose nodes have a lower feature level"
                    .into(),
            )
        };
        self.old_image.as_deref().ok_or_else(missing)
    }

    /// Returns a command with the environment variables needed to reach this Kubernetes cluster.
    pub fn command(&self, program: &str) -> Command {
        let path = self.environment.iter().find(|(name, _)| name == "PATH").map(|(_, path)| path.as_str());
        let mut command = Command::new(on_path(program, path));
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        command
    }

    /// Runs kubectl, and returns its output.
    pub async fn kubectl(&self, arguments: &[&str]) -> Outcome<String> {
        self.call("kubectl", arguments, "", CALL_LIMIT).await
    }

    /// Runs kubectl, and parses its output as JSON.
    pub async fn kubectl_json(&self, arguments: &[&str]) -> Outcome<Value> {
        let text = self.kubectl(arguments).await?;
        serde_json::from_str(&text).context(format!("parse the output of kubectl {arguments:?}: {text}"))
    }

    /// Runs kubectl or helm with an input and its own time limit.
    pub async fn call(
        &self,
        program: &str,
        arguments: &[&str],
        input: &str,
        limit: Duration,
    ) -> Outcome<String> {
        let mut command = self.command(program);
        command.args(arguments);
        run(command, input, limit).await
    }
}

/// Resolves a command name against `path`. This is needed because spawning a child does not search the child's own
/// PATH.
fn on_path(program: &str, path: Option<&str>) -> PathBuf {
    let folders = path.map(std::env::split_paths);
    let found = folders.and_then(|mut folders| {
        folders.find_map(|folder| Some(folder.join(program)).filter(|file| file.is_file()))
    });
    found.unwrap_or_else(|| PathBuf::from(program))
}
