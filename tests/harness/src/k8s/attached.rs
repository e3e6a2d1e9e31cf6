//! Captures a Pod's output with `kubectl attach` until the Pod exits. `kubectl logs` would not work, because
//! the log is deleted with the Pod.

use super::Namespace;
use crate::failure::{Context, Outcome};
use std::process::Stdio;
use std::time::Duration;
use tempfile::NamedTempFile;
use tokio::process::Child;

/// How long `kubectl attach` may take to exit after its Pod has exited.
const END_LIMIT: Duration = Duration::from_secs(15);

/// A running `kubectl attach`.
#[derive(Debug)]
pub struct Attached {
    child: Child,
    /// Separate files for standard output and standard error, so that their lines are not interleaved.
    files: [NamedTempFile; 2],
}

impl Attached {
    /// Attaches to a running Pod.
    pub fn to(namespace: &Namespace, pod: &str) -> Outcome<Attached> {
        let file = || NamedTempFile::new().context("create a file for a Pod's output");
        let files = [file()?, file()?];
        let mut command = namespace.lab().command("kubectl")?;
        command.args(["--namespace", namespace.name(), "attach", "--quiet", pod]).stdin(Stdio::null());
        let [stdout, stderr] = files.each_ref().map(|file| file.reopen().context("open that file"));
        command.stdout(stdout?).stderr(stderr?).kill_on_drop(true);
        let child = command.spawn().context(format!("run kubectl attach {pod}"))?;
        Ok(Attached { child, files })
    }

    /// Waits for the Pod to exit, and returns its standard output followed by its standard error.
    pub async fn wait(&mut self) -> Outcome<String> {
        let ended = tokio::time::timeout(END_LIMIT, self.child.wait()).await;
        ended.context("wait for kubectl attach to end with its Pod")?.context("run kubectl attach")?;
        let [stdout, stderr] = &self.files;
        let output =
            |file: &NamedTempFile| std::fs::read_to_string(file.path()).context("read a Pod's output");
        Ok(output(stdout)? + &output(stderr)?)
    }
}
