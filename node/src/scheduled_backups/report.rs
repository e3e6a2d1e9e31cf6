//! Publishing the state of scheduled backups to the status, the metrics and the log.

use crate::config::Config;
use crate::data_dir::backup_state::BackupState;
use crate::recent::now_ms;
use crate::service::{BackupReport, Service};
use balsa_backup::{Backup, Error, ErrorKind, Location};
use balsa_log::DiskDir;
use balsa_wire::backup_status::{BackupStatus, NewestBackup};
use std::sync::Arc;

/// The state of scheduled backups. Every change is published at once.
pub(super) struct Reporter {
    service: Arc<Service>,
    status: BackupStatus,
    /// The time from which the age counts while there is no backup, as Unix time in milliseconds.
    configured_ms: u64,
    dir: DiskDir,
    /// The state that is on disk, if any.
    saved: Option<BackupState>,
    /// The reason why the destination cannot be listed or must not be used.
    destination_error: Option<Error>,
    /// The start time and the error of this node's last attempt, until there is a newer backup.
    failed_attempt: Option<(u64, Error)>,
}

impl Reporter {
    pub(super) fn new(config: &Config, location: &Location, dir: DiskDir, service: Arc<Service>) -> Reporter {
        let mut status = BackupStatus::default();
        status.destination = location.to_string();
        status.interval_ms = config.backup_interval_ms;
        status.encrypted = config.backup_key.is_some();

        let saved = BackupState::load(&dir, &status.destination);
        status.newest = saved.as_ref().and_then(|saved| saved.newest.clone());

        let mut reporter = Reporter {
            service,
            status,
            configured_ms: saved.as_ref().map_or_else(now_ms, |saved| saved.configured_ms),
            dir,
            saved,
            destination_error: None,
            failed_attempt: None,
        };
        reporter.publish();
        reporter
    }

    /// Records the newest backup and the notes from a listing.
    pub(super) fn set_contents(&mut self, backup: Option<Backup>, notes: Vec<String>) {
        self.status.notes = notes;
        self.failed_attempt
            .take_if(|(time_ms, _)| backup.is_some_and(|backup| backup.name.time_ms > *time_ms));
        self.status.newest = backup.map(|backup| {
            let mut newest = NewestBackup::default();
            newest.name = backup.name.to_string();
            newest.time_ms = backup.name.time_ms;
            newest.revision = backup.name.revision;
            newest.bytes = backup.bytes;
            newest
        });
        self.publish();
    }

    pub(super) fn set_destination_error(&mut self, error: Option<Error>) {
        self.destination_error = error;
        self.publish();
    }

    /// Records the outcome of the attempt that this node started at `time_ms`.
    pub(super) fn set_attempt(&mut self, time_ms: u64, outcome: Result<(), Error>) {
        self.failed_attempt = outcome.err().map(|error| (time_ms, error));
        self.publish();
    }

    fn error(&self) -> Option<&Error> {
        self.destination_error.as_ref().or(self.failed_attempt.as_ref().map(|(_, error)| error))
    }

    fn publish(&mut self) {
        let message = self.error().map(ToString::to_string);
        if let Some(error) = message.as_ref().filter(|_| message != self.status.error) {
            tracing::warn!(error, "scheduled backups have a problem");
        }
        self.status.error = message;

        self.save();
        self.update_metrics();

        let report = BackupReport { status: self.status.clone(), configured_ms: self.configured_ms };
        self.service.scheduled_backups.store(Some(Arc::new(report)));
    }

    /// Writes the state to disk if it has changed. After a failure, the next poll tries again.
    fn save(&mut self) {
        let state = BackupState {
            destination: self.status.destination.clone(),
            configured_ms: self.configured_ms,
            newest: self.status.newest.clone(),
        };
        if self.saved.as_ref() == Some(&state) {
            return;
        }

        match state.save(&self.dir) {
            Ok(()) => self.saved = Some(state),
            Err(error) => tracing::debug!(%error, "cannot record the state of scheduled backups"),
        }
    }

    fn update_metrics(&self) {
        let metrics = &self.service.metrics;
        let newest = self.status.newest.as_ref();
        let gauge = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
        metrics.backup_interval_seconds.set(gauge(self.status.interval_ms.div_ceil(1_000)));
        metrics.backup_newest_seconds.set(gauge(newest.map_or(0, |newest| newest.time_ms / 1_000)));
        metrics.backup_newest_bytes.set(gauge(newest.map_or(0, |newest| newest.bytes)));
        for (kind, gauge) in ErrorKind::ALL.into_iter().zip(&metrics.backup_errors) {
            gauge.set(i64::from(self.error().is_some_and(|error| error.kind() == kind)));
        }
    }
}
