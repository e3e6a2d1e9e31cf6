//! Arguments of commands about many keys at once, and about the past.

use clap::{Args as ClapArgs, ValueEnum};
use std::path::PathBuf;

/// Which level of the tree to list.
#[derive(Clone, Debug, ClapArgs)]
pub struct LsArgs {
    /// The folder; default: the top
    pub prefix: Option<String>,
    /// List everything below it
    #[arg(short = 'r', long)]
    pub recursive: bool,
    /// List it as it was at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
    /// End each line with a zero byte: for programs, since keys may contain line breaks
    #[arg(short = '0', long)]
    pub null: bool,
}

/// Whose history to show.
#[derive(Clone, Debug, ClapArgs)]
pub struct HistoryArgs {
    /// The key
    pub key: String,
    /// Show what each change did to the value
    #[arg(long)]
    pub diff: bool,
    /// Show at most this many changes
    #[arg(long, value_name = "N")]
    pub limit: Option<usize>,
}

/// What to compare.
#[derive(Clone, Debug, ClapArgs)]
pub struct DiffArgs {
    /// A key, or a folder, whose name ends with a slash
    pub a: String,
    /// Another one; default: the same as it is now
    #[arg(required_unless_present = "revision")]
    pub b: Option<String>,
    /// Take the first one as it was at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
}

/// What to take back.
#[derive(Clone, Debug, ClapArgs)]
pub struct UndoArgs {
    /// The key whose last change to take back
    #[arg(required_unless_present = "prefix", conflicts_with = "prefix")]
    pub key: Option<String>,
    /// Bring all keys that start with this back to what they were at a revision
    #[arg(long, requires = "to")]
    pub prefix: Option<String>,
    /// That revision; of a single key, too
    #[arg(long, value_name = "REVISION")]
    pub to: Option<u64>,
    /// Only say what would be written
    #[arg(long)]
    pub dry_run: bool,
}

/// File formats of `export` and `import`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum FileFormat {
    /// A JSON object: the keys without the prefix, and their values
    Json,
    /// Lines KEY=VALUE
    Env,
    /// One JSON object per key and line; the only format that preserves every value and content type
    Items,
}

/// What to write to a file.
#[derive(Clone, Debug, ClapArgs)]
pub struct ExportArgs {
    /// Keys that start with this; it is left out in the file
    pub prefix: String,
    /// The file; default: standard output
    pub file: Option<PathBuf>,
    /// The file's format
    #[arg(long, value_enum, default_value_t = FileFormat::Json)]
    pub format: FileFormat,
    /// Export the keys as they were at this revision
    #[arg(long, value_name = "REVISION")]
    pub revision: Option<u64>,
}

/// What to read from a file.
#[derive(Clone, Debug, ClapArgs)]
pub struct ImportArgs {
    /// What to put before each key of the file
    pub prefix: String,
    /// The file; `-` for standard input
    pub file: PathBuf,
    /// File format [default: auto-detect]
    #[arg(long, value_enum)]
    pub format: Option<FileFormat>,
    /// Store strings as text/plain instead of JSON, so that etcd clients read them without quotes
    #[arg(long)]
    pub plain: bool,
    /// Delete keys with the prefix that the file does not have
    #[arg(long)]
    pub prune: bool,
    /// Only say what would be written
    #[arg(long)]
    pub dry_run: bool,
}

/// What to wait for.
#[derive(Clone, Debug, ClapArgs)]
pub struct WaitArgs {
    /// The key; by default, the command waits until it exists
    pub key: String,
    /// Wait until the key has this value: JSON, or other text as a JSON string
    #[arg(long, conflicts_with = "absent", allow_hyphen_values = true)]
    pub value: Option<String>,
    /// Wait until the key does not exist
    #[arg(long)]
    pub absent: bool,
}
