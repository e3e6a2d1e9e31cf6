//! The writing of one backup, under a claim.
//!
//! A claim is a small file that exists from before the upload until the backup has been verified. It tells other nodes
//! that a backup is in progress, keeps an unverified backup from counting, and records what to clean up after a crash.

use crate::storage::Storage;
use crate::{BackupName, Capacity, ClaimName, Error, ErrorKind, Keys};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// The maximum size of a claim.
const CLAIM_BYTES_MAX: u64 = 16 << 10;

/// The contents of a claim, which are empty until the upload has begun.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Record {
    backup: Option<String>,
    upload_id: Option<String>,
}

/// A backup in progress. Dropping it before [`Claim::confirm`] deletes everything that it has written, as far as the
/// destination allows.
#[derive(Debug)]
pub struct Claim<'a> {
    storage: &'a dyn Storage,
    name: ClaimName,
    record: Record,
    is_confirmed: bool,
}

impl<'a> Claim<'a> {
    pub(crate) fn create(storage: &'a dyn Storage, name: ClaimName) -> Result<Claim<'a>, Error> {
        let claim = Claim { storage, name, record: Record::default(), is_confirmed: false };
        claim.save()?;
        Ok(claim)
    }

    /// Writes the backup of `revision`, whose parts `parts` yields, and returns its name. Encrypts it if `keys` are given.
    pub fn upload<B: AsRef<[u8]>>(
        &mut self,
        revision: u64,
        mut parts: impl Iterator<Item = Result<B, Error>>,
        keys: Option<&Keys>,
        capacity: &Capacity,
    ) -> Result<BackupName, Error> {
        let ClaimName { time_ms, cluster, .. } = self.name;
        let name = BackupName { time_ms, cluster, revision, is_encrypted: keys.is_some() };
        let mut upload = self.storage.begin(&name.to_string(), capacity)?;
        self.record = Record { backup: Some(name.to_string()), upload_id: Some(upload.id().to_owned()) };
        self.save()?;
        let mut copy = |output: &mut dyn Write| parts.try_for_each(|part| output.write_all(part?.as_ref()));
        let copied: io::Result<()> = match keys {
            None => copy(&mut upload),
            Some(keys) => keys.encrypt(&mut upload).and_then(|mut encrypted| {
                copy(&mut encrypted)?;
                encrypted.finish().map(drop)
            }),
        };
        copied.map_err(|error| {
            Error::inside(&error)
                .unwrap_or_else(|| Error::new(ErrorKind::Key, format!("cannot encrypt the backup: {error}")))
        })?;
        upload.finish()?;
        Ok(name)
    }

    /// Marks the backup as verified, by deleting the claim. If the destination forbids deletions, empties the claim instead.
    pub fn confirm(mut self) -> Result<(), Error> {
        // Even if the requests fail, the claim may be gone, and other nodes may already rely on the backup.
        self.is_confirmed = true;
        let name = self.name.to_string();
        self.storage.delete(&name).or_else(|_| self.storage.put(&name, b""))
    }

    fn save(&self) -> Result<(), Error> {
        // Serializing strings cannot fail.
        self.storage.put(&self.name.to_string(), &serde_json::to_vec(&self.record).unwrap_or_default())
    }
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        if !self.is_confirmed {
            // If this fails, the claim remains, and a later attempt removes it.
            let _ = discard(self.storage, self.name, &self.record);
        }
    }
}

/// Deletes a claim that its node has abandoned, together with its upload or its unverified backup.
pub(crate) fn discard_abandoned(storage: &dyn Storage, name: ClaimName) -> Result<(), Error> {
    let mut contents = Vec::new();
    match storage.open(&name.to_string()) {
        Ok(file) => file.take(CLAIM_BYTES_MAX).read_to_end(&mut contents).map_err(|error| {
            Error::inside(&error).unwrap_or_else(|| Error::new(ErrorKind::Storage, error.to_string()))
        })?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };
    // A claim is torn only if its node crashed before the upload had any data.
    discard(storage, name, &serde_json::from_slice(&contents).unwrap_or_default())
}

/// Deletes the claim last, so that its backup never appears verified.
fn discard(storage: &dyn Storage, name: ClaimName, record: &Record) -> Result<(), Error> {
    if let Record { backup: Some(backup), upload_id: Some(upload_id) } = record
        && BackupName::parse(backup).is_some_and(|backup| name.is_for(&backup))
    {
        // Stores differ in how they reject aborting a completed upload, so a rejection must not keep the claim forever.
        match storage.abort(backup, upload_id) {
            Err(error) if error.kind() == ErrorKind::Unreachable => return Err(error),
            _ => storage.delete(backup)?,
        }
    }
    storage.delete(&name.to_string())
}
