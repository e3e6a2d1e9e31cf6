//! Detects a node that was started on another cluster's disk, before it does harm, and says so.
//!
//! If all configured peers are members of another cluster, the node has the wrong disk or the wrong addresses. It checks
//! only until it has heard of a leader (the only member of a cluster leads at once, so it checks a few times anyway), and
//! believes only unanimous answers that it gets twice in a row: a single address that now belongs to a node of another
//! cluster (hazard 48) stops nobody. The only member of a cluster is never stopped, because nobody else has its data: it
//! logs the error and goes on.

use super::ask_peers::hello;
use super::founding::Reply;
use super::member::MembershipSettings;
use crate::shell::Handle;
use balsa_engine::status::ClusterId;
use std::time::Duration;

/// How often the peers are asked.
const INTERVAL: Duration = Duration::from_secs(2);

/// How many times the only member of a cluster checks.
const LOOKS_ALONE: u32 = 5;

/// Resolves with an error message if this node's peers are members of a cluster other than `own`; never, once the node has
/// heard of a leader.
pub async fn wrong_cluster(
    own: ClusterId,
    slot: u32,
    settings: &MembershipSettings,
    handle: &Handle,
) -> String {
    let mut seen_before = None;
    for look in 1.. {
        tokio::time::sleep(INTERVAL).await;
        let status = handle.status();
        let is_alone = status.members.len() == 1;
        if status.leader_changes > 0 && (!is_alone || look > LOOKS_ALONE) {
            break;
        }
        let mut answers = Vec::new();
        for (_, address) in settings.initial_peers.iter().filter(|(peer, _)| **peer != slot) {
            match hello(address, settings.tls.as_ref()).await {
                Ok(Reply::Member { cluster, .. }) => answers.push(Some(ClusterId(cluster))),
                Ok(_) => answers.push(None),
                Err(_) => {} // nobody there
            }
        }
        let seen = other_cluster(own, &answers);
        if let Some(other) = seen
            && seen_before == Some(other)
        {
            let why = format!(
                "this data directory belongs to cluster {own}, but its peers are members of cluster {other}: use another data \
                 directory, or correct the peers' addresses. If this data directory was recovered and the peers still have their \
                 old data, set theirs aside: `balsa-node set-aside`, or on Kubernetes `kubectl balsa recover`"
            );
            if !is_alone {
                return why;
            }
            tracing::error!("{why}");
            break;
        }
        seen_before = seen;
    }
    std::future::pending().await
}

/// The other cluster, if all peers that answered are members of the same one.
fn other_cluster(own: ClusterId, answers: &[Option<ClusterId>]) -> Option<ClusterId> {
    let first = (*answers.first()?)?;
    (first != own && answers.iter().all(|answer| *answer == Some(first))).then_some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_unanimous_answers_count() {
        let (own, other, third) = (ClusterId(1), ClusterId(2), ClusterId(3));
        for (answers, expected) in [
            (vec![], None),
            (vec![Some(own)], None),
            (vec![Some(other)], Some(other)),
            (vec![Some(other), Some(other)], Some(other)),
            (vec![Some(other), Some(own)], None),
            (vec![Some(other), Some(third)], None),
            (vec![Some(other), None], None),
            (vec![None], None),
        ] {
            assert_eq!(other_cluster(own, &answers), expected, "{answers:?}");
        }
    }
}
