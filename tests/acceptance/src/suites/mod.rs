//! The suites that are written in Rust, one module each, and their subcommands.
//!
//! A suite prints its measurements as it runs, and returns them for the verdict. The first error ends it, and
//! prints the last log lines of all nodes.

pub(crate) mod accident;
pub(crate) mod backup;
pub(crate) mod backup_objects;
pub(crate) mod bad_input;
pub(crate) mod bench_everyday;
pub(crate) mod bench_pairs;
pub(crate) mod bench_ratio;
pub(crate) mod bench_secure;
pub(crate) mod bench_threads;
pub(crate) mod client_driver;
pub(crate) mod config_flow;
pub(crate) mod degraded;
pub(crate) mod disk_growth;
pub(crate) mod docs;
pub(crate) mod etcd_bench;
pub(crate) mod etcd_partition;
pub(crate) mod etcd_same;
pub(crate) mod failover;
pub(crate) mod histories;
pub(crate) mod k8s_account;
pub(crate) mod k8s_backup;
pub(crate) mod k8s_chart;
pub(crate) mod k8s_deploy;
pub(crate) mod k8s_failover;
pub(crate) mod k8s_heal;
pub(crate) mod k8s_install;
pub(crate) mod k8s_metrics;
pub(crate) mod k8s_operator;
pub(crate) mod k8s_quorum_loss;
pub(crate) mod k8s_scale;
pub(crate) mod k8s_security;
pub(crate) mod k8s_upgrade;
pub(crate) mod kubernetes_load;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod many_keys;
pub(crate) mod nemesis;
pub(crate) mod noisy_client;
pub(crate) mod openapi;
pub(crate) mod overload;
pub(crate) mod released;
pub(crate) mod security;
pub(crate) mod slow_follower;
pub(crate) mod soak;
pub(crate) mod ttl_churn;
pub(crate) mod undo;
pub(crate) mod user_input;
pub(crate) mod watch;

use crate::verdict::{Verdict, conclude};
use balsa_harness::failure::{Context, Outcome};
use balsa_harness::k8s::kubeconfig;
use std::process::ExitCode;

