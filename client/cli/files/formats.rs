//! The file formats of `export`, `apply`, `import` and `sync`. YAML and TOML are converted to and from a JSON
//! object.

mod detect;
mod document;
mod env;
mod foreign;
mod items;
mod merge;
mod nesting;
mod object;
mod properties;
#[cfg(test)]
mod tests;
mod toml;
mod yaml;
mod yaml_1_1;

pub(crate) use detect::by_name;
pub(crate) use env::{is_shell_variable, variable_name};
pub(crate) use merge::merge;
pub(crate) use nesting::{keep_other_fields, scalars};

use super::mistakes::Mistakes;
use crate::args::{FileFormat, Hazard};
use crate::output::json;
use crate::requests::keys;
use crate::terminal::compact;
use anyhow::{Context as _, ensure};
use balsa_wire::kv::Item;
use std::collections::HashMap;
use std::io::Read;
use std::path::Path;

pub(crate) const PLAIN_TEXT: &str = "text/plain";
/// The size limit of YAML, TOML and properties files, whose parsers need many times their input in memory.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// The size limit of the other formats, in which whole stores are exported.
const FILE_BYTES_MAX: usize = 2 << 30;
/// The length at which the path in an error is cut. A file can have many mistakes below one long name.
const PATH_BYTES_MAX: usize = 120;
/// The limit on the text that aliases, variables or flattening may expand to.
const EXPANDED_BYTES_MAX: usize = 64 << 20;
const DEPTH_MAX: usize = 64;
const NOT_TEXT: &str = "this is not text, or is UTF-16 without a byte order mark";
const DUPLICATE: &str = "set more than once, to different values; remove all but one";
const BINARY: &str = "not text, which only --format items can hold";

/// The contents of a file. An item has a `lease` if its key was temporary in the store that it came from.
pub(crate) struct Parsed {
    /// Exports of other stores count as [`FileFormat::Items`].
    pub(crate) format: FileFormat,
    pub(crate) items: Vec<Item>,
    /// The likely mistakes that the user may allow.
    pub(crate) hazards: Vec<(Hazard, String)>,
    /// The variables of an env file that were expanded in other values.
    references: Vec<env::Reference>,
}

/// Renders items as a file. With `nested`, the folders in their keys become the format's own hierarchy.
pub(crate) fn write(items: &[Item], format: FileFormat, nested: bool) -> anyhow::Result<String> {
    let mut mistakes = Mistakes::default();
    for item in items.iter().filter(|item| item.value.is_none() && format != FileFormat::Items) {
        mistakes.add(BINARY, &item.key);
    }
    mistakes.check()?;

    if nested {
        return write(&nesting::nest(items, format)?, format, false);
    }
    match format {
        FileFormat::Json => Ok(object::write(items)),
        FileFormat::Env => env::write(items),
        FileFormat::Items => Ok(items::write(items)),
        FileFormat::Yaml => yaml::write(items),
        FileFormat::Toml => toml::write(items),
        FileFormat::Properties => properties::write(items),
    }
}

/// Parses the file `name` in the format that is `given`, or else in that of its extension.
pub(crate) fn parse(text: &str, name: &Path, given: Option<FileFormat>) -> anyhow::Result<Parsed> {
    let mut format = given.or(by_name(name)).map_or_else(|| detect::without_name(text), Ok)?;

    // The exports of stores are JSON too.
    if given.is_none() && format == FileFormat::Json {
        if items::is_detected(text) {
            format = FileFormat::Items;
        } else if let Some(export) = foreign::read(text)? {
            return export.checked(Mistakes::default());
        }
    }

    check_size(format, text.len())?;
    let mut mistakes = Mistakes::default();
    let mut references = Vec::new();
    let items = match format {
        FileFormat::Json => object::read_file(text, &mut mistakes)?,
        FileFormat::Env => env::read(text, &mut references, &mut mistakes)?,
        FileFormat::Items => items::read(text)?,
        FileFormat::Toml => toml::read(text)?,
        FileFormat::Properties => properties::read(text)?,
        FileFormat::Yaml => {
            let json = yaml::to_json(text)?;
            if given.is_none() {
                foreign::reject_envelope(&json, "yaml")?;
            }
            yaml_1_1::find_ambiguous_scalars(text, &mut mistakes);
            object::read(&json)?
        }
    };
    Parsed { references, ..Parsed::new(format, items) }.checked(mistakes)
}

impl Parsed {
    pub(crate) fn new(format: FileFormat, items: Vec<Item>) -> Parsed {
        Parsed { format, items, hazards: Vec::new(), references: Vec::new() }
    }

