//! `balsa whoami`, `balsa role` and `balsa token`.

use crate::args::{RoleCommand, TokenCommand, prefix};
use crate::error::CliError;
use crate::files::mistakes::listed;
use crate::output::{Output, hints};
use balsa_client::{Client, RolesVersion, WriteError};
use balsa_wire::access::{PutRole, Right, RoleState, Roles, Rule, Token};
use balsa_wire::duration::{format_days, format_ms};
use balsa_wire::prefix_check::PrefixMistake;
use balsa_wire::problem::Code;
use balsa_wire::roles::issuer_of;
use balsa_wire::time;
use std::collections::BTreeSet;
use std::time::Instant;

/// The built-in role that every caller has, even without a token.
const ANONYMOUS: &str = "anonymous";

pub(super) async fn whoami(client: &Client, output: &Output) -> Result<(), CliError> {
    let whoami = client.whoami().await?;
    output.print_response(&whoami, || {
        let can = if whoami.admin { "administrator".to_owned() } else { rules(&whoami.allow) };
        let left = whoami.remaining_ms.map_or_else(String::new, |ms| format!("\tfor {}", roughly(ms)));
        let groups: String = whoami.groups.iter().map(|group| format!("\t{group}")).collect();
        format!("{}\t{can}{left}{groups}", whoami.name)
    });
    Ok(())
}

/// Runs a role command. An edit starts again if another administrator has changed a role since the edit read
/// it.
pub(super) async fn role(client: &Client, output: &Output, command: RoleCommand) -> Result<(), CliError> {
    let started = Instant::now();
    loop {
        match try_role(client, output, command.clone()).await {
            Err(CliError::Write(WriteError::NotApplied(cause)))
                if cause.code() == Some(Code::PreconditionFailed) && started.elapsed() < client.timeout() => {
            }
            result => return result,
        }
    }
}

async fn try_role(client: &Client, output: &Output, command: RoleCommand) -> Result<(), CliError> {
    match command {
        RoleCommand::List => {
            let roles = client.roles().await?;
            output
                .print_response(&roles, || roles.roles.iter().map(role_line).collect::<Vec<_>>().join("\n"));
        }
        RoleCommand::Put { name, allow, member } => {
            check_issuers(client, &member).await?;
            update_role(client, output, &name, PutRole { allow, members: member }).await?;
        }
        RoleCommand::AddMember { name, members } => {
            check_issuers(client, &members).await?;
            let (mut role, version) = existing_role(client, &name).await?;
            for member in members {
                if !role.members.contains(&member) {
                    role.members.push(member);
                }
            }
            put_role(client, output, &name, &role, &version).await?;
        }
        RoleCommand::RemoveMember { name, members } => {
            let (mut role, version) = existing_role(client, &name).await?;
            if let Some(absent) = members.iter().find(|member| !role.members.contains(member)) {
                return Err(CliError::Failed(format!(
                    "`{absent}` is not a member of the role `{name}`; `balsa role list` shows its members"
                )));
            }

            role.members.retain(|member| !members.contains(member));
            put_role(client, output, &name, &role, &version).await?;
        }
        RoleCommand::Delete { name } => delete_role(client, output, &name).await?,
    }
    Ok(())
}

