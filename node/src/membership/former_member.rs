//! The exchange between a former member and the cluster, which finds a fork in the former member's data.
//!
//! Members compare their histories over their Raft connections. A removed node has none, and may never get
//! one again, for example because another node has taken its slot. It sends this control request instead.
//!
//! The reports on those connections describe only a member's current data. A node that has rejoined therefore
//! keeps using this request for the data that it has set aside, until [`check_set_aside_data`] has a result.

use super::control::{CONTROL_TIMEOUT, encode};
use super::join::list_peer_addresses;
use super::member::{Member, MembershipSettings};
use crate::data_dir::addresses::Addresses;
use crate::data_dir::identity::{self, Identity};
use crate::data_dir::set_aside;
use balsa_engine::evidence::{CommitHistory, DivergedData};
use balsa_engine::status::{ClusterId, MemberStatus, Status};
use balsa_log::DiskDir;
use balsa_peer::{Inbound, call_control};
use balsa_raft::quorum::majority_size;
use balsa_raft::{Index, NodeId};
use balsa_shell::threads::Handle;
use bytes::Bytes;
use futures_util::future::join_all;
use prost::Message;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// The interval between a former member's requests.
const INTERVAL: Duration = Duration::from_secs(2);
/// The longest report that a member accepts, in bytes. A path and an address fit.
const REPORT_BYTES_MAX: usize = 8 << 10;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Requests the member's history, and what it knows of the sender.
    FormerMember {
        /// The sender's cluster. After `set-aside`, the sender belongs to none.
        cluster: Option<u64>,
        node: u64,
        /// The [`DivergedData`] that the sender keeps.
        diverged: Option<String>,
    },
}

#[derive(Serialize, Deserialize)]
struct Response {
    cluster: u64,
    node: u64,
    /// The member's [`CommitHistory`] as protobuf.
    history: Vec<u8>,
    /// Whether the cluster has committed the sender's removal.
    has_removed_sender: bool,
    /// Whether the member has a leader, and a membership without the sender.
    works_without_sender: bool,
}

impl Response {
    fn decode_history(&self) -> Option<CommitHistory> {
        CommitHistory::decode(self.history.as_slice()).ok()
    }

    fn contradicts(&self, history: &CommitHistory) -> bool {
        self.decode_history().is_some_and(|own| own.contradicts(history))
    }
}

/// A member's reaction to a former member's request.
pub(crate) struct FormerMemberAction {
    pub(crate) response: Bytes,
    /// The [`DivergedData`] to show in the status.
    pub(crate) diverged: Option<String>,
}

/// Handles a control request as the member `own`. Returns `None` unless it comes from a former member of this
/// cluster.
pub(crate) fn respond_to_former_member(
    dir: &DiskDir,
    own: &Identity,
    status: &Status,
    inbound: &Inbound,
    request: &[u8],
) -> Option<FormerMemberAction> {
    let Request::FormerMember { cluster: wanted, node, diverged } = serde_json::from_slice(request).ok()?;
    let cluster = own.cluster.filter(|cluster| !own.removed && wanted.is_none_or(|id| id == cluster.0))?;

    let response = Response {
        cluster: cluster.0,
        node: own.node.0,
        history: set_aside::read_history(dir, cluster, own.node).unwrap_or_default().encode_to_vec(),
        has_removed_sender: inbound.was_removed(NodeId(node)),
        works_without_sender: status.leader.is_some()
            && status.members.iter().all(|member| member.id.0 != node),
    };
    Some(FormerMemberAction {
        response: encode(&response),
        diverged: diverged.filter(|diverged| diverged.len() <= REPORT_BYTES_MAX),
    })
}

/// Resolves with the ID of a member that shows that this leaderless node is no longer one. Raft's connections
/// do not tell a node whose peers have all moved, or that joined during a time which they have forgotten.
pub async fn wait_until_excluded(dir: &DiskDir, settings: &MembershipSettings, handle: &Handle) -> NodeId {
    loop {
        sleep(INTERVAL).await;
        let status = handle.status();
        if status.leader.is_some() {
            continue;
        }
        let Ok(Some(own @ Identity { cluster: Some(cluster), removed: false, .. })) = identity::load(dir)
        else {
            continue;
        };

        let members = status.members.iter().map(|member| member.peer_address.clone());
        let responses = exchange(dir, &own, settings, members.collect()).await;
        if let Some(response) = responses.iter().find(|response| response.has_removed_sender) {
            return NodeId(response.node);
        }

        // Without a majority of its voters, this node's side of a fork can never have a leader again.
        let history = set_aside::read_history(dir, cluster, own.node).unwrap_or_default();
        let voters = status.members.iter().filter(|member| member.voter).map(|member| member.id);
        let has_left = |voter: &NodeId| {
            let mut of_voter = responses.iter().filter(|response| response.node == voter.0);
            of_voter.any(|response| response.works_without_sender && response.contradicts(&history))
        };
        let left: Vec<NodeId> = voters.clone().filter(has_left).collect();
        if left.len() >= majority_size(voters.count().max(1)) {
            return left[0];
        }
    }
}

