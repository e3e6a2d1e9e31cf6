//! The clap definition of `balsa`. The doc comments on commands and arguments are the text of `--help`.

mod access;
mod check;
mod cluster;
mod combinations;
mod context;
mod duration;
mod groups;
mod kv;
mod layout;
mod leases;
mod load;
mod parse;
pub(super) mod prefix;
mod prefix_rules;
mod reload;
mod service;
mod tree;

pub(super) use access::{RoleCommand, TokenCommand};
pub(super) use cluster::{BackupArgs, MemberArgs, MembersCommand, StatusArgs};
pub(super) use context::ContextCommand;
pub(super) use duration::FOREVER;
#[cfg(test)]
pub(super) use groups::GROUPS;
pub(super) use kv::{
    Condition, DeleteArgs, DeletePrefixArgs, Events, GetArgs, PutArgs, RangeArgs, WatchArgs,
};
pub(super) use leases::{ElectArgs, HolderArgs, LeaseCommand, LockArgs};
pub(super) use load::{BenchArgs, FailoverArgs, LoadArgs};
pub(super) use prefix_rules::PrefixCommand;
pub(super) use reload::RELOAD_SIGNALS;
pub(super) use service::ANY_PREFIX;
pub(super) use service::{ExecArgs, KillMode, RegisterArgs, RolloutArgs, ServiceArgs};
pub(super) use tree::{
    ApplyArgs, DiffArgs, ExportArgs, FileFormat, Hazard, HistoryArgs, ImportArgs, LsArgs, SourceArgs,
    SyncArgs, UndoArgs, WaitArgs,
};

use balsa_wire::revisions::Revisions;
use balsa_wire::time::Moment;
use balsa_wire::zone::TypedMoment;
use clap::{Arg, Parser, Subcommand, ValueEnum};
use duration::duration;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Command line tool for Balsa, a strongly consistent, replicated key-value store.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "balsa",
    version,
    // A new field would break programs that construct this struct.
    arg = Arg::new("context")
        .long("context")
        .global(true)
        .env("BALSA_CONTEXT")
        .value_name("NAME")
        .help("Named context to connect with; see `balsa context`"),
    after_help = "\
Examples:
  balsa put app/config '{\"color\":\"blue\"}'      valid JSON is stored as is, other text as a JSON string
  balsa get app/config
  balsa put app/config - < config.json          read the value from standard input
  balsa put app/lock me --if-absent             only create the key; exit code 1 if it exists
  balsa -o json get app/config | jq .revision
  balsa apply app/ app.yaml --flatten           make the keys equal to a file, in one revision
  balsa ls app/                                 list keys; see also `balsa history KEY` and `balsa undo KEY`
  balsa --endpoints http://a:3000,http://b:3000 status

Any node accepts any request, so one endpoint is enough. With several, the client fails over when a node is down.
For https://, set BALSA_CA to the CA certificates that `balsa-node ca` prints, as a file name or as PEM text.
Without it, the system's trust store is used.
To authenticate, set BALSA_TOKEN to a token, or BALSA_TOKEN_FILE to a file that contains one.
Requests are retried until --timeout expires. A write is applied at most once, however often it is sent.

Exit codes:
  0  success
  1  not applied: rejected, not found, or no node could be reached for a write. Also: status finds no leader;
     failover-test, load or check finds a violation or an error; bench requests failed; a backup is incomplete
  2  usage: the arguments are invalid; nothing was sent
  3  unknown: a write may have been applied (read the key to find out), its result was lost, or no node could serve a read

