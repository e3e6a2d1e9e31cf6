//! Arguments of commands about roles and tokens.

use super::duration::duration;
use balsa_wire::access::{Right, Rule};
use clap::Subcommand;
use std::time::Duration;

/// What to do with roles.
#[derive(Clone, Debug, Subcommand)]
pub enum RoleCommand {
    /// List all roles: name, rights and members
    List,
    /// Set what a role allows, or its members; what you leave out stays as it is
    #[command(after_help = "\
Examples:
  balsa role put shop --allow shop/=read,write,lock --member web
  balsa role put viewer --allow =read --member alice          all keys
  balsa role put anonymous --allow public/=read               what everybody may do, also without a token

Rights add up. Members are names of tokens, or kubernetes:NAMESPACE/ACCOUNT, where * stands for any.")]
    Put {
        /// Its name
        name: String,
        /// What its members may do with the keys of a prefix; may be repeated
        #[arg(long, value_name = "PREFIX=RIGHT,...", value_parser = rule)]
        allow: Vec<Rule>,
        /// A member; may be repeated. Replaces all current members; `role add-member` keeps them
        #[arg(long, value_name = "NAME")]
        member: Vec<String>,
    },
    /// Add members to a role, and keep its other members
    #[command(after_help = "\
Examples:
  balsa role add-member shop worker
  balsa role add-member admin alice          alice may do everything")]
    AddMember {
        /// The role's name
        name: String,
        /// The members to add
        #[arg(required = true)]
        members: Vec<String>,
    },
    /// Remove members from a role, and keep its other members
    RemoveMember {
        /// The role's name
        name: String,
        /// The members to remove
        #[arg(required = true)]
        members: Vec<String>,
    },
    /// Delete a role; of `anonymous`, the rights go: after this, everybody needs a token
    Delete {
        /// Its name
        name: String,
    },
}

/// What to do with tokens.
#[derive(Clone, Debug, Subcommand)]
pub enum TokenCommand {
    /// List all tokens: ID, name and remaining time
    List,
    /// Make a token that proves a name, and print it; nobody can see it again
    New {
        /// The name; `balsa role put` says what it may do
        name: String,
        /// How long it lasts; default: until it is revoked
        #[arg(long, value_parser = duration, value_name = "TIME")]
        ttl: Option<Duration>,
    },
    /// Revoke a token, or all of a name
    Delete {
        /// The token's ID, or a leaked token itself
        #[arg(required_unless_present = "name", conflicts_with = "name")]
        id: Option<String>,
        /// All tokens of this name
        #[arg(long)]
        name: Option<String>,
    },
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