/// Compares set-aside data with the cluster, before and after this node joins it. Keeps the data if it has
/// diverged, and then notifies `found_diverged`.
///
/// The caller must not poll this future while the data is being set aside. Nor may it do so between the end
/// of `become_member` and that of `check_relocation`, which records the addresses that a member must not
/// dial.
pub async fn check_set_aside_data(
    dir: &DiskDir,
    settings: &MembershipSettings,
    handle: &Handle,
    found_diverged: &Notify,
) -> Infallible {
    loop {
        sleep(INTERVAL).await;
        let Ok(Some(own)) = identity::load(dir) else { continue };
        match own.cluster {
            Some(cluster) if own.begun => {
                compare_as_member(dir, cluster, &own, settings, handle, found_diverged).await;
                std::future::pending::<()>().await;
            }
            _ => compare_before_join(dir, &own, settings, found_diverged).await,
        }
    }
}

/// Runs one exchange for a node that waits to join. The exchange also reports any diverged data to the
/// members, because this node cannot raise a notice yet.
async fn compare_before_join(
    dir: &DiskDir,
    own: &Identity,
    settings: &MembershipSettings,
    found_diverged: &Notify,
) {
    let kept = set_aside::list_identities(dir);
    if kept.is_empty() {
        return;
    }

    let peers = kept.iter().flat_map(peer_addresses).collect();
    for response in exchange(dir, own, settings, peers).await {
        for (node, old) in set_aside::list_removed(dir, ClusterId(response.cluster)) {
            if response.contradicts(&old) {
                keep_as_diverged(dir, node, found_diverged);
            }
        }
    }
}

/// Requests the other members' histories until the comparison is conclusive: either no removed member's data
/// is left to compare, or every history reaches the end of that data without contradicting it. Only that result
/// allows the data to be deleted later.
///
/// One consistent history is not enough. A member that lags may not have reached the fork yet, and one that
/// has installed a snapshot may have a gap there.
async fn compare_as_member(
    dir: &DiskDir,
    cluster: ClusterId,
    own: &Identity,
    settings: &MembershipSettings,
    handle: &Handle,
    found_diverged: &Notify,
) {
    // A member shows its diverged data in a notice of its own, so the request does not report it again.
    let request = Request::FormerMember { cluster: Some(cluster.0), node: own.node.0, diverged: None };
    let mut histories = BTreeMap::new();

    // A read error looks like missing data, so only a successful listing ends the comparison.
    while set_aside::has_removed(dir).unwrap_or(true) {
        let copies = set_aside::list_removed(dir, cluster);
        let Some(end) = copies.iter().map(|(_, old)| old.last().index).max() else {
            sleep(INTERVAL).await;
            continue;
        };

        // Until the log lists this node, its membership is older than the one in the join response. A node
        // that has been removed again can still find a fork, but no longer knows all members.
        let status = handle.status();
        let is_listed = status.members.iter().any(|member| member.id == own.node);
        let mut is_conclusive = false;
        let peers = if is_listed {
            let undecided = undecided_members(&status, own.node, &histories, end);
            is_conclusive = undecided.is_empty();
            addresses_of(&undecided, &status.former_addresses, &settings.initial_peers)
        } else {
            let former = Addresses::former(dir);
            peer_addresses(own).filter(|address| !former.contains(address)).collect()
        };

        for response in call_peers(settings, peers, &request).await {
            if let Some(history) = response.decode_history() {
                histories.insert(NodeId(response.node), history);
            }
        }
        // This node's new log counts too. It may be the only evidence if the node must not dial the others.
        if let Some(history) = set_aside::read_history(dir, cluster, own.node) {
            histories.insert(own.node, history);
        }

        let is_contradicted = |old| histories.values().any(|history| history.contradicts(old));
        if let Some((node, _)) = copies.iter().find(|(_, old)| is_contradicted(old)) {
            keep_as_diverged(dir, *node, found_diverged);
        } else if is_conclusive {
            // If every history has a gap at the end of a copy, nothing confirms that copy, and it stays.
            for (node, old) in &copies {
                if histories.values().any(|history| history.covers(old)) {
                    record_comparison(dir, *node);
                }
            }
            return;
        }
        sleep(INTERVAL).await;
    }
}

