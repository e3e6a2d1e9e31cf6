//! The arguments of the command line tool.

mod access;
mod cluster;
mod duration;
mod kv;
mod leases;
mod load;
mod read;
mod tree;

pub(super) use access::{RoleCommand, TokenCommand};
pub(super) use cluster::{BackupArgs, MemberArgs, MembersCommand, StatusArgs};
pub(super) use duration::FOREVER;
pub(super) use kv::{Condition, DeleteArgs, Events, GetArgs, PutArgs, RangeArgs, WatchArgs};
pub(super) use leases::{ElectArgs, LeaseCommand, LockArgs};
pub(super) use load::{BenchArgs, FailoverArgs, LoadArgs};
pub(super) use tree::{
    DiffArgs, ExportArgs, FileFormat, HistoryArgs, ImportArgs, LsArgs, UndoArgs, WaitArgs,
};

use clap::{Parser, Subcommand, ValueEnum};
use duration::duration;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// The endpoints if none are given.
const ENDPOINTS: &str = "http://127.0.0.1:3000";

/// Command line tool for Balsa, a strongly consistent, replicated key-value store.
#[derive(Clone, Debug, Parser)]
#[command(
    name = "balsa",
    version,
    after_help = "\
Examples:
  balsa put app/config '{\"color\":\"blue\"}'      JSON is stored as it is, any other text as a JSON string
  balsa get app/config
  balsa put app/config - < config.json          take the value from standard input
  balsa put app/lock me --if-absent             only create the key; exit code 1 if it exists
  balsa -o json get app/config | jq .revision
  balsa ls app/                                 look around; `balsa history KEY` and `balsa undo KEY` know the past
  balsa --endpoints http://a:3000,http://b:3000 status

Any node takes any request, so one endpoint is enough. With several, the client fails over when a node is down.
For https://, BALSA_CA names the file that `balsa-node ca` prints, or holds its text. BALSA_TOKEN, or the file that
BALSA_TOKEN_FILE names, proves who asks.
A call is retried until its deadline. A write is applied at most once, however often it is sent.

Exit codes:
  0  success
  1  not applied: refused, not found, or no node could be reached for a write. Also: status finds no leader;
     failover-test, load or check finds a violation or an error; requests of bench failed; a backup is incomplete
  2  usage: the arguments are wrong; nothing was sent
  3  unknown: a write may have been applied (read the key to find out), or no node could answer a read

Answers go to standard output, everything else to standard error. Colours and progress appear only on a terminal;
NO_COLOR turns colours off. `balsa completion bash|zsh|fish` prints a completion script, `balsa man` the manual."
)]
pub struct Args {
    /// Nodes to ask, separated by commas
    #[arg(
        long,
        global = true,
        env = "BALSA_ENDPOINTS",
        default_value = ENDPOINTS,
        value_name = "URLS"
    )]
    pub endpoints: String,
    /// Deadline of a call, including all retries: a number with ms, s, m or h
    #[arg(long, global = true, default_value = "10s", value_parser = duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Output format
    #[arg(short, long, global = true, value_enum, default_value_t = Format::Text)]
    pub output: Format,
    /// What to do
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Whether this is long, heavy work, which should leave the processors to a node on the same machine.
    pub fn is_heavy(&self) -> bool {
        matches!(self.command, Command::Backup(_) | Command::Check { .. })
    }
}

impl Command {
    /// Returns whether the command must not run if the endpoints belong to different clusters. `status` reports that itself.
    pub(super) fn needs_one_cluster(&self) -> bool {
        match self {
            Command::Backup(args) => !args.verify,
            Command::Clear { yes } => *yes,
            Command::FailoverTest(args) => !args.processes,
            Command::Status(_)
            | Command::Complete { .. }
            | Command::Restore { .. }
            | Command::BenchBaseline
            | Command::Check { .. }
            | Command::Completion { .. }
            | Command::Man { .. } => false,
            _ => true,
        }
    }

    /// Whether a person expects the answer at once.
    pub(super) fn is_question(&self) -> bool {
        matches!(
            self,
            Command::Get(_)
                | Command::Put(_)
                | Command::Delete(_)
                | Command::Range(_)
                | Command::Ls(_)
                | Command::History(_)
                | Command::Undo(_)
                | Command::Txn { .. }
                | Command::Lease { .. }
                | Command::Locks { .. }
                | Command::Status(StatusArgs { watch: false, .. })
                | Command::Members { .. }
                | Command::Transfer { .. }
                | Command::Whoami
        )
    }
}

/// How answers are printed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Format {
    /// For people
    Text,
    /// For programs: the node's answer as it is, and errors as problem documents on standard error
    Json,
}

