//! The runner of the acceptance tests that need real processes or a Kubernetes cluster, for example
//! `acceptance crash-loop --quick`.

mod suites;
mod support;
mod verdict;

use crate::suites::{
    accident, backup, backup_objects, bad_input, bench_pairs, bench_ratio, bench_secure, crash_loop,
    degraded, disk_growth, docs, etcd_bench, etcd_partition, etcd_same, failover, histories, k8s_account,
    k8s_backup, k8s_chart, k8s_deploy, k8s_failover, k8s_heal, k8s_install, k8s_metrics, k8s_operator,
    k8s_quorum_loss, k8s_scale, k8s_security, k8s_upgrade, kubernetes_load, leases, locks, many_keys,
    nemesis, noisy_client, openapi, overload, released, security, seed_curl, slow_follower, soak, ttl_churn,
    user_input, watch,
};
use crate::verdict::{Verdict, conclude};
use balsa_harness::failure::{Context, Failure, Outcome};
use balsa_harness::k8s::kubeconfig;
use balsa_harness::leader_stop::StopMethod;
use balsa_harness::membership;
use balsa_harness::nemesis::clients::Rate;
use balsa_harness::nemesis::plan::Kind;
use clap::{Parser, Subcommand};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// Runs an acceptance test with real processes.
///
/// The last line of the output is the verdict. Exit codes: 0 if the test passed; 1 if it failed; 3 if only a measurement
/// missed its limit, which can happen on a busy machine.
#[derive(Parser)]
struct Args {
    /// Run the short form of the test, which takes one or two minutes. Tests that are always short ignore this flag.
    #[arg(long, global = true)]
    quick: bool,
    #[command(subcommand)]
    test: Test,
}