/// Returns the other members whose history is unknown, or has not reached the index `end` of the set-aside
/// data. A history only grows at its end, so one that has reached `end` without a contradiction stays
/// consistent.
fn undecided_members<'a>(
    status: &'a Status,
    own: NodeId,
    histories: &BTreeMap<NodeId, CommitHistory>,
    end: Index,
) -> Vec<&'a MemberStatus> {
    let is_undecided = |id: NodeId| histories.get(&id).is_none_or(|history| history.last().index < end);
    status.members.iter().filter(|member| member.id != own && is_undecided(member.id)).collect()
}

/// Returns the addresses at which the engine may dial `members`: the configured ones, and the recorded ones
/// that are not `former` addresses.
fn addresses_of(
    members: &[&MemberStatus],
    former: &BTreeSet<String>,
    configured: &BTreeMap<u32, String>,
) -> BTreeSet<String> {
    let recorded =
        members.iter().map(|member| &member.peer_address).filter(|address| !former.contains(*address));
    let configured = members.iter().filter_map(|member| configured.get(&member.slot));
    recorded.chain(configured).cloned().collect()
}

/// Marks the data of the removed member `node` as diverged. If its directory was not renamed, the next
/// comparison tries again.
fn keep_as_diverged(dir: &DiskDir, node: NodeId, found_diverged: &Notify) {
    if let Err(error) = set_aside::keep_as_diverged(dir, node) {
        tracing::error!(%error, %node, "cannot mark the data of a removed member as diverged");
    }
    // The directory may have been renamed even if a later step has failed.
    found_diverged.notify_one();
}

/// Records that the cluster has the history of the removed member `node`. After a failure, the data is kept,
/// and the next start compares it again.
fn record_comparison(dir: &DiskDir, node: NodeId) {
    if let Err(error) = set_aside::record_comparison(dir, node) {
        tracing::warn!(%error, %node, "cannot record that the data of a removed member agrees with the cluster");
    }
}

/// Resolves if a member contradicts the data of this node, which was removed while it was running.
pub async fn wait_until_contradicted(dir: &DiskDir, settings: &MembershipSettings) {
    loop {
        sleep(INTERVAL).await;
        let Ok(Some(own)) = identity::load(dir) else { continue };
        for response in exchange(dir, &own, settings, BTreeSet::new()).await {
            let history = set_aside::read_history(dir, ClusterId(response.cluster), own.node);
            if history.is_some_and(|history| response.contradicts(&history)) {
                return;
            }
        }
    }
}

/// Returns whether another process responds as `member` at `address`. The request changes nothing there.
pub async fn is_running_at(address: &str, member: &Member, settings: &MembershipSettings) -> bool {
    let request =
        Request::FormerMember { cluster: Some(member.cluster.0), node: member.node.0, diverged: None };
    let response = call_control(address, settings.tls.as_ref(), encode(&request), CONTROL_TIMEOUT).await;
    let response = response.ok().and_then(|body| serde_json::from_slice::<Response>(&body).ok());
    response.is_some_and(|response| response.node == member.node.0)
}

/// Reports any diverged data to `peers` and all other known peers, and returns the responses of those that
/// are members.
async fn exchange(
    dir: &DiskDir,
    own: &Identity,
    settings: &MembershipSettings,
    mut peers: BTreeSet<String>,
) -> Vec<Response> {
    let diverged = set_aside::find_diverged(dir).ok().flatten().map(|path| {
        let path = std::path::absolute(&path).unwrap_or(path);
        DivergedData { peer_address: &settings.peer_address, path: &path.to_string_lossy() }.to_string()
    });
    let request = Request::FormerMember { cluster: own.cluster.map(|id| id.0), node: own.node.0, diverged };

    peers.extend(peer_addresses(own));
    if let Some(url) = &settings.join
        && let Ok(Ok(listed)) = timeout(CONTROL_TIMEOUT, list_peer_addresses(url, settings)).await
    {
        peers.extend(listed);
    }

    // An address from before a relocation may lead to the original of a copy, unless the settings name it.
    let mut peers = &peers - &Addresses::former(dir);
    peers.extend(settings.initial_peers.values().cloned());
    call_peers(settings, peers, &request).await
}

/// Sends `request` to all `peers` but this node, and returns the responses of those that are members.
async fn call_peers(
    settings: &MembershipSettings,
    mut peers: BTreeSet<String>,
    request: &Request,
) -> Vec<Response> {
    peers.remove(&settings.peer_address);

    let request = encode(request);
    let calls = peers.iter().map(async |address| {
        let response = call_control(address, settings.tls.as_ref(), request.clone(), CONTROL_TIMEOUT).await;
        serde_json::from_slice(&response.ok()?).ok()
    });
    join_all(calls).await.into_iter().flatten().collect()
}

/// Returns the addresses of the peers that an identity records.
fn peer_addresses(identity: &Identity) -> impl Iterator<Item = String> {
    let initial = identity.initial_members.iter().map(|member| &member.peer_address);
    initial.chain(identity.members.iter().map(|(_, address)| address)).cloned()
}
