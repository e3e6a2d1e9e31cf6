//! A directory or S3 prefix that holds scheduled backups.

use crate::storage::{self, Storage};
use crate::{
    BackupName, Catalog, Claim, ClaimName, Download, Error, ErrorKind, Keys, Location, Schedule, claim,
    retention,
};

/// A directory or S3 prefix that holds scheduled backups.
#[derive(Debug)]
pub struct Destination {
    location: Location,
    storage: Box<dyn Storage>,
}

impl Destination {
    /// Opens a destination without accessing it. An S3 destination takes its settings from the environment.
    pub fn open(location: &Location) -> Result<Destination, Error> {
        Ok(Destination { location: location.clone(), storage: storage::open(location)? })
    }

    /// Opens a destination for writing. A missing directory is created, but a missing bucket is not.
    pub fn create(location: &Location) -> Result<Destination, Error> {
        if let Location::Local(path) = location {
            std::fs::create_dir_all(path).map_err(|error| {
                Error::new(ErrorKind::Storage, format!("cannot create the directory {location}: {error}"))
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

    /// Announces a new backup.
    pub fn claim(&self, name: ClaimName) -> Result<Claim<'_>, Error> {
        Claim::create(self.storage.as_ref(), name)
    }

    /// Deletes an [abandoned](Schedule::abandoned) claim, together with its upload or its unverified backup.
    pub fn discard(&self, claim: ClaimName) -> Result<(), Error> {
        claim::discard_abandoned(self.storage.as_ref(), claim)
    }

    /// Deletes the backups in `catalog` that retention does not keep, and returns their names. Call this only after a new
    /// backup has been verified. Deletes nothing if the destination holds an unrelated cluster's backups.
    pub fn prune(&self, catalog: &Catalog, schedule: &Schedule) -> Result<Vec<BackupName>, Error> {
        schedule.check_related(catalog)?;
        let expired = retention::expired(catalog, &schedule.lineage);
        expired.iter().try_for_each(|name| self.storage.delete(&name.to_string()))?;
        Ok(expired)
    }

    pub(crate) fn contains(&self, name: &str) -> Result<bool, Error> {
        self.storage.exists(name)
    }
}
