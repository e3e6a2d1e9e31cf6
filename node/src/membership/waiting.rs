//! Progress reporting for a node that is not a cluster member yet.

use tokio::sync::watch;

/// A human-readable description of what a starting node is waiting for, shown in its log and status.
#[derive(Clone, Debug, Default)]
pub struct WaitReason(watch::Sender<Option<String>>);

impl WaitReason {
    /// Subscribes to changes of what the node is waiting for. The value is `None` until the first wait
    /// begins.
    pub fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }

    /// Sets the description of what the node is waiting for, and logs it if it has changed.
    pub(crate) fn wait_for(&self, reason: String) {
        self.0.send_if_modified(|current| {
            let changed = current.as_ref() != Some(&reason);
            if changed {
                tracing::info!("waiting for {reason}");
                *current = Some(reason);
            }
            changed
        });
    }
}
