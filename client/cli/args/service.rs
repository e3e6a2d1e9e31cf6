//! Arguments of the commands that run a service: `exec`, `rollout` and `register`.

use super::duration::{duration, lock_wait, wait};
use super::prefix;
use super::reload::parse_stop_signal;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args as ClapArgs, ValueEnum};
use rustix::process::Signal;
use std::ffi::OsString;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

/// The value of an `--allow-empty` that names no prefix.
pub(crate) const ANY_PREFIX: &str = "*";

/// Arguments of `balsa exec`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct ExecArgs {
    /// Folders whose keys become variables; later ones win
    #[arg(required = true, value_name = "PREFIX")]
    pub prefixes: Vec<String>,
    /// Fail unless every prefix has keys, which is the default
    #[arg(long, conflicts_with = "allow_empty")]
    pub require_all: bool,
    /// Save the keys in this private file, and start from it if the cluster does not respond within --timeout
    #[arg(long, value_name = "FILE")]
    pub cache: Option<PathBuf>,
    /// Stay running, and restart the command when its variables change
    #[arg(long)]
    pub restart: bool,
    /// Delay each restart by a random time up to this, so that a fleet does not restart at once
    #[arg(long, default_value = "10s", value_parser = wait, value_name = "TIME", requires = "restart")]
    pub splay: Duration,
    /// Like --restart, but take turns with all instances that name this folder, and stop at the first failure
    #[arg(long, value_name = "FOLDER", conflicts_with = "splay")]
    pub rollout: Option<String>,
    /// Shell command that succeeds once the restarted command works; it gets the same variables
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new(), requires = "rollout")]
    pub check: Option<String>,
    /// How long the first instance must run with a change, and each one may take to pass --check
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME", requires = "rollout")]
    pub probation: Duration,
    /// Let this prefix be empty, as for an optional overlay; without a value, any of them
    #[arg(long, value_name = "PREFIX", num_args = 0..=1, default_missing_value = ANY_PREFIX)]
    pub allow_empty: Vec<String>,
    /// Let a key set this variable, although it decides which code runs, as PATH and LD_PRELOAD do
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub allow_variable: Vec<String>,
    /// Do not convert the names to upper case
    #[arg(long)]
    pub keep_case: bool,
    /// Name the variables as .NET expects, such as Section__Name and List__0, with one for each field of an object
    #[arg(long, conflicts_with = "keep_case")]
    pub dotnet: bool,
    /// The command
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// Arguments of `balsa rollout`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct RolloutArgs {
    /// Folder that the instances name in `balsa exec --rollout`
    #[arg(value_name = "FOLDER")]
    pub prefix: String,
    /// Wait up to this long, or `forever`, until the rollout is complete or has stopped
    #[arg(long, value_parser = lock_wait, value_name = "TIME")]
    pub wait: Option<Duration>,
}

/// Arguments of `balsa register`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct RegisterArgs {
    /// Key of this instance, such as services/web/1
    #[arg(value_parser = instance_key)]
    pub key: String,
    /// Its value, such as an address: valid JSON is stored as is, other text as a JSON string
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    pub value: String,
    /// How long the key stays if this process dies
    #[arg(long, default_value = "10s", value_parser = ttl, value_name = "TIME")]
    pub ttl: Duration,
    /// Shell command that must succeed for the key to exist
    #[arg(long, value_name = "COMMAND", value_parser = NonEmptyStringValueParser::new())]
    pub check: Option<String>,
    /// Pause between checks, and the timeout of each
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME", requires = "check")]
    pub check_interval: Duration,
    /// Number of checks in a row that must fail before the key is deleted
    #[arg(long, default_value = "1", value_name = "N", requires = "check")]
    pub check_failures: NonZeroU32,
    /// On SIGTERM or Ctrl-C, delete the key this long before the command gets the signal
    #[arg(long, default_value = "2s", value_parser = wait, value_name = "TIME")]
    pub drain: Duration,
    /// The command
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// The command of `balsa exec` or `balsa register`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct ServiceArgs {
    /// Kill the command if it has not exited this long after it was asked to, or `forever`
    #[arg(long, default_value = "30s", value_parser = lock_wait, value_name = "TIME")]
    pub kill_after: Duration,
    /// The processes that get a stop signal
    #[arg(long, default_value = "mixed", value_name = "MODE")]
    pub kill_mode: KillMode,
    /// The signal that stops the command gracefully, as in Docker's STOPSIGNAL; it replaces SIGTERM
    #[arg(long, value_parser = parse_stop_signal, value_name = "SIGNAL")]
    pub stop_signal: Option<Signal>,
    /// Let the command inherit Balsa's token and context
    #[arg(long)]
    pub pass_credentials: bool,
    /// Command to run, with its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<OsString>,
}

/// The processes that get a stop signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum KillMode {
    /// The command first, and then the processes that it leaves
    Mixed,
    /// The command and all its descendants at once
    Group,
}

/// Parses a TTL. The cluster's own check would come after the command has started.
fn ttl(text: &str) -> Result<Duration, String> {
    let ttl = duration(text)?;
    if ttl < Duration::from_millis(100) { Err("a TTL is at least 100ms".to_owned()) } else { Ok(ttl) }
}

fn instance_key(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() || text.ends_with(prefix::DELIMITER) {
        return Err("the instance's name is empty, as if a variable were unset");
    }
    Ok(text.to_owned())
}