Results go to standard output, everything else to standard error. Colours and progress appear only on a terminal;
NO_COLOR turns colours off. `balsa completion bash|zsh|fish` prints a completion script, `balsa man` the manual.",
    mut_subcommands = prefix::with_allow_flag
)]
pub(crate) struct Args {
    /// URLs of the nodes to contact, separated by commas
    #[arg(
        long,
        global = true,
        env = "BALSA_ENDPOINTS",
        hide_env_values = true,
        default_value = super::connection::DEFAULT_ENDPOINTS,
        value_name = "URLS"
    )]
    pub endpoints: String,
    /// Timeout of each request, including all retries: a number with ms, s, m, h or d
    #[arg(long, global = true, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Text)]
    pub output: Format,
    /// The subcommand to run
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Returns whether the command is CPU-intensive, and should run at low priority in case a node shares the
    /// machine.
    pub(crate) fn is_heavy(&self) -> bool {
        matches!(self.command, Command::Backup(_) | Command::Check { .. })
    }

    /// Returns whether the command accompanies another program, and so should start quickly and stay small.
    pub(crate) fn needs_one_thread(&self) -> bool {
        matches!(self.command, Command::Exec(_) | Command::Register(_))
    }
}

impl Command {
    /// Returns whether the command sends the connection's token to a cluster.
    pub(super) fn sends_token(&self) -> bool {
        self.needs_one_cluster() || matches!(self, Command::Status(_))
    }

    /// Returns whether the command must not run if the endpoints belong to different clusters. `balsa status`
    /// is exempt, because it reports such a mismatch itself.
    pub(super) fn needs_one_cluster(&self) -> bool {
        match self {
            Command::Backup(args) => args.takes_backup(),
            Command::Clear { yes } => *yes,
            Command::Export(args) => args.from.is_none(),
            Command::FailoverTest(args) => !args.processes,
            Command::Status(_)
            | Command::Context { .. }
            | Command::Login { .. }
            | Command::Logout
            | Command::Token { command: TokenCommand::Print }
            | Command::Complete { .. }
            | Command::Restore { .. }
            | Command::BenchBaseline
            | Command::Check { .. }
            | Command::Completion { .. }
            | Command::Man { .. } => false,
            _ => true,
        }
    }

    /// Returns whether the command contacts the cluster that the endpoints name.
    fn connects(&self) -> bool {
        self.needs_one_cluster()
            || matches!(self, Command::Status(_) | Command::Clear { .. } | Command::Complete { .. })
            || matches!(
                self,
                Command::Login { .. } | Command::Logout | Command::Token { command: TokenCommand::Print }
            )
    }

    /// Returns whether the command can destroy much or cannot be undone, so that it names its cluster first.
    pub(super) fn is_destructive(&self) -> bool {
        matches!(
            self,
            Command::Apply(_)
                | Command::Import(_)
                | Command::Undo(_)
                | Command::DeletePrefix(_)
                | Command::Clear { .. }
                | Command::Compact { .. }
                | Command::FeatureLevel { .. }
                | Command::Unlock { .. }
                | Command::Lease { command: LeaseCommand::Revoke { .. } }
                | Command::Role { command: RoleCommand::Delete { .. } }
                | Command::Token { command: TokenCommand::Delete { .. } }
                | Command::Members { command: Some(MembersCommand::Remove { .. }) }
        ) || matches!(self, Command::FailoverTest(args) if !args.processes)
    }

    /// Returns whether the command is a single write that the HTTP status code alone confirms. Any other
    /// command fails if the body of a response is lost.
    pub(super) fn needs_no_response(&self) -> bool {
        match self {
            Command::Put(args) => !args.prev,
            Command::Delete(args) => !args.prev && args.keys.len() == 1,
            Command::Lease { command } => {
                matches!(command, LeaseCommand::KeepAlive { .. } | LeaseCommand::Revoke { .. })
            }
            Command::Compact { .. }
            | Command::FeatureLevel { .. }
            | Command::Members { .. }
            | Command::Transfer { .. }
            | Command::Unlock { .. } => true,
            _ => false,
        }
    }

