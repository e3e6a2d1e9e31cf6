//! A running `kubectl proxy`.

use super::Lab;
use crate::failure::{Context, Failure, Outcome};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

/// How long kubectl may take to start listening.
const START_LIMIT: Duration = Duration::from_secs(10);

/// A `kubectl proxy`, which serves the Kubernetes API over plain HTTP on a free port of this machine.
#[derive(Debug)]
pub struct Proxy {
    address: String,
    _child: Child,
}

impl Proxy {
    /// Starts the proxy, and waits until it listens.
    pub async fn start(lab: &Lab) -> Outcome<Proxy> {
        let mut command = lab.command("kubectl")?;
        command.args(["proxy", "--port=0"]).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.kill_on_drop(true).spawn().context("run kubectl proxy")?;
        let stdout = child.stdout.take().ok_or_else(|| Failure("kubectl has no output".into()))?;
        let line = tokio::time::timeout(START_LIMIT, BufReader::new(stdout).lines().next_line()).await;
        let line = line.context("see kubectl proxy start")?.context("read the output of kubectl proxy")?;
        let line = line.ok_or_else(|| Failure("kubectl proxy exited".into()))?;
        Ok(Proxy { address: line.rsplit(' ').next().unwrap_or_default().to_owned(), _child: child })
    }

    /// Returns the proxy's address, as `host:port`.
    pub fn address(&self) -> &str {
        &self.address
    }
}
