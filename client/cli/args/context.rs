//! Arguments of `balsa context`.

use clap::Subcommand;

/// The subcommands of `balsa context`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// List the contexts
    #[command(alias = "ls")]
    List,
    /// Save --endpoints and the credentials under a name, with the ID of the cluster that responds
    Add {
        /// Name of the context, such as production
        name: String,
        /// File with the CA certificates [default: $BALSA_CA]
        #[arg(long, value_name = "FILE")]
        ca: Option<String>,
        /// File with the token [default: $BALSA_TOKEN_FILE]
        #[arg(long, value_name = "FILE")]
        token_file: Option<String>,
        /// Expect the cluster with this ID, which `balsa status` shows, instead of contacting the endpoints
        #[arg(long, value_name = "ID")]
        cluster: Option<String>,
    },
    /// Choose the context that applies if neither endpoints nor a context are given
    Use {
        /// Name of the context
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Have no current context
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Expect the cluster that responds now; a restored or recovered cluster has a new ID
    Accept {
        /// Name of the context
        name: String,
    },
    /// Remove a context
    #[command(aliases = ["rm", "delete"])]
    Remove {
        /// Name of the context
        name: String,
    },
}
