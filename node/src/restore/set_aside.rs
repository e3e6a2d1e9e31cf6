//! The `set-aside` command: moves a node's data into a subdirectory, so that the node joins a cluster as a
//! new member.
//!
//! The command is meant for the old members after a recovery: their data belongs to a cluster that no longer
//! exists. The directory gets an identity that can only join, so the node never bootstraps a second cluster,
//! regardless of its settings.

use super::RepairError;
use crate::data_dir::identity::{self, Identity};
use crate::data_dir::repair_work::{RECOVERY, unfinished_command};
use crate::data_dir::{DataDirLock, random_id, set_aside as removal};
use balsa_engine::stages::boot;
use balsa_log::{DiskDir, RealDisk};
use balsa_raft::NodeId;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Sets aside the data in the data directory `path`, and returns the subdirectory that holds it. Returns
/// `None` if there is no member's data. Without `confirmed`, changes nothing.
pub fn set_aside(path: &Path, confirmed: bool) -> Result<Option<PathBuf>, RepairError> {
    let _lock = DataDirLock::try_take(path)?;
    let dir = DiskDir { disk: Arc::new(RealDisk), path: path.to_owned() };
    if unfinished_command(&dir)? == Some("restore") {
        return Err(RepairError::Rejected(
            "a restore into this data directory has not finished: finish it with `balsa-node restore --yes`, or \
             empty the directory"
                .to_owned(),
        ));
    }

    let Some(own) = identity::load(&dir)? else {
        return match balsa_log::Log::exists(&boot::log_folder(&dir)) {
            Ok(false) => Ok(None),
            _ => Err(RepairError::Rejected(
                "this data directory holds a log but no identity.json: move it away by hand".to_owned(),
            )),
        };
    };
    if own.is_joining() {
        return Ok(None);
    }

    let kept = removal::kept_in(&dir, own.node)?;
    if !confirmed {
        return Ok(Some(kept.path));
    }

    // Mark the node's identity as removed before moving its data, so that the identity is never used again
    // even if `set-aside` is interrupted.
    let own = Identity { removed: true, ..own };
    identity::save(&dir, &own)?;
    if unfinished_command(&dir)?.is_some() {
        // Setting data aside also abandons an unfinished recovery. Move the recovery's record before the
        // data, so that the recovery cannot be resumed in a directory whose data is gone.
        dir.disk.create_dir_all(&kept.path)?;
        dir.disk.rename(&path.join(RECOVERY), &kept.path.join(RECOVERY))?;
        dir.disk.sync_dir(&kept.path)?;
        dir.disk.sync_dir(path)?;
    }

    removal::move_data(&dir, &own)?;
    // The new identity has no cluster ID, because the node may have to join a recovered cluster.
    identity::save(&dir, &Identity::without_bootstrap(None, NodeId(random_id()), None))?;
    Ok(Some(kept.path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_engine::status::ClusterId;

    #[test]
    fn keeps_the_data_and_leaves_a_joining_identity() {
        let home = tempfile::tempdir().unwrap();
        let folder = DiskDir { disk: Arc::new(RealDisk), path: home.path().into() };
        assert!(set_aside(home.path(), true).unwrap().is_none(), "there is nothing yet");
        let own = Identity::without_bootstrap(Some(ClusterId(7)), NodeId(0xa), Some(2));
        identity::save(&folder, &own).unwrap();
        for part in ["log", "state"] {
            std::fs::create_dir(home.path().join(part)).unwrap();
        }
        let kept = home.path().join("removed-000000000000000a");
        assert_eq!(set_aside(home.path(), false).unwrap(), Some(kept.clone()));
        assert_eq!(identity::load(&folder).unwrap(), Some(own.clone()), "nothing was done");

        assert_eq!(set_aside(home.path(), true).unwrap(), Some(kept.clone()));
        let next = identity::load(&folder).unwrap().unwrap();
        assert!(next.is_joining() && next.node != own.node && next.initial_members.is_empty(), "{next:?}");
        assert!(kept.join("log").is_dir() && kept.join("state").is_dir());
        let aside = DiskDir { path: kept, ..folder.clone() };
        assert_eq!(identity::load(&aside).unwrap(), Some(Identity { removed: true, ..own }));
        assert!(set_aside(home.path(), true).unwrap().is_none(), "nothing is left to set aside");

        std::fs::write(home.path().join("restoring.json"), "{}").unwrap();
        let why = set_aside(home.path(), true).unwrap_err().to_string();
        assert!(why.contains("restore --yes"), "a folder with an unfinished restore is not blank: {why}");
    }
}
