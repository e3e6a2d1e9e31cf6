//! `balsa export`: keys in human-readable files, relative to their prefix.
//!
//! Invariant: importing an unchanged export changes no value, even if the format is lossy.

use super::restore;
use crate::args::prefix::DELIMITER;
use crate::args::{ExportArgs, FileFormat};
use crate::error::CliError;
use crate::files::formats;
use crate::output::{Output, hints};
use crate::process::signals::Signals;
use crate::requests::keys::{self, Items, relative};
use crate::requests::revisions;
use balsa_client::Client;
use balsa_client::{AtomicFile, is_stdout};
use balsa_wire::address;
use balsa_wire::backup_status::NewestBackup;
use balsa_wire::kv::Item;
use balsa_wire::time::Moment;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use tokio::io::AsyncReadExt as _;

pub(super) async fn export(client: &Client, output: &Output, args: ExportArgs) -> Result<(), CliError> {
    let at = revisions::resolve_if_given(client, output, args.revision, &args.prefix).await?;
    let (items, _) = keys::read(client, &args.prefix, at).await?;
    save(output, items, args)
}

/// Says how a scheduled backup can give the folder of a key or prefix at a moment that the history no longer reaches.
pub(crate) async fn suggest_backup(output: &Output, endpoints: &str, name: &str, moment: Moment) {
    let Ok(client) = Client::builder().endpoints(address::endpoints(endpoints)).build() else { return };
    let Some(backups) = client.status().await.ok().and_then(|status| status.backups) else { return };

    // A backup has the history of its own time, so it must be later than the moment.
    let is_later = |newest: NewestBackup| match moment {
        Moment::Revision(revision) => newest.revision >= revision,
        Moment::Time(time_ms) => newest.time_ms >= time_ms,
    };
    if backups.newest.is_some_and(is_later) {
        let folder = &name[..name.rfind(DELIMITER).map_or(0, |at| at + 1)];
        hints::how_to_export_backup(output, folder, &backups.destination, moment);
    }
}

/// Exports keys from a backup. Only `balsa-node` knows its format.
pub(super) async fn export_backup(output: &Output, args: ExportArgs) -> Result<(), CliError> {
    let binary = restore::node_binary();
    let failed = |error: &dyn std::fmt::Display| {
        CliError::Failed(format!("cannot read the backup with {}: {error}", binary.display()))
    };
    let mut signals = Signals::for_shutdown()?;

    // The container image has no directory for temporary files, and must be able to export a member's
    // set-aside data.
    let data_directory = args.from.as_ref().map(Path::new).filter(|from| from.join("identity.json").exists());
    let scratch = data_directory
        .map_or_else(tempfile::tempdir, tempfile::tempdir_in)
        .map_err(|error| failed(&error))?;

    let mut command = export_command(&binary, scratch.path(), &args);
    let mut child = command.spawn().map_err(|error| {
        failed(&format!("cannot run it ({error}); install it next to balsa or on the PATH"))
    })?;
    let mut stdout = child.stdout.take().ok_or_else(|| failed(&"no output"))?;

    let mut printed = Vec::new();
    tokio::select! {
        read = stdout.read_to_end(&mut printed) => read.map_err(|error| failed(&error))?,
        _ = signals.recv() => {
            // Returning deletes the decrypted copy, once nothing adds to it.
            child.kill().await.map_err(|error| failed(&error))?;
            return Err(failed(&"interrupted"));
        }
    };
    if !child.wait().await.map_err(|error| failed(&error))?.success() {
        return Err(CliError::Failed("nothing was exported".to_owned()));
    }

    let items = serde_json::Deserializer::from_slice(&printed).into_iter::<Item>();
    let found: Result<_, _> = items.map(|item| item.map(|item| (item.key.clone(), item))).collect();
    save(output, found.map_err(|error| failed(&error))?, args)
}

