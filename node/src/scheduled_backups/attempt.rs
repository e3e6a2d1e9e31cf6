//! One scheduled backup: claim, upload, verification and retention.

use crate::restore::download_into;
use balsa_backup::{
    Capacity, Catalog, ClaimName, Destination, Download, Error, ErrorKind, Keys, NewBackup, Retention,
    Schedule,
};
use balsa_service::{BackupStream, IncompleteBackup, Service};
use balsa_store::SnapshotSink;
use balsa_wire::backup::Header;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, TryRecvError};
use std::time::Instant;
use tokio::sync::oneshot;

/// An attempt to take one backup.
pub(super) struct Attempt<'a> {
    pub(super) service: &'a Arc<Service>,
    pub(super) runtime: &'a tokio::runtime::Handle,
    /// A channel that disconnects when the node stops.
    pub(super) stop: &'a Receiver<Infallible>,
    pub(super) destination: &'a mut Destination,
    pub(super) retention: Retention,
    pub(super) schedule: &'a Schedule,
    pub(super) keys: Option<&'a Keys>,
    pub(super) capacity: Capacity,
    /// The start of the attempt, as Unix time in milliseconds.
    pub(super) time_ms: u64,
}

impl Attempt<'_> {
    /// Takes a backup, and then deletes those that have expired. `catalog` is the destination's current
    /// listing.
    pub(super) fn run(self, catalog: &Catalog, is_active: impl Fn(u64) -> bool) -> Result<(), Error> {
        let started = Instant::now();
        // Unfinished uploads may take the space that this one needs. If this fails, it is tried again below,
        // and reported then.
        let _ = self.discard_abandoned(catalog);

        let (header, mut stream) = self.begin_snapshot()?;
        // The claim needs the snapshot's revision, and another node may have had its turn while the store was
        // flushed.
        if self.schedule.due_ms(&self.destination.catalog()?, self.time_ms, is_active) > self.time_ms {
            return Ok(());
        }

        let parts = std::iter::from_fn(move || stream.blocking_next()).map(|part| match (part, self.stop.try_recv()) {
            (_, Err(TryRecvError::Disconnected)) => Err(stopping()),
            (Ok(bytes), _) => Ok(bytes),
            (Err(error @ IncompleteBackup::Cancelled), _) => Err(Error::new(ErrorKind::Node, error.to_string())),
            (Err(IncompleteBackup::Failed), _) => Err(Error::new(
                ErrorKind::Node,
                "the backup was cancelled, because the destination is too slow or the store cannot be read; see the node's log",
            )),
        });
        let claim =
            ClaimName { time_ms: self.time_ms, cluster: self.schedule.cluster, node: self.schedule.node };
        let new = NewBackup { claim, revision: header.revision, keys: self.keys, capacity: &self.capacity };
        let name = self.destination.write(&new, parts, |download| verify(download, &header))?;

        let backup = self.destination.location().join(&name.to_string()).to_string();
        tracing::info!(
            backup,
            keys = header.keys,
            took_ms = started.elapsed().as_millis() as u64,
            "stored and verified a backup"
        );

        // Old backups are deleted only once the new one has been verified.
        let log = |name| tracing::info!(%name, "deleted an expired backup");
        let pruned = self.destination.prune(name, self.retention, self.keys, log);
        pruned.and(self.discard_abandoned(&self.destination.catalog()?))
    }

    fn begin_snapshot(&self) -> Result<(Header, BackupStream), Error> {
        let service = Arc::clone(self.service);
        let (sender, receiver) = oneshot::channel();
        // Unlike `block_on`, a spawned task is safe while the runtime shuts down.
        self.runtime.spawn(async move { drop(sender.send(service.start_scheduled_backup().await)) });
        let started = receiver.blocking_recv().map_err(|_| stopping())?;
        started
            .map_err(|error| Error::new(ErrorKind::Node, format!("the node cannot start a backup: {error}")))
    }

    /// Discards the abandoned claims that are older than this attempt.
    fn discard_abandoned(&self, catalog: &Catalog) -> Result<(), Error> {
        let status = self.service.status();
        let is_member = |node| status.members.iter().any(|member| member.id.0 == node);
        let mut claims = self.schedule.abandoned(catalog, self.time_ms, is_member);
        claims.retain(|claim| claim.time_ms < self.time_ms);
        self.destination.discard(catalog, &claims)
    }
}

/// Checks a backup as a restore would.
fn verify(download: &mut Download, expected: &Header) -> Result<(), Error> {
    let why = match download_into(download, &mut SnapshotSink::checking()) {
        Ok(verified) if verified.header == *expected => return Ok(()),
        Ok(_) => "it is not the backup that was written".to_owned(),
        Err(error) => error.to_string(),
    };
    let damaged =
        || Error::new(ErrorKind::Damaged, format!("{} failed verification: {why}", download.location()));
    Err(download.failure().cloned().unwrap_or_else(damaged))
}

fn stopping() -> Error {
    Error::new(ErrorKind::Node, "the node is stopping")
}
