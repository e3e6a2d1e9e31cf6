//! The record of the clusters from which a synced file or directory has had its keys.

use crate::args::SyncArgs;
use crate::error::CliError;
use crate::files::synced_directory::{self, Directory};
use crate::files::trial::record_of;
use crate::requests::identity;
use balsa_client::internal::Lineage;
use balsa_client::internal::resolve_symlinks;
use balsa_client::{AtomicFile, Client};
use std::io::{self, Write as _};
use std::path::PathBuf;

/// The extension of the hidden record beside a synced file.
const EXTENSION: &str = "balsa-cluster";

/// The record of a target that may be updated from the running cluster.
pub(super) struct Origin<'a> {
    args: &'a SyncArgs,
    path: PathBuf,
    recorded: Lineage,
    next: Lineage,
}

impl<'a> Origin<'a> {
    /// Fails if the target has the keys of another cluster than `cluster` or its ancestors.
    pub(super) async fn check(
        client: &Client,
        args: &'a SyncArgs,
        cluster: Option<&str>,
    ) -> Result<Origin<'a>, CliError> {
        let path = if args.is_directory() {
            synced_directory::cluster_record(&args.file)
        } else {
            let target = resolve_symlinks(&args.file).unwrap_or_else(|_| args.file.clone());
            record_of(&target, EXTENSION)
        };

        // The record of a deleted file protects nothing.
        let recorded: Lineage = match std::fs::read_to_string(&path) {
            Ok(text) if args.file.exists() => text.split_whitespace().collect(),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return Err(CliError::Failed(format!("cannot read {}: {error}", path.display())));
            }
            _ => Lineage::default(),
        };
        let next = match cluster {
            Some(cluster) => identity::follow(client, recorded.clone(), cluster, &path).await?,
            None => recorded.clone(),
        };
        Ok(Origin { args, path, recorded, next })
    }

    /// Records the running cluster, before the target gets its keys. If that is a new one, first keeps a copy
    /// of the target, and returns its path.
    pub(super) fn record(self, directory: Option<&Directory>) -> io::Result<Option<PathBuf>> {
        if self.next == self.recorded {
            return Ok(None);
        }

        let copy = match (self.recorded.current(), directory) {
            (None, _) => None,
            (Some(old), Some(directory)) => Some(directory.save_all(old)?),
            (Some(old), None) => {
                let copy = record_of(&self.args.file, old);
                if !copy.exists() {
                    std::fs::copy(&self.args.file, &copy)?;
                }
                Some(copy)
            }
        };

        // Any user with write access to the target must be able to read the record.
        let mut record = AtomicFile::create_exact(&self.path, 0o644)?;
        writeln!(record, "{}", self.next)?;
        record.finish()?;
        Ok(copy)
    }
}
