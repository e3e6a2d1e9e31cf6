//! Handles this node's removal from the cluster, and its divergence from the other members.

use super::ServeError;
use crate::config::Config;
use crate::data_dir::identity::{self, IdentityError};
use crate::data_dir::set_aside;
use crate::kubernetes;
use crate::membership::{self, MembershipSettings};
use balsa_engine::status::Status;
use balsa_log::DiskDir;
use balsa_shell::threads::Departure;
use std::time::Duration;
use tokio::sync::mpsc;

/// The interval at which a diverged node tries to reserve the directory for its data.
const RESERVE_INTERVAL: Duration = Duration::from_secs(1);

/// Waits for this node's removal, and records it in the identity file immediately. Resolves if the node
/// should then rejoin as a new member: because it was removed while offline, has diverged, or still has a Pod
/// in the StatefulSet.
pub(super) async fn returned(
    config: &Config,
    dir: &DiskDir,
    settings: &MembershipSettings,
    departures: &mut mpsc::UnboundedReceiver<(Departure, Status)>,
) -> Result<(), ServeError> {
    let Some((departure, status)) = departures.recv().await else {
        return std::future::pending().await; // the engine has stopped, and reports its error through `Fatal`
    };

    if departure == Departure::Diverged {
        reserve_directory(config, dir).await;
    }
    record_removal(dir, &status).map_err(|error| ServeError::Member(error.to_string()))?;
    if departure != Departure::Removed {
        return Ok(());
    }

    // The removal was intentional, so the node stays out unless one of these shows otherwise.
    let wanted_again = async {
        match &settings.kubernetes {
            Some(api) => kubernetes::wanted_again(api, status.slot).await,
            None => std::future::pending().await,
        }
    };
    tokio::select! {
        () = wanted_again => {}
        // The node was cut off while a majority went back in time and removed it.
        () = membership::wait_until_contradicted(dir, settings) => {}
    }
    Ok(())
}

/// Waits until the diverged data has a directory. That may need an operator, who must first free space, or
/// delete earlier diverged data.
async fn reserve_directory(config: &Config, dir: &DiskDir) {
    // A new log has an active, a prepared and a spare segment.
    let needed_bytes = 3 * config.log_segment_bytes;
    let mut is_logged = false;
    while let Err(error) = set_aside::reserve_for_diverged(dir, needed_bytes) {
        if !std::mem::replace(&mut is_logged, true) {
            tracing::error!(%error, "cannot set the diverged data aside yet");
        }
        tokio::time::sleep(RESERVE_INTERVAL).await;
    }
}

fn record_removal(dir: &DiskDir, status: &Status) -> Result<(), IdentityError> {
    let Some(mut own) = identity::load(dir)? else { return Ok(()) };
    own.removed = true;

    // A node that has received no log yet keeps the members that it learned when it joined.
    if !status.members.is_empty() {
        let others = status.members.iter().filter(|member| Some(member.id) != status.node);
        own.members = others.map(|member| (member.slot, member.peer_address.clone())).collect();
    }
    identity::save(dir, &own)
}
