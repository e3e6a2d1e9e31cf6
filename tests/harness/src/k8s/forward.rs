//! A running `kubectl port-forward`.

use super::Namespace;
use crate::failure::{Context, Failure, Outcome};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Child;

/// How long kubectl may take to start forwarding.
const START_LIMIT: Duration = Duration::from_secs(15);

/// A `kubectl port-forward` from a free port on this machine to a port in the Kubernetes cluster, such as a
/// Pod's.
#[derive(Debug)]
pub struct Forward {
    port: u16,
    _child: Child,
}

impl Forward {
    /// Starts forwarding a free local port to the given port of `target`, such as `pod/balsa-0`.
    pub async fn open(namespace: &Namespace, target: &str, port: u16) -> Outcome<Forward> {
        let mut command = namespace.lab().command("kubectl")?;
        command.args(["--namespace", namespace.name(), "port-forward", target, &format!(":{port}")]);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).kill_on_drop(true);
        let mut child = command.spawn().context("run kubectl port-forward")?;
        let stdout = child.stdout.take().ok_or_else(|| Failure("kubectl has no output".into()))?;
        let mut lines = BufReader::new(stdout).lines();
        let line = tokio::time::timeout(START_LIMIT, lines.next_line()).await;
        let line = line.context(format!("forward to {target} within {START_LIMIT:?}"))?;
        let line = line.context("read the output of kubectl port-forward")?.unwrap_or_default();
        let port = line.strip_prefix("Forwarding from 127.0.0.1:").and_then(|rest| rest.split(' ').next());
        let port = port.and_then(|port| port.parse().ok());
        let port = port
            .ok_or_else(|| Failure(format!("unexpected output of kubectl port-forward {target}: {line}")))?;
        // Drain kubectl's output, which has a line for each connection, so that the pipe never fills up.
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Ok(Forward { port, _child: child })
    }

    /// Returns the local port of the port-forward, on 127.0.0.1.
    pub fn port(&self) -> u16 {
        self.port
    }
}
