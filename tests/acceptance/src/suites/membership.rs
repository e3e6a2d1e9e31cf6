//! The `membership` test: the harness's [membership changes under load](balsa_harness::membership), in
//! several rounds.

use balsa_harness::failure::Outcome;
use balsa_harness::membership::{self, Load, Options};

/// The arguments of `membership`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of rounds [default: 3, quick: 1]
    #[arg(long)]
    rounds: Option<u32>,
}

/// Runs the `membership` test, and returns its measurements.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let rounds = arguments.rounds.unwrap_or(if quick { 1 } else { 3 });
    membership::run(&Options { rounds, load: Load::default() }).await
}