    /// Removes repeated entries. Fails if they differ, or if there are other `mistakes`.
    fn checked(mut self, mut mistakes: Mistakes) -> anyhow::Result<Parsed> {
        let mut first_entries = HashMap::new();
        let mut is_first = Vec::with_capacity(self.items.len());
        for item in &self.items {
            let first: &Item = first_entries.entry(&item.key).or_insert(item);
            let is_repeated = !std::ptr::eq(first, item);
            if is_repeated && !keys::is_same(first, item) {
                mistakes.add(DUPLICATE, &item.key);
            }
            is_first.push(!is_repeated);
        }
        mistakes.check()?;

        let mut is_first = is_first.into_iter();
        self.items.retain(|_| is_first.next() == Some(true));
        Ok(self)
    }

    /// Turns the top-level entries into the final keys.
    pub(crate) fn finish(mut self, flatten: bool) -> anyhow::Result<Parsed> {
        if flatten {
            self.items = nesting::flatten(self.items, self.format)?;
        }
        Ok(self)
    }
}

/// Appends a name to the path in an error.
fn child_path(path: &str, name: &str) -> String {
    if path.len() > PATH_BYTES_MAX {
        return path.to_owned();
    }
    let kept = &name[..name.ceil_char_boundary(name.len().min(PATH_BYTES_MAX - path.len()))];
    let separator = if path.is_empty() { "" } else { "/" };
    let ellipsis = if kept.len() < name.len() { "…" } else { "" };
    format!("{path}{separator}{kept}{ellipsis}")
}

/// Reads the file `name` in the encodings and with the line ends that editors save.
pub(crate) fn decode(source: impl Read, name: &Path, given: Option<FileFormat>) -> anyhow::Result<String> {
    let bytes = read_limited(source, name, given.or(by_name(name)).unwrap_or(FileFormat::Json))?;
    let text = balsa_wire::text::decode(&bytes)
        .context("this is not UTF-8; convert it, for example with `iconv -f latin1 -t utf-8`")?;
    ensure!(!text.bytes().take(2).any(|byte| byte == 0), NOT_TEXT);

    // In a file that also has bare line feeds, a carriage return is part of a value.
    let is_crlf = text.contains('\r') && text.matches('\n').count() == text.matches("\r\n").count();
    Ok(if is_crlf { text.replace("\r\n", "\n") } else { text })
}

/// Reads a file up to the size limit of its format. Reading stops early if it is clear that the file is too
/// large or not text.
fn read_limited(mut source: impl Read, name: &Path, format: FileFormat) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.by_ref().take(DOCUMENT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() <= DOCUMENT_BYTES_MAX {
        return Ok(bytes);
    }

    let file_bytes = name.metadata().map_or(0, |file| file.len() as usize);
    check_size(format, bytes.len().max(file_bytes))?;
    ensure!(bytes[0] != 0, NOT_TEXT);

    source.take((FILE_BYTES_MAX - DOCUMENT_BYTES_MAX) as u64).read_to_end(&mut bytes)?;
    check_size(format, bytes.len())?;
    Ok(bytes)
}

fn is_nested(format: FileFormat) -> bool {
    matches!(format, FileFormat::Json | FileFormat::Yaml | FileFormat::Toml)
}

fn is_document(format: FileFormat) -> bool {
    matches!(format, FileFormat::Yaml | FileFormat::Toml | FileFormat::Properties)
}

fn check_size(format: FileFormat, bytes: usize) -> anyhow::Result<()> {
    ensure!(
        !is_document(format) || bytes <= DOCUMENT_BYTES_MAX,
        "this format is limited to 16 MiB; split the file, or use JSON"
    );
    ensure!(bytes <= FILE_BYTES_MAX, "a file is limited to 2 GiB; split it");
    Ok(())
}

/// Returns whether `entry` is what exporting `stored` in this format would give.
pub(crate) fn is_export_of(entry: &Item, stored: &Item, format: FileFormat) -> bool {
    match format {
        FileFormat::Items => keys::is_same(entry, stored),
        FileFormat::Json => compact(&value_json(entry)) == compact(&value_json(stored)),
        FileFormat::Yaml | FileFormat::Toml => {
            let text = |item: &Item| write(&[Item { key: String::new(), ..item.clone() }], format, false);
            text(entry).is_ok_and(|new| text(stored).is_ok_and(|old| old == new))
        }
        FileFormat::Env | FileFormat::Properties => env::text_of(entry) == env::text_of(stored),
    }
}

/// Returns a value as JSON. Bytes that are not text become a base64 string.
fn value_json(item: &Item) -> String {
    let value = item.value.as_ref().map(|value| value.get().to_owned());
    value.unwrap_or_else(|| json(&item.value_base64))
}

/// Returns whether a value is JSON's `null`. A value with a content type is always a JSON string here.
pub(crate) fn is_null(item: &Item) -> bool {
    item.value.as_ref().is_some_and(|value| value.get().trim() == "null")
}
