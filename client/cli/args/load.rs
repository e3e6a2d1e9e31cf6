//! Arguments of the load-generating commands: `failover-test`, `load` and `bench`.

use super::duration::duration;
use balsa_client::bench::Op;
use balsa_client::failover::Plan;
use clap::Args as ClapArgs;
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `balsa failover-test`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct FailoverArgs {
    /// Shell command that kills the current leader
    #[arg(long, value_name = "COMMAND", required_unless_present = "processes")]
    pub kill_command: Option<String>,
    /// Start three local nodes and test them by killing the leader with SIGKILL; --endpoints is ignored
    #[arg(long, conflicts_with_all = ["kill_command", "heal_command"])]
    pub processes: bool,
    /// Node binary for --processes [default: `balsa-node` next to `balsa`, or on the PATH]
    #[arg(long, value_name = "FILE", requires = "processes")]
    pub node_binary: Option<PathBuf>,
    /// Directory in which --processes keeps the nodes' data during the test
    #[arg(long, value_name = "DIR", requires = "processes", default_value = ".")]
    pub data: PathBuf,
    /// Shell command that restarts the killed node; not needed if a supervisor restarts it
    #[arg(long, value_name = "COMMAND")]
    pub heal_command: Option<String>,
    /// Number of times to kill the leader
    #[arg(long, default_value_t = 1)]
    pub kills: u32,
    /// The request rates of the load.
    #[command(flatten)]
    pub rate: RateArgs,
}

/// The load flags that `balsa failover-test` and `balsa load` share.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct RateArgs {
    /// Writes per second, across all clients
    #[arg(long, default_value_t = 200)]
    pub writes_per_second: u32,
    /// Reads per second, across all clients
    #[arg(long, default_value_t = 200)]
    pub reads_per_second: u32,
    /// Number of clients that share the load
    #[arg(long, default_value_t = 8)]
    pub clients: usize,
    /// Timeout of each operation, including retries
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub operation_timeout: Duration,
    /// Delete the keys that the load has written at the end, unless they show a violation
    #[arg(long)]
    pub clean: bool,
}

impl RateArgs {
    /// Returns `plan` with the request rates, client count and timeout from the command line flags.
    pub(crate) fn plan(&self, plan: Plan) -> Plan {
        Plan {
            clients: self.clients,
            writes_per_second: self.writes_per_second,
            reads_per_second: self.reads_per_second,
            timeout: self.operation_timeout,
            ..plan
        }
    }
}

/// Arguments of `balsa load`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct LoadArgs {
    /// Stop the load after this time
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub duration: Option<Duration>,
    /// Stop the load as soon as this key exists
    #[arg(long, value_name = "KEY")]
    pub until: Option<String>,
    /// The request rates of the load.
    #[command(flatten)]
    pub rate: RateArgs,
}

/// Arguments of `balsa bench`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct BenchArgs {
    /// Operations to measure, separated by commas [default: put, then get]
    #[arg(long, value_enum, value_delimiter = ',')]
    pub op: Vec<Op>,
    /// Number of concurrent connections; each number in a comma-separated list is measured separately
    #[arg(long, value_delimiter = ',', default_value = "64", value_name = "N")]
    pub connections: Vec<usize>,
    /// Measurement time for each combination of operation and connection count
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub duration: Duration,
    /// Warm-up time before each measurement
    #[arg(long, default_value = "1s", value_parser = duration, value_name = "TIME")]
    pub warmup: Duration,
    /// Number of times to repeat all measurements
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Number of distinct keys to read and write
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    pub keys: usize,
    /// Size of each value, in bytes of JSON
    #[arg(long, default_value_t = 256, value_name = "BYTES")]
    pub value_bytes: usize,
    /// Process ID of a local node, to measure its CPU time; may be repeated
    #[arg(long, value_name = "PID")]
    pub pid: Vec<u32>,
    /// Also measure a no-op HTTP server, which shows the overhead of HTTP itself
    #[arg(long)]
    pub baseline: bool,
    /// Also measure etcd through its JSON gateway, at these client URLs, separated by commas
    #[arg(long, value_delimiter = ',', value_name = "URLS")]
    pub etcd: Vec<String>,
    /// Process ID of a local etcd server, to measure its CPU time; may be repeated
    #[arg(long, value_name = "PID", requires = "etcd")]
    pub etcd_pid: Vec<u32>,
}
