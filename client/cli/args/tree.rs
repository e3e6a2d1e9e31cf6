//! Arguments of `ls`, `history`, `diff`, `undo`, `export`, `apply`, `import`, `sync` and `wait`.

use super::duration::duration;
use super::reload;
use balsa_wire::revisions::Revisions;
use balsa_wire::time::Moment;
use balsa_wire::zone::TypedMoment;
use clap::{Args as ClapArgs, ValueEnum};
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// Arguments of `balsa ls`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct LsArgs {
    /// Key prefix to list, such as app/ [default: the top level]
    pub prefix: Option<String>,
    /// List all keys with the prefix instead of one level
    #[arg(short = 'r', long)]
    pub recursive: bool,
    /// List the keys as they were at this revision or time, such as 14:02 (UTC) or "1h ago"
    #[arg(long, visible_alias = "at", value_name = "WHEN")]
    pub revision: Option<Moment>,
    /// End each entry with a NUL byte instead of a newline, because keys may contain newlines
    #[arg(short = '0', long)]
    pub null: bool,
    /// Read the contacted node's local state without a quorum: faster, but values may be out of date
    #[arg(long)]
    pub stale: bool,
}

/// Arguments of `balsa history`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct HistoryArgs {
    /// Key to show the history of. Without a key, each line summarizes one revision of all keys, or of
    /// --prefix
    pub key: Option<String>,
    /// Summarize the revisions that changed keys with this prefix
    #[arg(long, conflicts_with = "key")]
    pub prefix: Option<String>,
    /// Show only the changes after this revision or time, such as 14:02 (UTC) or "1h ago"
    #[arg(long, value_name = "WHEN")]
    pub since: Option<Moment>,
    /// Show only deletions
    #[arg(long)]
    pub deletes: bool,
    /// Show a diff of the value for each change
    #[arg(long, requires = "key", conflicts_with = "prefix")]
    pub diff: bool,
    /// Show at most this many changes
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
}

/// Arguments of `balsa diff`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct DiffArgs {
    /// Key to compare, or a folder (a prefix that ends with a slash)
    pub a: String,
    /// Key or folder to compare it with [default: the current state of A]
    #[arg(required_unless_present_any = ["revision", "file", "against"])]
    pub b: Option<String>,
    /// Read A as it was at this revision or time, such as 14:02 (UTC) or "1h ago"
    #[arg(long, visible_alias = "at", value_name = "WHEN")]
    pub revision: Option<Moment>,
    /// Compare the keys with the prefix A with this file or directory; `-` for standard input. Repeat it for
    /// overlays
    #[arg(long, value_name = "FILE", conflicts_with_all = ["b", "revision", "against"])]
    pub file: Vec<PathBuf>,
    /// The interpretation of the file
    #[command(flatten)]
    pub source: SourceArgs,
    /// Read B from another cluster: the name of a context, or URLs
    #[arg(long, value_name = "CLUSTER")]
    pub against: Option<String>,
    /// Show only the keys that differ [default: false on a terminal, unless CI is set]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub hide_values: Option<bool>,
}

/// Arguments of `balsa undo`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct UndoArgs {
    /// Key whose last change to revert
    #[arg(required_unless_present_any = ["prefix", "revision"], conflicts_with_all = ["prefix", "revision"])]
    pub key: Option<String>,
    /// Apply --to or --revision to all keys with this prefix
    #[arg(long, requires = "target")]
    pub prefix: Option<String>,
    /// Restore the key or prefix to this revision or time, such as 14:02 (UTC) or "1h ago". Later writes are
    /// reverted too
    #[arg(long, value_name = "WHEN", group = "target")]
    pub to: Option<TypedMoment>,
    /// Revert only these revisions, such as 7 or 2-4,7. Keys that have changed since are listed and left
    /// alone
    #[arg(long, value_name = "N", group = "target", num_args = 1..)]
    pub revision: Vec<Revisions>,
    /// With --revision, write nothing and exit with 1 if a key would be left alone
    #[arg(long, requires = "revision", conflicts_with_all = ["key", "to"])]
    pub all_or_nothing: bool,
    /// With --revision, continue an interrupted undo at the cursor that it has printed
    #[arg(long, requires = "revision", conflicts_with_all = ["key", "to"])]
    pub cursor: Option<String>,
    /// Fail unless the cluster has this ID, because the same revisions are other changes in another cluster
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// Only show which keys would be written or deleted
    #[arg(long)]
    pub dry_run: bool,
}

