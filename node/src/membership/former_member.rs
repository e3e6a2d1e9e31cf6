//! The exchange between a former member and the cluster, which finds a fork in the former member's data.
//!
//! Members compare their histories over their Raft connections. A removed node has none, and may never get one again, for
//! example because another node has taken its slot. It sends this control request instead. Builds that do not know the request
//! reject it, so it needs no feature level.

use super::control::{CONTROL_TIMEOUT, encode};
use super::join::list_peer_addresses;
use super::member::MembershipSettings;
use crate::data_dir::identity::{self, Identity};
use crate::data_dir::set_aside;
use balsa_engine::evidence::{CommitHistory, DivergedData};
use balsa_engine::status::ClusterId;
use balsa_log::DiskDir;
use balsa_peer::call_control;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The interval between a former member's requests.
const INTERVAL: Duration = Duration::from_secs(2);
/// The longest report that a member accepts, in bytes. A path and an address fit.
const REPORT_BYTES_MAX: usize = 8 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Requests the member's history.
    FormerMember {
        /// The sender's cluster. After `set-aside`, the sender belongs to none.
        cluster: Option<u64>,
        /// The [`DivergedData`] that the sender keeps.
        diverged: Option<String>,
    },
}

#[derive(Serialize, Deserialize)]
struct Response {
    cluster: u64,
    /// The member's [`CommitHistory`] as protobuf.
    history: Vec<u8>,
}

/// A member's reaction to a former member's request.
pub(crate) struct FormerMemberAction {
    pub(crate) response: Bytes,
    /// The [`DivergedData`] to show in the status.
    pub(crate) diverged: Option<String>,
}

/// Handles a control request as the member `own`. Returns `None` unless it comes from a former member of this cluster.
pub(crate) fn respond_to_former_member(
    folder: &DiskDir,
    own: &Identity,
    request: &[u8],
) -> Option<FormerMemberAction> {
    let Request::FormerMember { cluster: wanted, diverged } = serde_json::from_slice(request).ok()?;
    let cluster = own.cluster.filter(|cluster| !own.removed && wanted.is_none_or(|id| id == cluster.0))?;
    let history = set_aside::read_history(folder, cluster, own.node).unwrap_or_default();
    Some(FormerMemberAction {
        response: encode(&Response { cluster: cluster.0, history: history.encode_to_vec() }),
        diverged: diverged.filter(|diverged| diverged.len() <= REPORT_BYTES_MAX),
    })
}

/// Compares set-aside data with the cluster, keeps it if it has diverged, and reports diverged data to the members. Runs while
/// this node waits to join.
pub async fn check_set_aside_data(folder: &DiskDir, settings: &MembershipSettings) -> Infallible {
    loop {
        sleep(INTERVAL).await;
        let Ok(Some(own)) = identity::load(folder) else { continue };
        if !set_aside::has_any(folder) {
            continue;
        }
        for (cluster, history) in exchange(folder, &own, settings).await {
            if let Some((node, old)) = set_aside::find_removed(folder, cluster)
                && old.contradicts(&history)
                && let Err(error) = set_aside::keep_as_diverged(folder, node)
            {
                tracing::error!(%error, %node, "cannot mark the data of a removed member as diverged");
            }
        }
    }
}

/// Resolves if a member contradicts the data of this node, which was removed while it was running.
pub async fn wait_until_contradicted(folder: &DiskDir, settings: &MembershipSettings) {
    loop {
        sleep(INTERVAL).await;
        let Ok(Some(own)) = identity::load(folder) else { continue };
        for (cluster, history) in exchange(folder, &own, settings).await {
            if set_aside::read_history(folder, cluster, own.node).is_some_and(|old| old.contradicts(&history))
            {
                return;
            }
        }
    }
}

/// Reports any diverged data to all known peers, and returns the histories of those that are members.
async fn exchange(
    folder: &DiskDir,
    own: &Identity,
    settings: &MembershipSettings,
) -> Vec<(ClusterId, CommitHistory)> {
    let diverged = set_aside::find_diverged(folder).ok().flatten().map(|path| {
        let path = std::path::absolute(&path).unwrap_or(path);
        DivergedData { peer_address: &settings.peer_address, path: &path.to_string_lossy() }.to_string()
    });
    let request = encode(&Request::FormerMember { cluster: own.cluster.map(|id| id.0), diverged });

    let mut peers: BTreeSet<String> = settings.initial_peers.values().cloned().collect();
    peers.extend(own.members.iter().map(|(_, address)| address.clone()));
    if let Some(url) = &settings.join
        && let Ok(Ok(listed)) = timeout(CONTROL_TIMEOUT, list_peer_addresses(url, settings)).await
    {
        peers.extend(listed);
    }
    peers.remove(&settings.peer_address);

    let calls = peers.iter().map(async |address| {
        let response = call_control(address, settings.tls.as_ref(), request.clone(), CONTROL_TIMEOUT).await;
        let Response { cluster, history } = serde_json::from_slice(&response.ok()?).ok()?;
        Some((ClusterId(cluster), CommitHistory::decode(history.as_slice()).ok()?))
    });
    join_all(calls).await.into_iter().flatten().collect()
}
