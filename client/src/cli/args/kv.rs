//! Arguments of commands about keys.

use super::duration::duration;
use clap::{Args as ClapArgs, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

/// Which key to read, and how.
#[derive(Clone, Debug, ClapArgs)]
pub struct GetArgs {
    /// The key, or several; slashes are part of it
    #[arg(value_name = "KEY", required = true)]
    pub keys: Vec<String>,
    /// Print the value's bytes and nothing else
    #[arg(long)]
    pub raw: bool,
    /// Print a string without its quotes, for scripts
    #[arg(long, conflicts_with = "raw")]
    pub text: bool,
    /// The same with exactly one line break at the end, whatever the value is: for `while read`
    #[arg(short = 'r', long, conflicts_with_all = ["raw", "text"])]
    pub line: bool,
    /// Print a string's exact bytes, without quotes or an added line break; print any other value like --raw
    #[arg(long, conflicts_with_all = ["raw", "text", "line"])]
    pub exact: bool,
    /// Print this if the key certainly does not exist; exit code 0
    #[arg(long, value_name = "VALUE", allow_hyphen_values = true)]
    pub default: Option<String>,
    /// Read from the node that is asked, without a quorum: faster, but the value may be out of date
    #[arg(long)]
    pub stale: bool,
    /// Read the value as it was at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
}

/// What to write.
#[derive(Clone, Debug, ClapArgs)]
pub struct PutArgs {
    /// The key; slashes are part of it
    pub key: String,
    /// The value: JSON is stored as it is, other text as a JSON string; `-` for standard input
    #[arg(required_unless_present = "file")]
    pub value: Option<String>,
    /// Take the value from this file, without one line break at its end
    #[arg(long, value_name = "FILE", conflicts_with = "value")]
    pub file: Option<PathBuf>,
    /// Store the value as bytes of this type instead of JSON, as in text/plain
    #[arg(long, value_name = "TYPE")]
    pub content_type: Option<String>,
    /// Store text as a JSON string, whatever it looks like; of standard input without the line break at its end
    #[arg(long, visible_alias = "string", conflicts_with = "content_type")]
    pub text: bool,
    /// Print the previous value
    #[arg(long)]
    pub prev: bool,
    /// Delete the key after this time, unless it is set again before
    #[arg(long, value_parser = duration, value_name = "TIME", conflicts_with = "lease")]
    pub ttl: Option<Duration>,
    /// Delete the key when this lease ends
    #[arg(long, value_name = "N")]
    pub lease: Option<u64>,
    /// Delete the key when it would have been deleted before: without this, it stays for good
    #[arg(long, conflicts_with_all = ["ttl", "lease"])]
    pub keep_ttl: bool,
    /// When to write
    #[command(flatten)]
    pub condition: ConditionArgs,
}

/// What to delete.
#[derive(Clone, Debug, ClapArgs)]
pub struct DeleteArgs {
    /// The key, or several
    #[arg(value_name = "KEY", required = true)]
    pub keys: Vec<String>,
    /// Only if the key is at this revision
    #[arg(long, value_name = "REVISION", conflicts_with = "if_exists")]
    pub if_revision: Option<u64>,
    /// Only if the key exists; else it is an error
    #[arg(long)]
    pub if_exists: bool,
    /// Print the previous value
    #[arg(long)]
    pub prev: bool,
}

/// When to write.
#[derive(Clone, Debug, ClapArgs)]
#[group(multiple = false)]
pub struct ConditionArgs {
    /// Only if the key is at this revision
    #[arg(long, value_name = "REVISION")]
    pub if_revision: Option<u64>,
    /// Only if the key does not exist
    #[arg(long)]
    pub if_absent: bool,
    /// Only if the key exists
    #[arg(long)]
    pub if_exists: bool,
}

/// The condition that was chosen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    /// The key is at this revision.
    Revision(u64),
    /// The key does not exist.
    Absent,
    /// The key exists.
    Exists,
}

impl ConditionArgs {
    /// The one that was chosen.
    pub fn chosen(&self) -> Option<Condition> {
        match self.if_revision {
            Some(revision) => Some(Condition::Revision(revision)),
            None if self.if_absent => Some(Condition::Absent),
            None => self.if_exists.then_some(Condition::Exists),
        }
    }
}

/// What to read of a range.
#[derive(Clone, Debug, ClapArgs)]
pub struct RangeArgs {
    /// Keys that start with this; default: all keys
    #[arg(conflicts_with_all = ["start", "end"])]
    pub prefix: Option<String>,
    /// The same as PREFIX, for those used to `balsa watch`
    #[arg(long = "prefix", value_name = "PREFIX", conflicts_with_all = ["prefix", "start", "end"])]
    pub prefix_option: Option<String>,
    /// The first key
    #[arg(long, value_name = "KEY")]
    pub start: Option<String>,
    /// Stop before this key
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
    /// End each line with a zero byte: for programs, since keys may contain line breaks
    #[arg(short = '0', long)]
    pub null: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["keys", "limit"])]
    pub count: bool,
    /// Read the range as it was at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
    /// Read from the node that is asked, without a quorum: faster, but values may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// What to watch.
#[derive(Clone, Debug, ClapArgs)]
pub struct WatchArgs {
    /// The key
    #[arg(required_unless_present = "prefix")]
    pub key: Option<String>,
    /// Watch all keys that start with this; empty: all keys
    #[arg(long, value_name = "PREFIX", conflicts_with = "key")]
    pub prefix: Option<String>,
    /// Watch all keys that start with KEY
    #[arg(short = 'r', long, conflicts_with = "prefix")]
    pub recursive: bool,
    /// Start with the changes of this revision; default: from now on
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub from: Option<u64>,
    /// Print only changes of this kind
    #[arg(long, value_enum)]
    pub events: Option<Events>,
    /// Print previous values, too (with -o json)
    #[arg(long)]
    pub prev: bool,
    /// Stop after this many changes
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
}

/// Kinds of changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Events {
    /// A key was set
    Put,
    /// A key was deleted
    Delete,
}
