//! Detection of a file's format from its name or its text.

use super::{DOCUMENT_BYTES_MAX, Warnings, env, toml};
use crate::cli::args::FileFormat;
use anyhow::bail;
use balsa_wire::kv::Item;
use serde::de::IgnoredAny;
use std::collections::HashMap;
use std::path::Path;

/// Returns the format that a file's name implies.
pub(in crate::cli) fn by_name(file: &Path) -> Option<FileFormat> {
    match extension(file).as_str() {
        "json" => Some(FileFormat::Json),
        "yaml" | "yml" => Some(FileFormat::Yaml),
        "toml" => Some(FileFormat::Toml),
        "properties" => Some(FileFormat::Properties),
        "env" => Some(FileFormat::Env),
        _ => file.file_name()?.to_str()?.starts_with(".env").then_some(FileFormat::Env),
    }
}

/// Detects the format of a file that is not the export of a store.
pub(super) fn format(text: &str, file: &Path, warnings: &mut Warnings) -> anyhow::Result<FileFormat> {
    // Valid JSON wins over the name, because `export` writes JSON by default, whatever the file's name.
    let named = by_name(file).filter(|format| *format != FileFormat::Json);
    if text.trim_start().starts_with('{')
        && (named.is_none() || serde_json::from_str::<IgnoredAny>(text).is_ok())
    {
        return Ok(FileFormat::Json);
    }
    if let Some(format) = named {
        return Ok(format);
    }

    let first = content_lines(text).next().unwrap_or_default();
    let is_env = || env::read(text, &mut Warnings::new()).is_ok();
    let unsupported = match extension(file).as_str() {
        "hcl" | "tfvars" => "HCL",
        "csv" | "tsv" => "a table",
        _ if first.starts_with('<') => "XML",
        // `export --format env` can write to any name.
        "json" if is_env() => return Ok(FileFormat::Env),
        "json" | "jsonc" | "json5" => return Ok(FileFormat::Json),
        "jsonl" | "ndjson" if !is_env() => return Ok(FileFormat::Items),
        _ if starts_yaml(first) => return Ok(FileFormat::Yaml),
        // A TOML file cannot be this large.
        _ if text.len() > DOCUMENT_BYTES_MAX => return Ok(FileFormat::Env),
        _ => return by_parsing(text, file, warnings),
    };
    bail!(
        "this looks like {unsupported}, which cannot be imported; convert it to a JSON object, or use --format env for KEY=VALUE lines"
    )
}

/// Returns the trimmed lines that are neither empty nor comments.
fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns whether a first line is a marker of YAML, or a field such as `name: value`.
fn starts_yaml(line: &str) -> bool {
    let name = line.split_once(": ").map(|(name, _)| name).or(line.strip_suffix(':'));
    line.starts_with("---")
        || line.starts_with("%YAML")
        || name.is_some_and(|name| !name.contains(['=', '[']))
}

/// Tells TOML from an env file by parsing the text as both.
fn by_parsing(text: &str, file: &Path, warnings: &mut Warnings) -> anyhow::Result<FileFormat> {
    match (toml::read(text, &mut Warnings::new()), env::read(text, &mut Warnings::new())) {
        (Ok(as_toml), Ok(as_env)) => {
            let is_piped = file == Path::new("-") || file.starts_with("/dev");
            let prefers_toml = is_piped && content_lines(text).all(|line| line.contains(" = "));
            Ok(toml_or_env(&as_toml, &as_env, prefers_toml, warnings))
        }
        (Ok(_), Err(_)) => Ok(FileFormat::Toml),
        (Err(error), Err(_)) if content_lines(text).any(|line| line.starts_with('[')) => {
            bail!("this looks like INI, which cannot be imported, or like TOML with a mistake: {error:#}")
        }
        (Err(_), _) => Ok(FileFormat::Env),
    }
}

/// Chooses a format for text that is valid in both. TOML is written as `name = 1`, and an env file as
/// `NAME=1`.
fn toml_or_env(as_toml: &[Item], as_env: &[Item], prefers_toml: bool, warnings: &mut Warnings) -> FileFormat {
    if !as_env.iter().any(|item| item.key.contains(char::is_lowercase)) {
        return FileFormat::Env;
    }

    let (format, warning) = if prefers_toml {
        (FileFormat::Toml, "read as TOML; --format env would store strings")
    } else {
        (FileFormat::Env, "read as strings, as in a .env file; use --format toml if this is TOML")
    };

    // Warn only about the values for which the choice matters.
    let strings: HashMap<_, _> =
        as_toml.iter().filter_map(|item| Some((&item.key, item.json::<String>().ok()?))).collect();
    for item in as_env {
        if strings.get(&item.key) != Some(&env::text_of(item)) {
            warnings.entry(warning).or_default().push(item.key.clone());
        }
    }
    format
}

fn extension(file: &Path) -> String {
    file.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}
