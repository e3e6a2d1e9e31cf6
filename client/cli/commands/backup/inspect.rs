//! `balsa backup --list`, `--verify` and `--delete-cluster`, which work on existing backups without
//! contacting a node.

use crate::args::BackupArgs;
use crate::error::CliError;
use crate::files::input;
use crate::output::table::{Cell, size, table};
use crate::output::{Output, backup_text};
use balsa_backup::{Backup, Catalog, Destination, Download, Keys, Location, ReadOptions, Source};
use balsa_client::VerifyError;
use balsa_client::internal::verify_from;
use balsa_wire::backup::{BackupAnswer, BackupError, is_encrypted, mistaken};
use balsa_wire::duration::spoken;
use balsa_wire::setting;
use balsa_wire::time;
use serde::Serialize;
use std::io::{self, Cursor, Read as _};
use std::path::Path;
use std::time::{SystemTime, UNIX_EPOCH};

/// How many leading bytes are inspected to identify the format of a file.
const START_BYTES: u64 = 64;
/// The environment variable that replaces `--backup-key`.
const KEY_VARIABLE: &str = "BALSA_BACKUP_KEY";
/// The maximum number of other files that `--list` names.
const OTHERS_MAX: usize = 3;

/// Lists or verifies backups, on a thread that may block.
pub(crate) async fn inspect(output: &Output, args: BackupArgs) -> Result<(), CliError> {
    let output = output.clone();
    let inspected = tokio::task::spawn_blocking(move || {
        let location = Location::from_argument(&args.file)?;
        match args.delete_cluster {
            Some(cluster) => delete_cluster(&location, cluster, args.yes, &output),
            None if args.list => {
                list(&location, &Destination::open(&location)?.catalog()?, &output);
                Ok(())
            }
            None => verify(&location, &args, &output),
        }
    });
    inspected.await.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()))
}

/// A backup in the output of `--list`.
#[derive(Serialize)]
struct Listed {
    /// The time at which the backup was started, in a form that `--at` accepts.
    time: String,
    time_ms: u64,
    age_ms: u64,
    bytes: u64,
    revision: u64,
    cluster: String,
    encrypted: bool,
    verified: bool,
    name: String,
    url: String,
}

impl Listed {
    fn new(Backup { name, bytes, is_verified, .. }: Backup, location: &Location, now_ms: u64) -> Listed {
        Listed {
            time: time::format(name.time_ms),
            time_ms: name.time_ms,
            age_ms: now_ms.saturating_sub(name.time_ms),
            bytes,
            revision: name.revision,
            cluster: format!("{:016x}", name.cluster),
            encrypted: name.is_encrypted,
            verified: is_verified,
            name: name.to_string(),
            url: location.join(&name.to_string()).to_string(),
        }
    }

    fn row(&self, age: String, size: String) -> [String; 8] {
        [
            self.time.clone(),
            age,
            size,
            self.revision.to_string(),
            self.cluster.clone(),
            if self.encrypted { "encrypted" } else { "plain" }.to_owned(),
            if self.verified { "verified" } else { "unverified" }.to_owned(),
            self.name.clone(),
        ]
    }
}

fn delete_cluster(
    location: &Location,
    cluster: u64,
    is_confirmed: bool,
    output: &Output,
) -> Result<(), CliError> {
    let destination = Destination::open(location)?;
    let mut catalog = destination.catalog()?;

    // Reduce the catalog to this cluster's backups, and list them.
    let of_other_clusters = catalog.backups.extract_if(.., |backup| backup.name.cluster != cluster);
    let remaining = of_other_clusters.filter(|backup| backup.is_verified).count();
    catalog.others.clear();
    if !catalog.backups.is_empty() {
        list(location, &catalog, output);
    } else if catalog.claims.iter().all(|claim| claim.cluster != cluster) {
        return Err(CliError::Failed(format!("{location} has no backup of cluster {cluster:016x}")));
    }

    let counts = format!(
        "backups of cluster {cluster:016x}: {}; verified backups of other clusters: {remaining}",
        catalog.backups.len()
    );
    if is_confirmed {
        destination.delete_cluster(cluster)?;
        output.note(&format!("deleted {counts}"));
    } else {
        output.note(&format!("nothing was done; --yes deletes {counts}"));
    }
    Ok(())
}

