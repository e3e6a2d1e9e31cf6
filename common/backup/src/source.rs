//! The choice of the backup to restore.

mod choice;

use crate::catalog::looks_like_backup;
use crate::{Backup, BackupName, Catalog, Destination, Download, Error, ErrorKind, Keys, Location, origin};
use balsa_wire::time;
use balsa_wire::time::Moment;

/// The options for reading from a [`Source`].
#[derive(Clone, Copy, Debug, Default)]
pub struct ReadOptions<'a> {
    /// The keys for encrypted backups.
    pub keys: Option<&'a Keys>,
    /// Whether to reject a backup that is not encrypted. Anyone who can write to the destination could have
    /// forged it.
    pub require_encryption: bool,
    /// Ignores the backups that were started after this time, as Unix time in milliseconds.
    pub at_ms: Option<u64>,
    /// Chooses the first backup after this moment instead of the newest, because its history is most likely
    /// to cover it.
    pub covering: Option<Moment>,
    /// The cluster whose backups to use. It is needed if the destination holds a fork.
    pub cluster: Option<u64>,
    /// Whether the options come from a node's settings, instead of from a person's command.
    pub is_unattended: bool,
}

impl ReadOptions<'_> {
    fn allows_cluster(&self, backup: &Backup) -> bool {
        self.cluster.is_none_or(|cluster| cluster == backup.name.cluster)
    }

    fn allows_time(&self, backup: &Backup) -> bool {
        self.at_ms.is_none_or(|at_ms| backup.name.time_ms <= at_ms)
    }
}

/// A single backup file, or a destination whose newest backup is wanted.
#[derive(Debug)]
pub struct Source {
    destination: Destination,
    /// The name of the file, if the source is a single one.
    file: Option<String>,
}

