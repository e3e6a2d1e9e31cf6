//! Arguments of the RBAC commands, `balsa role` and `balsa token`.

use super::duration::duration;
use balsa_wire::access::{Right, Rule};
use clap::Subcommand;
use std::time::Duration;

/// The subcommands of `balsa role`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// List all roles with their permissions and members
    List,
    /// Create a role, or replace its permissions or members; a flag that you omit leaves that part unchanged
    #[command(after_help = "\
Examples:
  balsa role put shop --allow shop/=read,write,lock --member web
  balsa role put viewer --allow =read --allow-prefix empty-prefix     all keys
  balsa role put anonymous --allow public/=read                       every client, even without a token

A caller has the permissions of all its roles. A member has one of these forms:
  NAME                            a principal, as given to `balsa token new`
  kubernetes:NAMESPACE/ACCOUNT    a service account, where * stands for any namespace or account
  ISSUER:NAME                     a caller of an identity provider, where a final * stands for the rest of the name
  group:ISSUER:GROUP              all callers in a group of an identity provider")]
    Put {
        /// Name of the role
        name: String,
        /// Grant these permissions (read, write, lock, admin) on the keys with this prefix; may be repeated
        #[arg(long, value_name = "PREFIX=RIGHT,...", value_parser = rule)]
        allow: Vec<Rule>,
        /// Give the role to this member; may be repeated. Replaces all current members; `role add-member`
        /// keeps them
        #[arg(long, value_name = "NAME")]
        member: Vec<String>,
    },
    /// Add members to a role, and keep its other members
    #[command(after_help = "\
Examples:
  balsa role add-member shop worker
  balsa role add-member admin alice          make alice an administrator")]
    AddMember {
        /// Name of the role
        name: String,
        /// The members to add to the role
        #[arg(required = true)]
        members: Vec<String>,
    },
    /// Remove members from a role, and keep its other members
    RemoveMember {
        /// Name of the role
        name: String,
        /// The members to remove from the role
        #[arg(required = true)]
        members: Vec<String>,
    },
    /// Delete a role; deleting `anonymous` only removes its permissions, so that every client needs a token
    Delete {
        /// Name of the role
        name: String,
    },
}

/// The subcommands of `balsa token`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// List all tokens with their ID, principal name, time until expiry, creation and last use
    List,
    /// Create a token that authenticates a principal, and print it; the token cannot be shown again
    New {
        /// Name of the principal; use `balsa role put` to give it permissions
        name: String,
        /// Time until the token expires [default: valid until revoked]
        #[arg(long, value_parser = duration, value_name = "TIME")]
        ttl: Option<Duration>,
    },
    /// Revoke one token, or all tokens of a principal
    Delete {
        /// ID of the token to revoke, or the token itself
        #[arg(required_unless_present = "name", conflicts_with = "name")]
        id: Option<String>,
        /// Revoke all tokens of the principal with this name
        #[arg(long)]
        name: Option<String>,
    },
    /// Print the token that this client authenticates with, after renewing that of `balsa login` if it is due
    #[command(after_help = "\
Examples:
  curl -u \":$(balsa token print)\" https://balsa.example.com:3000/v1/whoami")]
    Print,
}

fn rule(text: &str) -> Result<Rule, String> {
    let expected = "use PREFIX=RIGHT,... with the rights read, write, lock and admin, as in shop/=read,write";
    let (prefix, rights) = text.rsplit_once('=').ok_or(expected)?;
    let right = |right: &str| match right.trim() {
        "read" => Ok(Right::Read),
        "write" => Ok(Right::Write),
        "lock" => Ok(Right::Lock),
        "admin" => Ok(Right::Admin),
        _ => Err(expected.to_owned()),
    };
    Ok(Rule { prefix: prefix.to_owned(), can: rights.split(',').map(right).collect::<Result<_, _>>()? })
}