/// File formats of `export` and `import`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum FileFormat {
    /// One JSON object that maps keys, without the prefix, to values
    Json,
    /// KEY=VALUE lines, as in a .env file
    Env,
    /// One JSON object per line and key; the only format that preserves every value and content type
    Items,
    /// One YAML mapping
    #[value(alias = "yml")]
    Yaml,
    /// A TOML document
    Toml,
    /// Java properties
    Properties,
}

/// Arguments of `balsa export`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct ExportArgs {
    /// Export the keys with this prefix; the prefix is removed from the keys in the file
    pub prefix: String,
    /// File to write [default: standard output]
    pub file: Option<PathBuf>,
    /// File format [default: by the file's extension, otherwise json]
    #[arg(long, value_enum)]
    pub format: Option<FileFormat>,
    /// Write the key db/host as the field host of db, as the property db.host, or as the variable DB_HOST
    #[arg(long, alias = "flatten")]
    pub nested: bool,
    /// Leave out the keys that have a lease or a TTL, even from the format items, which marks them
    #[arg(long)]
    pub skip_leased: bool,
    /// Include the keys that have a lease or a TTL, although an import would make them permanent
    #[arg(long, conflicts_with = "skip_leased")]
    pub include_leased: bool,
    /// Replace an existing file even if no key has the prefix
    #[arg(long)]
    pub allow_empty: bool,
    /// Export the keys as they were at this revision or time, such as 14:02 (UTC) or "1h ago"
    #[arg(long, visible_alias = "at", value_name = "WHEN")]
    pub revision: Option<Moment>,
    /// Read a backup instead of the cluster: a file, a destination of scheduled backups, or the data that a
    /// member has set aside. Needs the binary balsa-node, and space for the backup in TMPDIR
    #[arg(long, value_name = "BACKUP")]
    pub from: Option<PathBuf>,
    /// File with the keys that decrypt the backup [default: $BALSA_BACKUP_KEY]
    #[arg(long, value_name = "FILE", requires = "from")]
    pub backup_key: Option<PathBuf>,
    /// Use the scheduled backups of this cluster, if the destination holds those of clusters that have forked
    #[arg(long, value_name = "ID", requires = "from")]
    pub cluster: Option<String>,
}

/// The arguments that say how a file becomes keys.
#[derive(Clone, Debug, ClapArgs)]
#[group(requires = "file", multiple = true)]
pub(crate) struct SourceArgs {
    /// File format [default: by the file's extension, otherwise json or env]
    #[arg(long, value_enum)]
    pub format: Option<FileFormat>,
    /// Store strings as text/plain instead of JSON, so that etcd clients read them without quotes
    #[arg(long)]
    pub plain: bool,
    /// Store the field host of db, or the property db.host, as the key db/host. Lists stay whole
    #[arg(long)]
    pub flatten: bool,
    /// Never write, delete or show this key or folder below the prefix; `*` matches any text. May be repeated
    #[arg(long, value_name = "PATTERN")]
    pub exclude: Vec<String>,
}