    /// Returns the key or prefix that the command reads from the history, and the moment.
    pub(super) fn past_read(&self) -> Option<(String, Moment)> {
        let (name, moment) = match self {
            Command::Get(args) => (args.keys.first().cloned(), args.revision),
            Command::Range(args) => (args.prefix.clone().or(args.prefix_option.clone()), args.revision),
            Command::Ls(args) => (args.prefix.clone(), args.revision),
            Command::Export(args) if args.from.is_none() => (Some(args.prefix.clone()), args.revision),
            Command::Diff(args) => (Some(args.a.clone()), args.revision),
            Command::Undo(args) => {
                let first =
                    args.revision.iter().flat_map(Revisions::ranges).map(|range| *range.start()).min();
                let before = first.map(|first| Moment::Revision(first.saturating_sub(1)));
                (Some(args.key.clone().or(args.prefix.clone())?), args.to.map(|to| to.utc).or(before))
            }
            _ => return None,
        };
        Some((name.unwrap_or_default(), moment?))
    }

    /// Returns whether the command normally finishes at once, so that a delay is worth a notice on the
    /// terminal.
    pub(super) fn is_interactive(&self) -> bool {
        matches!(
            self,
            Command::Get(_)
                | Command::Put(_)
                | Command::Delete(_)
                | Command::Increment { .. }
                | Command::Range(_)
                | Command::Ls(_)
                | Command::History(HistoryArgs { key: Some(_), .. })
                | Command::Undo(UndoArgs { key: Some(_), .. })
                | Command::Txn { .. }
                | Command::Lease { .. }
                | Command::Locks { .. }
                | Command::Status(StatusArgs { watch: false, .. })
                | Command::Members { .. }
                | Command::Transfer { .. }
                | Command::Whoami
                | Command::Top { .. }
        )
    }
}

/// The output format, selected with `--output`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Text,
    /// The node's JSON response; errors are problem documents (RFC 9457) on standard error
    Json,
}

/// The subcommands of `balsa`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum Command {
    /// Print the value of a key
    #[command(
        alias = "cat",
        after_help = "\
Examples:
  balsa get app/config                           JSON: pretty-printed on a terminal, unchanged in a pipe
  balsa get -r app/color                         a string without its quotes, followed by a newline
  balsa get --exact app/config > config.yaml     a string, byte for byte
  color=$(balsa get -r app/color --default red)  red if the key does not exist, but not if the read fails"
    )]
    Get(GetArgs),
    /// List keys like a directory, with `/` as the separator: folders with their key counts, and keys with
    /// their values
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Edit a value in your editor; it is saved only if the key has not changed in the meantime
    #[command(after_help = "\
The editor is $VISUAL, $EDITOR or vi. Saving an empty file cancels the edit. If the JSON is invalid, the editor reopens with
the error. If the value cannot be stored, your text is kept in a temporary file whose path is printed.")]
    Edit {
        /// Key to edit; it is created if it does not exist
        key: String,
    },
    /// List the changes to a key or a prefix with their authors and times, newest first
    #[command(after_help = "\
Examples:
  balsa history app/config --diff
  balsa history --prefix app/ --since '2h ago'
  balsa history --deletes --since 14:00      deletions since 14:00 UTC

For a key, the columns are revision, age and author, action, and value. Otherwise they are revision, time, author, counts
and keys. They are separated by tabs.")]
    History(HistoryArgs),
    /// Make the keys with a prefix equal to a file: show the differences, and write them in one revision
    #[command(after_help = "\
Examples:
  balsa apply shop/ shop.yaml --flatten --dry-run    only show the differences
  balsa apply shop/ shop.yaml --flatten              write them, and print the command that undoes this
  balsa apply shop/ base.yaml prod.yaml --exclude secrets/
  balsa apply web/tls/ certificates/                 one key for each file

Keys that are not in the file are deleted. Keys with a lease or a TTL are left alone. If another key with the prefix changes
after it was read, nothing is written, and the exit code is 1. One revision holds 10,000 changes or about 3 MiB.")]
    Apply(ApplyArgs),
    /// Compare a key or folder with another one, an earlier revision, a file or another cluster
    #[command(after_help = "\
Examples:
  balsa diff shop/ --at '1h ago'
  balsa diff shop/ --file shop.yaml --flatten    what `balsa apply` would change
  balsa diff shop/ --context production --against staging      what would make production equal to staging

With --file and --against, keys with a lease or a TTL are not compared.

