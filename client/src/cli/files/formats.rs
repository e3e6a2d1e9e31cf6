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

pub(in crate::cli) use detect::by_name;
pub(in crate::cli) use env::{is_shell_variable, variable_name};
pub(in crate::cli) use merge::merge;
pub(in crate::cli) use nesting::is_split;

use crate::cli::args::FileFormat;
use crate::cli::output::json;
use crate::cli::output::terminal::compact;
use crate::cli::requests::keys;
use anyhow::{Context as _, ensure};
use balsa_wire::kv::Item;
use balsa_wire::text::{BYTE_ORDER_MARK, decoded};
use document::Document;
use std::collections::{BTreeMap, HashSet};
use std::io::Read;
use std::path::Path;

pub(in crate::cli) const PLAIN_TEXT: &str = "text/plain";
/// The size limit of YAML, TOML and properties files, whose parsers need many times their input in memory.
const DOCUMENT_BYTES_MAX: usize = 16 << 20;
/// The size limit of the other formats, in which whole stores are exported.
const FILE_BYTES_MAX: usize = 2 << 30;
/// The length at which the path in a warning is cut. A file can have many warnings below one long name.
const PATH_BYTES_MAX: usize = 120;
/// The limit on the text that aliases or flattening may expand to.
const EXPANDED_BYTES_MAX: usize = 64 << 20;
const DEPTH_MAX: usize = 64;
const NOT_TEXT: &str = "this is not text, or is UTF-16 without a byte order mark";
const DUPLICATE: &str = "set more than once; the last value is used";
const UNEXPANDED: &str = "variables such as ${NAME} are stored unexpanded; replace them with their values, \
                          unless your program expands them, as Spring does";
const CUT_AT_COMMENT: &str = "the text from # on is dropped as a comment; put the whole value in quotes to \
                              keep it, or a space after the # if it is a comment";
const JSON_TEXT: &str = "a list or an object becomes JSON text, which Spring misreads; for Spring, write a \
                         .yaml file with `balsa sync --nested`";
const NULL_TEXT: &str = "null becomes the text `null`; for no value, store an empty string or delete the key";

/// Likely mistakes in a file, each with the keys that it concerns.
pub(in crate::cli) type Warnings = BTreeMap<&'static str, Vec<String>>;

/// The contents of a file. An item has a `lease` if its key was temporary in the store that it came from.
pub(in crate::cli) struct Parsed {
    /// Exports of other stores count as [`FileFormat::Items`].
    pub(in crate::cli) format: FileFormat,
    pub(in crate::cli) items: Vec<Item>,
    pub(in crate::cli) warnings: Warnings,
}

/// Renders items as a file. With `nested`, the folders in their keys become the format's own hierarchy.
pub(in crate::cli) fn write(items: &[Item], format: FileFormat, nested: bool) -> anyhow::Result<String> {
    if nested {
        return write(&nesting::nest(items, format)?, format, false);
    }
    match format {
        FileFormat::Json => Ok(object::write(items)),
        FileFormat::Env => env::write(items),
        FileFormat::Items => Ok(items::write(items)),
        FileFormat::Yaml => yaml::write(items),
        FileFormat::Toml => toml::write(items),
        FileFormat::Properties => Ok(properties::write(items)),
    }
}

/// Decodes, parses and finishes a single file.
fn read(source: impl Read, name: &Path, given: Option<FileFormat>, flatten: bool) -> anyhow::Result<Parsed> {
    parse(&decode(source, name, given)?, name, given)?.finish(flatten)
}

