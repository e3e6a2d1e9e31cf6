//! The failover test's crash round, which runs `balsa-node crash` in the leader's container.

use super::require;
use crate::context::{Context, failed};
use crate::objects::CONTAINER;
use crate::{Failure, Outcome};
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::api::AttachParams;
use std::time::{Duration, Instant};
use tokio::io::AsyncReadExt as _;

/// The exit code of a process that SIGKILL has ended.
const KILLED: i32 = 137;
const EXEC_TIMEOUT: Duration = Duration::from_secs(30);

/// A node that was killed, and has not restarted yet.
pub(super) struct Crash {
    slot: u32,
    /// The container's restart count before the crash.
    pub(super) restarts: i32,
    pub(super) at: Instant,
}

impl Crash {
    /// Kills the node in `slot` with SIGKILL.
    pub(super) async fn inject(context: &Context, slot: u32) -> Outcome<Crash> {
        let name = context.pod_name(slot);
        let restarts = container(context, slot).await?.restart_count;
        let action = format!("kill the node in {name}");

        let at = Instant::now();
        let exec = async {
            let params = AttachParams::default().container(CONTAINER).stdout(false);
            let mut process = context.pods().exec(&name, ["/balsa-node", "crash"], &params).await?;
            // The container ends with the node, so the command's exit code and a broken stream mean nothing.
            let mut output = String::new();
            if let Some(mut stderr) = process.stderr() {
                let _ = stderr.read_to_string(&mut output).await;
            }
            Ok::<_, kube::Error>(output)
        };

        let output =
            tokio::time::timeout(EXEC_TIMEOUT, exec).await.map_err(|error| failed(&action, &error))?;
        let output = output.map_err(|error| failed(&action, &format!("{error}; set failoverTest.crash")))?;
        if !output.trim().is_empty() {
            return Err(failed(&action, &output.trim()));
        }
        Ok(Crash { slot, restarts, at })
    }

    /// Checks that the killed node has a successor, and that it is ready.
    pub(super) async fn check_restarted(&self, context: &Context) -> Outcome<()> {
        self.check_container(container(context, self.slot).await?)
    }

    fn check_container(&self, container: ContainerStatus) -> Outcome<()> {
        require(container.restart_count > self.restarts, "its container has not restarted")?;
        // The exit code is lost if the kubelet's garbage collection runs while the new container starts.
        let exit = container.last_state.and_then(|state| state.terminated);
        require(exit.is_none_or(|exit| exit.exit_code == KILLED), "its node did not end with SIGKILL")?;
        require(container.ready, "the new container is not ready")
    }
}

async fn container(context: &Context, slot: u32) -> Outcome<ContainerStatus> {
    let name = context.pod_name(slot);
    let containers = context.get::<Pod>(&name).await?.and_then(|pod| pod.status?.container_statuses);
    let container = containers.into_iter().flatten().find(|container| container.name == CONTAINER);
    container.ok_or_else(|| Failure(format!("{name} has no running node")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_restart_counts_unless_kubernetes_reports_another_cause() {
        let check = |restarts: i32, exit_code: Option<i32>, ready: bool| {
            let last = exit_code.map_or(json!({}), |code| json!({"terminated": {"exitCode": code}}));
            let container = json!({"restartCount": restarts, "lastState": last, "ready": ready});
            let crash = Crash { slot: 0, restarts: 1, at: Instant::now() };
            crash.check_container(serde_json::from_value(container).unwrap()).map_err(|Failure(why)| why)
        };
        for exit_code in [Some(KILLED), None] {
            assert_eq!(check(1, exit_code, true).unwrap_err(), "its container has not restarted");
            assert_eq!(check(2, exit_code, false).unwrap_err(), "the new container is not ready");
            assert_eq!(check(2, exit_code, true), Ok(()));
        }
        assert_eq!(check(2, Some(0), true).unwrap_err(), "its node did not end with SIGKILL");
    }
}