/// What to do.
#[derive(Clone, Debug, Subcommand)]
pub enum Command {
    /// Print the value of a key
    #[command(
        alias = "cat",
        after_help = "\
Examples:
  balsa get app/config                          JSON; arranged and coloured on a terminal, as it is in a pipe
  balsa get -r app/color                        a string without its quotes, with one line break
  balsa get --exact app/config > config.yaml    a string, byte for byte
  color=$(balsa get -r app/color --default red) the default only if the key certainly does not exist"
    )]
    Get(GetArgs),
    /// List one level of the tree: folders with the number of their keys, and keys with their values
    #[command(alias = "list")]
    Ls(LsArgs),
    /// Change a value in your editor; it is saved only if nobody else changed it meanwhile
    #[command(after_help = "\
The editor is $VISUAL, $EDITOR or vi. An empty file gives up. After a mistake, it opens again with the reason. What could not be
saved stays in a file, which is named.")]
    Edit {
        /// The key; it need not exist
        key: String,
    },
    /// Show the changes of a key, the newest first, deletions too
    History(HistoryArgs),
    /// Show how two keys or folders differ, or one of them now and at an earlier revision
    #[command(after_help = "Exit codes: 0 no difference, 1 differences, 3 nobody could say.")]
    Diff(DiffArgs),
    /// Take back the last change of a key, or bring all keys with a prefix back to a revision
    #[command(after_help = "\
Examples:
  balsa undo app/config                      the value before the last change, as a new revision
  balsa undo --prefix app/ --to 193608       also keys that were deleted since, and deletes those that are new")]
    Undo(UndoArgs),
    /// Write the keys with a prefix to a file that people can read
    Export(ExportArgs),
    /// Read keys from a file: a JSON object, lines KEY=VALUE, or the output of `balsa export`, `consul kv export` or `etcdctl get -w json`
    #[command(after_help = "Up to 128 keys are written at one revision, or none of them.")]
    Import(ImportArgs),
    /// Wait until a key exists, has a value, or is gone, for as long as --timeout says
    #[command(after_help = "\
Examples:
  balsa wait app/ready --timeout 5m
  balsa wait app/phase --value done --timeout 1h && ./next.sh

Exit code 1 means that it did not come to pass in time.")]
    Wait(WaitArgs),
    /// Print changes as they happen, one per line
    #[command(after_help = "\
Examples:
  balsa watch app/config                  one key, from now on
  balsa watch --prefix app/ --from 17     all keys that start with app/, from revision 17 on
  balsa -o json watch --prefix '' | jq .  all keys, for programs

The watch continues at another node when one goes away, and misses nothing. It ends with exit code 1 if the revisions
it needs were compacted. A line `progress N` means that every change up to revision N has been printed.")]
    Watch(WatchArgs),
    /// Discard history: revisions older than the given one can no longer be read, nor changes up to it watched
    Compact {
        /// The oldest revision to keep readable
        revision: u64,
    },
    /// Set a key
    #[command(
        alias = "set",
        after_help = "\
Examples:
  balsa put app/config '{\"color\":\"blue\"}'     JSON is stored as it is, any other text as a JSON string
  balsa put app/config - < config.yaml         all of standard input, with the line break at its end
  echo blue | balsa put app/color - --text     without that line break
  balsa put app/version 1.10 --text            text, although it looks like a number
  balsa put app/logo - --content-type image/png < logo.png

In a pipe, `balsa get` prints JSON, and `balsa get --exact` prints a string exactly as it was put."
    )]
    Put(PutArgs),
    /// Delete a key; it is not an error if the key does not exist
    #[command(aliases = ["rm", "del"])]
    Delete(DeleteArgs),
    /// Print a range of keys with their values, in order
    Range(RangeArgs),
    /// Delete all keys with a prefix, a batch at a time
    DeletePrefix {
        /// The prefix; it must not be empty
        prefix: String,
        /// Only say what would be deleted
        #[arg(long)]
        dry_run: bool,
    },
    /// Run a transaction from a JSON file
    #[command(after_help = "\