/// Parses the file `name`, detecting its format unless one is `given`.
pub(in crate::cli) fn parse(text: &str, name: &Path, given: Option<FileFormat>) -> anyhow::Result<Parsed> {
    let mut warnings = Warnings::new();
    let format = match given {
        Some(format) => format,
        None if items::is_detected(text) => FileFormat::Items,
        None => match foreign::read(text, &mut warnings) {
            Ok(Some(items)) => return Ok(Parsed::new(FileFormat::Items, items, warnings)),
            Err(error) if !may_be_named_format(text, name) => return Err(error),
            _ => detect::format(text, name, &mut warnings)?,
        },
    };

    check_size(format, text.len())?;
    let items = match format {
        FileFormat::Json => {
            object::warn_about_duplicates(text.trim(), "", 1, &mut warnings);
            object::read(text)?
        }
        FileFormat::Env => env::read(text, &mut warnings)?,
        FileFormat::Items => items::read(text)?,
        FileFormat::Toml => toml::read(text, &mut warnings)?,
        FileFormat::Properties => properties::read(text, &mut warnings)?,
        FileFormat::Yaml => {
            let json = yaml::to_json(text)?;
            if given.is_none() {
                foreign::reject_envelope(&json, "yaml")?;
            }
            yaml_1_1::warn_about_scalars(text, &mut warnings);
            object::read(&json)?
        }
    };
    Ok(Parsed::new(format, items, warnings))
}

/// Returns whether a text that is no valid export of another store may have the format of its file's name. A
/// TOML table header or a YAML list can be a JSON array too.
fn may_be_named_format(text: &str, name: &Path) -> bool {
    by_name(name).is_some() && text.trim_start().starts_with('[') && !foreign::looks_like_consul(text)
}

/// Returns whether the text after an unquoted value is a comment that may be meant as a part of the value, as
/// in `p@ss #1` or `#fff`. A space after the `#` marks a deliberate comment.
fn is_doubtful_comment(after_value: &str) -> bool {
    let comment = after_value.trim_start_matches([' ', '\t']).strip_prefix('#');
    comment.is_some_and(|comment| !comment.trim_start_matches('#').starts_with([' ', '\t']))
}

impl Parsed {
    /// Collects the entries of a file, with a warning for each key that occurs again.
    fn new(format: FileFormat, items: Vec<Item>, mut warnings: Warnings) -> Parsed {
        let mut seen = HashSet::new();
        for item in items.iter().filter(|item| !seen.insert(&item.key)) {
            warnings.entry(DUPLICATE).or_default().push(item.key.clone());
        }
        Parsed { format, items, warnings }
    }

    /// Turns the top-level entries into the final keys.
    pub(in crate::cli) fn finish(mut self, flatten: bool) -> anyhow::Result<Parsed> {
        // The keys of an export are flat already.
        if flatten && self.format != FileFormat::Items {
            self.items = nesting::flatten(self.items, self.format, &mut self.warnings)?;
        }

        if is_document(self.format) {
            for item in self.items.iter().filter(|item| value_json(item).contains("${")) {
                self.warnings.entry(UNEXPANDED).or_default().push(item.key.clone());
            }
        }
        Ok(self)
    }

    /// Returns whether an export would have the entries of this mapping in another order.
    pub(in crate::cli) fn loses_order(&self) -> bool {
        is_nested(self.format) && !self.items.is_sorted_by_key(|item| &item.key)
    }
}

/// Appends a name to the path in a warning.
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
pub(in crate::cli) fn decode(
    source: impl Read,
    name: &Path,
    given: Option<FileFormat>,
) -> anyhow::Result<String> {
    let expected = given.or(by_name(name));
    let bytes = read_limited(source, name, expected)?;

    // Like Java's resource bundles, properties fall back to Latin-1.
    let latin1 = (expected == Some(FileFormat::Properties))
        .then(|| bytes.iter().copied().map(char::from).collect::<String>());
    let mut text = decoded(bytes).or(latin1).context("this is not UTF-8 or UTF-16")?;
    ensure!(!text.bytes().take(2).any(|byte| byte == 0), NOT_TEXT);
    text.drain(..text.len() - text.trim_start_matches(BYTE_ORDER_MARK).len());

    // In a file that also has bare line feeds, a carriage return is part of a value.
    let is_crlf = text.contains('\r') && text.matches('\n').count() == text.matches("\r\n").count();
    Ok(if is_crlf { text.replace("\r\n", "\n") } else { text })
}

