//! The source of a restore: finding, downloading and verifying it.
//!
//! A maintenance Pod reads a destination that the installation has access to, so the data and the Secrets
//! stay in the Kubernetes cluster. This process reads any other source, and later uploads it to the
//! maintenance Pod.

use crate::backup::describe;
use crate::backup_settings::BackupSettings;
use crate::context::Context;
use crate::maintenance::{Input, MaintenancePod};
use crate::progress::Progress;
use crate::{Failure, Outcome};
use balsa_backup::archive::{is_packed, read_start, unpack};
use balsa_backup::{Download, Keys, Location, ReadOptions};
use balsa_etcd_snapshot::{Authentication, Snapshot, Summary, UNVERIFIED, convert_member_file, is_snapshot};
use balsa_wire::backup::{BackupAnswer, is_encrypted};
use balsa_wire::repair::{RestoreReport, RestoreSource};
use balsa_wire::time::{Moment, format_exactly};
use std::fmt;
use std::fs::File;
use std::io::Seek;
use std::path::PathBuf;
use std::time::Duration;

/// The command line arguments that select the source of a restore.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct SourceArgs {
    /// Backup file, snapshot written by `etcdctl snapshot save`, or destination of scheduled backups
    /// (s3://BUCKET/PREFIX/ or a directory), whose newest undamaged backup is used. A file may be packed with
    /// gzip, zip or tar
    pub file: PathBuf,
    /// Use the newest scheduled backup that was started at or before this time, such as "2026-03-01 14:30"
    /// (UTC)
    #[arg(long = "at", value_name = "TIME", value_parser = balsa_wire::zone::choose_backup_time)]
    pub at_ms: Option<u64>,
    /// Restore the keys as they were at this revision or time, such as 14:02 (UTC) or "1h ago", from the
    /// first backup after it
    #[arg(long, value_name = "WHEN", conflicts_with = "at_ms", value_parser = balsa_wire::zone::choose_moment)]
    pub rewind_to: Option<Moment>,
    /// Use the scheduled backups of this cluster, if the destination holds those of clusters that have forked
    #[arg(long, value_name = "ID", value_parser = balsa_backup::parse_cluster)]
    pub cluster: Option<u64>,
    /// Accept an etcd database without a checksum, such as member/snap/db of a member that no longer starts.
    /// Implies --local
    #[arg(long)]
    pub skip_hash_check: bool,
    /// Read the backup on this machine, with your own AWS_… variables. By default, a Pod reads it if the
    /// chart has backup.secret, or if it is on the volume of backup.existingClaim
    #[arg(long)]
    pub local: bool,
    /// File with the keys that decrypt scheduled backups. Implies --local
    #[arg(long, value_name = "FILE")]
    pub backup_key: Option<PathBuf>,
}

impl SourceArgs {
    fn rewind_argument(&self) -> Option<String> {
        self.rewind_to.map(|moment| format!("--rewind-to={moment}"))
    }
}

/// A verified source to restore from.
#[derive(Debug)]
pub struct Source {
    /// The path or URL of the chosen backup or snapshot.
    pub name: String,
    /// The description of its data.
    pub contents: Contents,
    /// The number of newer backups that were skipped because they are damaged.
    pub skipped: u64,
    /// The plaintext on this machine, or `None` if a maintenance Pod reads the source itself.
    file: Option<File>,
    /// The arguments with which a maintenance Pod has chosen the source.
    selection: Vec<String>,
    /// The argument `--rewind-to` for the maintenance Pod.
    rewind: Option<String>,
}

/// The data in a [`Source`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Contents {
    /// A Balsa backup.
    Backup(BackupAnswer),
    /// An etcd snapshot.
    Etcd(Summary),
}

impl Source {
    /// Finds the source that `args` select, and verifies all of it. Changes nothing in the installation.
    pub async fn verify(
        context: &Context,
        settings: &BackupSettings,
        args: &SourceArgs,
        timeout: Duration,
        progress: &mut Progress,
    ) -> Outcome<Source> {
        let location = Location::from_argument(&args.file)?;
        if is_read_by_pod(&location, args, settings) {
            progress.say(&format!("reading {location} in a Pod, with the installation's settings"));
            return verify_in_pod(context, &location, args, timeout).await;
        }

        let rewind = args.rewind_argument();
        let args = args.clone();
        let verified = tokio::task::spawn_blocking(move || verify_here(&location, &args)).await;
        let verified = verified.map_err(|error| Failure(error.to_string()))??;
        let source = Source { rewind, ..verified };

        if source.rewind.is_some() {
            // Only a node can tell whether the backup's history covers the moment.
            let (selection, input) = source.for_pod();
            let arguments = [&["restore", "--json"], &selection[..]].concat();
            let output =
                MaintenancePod::without_volume(context).run_on(&arguments, input, timeout, progress).await?;
            progress.say(&describe_rewind(&output).unwrap_or_default());
        }
        Ok(source)
    }

