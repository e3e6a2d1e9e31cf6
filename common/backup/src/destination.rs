//! A directory or S3 prefix that holds scheduled backups.

use crate::name::CONFIRMED;
use crate::storage::{self, Storage};
use crate::{
    Ancestry, Backup, BackupName, Catalog, ClaimName, Download, Error, ErrorKind, Keys, Location, NewBackup,
    Retention, claim,
};
use balsa_wire::backup::Header;
use std::collections::{HashMap, HashSet};

/// The number of failed deletions after which the others are left for the next time.
const FAILURES_MAX: usize = 20;

/// A directory or S3 prefix that holds scheduled backups.
#[derive(Debug)]
pub struct Destination {
    location: Location,
    storage: Box<dyn Storage>,
    /// The number of keys in each recent backup, or `None` if its header cannot be read.
    key_counts: HashMap<BackupName, Option<u64>>,
}

impl Destination {
    /// Opens a destination without accessing it. An S3 destination takes its settings from the environment.
    pub fn open(location: &Location) -> Result<Destination, Error> {
        Ok(Destination::on(location.clone(), storage::open(location)?))
    }

    pub(crate) fn on(location: Location, storage: Box<dyn Storage>) -> Destination {
        Destination { location, storage, key_counts: HashMap::new() }
    }

    /// Opens a destination for writing. A missing directory is created, but not its parent, which may be on a
    /// volume that is not mounted. A missing bucket is not created either.
    pub fn create(location: &Location) -> Result<Destination, Error> {
        if let Location::Local(path) = location
            && !path.is_dir()
        {
            std::fs::create_dir(path).map_err(|error| {
                let lacks_parent = error.kind() == std::io::ErrorKind::NotFound;
                let hint = if lacks_parent { "; mount its volume, or create its parent" } else { "" };
                Error::new(
                    ErrorKind::Storage,
                    format!("cannot create the directory {location}: {error}{hint}"),
                )
            })?;
        }
        Destination::open(location)
    }

    /// Returns the location of the destination.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Lists the destination.
    pub fn catalog(&self) -> Result<Catalog, Error> {
        Ok(Catalog::from_listing(&self.storage.list()?))
    }

    /// Starts to read the backup in the file `name`. An encrypted backup needs `keys`.
    pub fn download(&self, name: &str, keys: Option<&Keys>) -> Result<Download, Error> {
        Download::new(self.location.join(name), self.storage.open(name)?, keys)
    }

    /// Writes the backup that `parts` yields. It counts once `verify` has read it back.
    pub fn write<B: AsRef<[u8]>>(
        &self,
        new: &NewBackup<'_>,
        parts: impl Iterator<Item = Result<B, Error>>,
        verify: impl FnOnce(&mut Download) -> Result<(), Error>,
    ) -> Result<BackupName, Error> {
        claim::write(&*self.storage, new, parts, |name| verify(&mut self.download(name, new.keys)?))
    }

    /// Deletes [abandoned](crate::Schedule::abandoned) claims with their uploads. A complete backup stays,
    /// although it is not verified, until there is a newer verified one.
    pub fn discard(&self, catalog: &Catalog, claims: &[ClaimName]) -> Result<(), Error> {
        try_all(claims, |claim| {
            if let Some(complete) = catalog.of(claim.cluster).find(|backup| claim.is_for(&backup.name)) {
                let mut newer = catalog.of(claim.cluster).take_while(|backup| *backup != complete);
                if !newer.any(|backup| backup.is_verified) {
                    return Ok(());
                }
                self.storage.delete(&complete.name.to_string())?;
            }
            claim::discard(&*self.storage, *claim)
        })
    }