/// A likely mistake, which a command rejects unless it is allowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Hazard {
    /// A prefix that is empty, or has an empty part
    EmptyPrefix,
    /// A prefix without a final slash, such as shop, which also covers shopping/
    OpenPrefix,
    /// A * in a prefix or a key, where it is no wildcard
    Asterisk,
    /// A file without keys, which deletes them all
    EmptyFile,
    /// An empty overlay, as from a failed decryption, without which stored values are lost
    EmptyOverlay,
    /// Deleting more than half of the keys
    MassDelete,
    /// Writing in several revisions, between which readers see a mixture
    Batches,
    /// A file with the markers of an unresolved merge conflict
    ConflictMarkers,
    /// A file that SOPS has encrypted
    Encrypted,
    /// An --exclude that seems to miss keys that are changed
    MissedExclude,
    /// An entry of a Consul export that has flags, no value, or a word instead of base64
    ConsulEntry,
    /// A number or a boolean that becomes text, as 50 does with the typo 5O
    BecomesText,
    /// Reverting a change made since the last `apply --commit`
    Overwrite,
}

impl Hazard {
    /// Returns the value of `--allow` for this hazard.
    pub(super) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Fails with all reasons whose hazards are not `allowed`, and says how `flag` allows them.
    pub(crate) fn reject(
        mut found: Vec<(Hazard, String)>,
        allowed: &[Hazard],
        flag: &str,
    ) -> Result<(), String> {
        found.retain(|(hazard, _)| !allowed.contains(hazard));
        if found.is_empty() {
            return Ok(());
        }

        let names = Vec::from_iter(BTreeSet::from_iter(found.iter().map(|(hazard, _)| hazard.name())));
        let reasons = Vec::from_iter(found.into_iter().map(|(_, why)| why));
        Err(format!(
            "{}. Nothing was changed. If that is intended, add --{flag} {}",
            reasons.join(";\n"),
            names.join(",")
        ))
    }
}

/// Arguments of `balsa apply`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct ApplyArgs {
    /// Prefix to prepend to each key in the file, such as shop/
    pub prefix: String,
    /// File in any format of `balsa import`, or a directory; `-` for standard input. Further ones are merged
    /// over it
    #[arg(required = true)]
    pub file: Vec<PathBuf>,
    /// Write only if the stored keys are unchanged since this revision, which `balsa diff --file` prints;
    /// edits of the file are not detected
    #[arg(long, value_name = "N")]
    pub if_revision: Option<u64>,
    /// Record this commit under commits/, and fail instead of reverting a change made since the last one
    #[arg(long, value_name = "ID", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub commit: Option<String>,
    /// The interpretation of the file
    #[command(flatten)]
    pub source: SourceArgs,
    /// Only show the differences, and fail where the real run would; `balsa diff --file` needs no write
    /// permission
    #[arg(long)]
    pub dry_run: bool,
    /// Show only the keys that differ [default: false on a terminal, unless CI is set]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub hide_values: Option<bool>,
    /// Allow what is normally rejected as a likely mistake
    #[arg(long = "allow", value_enum, value_delimiter = ',', value_name = "HAZARD")]
    pub hazards: Vec<Hazard>,
}

/// Arguments of `balsa import`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct ImportArgs {
    /// Prefix to prepend to each key in the file
    pub prefix: String,
    /// File to read; `-` for standard input
    pub file: PathBuf,
    /// The interpretation of the file
    #[command(flatten)]
    pub source: SourceArgs,
    /// Leave out the keys that had a lease, a TTL or a session, which is the default
    #[arg(long)]
    pub skip_leased: bool,
    /// Make such keys permanent, and let --prune delete keys that have a lease
    #[arg(long, conflicts_with = "skip_leased")]
    pub include_leased: bool,
    /// Also delete the keys with the prefix that are not in the file
    #[arg(long)]
    pub prune: bool,
    /// Only show which keys would be written or deleted
    #[arg(long)]
    pub dry_run: bool,
    /// Allow what is normally rejected as a likely mistake
    #[arg(long = "allow", value_enum, value_delimiter = ',', value_name = "HAZARD")]
    pub hazards: Vec<Hazard>,
}

