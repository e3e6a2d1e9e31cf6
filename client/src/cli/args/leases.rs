//! Arguments of commands about leases and locks.

use super::duration::{duration, lock_wait};
use clap::{Args as ClapArgs, Subcommand};
use std::time::Duration;

/// What to do with leases.
#[derive(Clone, Debug, Subcommand)]
pub enum LeaseCommand {
    /// Grant a lease, and print its number, a tab and its time; it is not renewed automatically
    Grant {
        /// How long it lasts unless it is renewed
        #[arg(value_parser = duration, value_name = "TIME")]
        ttl: Duration,
    },
    /// Renew a lease once: its full time starts again
    #[command(name = "keepalive", visible_alias = "keep")]
    KeepAlive {
        /// The lease's number
        lease: u64,
    },
    /// End a lease, and with it its keys and locks
    Revoke {
        /// The lease's number
        lease: u64,
    },
    /// Show a lease and its keys
    Get {
        /// The lease's number
        lease: u64,
    },
    /// List all leases
    List,
}

/// What to run under which lock.
#[derive(Clone, Debug, ClapArgs)]
pub struct LockArgs {
    /// The lock's name; slashes are part of it
    pub name: String,
    /// How long the lock stays taken if this process dies
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub ttl: Duration,
    /// How long to wait for the lock, or `forever`; default: do not wait
    #[arg(long, default_value = "0s", value_parser = lock_wait, value_name = "TIME", hide_default_value = true)]
    pub wait: Duration,
    /// A key that exists while the lock is held
    #[arg(long, value_name = "KEY")]
    pub show: Option<String>,
    /// The value of that key: JSON is stored as it is, other text as a JSON string; default: held
    #[arg(long, requires = "show")]
    pub value: Option<String>,
    /// The command and its arguments
    #[arg(last = true, required = true)]
    pub command: Vec<String>,
}

/// Which election to take part in, and what to run.
#[derive(Clone, Debug, ClapArgs)]
pub struct ElectArgs {
    /// The election's name, which is also the key that shows the leader
    pub name: String,
    /// The key's value while this candidate leads: JSON is stored as it is, other text as a JSON string
    #[arg(long)]
    pub value: String,
    /// How long this candidate stays leader if it dies
    #[arg(long, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub ttl: Duration,
    /// How long to wait to become the leader
    #[arg(long, default_value = "forever", value_parser = lock_wait, value_name = "TIME")]
    pub wait: Duration,
    /// The command and its arguments
    #[arg(last = true)]
    pub command: Vec<String>,
}
