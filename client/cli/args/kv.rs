//! Arguments of the key-value commands: `get`, `put`, `delete`, `range`, `delete-prefix` and `watch`.

use super::duration::duration;
use balsa_wire::time::Moment;
use clap::{Args as ClapArgs, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `balsa get`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct GetArgs {
    /// One or more keys to read; a key may contain slashes
    #[arg(value_name = "KEY", required = true)]
    pub keys: Vec<String>,
    /// Print exactly the stored bytes of the value
    #[arg(long)]
    pub raw: bool,
    /// Print a JSON string without its quotes, for scripts
    #[arg(long, conflicts_with = "raw")]
    pub text: bool,
    /// Print a string without quotes, and end any value with a newline, as `while read` needs
    #[arg(short = 'r', long, conflicts_with_all = ["raw", "text"])]
    pub line: bool,
    /// Print a string's exact bytes, without quotes or an added newline; print any other value like --raw
    #[arg(long, conflicts_with_all = ["raw", "text", "line"])]
    pub exact: bool,
    /// Print this value and exit with code 0 if the key does not exist; a failed read is still an error
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    pub default: Option<String>,
    /// Read the contacted node's local state without a quorum: faster, but the value may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Read the value as it was at this revision or time, such as 14:02 (UTC) or "1h ago"
    #[arg(long, visible_alias = "at", value_name = "WHEN")]
    pub revision: Option<Moment>,
}

/// Arguments of `balsa put`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct PutArgs {
    /// Key to set; it may contain slashes
    pub key: String,
    /// Value to store, or `-` for standard input. An existing key keeps its type if the value fits it; otherwise,
    /// valid JSON is stored as is, and other text as a JSON string
    #[arg(required_unless_present = "file")]
    pub value: Option<String>,
    /// Read the value from this file; one trailing newline is removed unless --content-type is given
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Store the value as raw bytes with this content type, such as text/plain, instead of as JSON
    #[arg(long, value_name = "TYPE")]
    pub content_type: Option<String>,
    /// Store the value as text/plain, so that etcd clients read it without quotes
    #[arg(long, conflicts_with_all = ["content_type", "text"])]
    pub plain: bool,
    /// Store the value as a JSON string even if it is valid JSON; removes one trailing newline from standard
    /// input
    #[arg(long, visible_alias = "string", conflicts_with = "content_type")]
    pub text: bool,
    /// Store the value as the JSON that it spells, whatever the key's type
    #[arg(long, conflicts_with_all = ["content_type", "plain", "text"])]
    pub json: bool,
    /// Print the previous value
    #[arg(long)]
    pub prev: bool,
    /// Delete the key after this time to live, unless it is overwritten first
    #[arg(long, value_parser = duration, value_name = "TIME", conflicts_with = "lease")]
    pub ttl: Option<Duration>,
    /// Attach the key to the lease with this ID, so that it is deleted when the lease expires or is revoked
    #[arg(long, value_name = "N")]
    pub lease: Option<u64>,
    /// Keep the key's current TTL or lease; without this flag, overwriting a key removes its expiry
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    pub keep_ttl: bool,
    /// The precondition of the write
    #[command(flatten)]
    pub condition: ConditionArgs,
    /// Write only if the lock of this name is still held with the token in $BALSA_LOCK_TOKEN. Under
    /// `balsa lock`, every write needs that lock anyway
    #[arg(long, value_name = "LOCK", conflicts_with_all = ["ttl", "keep_ttl"])]
    pub fence: Option<String>,
}

/// Arguments of `balsa delete`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct DeleteArgs {
    /// One or more keys to delete
    #[arg(value_name = "KEY", required = true)]
    pub keys: Vec<String>,
    /// Delete only if the key was last modified at this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "if_exists")]
    pub if_revision: Option<u64>,
    /// Fail if the key does not exist
    #[arg(long)]
    pub if_exists: bool,
    /// Print the previous value
    #[arg(long)]
    pub prev: bool,
    /// Delete only if the lock of this name is still held with the token in $BALSA_LOCK_TOKEN. Under
    /// `balsa lock`, every write needs that lock anyway
    #[arg(long, value_name = "LOCK")]
    pub fence: Option<String>,
}

