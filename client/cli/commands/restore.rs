//! `balsa restore`: delegates to `balsa-node restore`, because only the node binary knows the format of a
//! data directory.

use crate::error::CliError;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// Replaces this process with `balsa-node restore`, so that signals reach the restore. Returns only if that
/// fails.
pub(super) fn run(arguments: &[OsString]) -> Result<u8, CliError> {
    let binary = node_binary();
    let error = Command::new(&binary).arg("restore").args(arguments).exec();
    let binary = binary.display();
    Err(CliError::Usage(format!(
        "cannot run {binary}, which must be in the same directory as `balsa` or on the PATH: {error}"
    )))
}

/// Locates the `balsa-node` binary: next to this executable, or else on the `PATH`.
pub(super) fn node_binary() -> PathBuf {
    let beside = std::env::current_exe().ok().map(|own| own.with_file_name("balsa-node"));
    beside.filter(|path| path.is_file()).unwrap_or_else(|| PathBuf::from("balsa-node"))
}
