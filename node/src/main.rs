//! The server binary. `balsa-node serve` runs one node, and `balsa-node dev` runs a local development
//! cluster. The other subcommands manage the cluster key, support Kubernetes, and repair data directories.

use anyhow::{Context as _, anyhow};
use balsa_backup::ReadOptions;
use balsa_backup::parse_cluster;
use balsa_etcd_snapshot::Authentication;
use balsa_node::config::{self, Config, ServeArgs, Settings};
use balsa_node::data_dir::{self, cluster_key, temporary};
use balsa_node::dev::DevArgs;
use balsa_node::logging;
use balsa_node::restore::{self, RepairError, RestoreOptions, Tokens};
use balsa_node::runtime;
use balsa_node::throwaway::{self, Throwaway, ThrowawayArgs};
use balsa_tls::{ca_certificates, jwt, new_key};
use balsa_wire::environment;
use balsa_wire::repair::RecoveryLook;
use balsa_wire::secrets::masked;
use balsa_wire::time::Moment;
use balsa_wire::zone;
use clap::error::ErrorKind;
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use rustix::fs::Mode;
use serde::Serialize;
use std::fmt::Display;
use std::io::Write;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The node frees most memory on a different thread than the one that allocated it. That pattern is slow with
/// the system allocator, which keeps returning memory to the kernel and requesting it again.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The server of Balsa, a strongly consistent, replicated key-value store that you can operate with curl.
#[derive(Parser)]
#[command(version, about)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run a node
    Serve(Box<ServeArgs>),
    /// Exit with 0 if the local node is ready to serve requests, for a container's health check
    Ready {
        /// Address on which the node listens for client requests
        #[arg(
            long,
            env = "BALSA_LISTEN",
            value_name = "IP:PORT",
            default_value = "127.0.0.1:3000",
            value_parser = config::parser::<SocketAddr>("listen")
        )]
        listen: SocketAddr,
    },
    /// Wait until this node's Pod can stop safely (the Kubernetes preStop hook). After a scale-in, this waits
    /// until the member has been removed from the cluster
    PreStop(Box<ServeArgs>),
    /// Kill the node that uses a data directory with SIGKILL, for the failover test's crash round
    #[command(hide = true)]
    Crash {
        /// Data directory
        #[arg(long, env = "BALSA_DATA", value_name = "DIR")]
        data: PathBuf,
    },
    /// Recover from permanent quorum loss by turning this data directory into a new single-node cluster
    Recover {
        #[command(flatten)]
        repair: RepairArgs,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
        /// ID of the new cluster, as 16 hexadecimal digits, for tools that record the ID in advance. Random
        /// by default
        #[arg(long, value_name = "ID", value_parser = parse_cluster)]
        new_cluster: Option<u64>,
        /// Recover even if the store has a damaged file, in order to salvage the other data
        #[arg(long)]
        allow_damage: bool,
    },
    /// Restore a backup or an etcd snapshot into an empty data directory, as a new single-node cluster
    Restore(RestoreArgs),
    /// Print the keys of a backup, for `balsa export --from`
    #[command(hide = true)]
    Export(ExportArgs),
    /// Move a node's data into a subdirectory, so that the node joins a cluster as a new member at its next
    /// start
    SetAside(RepairArgs),
    /// Delete the old data kept by recover, set-aside, member removal and divergence. The node may be running
    ClearAside(ClearArgs),
    /// Generate a cluster key and print it. Give the same key file to every node with --cluster-key
    NewKey,
    /// Generate a key for encrypting scheduled backups and print it. Give it to every node with --backup-key,
    /// and keep a copy outside the cluster
    NewBackupKey,
    /// Print the CA certificates that clients need for HTTPS, derived from the cluster key
    Ca {
        /// File with the cluster key
        #[arg(long, env = "BALSA_CLUSTER_KEY", value_name = "FILE", value_parser = config::parser::<PathBuf>("cluster_key"))]
        cluster_key: PathBuf,
    },
    /// Print an administrator token that is signed with the cluster key and expires after one hour
    AdminToken(AdminTokenArgs),
    /// Run a development cluster on this machine, with one process per node
    Dev(DevArgs),
    /// Run an empty node for a test, on free ports
    ///
    /// Once the node is ready, it prints the URL of the HTTP API and that of the etcd API, on a line each. It
    /// stops on SIGTERM or when its parent process ends, and its data is deleted even after SIGKILL. It ignores
    /// the `BALSA_…` variables.
    Throwaway(ThrowawayArgs),
    /// Delete the directory of a throwaway node at the end of standard input
    #[command(hide = true)]
    Sweep {
        /// The directory
        directory: PathBuf,
    },
}

