//! The `bench-secure` test: measures the overhead of token authentication and TLS, and their effect on
//! failover.
//!
//! Each authentication mode has its own cluster, because a store that has received more writes has more to
//! compact. Each round starts new clusters, because two identical clusters differ by a few percent for their
//! whole lifetime. The load generators alternate several times a second, so that noise on the machine affects
//! all modes equally. Only ratios within a round are evaluated.

use crate::support::manual;
use balsa_client::bench::median;
use balsa_client::failover::{self, Plan};
use balsa_harness::cluster::Cluster;
use balsa_harness::disk;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::http::Request;
use balsa_harness::keys::KeyFiles;
use balsa_harness::leader_stop::{LeaderStopper, StopMethod, plan};
use balsa_harness::process;
use rustix::process::Signal;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::{Child, Command};

/// The time slice of each load generator. A cycle of four slices divides a second evenly.
const TURN: Duration = Duration::from_millis(125);

/// The arguments of `bench-secure`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// The number of rounds [default: 16, quick: 1]
    #[arg(long)]
    rounds: Option<u32>,
}

/// Options of the `bench-secure` test.
#[derive(Clone, Debug)]
struct Options {
    /// The number of measurement rounds.
    rounds: u32,
    /// The duration of each load, including the time in which it is paused. Must be whole seconds.
    span: Duration,
    /// The number of times that each cluster's leader is killed.
    strikes: u32,
}

impl Options {
    fn new(arguments: &Arguments, quick: bool) -> Options {
        Options {
            rounds: arguments.rounds.unwrap_or(if quick { 1 } else { 16 }),
            span: Duration::from_secs(8),
            strikes: if quick { 2 } else { 10 },
        }
    }
}

/// Runs the benchmark. It fails only if a request does.
pub(crate) async fn run(arguments: &Arguments, quick: bool) -> Outcome<String> {
    let options = &Options::new(arguments, quick);
    disk::require_real()?;
    let files = KeyFiles::new()?;
    let key = files.key();
    let mut ratios = [const { Vec::new() }; 4];
    for round in 0..options.rounds {
        let open = Cluster::start(3, &[]).await?;
        let (nameless, _) = with_key(&key).await?;
        let (named, plain_token) = with_key(&key).await?;
        let (secure, token) = with_key(&key).await?;
        let mut loads = [
            start(&open, "http", None, &files.ca(), options.span)?,
            start(&nameless, "http", None, &files.ca(), options.span)?,
            start(&named, "http", Some(&plain_token), &files.ca(), options.span)?,
            start(&secure, "https", Some(&token), &files.ca(), options.span)?,
        ];
        // Vary the order of the load generators, because a cluster's background work spills into the next
        // cluster's time slice.
        take_turns(&mut loads, if round % 2 == 0 { [0, 1, 2, 3] } else { [3, 2, 1, 0] }).await?;
        let mut figures = [[0.0; 2]; 4];
        for (figures, load) in figures.iter_mut().zip(loads) {
            *figures = rates(load).await?.map(|rate| 4.0 * rate);
        }
        let [plain, nameless, named, encrypted] = figures;
        let of_round = [
            named[0] / nameless[0],
            named[1] / nameless[1],
            encrypted[0] / plain[0],
            encrypted[1] / plain[1],
        ];
        println!(
            "puts and gets per second: plain {plain:.0?}, with a key {nameless:.0?}, and a token {named:.0?}, and TLS {encrypted:.0?}"
        );
        ratios.iter_mut().zip(of_round).for_each(|(all, ratio)| all.push(ratio));
    }
    let [token_puts, token_gets, tls_puts, tls_gets] = ratios.map(|ratios| median(ratios.into_iter()));
    let open = gap(Cluster::start(3, &[]).await?, options.strikes).await?;
    let gaps = [open, gap(with_key(&key).await?.0, options.strikes).await?];
    let rows = [
        "configuration | compared with | put throughput | get throughput".to_owned(),
        format!(
            "token authentication | no token, on a cluster with a cluster key | {token_puts:.2} | {token_gets:.2}"
        ),
        format!(
            "token authentication, and TLS for clients and peers | a cluster without a cluster key | {tls_puts:.2} | {tls_gets:.2}"
        ),
    ];
    manual::publish("bench-secure", options.rounds as usize, &rows)?;
    Ok(format!("the median gap after kill -9 is {:.0?} with a key, and {:.0?} without", gaps[1], gaps[0]))
}