/// The mutually exclusive precondition flags of `balsa put`.
#[derive(Clone, Debug, ClapArgs)]
#[group(multiple = false)]
pub(crate) struct ConditionArgs {
    /// Write only if the key was last modified at this revision (compare-and-swap)
    #[arg(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
    /// Write only if the key does not exist
    #[arg(long)]
    pub if_absent: bool,
    /// Write only if the key exists
    #[arg(long)]
    pub if_exists: bool,
}

/// The precondition of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Condition {
    /// The key was last modified at this revision.
    Revision(u64),
    /// The key does not exist.
    Absent,
    /// The key exists.
    Exists,
}

impl ConditionArgs {
    /// Returns the precondition that the flags select, if any.
    pub(crate) fn chosen(&self) -> Option<Condition> {
        match self.if_revision {
            Some(revision) => Some(Condition::Revision(revision)),
            None if self.if_absent => Some(Condition::Absent),
            None => self.if_exists.then_some(Condition::Exists),
        }
    }
}

/// Arguments of `balsa range`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct RangeArgs {
    /// Print the keys with this prefix [default: all keys]
    pub prefix: Option<String>,
    /// Alternative to the PREFIX argument, matching the flag of `balsa watch`
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with = "prefix")]
    pub prefix_option: Option<String>,
    /// Start the range at this key (inclusive)
    #[arg(long, value_name = "KEY")]
    pub start: Option<String>,
    /// End the range before this key (exclusive)
    #[arg(long, value_name = "KEY")]
    pub end: Option<String>,
    /// Print at most this many keys
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
    /// Print in descending order
    #[arg(long)]
    pub desc: bool,
    /// Print keys without their values
    #[arg(long)]
    pub keys: bool,
    /// End each entry with a NUL byte instead of a newline, because keys may contain newlines
    #[arg(short = '0', long)]
    pub null: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["keys", "limit"])]
    pub count: bool,
    /// Read the range as it was at this revision or time, such as 14:02 (UTC) or "1h ago"
    #[arg(long, visible_alias = "at", value_name = "WHEN")]
    pub revision: Option<Moment>,
    /// Read the contacted node's local state without a quorum: faster, but values may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `balsa delete-prefix`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct DeletePrefixArgs {
    /// Prefix of the keys to delete; it must not be empty
    pub prefix: String,
    /// Delete only from this key on (inclusive); it must have the prefix, and needs --end
    #[arg(long, value_name = "KEY", requires = "end")]
    pub start: Option<String>,
    /// Delete only the keys before this key (exclusive); it must have the prefix
    #[arg(long, value_name = "KEY")]
    pub end: Option<String>,
    /// Only show which keys would be deleted
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of `balsa watch`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct WatchArgs {
    /// Key to watch
    #[arg(required_unless_present = "prefix")]
    pub key: Option<String>,
    /// Watch all keys with this prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "key")]
    pub prefix: Option<String>,
    /// Watch all keys that start with KEY
    #[arg(short = 'r', long, conflicts_with = "prefix")]
    pub recursive: bool,
    /// Replay changes starting at this revision [default: only new changes]
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub from: Option<u64>,
    /// Stop after the changes of this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub until: Option<u64>,
    /// Print only changes of this kind
    #[arg(long, value_enum)]
    pub events: Option<Events>,
    /// Include each key's previous value (with -o json)
    #[arg(long)]
    pub prev: bool,
    /// Stop after this many changes
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
}

/// The event types that `balsa watch --events` can select.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Events {
    /// A key was set
    Put,
    /// A key was deleted
    Delete,
}