The file has the same format as the body of POST /v1/txn (see docs/using/http-api.md):

  {\"if\": [{\"key\": \"a\", \"value\": 1}], \"then\": [{\"put\": {\"key\": \"a\", \"value\": 2}}], \"else\": [{\"get\": {\"key\": \"a\"}}]}

Exit code 1 means that a condition did not hold and `else` was run.")]
    Txn {
        /// The file, or the JSON itself; `-` for standard input
        file: PathBuf,
    },
    /// Grant, renew, revoke or list leases
    Lease {
        /// What to do
        #[command(subcommand)]
        command: LeaseCommand,
    },
    /// Run a command while holding a lock; the command is stopped if the lock is lost
    #[command(after_help = "\
Examples:
  balsa lock nightly --wait 30s -- ./nightly.sh

The exit code is that of the command, or 128 plus the number of the signal that ended it; 1 if the lock was not acquired
or was lost.

If the lock is about to be lost, the command gets SIGTERM, and SIGKILL if it is still running when the lock ends.
If somebody else releases the lock, the command is killed as soon as that is noticed, normally within a second.
Do not kill `balsa lock` itself with -9: the command would keep running without the lock.

The command finds its fencing token in BALSA_LOCK_TOKEN. Send it with writes that must not come from a former holder.")]
    Lock(LockArgs),
    /// List held locks: who holds them, for how long, and how many wait
    Locks {
        /// Only locks whose names start with this
        prefix: Option<String>,
    },
    /// Release a lock that somebody else holds
    #[command(after_help = "\
`balsa lock` and `balsa elect` stop their command within the lock's time to live, normally within a second. Until then,
the holder may still be working. Writes that check the fencing token stay safe.")]
    Unlock {
        /// The lock's name
        name: String,
    },
    /// Take part in an election, and run a command while leading
    #[command(after_help = "\
Examples:
  balsa elect leader --value \"$HOSTNAME\" -- ./serve.sh

While this candidate leads, the key NAME has its value: `balsa get NAME` shows the leader, `balsa watch NAME` prints
changes. Without a command it leads until it is interrupted. If the leadership is lost, the command is stopped as under
`balsa lock`, and the exit code is 1.")]
    Elect(ElectArgs),
    /// Delete every key in the cluster
    Clear {
        /// Confirm: this deletes every key
        #[arg(long)]
        yes: bool,
    },
    /// Save everything the cluster holds to a file, while it keeps serving
    #[command(after_help = "\
Examples:
  balsa backup balsa.backup                    to a file, which appears only when it is complete
  balsa backup - | gzip > balsa.backup.gz      to standard output
  balsa backup --verify balsa.backup           check a file completely; no node is asked

A backup is a consistent snapshot from any node, no older than the call: keys with their revisions, leases, sessions and
recorded replies. It is checked as it arrives. To start a new cluster from it:

  balsa restore balsa.backup --data DIR

Exit code 1 means that the backup is incomplete; with --verify, that the file is damaged, truncated or not a backup.")]
    Backup(BackupArgs),
    /// Create a new single-node cluster from a backup, in an empty data directory on this machine
    #[command(
        after_help = "\
Runs `balsa-node restore`, whose help `balsa restore --help` shows. The program `balsa-node` must be in the same directory
as `balsa` or on the PATH.

  balsa restore balsa.backup --data DIR          check the backup and say what would be done
  balsa restore balsa.backup --data DIR --yes    do it",
        disable_help_flag = true
    )]
    Restore {
        /// The backup, `--data DIR`, `--yes`, and other arguments of `balsa-node restore`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        arguments: Vec<OsString>,
    },
    /// Show who you are to the cluster, and what you may do
    Whoami,
    /// Say who may do what
    Role {
        /// What to do
        #[command(subcommand)]
        command: RoleCommand,
    },
    /// Make, list or revoke tokens, by which the cluster knows who asks
    #[command(after_help = "\
Examples:
  export BALSA_TOKEN=$(balsa-node admin-token --cluster-key cluster.key)    an administrator, for an hour
  balsa token new web --ttl 2160h > web.token
  BALSA_TOKEN_FILE=web.token balsa get shop/config")]
    Token {
        /// What to do
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Say whether the cluster works, what may still fail, and what to do; then show its members
    #[command(alias = "leader")]
    Status(StatusArgs),
    /// Show or change the members of the cluster
    #[command(
        visible_alias = "member",
        after_help = "\
Nodes add themselves: start one with --join. It joins as a learner and becomes a voter once it has caught up.

  balsa-node serve --data data-3 --listen 127.0.0.1:3003 --peer-listen 127.0.0.1:3303 --join http://127.0.0.1:3000
  balsa members                        slots, roles, which members lag or do not answer
  balsa members remove --slot 3        then stop its process

A member keeps its slot for life. To replace one that is gone, start a new node with the same slot and an empty data
directory. It takes the place of the old member in one step, once it has caught up:

  balsa-node serve --slot 2 --data data-new --listen ... --peer-listen ... --join http://127.0.0.1:3000

A change that would cost the cluster its quorum is refused, with the reason. Changes are made one at a time; others wait.
A removed node no longer serves. If it is started again, it sets its data aside and joins as a new member."
    )]
    Members {
        /// What to do; default: list
        #[command(subcommand)]
        command: Option<MembersCommand>,
    },
    /// Transfer leadership to another member
    Transfer {
        /// Identity of the new leader; default: the voter that is most up to date
        #[arg(conflicts_with = "slot")]
        to: Option<String>,
        /// Slot of the new leader
        #[arg(long)]
        slot: Option<u32>,
    },
    /// Check whether a recorded history of operations is linearizable; no node is asked
    #[command(after_help = "\