/// Arguments of `balsa sync`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct SyncArgs {
    /// Follow the keys with this prefix; the prefix is removed from the keys in the file
    pub prefix: String,
    /// File to keep current, or a directory with a final slash, which gets one file for each key
    pub file: PathBuf,
    /// Permissions of the files in octal, such as 600 [default: as before, or 640]
    #[arg(long, value_parser = mode)]
    pub mode: Option<u32>,
    /// File format [default: by the file's extension, otherwise json]
    #[arg(long, value_enum)]
    pub format: Option<FileFormat>,
    /// Write the key db/host as the field host of db, as the property db.host, or as the variable DB_HOST
    #[arg(long)]
    pub nested: bool,
    /// Treat PREFIX as one key, and write its value byte for byte
    #[arg(long, conflicts_with_all = ["format", "nested"])]
    pub raw: bool,
    /// Shell command that reads the keys as a JSON object, and prints the file
    #[arg(long, value_name = "COMMAND", conflicts_with_all = ["format", "raw"], value_parser = script)]
    pub render: Option<String>,
    /// Update the file or directory even if there are no keys
    #[arg(long)]
    pub allow_empty: bool,
    /// Take over the directory of another prefix
    #[arg(long)]
    pub switch_prefix: bool,
    /// Wait until the keys have been unchanged for this long, but at most ten times as long
    #[arg(long, value_name = "TIME", default_value = "500ms", value_parser = duration)]
    pub settle: Duration,
    /// Write the file and run the command once, then exit; exit code 1 if there are no keys or the command
    /// fails
    #[arg(long)]
    pub once: bool,
    /// Shell command that must accept a new file or directory, which is "$1", before it replaces the old one
    #[arg(long, value_name = "COMMAND")]
    pub check: Option<String>,
    /// Shell command that checks the new files at their final path, such as 'nginx -t'; a failure restores
    /// the old ones
    #[arg(long, value_name = "COMMAND", value_parser = script)]
    pub check_in_place: Option<String>,
    /// Stop any command or the request after this time, and retry
    /// [default: 30s for a request; otherwise only warn]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub command_timeout: Option<Duration>,
    /// After a change, signal the processes with this name, such as nginx; in a Pod, this needs
    /// shareProcessNamespace
    #[arg(long, value_name = "NAME", group = "signalled", conflicts_with = "command", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    pub reload_process: Option<String>,
    /// After a change, signal the process in this PID file
    #[arg(long, value_name = "FILE", group = "signalled", conflicts_with = "command")]
    pub reload_pid_file: Option<PathBuf>,
    /// Signal for --reload-process or --reload-pid-file: HUP, USR1, USR2, INT, QUIT or TERM [default: HUP]
    #[arg(long, value_name = "SIGNAL", requires = "signalled", value_parser = reload::parse_signal)]
    pub reload_signal: Option<rustix::process::Signal>,
    /// After a change, send a POST request to this http:// URL, and retry until it succeeds
    #[arg(long, value_name = "URL", conflicts_with_all = ["signalled", "command"], value_parser = reload::parse_url)]
    pub reload_url: Option<reqwest::Url>,
    /// Command to run after the file has changed
    #[arg(last = true)]
    pub command: Vec<OsString>,
}

impl SyncArgs {
    /// Returns whether each key becomes a file in a directory.
    pub(crate) fn is_directory(&self) -> bool {
        self.file.as_os_str().as_encoded_bytes().ends_with(b"/") || self.file.is_dir()
    }
}

/// Rejects a blank shell command, as from an unset variable, because it would always succeed.
fn script(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("expected a shell command") } else { Ok(text.to_owned()) }
}

fn mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text.trim_start_matches("0o"), 8).ok();
    mode.filter(|mode| (0o400..=0o777).contains(mode))
        .ok_or("expected an octal mode that lets the owner read, such as 600 or 0644")
}

/// Arguments of `balsa wait`.
#[derive(Clone, Debug, ClapArgs)]
pub(crate) struct WaitArgs {
    /// Key to wait for; by default, the command waits until the key exists
    pub key: String,
    /// Wait until the key has this value; text that is not valid JSON is compared as a JSON string
    #[arg(long, conflicts_with = "absent", allow_hyphen_values = true)]
    pub value: Option<String>,
    /// Wait until the key does not exist
    #[arg(long)]
    pub absent: bool,
}
