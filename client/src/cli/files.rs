//! `balsa export` and `balsa import`: keys in human-readable files.
//!
//! Invariants: a file is either parsed completely or rejected before anything is written, and importing an unchanged export
//! changes no value, even if the format is lossy. Keys in a file are relative to the prefix.

use super::args::{ExportArgs, FileFormat, ImportArgs};
use super::error::CliError;
use super::formats::{self, PLAIN_TEXT, Parsed};
use super::output::Output;
use super::signals::ShutdownSignals;
use super::{batch, history, input, restore, revisions};
use crate::Client;
use crate::atomic_file::{AtomicFile, is_stdout};
use balsa_wire::kv::Item;
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;
use tokio::io::AsyncReadExt as _;

pub(super) async fn export(client: &Client, output: &Output, args: ExportArgs) -> Result<(), CliError> {
    let at = revisions::resolve_if_given(client, output, args.revision).await?;
    save(output, history::items(client, &args.prefix, at).await?, args)
}

/// Exports keys from a backup. Only `balsa-node` knows its format.
pub(super) async fn export_backup(output: &Output, args: ExportArgs) -> Result<(), CliError> {
    let binary = restore::node_binary();
    let failed = |error: &dyn std::fmt::Display| {
        CliError::Failed(format!("cannot read the backup with {}: {error}", binary.display()))
    };
    let mut signals = ShutdownSignals::listen()?;
    let scratch = tempfile::tempdir().map_err(|error| failed(&error))?;
    let mut command = tokio::process::Command::new(&binary);
    command.args(["export", "--scratch"]).arg(scratch.path());
    command
        .args(args.revision.map(|at| format!("--at={at}")))
        .args(args.cluster.iter().flat_map(|id| ["--cluster", id]));
    command.envs(args.backup_key.iter().map(|file| ("BALSA_BACKUP_KEY", file)));
    // In its own process group, the child outlives a signal that kills this process, and deletes the decrypted copy.
    command.arg("--").args(&args.from).arg(&args.prefix).stdout(Stdio::piped()).process_group(0);
    let mut child = command.spawn().map_err(|error| {
        failed(&format!("cannot run it ({error}); install it next to balsa or on the PATH"))
    })?;
    let (mut stdout, mut printed) = (child.stdout.take().ok_or_else(|| failed(&"no output"))?, Vec::new());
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

fn save(output: &Output, found: BTreeMap<String, Item>, args: ExportArgs) -> Result<(), CliError> {
    let mut found = relative(found, &args.prefix);
    found.retain(|item| !args.skip_leased || item.lease.is_none());
    let text = formats::write(&found, args.format, args.nested)
        .map_err(|error| CliError::Failed(format!("{error:#}")))?;
    let file = args.file.as_ref().filter(|file| !is_stdout(file));
    if found.is_empty() {
        let kind = if args.skip_leased { "key without a lease" } else { "key" };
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
    warn_about_export(output, &found, &args);
    let Some(file) = file else {
        output.bytes(output.multiline(&text).as_bytes());
        return Ok(());
    };
    replace(file, text.as_bytes())?;
    output.note(&format!("exported {} keys to {}", found.len(), file.display()));
    if args.format == FileFormat::Json
        && formats::by_name(file).is_some_and(|named| named != FileFormat::Json)
    {
        output.note("warning: the file contains JSON, despite its name; choose another format with --format");
    }
    Ok(())
}

fn warn_about_export(output: &Output, found: &[Item], args: &ExportArgs) {
    let mut lossy = found.iter().filter(|item| !formats::is_preserved(item, args.format));
    if let Some(first) = lossy.next() {
        let key = output.escaped(&first.key);
        let values = match lossy.count() {
            0 => format!("`{key}`"),
            others => format!("{} values, such as `{key}`", others + 1),
        };
        output.note(&format!(
            "warning: this format does not preserve the type or exact bytes of {values}; --format items does"
        ));
    }
    output.warn_about(
        keys(found, |item| item.lease.is_some()),
        "importing this file makes leased keys permanent; --skip-leased leaves them out",
    );
    output.warn_about(
        keys(found, |item| args.nested && formats::is_split(item, args.format)),
        "`import --flatten` would split this into other keys",
    );
    warn_about_other_folders(output, &args.prefix, found);
}

/// Warns if a prefix such as `app` has matched both `app/x` and `apple/y`.
fn warn_about_other_folders(output: &Output, prefix: &str, found: &[Item]) {
    if !prefix.is_empty() && !prefix.ends_with('/') && found.iter().any(|item| item.key.starts_with('/')) {
        let others: Vec<_> =
            keys(found, |item| !item.key.starts_with('/')).map(|key| format!("{prefix}{key}")).collect();
        output.warn_about(others.iter(), "included because the prefix does not end with a slash");
    }
}

/// Removes `prefix` from the keys.
pub(super) fn relative(found: BTreeMap<String, Item>, prefix: &str) -> Vec<Item> {
    found.into_values().map(|item| Item { key: item.key[prefix.len()..].to_owned(), ..item }).collect()
}

/// Replaces a file atomically.
pub(super) fn replace(file: &Path, contents: &[u8]) -> Result<(), CliError> {
    let written = AtomicFile::create(file).and_then(|mut out| {
        out.write_all(contents)?;
        out.finish()
    });
    written.map_err(|error| {
        let is_mounted = error.kind() == std::io::ErrorKind::ResourceBusy;
        let hint = if is_mounted { "; in a container, mount its directory instead of the file" } else { "" };
        CliError::Failed(format!("cannot write {}: {error}{hint}", file.display()))
    })
}

pub(super) async fn import(client: &Client, output: &Output, args: ImportArgs) -> Result<(), CliError> {
    let name = if is_stdout(&args.file) { Path::new("standard input") } else { &args.file }.display();
    let source =
        input::open(&args.file).map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    let Parsed { format, items, warnings } = formats::read(source, &args.file, args.format, args.flatten)
        .map_err(|error| CliError::Usage(format!("{name}: {error:#}")))?;
    if items.is_empty() && args.prune {
        return Err(CliError::Usage("the file has no keys, so --prune would delete everything".to_owned()));
    }
    // The output of a failed command, such as `error: connection refused`, is valid YAML too.
    if args.prune
        && format == FileFormat::Yaml
        && args.format.or(formats::by_name(&args.file)) != Some(format)
    {
        return Err(CliError::Usage(format!(
            "{name} looks like YAML; with --prune, confirm that with --format yaml"
        )));
    }
    for (problem, keys) in &warnings {
        output.warn_about(keys.iter(), problem);
    }
    let mut now = history::items(client, &args.prefix, None).await?;
    let mut wanted = BTreeMap::new();
    for mut entry in items {
        let key = format!("{}{}", args.prefix, entry.key);
        if args.skip_leased && entry.lease.is_some() {
            now.remove(&key);
            continue;
        }
        let becomes_plain = args.plain && is_json_string(&entry);
        let unchanged = now.get(&key).filter(|old| formats::is_export_of(&entry, old, format));
        match unchanged {
            Some(old) if old.content_type.is_some() || !becomes_plain => entry = old.clone(),
            _ if becomes_plain => entry.content_type = Some(PLAIN_TEXT.to_owned()),
            _ => {}
        }
        wanted.insert(key.clone(), Item { key, ..entry });
    }
    warn_about_import(output, &args.prefix, &now, &wanted);
    now.retain(|key, old| {
        wanted.contains_key(key) || (args.prune && !(args.skip_leased && old.lease.is_some()))
    });
    batch::import(client, output, &args.prefix, batch::changes(&now, wanted), args.dry_run).await
}

fn warn_about_import(
    output: &Output,
    prefix: &str,
    now: &BTreeMap<String, Item>,
    wanted: &BTreeMap<String, Item>,
) {
    let warn =
        |problem, applies: &dyn Fn(&Item) -> bool| output.warn_about(keys(wanted.values(), applies), problem);
    warn(
        "no slash separates the name from the prefix; end the prefix with a slash to import into a folder",
        &|item| prefix.ends_with(char::is_alphanumeric) && item.key[prefix.len()..].starts_with(|c| c != '/'),
    );
    warn("the prefix ends with a slash, and the name starts with another", &|item| {
        prefix.ends_with('/') && item.key[prefix.len()..].starts_with('/')
    });
    warn("leases are not imported, so this becomes permanent; --skip-leased leaves it out", &|item| {
        item.lease.is_some() && now.get(&item.key).is_none_or(|old| old.lease.is_none())
    });
    warn(
        "plain text becomes a JSON string, which etcd clients read with quotes; use --plain to avoid that",
        &|item| is_json_string(item) && now.get(&item.key).is_some_and(|old| old.content_type.is_some()),
    );
}

fn is_json_string(item: &Item) -> bool {
    item.content_type.is_none() && item.value.as_ref().is_some_and(|value| value.get().starts_with('"'))
}

fn keys<'a>(
    items: impl IntoIterator<Item = &'a Item>,
    filter: impl Fn(&Item) -> bool,
) -> impl Iterator<Item = &'a String> {
    items.into_iter().filter(move |item| filter(item)).map(|item| &item.key)
}
