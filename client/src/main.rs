//! The command line tool `balsa`; see [`balsa_client::cli`].

use balsa_client::cli::{self, Args};
use std::process::ExitCode;

fn main() -> ExitCode {
    balsa_sys::ignore_name_service_modules();
    cli::run_blocking(Args::of_process())
}
