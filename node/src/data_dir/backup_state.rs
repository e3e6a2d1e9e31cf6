//! The file in which a node remembers the age of its scheduled backups.
//!
//! The destination's listing is authoritative. Without this file, however, a node that restarts while the
//! destination is unreadable would start counting from zero, and hide that backups are overdue.

use balsa_log::{DiskDir, durable_file};
use balsa_wire::backup_status::NewestBackup;
use serde::{Deserialize, Serialize};

const FILE: &str = "backup-state.json";

/// The state of one backup destination, as this node last saw it. Releases before 0.6.0 ignore it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub(crate) struct BackupState {
    /// The S3 URL or the directory.
    pub(crate) destination: String,
    /// The time at which this node first ran with this destination, as Unix time in milliseconds.
    pub(crate) configured_ms: u64,
    /// The newest verified backup in the last listing.
    pub(crate) newest: Option<NewestBackup>,
}

impl BackupState {
    /// Reads the file. Returns `None` if it is missing or damaged, or describes another destination.
    pub(crate) fn load(dir: &DiskDir, destination: &str) -> Option<BackupState> {
        let bytes = durable_file::read(dir, FILE).ok()??;
        let state: BackupState = serde_json::from_slice(&bytes).ok()?;
        (state.destination == destination).then_some(state)
    }

    /// Replaces the file durably.
    pub(crate) fn save(&self, dir: &DiskDir) -> std::io::Result<()> {
        durable_file::write(dir, FILE, &serde_json::to_vec(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_log::SimDisk;
    use std::sync::Arc;

    #[test]
    fn the_state_applies_only_to_its_own_destination() {
        let dir = DiskDir { disk: Arc::new(SimDisk::default()), path: "data".into() };
        assert_eq!(BackupState::load(&dir, "/old"), None);

        let state = BackupState { destination: "/old".into(), configured_ms: 7, newest: None };
        state.save(&dir).unwrap();
        assert_eq!(BackupState::load(&dir, "/old"), Some(state));
        assert_eq!(BackupState::load(&dir, "/new"), None);
    }
}
