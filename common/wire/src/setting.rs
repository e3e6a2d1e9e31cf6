//! Cleaning of setting values, shared by the node and the CLI. Env files, crontabs and Secrets pass
//! whitespace, quotes and `~` through unchanged.

use std::ffi::OsStr;
use std::path::PathBuf;

/// Strips whitespace and quotes around a setting's value.
pub fn bare(text: &str) -> &str {
    let text = text.trim();
    let quoted = ['"', '\''].into_iter().find_map(|quote| text.strip_prefix(quote)?.strip_suffix(quote));
    quoted.map_or(text, str::trim)
}

/// Strips surrounding whitespace and quotes, and fails if the rest is empty or not UTF-8.
pub fn given(text: &OsStr) -> Result<&str, String> {
    match text.to_str().map(bare) {
        Some("") => Err("it is empty; leave it out, or give it a value".into()),
        Some(text) => Ok(text),
        None => Err("it is not UTF-8".into()),
    }
}

/// Parses a path and expands `~`. A path that exists is used literally, however odd it looks, because it may
/// hold a member's data.
pub fn path(text: &OsStr) -> Result<PathBuf, String> {
    let literal = PathBuf::from(text);
    if literal.exists() || text.to_str().is_none() {
        return Ok(literal);
    }

    let path = given(text)?;
    let in_home = path.strip_prefix('~').filter(|rest| rest.is_empty() || rest.starts_with('/'));
    match (in_home, std::env::home_dir()) {
        (Some(rest), Some(home)) => Ok(home.join(rest.trim_start_matches('/'))),
        (None, _) if !path.starts_with('~') && !path.contains('$') => Ok(path.into()),
        _ => Err("`~` or `$` was not expanded by a shell; write the whole path".into()),
    }
}
