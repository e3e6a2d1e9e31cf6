//! Use of the Kubernetes bootstrap marker, a ConfigMap that records that a cluster was already bootstrapped.
//!
//! A node with an empty volume cannot tell whether the other members' volumes are lost or only slow to
//! attach. The marker outlives the volumes, and keeps such a node from bootstrapping a second cluster.

use super::WaitReason;
use crate::kubernetes::Api;
use crate::kubernetes::api::{MarkContents, PatchOutcome};
use balsa_engine::status::ClusterId;
use std::time::Duration;

/// Delay before retrying a failed request to the Kubernetes API server.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A client for the bootstrap marker. It retries until the Kubernetes API server responds, and reports the
/// reason for any wait.
pub(super) struct BootstrapMark<'a> {
    pub(super) api: &'a Api,
    pub(super) waiting: &'a WaitReason,
}

impl BootstrapMark<'_> {
    /// If the bootstrap marker names a cluster other than `own`, returns a description of what the node must
    /// wait for instead of bootstrapping.
    pub(super) async fn names_another(&self, own: Option<ClusterId>) -> Option<String> {
        let mark = self.read().await;
        self.describe_other_cluster(&mark, own)
    }

    /// Writes `cluster` to the bootstrap marker. Call this after all initial members have agreed and before
    /// any creates its log. If the marker already names another cluster, returns a description of what the
    /// node must wait for.
    pub(super) async fn write(&self, cluster: ClusterId) -> Option<String> {
        loop {
            let mark = self.read().await;
            if mark.cluster.is_some() {
                // If the bootstrap marker already names this cluster, an earlier write of the marker
                // succeeded but its response was lost.
                return self.describe_other_cluster(&mark, Some(cluster));
            }

            match self.api.write_mark(&mark, cluster).await {
                Ok(PatchOutcome::Done) => return None,
                Ok(PatchOutcome::Conflict) => {}
                Err(why) => {
                    self.waiting.wait_for(format!("the API server to store the bootstrap marker ({why})"));
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    fn describe_other_cluster(&self, mark: &MarkContents, own: Option<ClusterId>) -> Option<String> {
        let cluster = mark.cluster.filter(|cluster| own != Some(*cluster))?;
        Some(format!(
            "a member of cluster {cluster}, which was bootstrapped here (ConfigMap {}). This node has no data, \
             and does not bootstrap a second cluster. If all members are lost, recover or restore",
            self.api.mark_name()
        ))
    }

    async fn read(&self) -> MarkContents {
        loop {
            match self.api.mark().await {
                Ok(mark) => return mark,
                Err(why) => {
                    self.waiting.wait_for(format!(
                        "the API server to report whether a cluster was already bootstrapped here ({why})"
                    ));
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }
}
