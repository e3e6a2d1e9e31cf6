//! Arguments of the cluster administration commands: `backup`, `status` and `members`.

use clap::{Args as ClapArgs, Subcommand};
use std::ffi::OsString;
use std::path::PathBuf;

/// Arguments of `balsa backup`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct BackupArgs {
    /// Backup file to write, or to read with --verify; `-` for standard output or input. With --list or
    /// --verify, also the destination of scheduled backups: s3://BUCKET/PREFIX/ or a directory
    pub file: PathBuf,
    /// Verify an existing backup and print a summary, instead of taking a backup. Of a destination, verify
    /// the newest backup
    #[arg(long)]
    pub verify: bool,
    /// List the scheduled backups in a destination, newest first
    #[arg(long, conflicts_with_all = ["verify", "at", "quiet"])]
    pub list: bool,
    /// Verify the newest backup that was started at or before this time, such as "2026-03-01 14:30" (UTC)
    #[arg(long, value_name = "TIME", requires = "verify", value_parser = balsa_wire::time::parse)]
    pub at: Option<u64>,
    /// Verify the newest backup of this cluster
    #[arg(long, value_name = "ID", requires = "verify", value_parser = balsa_backup::parse_cluster)]
    pub cluster: Option<u64>,
    /// Delete all scheduled backups of this cluster from a destination. Without --yes, only list them
    #[arg(long, value_name = "ID", conflicts_with_all = ["verify", "list", "at", "cluster"], value_parser = balsa_backup::parse_cluster)]
    pub delete_cluster: Option<u64>,
    /// Confirm --delete-cluster
    #[arg(long, requires = "delete_cluster")]
    pub yes: bool,
    /// File with the keys that decrypt a scheduled backup for --verify [default: $BALSA_BACKUP_KEY]
    // clap does not read the variable, because the flag is an error when taking a backup, but the variable is
    // not.
    #[arg(long, value_name = "FILE")]
    pub backup_key: Option<OsString>,
    /// Print only warnings and errors
    #[arg(short, long)]
    pub quiet: bool,
}

impl BackupArgs {
    /// Returns whether the command takes a new backup, instead of reading existing ones.
    pub(crate) fn takes_backup(&self) -> bool {
        !self.verify && !self.list && self.delete_cluster.is_none()
    }
}

/// Arguments of `balsa status`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct StatusArgs {
    /// Exit with code 1 unless the cluster is fully healthy, or if scheduled backups are overdue
    #[arg(long)]
    pub check: bool,
    /// Refresh the status every second until interrupted
    #[arg(long)]
    pub watch: bool,
}

/// The subcommands of `balsa members`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// List the members of the cluster
    List,
    /// Add a node as a learner manually; a node that is started with --join adds itself
    #[command(override_usage = "balsa members add [OPTIONS] --peer-address <HOST:PORT>
           --client-address <HOST:PORT> <ID>")]
    Add {
        /// Node ID, in hexadecimal
        id: String,
        /// Address at which other nodes reach the node
        #[arg(long, value_name = "HOST:PORT")]
        peer_address: String,
        /// Address at which clients reach the node
        #[arg(long, value_name = "HOST:PORT")]
        client_address: String,
        /// Slot (stable member number) for the node [default: the lowest free slot]
        #[arg(long)]
        slot: Option<u32>,
    },
    /// Promote a learner to a voter; the leader does this automatically once the learner has caught up
    Promote(MemberArgs),
    /// Remove a member permanently; a leader transfers its leadership first
    Remove {
        /// The member to remove
        #[command(flatten)]
        which: MemberArgs,
        /// Only report how many failures the cluster would tolerate without the member
        #[arg(long)]
        dry_run: bool,
    },
}

/// Selects a member by node ID or by slot.
#[derive(Clone, Debug, ClapArgs)]
#[group(required = true, multiple = false)]
pub(crate) struct MemberArgs {
    /// Node ID of the member, in hexadecimal
    pub id: Option<String>,
    /// Slot of the member, instead of its node ID
    #[arg(long)]
    pub slot: Option<u32>,
}