Exit codes: 0 no difference, 1 differences, 2 invalid arguments or file, 3 the keys could not be read.")]
    Diff(DiffArgs),
    /// Revert changes, or restore keys to an earlier revision or time
    #[command(after_help = "\
Examples:
  balsa undo app/config                      write the previous value back, as a new revision
  balsa undo --revision 2-4,7                revert a clear, an import or any other revisions, and keep other writes
  balsa undo --prefix app/ --to '1h ago'     also recreates deleted keys and deletes newer ones")]
    Undo(UndoArgs),
    /// Export the keys with a prefix to a human-readable file
    Export(ExportArgs),
    /// Add the keys of a file, or of an export from Consul or etcd
    #[command(after_help = "\
Reads JSON, YAML, TOML, .env, Java properties, and the output of `consul kv export` or `etcdctl get -w json`. To make a prefix
equal to a file, `balsa apply` is safer than --prune.

Up to 10,000 changes or about 3 MiB are applied atomically.")]
    Import(ImportArgs),
    /// Keep a file or directory equal to the keys with a prefix, and run a command after it has changed
    #[command(after_help = "\
Examples:
  balsa sync app/ app.yaml --nested -- systemctl reload app
  balsa sync web/nginx.conf nginx.conf --raw --check 'nginx -t -c \"$1\"' -- nginx -s reload
  balsa sync web/tls/ /etc/nginx/tls/ --mode 600 -- nginx -s reload

The file is replaced atomically with the keys of one revision, and keeps its owner, group, mode and ACL. It stays as it is during
an outage, while the prefix is empty or does not fit the format, and if the check fails.

The command runs without a shell: at startup, after each burst that changes the file, and after SIGHUP. The next update waits for
it. If it fails, it is retried after 1 s, and then after up to 5 minutes. Other signals than SIGHUP are forwarded to it.

A container that bind-mounts the file itself keeps seeing the old one after a replacement. Mount its directory instead.")]
    Sync(SyncArgs),
    /// Show the keys, bytes and history of each folder, largest first
    #[command(after_help = "\
Sizes are the lengths of keys and values, without storage overhead. History consists of overwritten and deleted values,
which `balsa compact` discards. The node scans everything under the prefix, for up to ten minutes.")]
    Du {
        /// Prefix to break down, such as app/ [default: the top level]
        prefix: Option<String>,
    },
    /// Show the callers and prefixes that cause the most traffic (administrators only)
    #[command(after_help = "\
Rates are averages of the last 15 to 30 seconds, over all members and both APIs. Rows are ranked by their bytes, plus 4 KiB
for each request. A request counts for the folder of its first key, or from 16 KiB on for the key itself.")]
    Top {
        /// Number of callers and of prefixes to show, up to 100
        #[arg(long, value_name = "N", default_value_t = 10)]
        limit: usize,
    },
    /// Wait until a key exists, has a given value, or is deleted, for at most --timeout
    #[command(after_help = "\
Examples:
  balsa wait app/ready --timeout 5m
  balsa wait app/phase --value done --timeout 1h && ./next.sh

Exit code 1 means that the condition was not met before the timeout.")]
    Wait(WaitArgs),
    /// Stream the changes to a key or prefix, one per line
    #[command(after_help = "\
Examples:
  balsa watch app/config                  one key, from now on
  balsa watch --prefix app/ --from 17     all keys that start with app/, from revision 17 on
  balsa -o json watch -r app/ | jq .      as JSON

