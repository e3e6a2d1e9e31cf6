//! Detects that this node's cluster was abandoned in a disaster recovery.
//!
//! The old members must not come back as a second cluster next to the recovered one. On Kubernetes, the
//! bootstrap marker lists the abandoned clusters, and their nodes stop. Elsewhere, the operator must keep the
//! old data directories offline.

use crate::kubernetes::Api;
use crate::kubernetes::api::MarkContents;
use balsa_engine::status::ClusterId;
use std::time::Duration;

/// Interval between reads of the bootstrap marker. A check at startup is not enough, because a running node
/// may have been partitioned away during the recovery.
const INTERVAL: Duration = Duration::from_secs(5);

/// Resolves with an error message once the bootstrap marker lists the cluster `own` as abandoned. Never
/// resolves outside Kubernetes, or while the API server is unreachable.
pub async fn wait_until_abandoned(own: ClusterId, api: Option<&Api>) -> String {
    let Some(api) = api else { return std::future::pending().await };
    loop {
        if let Ok(mark) = api.mark().await
            && mark.given_up.contains(&own)
        {
            return sentence(own, &mark, &api.mark_name());
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn sentence(own: ClusterId, mark: &MarkContents, mark_name: &str) -> String {
    let problem = format!(
        "this data directory belongs to cluster {own}, which was abandoned in a recovery (ConfigMap {mark_name})"
    );
    match mark.cluster {
        Some(other) if !mark.given_up.contains(&other) => format!(
            "{problem}. Cluster {other} has replaced it. If you no longer need this volume's data, delete this \
             Pod's PersistentVolumeClaim and the Pod: the new Pod joins that cluster"
        ),
        _ => format!(
            "{problem}, but that recovery has not finished, and no other cluster has replaced it yet. Delete \
             nothing: run `kubectl balsa recover --yes` again"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletion_is_suggested_only_after_the_recovery_has_finished() {
        let told = |cluster: Option<u64>, given_up: &[u64]| {
            let given_up = given_up.iter().copied().map(ClusterId).collect();
            let mut mark = MarkContents::default();
            (mark.cluster, mark.given_up) = (cluster.map(ClusterId), given_up);
            sentence(ClusterId(1), &mark, "kv-founding")
        };
        assert!(told(Some(2), &[1]).contains("0002 has replaced it"), "{}", told(Some(2), &[1]));
        for unfinished in [told(Some(1), &[1]), told(None, &[1]), told(Some(3), &[3, 1])] {
            assert!(unfinished.contains("Delete nothing"), "{unfinished}");
        }
    }
}
