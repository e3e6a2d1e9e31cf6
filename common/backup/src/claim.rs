//! The writing of one backup, under a claim.
//!
//! A claim is a small file that exists from before the upload has any data until the backup has been
//! verified. It tells other nodes that a backup is in progress, keeps an unverified backup from counting, and
//! records what to clean up after a crash.

use crate::name::CONFIRMED;
use crate::storage::{Storage, Upload};
use crate::{BackupName, Capacity, ClaimName, Error, ErrorKind, Keys};
use serde::{Deserialize, Serialize};
use std::io::{self, Read, Write};

/// The maximum size of a claim.
const CLAIM_BYTES_MAX: u64 = 16 << 10;

/// The description of a backup that is about to be written.
#[derive(Debug)]
pub struct NewBackup<'a> {
    /// The time, cluster and node of the backup.
    pub claim: ClaimName,
    /// The store revision that the backup captures.
    pub revision: u64,
    /// The keys to encrypt the backup with, if any.
    pub keys: Option<&'a Keys>,
    /// The space that the backup needs and must leave.
    pub capacity: &'a Capacity,
}

/// The contents of a claim.
#[derive(Debug, Serialize, Deserialize)]
struct Record {
    backup: String,
    upload_id: String,
}

/// Writes a backup, and confirms it if `verify` accepts it. Otherwise deletes it, as far as the destination
/// allows. If it is unknown whether the upload has finished, the claim stays, and a later attempt
/// [discards](discard) it.
pub(crate) fn write<B: AsRef<[u8]>>(
    storage: &dyn Storage,
    new: &NewBackup<'_>,
    parts: impl Iterator<Item = Result<B, Error>>,
    verify: impl FnOnce(&str) -> Result<(), Error>,
) -> Result<BackupName, Error> {
    let ClaimName { time_ms, cluster, .. } = new.claim;
    let name = BackupName { time_ms, cluster, revision: new.revision, is_encrypted: new.keys.is_some() };

    // The upload begins before the claim is written, because the claim records the upload's ID.
    let upload = storage.begin(&name.to_string(), new.capacity)?;
    let claim = new.claim.to_string();
    let record = Record { backup: name.to_string(), upload_id: upload.id().to_owned() };
    let filled = storage
        .put(&claim, &serde_json::to_vec(&record).unwrap_or_default())
        .and_then(|()| fill(upload, parts, new.keys));
    let written = match filled.map(|mut upload| upload.finish()) {
        Ok(Ok(())) => verify(&record.backup),
        // The store may still complete the upload, so the claim must stay.
        Ok(Err(error)) if error.kind() == ErrorKind::Unreachable => return Err(error),
        Ok(Err(error)) | Err(error) => Err(error),
    };

    if let Err(error) = written {
        // The claim goes last, so that its backup never appears verified. If it remains, a later attempt
        // removes it.
        let _ = abort(storage, &record)
            .and_then(|()| storage.delete(&record.backup))
            .and_then(|()| storage.delete(&claim));
        return Err(error);
    }

    // Even if these requests fail, the claim may be gone, and other nodes may already rely on the backup.
    storage.delete(&claim).or_else(|_| storage.put(&format!("{claim}{CONFIRMED}"), b""))?;
    Ok(name)
}

/// Writes all parts to the upload, encrypted if there are `keys`, but does not finish it.
fn fill<'a, B: AsRef<[u8]>>(
    mut upload: Box<dyn Upload + 'a>,
    mut parts: impl Iterator<Item = Result<B, Error>>,
    keys: Option<&Keys>,
) -> Result<Box<dyn Upload + 'a>, Error> {
    let mut copy = |output: &mut dyn Write| parts.try_for_each(|part| output.write_all(part?.as_ref()));
    let copied: io::Result<()> = match keys {
        None => copy(&mut upload),
        Some(keys) => keys.encrypt(&mut upload).and_then(|mut encrypted| {
            copy(&mut encrypted)?;
            encrypted.finish().map(drop)
        }),
    };

    // Errors of the parts and of the storage are wrapped, so any other error comes from encryption.
    copied.map_err(|error| {
        Error::inside(&error)
            .unwrap_or_else(|| Error::new(ErrorKind::Key, format!("cannot encrypt the backup: {error}")))
    })?;
    Ok(upload)
}

/// Deletes an abandoned claim and its unfinished upload. A claim whose backup is complete stays.
pub(crate) fn discard(storage: &dyn Storage, name: ClaimName) -> Result<(), Error> {
    let mut contents = Vec::new();
    match storage.open(&name.to_string()) {
        Ok(file) => file.take(CLAIM_BYTES_MAX).read_to_end(&mut contents).map_err(|error| {
            Error::inside(&error).unwrap_or_else(|| Error::new(ErrorKind::Storage, error.to_string()))
        })?,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
    };

    // A claim has no record only if its node crashed before the upload had any data.
    if let Ok(record) = serde_json::from_slice::<Record>(&contents)
        && BackupName::parse(&record.backup).is_some_and(|backup| name.is_for(&backup))
    {
        abort(storage, &record)?;
        if storage.exists(&record.backup)? {
            return Ok(());
        }
    }
    storage.delete(&name.to_string())
}

/// Aborts an upload. Stores differ in how they reject that for a completed one, so a rejection must not keep
/// the claim forever.
fn abort(storage: &dyn Storage, record: &Record) -> Result<(), Error> {
    match storage.abort(&record.backup, &record.upload_id) {
        Err(error) if error.kind() == ErrorKind::Unreachable => Err(error),
        _ => Ok(()),
    }
}
