//! `balsa members` and `balsa transfer`.

use super::status::REMOVED;
use crate::Client;
use crate::cli::args::{MemberArgs, MembersCommand};
use crate::cli::error::CliError;
use crate::cli::output::Output;
use balsa_wire::cluster::{AddMember, ClusterAnswer, Phase};
use balsa_wire::verdict::{Tone, without_member};

pub(super) async fn members(
    client: &Client,
    output: &Output,
    command: MembersCommand,
) -> Result<(), CliError> {
    let response = match command {
        MembersCommand::List => {
            let seen = client.status_with_json().await?;
            output.status_members(&seen);
            if seen.state.phase == Phase::Removed {
                output.note(REMOVED);
            }
            return Ok(());
        }
        MembersCommand::Add { id, peer_address, client_address, slot } => {
            client.add_member(&AddMember { id, slot, peer_address, client_address }).await?
        }
        MembersCommand::Promote(which) => client.promote_member(&identity(client, which).await?).await?,
        MembersCommand::Remove { which, dry_run } => {
            let id = identity(client, which).await?;
            // A removal does not depend on its preview.
            let seen = client.status().await;
            if let Some(seen) = if dry_run { Some(seen?) } else { seen.ok() } {
                if dry_run
                    && !seen.members.iter().any(|member| {
                        member.id.trim_start_matches('0').eq_ignore_ascii_case(id.trim_start_matches('0'))
                    })
                {
                    return Err(CliError::Failed(format!(
                        "there is no member `{id}`; `balsa members` lists them"
                    )));
                }
                output.note(&left_without(&seen, &id));
            }
            if dry_run {
                return Ok(());
            }
            client.remove_member(&id).await?
        }
    };
    output.members(&response.members);
    Ok(())
}

/// Describes the cluster's fault tolerance after the member `id` is removed.
fn left_without(seen: &ClusterAnswer, id: &str) -> String {
    let verdict = without_member(seen, id);
    match verdict.tone {
        Tone::Bad => format!("the removal will be rejected, because without this member: {}", verdict.text),
        _ => format!("without this member: {}", verdict.text),
    }
}

/// Transfers leadership to the member with the node ID `to` or the given slot. If neither is given, the
/// leader chooses.
pub(super) async fn transfer(
    client: &Client,
    output: &Output,
    to: Option<String>,
    slot: Option<u32>,
) -> Result<(), CliError> {
    let to = match slot {
        Some(_) => Some(identity(client, MemberArgs { id: None, slot }).await?),
        None => to,
    };
    output.members(&client.transfer_leadership(to.as_deref()).await?.members);
    Ok(())
}

/// Resolves a member that was given by node ID or by slot to its node ID.
async fn identity(client: &Client, which: MemberArgs) -> Result<String, CliError> {
    let slot = match which {
        MemberArgs { id: Some(id), .. } => return Ok(id),
        MemberArgs { slot, .. } => slot.unwrap_or_default(),
    };
    let seen = client.status().await?;
    let holders: Vec<&str> =
        (seen.members.iter()).filter(|member| member.slot == slot).map(|member| member.id.as_str()).collect();
    match holders[..] {
        [id] => Ok(id.to_owned()),
        [] => Err(CliError::Failed(format!("no member holds slot {slot}"))),
        _ => Err(CliError::Usage(format!(
            "slot {slot} is being handed over to a new member; give an identity instead: {}",
            holders.join(" or ")
        ))),
    }
}
