//! Restore at bootstrap (`restore_from`), which fills the store of the node that bootstraps a new cluster.
//!
//! The backup streams directly into the store. Unlike the `restore` command, this restore is never resumed:
//! an interrupted one is deleted, and the next attempt starts again with the newest backup.

use super::backup_file::download_into;
use super::from_backup::{FIRST_TERM, revision_jump};
use super::{RepairError, authentication, clock};
use crate::config::Config;
use crate::data_dir::repair_work;
use crate::membership::{InitialRestore, RestoreIntent, RestoredState, WaitReason};
use balsa_backup::{Download, ErrorKind, Keys, Location, ReadOptions, Source};
use balsa_log::{DiskDir, RealDisk};
use balsa_raft::Index;
use balsa_store::{DiskRows, Store, StoreError};
use std::sync::Arc;

/// The name by which `log_filter` selects this module's lines.
const LOG_TARGET: &str = "balsa_node::repair::at_bootstrap";

/// Restores the newest undamaged backup from the `restore_from` setting.
#[derive(Debug)]
pub(crate) struct BootstrapRestore {
    config: Config,
    location: Location,
    has_cluster_key: bool,
}

impl BootstrapRestore {
    /// Returns the restore that `config` asks for, if any.
    pub(crate) fn from_config(config: &Config, has_cluster_key: bool) -> Option<Arc<dyn InitialRestore>> {
        let location = config.restore_from.clone()?;
        Some(Arc::new(BootstrapRestore { config: config.clone(), location, has_cluster_key }))
    }

    fn dir(&self) -> DiskDir {
        DiskDir { disk: Arc::new(RealDisk), path: self.config.data.clone() }
    }

    fn restore_newest(&self, waiting: &WaitReason) -> Result<RestoredState, RepairError> {
        let keys = self.config.backup_key.as_deref().map(Keys::read).transpose()?;
        Source::open(&self.location)?.read_newest_good(
            ReadOptions {
                keys: keys.as_ref(),
                require_encryption: keys.is_some(),
                at_ms: None,
                cluster: self.config.restore_cluster.map(|cluster| cluster.0),
                is_unattended: true,
                covering: None,
            },
            |error| tracing::warn!(target: LOG_TARGET, %error, "trying an older backup; the writes after it are lost"),
            |download| {
                waiting.wait_for(format!("the restore of {} to finish", download.location()));
                self.install(download)
            },
        )
    }

    fn install(&self, download: &mut Download) -> Result<RestoredState, RepairError> {
        let mut store = self.create_store()?;
        let mut sink = store.begin_install()?;
        let verified = download_into(download, &mut sink)?;
        let header = &verified.header;
        let needed = header.feature_level;
        let accepted = self.config.feature_level;
        if needed > accepted {
            return Err(RepairError::Rejected(format!(
                "the backup needs feature_level {needed}, but it is set to {accepted}"
            )));
        }

        store.install_snapshot(sink.stage()?)?;
        self.secure(&mut store)?;

        // The new cluster starts above every revision and index that the old one can have used.
        let to = revision_jump(header)?;
        let taken_ms = download.origin.as_ref().map(|origin| origin.time_ms);
        if let Some(warning) = clock::warning(&verified.position, taken_ms) {
            tracing::warn!(target: LOG_TARGET, "{warning}");
        }
        super::kept_history::log_warning(&store);
        store.jump_to(to)?;

        let backup = download.location().to_string();
        tracing::info!(target: LOG_TARGET, backup, keys = header.keys, revision = header.revision, "restored a backup");
        Ok(RestoredState {
            index: Index(to.applied_index),
            term: FIRST_TERM,
            ancestry: verified.child(download.origin.take()),
        })
    }

    /// Creates an empty store, in place of any that an earlier attempt has left.
    fn create_store(&self) -> Result<Store, RepairError> {
        let dir = self.dir();
        repair_work::end_initial_restore(&dir)?;
        let state = dir.path.join("state");
        if state.try_exists()? {
            return Err(RepairError::Rejected(format!(
                "{} holds data, which a restore never replaces",
                state.display()
            )));
        }

        repair_work::begin_initial_restore(&dir)?;
        let rows = DiskRows::open(&state).map_err(StoreError::from)?;
        Ok(Store::open(Arc::new(rows), self.config.store())?)
    }

    /// Enables authentication if the settings call for it and the backup has none. If the settings declare
    /// the anonymous role, the backup's own is deleted, because the leader applies a declared role only once
    /// it is running.
    fn secure(&self, store: &mut Store) -> Result<(), RepairError> {
        let is_enabled = authentication::is_enabled(store);
        if is_enabled && !self.has_cluster_key {
            let why =
                "the backup requires authentication, so every node needs a cluster key; set cluster_key";
            return Err(RepairError::Rejected(why.into()));
        }

        let must_enable =
            self.config.declares_anonymous() || (self.config.bootstraps_with_authentication() && !is_enabled);
        if self.has_cluster_key && must_enable {
            authentication::enable(store)?;
        }
        Ok(())
    }
}

impl InitialRestore for BootstrapRestore {
    fn goal(&self) -> String {
        format!("a backup to restore from {}", self.location)
    }

    fn intent(&self) -> RestoreIntent {
        let from = self.location.to_string().trim_start_matches("./").trim_end_matches('/').to_owned();
        let cluster =
            self.config.restore_cluster.map(|cluster| format!("cluster {cluster} ")).unwrap_or_default();
        // Each machine may have its own directory, whose backups the lowest slot does not see.
        let has_own_backups = matches!(self.location, Location::Local(_))
            && !Source::open(&self.location).is_ok_and(|source| source.is_empty());
        RestoreIntent {
            source: Some(format!("{cluster}from {from}")),
            expects_data: !self.config.restore_allow_empty || has_own_backups,
        }
    }

    fn restore(&self, waiting: &WaitReason) -> Result<Option<RestoredState>, String> {
        let restored = self.restore_newest(waiting);
        if restored.is_err() {
            // An empty cluster must not find the store of a failed attempt.
            repair_work::end_initial_restore(&self.dir())
                .map_err(|error| RepairError::from(error).to_string())?;
        }

        match restored {
            Ok(restored) => Ok(Some(restored)),
            Err(RepairError::Destination(error)) if error.kind() == ErrorKind::Empty => {
                if !self.config.restore_allow_empty {
                    let setting = if self.config.kubernetes_stateful_set.is_some() {
                        "restore.allowEmpty"
                    } else {
                        "restore_allow_empty"
                    };
                    return Err(format!("{error}; to start an empty cluster instead, set {setting} to true"));
                }
                tracing::warn!(target: LOG_TARGET, "starting an empty cluster, because {error}");
                Ok(None)
            }
            Err(error) => Err(error.to_string()),
        }
    }
}