/// Reads a file up to the size limit of its format. Reading stops early if it is clear that the file is too
/// large or not text.
fn read_limited(mut source: impl Read, name: &Path, expected: Option<FileFormat>) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.by_ref().take(DOCUMENT_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() <= DOCUMENT_BYTES_MAX {
        return Ok(bytes);
    }

    // `export` writes JSON by default, whatever the file's name.
    let format = expected.filter(|_| !bytes.starts_with(b"{")).unwrap_or(FileFormat::Json);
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

/// Returns the entries that programs would not read from a file as they are stored.
pub(in crate::cli) fn misreadings(items: &[Item], format: FileFormat) -> Warnings {
    collect_warnings(items, |item| misreading(item, format))
}

/// Returns the [`misreadings`], and the other entries that an import of the file would not restore exactly.
pub(in crate::cli) fn losses(items: &[Item], format: FileFormat, nested: bool) -> Warnings {
    let inexact = if nested {
        "this format does not preserve the type or exact bytes; --format items without --nested does"
    } else {
        "this format does not preserve the type or exact bytes; --format items does"
    };
    collect_warnings(items, |item| {
        misreading(item, format).or_else(|| (!is_preserved(item, format)).then_some(inexact))
    })
}

/// Returns the warning for a value that loses its meaning where only text fits, as in a variable.
pub(in crate::cli) fn misreading_as_text(item: &Item) -> Option<&'static str> {
    // A value with a content type is always a JSON string here.
    match item.value.as_ref()?.get().trim() {
        "null" => Some(NULL_TEXT),
        value if value.starts_with(['[', '{']) => Some(JSON_TEXT),
        _ => None,
    }
}

fn misreading(item: &Item, format: FileFormat) -> Option<&'static str> {
    match format {
        FileFormat::Env if env::is_ambiguous(&env::text_of(item)) => Some(
            "shells, Node and python-dotenv read this value in different ways; this spelling suits a shell",
        ),
        FileFormat::Env | FileFormat::Properties => misreading_as_text(item),
        FileFormat::Yaml if Document::of(item).is_ok_and(|value| yaml_1_1::has_bare_exponent(&value)) => {
            Some("PyYAML reads a number such as 1e-7 as a string; store it as 1.0e-7")
        }
        _ => None,
    }
}

fn collect_warnings(items: &[Item], problem_of: impl Fn(&Item) -> Option<&'static str>) -> Warnings {
    let mut warnings = Warnings::new();
    for item in items {
        if let Some(problem) = problem_of(item) {
            warnings.entry(problem).or_default().push(item.key.clone());
        }
    }
    warnings
}

/// Returns whether exporting the item in `format` and importing it into an empty store restores its bytes and
/// content type.
fn is_preserved(item: &Item, format: FileFormat) -> bool {
    let stored = value_json(item);
    match format {
        FileFormat::Items => true,
        _ if item.content_type.is_some() => false,
        FileFormat::Json => compact(&stored) == stored,
        FileFormat::Yaml | FileFormat::Toml => {
            let text = write(std::slice::from_ref(item), format, false).unwrap_or_default();
            read(text.as_bytes(), Path::new("-"), Some(format), false)
                .is_ok_and(|copy| copy.items.iter().map(value_json).eq([stored]))
        }
        FileFormat::Properties => json(&env::text_of(item)) == stored,
        FileFormat::Env => {
            let text = env::text_of(item);
            json(&text) == stored && !text.contains('\0') // shells drop NUL bytes from variables
        }
    }
}

/// Returns whether `entry` is what exporting `stored` in this format would give.
pub(in crate::cli) fn is_export_of(entry: &Item, stored: &Item, format: FileFormat) -> bool {
    match format {
        FileFormat::Items => keys::is_same(entry, stored),
        FileFormat::Json => compact(&value_json(entry)) == compact(&value_json(stored)),
        FileFormat::Yaml => {
            Document::of(entry).is_ok_and(|new| Document::of(stored).is_ok_and(|old| old == new))
        }
        FileFormat::Toml => {
            toml::text_of(entry).is_ok_and(|new| toml::text_of(stored).is_ok_and(|old| old == new))
        }
        FileFormat::Env | FileFormat::Properties => env::text_of(entry) == env::text_of(stored),
    }
}

/// Returns a value as JSON. Bytes that are not text become a base64 string.
fn value_json(item: &Item) -> String {
    let value = item.value.as_ref().map(|value| value.get().to_owned());
    value.unwrap_or_else(|| json(&item.value_base64))
}
