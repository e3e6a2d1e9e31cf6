//! The arguments of `balsa prefix`.

use balsa_wire::size;
use clap::Subcommand;

/// The subcommands of `balsa prefix`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum PrefixCommand {
    /// Set limits of a prefix, and leave its other limits as they are
    #[command(group = clap::ArgGroup::new("limits").required(true).multiple(true))]
    #[command(override_usage = "balsa prefix put [OPTIONS]
           <--max-bytes <SIZE>|--max-keys <N>|--keep-history <SIZE>> <PREFIX>")]
    Put {
        /// A prefix that ends with a slash, or '*/' for each top-level folder without a quota of its own
        prefix: String,
        /// The limit on the total length of the keys and values, such as 100MiB, or `none`
        #[arg(long, group = "limits", value_name = "SIZE", value_parser = bytes)]
        max_bytes: Option<Limit>,
        /// The limit on the number of keys, or `none`
        #[arg(long, group = "limits", value_name = "N", value_parser = keys)]
        max_keys: Option<Limit>,
        /// How much of the prefix's history outlives compaction, such as 10MiB. `none` discards that history
        #[arg(long, group = "limits", value_name = "SIZE", value_parser = bytes)]
        keep_history: Option<Limit>,
    },
    /// List the limits and their use, for the prefixes that you may read
    #[command(alias = "ls")]
    List,
    /// Remove the limits of a prefix, and discard the history that it has kept. Its keys stay
    Delete {
        /// The prefix, as `balsa prefix list` shows it
        prefix: String,
    },
}

/// The new value of a limit, or `None` to remove it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limit(pub Option<u64>);

fn bytes(text: &str) -> Result<Limit, String> {
    if text == "none" { Ok(Limit(None)) } else { Ok(Limit(Some(size::parse(text)?))) }
}

fn keys(text: &str) -> Result<Limit, &'static str> {
    if text == "none" {
        return Ok(Limit(None));
    }
    let keys = size::number(text.trim()).ok_or("use a whole number, or `none`")?;
    Ok(Limit(Some(keys)))
}