fn main() -> ExitCode {
    balsa_sys::ignore_name_service_modules();
    // Keep new files private: a data directory holds all values, the token digests and the cluster key.
    rustix::process::umask(Mode::RWXG | Mode::RWXO);

    let parser = Cli::command().mut_subcommands(config::without_empty_variables);
    let parsed = parser.try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches));
    let Cli { command } = parsed.unwrap_or_else(|error| exit_with_usage(&error));
    // `serve` logs this warning itself, also for the nodes that `dev` starts.
    if !matches!(command, Command::Serve(_) | Command::PreStop(_) | Command::Crash { .. } | Command::Dev(_)) {
        environment::warning(std::env::vars_os()).iter().for_each(print_message);
    }

    let outcome = match command {
        Command::Serve(args) => serve(*args),
        Command::Ready { listen } => runtime::check_ready(listen),
        Command::PreStop(args) => pre_stop(*args),
        Command::Crash { data } => data_dir::kill_holder(&data),
        Command::Recover { repair, json, new_cluster, allow_damage } => {
            recover(repair, json, new_cluster, allow_damage)
        }
        Command::Restore(args) => restore(args),
        Command::Export(args) => export(args),
        Command::SetAside(args) => set_aside(&args),
        Command::ClearAside(args) => clear_aside(&args),
        Command::NewKey => new_key().map(|key| print!("{key}")).map_err(Into::into),
        Command::NewBackupKey => {
            std::io::stdout().write_all(balsa_backup::new_key().as_bytes()).map_err(Into::into)
        }
        Command::Ca { cluster_key } => ca(&cluster_key).map(|certificates| print!("{certificates}")),
        Command::AdminToken(args) => admin_token(&args).map(|token| println!("{token}")),
        Command::Dev(args) => runtime::dev(args),
        Command::Throwaway(args) => run_throwaway(&args),
        Command::Sweep { directory } => throwaway::sweep(&directory),
    };

    let code = match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Every error message already includes its cause, so printing the source chain would repeat the
            // cause.
            print_message(&error);
            ExitCode::FAILURE
        }
    };
    logging::flush();
    code
}

/// Prints clap's usage error or help text, with secrets masked, and exits.
fn exit_with_usage(error: &clap::Error) -> ! {
    let text = error.to_string();
    let shown = masked(&text);
    // Ignore errors from printing the message: if the output is closed, the exit code still reports the
    // failure.
    let _ = if shown == text {
        error.print()
    } else if error.use_stderr() {
        write!(std::io::stderr(), "{shown}")
    } else {
        write!(std::io::stdout(), "{shown}")
    };

    let is_flag = |text: &String| {
        text.len() > 2 && text.strip_prefix('-').is_some_and(|flag| flag.starts_with(char::is_alphabetic))
    };
    if error.kind() == ErrorKind::UnknownArgument
        && let Some(flag) = std::env::args_os().filter_map(|text| text.into_string().ok()).find(is_flag)
    {
        print_message(format_args!("flags have two dashes, as in -{flag}"));
    }
    std::process::exit(error.exit_code())
}

/// Writes a line to standard error, with secrets masked. Write errors are ignored.
fn print_message(what: impl Display) {
    logging::write_line(format!("balsa-node: {}\n", masked(&what.to_string())));
}

fn print_warning(warning: impl Display) {
    print_message(format_args!("warning: {warning}"));
}

fn serve(args: ServeArgs) -> anyhow::Result<()> {
    let unknown = environment::warning(std::env::vars_os());
    // A misspelled environment variable may be the reason why the settings are invalid.
    let config = args.load().inspect_err(|_| unknown.iter().for_each(print_message))?;
    logging::start(&config)?;
    if let Some(unknown) = unknown {
        tracing::warn!("{unknown}");
    }

    for (setting, address) in
        [("advertise", config.client_address()), ("peer_advertise", config.peer_address())]
    {
        if address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_unspecified()) {
            tracing::warn!("{setting} is {address}: other machines cannot connect to that");
        }
    }

    runtime::serve(config)
}