The file has one JSON object per line, one line per operation; docs/internals/linearizability-checker.md describes the format.

Exit codes: 0 linearizable, 1 violation, 2 the file cannot be read or the question cannot be decided.")]
    Check {
        /// The history; `-` for standard input
        file: PathBuf,
        /// If there is a violation, draw it in this HTML file
        #[arg(long, value_name = "OUT")]
        html: Option<PathBuf>,
        /// If there is a violation, draw it in this SVG file
        #[arg(long, value_name = "OUT")]
        svg: Option<PathBuf>,
    },
    /// Kill the leader under load, and check that clients see no errors and no write is lost
    #[command(after_help = "\
The kill command is run by `sh -c`. It finds the leader in its environment: BALSA_LEADER_ID, BALSA_LEADER_SLOT,
BALSA_LEADER_ADDRESS (for clients) and BALSA_LEADER_PEER_ADDRESS.

  balsa failover-test --kill-command 'kill -9 $(cat balsa-data/node-$((BALSA_LEADER_SLOT + 1))/balsa.pid)'
  balsa failover-test --processes --kills 20
  balsa failover-test --kill-command 'kubectl delete pod balsa-$BALSA_LEADER_SLOT --grace-period=0 --force'

The test writes keys that start with failover-test/ and leaves them in the cluster.")]
    FailoverTest(FailoverArgs),
    /// Put a steady load on the cluster while you change it, then check that clients saw no errors and no write is lost
    #[command(after_help = "\
The load ends after --duration, when the key given with --until exists, or when it is interrupted, whichever comes first.
Then every write is read back.

  balsa load --until stop &
  kubectl rollout restart statefulset/balsa && kubectl rollout status statefulset/balsa
  balsa put stop 1; wait

With -o json, each pause of 50 ms or more without a write is reported with the time when it began. Exit code 1 means a
violation or an error. The load writes keys that start with load/ and leaves them in the cluster.")]
    Load(LoadArgs),
    /// Measure throughput and latency of puts and gets, and the processor time the servers need for them
    #[command(after_help = "\
Each connection sends its next request when it has the answer to the last one. Connections are spread evenly over all
endpoints, starting with the leader, so a single connection goes to the leader.

To compare, measure in the same run what HTTP alone costs on this machine, or etcd through its JSON gateway. The rounds are
interleaved, and the table shows medians:

  balsa bench --connections 1,64 --duration 5s
  balsa bench --baseline --rounds 5 $(printf -- '--pid %s ' $(cat balsa-data/node-*/balsa.pid))
  balsa bench --op put --baseline --etcd http://127.0.0.1:2379,http://127.0.0.1:3379,http://127.0.0.1:4379

`server cpu` is the processor time, in seconds, that all --pid processes together used for 100,000 requests; `generator` is
that of this program. For useful numbers, use a quiet machine, a real disk and a release build.

The benchmark writes keys that start with bench/ and leaves them in the cluster.")]
    Bench(BenchArgs),
    /// Print a completion script for a shell
    #[command(after_help = "\
Examples:
  balsa completion bash > /etc/bash_completion.d/balsa
  balsa completion zsh > \"${fpath[1]}/_balsa\"
  balsa completion fish > ~/.config/fish/completions/balsa.fish")]
    Completion {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Print the manual in roff format, for `man -l -`
    #[command(after_help = "\
Examples:
  balsa man | man -l -
  balsa man lock | man -l -
  balsa man --all /usr/local/share/man/man1")]
    Man {
        /// Print the page of this command; default: of `balsa` itself
        #[arg(conflicts_with = "all")]
        command: Option<String>,
        /// Write the pages of all commands to this directory
        #[arg(long, value_name = "DIR")]
        all: Option<PathBuf>,
    },
    /// Names for completion scripts: what may come as the last of these words
    #[command(name = "complete-names", hide = true)]
    Complete {
        /// The words after `balsa`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        words: Vec<String>,
    },
    /// The server of `bench --baseline`; it ends when its standard input does
    #[command(name = crate::bench::baseline::SUBCOMMAND, hide = true)]
    BenchBaseline,
}
