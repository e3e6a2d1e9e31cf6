//! The command line tool `balsa`; see [`balsa_client::cli`].

use balsa_client::cli::{self, Args};
use std::io::Write as _;
use std::process::ExitCode;
use tokio::runtime::Builder;

fn main() -> ExitCode {
    balsa_sys::ignore_name_service_modules();
    let args = Args::of_process();
    if args.is_heavy() {
        balsa_sys::lower_thread_priority(); // lower the priority before the runtime's threads inherit it
    }

    let mut runtime =
        if args.needs_one_thread() { Builder::new_current_thread() } else { Builder::new_multi_thread() };
    match runtime.enable_all().build() {
        Ok(runtime) => runtime.block_on(cli::run(args)),
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "balsa: cannot start: {error}"); // a closed standard error is harmless
            ExitCode::from(cli::EXIT_NOT_APPLIED)
        }
    }
}