If a node fails, the watch resumes on another node without missing a change. It ends with exit code 1 if the revisions
it needs were compacted. A line `progress N` means that every change up to revision N has been printed.")]
    Watch(WatchArgs),
    /// Discard the history before a revision; older revisions can no longer be read, and watches must start
    /// after it
    Compact {
        /// The oldest revision or time to keep readable
        revision: TypedMoment,
        /// Besides the history of all other keys, discard the history that this prefix keeps, for example to
        /// purge a secret
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Set the value of a key
    #[command(
        alias = "set",
        after_help = "\
Examples:
  balsa put app/config '{\"color\":\"blue\"}'     valid JSON is stored as is, other text as a JSON string
  balsa put app/config - < config.yaml         all of standard input: as JSON if it is valid, else as text
  echo 5 | balsa put app/version - --text      always as text, without the trailing newline
  balsa put app/version 1.10 --text            a string, although it looks like a number
  balsa put app/logo - --content-type image/png < logo.png

In a pipe, `balsa get` prints JSON, and `balsa get --exact` prints a string exactly as it was put."
    )]
    Put(PutArgs),
    /// Delete a key; it is not an error if the key does not exist
    #[command(aliases = ["rm", "del"])]
    Delete(DeleteArgs),
    /// Add to a counter atomically, and print its new value
    #[command(alias = "incr")]
    Increment {
        /// Key of the counter; a missing key counts as 0
        key: String,
        /// Amount to add, which may be negative
        #[arg(default_value_t = 1, allow_negative_numbers = true)]
        by: i64,
        /// If the key does not expire yet, delete it after this time, such as 1m; later increments do not extend it
        #[arg(long, value_name = "TIME", value_parser = duration)]
        ttl: Option<Duration>,
    },
    /// Print a range of keys with their values, in key order
    Range(RangeArgs),
    /// Delete all keys with a prefix, in batches
    DeletePrefix(DeletePrefixArgs),
    /// Run a transaction from a JSON file
    #[command(after_help = "\
