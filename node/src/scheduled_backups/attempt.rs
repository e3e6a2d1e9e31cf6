//! One scheduled backup: claim, upload, verification and retention.

use crate::repair::download_into;
use crate::service::{BackupStream, Service};
use balsa_backup::{BackupName, Capacity, Catalog, ClaimName, Destination, Error, ErrorKind, Keys, Schedule};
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
    pub(super) destination: &'a Destination,
    pub(super) schedule: &'a Schedule,
    pub(super) keys: Option<&'a Keys>,
    pub(super) capacity: Capacity,
    /// The start of the attempt, as Unix time in milliseconds.
    pub(super) time_ms: u64,
}

impl Attempt<'_> {
    /// Takes a backup, and then deletes those that have expired. `catalog` is the destination's current listing.
    pub(super) fn run(&self, catalog: &Catalog) -> Result<(), Error> {
        let started = Instant::now();
        let (cluster, node) = (self.schedule.lineage.cluster, self.schedule.node);
        let mut claim = self.destination.claim(ClaimName { time_ms: self.time_ms, cluster, node })?;
        // Unfinished uploads may take the space that this one needs. A complete backup stays until there is a newer one.
        for abandoned in self.abandoned(catalog) {
            if !catalog.has_backup_for(&abandoned) {
                // If this fails, it is tried again below, and reported then.
                let _ = self.destination.discard(abandoned);
            }
        }
        let (header, mut stream) = self.begin_snapshot()?;
        let parts = std::iter::from_fn(move || stream.blocking_next()).map(|part| match (part, self.stop.try_recv()) {
            (_, Err(TryRecvError::Disconnected)) => Err(stopping()),
            (Ok(bytes), _) => Ok(bytes),
            (Err(_), _) => Err(Error::new(
                ErrorKind::Node,
                "the backup was cancelled, because the destination is too slow or the store cannot be read; see the node's log",
            )),
        });
        let name = claim.upload(header.revision, parts, self.keys, &self.capacity)?;
        self.verify(name, &header)?;
        claim.confirm()?;
        let backup = self.destination.location().join(&name.to_string()).to_string();
        tracing::info!(
            backup,
            keys = header.keys,
            took_ms = started.elapsed().as_millis() as u64,
            "stored and verified a backup"
        );
        self.prune()
    }

    fn begin_snapshot(&self) -> Result<(Header, BackupStream), Error> {
        let (service, (sender, receiver)) = (Arc::clone(self.service), oneshot::channel());
        // Unlike `block_on`, a spawned task is safe while the runtime shuts down.
        self.runtime.spawn(async move { drop(sender.send(service.start_scheduled_backup().await)) });
        let started = receiver.blocking_recv().map_err(|_| stopping())?;
        started
            .map_err(|error| Error::new(ErrorKind::Node, format!("the node cannot start a backup: {error}")))
    }

    /// Reads the backup from the destination, and checks it as a restore would.
    fn verify(&self, name: BackupName, expected: &Header) -> Result<(), Error> {
        let mut download = self.destination.download(&name.to_string(), self.keys)?;
        let why = match download_into(&mut download, &mut SnapshotSink::checking()) {
            Ok(verified) if verified.header == *expected => return Ok(()),
            Ok(_) => "it is not the backup that was written".to_owned(),
            Err(error) => error.to_string(),
        };
        let damaged =
            || Error::new(ErrorKind::Damaged, format!("{} failed verification: {why}", download.location()));
        Err(download.failure().cloned().unwrap_or_else(damaged))
    }

    fn prune(&self) -> Result<(), Error> {
        let catalog = self.destination.catalog()?;
        for name in self.destination.prune(&catalog, self.schedule)? {
            tracing::info!(%name, "deleted an expired backup");
        }
        self.abandoned(&catalog).into_iter().try_for_each(|claim| self.destination.discard(claim))
    }

    /// Returns the abandoned claims that are older than this attempt.
    fn abandoned(&self, catalog: &Catalog) -> Vec<ClaimName> {
        let status = self.service.handle.status();
        let is_member = |node| status.members.iter().any(|member| member.id.0 == node);
        let mut claims = self.schedule.abandoned(catalog, self.time_ms, is_member);
        claims.retain(|claim| claim.time_ms < self.time_ms);
        claims
    }
}

fn stopping() -> Error {
    Error::new(ErrorKind::Node, "the node is stopping")
}