fn run_throwaway(args: &ThrowawayArgs) -> anyhow::Result<()> {
    let node = Throwaway::prepare(args)?;
    logging::start(node.config())?;
    runtime::throwaway(&node)
}

fn pre_stop(args: ServeArgs) -> anyhow::Result<()> {
    let config = args.load()?;
    let reason = runtime::pre_stop(&config)?;
    print_message(format_args!("the Pod may stop: {reason}"));
    Ok(())
}

/// Arguments shared by the repair commands.
#[derive(Args)]
struct RepairArgs {
    /// Data directory. Its node must be stopped
    #[arg(
        long,
        env = "BALSA_DATA",
        value_name = "DIR",
        default_value = "balsa-data",
        value_parser = config::parser::<PathBuf>("data")
    )]
    data: PathBuf,
    /// Apply the changes. Without this flag, only print what would be done
    #[arg(long)]
    yes: bool,
    /// Also write the result or the error to this file, for example a Pod's termination message
    #[arg(long, value_name = "FILE")]
    report: Option<PathBuf>,
}

fn recover(args: RepairArgs, json: bool, new_cluster: Option<u64>, allow_damage: bool) -> anyhow::Result<()> {
    let config = Config::from_settings(Settings {
        scrub_interval_ms: allow_damage.then_some(0),
        data: Some(args.data.clone()),
        ..Settings::default()
    });
    let recovery = restore::recover(&config, args.yes, new_cluster);
    if let Ok(recovery) = &recovery {
        recovery.clock_warning.iter().for_each(print_warning);
        if json {
            // Only the text form of the report has this warning.
            recovery.history_warning.iter().for_each(print_warning);
        }
    }

    let report = match recovery {
        recovery if !json => recovery.map(|recovery| recovery.to_string()).map_err(Into::into),
        Ok(recovery) if args.yes => to_json(&recovery.to_response()),
        Err(error) if args.yes => Err(error.into()),
        // A dry run with `--json` succeeds and describes the data directory even if it cannot be recovered.
        Ok(recovery) => to_json(&RecoveryLook::Member(recovery.to_response())),
        Err(RepairError::Begun(left)) => to_json(&RecoveryLook::Begun(left.to_response())),
        Err(RepairError::Restoring) => to_json(&RecoveryLook::Restoring),
        Err(error @ RepairError::Nothing(_)) => to_json(&RecoveryLook::Nothing { why: error.to_string() }),
        Err(error) => Err(error.into()),
    };
    args.print_report(report)
}

fn to_json(report: &impl Serialize) -> anyhow::Result<String> {
    Ok(serde_json::to_string(report)?)
}