The file has the same format as the body of POST /v1/txn (see docs/using/http-api.md):

  {\"if\": [{\"key\": \"a\", \"value\": 1}], \"then\": [{\"put\": {\"key\": \"a\", \"value\": 2}}], \"else\": [{\"get\": {\"key\": \"a\"}}]}

Exit code 1 means that a condition did not hold and `else` was run.")]
    Txn {
        /// File that contains the transaction, or the JSON text itself; `-` for standard input
        file: PathBuf,
    },
    /// Grant, renew, revoke or list leases
    Lease {
        /// The lease subcommand
        #[command(subcommand)]
        command: LeaseCommand,
    },
    /// Run a command while holding a lock; the command is stopped if the lock is lost
    #[command(after_help = "\
Examples:
  balsa lock nightly --wait 30s -- ./nightly.sh
  balsa lock report --hold-at-least 30s --busy-exit-code 0 -- ./report.sh    in cron on several machines, runs once

The exit code is that of the command, or 128 plus the number of the signal that ended it; 1 if the lock was not acquired
or was lost.

Signals are forwarded to the command, and the lock is held until it has stopped. If the lock is about to be lost, or
this process is killed, the command gets SIGTERM, and SIGKILL before the lock expires. If another client releases the lock,
the command is killed as soon as that is noticed, normally within a second.

The command's writes through `balsa` or a client library are rejected once the lock is lost. For other
systems, the command receives its fencing token in BALSA_LOCK_TOKEN.")]
    Lock(LockArgs),
    /// List the held locks with their holders, how long they have been held, and their waiters in order
    Locks {
        /// List only the locks with this name prefix
        prefix: Option<String>,
    },
    /// Force the release of a lock that another client holds
    #[command(after_help = "\
`balsa lock` and `balsa elect` stop their command within the lock's time to live, normally within a second. Until then,
the holder may still be working. Writes that check the fencing token stay safe.")]
    Unlock {
        /// Name of the lock
        name: String,
    },
    /// Campaign in a leader election, and run a command while leading
    #[command(after_help = "\
Examples:
  balsa elect leader --value \"$HOSTNAME\" -- ./serve.sh

While this candidate leads, the key NAME holds its --value: `balsa get NAME` shows the leader, `balsa watch NAME` prints
changes. Without a command it leads until it is interrupted. If the leadership is lost, the command is stopped as under
`balsa lock`, and the exit code is 1.")]
    Elect(ElectArgs),
    /// Run a command with keys as its environment variables
    #[command(after_help = "\
Examples:
  balsa exec shop/ -- ./server
  balsa exec shop/base/ shop/prod/ --restart --cache shop.cache -- ./server
  balsa exec shop/ --rollout rollouts/shop/ \\
    --check 'curl -fs localhost:8080/health' -- ./server

The key db/host becomes DB_HOST, and overrides an inherited variable. All
prefixes are read at one revision. If one has no key, or a key cannot be passed,
the command does not start. Once it runs, its exit code is that of `balsa exec`.")]
    Exec(ExecArgs),
    /// Show how far a change has come among the instances of `exec --rollout`
    #[command(after_help = "\
Examples:
  balsa rollout rollouts/shop/
  balsa apply shop/ shop.yaml && balsa rollout rollouts/shop/ --wait 10m

The exit code is 1 if the rollout has stopped, and 3 if it has not ended within
--wait.")]
    Rollout(RolloutArgs),
    /// Run a command, and keep a key while it is healthy
    #[command(after_help = "\
Examples:
  balsa register services/web/1 10.0.0.7:8080 -- ./server
  balsa register services/web/1 10.0.0.7:8080 \\
    --check 'curl -fsS localhost:8080/health' -- ./server

The command runs whether or not the cluster can be reached, and its exit code
is that of `balsa register`. A newer instance takes over the same key.")]
    Register(RegisterArgs),
    /// Delete every key in the cluster
    Clear {
        /// Confirm that every key should be deleted
        #[arg(long)]
        yes: bool,
    },
    /// Save a consistent snapshot of the cluster's data to a file, or verify or list existing backups
    #[command(after_help = "\
Examples:
  balsa backup balsa.backup                    to a file, which appears only when it is complete
  balsa backup --quiet balsa.backup            for cron: no output unless something is wrong
  balsa backup - | gzip > balsa.backup.gz      to standard output; use `set -o pipefail` to see a failure
  balsa backup --verify balsa.backup           verify a whole file offline
  balsa backup --list s3://bucket/orders/      list the scheduled backups
  balsa backup --verify s3://bucket/orders/    download and verify the newest one

A backup is a consistent snapshot from any node, at least as recent as the command. It contains keys with their
revisions, leases, sessions and recorded responses, and is verified as it arrives. It does not interrupt service.
To start a new cluster from it:

  balsa restore balsa.backup --data DIR

The nodes take scheduled backups themselves; see `balsa-node serve --backup-to`. --list and --verify contact no node. For
S3, they read AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT_URL. In a pipe, --list prints these
fields, separated by tabs: time, age in seconds, bytes, revision, cluster, `encrypted` or `plain`, `verified` or
`unverified`, and name.

Exit code 1 means that the backup is incomplete; with --verify, that it is damaged, truncated, not a backup or encrypted
with another key, or that the destination has no backup or cannot be read.")]
    Backup(BackupArgs),
    /// Create a new single-node cluster from a backup or an etcd snapshot, in an empty data directory on this
    /// machine
    #[command(
        after_help = "\
Runs `balsa-node restore`; `balsa restore --help` lists its flags. The `balsa-node` binary must be in the same directory
as `balsa` or on the PATH.

  balsa restore balsa.backup --data DIR           verify the backup and show the plan (dry run)
  balsa restore balsa.backup --data DIR --yes     restore the backup
  balsa restore etcd.db --data DIR --yes          import the file of `etcdctl snapshot save`
  balsa restore s3://bucket/orders/ --data DIR    use the newest scheduled backup; a directory works too

--rewind-to WHEN restores the keys of an earlier moment, --at TIME chooses an older scheduled backup,
and --backup-key FILE decrypts an encrypted one.",
        disable_help_flag = true
    )]
    Restore {
        /// The backup file or destination, `--data DIR`, `--yes`, and any other arguments of
        /// `balsa-node restore`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        arguments: Vec<OsString>,
    },
    /// Save the endpoints and credentials of clusters under names, and switch between them
    #[command(after_help = "\
Examples:
  balsa context add production --endpoints https://balsa.example.com --ca ca.crt --token-file production.token
  balsa --context production get shop/color
  balsa context use production