    /// Returns the arguments that name this source for `balsa-node restore`, and the input that the command
    /// needs.
    pub(super) fn for_pod(&self) -> (Vec<&str>, Input<'_>) {
        match &self.file {
            Some(file) => (
                ["-"].into_iter().chain(self.rewind.as_deref()).collect(),
                Input::Upload { file, name: &self.name },
            ),
            // The Pod must skip damaged backups itself, so that the new cluster records them. They would look
            // like a fork otherwise.
            None if self.skipped > 0 || self.rewind.is_some() => {
                (self.selection.iter().map(String::as_str).collect(), Input::Destination)
            }
            None => (vec![&self.name], Input::Destination),
        }
    }
}

impl Contents {
    /// Validates the user's choice about authentication, and returns the one that applies. `None` keeps the
    /// roles of a backup as they are.
    pub(super) fn authentication(&self, chosen: Option<Authentication>) -> Outcome<Option<Authentication>> {
        match self {
            Contents::Etcd(summary) => {
                summary.authentication(chosen).map(Some).map_err(|error| Failure(error.to_string()))
            }
            Contents::Backup(_) if chosen == Some(Authentication::Disabled) => Err(Failure(
                "--auth disabled is only for etcd snapshots. A Balsa backup contains its own roles".into(),
            )),
            Contents::Backup(_) => Ok(chosen),
        }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.name;
        match &self.contents {
            Contents::Backup(backup) => write!(f, "{name}: {}", describe(backup))?,
            Contents::Etcd(snapshot @ Summary { version, revision, leases, checksum, .. }) => write!(
                f,
                "{name}: snapshot of etcd {version}, revision {revision}, {leases} leases, {} bytes. Not imported: {}",
                checksum.bytes,
                snapshot.not_imported()
            )?,
        }

        if let Contents::Etcd(Summary { users: users @ 1.., roles, .. }) = &self.contents {
            write!(
                f,
                "\nIts users ({users}) and roles ({roles}) are imported if authentication is required. `balsa restore --auth required` \
                 without --yes lists the exceptions"
            )?;
        }

        match self.skipped {
            0 => Ok(()),
            skipped => write!(f, "\nwarning: skipped newer backups that are damaged: {skipped}"),
        }
    }
}

/// Returns whether a maintenance Pod reads `location`. A file on this machine wins over one on the backup
/// volume.
fn is_read_by_pod(location: &Location, args: &SourceArgs, settings: &BackupSettings) -> bool {
    let has_access = match location {
        Location::S3 { .. } => settings.has_credentials,
        Location::Local(path) => {
            settings.directory.as_ref().is_some_and(|directory| path.starts_with(directory))
                && !path.is_file()
        }
    };
    has_access && !args.local && !args.skip_hash_check && args.backup_key.is_none()
}

/// Verifies a backup with a dry run of `balsa-node restore`, in a Pod that mounts no member's volume.
async fn verify_in_pod(
    context: &Context,
    location: &Location,
    args: &SourceArgs,
    timeout: Duration,
) -> Outcome<Source> {
    let name = location.to_string();
    let cluster = args.cluster.map(|cluster| format!("--cluster={cluster:016x}"));
    let at = args.at_ms.map(|ms| format!("--at={}", format_exactly(ms)));
    let selection: Vec<String> =
        [name.clone()].into_iter().chain(at).chain(cluster).chain(args.rewind_argument()).collect();

    let arguments: Vec<&str> =
        ["restore", "--json"].into_iter().chain(selection.iter().map(String::as_str)).collect();
    let pod = MaintenancePod::without_volume(context);
    let output = pod.run_on(&arguments, Input::Destination, timeout, &mut Progress::quiet()).await;
    let output = output.map_err(|Failure(why)| {
        Failure(format!(
            "{why}\nA Pod tried to read the backup. To read it on this machine instead, add --local"
        ))
    })?;

    let RestoreReport { answer: response, source, .. } = parse_report(&output)?;
    if let Some(line) = describe_rewind(&output) {
        println!("{line}");
    }

    let RestoreSource { url, skipped } = source.unwrap_or(RestoreSource { url: name, skipped: 0 });
    if response.backup.cluster == "etcd" {
        return Err(Failure(format!(
            "{url} is an etcd snapshot, which must be read on this machine: add --local"
        )));
    }
    let contents = Contents::Backup(BackupAnswer { backup: response.backup, bytes: response.bytes });
    Ok(Source { name: url, contents, skipped, file: None, selection, rewind: args.rewind_argument() })
}

