//! The choice of the backup to restore.

use crate::catalog::looks_like_backup;
use crate::{Backup, Destination, Download, Error, ErrorKind, Keys, Location, time};

/// The options for reading from a [`Source`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions<'a> {
    /// The keys for encrypted backups.
    pub keys: Option<&'a Keys>,
    /// Whether to reject a backup that is not encrypted. Anyone who can write to the destination could have forged it.
    pub require_encryption: bool,
    /// Ignores the backups that were started after this time, as Unix time in milliseconds.
    pub at_ms: Option<u64>,
}

/// A single backup file, or a destination whose newest backup is wanted.
#[derive(Debug)]
pub struct Source {
    destination: Destination,
    /// The name of the file, if the source is a single one.
    file: Option<String>,
}

impl Source {
    /// Opens a location, and finds out whether it names a file or a destination.
    pub fn open(location: &Location) -> Result<Source, Error> {
        if let Some((parent, name)) = location.split() {
            let destination = Destination::open(&parent)?;
            match destination.contains(&name) {
                Ok(true) => return Ok(Source { destination, file: Some(name) }),
                Ok(false) => {}
                // The credentials may allow listing only below `NAME/`.
                Err(error) if error.kind() == ErrorKind::Credentials && !looks_like_backup(&name) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Source { destination: Destination::open(location)?, file: None })
    }

    /// Starts to read the newest backup.
    pub fn newest(&self, options: ReadOptions<'_>) -> Result<Download, Error> {
        let (newest, _) = self.candidates(options.at_ms)?;
        self.download(&newest, options)
    }

    /// Calls `read` with the newest backup, and with older ones for as long as the backup turns out to be damaged.
    /// `on_skip` receives the error of each backup that is passed over.
    ///
    /// Any other failure, such as a wrong key or a broken connection, is returned. Falling back to an older backup would
    /// then lose data that can still be restored.
    pub fn read_newest_good<T, E: From<Error>>(
        &self,
        options: ReadOptions<'_>,
        mut on_skip: impl FnMut(&Error),
        mut read: impl FnMut(&mut Download) -> Result<T, E>,
    ) -> Result<T, E> {
        let (mut name, older) = self.candidates(options.at_ms)?;
        let mut older = older.into_iter();
        loop {
            let error = match self.download(&name, options) {
                Ok(mut download) => match read(&mut download) {
                    Ok(result) => return Ok(result),
                    Err(error) => download.failure().cloned().ok_or(error)?,
                },
                Err(error) => error,
            };
            match older.next() {
                Some(next) if error.kind() == ErrorKind::Damaged => name = next,
                _ => return Err(error.into()),
            }
            on_skip(&error);
        }
    }

    fn download(&self, name: &str, options: ReadOptions<'_>) -> Result<Download, Error> {
        let download = self.destination.download(name, options.keys)?;
        let location = download.location();
        if !download.is_encrypted() && name.ends_with(".age") && options.require_encryption {
            return Err(Error::new(
                ErrorKind::Damaged,
                format!("{location}: the encrypted backup has no valid header"),
            ));
        }
        if !download.is_encrypted() && options.require_encryption {
            let message = format!(
                "{location} is not encrypted, although a backup key is set; if you trust it, restore it without the key"
            );
            return Err(Error::new(ErrorKind::Key, message));
        }
        Ok(download)
    }

    /// Returns the names of the newest backup and of the same cluster's older ones, newest first.
    fn candidates(&self, at_ms: Option<u64>) -> Result<(String, Vec<String>), Error> {
        let location = self.destination.location();
        if let Some(file) = &self.file {
            let message = || {
                format!("--at chooses among several backups, but {} is a single file", location.join(file))
            };
            return if at_ms.is_none() {
                Ok((file.clone(), Vec::new()))
            } else {
                Err(Error::new(ErrorKind::Settings, message()))
            };
        }
        let all = self.backups()?;
        let backups: Vec<&Backup> =
            all.iter().filter(|it| at_ms.is_none_or(|at_ms| it.name.time_ms <= at_ms)).collect();
        let (Some(newest), Some(latest)) = (backups.first(), backups.iter().max_by_key(|it| it.name.time_ms))
        else {
            let oldest = all.iter().map(|backup| backup.name.time_ms).min().unwrap_or_default();
            let message =
                format!("{location} has no backup that old: the oldest is from {}", time::format(oldest));
            return Err(Error::new(ErrorKind::NotFound, message));
        };
        if newest.name.cluster != latest.name.cluster {
            let message = format!(
                "{location} holds backups of unrelated clusters; name the one to restore, such as {} or {}",
                latest.name, newest.name
            );
            return Err(Error::new(ErrorKind::Conflict, message));
        }
        // The names do not tell whether an older cluster is an ancestor or unrelated.
        let older = backups[1..].iter().filter(|backup| backup.name.cluster == newest.name.cluster);
        Ok((newest.name.to_string(), older.map(|backup| backup.name.to_string()).collect()))
    }

    /// Lists the backups, and fails if there are none. The error is [`ErrorKind::Empty`] only if nothing suggests that
    /// there is a backup elsewhere, because a caller may then start an empty cluster.
    fn backups(&self) -> Result<Vec<Backup>, Error> {
        let location = self.destination.location();
        let names_a_file = location.split().is_some_and(|(_, name)| looks_like_backup(&name));
        let catalog = match (self.destination.catalog(), location) {
            // The nodes create the directory with their first backup. Without its parent, a volume may not be mounted.
            (Err(error), Location::Local(path))
                if error.kind() == ErrorKind::NotFound && has_parent(path) =>
            {
                let kind = if names_a_file { ErrorKind::NotFound } else { ErrorKind::Empty };
                return Err(Error::new(kind, format!("{location} does not exist")));
            }
            (catalog, _) => catalog?,
        };
        let (kind, message) = match catalog.others.last() {
            _ if !catalog.backups.is_empty() => return Ok(catalog.backups),
            Some(other) => (
                ErrorKind::Conflict,
                format!(
                    "{location} holds no scheduled backups; to restore another file, name it, as in {}",
                    location.join(other)
                ),
            ),
            None if names_a_file && matches!(location, Location::S3 { .. }) => {
                (ErrorKind::NotFound, format!("{location} does not exist"))
            }
            None => (ErrorKind::Empty, format!("{location} holds no backups")),
        };
        Err(Error::new(kind, message))
    }
}

fn has_parent(path: &std::path::Path) -> bool {
    std::path::absolute(path).is_ok_and(|path| path.parent().is_some_and(|parent| parent.is_dir()))
}