A context remembers its cluster's ID, and no other cluster serves its requests or gets its token. Flags and BALSA_ variables take
precedence over its settings. The current context is ignored if --endpoints or BALSA_ENDPOINTS is given.

The file is $BALSA_CONTEXTS_FILE, or else balsa/contexts.json in $XDG_CONFIG_HOME or ~/.config. It contains no secrets.")]
    Context {
        /// The context subcommand; `list` if omitted
        #[command(subcommand)]
        command: Option<ContextCommand>,
    },
    /// Log in to the context's cluster through its identity provider
    #[command(after_help = "\
Examples:
  balsa --context production login
  balsa login sso                             choose one of several issuers

Open the printed page in a browser on any device. The tokens are kept in private files beside the file of contexts, and
every command renews them when they are due.")]
    Login {
        /// Name of the issuer [default: that of the last login, or the only one]
        issuer: Option<String>,
    },
    /// Delete the context's login, and revoke its refresh token
    Logout,
    /// Show the name that this client is authenticated as, and its permissions
    Whoami,
    /// List all principals: tokens, etcd users, certificates and service accounts, with their permissions
    #[command(after_help = "\
The columns are name, kinds of credentials, roles, number of leases, and permissions. In a pipe, they are separated by tabs.
All credentials with one name are one principal. Every caller also has the permissions of `anonymous`.")]
    Principals,
    /// Manage the quotas and the kept history of prefixes
    #[command(after_help = "\
Examples:
  balsa prefix put shop/config/ --keep-history 10MiB          its changes outlive compaction
  balsa prefix put '*/' --max-bytes 100MiB --max-keys 50000   a quota for each top-level folder
  balsa prefix list")]
    Prefix {
        /// The prefix subcommand
        #[command(subcommand)]
        command: PrefixCommand,
    },
    /// Manage roles for role-based access control (RBAC)
    Role {
        /// The role subcommand
        #[command(subcommand)]
        command: RoleCommand,
    },
    /// Create, list or revoke authentication tokens
    #[command(after_help = "\
Examples:
  export BALSA_TOKEN=$(balsa-node admin-token --cluster-key cluster.key)    an administrator token, valid for an hour
  balsa token new web --ttl 90d > web.token
  BALSA_TOKEN=$(cat web.token) balsa get shop/config")]
    Token {
        /// The token subcommand
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Show the cluster's health, how many failures it can tolerate, suggested repairs, and its members
    #[command(alias = "leader")]
    Status(StatusArgs),
    /// Raise the cluster's feature level. Afterwards, it cannot roll back to a version that lacks this level
    FeatureLevel {
        /// The new level. 5 records the time and author of each change; 6 makes large applies, imports and
        /// undos atomic
        level: u32,
    },
    /// Show or change the members of the cluster
    #[command(
        visible_alias = "member",
        after_help = "\
Nodes add themselves: start one with --join. It joins as a learner and becomes a voter once it has caught up.

  balsa-node serve --data data-3 --listen 127.0.0.1:3003 --peer-listen 127.0.0.1:3303 --join http://127.0.0.1:3000
  balsa members                        show each member's slot, role, health and lag
  balsa members remove --slot 3        then stop its process

A member's slot never changes. To replace a failed member, start a new node with the same slot and an empty data
directory. The new node replaces the old member in one step, once it has caught up:

  balsa-node serve --slot 2 --data data-new --listen ... --peer-listen ... --join http://127.0.0.1:3000

A change that would cost the cluster its quorum is rejected, with the reason. Changes are made one at a time; others wait.
A removed node stops serving requests. If it is restarted, it sets its old data aside and joins as a new member."
    )]
    Members {
        /// The members subcommand; `list` if omitted
        #[command(subcommand)]
        command: Option<MembersCommand>,
    },
    /// Transfer leadership to another member
    Transfer {
        /// Node ID of the new leader [default: the most up-to-date voter]
        #[arg(conflicts_with = "slot")]
        to: Option<String>,
        /// Slot of the new leader
        #[arg(long)]
        slot: Option<u32>,
    },
    /// Check offline whether a recorded history of operations is linearizable
    #[command(after_help = check::HELP)]
    Check {
        /// History file to check; `-` for standard input
        file: PathBuf,
        /// If the history is not linearizable, write a diagram of the violation to this HTML file
        #[arg(long, value_name = "OUT")]
        html: Option<PathBuf>,
        /// If the history is not linearizable, write a diagram of the violation to this SVG file
        #[arg(long, value_name = "OUT")]
        svg: Option<PathBuf>,
    },
    /// Kill the leader under load, and check that clients see no errors and no write is lost
    #[command(after_help = "\