fn list(location: &Location, catalog: &Catalog, output: &Output) {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64;
    let backups = catalog.backups.iter().map(|backup| Listed::new(*backup, location, now_ms));
    if catalog.backups.is_empty() {
        output.note(&format!("{location} holds no scheduled backups"));
    } else if output.is_terminal() {
        let head = ["time", "age", "size", "revision", "cluster", "format", "state", "name"];
        let rows = backups.map(|it| it.row(spoken(it.age_ms), size(it.bytes)).map(Cell::plain).to_vec());
        output.line(table(&head, rows).trim_end());
    } else {
        for backup in backups {
            let text =
                || backup.row((backup.age_ms / 1_000).to_string(), backup.bytes.to_string()).join("\t");
            if !output.line(&output.render(&backup, text)) {
                break;
            }
        }
    }

    if !catalog.others.is_empty() {
        let (named, rest) = catalog.others.split_at(catalog.others.len().min(OTHERS_MAX));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let names = named.join(", ");
        output.note(&format!(
            "not listed, because they are not scheduled backups: {}{more}",
            output.escaped(&names)
        ));
    }
}

/// The output of `--verify`.
#[derive(Serialize)]
struct Verified {
    #[serde(flatten)]
    summary: BackupAnswer,
    /// The location of the backup, unless the user named a local file or a pipe.
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
}

fn verify(location: &Location, args: &BackupArgs, output: &Output) -> Result<(), CliError> {
    let verified = match location {
        Location::Local(path)
            if args.at.or(args.cluster).is_none() && (path.as_os_str() == "-" || !path.is_dir()) =>
        {
            Verified { summary: verify_file(path, args)?, url: None }
        }
        // Unlike a restore, this never falls back to an older backup: the user wants to know whether the
        // newest is good.
        _ => {
            let keys = keys(args)?;
            let options = ReadOptions {
                keys: keys.as_ref(),
                at_ms: args.at,
                cluster: args.cluster,
                ..ReadOptions::default()
            };
            let mut download = Source::open(location)?.newest(options)?;
            Verified { summary: download.verify()?, url: Some(download.location().to_string()) }
        }
    };

    if !args.quiet {
        let from = verified.url.as_ref().map(|url| format!(", in {}", output.text(url))).unwrap_or_default();
        output.print_response(&verified, || backup_text(&verified.summary) + &from);
    }
    Ok(())
}

/// Verifies a file or a pipe. The path `-` means standard input.
fn verify_file(path: &Path, args: &BackupArgs) -> Result<BackupAnswer, CliError> {
    let name = path.display();
    let unreadable = |error: io::Error| CliError::Usage(format!("cannot read {name}: {error}"));

    // A pipe cannot be rewound, so the bytes that identify the format are put back in front of the rest.
    let mut file = input::open(path).map_err(unreadable)?;
    let mut start = Vec::new();
    file.by_ref().take(START_BYTES).read_to_end(&mut start).map_err(unreadable)?;
    let file = Cursor::new(start.clone()).chain(file);

    if is_encrypted(&start) {
        let location = Location::Local(path.to_owned());
        return Ok(Download::new(location, Box::new(file), keys(args)?.as_ref())?.verify()?);
    }
    verify_from(file).map_err(|error| match error {
        VerifyError::Unreadable(error) => unreadable(error),
        VerifyError::Bad(error) => {
            let what = mistaken(&start).filter(|_| error == BackupError::NotABackup);
            let what = what.map_or_else(String::new, |what| format!("; {what}"));
            CliError::Failed(format!("{name}: {error}{what}"))
        }
    })
}

/// Reads the file that `--backup-key` or its environment variable names. An empty variable counts as unset.
fn keys(args: &BackupArgs) -> Result<Option<Keys>, CliError> {
    let variable =
        || std::env::var_os(KEY_VARIABLE).filter(|text| text.to_str().map(setting::bare) != Some(""));
    let Some(text) = args.backup_key.clone().or_else(variable) else { return Ok(None) };

    let path = setting::path(&text)
        .map_err(|why| CliError::Usage(format!("cannot use the backup key {}: {why}", text.display())))?;
    Keys::read(&path).map(Some).map_err(|error| CliError::Usage(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_the_largest_unit() {
        assert_eq!(
            [1_023, 1_536, 200 << 20, 3 << 30].map(size),
            ["1023 B", "1.5 KiB", "200.0 MiB", "3.0 GiB"]
        );
    }
}
