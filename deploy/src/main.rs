//! The `balsa-deploy` binary. A link to it named `kubectl-balsa` on the PATH makes it a kubectl plugin.

use balsa_deploy::cli::{Args, run};
use clap::Parser;
use std::process::ExitCode;

#[tokio::main]
async fn main() -> ExitCode {
    balsa_sys::ignore_name_service_modules();
    match run(Args::parse()).await {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("balsa-deploy: {failure}");
            ExitCode::FAILURE
        }
    }
}