/// Returns the `balsa-node` command that prints the items of a backup.
fn export_command(binary: &Path, scratch: &Path, args: &ExportArgs) -> tokio::process::Command {
    let mut command = tokio::process::Command::new(binary);
    command.args(["export", "--scratch"]).arg(scratch);
    if let Some(at) = args.revision {
        command.arg(format!("--at={at}"));
    }
    if let Some(id) = &args.cluster {
        command.arg("--cluster").arg(id);
    }
    if let Some(file) = &args.backup_key {
        command.env("BALSA_BACKUP_KEY", file);
    }
    command.arg("--").args(&args.from).arg(&args.prefix).stdout(Stdio::piped());

    // In its own process group, the child outlives a signal that kills this process, and deletes the
    // decrypted copy.
    command.process_group(0);
    command
}

/// Writes the items to the file or to standard output.
fn save(output: &Output, found: Items, args: ExportArgs) -> Result<(), CliError> {
    let file = args.file.as_ref().filter(|file| !is_stdout(file));
    let format = args.format.or_else(|| formats::by_name(file?)).unwrap_or(FileFormat::Json);

    // Only the format items tells an import that a key had a lease.
    let keeps_leased = args.include_leased || (format == FileFormat::Items && !args.skip_leased);
    let mut found = relative(found, &args.prefix);
    let leased = Vec::from_iter(found.extract_if(.., |item| item.lease.is_some() && !keeps_leased));
    if !args.skip_leased {
        if found.is_empty() && !leased.is_empty() {
            let why =
                "all keys have a TTL or lease; add --include-leased to export them, or else --skip-leased";
            return Err(CliError::Usage(why.to_owned()));
        }
        let what = "left out because of a TTL or lease; --include-leased exports such keys";
        output.note_keys(leased.iter().map(|item| &item.key), what);
    }
    let text = formats::write(&found, format, args.nested)
        .map_err(|error| CliError::Failed(format!("{error:#}")))?;

    // A mistyped prefix must not replace a file that has contents.
    if found.is_empty() {
        let kind = if leased.is_empty() { "key" } else { "key without a lease" };
        let nothing = format!("no {kind} starts with `{}`", output.escaped(&args.prefix));
        if let Some(file) = file
            && !args.allow_empty
            && file.metadata().is_ok_and(|old| old.is_file() && old.len() > text.len() as u64)
        {
            return Err(CliError::Failed(format!(
                "{nothing}, so {} was left unchanged; --allow-empty empties it",
                file.display()
            )));
        }
        output.note(&nothing);
    }

    let Some(file) = file else {
        output.bytes(output.multiline(&text).as_bytes());
        return Ok(());
    };

    write(output, file, AtomicFile::create_private(file), text.as_bytes())?;
    output.note(&format!("exported {} keys to {}", found.len(), file.display()));
    Ok(())
}

/// Replaces a file atomically. Without a `mode`, it keeps its permissions.
pub(super) fn replace(
    output: &Output,
    file: &Path,
    contents: &[u8],
    mode: Option<u32>,
) -> Result<(), CliError> {
    let created = mode.map_or_else(|| AtomicFile::create(file), |mode| AtomicFile::create_exact(file, mode));
    write(output, file, created, contents)
}

/// Writes and finishes the replacement of `file`.
fn write(
    output: &Output,
    file: &Path,
    created: std::io::Result<AtomicFile>,
    contents: &[u8],
) -> Result<(), CliError> {
    let written = created.and_then(|mut out| {
        out.write_all(contents)?;
        let lost = out.lost().join(" and ");
        out.finish()?;
        if !lost.is_empty() {
            output.note(&format!(
                "warning: {} has lost {lost}; check that its readers still get it",
                file.display()
            ));
        }
        Ok(())
    });

    written.map_err(|error| {
        let is_mounted = error.kind() == std::io::ErrorKind::ResourceBusy;
        let hint = if is_mounted { "; in a container, mount its directory instead of the file" } else { "" };
        CliError::Failed(format!("cannot write {}: {error}{hint}", file.display()))
    })
}
