//! The changes that make a prefix equal to a file, for `apply`, `import` and `diff --file`.
//!
//! A file is either parsed completely or rejected. Its keys are relative to the prefix.

use super::args::{FileFormat, Hazard, SourceArgs};
use super::batch::{self, Change};
use super::error::CliError;
use super::formats::{self, PLAIN_TEXT, Parsed};
use super::input;
use super::keys::{self, Items, matching};
use super::output::{Output, name};
use crate::{Client, is_stdout};
use balsa_wire::kv::Item;
use std::collections::BTreeMap;
use std::path::Path;

/// The treatment of keys that are not in the file, and of keys with a lease.
#[derive(Clone, Copy)]
pub(super) struct Mode {
    /// Whether keys that are not in the file are deleted.
    pub(super) prune: bool,
    pub(super) leased: Leased,
    /// Whether errors must not quote the file.
    pub(super) hide_values: bool,
}

/// The treatment of keys with a lease or a TTL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Leased {
    /// They are written and pruned like other keys.
    Included,
    /// They are not pruned, and the file's entries that had a lease are left out.
    Skipped,
    /// They are not written either.
    Untouched,
}

impl Mode {
    pub(super) const APPLY: Mode = Mode { prune: true, leased: Leased::Untouched, hide_values: false };
}

pub(super) struct Plan {
    pub(super) prefix: String,
    /// The revision at which the keys were read.
    pub(super) revision: u64,
    /// The revisions of the keys without a lease at that time.
    pub(super) unleased: BTreeMap<String, u64>,
    pub(super) changes: Vec<Change>,
    pub(super) is_file_empty: bool,
}

impl Plan {
    /// Reads the file and then the keys, and warns about likely mistakes in the file.
    pub(super) async fn read(
        client: &Client,
        output: &Output,
        prefix: &str,
        file: &Path,
        source: &SourceArgs,
        mode: Mode,
    ) -> Result<Plan, CliError> {
        let parsed = parse(file, source, mode)?;
        for (problem, keys) in &parsed.warnings {
            output.warn_about(keys.iter(), problem);
        }
        let is_file_empty = parsed.items.is_empty();
        let (mut now, revision) = keys::read(client, prefix, None).await?;
        let unleased = now.values().filter(|item| item.lease.is_none());
        let unleased = unleased.map(|item| (item.key.clone(), item.revision)).collect();
        let (mut wanted, mut left_alone) = (Items::new(), Vec::new());
        for entry in parsed.items {
            let key = format!("{prefix}{}", entry.key);
            let is_leased_now = now.get(&key).is_some_and(|old| old.lease.is_some());
            if mode.leased != Leased::Included && entry.lease.is_some()
                || mode.leased == Leased::Untouched && is_leased_now
            {
                now.remove(&key);
                left_alone.push(key);
                continue;
            }
            let item = stored_form(entry, now.get(&key), parsed.format, source.plain);
            wanted.insert(key.clone(), Item { key, ..item });
        }
        if mode.leased == Leased::Untouched {
            output.warn_about(left_alone.iter(), "in the file, but left alone because of a TTL or lease");
        }
        warn_about_entries(output, prefix, &now, &wanted);
        now.retain(|key, old| {
            wanted.contains_key(key) || mode.prune && (mode.leased == Leased::Included || old.lease.is_none())
        });
        let changes = batch::changes(now, wanted);
        let large = changes
            .iter()
            .filter(|change| change.value_bytes() > batch::TXN_BYTES_MAX)
            .map(|change| &change.key);
        output.warn_about(large, "larger than 1 MiB, the default limit of a value");
        Ok(Plan { prefix: prefix.to_owned(), revision, unleased, changes, is_file_empty })
    }

    pub(super) fn deleted(&self) -> impl Iterator<Item = &str> + Clone {
        self.changes.iter().filter(|change| change.new.is_none()).map(|change| change.key.as_str())
    }

    /// Returns the reasons to suspect a mistake in the file.
    pub(super) fn hazards(&self) -> Vec<(Hazard, String)> {
        let mut all = Vec::new();
        let deleted = self.deleted().filter(|key| self.unleased.contains_key(*key)).count();
        let existing = self.unleased.len();
        if self.is_file_empty {
            all.push((Hazard::EmptyFile, "the file has no keys".to_owned()));
        } else if 2 * deleted > existing {
            all.push((
                Hazard::MassDelete,
                format!("this deletes {deleted} of the {existing} keys with the prefix"),
            ));
        }
        all
    }

    /// Warns where `apply` would fail.
    pub(super) fn warn_about_hazards(&self, output: &Output) {
        for (hazard, why) in self.hazards() {
            output.note(&format!(
                "warning: {}; `balsa apply` would need --allow {}",
                output.escaped(&why),
                name(&hazard)
            ));
        }
    }
}

fn parse(file: &Path, source: &SourceArgs, mode: Mode) -> Result<Parsed, CliError> {
    let name = if is_stdout(file) { Path::new("standard input") } else { file }.display();
    let text = input::open(file).map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    let parsed = formats::read(text, file, source.format, source.flatten)
        .map_err(|error| CliError::Usage(format!("{name}: {}", describe(&error, mode.hide_values))))?;
    let is_import = mode.leased != Leased::Untouched;
    if parsed.items.is_empty() && mode.prune && is_import {
        return Err(CliError::Usage("the file has no keys, so --prune would delete everything".to_owned()));
    }
    // The output of a failed command, such as `error: connection refused`, is valid YAML too.
    if mode.prune
        && parsed.format == FileFormat::Yaml
        && source.format.or(formats::by_name(file)) != Some(parsed.format)
    {
        let when = if is_import { "with --prune, " } else { "" };
        return Err(CliError::Usage(format!(
            "{name} looks like YAML; {when}confirm that with --format yaml"
        )));
    }
    Ok(parsed)
}

/// Describes an error in a file. Parsers quote what they reject, so with `hide_values` only the line's number is kept.
fn describe(error: &anyhow::Error, hide_values: bool) -> String {
    let text = format!("{error:#}");
    if !hide_values {
        return text;
    }
    let numbers = text
        .split("line ")
        .skip(1)
        .filter_map(|rest| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok());
    let place = numbers.last().map(|line: u64| format!(" at line {line}")).unwrap_or_default();
    format!("the file is invalid{place}; run without --hide-values to see why")
}

/// Returns the item to store for a file's entry. That is the old item if the entry is its export.
fn stored_form(entry: Item, old: Option<&Item>, format: FileFormat, plain: bool) -> Item {
    let becomes_plain = plain && is_json_string(&entry);
    match old.filter(|old| formats::is_export_of(&entry, old, format)) {
        Some(old) if old.content_type.is_some() || !becomes_plain => old.clone(),
        _ if becomes_plain => Item { content_type: Some(PLAIN_TEXT.to_owned()), ..entry },
        _ => entry,
    }
}

fn warn_about_entries(output: &Output, prefix: &str, now: &Items, wanted: &Items) {
    let warn = |problem, applies: &dyn Fn(&Item) -> bool| {
        output.warn_about(matching(wanted.values(), applies), problem)
    };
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
