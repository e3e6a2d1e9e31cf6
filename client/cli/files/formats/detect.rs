//! The format of a file for which `--format` is not given.

use super::env;
use crate::args::FileFormat;
use anyhow::ensure;
use std::path::Path;

/// Returns the format that a file's name implies.
pub(crate) fn by_name(file: &Path) -> Option<FileFormat> {
    match file.extension().unwrap_or_default().to_ascii_lowercase().to_str()? {
        "json" | "jsonc" => Some(FileFormat::Json),
        "jsonl" | "ndjson" => Some(FileFormat::Items),
        "yaml" | "yml" => Some(FileFormat::Yaml),
        "toml" => Some(FileFormat::Toml),
        "properties" => Some(FileFormat::Properties),
        "env" => Some(FileFormat::Env),
        _ => file.file_name()?.to_str()?.starts_with(".env").then_some(FileFormat::Env),
    }
}

/// Returns the format of a pipe, or of a file whose name implies none. It must be JSON or `KEY=VALUE` lines.
pub(super) fn without_name(text: &str) -> anyhow::Result<FileFormat> {
    // Of a list, only Consul's export can be read. Other brackets may start a section of TOML or INI.
    let start = text.trim_start();
    if start.strip_prefix('[').unwrap_or(start).trim_start().starts_with(['{', '/']) {
        return Ok(FileFormat::Json);
    }

    ensure!(
        env::is_recognized(text),
        "this is neither JSON nor KEY=VALUE lines without spaces around the =; name its format with --format yaml, toml, \
         properties or env"
    );
    Ok(FileFormat::Env)
}