The kill command is run by `sh -c`. These environment variables identify the leader: BALSA_LEADER_ID, BALSA_LEADER_SLOT,
BALSA_LEADER_ADDRESS (for clients) and BALSA_LEADER_PEER_ADDRESS.

  balsa failover-test --clean --kill-command 'kill -9 $(cat balsa-data/node-$((BALSA_LEADER_SLOT + 1))/balsa.pid)'
  balsa failover-test --processes --kills 20
  balsa failover-test --clean --kill-command 'kubectl delete pod balsa-$BALSA_LEADER_SLOT --grace-period=0 --force'

The test writes keys that start with failover-test/. Without --clean, they stay in the cluster.")]
    FailoverTest(FailoverArgs),
    /// Run a steady load during maintenance, then check that clients saw no errors and no write was lost
    #[command(after_help = "\
The load ends after --duration, when the key given with --until exists, or when it is interrupted, whichever comes first.
Then every write is read back.

  balsa load --clean --until stop &
  kubectl rollout restart statefulset/balsa && kubectl rollout status statefulset/balsa
  balsa put stop 1; wait

With -o json, each pause of 50 ms or more without a write is reported with the time when it began. Exit code 1 means a
violation or an error. The load writes keys that start with load/. Without --clean, they stay in the cluster.")]
    Load(LoadArgs),
    /// Measure the throughput, latency and server CPU time of puts and gets
    #[command(after_help = "\
The load is a closed loop: each connection sends a request after the previous response. Connections are spread over all
endpoints, starting with the leader, so a single connection goes to the leader.

For comparison, the same run can measure a no-op HTTP server, or etcd through its JSON gateway. The rounds are
interleaved, and the table shows medians:

  balsa bench --connections 1,64 --duration 5s
  balsa bench --baseline --rounds 5 $(printf -- '--pid %s ' $(cat balsa-data/node-*/balsa.pid))
  balsa bench --op put --baseline --etcd http://127.0.0.1:2379,http://127.0.0.1:3379,http://127.0.0.1:4379

`server cpu` is the CPU time, in seconds, that all --pid processes together used for 100,000 requests; `generator` is
the CPU time of `balsa` itself. For useful numbers, use a quiet machine, a real disk and a release build.

The benchmark writes keys that start with bench/ and leaves them in the cluster.")]
    Bench(BenchArgs),
    /// Print a shell completion script
    #[command(after_help = "\
Examples:
  balsa completion bash > /etc/bash_completion.d/balsa
  balsa completion zsh > \"${fpath[1]}/_balsa\"
  balsa completion fish > ~/.config/fish/completions/balsa.fish")]
    Completion {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Print a man page in roff format, for `man -l -`
    #[command(after_help = "\
Examples:
  balsa man | man -l -
  balsa man lock | man -l -
  balsa man --all /usr/local/share/man/man1")]
    Man {
        /// Command whose man page to print [default: `balsa` itself]
        #[arg(conflicts_with = "all")]
        command: Option<String>,
        /// Write the man pages of all commands to this directory
        #[arg(long, value_name = "DIR")]
        all: Option<PathBuf>,
    },
    /// Print the keys, slots or lock names that complete the last word; used by the completion scripts
    #[command(name = "complete-names", hide = true)]
    Complete {
        /// The words typed after `balsa`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// Run the no-op server of `bench --baseline` until standard input is closed
    #[command(name = balsa_client::bench::baseline::SUBCOMMAND, hide = true)]
    BenchBaseline,
}