/// Parses the output of `balsa-node restore --json`.
pub(super) fn parse_report(output: &str) -> Outcome<RestoreReport> {
    serde_json::from_str(output)
        .map_err(|error| Failure(format!("cannot parse the restore report ({error}): {output}")))
}

/// Returns the line about `--rewind-to` from the output of `balsa-node restore --json`.
pub(super) fn describe_rewind(output: &str) -> Option<String> {
    let report: serde_json::Value = serde_json::from_str(output).ok()?;
    Some(format!("rewound to {}", report["rewound"]["text"].as_str()?))
}

/// Verifies a source on this machine. Blocks.
fn verify_here(location: &Location, args: &SourceArgs) -> Outcome<Source> {
    let Location::Local(path) = location else { return download(location, args) };
    if path.is_dir() {
        return download(location, args);
    }

    let failure = |error: &dyn fmt::Display| Failure(format!("{}: {error}", path.display()));
    if path.as_os_str() == "-" || path.metadata().is_ok_and(|data| !data.is_file()) {
        let why = "the backup must be a file, not a pipe, because it is verified first and then read again";
        return Err(failure(&why));
    }

    // Only a plain file that needs no conversion or selection is verified in place, without a copy.
    let start = File::open(path).and_then(read_start).map_err(|error| failure(&error))?;
    let needs_conversion = is_encrypted(&start) || is_packed(&start) || args.skip_hash_check;
    let has_selection = args.at_ms.is_some() || args.cluster.is_some();
    if needs_conversion || has_selection {
        return download(location, args);
    }
    verify_file(path.display().to_string(), File::open(path).map_err(|error| failure(&error))?)
}

/// Verifies a backup or an etcd snapshot. The sizes of a snapshot's keys and values are checked later, by the
/// maintenance Pod, which has the nodes' settings.
fn verify_file(name: String, mut file: File) -> Outcome<Source> {
    let failure = |error: &dyn fmt::Display| Failure(format!("{name}: {error}"));
    let mut from_start = || file.rewind().and_then(|()| file.try_clone()).map_err(|error| failure(&error));

    let start = read_start(from_start()?).map_err(|error| failure(&error))?;
    let contents = if is_snapshot(&start) {
        let summary = Snapshot::open(from_start()?).and_then(|snapshot| snapshot.summary());
        Contents::Etcd(summary.map_err(|error| failure(&error))?)
    } else {
        let location = Location::Local(name.clone().into());
        Contents::Backup(Download::new(location, Box::new(from_start()?), None)?.verify()?)
    };

    let file = Some(from_start()?);
    Ok(Source { name, contents, skipped: 0, file, selection: Vec::new(), rewind: None })
}

/// Copies the plaintext of the newest undamaged backup at `location` into a temporary file.
fn download(location: &Location, args: &SourceArgs) -> Outcome<Source> {
    let keys = args.backup_key.as_deref().map(Keys::read).transpose()?;
    let options = ReadOptions {
        keys: keys.as_ref(),
        at_ms: args.at_ms,
        covering: args.rewind_to,
        cluster: args.cluster,
        ..ReadOptions::default()
    };

    let mut skipped = 0;
    let source = balsa_backup::Source::open(location)?.read_newest_good(
        options,
        |error| {
            skipped += 1;
            eprintln!("trying an older backup, because {error}");
        },
        |download| save(download, args),
    )?;

    if skipped > 0 {
        eprintln!(
            "warning: move the damaged backups out of {location}, or a later restore takes them for a fork"
        );
    }
    Ok(Source { skipped, ..source })
}

/// Saves a download in a file without a name, which no other user can open and which never outlives this
/// process.
fn save(download: &mut Download, args: &SourceArgs) -> Outcome<Source> {
    let name = download.location().to_string();
    let directory = std::env::temp_dir();
    let file =
        tempfile::tempfile().and_then(|mut file| unpack(download, &directory, &mut file).map(|()| file));
    let file = file.map_err(|error| {
        Failure(format!("cannot unpack {name} into {} (TMPDIR): {error}", directory.display()))
    })?;

    if args.skip_hash_check
        && convert_member_file(&file).map_err(|error| Failure(format!("{name}: {error}")))?
    {
        eprintln!("warning: {UNVERIFIED}");
    }
    verify_file(name, file)
}

#[cfg(test)]
mod tests;