/// Arguments of `restore`.
#[derive(Args)]
struct RestoreArgs {
    /// Backup file, snapshot written by `etcdctl snapshot save` (etcd 3.4 to 3.7), `-` for standard input, or
    /// the destination of scheduled backups (s3://BUCKET/PREFIX/ or a directory), whose newest undamaged
    /// backup is used. The whole file is verified before it is restored. From etcd, keys keep their revisions
    /// and leases, users and roles need `--auth required`, and history is not imported. The file may be
    /// packed with gzip, zip or tar
    file: PathBuf,
    /// Use the newest scheduled backup that was started at or before this time, such as "2026-03-01 14:30"
    /// (UTC)
    #[arg(long, value_name = "TIME", value_parser = zone::choose_backup_time)]
    at: Option<u64>,
    /// Restore the keys as they were at this revision or time, such as 14:02 (UTC) or "1h ago", from the
    /// history in the first backup after it. Keys with an expired or revoked lease are omitted. Roles,
    /// tokens, leases and locks are those of the backup
    #[arg(long, value_name = "WHEN", conflicts_with = "at", value_parser = zone::choose_moment)]
    rewind_to: Option<Moment>,
    /// Use the scheduled backups of this cluster, if the destination holds those of clusters that have forked
    #[arg(long, value_name = "ID", value_parser = parse_cluster)]
    cluster: Option<u64>,
    /// Accept an etcd database without a checksum, such as member/snap/db of a member that no longer starts
    #[arg(long)]
    skip_hash_check: bool,
    /// File with the keys that decrypt scheduled backups
    #[arg(long, env = "BALSA_BACKUP_KEY", value_name = "FILE", value_parser = config::parser::<PathBuf>("backup_key"))]
    backup_key: Option<PathBuf>,
    #[command(flatten)]
    repair: RepairArgs,
    /// Slot that the restored node will be started with
    #[arg(
        long,
        env = "BALSA_SLOT",
        value_name = "N",
        default_value_t = 0,
        value_parser = config::parser::<u32>("slot")
    )]
    slot: u32,
    /// Address that clients will use to reach the restored node
    #[arg(
        long,
        env = "BALSA_ADVERTISE",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:3000",
        value_parser = config::parser::<String>("advertise")
    )]
    advertise: String,
    /// Address that other nodes will use to reach the restored node
    #[arg(
        long,
        env = "BALSA_PEER_ADVERTISE",
        value_name = "HOST:PORT",
        default_value = "127.0.0.1:3300",
        value_parser = config::parser::<String>("peer_advertise")
    )]
    peer_advertise: String,
    /// Do not restore the access tokens and passwords in the backup, because some may have been revoked
    /// since. Administrator tokens signed with the cluster key remain valid
    #[arg(long)]
    without_tokens: bool,
    /// Whether the new cluster requires authentication. A backup keeps its own roles, unless `required`
    /// deletes that of anonymous clients. For an etcd snapshot, the default is `required` with
    /// --cluster-key. Otherwise it is `disabled`, and a choice is needed if etcd required it
    #[arg(long, value_name = "MODE")]
    auth: Option<Authentication>,
    /// File with the cluster key that the nodes will be started with. It enables authentication if the backup has none
    #[arg(long, env = "BALSA_CLUSTER_KEY", value_name = "FILE")]
    cluster_key: Option<PathBuf>,
    /// For an etcd snapshot: the maximum key length that the nodes will be started with, in bytes
    /// [default: 4096]
    #[arg(long, env = "BALSA_KEY_BYTES_MAX", value_name = "BYTES", value_parser = config::parser::<usize>("key_bytes_max"))]
    key_bytes_max: Option<usize>,
    /// For an etcd snapshot: the maximum value size that the nodes will be started with, in bytes
    /// [default: 1572864]
    #[arg(
        long,
        env = "BALSA_VALUE_BYTES_MAX",
        value_name = "BYTES",
        value_parser = config::parser::<usize>("value_bytes_max")
    )]
    value_bytes_max: Option<usize>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

fn restore(args: RestoreArgs) -> anyhow::Result<()> {
    temporary::delete_on_signals()?;
    let settings = Settings {
        data: Some(args.repair.data.clone()),
        slot: Some(args.slot),
        advertise: Some(args.advertise),
        peer_advertise: Some(args.peer_advertise),
        key_bytes_max: args.key_bytes_max,
        value_bytes_max: args.value_bytes_max,
        backup_key: args.backup_key,
        cluster_key: args.cluster_key,
        ..Settings::default()
    };
    let mut config = Config::from_settings(settings);

    let tokens = if args.without_tokens { Tokens::Dropped } else { Tokens::Kept };
    let options = RestoreOptions {
        tokens,
        authentication: args.auth,
        skip_hash_check: args.skip_hash_check,
        rewind_to: args.rewind_to,
    };

    // The closure collects every error, so that the report file gets it too.
    let mut report = || {
        if args.repair.yes {
            restore::announce_restore(&config)?;
        }
        config.complete()?;
        config.validate_size_limits()?;

        let restored =
            restore::restore_from(&config, &args.file, args.at, args.cluster, options, args.repair.yes)?;
        restored.clock_warning.iter().for_each(print_warning);
        if let Some(etcd) = restored.etcd.as_ref().filter(|_| args.json) {
            // The JSON report has no fields for what the import leaves out.
            etcd.to_string().lines().for_each(print_message);
        }
        if args.json { to_json(&restored.to_response()) } else { Ok(restored.to_string()) }
    };
    args.repair.print_report(report())
}

#[derive(clap::Args)]
struct ExportArgs {
    /// Backup file, or destination of scheduled backups
    file: PathBuf,
    /// Prefix of the keys to print
    prefix: String,
    /// Empty directory for temporary files
    #[arg(long)]
    scratch: PathBuf,
    /// Revision or time at which to read
    #[arg(long)]
    at: Option<Moment>,
    /// ID of the cluster that wrote the scheduled backups
    #[arg(long, value_parser = parse_cluster)]
    cluster: Option<u64>,
    /// File with the keys that decrypt scheduled backups
    #[arg(long, env = "BALSA_BACKUP_KEY", value_parser = config::parser::<PathBuf>("backup_key"))]
    backup_key: Option<PathBuf>,
}