    /// Applies retention to the cluster whose backup `taken` has just been verified. Calls `on_delete` for
    /// each deleted backup.
    pub fn prune(
        &mut self,
        taken: BackupName,
        retention: Retention,
        keys: Option<&Keys>,
        mut on_delete: impl FnMut(BackupName),
    ) -> Result<(), Error> {
        let catalog = self.catalog()?;
        let own: Vec<Backup> =
            catalog.of(taken.cluster).filter(|backup| backup.is_verified).copied().collect();

        // Retention compares the numbers of keys in recent backups. Rebuilding the cache drops older entries.
        let mut key_counts = HashMap::new();
        for backup in retention.recent(&own, taken) {
            key_counts.insert(backup.name, self.count_keys(backup.name, keys)?);
        }
        self.key_counts = key_counts;

        // Nothing is deleted unless all holds have been written. The oldest backups go first.
        let plan = retention.plan(&own, taken, |name| self.key_counts.get(name).copied().flatten());
        plan.holds.iter().try_for_each(|hold| self.storage.put(&hold.to_string(), b""))?;
        let deleted = try_all(plan.expired.iter().rev(), |name| {
            self.storage.delete(&name.to_string()).map(|()| on_delete(*name))
        });

        // These files are tiny, so a failure is not worth a warning.
        let _ = self.delete_markers(&catalog, taken.cluster);
        deleted
    }

    /// Deletes all backups, uploads and markers of a cluster, its newest backup last.
    pub fn delete_cluster(&self, cluster: u64) -> Result<(), Error> {
        let mut catalog = self.catalog()?;
        // The backups are taken out of the catalog, because `discard` and `delete_markers` spare whatever
        // belongs to a listed backup.
        let backups = std::mem::take(&mut catalog.backups);
        for backup in backups.iter().rev().filter(|backup| backup.name.cluster == cluster) {
            self.storage.delete(&backup.name.to_string())?;
        }

        catalog.claims.retain(|claim| claim.cluster == cluster);
        self.discard(&catalog, &catalog.claims)?;
        self.delete_markers(&catalog, cluster)
    }

    /// Deletes a cluster's confirmed claims, and the holds of its deleted backups.
    fn delete_markers(&self, catalog: &Catalog, cluster: u64) -> Result<(), Error> {
        let times: HashSet<u64> = catalog.of(cluster).map(|backup| backup.name.time_ms).collect();
        let holds =
            catalog.holds.iter().filter(|hold| hold.cluster == cluster && !times.contains(&hold.time_ms));
        let claims = catalog.confirmed.iter().filter(|claim| claim.cluster == cluster);
        let claims = claims.flat_map(|claim| [claim.to_string(), format!("{claim}{CONFIRMED}")]);
        holds.map(ToString::to_string).chain(claims).try_for_each(|name| self.storage.delete(&name))
    }

    /// Returns the number of keys in a backup, or `None` if this node cannot read its header.
    fn count_keys(&self, name: BackupName, keys: Option<&Keys>) -> Result<Option<u64>, Error> {
        if let Some(count @ Some(_)) = self.key_counts.get(&name) {
            return Ok(*count);
        }
        match self.read_header(name, keys) {
            Ok((header, _)) => Ok(Some(header.keys)),
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::Damaged | ErrorKind::Key | ErrorKind::NotFound | ErrorKind::Node
                ) =>
            {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    /// Reads the start of a backup. Damage counts only if a second read finds it too, because the transfer
    /// may be at fault.
    pub(crate) fn read_header(
        &self,
        name: BackupName,
        keys: Option<&Keys>,
    ) -> Result<(Header, Ancestry), Error> {
        let read = || self.download(&name.to_string(), keys)?.into_header();
        read().or_else(|error| if error.kind() == ErrorKind::Damaged { read() } else { Err(error) })
    }

    pub(crate) fn contains(&self, name: &str) -> Result<bool, Error> {
        self.storage.exists(name)
    }
}

/// Deletes each item, and returns the first error. One locked object must not keep the others.
fn try_all<T>(
    items: impl IntoIterator<Item = T>,
    mut delete: impl FnMut(T) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut errors = Vec::new();
    for item in items {
        match delete(item) {
            Err(error) if error.kind() == ErrorKind::Unreachable || errors.len() == FAILURES_MAX => {
                return Err(error);
            }
            deleted => errors.extend(deleted.err()),
        }
    }
    errors.into_iter().next().map_or(Ok(()), Err)
}
