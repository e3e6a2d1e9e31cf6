//! `balsa members`, `balsa transfer` and `balsa feature-level`.

use super::status::REMOVED;
use crate::args::{MemberArgs, MembersCommand};
use crate::error::CliError;
use crate::output::Output;
use balsa_client::Client;
use balsa_diagnosis::without_member;
use balsa_wire::cluster::{AddMember, ClusterAnswer, Phase};
use balsa_wire::verdict::Tone;

pub(super) async fn members(
    client: &Client,
    output: &Output,
    command: MembersCommand,
) -> Result<(), CliError> {
    let response = match command {
        MembersCommand::List => {
            let status = client.status().await?;
            output.status_members(&status);
            if status.phase == Phase::Removed {
                output.note(REMOVED);
            }
            return Ok(());
        }
        MembersCommand::Add { id, peer_address, client_address, slot } => {
            client.add_member(&AddMember { id, slot, peer_address, client_address }).await?
        }
        MembersCommand::Promote(which) => {
            client.promote_member(&node_id(client, output, which).await?).await?
        }
        MembersCommand::Remove { which, dry_run } => {
            let id = node_id(client, output, which).await?;
            if dry_run {
                return preview_removal(client, output, &id).await;
            }

            // A removal does not depend on its preview, so a failure to read the status is ignored.
            if let Ok(status) = client.status().await {
                output.note(&left_without(&status, &id));
            }
            client.remove_member(&id).await?
        }
    };

    output.members(&response.members);
    Ok(())
}

async fn preview_removal(client: &Client, output: &Output, id: &str) -> Result<(), CliError> {
    let status = client.status().await?;
    if !has_member(&status, id) {
        return Err(CliError::Failed(format!("there is no member `{id}`; `balsa members` lists them")));
    }

    output.note(&left_without(&status, id));
    Ok(())
}

/// Describes the cluster's fault tolerance after the member `id` is removed.
fn left_without(status: &ClusterAnswer, id: &str) -> String {
    let verdict = without_member(status, id);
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
    let to = match (to, slot) {
        (None, None) => None,
        (id, slot) => Some(node_id(client, output, MemberArgs { id, slot }).await?),
    };
    output.members(&client.transfer_leadership(to.as_deref()).await?.members);
    Ok(())
}

pub(super) async fn raise_feature_level(
    client: &Client,
    output: &Output,
    level: u32,
) -> Result<(), CliError> {
    let reached = client.raise_feature_level(level).await.inspect_err(|error| {
        let problem = error.cause().problem();
        if problem.is_some_and(|problem| problem.detail.contains("this node supports")) {
            output.note("every member must support the level; `balsa status` shows their versions");
        }
    })?;
    output.print_response(&reached, || format!("the feature level is {}", reached.level));
    Ok(())
}

/// Resolves a member that was given by node ID or by slot to its node ID.
async fn node_id(client: &Client, output: &Output, which: MemberArgs) -> Result<String, CliError> {
    if let Some(id) = which.id {
        if is_only_a_slot(client, &id).await {
            output.note(&format!(
                "{id} is a slot, and not a node ID; to choose that member, pass `--slot {id}`"
            ));
        }
        return Ok(id);
    }
    let slot = which.slot.unwrap_or_default();

    let status = client.status().await?;
    let holders: Vec<&str> =
        status.members.iter().filter(|member| member.slot == slot).map(|member| member.id.as_str()).collect();
    match holders[..] {
        [id] => Ok(id.to_owned()),
        [] => Err(CliError::Failed(format!("no member holds slot {slot}"))),
        _ => Err(CliError::Usage(format!(
            "slot {slot} is being handed over to a new member; give an identity instead: {}",
            holders.join(" or ")
        ))),
    }
}

/// Returns whether `id` is the slot of a member, and the node ID of none.
async fn is_only_a_slot(client: &Client, id: &str) -> bool {
    let Ok(slot) = id.parse::<u32>() else { return false };
    let Ok(status) = client.status().await else { return false };
    !has_member(&status, id) && status.members.iter().any(|member| member.slot == slot)
}

fn has_member(status: &ClusterAnswer, id: &str) -> bool {
    // A node ID is a hexadecimal number, so neither leading zeros nor case matter.
    let digits = id.trim_start_matches('0');
    status.members.iter().any(|member| member.id.trim_start_matches('0').eq_ignore_ascii_case(digits))
}