/// Starts a cluster with this cluster key, and returns it with a bearer token. Anonymous clients get the
/// token's permissions, so that authentication is the only difference.
async fn with_key(key: &Path) -> Outcome<(Cluster, String)> {
    let cluster = Cluster::start(3, &["--cluster-key", balsa_harness::binary::text(key)?]).await?;
    let role = json!({ "allow": [{ "prefix": "", "can": ["read", "write"] }] }).to_string();
    cluster.request_ok(0, Request::put("/v1/roles/anonymous", &role)).await?;
    let token = Request { method: "POST", ..Request::put("/v1/tokens", "{\"name\":\"bench\"}") };
    let token: Value = cluster.request_ok(0, token).await?.json()?;
    Ok((cluster, token["token"].as_str().unwrap_or_default().to_owned()))
}

/// Starts a load generator, for puts and then gets.
fn start(cluster: &Cluster, scheme: &str, token: Option<&str>, ca: &Path, span: Duration) -> Outcome<Child> {
    let endpoints: Vec<String> =
        (0..cluster.size()).map(|node| format!("{scheme}://{}", cluster.address(node))).collect();
    let mut command = Command::new(balsa_harness::binary::cli()?);
    command.args(["--endpoints", &endpoints.join(","), "--output", "json", "bench", "--warmup", "2s"]);
    command.args(["--duration", &format!("{}ms", span.as_millis())]).env("BALSA_CA", ca);
    token.map(|token| command.env("BALSA_TOKEN", token));
    command
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .context("run balsa bench")
}

/// Runs the load generators round-robin, one at a time, until all have exited. The time slice of an exited
/// generator stays idle.
async fn take_turns(loads: &mut [Child; 4], order: [usize; 4]) -> Outcome<()> {
    let signal = |load: &Child, signal| load.id().map_or(Ok(()), |pid| process::signal(pid, signal));
    loads.iter().try_for_each(|load| signal(load, Signal::STOP))?;
    let mut turns = tokio::time::interval(TURN);
    turns.tick().await;
    while loads.iter_mut().any(|load| matches!(load.try_wait(), Ok(None))) {
        for kind in order {
            signal(&loads[kind], Signal::CONT)?;
            turns.tick().await;
            signal(&loads[kind], Signal::STOP)?;
        }
    }
    Ok(())
}

/// The puts and gets per second that a load generator reports.
async fn rates(load: Child) -> Outcome<[f64; 2]> {
    let output = load.wait_with_output().await.context("run balsa bench")?;
    let report: Value = serde_json::from_slice(&output.stdout)
        .context(format!("read what balsa bench says: {}", String::from_utf8_lossy(&output.stderr)))?;
    let rates = report["medians"].as_array().into_iter().flatten().map(|figures| {
        ensure(figures["errors"] == 0, || format!("requests failed: {figures}"))?;
        figures["per_second"].as_f64().ok_or_else(|| Failure("no throughput".into()))
    });
    let rates: Vec<f64> = rates.collect::<Outcome<_>>()?;
    rates.try_into().map_err(|_| Failure("balsa bench did not measure puts and gets".into()))
}

/// Kills the leader repeatedly, and returns the median duration of the write outage.
async fn gap(mut cluster: Cluster, strikes: u32) -> Outcome<Duration> {
    let plan = Plan { strikes, ..plan(&cluster) };
    let report = failover::run(&plan, &mut LeaderStopper::new(&mut cluster, StopMethod::Kill))
        .await
        .context("kill leaders")?;
    balsa_harness::leader_stop::ensure_no_failures(&report)?;
    Ok(report.gap_median())
}
