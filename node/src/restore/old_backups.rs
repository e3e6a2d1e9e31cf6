//! The guard against bootstrapping an empty cluster beside the scheduled backups of a lost one.

use crate::config::Config;
use crate::membership::{InitialRestore, RestoreIntent, RestoredState, WaitReason};
use balsa_backup::{Destination, Location};
use std::sync::Arc;

/// Restores nothing, but holds up a bootstrap while the `backup_to` destination has backups.
#[derive(Debug)]
pub(crate) struct OldBackups {
    location: Location,
    is_on_kubernetes: bool,
}

impl OldBackups {
    /// Returns the guard for a node that takes scheduled backups, unless it may start empty.
    pub(crate) fn from_config(config: &Config) -> Option<Arc<dyn InitialRestore>> {
        let location = config.backup_to.clone().filter(|_| !config.restore_allow_empty)?;
        Some(Arc::new(OldBackups { location, is_on_kubernetes: config.kubernetes_stateful_set.is_some() }))
    }

    /// Returns whether the destination has a backup. One that cannot be listed holds up no new cluster, whose
    /// status then reports that its backups fail.
    fn exist(&self) -> bool {
        let catalog = Destination::open(&self.location).and_then(|destination| destination.catalog());
        catalog.is_ok_and(|catalog| !catalog.backups.is_empty())
    }
}

impl InitialRestore for OldBackups {
    fn goal(&self) -> String {
        "a decision on old backups".to_owned()
    }

    fn intent(&self) -> RestoreIntent {
        // Each machine may have its own directory, whose backups the lowest slot does not see.
        RestoreIntent {
            source: None,
            expects_data: matches!(self.location, Location::Local(_)) && self.exist(),
        }
    }

    fn restore(&self, _: &WaitReason) -> Result<Option<RestoredState>, String> {
        if !self.exist() {
            return Ok(None);
        }

        let (to_restore, to_start_empty) = if self.is_on_kubernetes {
            ("restore.from", "set backup.to to another destination")
        } else {
            ("restore_from", "set restore_allow_empty to true")
        };
        Err(format!(
            "{} has the backups of an earlier cluster; to restore the newest, set {to_restore} to that destination, or to start an \
             empty cluster, {to_start_empty}",
            self.location
        ))
    }
}
