//! The acceptance suites that are written in Rust. `tests/run NAME` builds this program and runs one of them.

mod suites;
mod support;
mod verdict;

use clap::{CommandFactory, FromArgMatches, Parser};
use std::process::ExitCode;
use suites::Suite;

/// Runs an acceptance test with real processes.
///
/// The last line of the output is the verdict. Exit codes: 0 if the test passed; 1 if it failed; 3 if only a
/// measurement missed its limit, which can happen on a busy machine.
#[derive(Parser)]
#[command(bin_name = "tests/run")]
struct Args {
    /// Run the short form of the test, which takes one or two minutes. Tests that are always short ignore
    /// this flag.
    #[arg(long, global = true)]
    quick: bool,
    #[command(subcommand)]
    suite: Suite,
}

fn main() -> ExitCode {
    let matches = Args::command().get_matches();
    let Args { quick, suite } = Args::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    suite.run(matches.subcommand_name().unwrap_or_default(), quick)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn the_table_of_suites_lists_exactly_those_that_exist() {
        let root = balsa_harness::workspace();
        let groups = std::fs::read_dir(root.join("tests/groups")).unwrap();
        let table: String =
            groups.map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        let rows =
            table.lines().filter_map(|row| row.strip_prefix("suite!(")).filter(|row| !row.contains(" runs"));
        let listed: BTreeSet<String> =
            rows.filter_map(|row| Some(row.split_once(' ')?.0.replace('_', "-"))).collect();

        let scripts = std::fs::read_dir(root.join("tests/acceptance/scripts")).unwrap();
        let mut existing: BTreeSet<String> =
            scripts.map(|script| script.unwrap().file_name().into_string().unwrap()).collect();
        existing.extend(Args::command().get_subcommands().map(|suite| suite.get_name().to_owned()));
        for other in [
            "kubeconfig",
            "client-driver",
            "bench-everyday",
            "bench-ratio",
            "bench-secure",
            "bench-threads",
            "etcd-bench",
        ] {
            existing.remove(other);
        }
        assert_eq!(listed.symmetric_difference(&existing).collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn the_arguments_are_consistent() {
        Args::command().debug_assert();
    }
}