/// Defines the subcommands, each with its help, its arguments and its call.
macro_rules! subcommands {
    ($name:ident, $quick:ident; $($(#[$help:meta])* $suite:ident $(($arguments:ident: $type:ty))? => $call:expr,)*) => {
        #[derive(clap::Subcommand)]
        pub(crate) enum Suite {
            $($(#[$help])* $suite $(($type))?,)*
        }

        impl Suite {
            /// Runs the suite, and prints its verdict.
            pub(crate) fn run(self, $name: &str, $quick: bool) -> ExitCode {
                let outcome = match self {
                    $(Suite::$suite $(($arguments))? => $call,)*
                };
                conclude($name, outcome)
            }
        }
    };
}

subcommands! {
    name, quick;
    /// Runs every command in the documentation, with a new cluster for each page. Quick: no Go and Java.
    Docs(arguments: docs::Arguments) => run(docs::run(&arguments, quick)),
    /// Checks that realistic user input gives either the expected result or an error that names the cause.
    UserInput(arguments: user_input::Arguments) => run(user_input::run(name, &arguments)),
    /// Checks the CLI's output in a terminal and in a pipe.
    CliOutput(arguments: user_input::Arguments) => run(user_input::run(name, &arguments)),
    /// Checks that the data of every release opens, and that the previous release upgrades and rolls back.
    /// Quick: one kill and one absent member for each release, and upgrades only with SIGTERM.
    Released(arguments: released::Arguments) => run(released::run(&arguments, quick)),
    /// Checks a node against the OpenAPI document, with its examples and with schemathesis. Quick: fewer
    /// requests.
    Openapi(arguments: openapi::Arguments) => run(openapi::run(&arguments, quick)),
    /// Sends the same random etcd API calls to etcd and to Balsa, and compares the responses.
    EtcdSame(arguments: etcd_same::Arguments) => run(etcd_same::run(&arguments, quick)),
    /// Checks that etcd's Go client keeps its leases and gets no timeouts while a follower is partitioned.
    /// Needs root and Go.
    EtcdPartition => run(etcd_partition::run()),
    /// Runs etcd's load generator against three Balsa nodes and three etcd nodes. Quick: shorter loads.
    EtcdBench(arguments: etcd_bench::Arguments) => run(etcd_bench::run(&arguments, quick)),
    /// Sends the load of a large Kubernetes cluster to three Balsa nodes and then to three etcd nodes, and
    /// compares CPU time, latency, memory and disk use. Needs 15 GB of disk. Quick: a small store and a short
    /// load.
    KubernetesLoad(arguments: kubernetes_load::Arguments) => run(kubernetes_load::run(&arguments, quick)),
    /// Stops the leader under load, with SIGKILL and then with SIGTERM, and checks that it is replaced in
    /// time. Then grows a cluster from one node to five and shrinks it, with a wiped disk and a replaced node.
    Failover(arguments: failover::Arguments) => run(failover::run(&arguments, quick)),
    /// Measures memory, disk space and crash recovery time with a million keys, and then with ten million.
    MillionKeys(arguments: many_keys::Arguments) => run(many_keys::run(&arguments, quick)),
    /// Checks that the space of overwritten and deleted values is reclaimed. Needs 10 GB of disk. Quick: a
    /// twentieth of the keys, with lower limits.
    DiskGrowth(arguments: disk_growth::Arguments) => run(disk_growth::run(&arguments, quick)),
    /// Injects faults into nodes in separate network namespaces, and checks the client histories. Needs root.
    /// Quick: one minute of shorter faults.
    Nemesis(arguments: nemesis::Arguments) => run(nemesis::run(&arguments, quick)),
    /// Compares the throughput of puts and gets with that of a plain HTTP server and of etcd.
    ///
    /// If etcd is not on the PATH, set `BALSA_ETCD` to its binary. The quick form uses shorter loads, and
    /// does not require etcd.
    BenchRatio(arguments: bench_ratio::Arguments) => bench_ratio::run(&arguments, quick).map(Verdict::from),
    /// Measures throughput while one follower is dead, and while its disk stalls. Quick: shorter rounds.
    SlowFollower(arguments: slow_follower::Arguments) => run(slow_follower::run(&arguments, quick)),
    /// Checks that writes do not stall while many leases expire at once, and measures how late leases expire.
    Leases(arguments: leases::Arguments) => run(leases::run(&arguments, quick)),
    /// Runs the linearizability checker on large histories, and on those with known verdicts in
    /// `BALSA_TESTDATA`.
    Histories => histories::run(),
    /// Injects pairs of partial faults, and checks linearizability, watches, leases, memory and status.
    Degraded(arguments: degraded::Arguments) => run(degraded::run(&arguments, quick)),
    /// Checks that a cluster keeps its throughput at twice the saturating load, and rejects the excess
    /// quickly.
    Overload(arguments: overload::Arguments) => run(overload::run(&arguments, quick)),
    /// Measures how quickly a lock passes to the next client when its holder releases it or dies. Quick:
    /// fewer handovers.
    Locks => run(locks::run(quick)),
    /// Overwrites 10,000 keys, and checks that log, store and memory stop growing. Quick: the nodes keep less
    /// history.
    Soak(arguments: soak::Arguments) => run(soak::run(&arguments, quick)),
    /// Measures the duration of backups under load and their effect on puts, and restores one.
    Backup(arguments: backup::Arguments) => run(backup::run(&arguments, quick)),
    /// Checks scheduled backups against a real SeaweedFS: their schedule and memory under load, restores,
    /// encryption, retention, and failures of nodes and of the store. Needs 8 GB of disk. Quick: less data
    /// and a shorter load.
    BackupObjects(arguments: backup_objects::Arguments) => run(backup_objects::run(&arguments, quick)),
    /// Measures watch latency and the cost of many watchers. Quick: shorter, and no latency limit for a
    /// single watcher.
    Watch(arguments: watch::Arguments) => run_on_one_thread(watch::run(&arguments, quick)),
    /// Sends malformed and oversized requests. Quick: fewer repetitions.
    BadInput(arguments: bad_input::Arguments) => run(bad_input::run(&arguments, quick)),
    /// Checks that `KUBECONFIG` names an API server, without connecting to it. Scripts run this before
    /// kubectl or helm.
    Kubeconfig => kubeconfig::server(&std::env::var_os("KUBECONFIG").unwrap_or_default()).map(Verdict::from),
    /// Checks that the chart passes lint, renders as recorded, and is accepted by the API server.
    K8sChart => run(k8s_chart::run()),
    /// Runs a node against the real Kubernetes API server, and checks TLS, the service account's permissions,
    /// and the rotation of its token and CA.
    K8sAccount => run(k8s_account::run()),
    /// Runs the `balsa-deploy` commands on a cluster installed from that tool's rendered manifests.
    K8sDeploy => run(k8s_deploy::run()),
    /// Runs `helm install`, `helm test`, curl through port-forwards, `deploy/kind-up`, and the failover Job.
    /// Quick: only `helm install`, curl, and `helm test` with one deletion.
    K8sInstall => run(k8s_install::run(quick)),
    /// Checks metrics, alerts and the dashboard with a real Prometheus.
    K8sMetrics => run(k8s_metrics::run()),
    /// Measures the cost of tokens and TLS, compared with a cluster without authentication.
    BenchSecure(arguments: bench_secure::Arguments) => run(bench_secure::run(&arguments, quick)),
    /// Compares nodes with and without client threads. Quick: one round.
    BenchThreads => bench_threads::run(quick).map(Verdict::from),
    /// Measures steady renewals and failovers beside etcd. Quick: one round.
    BenchEveryday => run(bench_everyday::run(quick)),
    /// Runs one of the security tests. `tests/run security` runs all of them.
    Security(arguments: security::Arguments) => run(security::run(&arguments, quick)),
    /// Checks that unauthenticated clients are rejected, and that key rotation and an upgrade from the
    /// released chart fail no authorized request. Quick: no upgrade.
    K8sSecurity => run(k8s_security::run(quick)),
    /// Deletes the namespace of a cluster with scheduled backups, and installs the same values. Quick: no
    /// restore with the plugin, and only S3.
    K8sBackup => run(k8s_backup::run(quick)),
    /// Kills leaders, removes Pods, volumes and nodes, and scales up and down, all under load. Quick: fewer
    /// rounds, and no nodes.
    K8sHeal(arguments: k8s_failover::Arguments) => run(k8s_heal::run(&arguments, quick)),
    /// Removes two of three members and their volumes, and checks the alert and `recover`. Quick: no wait for
    /// the alert.
    K8sQuorumLoss => run(k8s_quorum_loss::run(quick)),
    /// Runs a rolling restart and upgrades under load, the last one to a higher feature level. Quick: one
    /// image upgrade.
    K8sUpgrade => run(k8s_upgrade::run(quick)),
    /// Manages a cluster with the operator, under load and with faults. Quick: the installation and one
    /// rollout.
    K8sOperator(arguments: k8s_operator::Arguments) => run(k8s_operator::run(&arguments, quick)),
    /// Pastes the commands that undo random operations, among other writes, leader kills, interruptions and a
    /// tight quota. Then undoes a clear by the runbook. Quick: fewer rounds, and no timing.
    Undo(arguments: undo::Arguments) => run(undo::run(&arguments, quick)),
    /// Applies 5,000 keys 50 times, with leader kills and a competing writer, while `balsa sync` and a
    /// watcher follow. Quick: 10 times.
    ConfigFlow => run(config_flow::run(quick)),
    /// Makes the calls of the suite `clients` with the Rust client.
    #[command(hide = true)]
    ClientDriver => return client_driver::run(),
    /// Among 20 callers, `balsa top` names the one that rewrites a large key and the one that lists a large
    /// prefix
    NoisyClient => run(noisy_client::run(quick)),
}

fn run(suite: impl Future<Output = Outcome<impl Into<Verdict>>>) -> Outcome<Verdict> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build();
    runtime.context("start a runtime")?.block_on(suite).map(Into::into)
}

/// Runs a latency test on a single thread, so that cross-thread wakeups in the clients do not add to the
/// measurements.
fn run_on_one_thread(suite: impl Future<Output = Outcome<Verdict>>) -> Outcome<Verdict> {
    bench_ratio::runtime()?.block_on(suite)
}
