//! Detects a node that was started with another cluster's data directory.
//!
//! If all configured peers that respond are members of one other cluster, the node has the wrong data or the
//! wrong addresses, and stops. Two checks in a row must agree, so a single address that was reassigned to
//! another cluster's node is not enough while other peers respond.
//!
//! A node that has seen a leader keeps running, because its own cluster works. Status then names the
//! [setting that contradicts its data](contradicting_setting).

use super::bootstrap::ControlResponse;
use super::control::hello;
use super::join::identify;
use super::member::MembershipSettings;
use balsa_engine::status::{ClusterId, Status};
use balsa_shell::threads::Handle;
use std::time::Duration;

/// Interval between checks of the peers' cluster IDs.
const INTERVAL: Duration = Duration::from_secs(2);

/// Resolves with an error message if this node's peers are members of a cluster other than `own`. Once
/// the node has seen a leader, that is only checked if it is [`unjoined`].
pub async fn wrong_cluster(
    own: ClusterId,
    slot: u32,
    settings: &MembershipSettings,
    handle: &Handle,
) -> String {
    let mut seen_before = None;
    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = handle.status();
        if status.leader_changes > 0 || status.members.len() == 1 {
            break;
        }

        let mut responses = Vec::new();
        for (_, address) in settings.initial_peers.iter().filter(|(peer, _)| **peer != slot) {
            match hello(address, settings.tls.as_ref()).await {
                Ok(ControlResponse::Member { cluster, .. }) => responses.push(Some(ClusterId(cluster))),
                Ok(_) => responses.push(None),
                Err(_) => {} // an unreachable peer says nothing about its cluster
            }
        }

        let seen = other_cluster(own, &responses);
        if let Some(other) = seen
            && seen_before == Some(other)
        {
            return format!(
                "this data directory belongs to cluster {own}, but its peers are members of cluster {other}: use another data \
                 directory, or correct the peers' addresses. If this data directory was recovered and the peers still have their \
                 old data, set theirs aside: `balsa-node set-aside`, or on Kubernetes `kubectl balsa recover`"
            );
        }
        seen_before = seen;
    }

    loop {
        tokio::time::sleep(INTERVAL).await;
        let status = handle.status();
        if let Some(why) =
            unjoined(own, status.members.len() == 1 && status.ancestors.is_empty(), settings).await
        {
            return why;
        }
    }
}

/// Returns an error message if a node is alone in the cluster `own`, although `join` leads to another one. Its
/// writes would be lost to that cluster. The only member of a recovered or restored cluster does not count as
/// alone, because the others are meant to join it.
pub async fn unjoined(own: ClusterId, is_alone: bool, settings: &MembershipSettings) -> Option<String> {
    let url = settings.join.as_ref().filter(|_| is_alone)?;
    let (other, _) = identify(url, settings).await.ok().filter(|(other, _)| *other != own)?;
    Some(format!(
        "this data directory belongs to the single-node cluster {own}, but the setting join names {url}, a member of cluster \
         {other}. To abandon this data and join, run `balsa-node set-aside --data DIR --yes`; to keep it, remove join"
    ))
}

/// Describes how `join` or `initial_peers` leads to a cluster other than `own`. An address that does not
/// respond says nothing, because members come and go while settings stay.
pub async fn contradicting_setting(
    own: ClusterId,
    settings: &MembershipSettings,
    status: &Status,
) -> Option<String> {
    let describe = |setting: &str, address: &str, other: ClusterId| {
        format!(
            "its data belongs to cluster {own}, but its setting {setting} names {address}, a member of cluster {other}"
        )
    };
    // An active member belongs to this cluster, so its address needs no request.
    let active = || status.members.iter().filter(|member| member.active == Some(true));

    if let Some(url) = &settings.join
        && !active().any(|member| url.ends_with(&format!("//{}", member.client_address)))
        && let Ok((other, _)) = identify(url, settings).await
        && other != own
    {
        return Some(describe("join", url, other));
    }

    for address in settings.initial_peers.values() {
        if !active().any(|member| member.peer_address == *address)
            && let Ok(ControlResponse::Member { cluster, .. }) = hello(address, settings.tls.as_ref()).await
            && cluster != own.0
        {
            return Some(describe("initial_peers", address, ClusterId(cluster)));
        }
    }
    None
}

/// Returns the peers' cluster ID if all responding peers belong to one cluster that differs from this node's
/// (`own`).
fn other_cluster(own: ClusterId, responses: &[Option<ClusterId>]) -> Option<ClusterId> {
    let first = (*responses.first()?)?;
    (first != own && responses.iter().all(|response| *response == Some(first))).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unanimous_responses_count() {
        let (own, other, third) = (ClusterId(1), ClusterId(2), ClusterId(3));
        for (responses, expected) in [
            (vec![], None),
            (vec![Some(own)], None),
            (vec![Some(other)], Some(other)),
            (vec![Some(other), Some(other)], Some(other)),
            (vec![Some(other), Some(own)], None),
            (vec![Some(other), Some(third)], None),
            (vec![Some(other), None], None),
            (vec![None], None),
        ] {
            assert_eq!(other_cluster(own, &responses), expected, "{responses:?}");
        }
    }
}