/// Runs `role put`, which creates a role or replaces those of its parts that `wanted` has.
async fn update_role(
    client: &Client,
    output: &Output,
    name: &str,
    mut wanted: PutRole,
) -> Result<(), CliError> {
    let (Roles { roles }, version) = client.roles_with_version().await?;
    let old = roles.iter().find(|role| role.role == name);
    if let Some(old) = old {
        if wanted.allow.is_empty() {
            wanted.allow.clone_from(&old.allow);
        }
        if wanted.members.is_empty() {
            wanted.members.clone_from(&old.members);
        }
    }

    let restricts_anonymous = name == ANONYMOUS && !allows_everything(&wanted.allow);
    let warning = if restricts_anonymous { earlier_credentials(client, &roles).await? } else { None };
    put_role(client, output, name, &wanted, &version).await?;

    // Point out the effects that the user may not have intended.
    if wanted.allow.iter().any(|rule| !PrefixMistake::all_in(&rule.prefix).is_empty()) {
        how_to_restore(output, name, old, &wanted);
    }
    let old_members = old.iter().flat_map(|old| &old.members);
    let removed: Vec<&str> =
        old_members.filter(|member| !wanted.members.contains(member)).map(String::as_str).collect();
    if !removed.is_empty() {
        output.note(&format!(
            "--member replaces all members, so {} lost the role `{name}`; `balsa role add-member` keeps the others",
            removed.join(", ")
        ));
    }
    if let Some(warning) = warning {
        output.note(&warning);
    }
    Ok(())
}

async fn delete_role(client: &Client, output: &Output, name: &str) -> Result<(), CliError> {
    let mut warning = None;
    if name == ANONYMOUS {
        warning = earlier_credentials(client, &client.roles().await?.roles).await?;
    }

    let response = client.delete_role(name).await?;
    output.print_response(&response, || if response.deleted { "deleted" } else { "was absent" }.to_owned());
    if let Some(warning) = warning {
        output.note(&warning);
    }
    Ok(())
}

/// Prints the command that takes back the permissions that a `role put` has changed.
fn how_to_restore(output: &Output, name: &str, old: Option<&RoleState>, new: &PutRole) {
    let role = hints::quoted(name);
    let command = match old {
        Some(old) if old.allow == new.allow => return,
        Some(old) if !old.allow.is_empty() => {
            let flag = |rule| format!(" --allow={}", hints::quoted(&rules(std::slice::from_ref(rule))));
            let allowed =
                BTreeSet::from_iter(old.allow.iter().map(|rule| prefix::flags_for(&rule.prefix, true)));
            format!("role put {role}{}", String::from_iter(old.allow.iter().map(flag).chain(allowed)))
        }
        _ => format!("role delete {role}"),
    };
    hints::suggest(output, "to take these permissions back", &command);
}

async fn existing_role(client: &Client, name: &str) -> Result<(PutRole, RolesVersion), CliError> {
    let (Roles { roles }, version) = client.roles_with_version().await?;
    let Some(RoleState { allow, members, .. }) = roles.into_iter().find(|role| role.role == name) else {
        return Err(CliError::Failed(format!("there is no role `{name}`; `balsa role put` creates it")));
    };
    Ok((PutRole { allow, members }, version))
}

async fn put_role(
    client: &Client,
    output: &Output,
    name: &str,
    role: &PutRole,
    version: &RolesVersion,
) -> Result<(), CliError> {
    let role = client.put_role_if(name, role, version).await?;
    output.print_response(&role, || role_line(&role));
    Ok(())
}

/// Fails for members that no token can match, because their issuer's name is mistyped or not set up yet.
async fn check_issuers(client: &Client, members: &[String]) -> Result<(), CliError> {
    let mut unknown: BTreeSet<&str> = members.iter().filter_map(|member| issuer_of(member)).collect();
    if unknown.is_empty() {
        return Ok(());
    }

    let known = client.issuers().await?.issuers;
    unknown.retain(|name| known.iter().all(|issuer| issuer.name != *name));
    if unknown.is_empty() {
        return Ok(());
    }
    Err(CliError::Failed(format!(
        "this cluster has no issuer {}, so such members would match nobody; correct the name, or set up the issuer first",
        listed(unknown)
    )))
}

fn allows_everything(rules: &[Rule]) -> bool {
    rules.iter().any(|rule| rule.can.contains(&Right::Admin))
}