fn export(ExportArgs { file, prefix, scratch, at, cluster, backup_key }: ExportArgs) -> anyhow::Result<()> {
    temporary::delete_on_signals()?;
    // `balsa export` cannot clean up if it is killed.
    balsa_sys::terminate_with_parent();
    let config = Config::from_settings(Settings { data: Some(scratch), backup_key, ..Settings::default() });
    let choice = ReadOptions { covering: at, cluster, ..ReadOptions::default() };
    let output = std::io::BufWriter::new(std::io::stdout());
    print_message(restore::export(&config, &file, choice, &prefix, output)?);
    Ok(())
}

fn set_aside(args: &RepairArgs) -> anyhow::Result<()> {
    let kept = restore::set_aside(&args.data, args.yes).map_err(Into::into);
    let report = kept.map(|kept| match kept {
        None => format!("{} is empty", args.data.display()),
        Some(kept) if args.yes => format!("the data was moved to {}", kept.display()),
        Some(kept) => {
            format!("the data would be moved to {}; nothing was done, add --yes to do it", kept.display())
        }
    });
    args.print_report(report)
}

/// Arguments of `clear-aside`.
#[derive(Args)]
struct ClearArgs {
    /// Data directory
    #[arg(
        long,
        env = "BALSA_DATA",
        value_name = "DIR",
        default_value = "balsa-data",
        value_parser = config::parser::<PathBuf>("data")
    )]
    data: PathBuf,
    /// Delete the data. Without this flag, only list it
    #[arg(long)]
    yes: bool,
}

fn clear_aside(args: &ClearArgs) -> anyhow::Result<()> {
    let kept = restore::clear_aside(&args.data, args.yes)?;
    for kept in &kept {
        println!("{}{}", if args.yes { "deleted " } else { "" }, kept.display());
    }
    if kept.is_empty() {
        println!("no data is set aside in {}", args.data.display());
    } else if !args.yes {
        println!("nothing was done; add --yes to delete this data permanently");
    }
    Ok(())
}

fn ca(path: &Path) -> anyhow::Result<String> {
    let (_, keys) = cluster_key::read(path)?;
    Ok(ca_certificates(&keys)?)
}

/// Arguments of `admin-token`.
#[derive(Args)]
struct AdminTokenArgs {
    /// File with the cluster key
    #[arg(long, env = "BALSA_CLUSTER_KEY", value_name = "FILE", value_parser = config::parser::<PathBuf>("cluster_key"))]
    cluster_key: Option<PathBuf>,
    /// Data directory of a node. Its copy of the cluster key is used if --cluster-key is not given
    #[arg(long, env = "BALSA_DATA", value_name = "DIR", value_parser = config::parser::<PathBuf>("data"))]
    data: Option<PathBuf>,
    /// Name that identifies the token's holder in logs
    #[arg(long = "as", value_name = "NAME", default_value = "root")]
    name: String,
}

fn admin_token(args: &AdminTokenArgs) -> anyhow::Result<String> {
    let copy = || args.data.as_deref().and_then(cluster_key::copy_in);
    let path = args.cluster_key.clone().or_else(copy);
    let path = path.context(
        "there is no cluster key: give its file with --cluster-key, or a node's data directory with --data",
    )?;
    let (_, keys) = cluster_key::read(&path)?;
    Ok(jwt::admin_token(&keys, &args.name)?)
}

impl RepairArgs {
    /// Prints the result of a repair command. If a report file is given, also writes the result or the error
    /// to it.
    fn print_report(&self, result: anyhow::Result<String>) -> anyhow::Result<()> {
        if let Some(report) = &self.report {
            let text = result.as_ref().map_or_else(|error| masked(&error.to_string()), Clone::clone);
            std::fs::write(report, &text).map_err(|error| {
                anyhow!(
                    "cannot write the report to {}: {error}; it would have been: {text}",
                    report.display()
                )
            })?;
        }

        match writeln!(std::io::stdout(), "{}", result?) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
            // The repair has been done, so the command must not look as if it had failed.
            Err(error) if self.yes => {
                print_message(format_args!("done, but the output is incomplete: {error}"))
            }
            written => written.map_err(|error| anyhow!("the output is incomplete: {error}"))?,
        }
        Ok(())
    }
}
