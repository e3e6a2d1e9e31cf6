//! Choosing, downloading and decrypting the backup for `restore` and `export`.

use super::from_backup::{check_restore_target, restore_file};
use super::incoming::Incoming;
use super::{RepairError, Restoration, RestoreOptions};
use crate::config::Config;
use crate::logging;
use balsa_backup::archive::read_start;
use balsa_backup::{Keys, Location, ReadOptions, Source};
use balsa_etcd_snapshot::convert_member_file;
use balsa_wire::backup::{Origin, is_encrypted};
use balsa_wire::repair::RestoreSource;
use balsa_wire::time;
use std::fs::File;
use std::path::Path;

/// A backup or an etcd snapshot as a plain file on this machine.
pub(super) struct LocalBackup<'a> {
    pub(super) path: &'a Path,
    /// Whether the file is a temporary copy, which may be changed.
    is_copy: bool,
    /// The backup's cluster and time, if it is a scheduled one.
    pub(super) origin: Option<Origin>,
    /// The place that it was downloaded from.
    pub(super) source: Option<RestoreSource>,
}

/// Restores the backup or etcd snapshot in `file` (`-` for standard input) into the empty data directory of
/// `config`. Without `confirmed`, only reports what would be done.
///
/// A backup that is truncated, corrupt or too new for this build is rejected before anything is restored.
pub fn restore(
    config: &Config,
    file: &Path,
    options: RestoreOptions,
    confirmed: bool,
) -> Result<Restoration, RepairError> {
    restore_from(config, file, None, None, options, confirmed)
}

/// Restores like [`restore`] from whatever `argument` names: a file, a pipe, an S3 object, or a destination.
/// With `at_ms`, ignores backups that were started after that time, and with `cluster`, those of other
/// clusters.
pub fn restore_from(
    config: &Config,
    argument: &Path,
    at_ms: Option<u64>,
    cluster: Option<u64>,
    options: RestoreOptions,
    confirmed: bool,
) -> Result<Restoration, RepairError> {
    // The argument may be the data directory of an etcd member.
    let member_file = argument.join("member/snap/db");
    let argument = if member_file.is_file() { &member_file } else { argument };
    let choice = ReadOptions { at_ms, cluster, covering: options.rewind_to, ..ReadOptions::default() };

    with_backup(config, argument, choice, options.skip_hash_check, |backup| {
        // An etcd member's database lacks a snapshot's checksum. Only a temporary copy may be converted in
        // place.
        let is_converted = backup.is_copy
            && options.skip_hash_check
            && convert_member_file(&File::options().read(true).write(true).open(backup.path)?)?;
        let mut restoration = restore_file(config, backup.path, backup.origin, options, confirmed)?;
        if let Some(etcd) = &mut restoration.etcd {
            etcd.had_checksum = !is_converted;
        }
        Ok(Restoration { source: backup.source, ..restoration })
    })
}

/// Calls `read` with the undamaged backup that `argument` and `choice` select.
pub(super) fn with_backup<T>(
    config: &Config,
    argument: &Path,
    choice: ReadOptions<'_>,
    skip_hash_check: bool,
    read: impl FnOnce(LocalBackup<'_>) -> Result<T, RepairError>,
) -> Result<T, RepairError> {
    let location = Location::from_argument(argument)?;

    // A single local file or pipe leaves nothing to choose or download.
    if let Location::Local(path) = &location
        && choice.at_ms.is_none()
        && choice.cluster.is_none()
        && !path.is_dir()
        && !is_encrypted_file(path)
    {
        let copy = Incoming::of(path, config, skip_hash_check, check_restore_target)?;
        let path = copy.as_ref().map_or(&**path, Incoming::path);
        return read(LocalBackup { path, is_copy: copy.is_some(), origin: None, source: None });
    }

    // Otherwise, copy the chosen backup to a temporary file, and skip the damaged ones.
    let keys = config.backup_key.as_deref().map(Keys::read).transpose()?;
    let source = Source::open(&location)?;
    let mut skipped = 0;
    let (incoming, url, origin) = source.read_newest_good(
        ReadOptions { keys: keys.as_ref(), ..choice },
        |error| {
            skipped += 1;
            let other = if choice.covering.is_some() { "a newer" } else { "an older" };
            logging::write_line(format!("balsa-node: trying {other} backup, because {error}\n"));
        },
        |download| {
            let url = download.location().to_string();
            let incoming = Incoming::take(download, &url, config, skip_hash_check, check_restore_target)?;
            Ok::<_, RepairError>((incoming, url, download.origin.take()))
        },
    )?;

    let mut result = read(LocalBackup {
        path: incoming.path(),
        is_copy: true,
        origin,
        source: Some(RestoreSource { url, skipped }),
    });

    // If the requested moment is in no backup, say where the nearest earlier one ends.
    if let Err(RepairError::NotCovered(why)) = &mut result
        && let Some(earlier) = choice.covering.and_then(|moment| source.last_before(moment, choice))
    {
        *why += &format!(
            "; the previous backup ends at revision {} ({})",
            earlier.revision,
            time::format_exactly(earlier.time_ms)
        );
    }
    result
}

/// Returns whether `path` is a regular file that is encrypted. A pipe is not opened, because it can be read
/// only once.
fn is_encrypted_file(path: &Path) -> bool {
    path.is_file() && File::open(path).and_then(read_start).is_ok_and(|start| is_encrypted(&start))
}
