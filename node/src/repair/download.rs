//! The `restore` command for a backup that must first be chosen, downloaded or decrypted.

use super::incoming::Incoming;
use super::restore::{check_restore_target, restore_incoming};
use super::{RepairError, Restoration, RestoreOptions, restore};
use crate::config::Config;
use crate::logging;
use balsa_backup::archive::read_start;
use balsa_backup::{Keys, Location, ReadOptions, Source};
use balsa_wire::backup::is_encrypted;
use balsa_wire::repair::RestoreSource;
use std::fs::File;
use std::path::Path;

/// Restores whatever `argument` names into the empty data directory of `config`: a file, a pipe, an S3 object, or the
/// newest undamaged backup in a destination. With `at_ms`, ignores backups that were started after that time, and with
/// `cluster`, those of other clusters. Without
/// `confirmed`, only reports what would be done.
pub fn restore_from(
    config: &Config,
    argument: &Path,
    at_ms: Option<u64>,
    cluster: Option<u64>,
    options: RestoreOptions,
    confirmed: bool,
) -> Result<Restoration, RepairError> {
    let member_file = argument.join("member/snap/db");
    let location = Location::from_argument(if member_file.is_file() { &member_file } else { argument })?;
    if let (Location::Local(path), None) = (&location, at_ms.or(cluster))
        && !path.is_dir()
        && !is_encrypted_file(path)
    {
        return restore(config, path, options, confirmed);
    }
    let keys = config.backup_key.as_deref().map(Keys::read).transpose()?;
    let mut skipped = 0;
    let (incoming, url, origin) = Source::open(&location)?.read_newest_good(
        ReadOptions { keys: keys.as_ref(), at_ms, cluster, ..ReadOptions::default() },
        |error| {
            skipped += 1;
            logging::write_line(format!("balsa-node: trying an older backup, because {error}\n"));
        },
        |download| {
            let url = download.location().to_string();
            let incoming =
                Incoming::take(download, &url, config, options.skip_hash_check, check_restore_target)?;
            Ok::<_, RepairError>((incoming, url, download.origin.take()))
        },
    )?;
    let restoration = restore_incoming(config, &incoming, origin, options, confirmed)?;
    Ok(Restoration { source: Some(RestoreSource { url, skipped }), ..restoration })
}

/// Returns whether `path` is a regular file that is encrypted. A pipe is not opened, because it can be read only once.
fn is_encrypted_file(path: &Path) -> bool {
    path.is_file() && File::open(path).and_then(read_start).is_ok_and(|start| is_encrypted(&start))
}