/// Returns a warning about existing tokens and role members, to show once authentication is enabled. Returns
/// `None` if authentication is already enabled, or if there are no tokens and no role members. Call this
/// before changing the role, which may take away the caller's permission to list tokens.
async fn earlier_credentials(client: &Client, roles: &[RoleState]) -> Result<Option<String>, CliError> {
    if !roles.iter().any(|role| role.role == ANONYMOUS && allows_everything(&role.allow)) {
        return Ok(None);
    }

    let tokens = client.tokens().await?.tokens.len();
    let roles = roles.iter().filter(|role| !role.members.is_empty()).count();
    Ok((tokens + roles > 0).then(|| {
        format!(
            "authentication is now enabled, but tokens ({tokens}) and roles ({roles}) from before stay \
             valid; review them with `balsa token list` and `balsa role list`"
        )
    }))
}

pub(super) async fn token(
    client: impl FnOnce() -> Result<Client, CliError>,
    output: &Output,
    command: TokenCommand,
) -> Result<(), CliError> {
    match command {
        TokenCommand::Print => super::login::print_token(output).await?,
        TokenCommand::List => {
            let list = client()?.tokens().await?;
            output
                .print_response(&list, || list.tokens.iter().map(token_line).collect::<Vec<_>>().join("\n"));
        }
        TokenCommand::New { name, ttl } => {
            let client = client()?;
            let created = client.new_token(&name, ttl).await?;
            output.print_response(&created, || created.token.clone());
            output.note(&format!("this is the only time that token {} is shown", created.id));

            let principals = client.principals().await.unwrap_or_default();
            if principals.iter().any(|principal| principal.name == name && principal.shared) {
                output.note("an etcd user has this name, so the token has that user's roles and leases");
            }
        }
        TokenCommand::Delete { id, name } => {
            let revoked = match (id, name) {
                (Some(id), _) => client()?.revoke_token(&id).await?,
                (None, name) => client()?.revoke_tokens_of(&name.unwrap_or_default()).await?,
            };
            output.print_response(&revoked, || format!("revoked {}", revoked.revoked));

            if revoked.revoked == 0 {
                return Err(CliError::Failed("there was no such token; `balsa token list` shows the IDs, and --name NAME revokes all tokens of a principal".to_owned()));
            }
        }
    }
    Ok(())
}

fn token_line(token: &Token) -> String {
    let left = match token.remaining_ms {
        None => "until revoked".to_owned(),
        Some(0) => "ended".to_owned(),
        Some(ms) => roughly(ms),
    };
    let created =
        token.created_ms.map_or("creation unknown".to_owned(), |ms| format!("created {}", time::format(ms)));
    let used =
        token.last_used_ms.map_or("no use seen".to_owned(), |ms| format!("last used {}", time::format(ms)));
    format!("{}\t{}\t{left}\t{created}\t{used}", token.id, token.name)
}

fn role_line(role: &RoleState) -> String {
    format!("{}\t{}\t{}", role.role, rules(&role.allow), role.members.join(","))
}

/// Formats a duration, rounded down to the largest unit that gives a count of at least two.
fn roughly(ms: u64) -> String {
    const DAY_MS: u64 = 86_400_000;
    if ms >= 2 * DAY_MS {
        return format_days(ms / DAY_MS * DAY_MS);
    }

    let unit = [3_600_000, 60_000, 1_000].into_iter().find(|unit| ms >= 2 * unit).unwrap_or(1);
    format_ms(ms / unit * unit)
}

/// Formats permission rules in the syntax of `--allow`.
pub(super) fn rules(rules: &[Rule]) -> String {
    let right = |right: &Right| match right {
        Right::Read => "read",
        Right::Write => "write",
        Right::Lock => "lock",
        Right::Admin => "admin",
    };
    let rule =
        |rule: &Rule| format!("{}={}", rule.prefix, rule.can.iter().map(right).collect::<Vec<_>>().join(","));

    match rules {
        [] => "nothing".to_owned(),
        rules => rules.iter().map(rule).collect::<Vec<_>>().join(" "),
    }
}