impl From<Destination> for Source {
    fn from(destination: Destination) -> Source {
        Source { destination, file: None }
    }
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
        Ok(Destination::open(location)?.into())
    }

    /// Returns whether the source certainly holds no backup.
    pub fn is_empty(&self) -> bool {
        self.file.is_none() && self.catalog().is_err_and(|error| error.kind() == ErrorKind::Empty)
    }

    /// Starts to read the newest backup for a check, which unlike a restore accepts a fork that is in the
    /// past.
    pub fn newest(&self, options: ReadOptions<'_>) -> Result<Download, Error> {
        if let Some(file) = &self.file {
            return self.download_file(file, options);
        }

        let mut catalog = self.candidates(options)?;
        catalog.backups.retain(|backup| options.allows_time(backup) && options.allows_cluster(backup));

        // The first cluster has the highest revision. If another has a later backup, the fork is not in the
        // past.
        let clusters = catalog.newest_of_each();
        if clusters.iter().any(|other| other.time_ms > clusters[0].time_ms) {
            return Err(choice::fork(&self.destination, &clusters, options));
        }
        self.download(&clusters[0].to_string(), options)
    }

    /// Calls `read` with the newest backup, and with older ones for as long as the backup turns out to be
    /// damaged. `on_skip` receives the error of each backup that is passed over.
    ///
    /// Any other failure, such as a wrong key or a broken connection, is returned. Falling back to an older
    /// backup would then lose data that can still be restored.
    pub fn read_newest_good<T, E: From<Error>>(
        &self,
        options: ReadOptions<'_>,
        mut on_skip: impl FnMut(&Error),
        mut read: impl FnMut(&mut Download) -> Result<T, E>,
    ) -> Result<T, E> {
        // The outer error is that of the backup, and the inner one is the caller's own.
        let mut attempt = |mut download: Download| {
            let result = read(&mut download);
            download.failure().cloned().map_or(Ok(result), Err)
        };

        if let Some(file) = &self.file {
            let mut download = self.download_file(file, options)?;
            if !options.is_unattended {
                download.allow_other_formats();
            }
            return attempt(download)?;
        }

        // List the backups in the order in which to try them. The list is never empty.
        let catalog = self.candidates(options)?;
        let cluster = choice::choose(&self.destination, &catalog, options)?;
        let mut backups: Vec<_> = catalog.of(cluster).filter(|backup| options.allows_time(backup)).collect();
        if let Some(moment) = options.covering {
            // The clusters form a chain unless one is named, so the moment may belong to an ancestor.
            backups = self.after(&catalog, moment, options)?;
        }

        let mut skipped_ms = Vec::new();
        loop {
            let name = backups[skipped_ms.len()].name;
            let mut read_once = || {
                let mut download = self.download(&name.to_string(), options)?;
                if let Some(origin) = &mut download.origin {
                    origin.skipped_ms.clone_from(&skipped_ms);
                    origin.by_setting = options.is_unattended && options.cluster.is_some();
                }
                attempt(download)
            };

            // Damage counts only if a second read finds it too, because the transfer may be at fault.
            let result = read_once()
                .or_else(|error| if error.kind() == ErrorKind::Damaged { read_once() } else { Err(error) });
            let has_next = skipped_ms.len() + 1 < backups.len();
            match result {
                Err(error) if error.kind() == ErrorKind::Damaged && has_next => on_skip(&error),
                result => return result?,
            }
            skipped_ms.push(name.time_ms);
        }
    }

    /// Returns the newest scheduled backup from before `moment`.
    pub fn last_before(&self, moment: Moment, options: ReadOptions<'_>) -> Option<BackupName> {
        if self.file.is_some() {
            return None;
        }

        let catalog = self.catalog().ok()?;
        let mut names =
            catalog.backups.iter().filter(|backup| options.allows_cluster(backup)).map(|backup| backup.name);
        names.find(|name| !is_after(*name, moment))
    }

    /// Returns the backups after `moment`, oldest first. Fails if there are none.
    fn after<'a>(
        &self,
        catalog: &'a Catalog,
        moment: Moment,
        options: ReadOptions<'_>,
    ) -> Result<Vec<&'a Backup>, Error> {
        let all = catalog.backups.iter().rev().filter(|backup| options.allows_cluster(backup));
        let (after, before): (Vec<_>, Vec<_>) = all.partition(|backup| is_after(backup.name, moment));
        let Some(newest) = before.last().filter(|_| after.is_empty()) else { return Ok(after) };

        let location = self.destination.location();
        let time = time::format_exactly(newest.name.time_ms);
        let message = format!(
            "{location} has no backup after {moment}: the newest is from {time}, at revision {}",
            newest.name.revision
        );
        Err(Error::new(ErrorKind::NotFound, message))
    }

    /// Starts to read the source's single file. Rejects the options that choose among backups, instead of
    /// ignoring them.
    fn download_file(&self, name: &str, options: ReadOptions<'_>) -> Result<Download, Error> {
        let is_of = |cluster: u64| BackupName::parse(name).is_some_and(|name| name.cluster == cluster);
        let option = if options.at_ms.is_some() {
            "--at"
        } else if options.cluster.is_some_and(|cluster| !is_of(cluster)) {
            "a cluster ID"
        } else {
            return self.download(name, options);
        };

        let file = self.destination.location().join(name);
        Err(Error::new(
            ErrorKind::Settings,
            format!("{option} chooses among several backups, but {file} is a single file"),
        ))
    }

    fn download(&self, name: &str, options: ReadOptions<'_>) -> Result<Download, Error> {
        let mut download = self.destination.download(name, options.keys)?;
        download.origin = BackupName::parse(name)
            .map(|name| origin(&format!("{:016x}", name.cluster), name.revision, name.time_ms));
        if download.is_encrypted() || !options.require_encryption {
            return Ok(download);
        }

        // A file that is named as an encrypted one counts as damaged, so that a restore can skip it.
        let location = download.location();
        if name.ends_with(".age") {
            let message = format!("{location}: the encrypted backup has no valid header");
            return Err(Error::new(ErrorKind::Damaged, message));
        }
        let message = format!(
            "{location} is not encrypted, although a backup key is set; if you trust it, restore it without the key"
        );
        Err(Error::new(ErrorKind::Key, message))
    }

    /// Lists the backups. Fails unless one of them has the time and the cluster in `options`.
    fn candidates(&self, options: ReadOptions<'_>) -> Result<Catalog, Error> {
        let location = self.destination.location();
        let catalog = match self.catalog() {
            // Naming a cluster means that data is expected.
            Err(error) if error.kind() == ErrorKind::Empty && options.cluster.is_some() => Catalog::default(),
            catalog => catalog?,
        };

        let wanted = catalog.backups.iter().filter(|backup| options.allows_cluster(backup));
        let at_ms = options.at_ms.unwrap_or(u64::MAX);
        let message = match wanted.map(|backup| backup.name.time_ms).min() {
            None => {
                format!("{location} has no backup of cluster {:016x}", options.cluster.unwrap_or_default())
            }
            Some(oldest) if oldest > at_ms => {
                format!("{location} has no backup that old: the oldest is from {}", time::format(oldest))
            }
            Some(_) => return Ok(catalog),
        };
        Err(Error::new(ErrorKind::NotFound, message))
    }

    /// Lists the backups, and fails if there are none. The error is [`ErrorKind::Empty`] only if nothing
    /// suggests that there is a backup elsewhere, because a caller may then start an empty cluster.
    fn catalog(&self) -> Result<Catalog, Error> {
        let location = self.destination.location();
        let names_a_file = location.split().is_some_and(|(_, name)| looks_like_backup(&name));
        let catalog = match (self.destination.catalog(), location) {
            // The nodes create the directory with their first backup. Without its parent, a volume may not be
            // mounted.
            (Err(error), Location::Local(path))
                if error.kind() == ErrorKind::NotFound && has_parent(path) =>
            {
                let kind = if names_a_file { ErrorKind::NotFound } else { ErrorKind::Empty };
                return Err(Error::new(kind, format!("{location} does not exist")));
            }
            (catalog, _) => catalog?,
        };
        if !catalog.backups.is_empty() {
            return Ok(catalog);
        }

        let (kind, message) = match catalog.others.last() {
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

fn is_after(backup: BackupName, moment: Moment) -> bool {
    match moment {
        Moment::Revision(revision) => backup.revision >= revision,
        Moment::Time(ms) => backup.time_ms >= ms,
    }
}

fn has_parent(path: &std::path::Path) -> bool {
    std::path::absolute(path).is_ok_and(|path| path.parent().is_some_and(|parent| parent.is_dir()))
}
