//! Handles this node's removal from the cluster.

use super::ServeError;
use crate::data_dir::identity::{self, Identity, IdentityError};
use crate::kubernetes;
use crate::shell::Handle;
use balsa_engine::status::Status;
use balsa_log::DiskDir;
use tokio::sync::mpsc;

/// Waits for this node's removal, and records it in the identity file immediately. Resolves if the node should then
/// rejoin as a new member: because it was removed while offline, or because the StatefulSet still includes its Pod.
pub(super) async fn returned(
    folder: &DiskDir,
    told: &mut mpsc::UnboundedReceiver<bool>,
    handle: &Handle,
    kubernetes_api: Option<&kubernetes::Api>,
) -> Result<(), ServeError> {
    while let Some(returned) = told.recv().await {
        let status = handle.status();
        record_removal(folder, &status).map_err(|error| ServeError::Member(error.to_string()))?;
        if returned {
            return Ok(());
        }
        if let Some(api) = kubernetes_api {
            kubernetes::wanted_again(api, status.slot).await;
            return Ok(());
        }
    }
    std::future::pending().await // the engine has stopped, and reports its error through `Fatal`
}

fn record_removal(folder: &DiskDir, status: &Status) -> Result<(), IdentityError> {
    let others = status.members.iter().filter(|member| Some(member.id) != status.node);
    let members = others.map(|member| (member.slot, member.peer_address.clone())).collect();
    match identity::load(folder)? {
        Some(recorded) => identity::save(folder, &Identity { removed: true, members, ..recorded }),
        None => Ok(()),
    }
}
