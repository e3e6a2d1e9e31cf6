//! The input of `apply`, `import` and `diff --file`: a file or a directory, with its overlays.

mod blank;
mod directory;
#[cfg(test)]
mod tests;
mod unfinished;

pub(crate) use blank::blank_overlay_hazard;

use super::exclude::Exclusions;
use super::formats::{self, Parsed};
use super::input;
use crate::args::{Hazard, SourceArgs};
use crate::error::CliError;
use crate::output::without_values;
use balsa_client::is_stdout;
use std::path::{Path, PathBuf};

/// The treatment of keys that are not in the file, and of keys with a lease.
#[derive(Clone, Copy)]
pub(crate) struct Mode {
    /// Whether keys that are not in the file are deleted.
    pub(crate) prune: bool,
    pub(crate) leased: Leased,
}

/// The treatment of keys with a lease or a TTL.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Leased {
    /// They are written and pruned like other keys.
    Included,
    /// They are not pruned, and the file's entries that had a lease are left out.
    Skipped,
    /// They are not written either.
    Untouched,
}

impl Mode {
    pub(crate) const APPLY: Mode = Mode { prune: true, leased: Leased::Untouched };
}

/// The merged contents of all files.
pub(crate) struct Source {
    pub(crate) parsed: Parsed,
    pub(crate) is_directory: bool,
    pub(crate) hazards: Vec<(Hazard, String)>,
    pub(crate) blank_overlays: Vec<PathBuf>,
}

/// The contents of one file or directory.
struct Layer {
    parsed: Parsed,
    /// Whether it is [blank](blank::is_blank).
    is_blank: bool,
}

/// Reads the files, and merges each over those before it.
pub(crate) fn read(files: &[PathBuf], args: &SourceArgs, excluded: &Exclusions) -> Result<Source, CliError> {
    let is_dir = |path: &PathBuf| !is_stdout(path) && path.is_dir();
    let is_directory = files.iter().any(is_dir);
    if is_directory && (args.format.is_some() || args.flatten || args.plain) {
        return Err(CliError::Usage(
            "the files of a directory are stored unchanged, without --format, --flatten or --plain"
                .to_owned(),
        ));
    }

    let mut hazards = Vec::new();
    let mut read_layer = |path: &PathBuf| {
        if is_directory {
            let parsed =
                directory::read(path, excluded, &mut hazards).map_err(|error| invalid(path, &error))?;
            Ok(Layer { is_blank: parsed.items.is_empty(), parsed })
        } else {
            read_file(path, args, &mut hazards)
        }
    };

    let (base, overlays) = files.split_first().expect("the arguments require a file");
    let mut parsed = read_layer(base)?.parsed;
    let is_base_empty = parsed.items.is_empty();
    let mut blank_overlays = Vec::new();
    for path in overlays {
        let Layer { parsed: overlay, is_blank } = read_layer(path)?;
        if is_blank {
            blank_overlays.push(path.clone());
        }

        // An empty pipe has no format of its own.
        if !overlay.items.is_empty() {
            parsed = formats::merge(parsed, overlay).map_err(|error| invalid(path, &error))?;
        }
    }
    hazards.append(&mut parsed.hazards);

    // An overlay's keys must not hide that the first file is empty.
    if is_base_empty || parsed.items.is_empty() {
        hazards.push((Hazard::EmptyFile, "the file has no keys".to_owned()));
    }
    let parsed = parsed.finish(args.flatten).map_err(|error| invalid(base, &error))?;
    Ok(Source { parsed, is_directory, hazards, blank_overlays })
}

fn read_file(file: &Path, args: &SourceArgs, hazards: &mut Vec<(Hazard, String)>) -> Result<Layer, CliError> {
    let name = name_of(file);
    let opened =
        input::open(file).map_err(|error| CliError::Usage(format!("cannot read {name}: {error}")))?;
    let text = formats::decode(opened, file, args.format).map_err(|error| invalid(file, &error))?;

    // An unfinished file often fails to parse, and that cause is the more helpful message.
    let found = unfinished::find(&text).map(|(hazard, why)| (hazard, format!("{name}: {why}")));
    let parsed = formats::parse(&text, file, args.format).map_err(|error| match &found {
        Some((_, why)) => CliError::Usage(why.clone()),
        None => invalid(file, &error),
    })?;
    hazards.extend(found);
    Ok(Layer { parsed, is_blank: blank::is_blank(&text) })
}

fn name_of(file: &Path) -> std::path::Display<'_> {
    if is_stdout(file) { Path::new("standard input") } else { file }.display()
}

fn invalid(file: &Path, error: &anyhow::Error) -> CliError {
    CliError::Usage(format!("{}: {}", name_of(file), without_values(&format!("{error:#}"))))
}
