//! Publishing the state of scheduled backups to the status, the metrics and the log.

use super::NodeContext;
use crate::config::Config;
use crate::data_dir::backup_state::BackupState;
use balsa_backup::{Backup, Error, ErrorKind, Location};
use balsa_engine::Event;
use balsa_engine::status::BackupTimes;
use balsa_log::DiskDir;
use balsa_service::{BackupReport, Service};
use balsa_shell::recent::now_ms;
use balsa_shell::threads::Arrival;
use balsa_wire::backup_status::{BackupStatus, NewestBackup};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The state of scheduled backups. Every change is published at once.
pub(super) struct Reporter {
    service: Arc<Service>,
    status: BackupStatus,
    /// The engine's queue, through which the other members learn the age of the backups.
    inputs: mpsc::Sender<Arrival>,
    dir: DiskDir,
    /// The part of the state that survives a restart.
    state: BackupState,
    is_saved: bool,
    /// The reason why the destination cannot be listed or must not be used.
    destination_error: Option<Error>,
    /// The start time and the error of this node's last attempt, until there is a newer backup.
    failed_attempt: Option<(u64, Error)>,
}

impl Reporter {
    pub(super) fn new(config: &Config, location: &Location, node: NodeContext) -> Reporter {
        let NodeContext { cluster, dir, service, inputs } = node;
        let state = BackupState::load(&dir, cluster, &location.to_string(), now_ms());

        let mut status = BackupStatus::default();
        status.destination = location.to_string();
        status.interval_ms = config.backup_interval_ms;
        status.encrypted = config.backup_key.is_some();
        status.newest = state.newest.clone();

        let mut reporter = Reporter {
            service,
            status,
            inputs,
            dir,
            state,
            is_saved: false,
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
        self.tell_peers();
        self.update_metrics();

        let report = BackupReport { status: self.status.clone(), configured_ms: self.state.configured_ms };
        self.service.set_backup_report(report);
    }

    /// Writes the state to disk if it has changed. After a failure, the next poll tries again.
    fn save(&mut self) {
        if self.is_saved && self.state.newest == self.status.newest {
            return;
        }

        self.state.newest = self.status.newest.clone();
        let saved = self.state.save(&self.dir);
        self.is_saved = saved.is_ok();
        if let Err(error) = saved {
            tracing::debug!(%error, "cannot record the state of scheduled backups");
        }
    }

    /// Passes the age of the backups to the engine. If its queue is full, the next poll tries again.
    fn tell_peers(&self) {
        let times = BackupTimes {
            configured_ms: self.state.configured_ms,
            newest_ms: self.state.newest.as_ref().map(|newest| newest.time_ms),
        };
        let _ = self.inputs.try_send(Arrival::Event(Event::Backups(times)));
    }

    fn update_metrics(&self) {
        let metrics = self.service.metrics();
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
