//! Arguments of `balsa lease`, `balsa lock` and `balsa elect`.

use super::duration::{duration, lock_wait};
use super::service::KillMode;
use clap::{Args as ClapArgs, Subcommand};
use std::time::Duration;

/// The subcommands of `balsa lease`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum LeaseCommand {
    /// Grant a lease, and print its ID and TTL separated by a tab; the lease is not renewed automatically
    Grant {
        /// Time to live (TTL): the lease expires after this time unless it is renewed
        #[arg(value_parser = duration, value_name = "TIME")]
        ttl: Duration,
    },
    /// Renew a lease once, restarting its TTL
    #[command(name = "keepalive", visible_alias = "keep")]
    KeepAlive {
        /// Lease ID
        lease: u64,
    },
    /// Revoke a lease, which deletes its keys and releases its locks
    Revoke {
        /// Lease ID
        lease: u64,
    },
    /// Show a lease's remaining time and attached keys
    Get {
        /// Lease ID
        lease: u64,
    },
    /// List all leases with their owners
    List,
}

/// The arguments that `balsa lock` and `balsa elect` share.
#[derive(Clone, Copy, Debug, ClapArgs)]
pub(crate) struct HolderArgs {
    /// How long the command may take to stop after SIGTERM, SIGINT or SIGQUIT before it is killed, or
    /// `forever`
    #[arg(long, default_value = "30s", value_parser = lock_wait, value_name = "TIME")]
    pub kill_after: Duration,
    /// The processes that get a stop signal
    #[arg(long, default_value = "group", value_name = "MODE")]
    pub kill_mode: KillMode,
    /// Exit with this code instead of 1 if another client has the lock; 0 also prints nothing
    #[arg(long, value_name = "N")]
    pub busy_exit_code: Option<u8>,
}

/// Arguments of `balsa lock`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct LockArgs {
    /// Name of the lock; it may contain slashes
    pub name: String,
    /// Time to live of the lock: how long it stays held if this process dies
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub ttl: Duration,
    /// How long to wait for the lock, or `forever` [default: do not wait]
    #[arg(long, default_value = "0s", value_parser = lock_wait, value_name = "TIME", hide_default_value = true)]
    pub wait: Duration,
    /// Create this key while the lock is held, so that other clients can read or watch it
    #[arg(long, value_name = "KEY")]
    pub show: Option<String>,
    /// Value of the --show key: valid JSON is stored as is, other text as a JSON string [default: held]
    #[arg(long, requires = "show")]
    pub value: Option<String>,
    /// Keep the lock until this time has passed since it was acquired, even if the command ends sooner
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub hold_at_least: Option<Duration>,
    /// The flags that `balsa elect` has too
    #[command(flatten)]
    pub holder: HolderArgs,
    /// Command to run while holding the lock, with its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
}

/// Arguments of `balsa elect`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct ElectArgs {
    /// Name of the election, which is also the key that holds the current leader's value
    pub name: String,
    /// Value to publish while this candidate leads: valid JSON is stored as is, other text as a JSON string
    #[arg(long)]
    pub value: String,
    /// Time to live of the leadership: how long this candidate remains leader if its process dies
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub ttl: Duration,
    /// How long to wait to become the leader
    #[arg(long, default_value = "forever", value_parser = lock_wait, value_name = "TIME")]
    pub wait: Duration,
    /// The flags that `balsa lock` has too
    #[command(flatten)]
    pub holder: HolderArgs,
    /// Command to run while leading, with its arguments
    #[arg(last = true)]
    pub command: Vec<String>,
}
