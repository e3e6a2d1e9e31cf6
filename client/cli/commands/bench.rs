//! `balsa bench`: turns the flags into a benchmark plan and runs it.

use crate::args::{BenchArgs, Format};
use crate::error::CliError;
use crate::output::Output;
use balsa_client::bench::{self, Baseline, HEADING, Kind, Load, Op, Plan, Target};
use balsa_wire::address;

/// Runs the benchmark and prints its report. Returns an error if any request failed.
pub(super) async fn run(endpoints: &[&str], args: BenchArgs, output: &Output) -> Result<(), CliError> {
    let baseline = if args.baseline {
        let binary = std::env::current_exe();
        let binary =
            binary.map_err(|error| CliError::Failed(format!("cannot find this program: {error}")))?;
        Some(Baseline::start(&binary)?)
    } else {
        None
    };

    let mut targets: Vec<Target> = baseline.iter().map(Target::from).collect();
    targets.push(Target {
        kind: Kind::Balsa,
        // `filter_map` drops no endpoint, because the caller has validated the endpoints by building a
        // client.
        endpoints: endpoints.iter().filter_map(|endpoint| to_dial(endpoint)).collect(),
        pids: args.pid,
    });
    if !args.etcd.is_empty() {
        let urls: Vec<&str> = args.etcd.iter().map(String::as_str).collect();
        targets.push(Target { kind: Kind::Etcd, endpoints: addresses(&urls)?, pids: args.etcd_pid });
    }

    let mut plan = Plan::new(targets);
    let ops = if args.op.is_empty() { vec![Op::Put, Op::Get] } else { args.op };
    let loads = args.connections.iter().flat_map(|count| ops.iter().map(|op| (*op, *count)));
    plan.loads = loads.map(|(op, connections)| Load { op, connections }).collect();
    plan.rounds = args.rounds;
    plan.warmup = args.warmup;
    plan.duration = args.duration;
    plan.keys = args.keys;
    plan.value_bytes = args.value_bytes;

    let shows_rounds = args.rounds > 1 && output.format() == Format::Text && output.stderr_is_terminal();
    if shows_rounds {
        output.to_stderr(HEADING);
    }
    let progress = output.clone();
    let running = tokio::task::spawn_blocking(move || {
        bench::run(&plan, |figures| {
            if shows_rounds {
                progress.to_stderr(&figures.to_string());
            }
        })
    });
    let report = running.await.map_err(|error| CliError::Failed(error.to_string()))??;

    drop(baseline);
    output.bench(&report);
    match report.errors() {
        0 => Ok(()),
        errors => Err(CliError::Failed(format!("{errors} requests failed"))),
    }
}

/// Normalizes an endpoint to `host:port` or `https://host:port`, as the load generator expects.
fn to_dial(endpoint: &str) -> Option<String> {
    match address::without_tls(endpoint) {
        Some(_) => address::with_path(endpoint)
            .ok()
            .filter(|address| !address.contains('/'))
            .map(|address| format!("https://{address}")),
        None => address::endpoint(endpoint).ok(),
    }
}

/// Extracts `host:port` from each plain HTTP URL.
fn addresses(urls: &[&str]) -> Result<Vec<String>, CliError> {
    let address = |url: &&str| {
        let address = address::of_endpoint(url).map(str::to_owned);
        address.ok_or_else(|| CliError::Usage(format!("`{url}` is not of the form http://HOST:PORT")))
    };
    urls.iter().map(address).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_become_addresses() {
        let urls = ["http://a:1", "b:2", "http://[::1]:3/"];
        assert_eq!(addresses(&urls).unwrap(), ["a:1", "b:2", "[::1]:3"]);
        for url in ["https://a:1", "a", "", "http://a:1/x", "u@a:1"] {
            assert!(addresses(&[url]).is_err(), "{url}");
        }
    }
}
