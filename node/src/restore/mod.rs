//! Restores and exports of backups, and the other offline commands on a data directory: `recover`, which
//! restores a cluster from one member's data, `set-aside` and `clear-aside`.
//!
//! An operator or the kubectl plugin runs these commands, because they rest on facts that no node can know,
//! such as that the quorum is lost permanently. Each command is a dry run unless it is confirmed with
//! `--yes`. Each can be interrupted at any point and run again.
//!
//! The exception is `at_bootstrap`, the restore that a node runs by itself if `restore_from` is set.

mod at_bootstrap;
mod authentication;
mod backup_file;
mod clear_aside;
mod clock;
mod download;
mod etcd_access;
mod etcd_file;
mod export;
mod from_backup;
mod incoming;
mod kept_history;
mod old_backups;
mod past;
mod progress;
mod recover;
mod set_aside;
mod successor;

pub(crate) use at_bootstrap::BootstrapRestore;
pub(crate) use backup_file::download_into;
pub use clear_aside::clear_aside;
pub use download::{restore, restore_from};
pub use etcd_file::EtcdReport;
pub use export::export;
pub use from_backup::{Restoration, RestoreOptions, Tokens, announce_restore};
pub(crate) use old_backups::OldBackups;
pub use past::RewindReport;
pub use recover::{Recovery, recover};
pub use set_aside::set_aside;

use crate::data_dir::LockError;
use crate::data_dir::identity::IdentityError;
use balsa_engine::stages::boot::BootError;
use balsa_log::LogError;
use balsa_shell::recent::now_ms;
use balsa_store::{ApplyError, HistoryError, StoreError};
use balsa_wire::backup::BackupError;

/// An error from a repair command.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    /// The data directory cannot be locked, usually because its node is running.
    #[error("{0}{todo}", todo = if matches!(.0, LockError::Held) { ": stop the node first" } else { "" })]
    Lock(#[from] LockError),
    /// The identity file cannot be loaded or saved.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log or the store cannot be opened.
    #[error(transparent)]
    Boot(#[from] BootError),
    /// The log cannot be written.
    #[error("the log cannot be written: {0}")]
    LogWrite(#[from] LogError),
    /// A store operation failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A backup's history cannot be read.
    #[error(transparent)]
    History(#[from] HistoryError),
    /// A backup's history does not include the requested moment.
    #[error("the backup does not cover {0}")]
    NotCovered(String),
    /// A log entry cannot be applied to the store.
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// A disk operation failed.
    #[error("the data directory cannot be read or written: {0}")]
    Io(#[from] std::io::Error),
    /// The file is not a backup, or is corrupt.
    #[error(transparent)]
    Backup(#[from] BackupError),
    /// A backup cannot be taken from its destination.
    #[error(transparent)]
    Destination(#[from] balsa_backup::Error),
    /// The etcd snapshot is corrupt or cannot be imported.
    #[error(transparent)]
    EtcdSnapshot(#[from] balsa_etcd_snapshot::Error),
    /// The backup's contents cannot be installed.
    #[error("the backup cannot be installed: {0}")]
    Contents(StoreError),
    /// The backup file cannot be read.
    #[error("{path} cannot be read: {error}")]
    BackupFile {
        /// The path of the backup file.
        path: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// The data directory is known to hold no member's data to recover.
    #[error("{0}: there is nothing to recover")]
    Nothing(String),
    /// An earlier recovery of this data directory was interrupted. Only a dry run returns this error.
    #[error("a recovery of this data directory has not finished: add --yes to finish it")]
    Begun(Box<Recovery>),
    /// An earlier restore of a backup into this data directory was interrupted.
    #[error("a restore into this data directory has not finished: there is nothing to recover")]
    Restoring,
    /// The repair is not allowed or not possible, for the given reason.
    #[error("{0}")]
    Rejected(String),
}
