//! `balsa restore`: delegates to `balsa-node restore`, because only the node binary knows the format of a data
//! directory.

use super::error::CliError;
use std::ffi::OsString;
use std::path::PathBuf;
use std::process::Command;

/// Runs `balsa-node restore` with these arguments, and returns its exit code.
pub(super) fn run(arguments: &[OsString]) -> Result<u8, CliError> {
    let binary = node_binary();
    let status = Command::new(&binary).arg("restore").args(arguments).status();
    let status = status.map_err(|error| {
        let binary = binary.display();
        CliError::Usage(format!(
            "cannot run {binary}, which must be in the same directory as `balsa` or on the PATH: {error}"
        ))
    })?;
    Ok(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(super::EXIT_NOT_APPLIED))
}

/// Locates the `balsa-node` binary: next to this executable, or else on the `PATH`.
pub(super) fn node_binary() -> PathBuf {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("balsa-node"));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from("balsa-node"))
}