#[derive(Subcommand)]
enum Test {
    /// Runs the README's curl commands on each node of a dev cluster, before and after a restart.
    SeedCurl,
    /// Runs every command in the documentation, with a new cluster for each page.
    Docs,
    /// Checks that realistic user input gives either the expected result or an error that names the cause.
    UserInput {
        /// Run only the transcript files with this text in their name.
        #[arg(default_value = "")]
        only: String,
    },
    /// Checks the CLI's output in a terminal, and that its output in a pipe matches the released build's.
    CliOutput {
        /// Run only the transcript files with this text in their name.
        #[arg(default_value = "")]
        only: String,
    },
    /// Checks backward compatibility with the released builds. Quick: one upgrade and rollback for each release.
    Released {
        /// Run only this part of the compatibility test.
        only: Option<released::Part>,
        /// Do not test; record this build's output as the transcripts in tests/released/COMMIT.
        #[arg(long, value_name = "COMMIT")]
        record: Option<String>,
    },
    /// Checks a node against the OpenAPI document, with its examples and with schemathesis. Quick: fewer requests.
    Openapi {
        /// The seed for the generated requests.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Sends the same random etcd API calls to etcd and to Balsa, and compares the responses.
    EtcdSame {
        /// The number of calls [default: 100000, quick: 10000]
        #[arg(long)]
        calls: Option<u64>,
        /// The seed for generating the random etcd API calls.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Checks that etcd's Go client keeps its leases and gets no timeouts while a follower is partitioned. Needs root and Go.
    EtcdPartition,
    /// Runs etcd's load generator against three Balsa nodes and three etcd nodes. Quick: shorter loads.
    EtcdBench {
        /// The number of paired runs [default: 7, quick: 1]
        #[arg(long)]
        rounds: Option<usize>,
    },
    /// Sends the load of a large Kubernetes cluster to three Balsa nodes and then to three etcd nodes, and compares CPU
    /// time, latency, memory and disk use. Needs 15 GB of disk. Quick: a small store and a short load.
    KubernetesLoad(kubernetes_load::Options),
    /// Kills random nodes with SIGKILL during writes.
    CrashLoop {
        /// The number of kills [default: 100, quick: 10]
        #[arg(long)]
        kills: Option<u64>,
        /// Writes per second.
        #[arg(long, default_value_t = 200)]
        per_second: u64,
        /// The seed that determines which node is killed, and when.
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Kills the leader with SIGKILL under load, and checks that it is replaced in time.
    Failover {
        /// The number of kills [default: 20, quick: 5]
        #[arg(long)]
        kills: Option<u32>,
    },
    /// Stops the leader with SIGTERM under load, and checks that it transfers leadership.
    Handover {
        /// The number of stops [default: 20, quick: 5]
        #[arg(long)]
        stops: Option<u32>,
    },
    /// Measures memory, disk space and crash recovery time with a million keys.
    MillionKeys {
        /// The number of keys [default: 1000000, quick: 50000]
        #[arg(long)]
        keys: Option<u64>,
    },
    /// Measures throughput, memory and crash recovery time with ten million keys.
    TenMillionKeys {
        /// The number of keys [default: 10000000, quick: 200000]
        #[arg(long)]
        keys: Option<u64>,
    },
    /// Checks that the space of overwritten and deleted values is reclaimed. Needs 10 GB of disk. Quick: a twentieth of
    /// the keys, with lower limits.
    DiskGrowth {
        /// Run only the workload with this data shape.
        #[arg(long)]
        shape: Option<disk_growth::Shape>,
    },
    /// Grows a cluster from one node to five and shrinks it under load, with a wiped disk and a replaced node.
    Membership {
        /// The number of rounds [default: 3, quick: 1]
        #[arg(long)]
        rounds: Option<u32>,
    },
    /// Injects faults into nodes in separate network namespaces, and checks the client histories. Needs root. Quick: one
    /// minute of shorter faults.
    Nemesis {
        /// The duration in minutes.
        #[arg(long)]
        minutes: Option<u64>,
        /// The seed, which determines the faults and their order.
        #[arg(long, default_value_t = 1)]
        seed: u64,
        /// The kinds of faults, separated by commas [default: all]
        #[arg(long, value_delimiter = ',', value_parser = parse_fault_kind)]
        only: Vec<Kind>,
        /// Fail unless every kind of fault occurs [default: from 30 minutes on]
        #[arg(long)]
        every_kind: bool,
        /// Operations per second over all clients.
        #[arg(long, default_value_t = 2_000)]
        per_second: u32,
        /// The number of clients.
        #[arg(long, default_value_t = 50)]
        clients: usize,
        /// Keep the histories even if they pass the checks.
        #[arg(long)]
        keep: bool,
    },
    /// Compares the throughput of puts and gets with that of a plain HTTP server and of etcd.
    ///
    /// Exit code 4 means that the machine is too slow or too busy for a verdict. If etcd is not on the PATH, set
    /// `BALSA_ETCD` to its binary. The quick form uses shorter loads, does not require etcd, and fails only on failed
    /// requests and elections.
    BenchRatio {
        /// The number of rounds [default: 5, quick: 1; with --before: 7 and 3]
        #[arg(long)]
        rounds: Option<u32>,
        /// Compare only with this balsa-node binary of another build. Puts may be at most 3% slower, and gets 5%.
        #[arg(long, value_name = "FILE")]
        before: Option<PathBuf>,
    },
    /// Measures throughput while one follower is dead, and while its disk stalls. Quick: shorter rounds.
    SlowFollower {
        /// The number of rounds [default: 5, quick: 2]
        #[arg(long)]
        rounds: Option<u32>,
        /// The number of clients, each with one request in flight.
        #[arg(long, default_value_t = 16)]
        clients: usize,
    },
    /// Checks that writes do not stall while many leases expire at once, and measures how late leases expire.
    Leases {
        /// The number of leases [default: 1000000, quick: three rounds of 40000]
        #[arg(long)]
        leases: Option<u64>,
    },
    /// Checks that expired keys do not leak memory.
    TtlChurn {
        /// The number of keys in each of three rounds [default: 1000000, quick: 100000]
        #[arg(long)]
        keys: Option<u64>,
    },
    /// Runs the linearizability checker on large histories, and on those with known verdicts in `BALSA_TESTDATA`.
    Histories,
    /// Injects pairs of partial faults, and checks linearizability, watches, leases, memory and status.
    Degraded {
        /// The seed that chooses the pairs and the faulty nodes
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Checks that a cluster keeps its throughput at twice the saturating load, and rejects the excess quickly.
    Overload {
        /// The duration of each load in seconds [default: 20, quick: 5]
        #[arg(long)]
        seconds: Option<u64>,
    },
    /// Measures how quickly a lock passes to the next client when its holder releases it or dies. Quick: fewer handovers.
    Locks,
    /// Overwrites 10,000 keys, and checks that log, store and memory stop growing. Quick: the nodes keep less history.
    Soak {
        /// The duration after the warm-up, in seconds [default: 1200, quick: 45]
        #[arg(long)]
        duration: Option<u64>,
        /// The number of clients, each with one request in flight.
        #[arg(long, default_value_t = 8)]
        clients: usize,
    },
    /// Measures the duration of backups under load and their effect on puts, and restores one.
    Backup {
        /// The number of keys [default: 1000000, quick: 50000]
        #[arg(long)]
        keys: Option<u64>,
        /// The number of put latency measurements, both with and without a running backup.
        #[arg(long, default_value_t = 3)]
        rounds: usize,
    },
    /// Checks scheduled backups against a real SeaweedFS: their schedule and memory under load, restores, encryption,
    /// retention, and failures of nodes and of the store. Needs 8 GB of disk. Quick: less data and a shorter load.
    BackupObjects(backup_objects::Options),
    /// Measures watch latency and the cost of many watchers. Quick: shorter, and no latency limit for a single watcher.
    Watch {
        /// The number of watchers on one node [default: 10000, quick: 2000]
        #[arg(long)]
        watchers: Option<usize>,
    },
    /// Sends malformed and oversized requests. Quick: fewer repetitions.
    BadInput {
        /// The number of idle connections to hold open at once.
        #[arg(long, default_value_t = 10_000)]
        connections: usize,
    },
    /// Checks that `KUBECONFIG` names an API server, without connecting to it. Scripts run this before kubectl or helm.
    Kubeconfig,
    /// Checks that the chart passes lint, renders as recorded, and is accepted by the API server.
    K8sChart,
    /// Runs a node against the real Kubernetes API server, and checks TLS, the service account's permissions, and the
    /// rotation of its token and CA.
    K8sAccount,
    /// Runs the `balsa-deploy` commands on a cluster installed from that tool's rendered manifests.
    K8sDeploy,
    /// Runs `helm install`, `helm test`, curl through port-forwards, `deploy/kind-up`, and the failover Job. Quick: only
    /// `helm install`, curl, and `helm test` with one deletion.
    K8sInstall,
    /// Checks metrics, alerts and the dashboard with a real Prometheus.
    K8sMetrics,
    /// Measures the cost of tokens and TLS, compared with a cluster without authentication.
    BenchSecure {
        /// The number of rounds [default: 16, quick: 1]
        #[arg(long)]
        rounds: Option<u32>,
    },
    /// Runs one of the security tests. `tests/acceptance/scripts/security` runs all of them.
    Security {
        /// The test to run.
        row: security::Row,
    },
    /// Checks that unauthenticated clients are rejected, and that key rotation and an upgrade from the released chart fail
    /// no authorized request. Quick: no upgrade.
    K8sSecurity,
    /// Deletes the namespace of a cluster with scheduled backups, and installs the same values. Quick: no restore with the
    /// plugin, and only S3.
    K8sBackup,
    /// Runs `kubectl scale` up and down under load, also onto retained volumes, and to zero. Quick: once up and down.
    K8sScale,
    /// Removes Pods, volumes and nodes under load, and checks that the cluster repairs itself. Quick: only volumes.
    K8sHeal,
    /// Removes two of three members and their volumes, and checks the alert and `recover`. Quick: no wait for the alert.
    K8sQuorumLoss,
    /// Runs a rolling restart and upgrades under load, the last one to a higher feature level. Quick: one image upgrade.
    K8sUpgrade,
    /// Manages a cluster with the operator, under load and with faults. Quick: the installation and one rollout.
    K8sOperator,
    /// Undoes a clear by the runbook, and then restores the moment before it. Quick: fewer keys and writes.
    Accident,
    /// Among 20 callers, `balsa top` names the one that rewrites a large key and the one that lists a large prefix
    NoisyClient,
    /// Kills the leader's process and force-deletes its Pod under load.
    K8sFailover {
        /// The number of kills [default: 10, quick: 2]
        #[arg(long)]
        kills: Option<u32>,
        /// The number of Pod deletions [default: 10, quick: 2]
        #[arg(long)]
        deletions: Option<u32>,
    },
}

fn main() -> ExitCode {
    let Args { quick, test } = Args::parse();
    match test {
        Test::SeedCurl => conclude("seed-curl", run(seed_curl::run())),
        Test::Docs => conclude("docs", run(docs::run())),
        Test::UserInput { only } => conclude("user-input", run(user_input::run("user-input", &only))),
        Test::CliOutput { only } => conclude("cli-output", run(user_input::run("cli-output", &only))),
        Test::Released { record: Some(release), .. } => conclude("released", run(released::record(&release))),
        Test::Released { only, record: None } => {
            conclude("released", run(released::run(&released::Options { quick, only })))
        }
        Test::Openapi { seed } => {
            let (examples, time) = if quick { (10, 25) } else { (100, 300) };
            let options = openapi::Options { examples, time: Duration::from_secs(time), seed };
            conclude("openapi", run(openapi::run(&options)))
        }
        Test::EtcdSame { calls, seed } => {
            let calls = calls.unwrap_or(if quick { 10_000 } else { 100_000 });
            conclude("etcd-same", run(etcd_same::run(&etcd_same::Options { calls, seed })))
        }
        Test::EtcdPartition => conclude("etcd-partition", run(etcd_partition::run())),
        Test::EtcdBench { rounds } => {
            let (rounds, scale) = (rounds.unwrap_or(if quick { 1 } else { 7 }), if quick { 50 } else { 100 });
            conclude("etcd-bench", run(etcd_bench::run(rounds, scale)))
        }
        Test::KubernetesLoad(options) => {
            conclude("kubernetes-load", run(kubernetes_load::run(&options, quick)))
        }
        Test::CrashLoop { kills, per_second, seed } => {
            let kills = kills.unwrap_or(if quick { 10 } else { 100 });
            conclude("crash-loop", run(crash_loop::run(&crash_loop::Options { kills, per_second, seed })))
        }
        Test::Failover { kills } => conclude("failover", strike(StopMethod::Kill, quick, kills)),
        Test::Handover { stops } => conclude("handover", strike(StopMethod::Terminate, quick, stops)),
        Test::MillionKeys { keys } => {
            let keys = keys.unwrap_or(if quick { 50_000 } else { 1_000_000 });
            conclude("million-keys", run(many_keys::million(keys)))
        }
        Test::TenMillionKeys { keys } => {
            let keys = keys.unwrap_or(if quick { 200_000 } else { 10_000_000 });
            let burst = Duration::from_secs(if quick { 1 } else { 5 });
            conclude("ten-million-keys", run(many_keys::ten_million(keys, burst)))
        }
        Test::DiskGrowth { shape } => {
            let scale = if quick { disk_growth::Scale::QUICK } else { disk_growth::Scale::FULL };
            conclude("disk-growth", run(disk_growth::run(&scale, shape)))
        }
        Test::Membership { rounds } => {
            let rounds = rounds.unwrap_or(if quick { 1 } else { 3 });
            let load = membership::Load::default();
            conclude("membership", run(membership::run(&membership::Options { rounds, load })))
        }
        Test::Nemesis { minutes, seed, only, every_kind, per_second, clients, keep } => {
            let minutes = minutes.unwrap_or(if quick { 1 } else { nemesis::MINUTES });
            let operations_least = if minutes < nemesis::MINUTES { 0 } else { nemesis::OPERATIONS };
            let options = nemesis::Options {
                duration: Duration::from_secs(minutes * 60),
                hold_ms: if quick { (200, 1_000) } else { (1_000, 6_000) },
                seed,
                kinds: if only.is_empty() { Kind::ALL.to_vec() } else { only },
                rate: Rate { clients, per_second },
                keep,
                operations_least,
                every_kind: every_kind || minutes >= nemesis::MINUTES,
            };
            conclude("nemesis", run(nemesis::run(&options)))
        }
        Test::BenchRatio { rounds, before: Some(before) } => {
            let rounds = rounds.unwrap_or(if quick { 3 } else { 7 });
            conclude("bench-ratio", bench_pairs::run(before, rounds))
        }
        Test::BenchRatio { rounds, before: None } => bench_ratio::run(&bench_ratio::Options {
            quick,
            rounds: rounds.unwrap_or(if quick { 1 } else { 5 }),
        }),
        Test::SlowFollower { rounds, clients } => {
            let rounds = rounds.unwrap_or(if quick { 2 } else { 5 });
            let span = Duration::from_secs(if quick { 3 } else { 8 });
            conclude(
                "slow-follower",
                run(slow_follower::run(&slow_follower::Options { rounds, span, clients })),
            )
        }
        Test::Leases { leases } => {
            let leases = leases.unwrap_or(if quick { 40_000 } else { 1_000_000 });
            let (calm, rounds) = (Duration::from_secs(if quick { 4 } else { 15 }), if quick { 3 } else { 1 });
            conclude("leases", run(leases::run(&leases::Options { leases, calm, rounds })))
        }
        Test::TtlChurn { keys } => {
            let keys = keys.unwrap_or(if quick { 100_000 } else { 1_000_000 });
            conclude("ttl-churn", run(ttl_churn::run(keys)))
        }
        Test::Histories => conclude("histories", histories::run()),
        Test::Degraded { seed } => {
            conclude("degraded", run(degraded::run(&degraded::Options { seed, quick })))
        }
        Test::Overload { seconds } => {
            let span = Duration::from_secs(seconds.unwrap_or(if quick { 5 } else { 20 }));
            conclude("overload", run(overload::run(&overload::Options { span })))
        }
        Test::Locks => {
            let (handovers, deaths) = if quick { (30, 2) } else { (200, 9) };
            conclude("locks", run(locks::run(&locks::Options { handovers, deaths })))
        }
        Test::Soak { duration, clients } => {
            let duration = Duration::from_secs(duration.unwrap_or(if quick { 45 } else { 1_200 }));
            conclude("soak", run(soak::run(&soak::Options { duration, clients, small: quick })))
        }
        Test::Backup { keys, rounds } => {
            let keys = keys.unwrap_or(if quick { 50_000 } else { 1_000_000 });
            let span = Duration::from_secs(if quick { 3 } else { 5 });
            let options = backup::Options { keys, rounds, span };
            conclude("backup", run(backup::run(&options)))
        }
        Test::BackupObjects(options) => conclude("backup-objects", run(backup_objects::run(&options, quick))),
        Test::Kubeconfig => {
            conclude("kubeconfig", kubeconfig::server(&std::env::var_os("KUBECONFIG").unwrap_or_default()))
        }
        Test::K8sChart => conclude("k8s-chart", run(k8s_chart::run())),
        Test::K8sAccount => conclude("k8s-account", run(k8s_account::run())),
        Test::K8sDeploy => conclude("k8s-deploy", run(k8s_deploy::run())),
        Test::K8sInstall => conclude("k8s-install", run(k8s_install::run(quick))),
        Test::K8sMetrics => conclude("k8s-metrics", run(k8s_metrics::run())),
        Test::BenchSecure { rounds } => {
            let options = bench_secure::Options {
                rounds: rounds.unwrap_or(if quick { 1 } else { 16 }),
                span: Duration::from_secs(8),
                strikes: if quick { 2 } else { 10 },
            };
            conclude("bench-secure", run(bench_secure::run(&options)))
        }
        Test::Security { row } => conclude("security", run(security::run(row, quick))),
        Test::K8sSecurity => conclude("k8s-security", run(k8s_security::run(quick))),
        Test::K8sBackup => conclude("k8s-backup", run(k8s_backup::run(quick))),
        Test::K8sScale => conclude("k8s-scale", run(k8s_scale::run(quick))),
        Test::K8sHeal => conclude("k8s-heal", run(k8s_heal::run(quick))),
        Test::K8sQuorumLoss => conclude("k8s-quorum-loss", run(k8s_quorum_loss::run(quick))),
        Test::K8sOperator => conclude("k8s-operator", run(k8s_operator::run(quick))),
        Test::NoisyClient => conclude("noisy-client", run(noisy_client::run(quick))),
        Test::Accident => conclude("accident", run(accident::run(quick))),
        Test::K8sUpgrade => conclude("k8s-upgrade", run(k8s_upgrade::run(quick))),
        Test::K8sFailover { kills, deletions } => {
            let each = if quick { 2 } else { 10 };
            let (kills, deletions) = (kills.unwrap_or(each), deletions.unwrap_or(each));
            let options = k8s_failover::Options { kills, deletions };
            conclude("k8s-failover", run(k8s_failover::run(&options)))
        }
        Test::Watch { watchers } => {
            let watchers = watchers.unwrap_or(if quick { 2_000 } else { 10_000 });
            let time = Duration::from_secs(if quick { 10 } else { 60 });
            let options = watch::Options { watchers, time, judges_alone: !quick };
            conclude("watch", run_on_one_thread(watch::run(&options)))
        }
        Test::BadInput { connections } => {
            let rounds = if quick { 10 } else { 100 };
            conclude("bad-input", run(bad_input::run(&bad_input::Options { rounds, connections })))
        }
    }
}

fn parse_fault_kind(name: &str) -> Result<Kind, Failure> {
    Kind::named(name).ok_or_else(|| {
        let all: Vec<&str> = Kind::ALL.iter().map(|kind| kind.name()).collect();
        Failure(format!("the kinds are {}", all.join(", ")))
    })
}

fn strike(how: StopMethod, quick: bool, strikes: Option<u32>) -> Outcome<Verdict> {
    let strikes = strikes.unwrap_or(if quick { 5 } else { 20 });
    run(failover::run(&failover::Options { how, strikes }))
}

fn run<V>(test: impl Future<Output = Outcome<V>>) -> Outcome<V> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.context("start a runtime")?.block_on(test)
}

/// Runs a latency test on a single thread, so that cross-thread wakeups in the clients do not add to the measurements.
fn run_on_one_thread<V>(test: impl Future<Output = Outcome<V>>) -> Outcome<V> {
    bench_ratio::runtime()?.block_on(test)
}
