//! A directory as keys: each file's path is a key, and its bytes are the value.

use super::unfinished;
use crate::args::{FileFormat, Hazard};
use crate::files::exclude::Exclusions;
use crate::files::formats::{PLAIN_TEXT, Parsed};
use crate::files::synced_directory::is_reserved;
use crate::files::value::json_item;
use anyhow::{Context as _, ensure};
use balsa_wire::base64;
use balsa_wire::kv::Item;
use serde_json::value::to_raw_value;
use std::path::Path;
use walkdir::{DirEntry, WalkDir};

const BYTES_MAX: u64 = 256 << 20;
const ENTRIES_MAX: usize = 200_000;

/// Reads all files below `root`. A link stands for a copy of its target, and permissions are not stored.
pub(super) fn read(
    root: &Path,
    excluded: &Exclusions,
    hazards: &mut Vec<(Hazard, String)>,
) -> anyhow::Result<Parsed> {
    let resolved = root.canonicalize()?;
    ensure!(resolved.is_dir(), "a file and a directory cannot be merged");
    let name_of = |path: &Path| path.strip_prefix(root).unwrap_or(path).to_string_lossy().into_owned();

    let mut items = Vec::new();
    let mut bytes = 0;
    let mut count = 0;
    let mut entries = WalkDir::new(root).min_depth(1).follow_links(true).sort_by_file_name().into_iter();
    while let Some(entry) = entries.next() {
        let entry = match entry {
            // An excluded entry may be unreadable, or a dangling link.
            Err(error) if error.path().is_some_and(|path| excluded.covers_name(&name_of(path))) => continue,
            entry => entry?,
        };
        let name = name_of(entry.path());
        if excluded.covers_name(&name) || entry.file_name() == ".git" || is_reserved(&name) {
            if entry.file_type().is_dir() {
                entries.skip_current_dir();
            }
            continue;
        }

        let metadata = entry.metadata()?;
        bytes += if metadata.is_file() { metadata.len() } else { 0 };
        count += 1;
        ensure!(
            bytes <= BYTES_MAX && count <= ENTRIES_MAX,
            "`{name}` exceeds a directory's limit of 256 MiB or 200,000 entries"
        );

        let contents = contents_of(&entry, &resolved, excluded)
            .with_context(|| format!("cannot store `{name}` (--exclude leaves it out)"))?;
        let Some(contents) = contents else { continue };
        let found = unfinished::find(&String::from_utf8_lossy(&contents));
        hazards.extend(found.map(|(hazard, why)| (hazard, format!("{}: {why}", entry.path().display()))));
        items.push(file_item(name, &contents)?);
    }
    Ok(Parsed::new(FileFormat::Items, items))
}

/// Returns the item for a file, in the form in which a node would report it.
fn file_item(name: String, contents: &[u8]) -> anyhow::Result<Item> {
    let (value, value_base64, content_type) = match std::str::from_utf8(contents) {
        Ok(text) => (Some(to_raw_value(text)?), None, PLAIN_TEXT),
        Err(_) => (None, Some(base64::encode(contents)), "application/octet-stream"),
    };
    let content_type = Some(content_type.to_owned());
    Ok(Item { value, value_base64, content_type, ..json_item(name, Box::default()) })
}

/// Returns the bytes of a file, or `None` for a directory.
fn contents_of(entry: &DirEntry, root: &Path, excluded: &Exclusions) -> anyhow::Result<Option<Vec<u8>>> {
    ensure!(entry.file_name().to_str().is_some(), "its name is not UTF-8");

    // A link in a pull request must not publish the secrets of the machine that applies it.
    let target = entry.path().canonicalize()?;
    let target = target.strip_prefix(root).ok().filter(|target| target.iter().all(|part| part != ".git"));
    let target = target.context("it links out of the directory")?;
    if !is_reserved(&target.to_string_lossy()) {
        ensure!(!excluded.covers_name(&target.to_string_lossy()), "it links to an excluded file");
    }

    if entry.file_type().is_dir() {
        return Ok(None);
    }
    ensure!(entry.file_type().is_file(), "it is not a regular file");
    Ok(Some(std::fs::read(entry.path())?))
}
