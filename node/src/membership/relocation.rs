//! Relocation: a start at a new address, with new settings that name no recorded member.
//!
//! Either the whole cluster has moved, or this is a copy, as in a restore drill, and the recorded addresses
//! lead to the original. A relocated node therefore stops if its own member still runs at its old address.
//! Otherwise, it dials only the peers in its settings and those that introduce themselves. A single member
//! that moves keeps its settings or names a member, and is not affected.

use super::former_member::is_running_at;
use super::member::{Member, MemberError, MembershipSettings};
use crate::data_dir::addresses::Addresses;
use balsa_engine::directory::Directory;
use balsa_log::DiskDir;
use std::collections::BTreeSet;

/// Returns the addresses that this node must avoid. Fails if its data is a copy of a running member's.
pub(crate) async fn check_relocation(
    dir: &DiskDir,
    settings: &MembershipSettings,
    member: &Member,
    directory: &Directory,
) -> Result<Addresses, MemberError> {
    let stored = Addresses::load(dir);
    let before = stored.clone().unwrap_or_else(|| assume_for_older_release(settings, member));
    let mut now = Addresses { configured: configured_addresses(settings), copy_of: None, ..before.clone() };

    // Settings that name a former address lead back to that cluster on purpose.
    if !now.configured.is_disjoint(&now.former) {
        now.former.clear();
        now.blocked.clear();
    }

    let recorded_address = directory.get(member.node).map(|own| &own.peer_address);
    if let Some(old_address) = recorded_address.filter(|address| **address != settings.peer_address)
        && directory.members.len() > 1
        && names_other_nodes(settings, &before.configured, directory)
    {
        // The result is stored, because a supervisor keeps restarting a copy, also while the original is
        // down.
        let copy_of = Some(member.cluster.0);
        if before.copy_of == copy_of || is_running_at(old_address, member, settings).await {
            Addresses { copy_of, ..before }.save(dir).map_err(MemberError::Addresses)?;
            let recover = match settings.kubernetes {
                Some(_) => "`kubectl balsa recover --rolled-back --yes` in this namespace",
                None => {
                    "`balsa-node recover --data DIR --yes` on one copy, and `balsa-node set-aside --data DIR --yes` on the others"
                }
            };
            return Err(MemberError::Copy { original: old_address.clone(), recover });
        }

        tracing::warn!(
            old_address,
            "this node has a new address, and its settings name no known member. It may be a copy, so it does not dial the \
                 recorded addresses. If other members are still there, name one of them in initial_peers"
        );
        now.former.extend(directory.members.iter().map(|recorded| recorded.peer_address.clone()));
        now.former.extend(member.peers.iter().map(|(_, address)| address.clone()));
        now.former.retain(|address| !now.configured.contains(address));
        now.blocked.clone_from(&now.former);
    }

    if stored.as_ref() != Some(&now)
        && let Err(error) = now.save(dir)
    {
        // A full disk must not prevent an ordinary start.
        if now.blocked != before.blocked {
            return Err(MemberError::Addresses(error));
        }
        tracing::warn!(%error, "cannot record the configured peers");
    }
    Ok(now)
}

/// Returns the likely record of a release that kept none. Settings with `join` or an initial member count as
/// unchanged.
fn assume_for_older_release(settings: &MembershipSettings, member: &Member) -> Addresses {
    let configured = configured_addresses(settings);
    let names_initial_member = member.peers.iter().any(|(_, address)| configured.contains(address));
    if settings.join.is_some() || names_initial_member {
        Addresses { configured, ..Addresses::default() }
    } else {
        Addresses::default()
    }
}

fn configured_addresses(settings: &MembershipSettings) -> BTreeSet<String> {
    settings.initial_peers.values().cloned().chain(join_address(settings)).collect()
}

fn join_address(settings: &MembershipSettings) -> Option<String> {
    let (_scheme, address) = settings.join.as_ref()?.split_once("://")?;
    Some(address.to_owned())
}

/// Returns whether the settings name other peers than the `previous` ones, and no recorded member.
fn names_other_nodes(
    settings: &MembershipSettings,
    previous: &BTreeSet<String>,
    directory: &Directory,
) -> bool {
    let mut configured = configured_addresses(settings);
    let mut recorded =
        directory.members.iter().flat_map(|member| [&member.peer_address, &member.client_address]);
    if recorded.any(|address| configured.contains(address)) {
        return false;
    }

    // A member that moves alone may update its own entry in a list that is otherwise stale.
    if configured.len() > 1 {
        configured.remove(&settings.peer_address);
    }
    !configured.is_subset(previous)
}
