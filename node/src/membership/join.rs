//! Joining a running cluster. The node sends `POST /v1/cluster/members` to a member's client API, and tries
//! other members if that one keeps failing.

use super::blank::BlankNode;
use super::control::{CONTROL_TIMEOUT, FIND_INTERVAL, encode, find_member};
use super::member::{Member, MemberError, MembershipSettings};
use crate::data_dir::addresses::Addresses;
use crate::data_dir::identity::{self, Identity, random_id};
use balsa_engine::status::ClusterId;
use balsa_raft::NodeId;
use balsa_shell::http_call;
use balsa_store::OLDEST_LEVEL;
use balsa_wire::access::Anonymous;
use balsa_wire::address::{host_and_port, of_endpoint};
use balsa_wire::cluster::{AddMember, ClusterAnswer, JoinAnswer, MembershipAnswer};
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(500);
/// Number of join attempts sent to one member before looking for another.
const ATTEMPTS_PER_MEMBER: usize = 10;
/// Number of consecutive conflict responses after which a joining node retries with a new node ID.
const REJECTIONS_PER_ID: u32 = 10;

/// Sends join requests, first to the member at `url`, until the cluster has added this node. Then creates the
/// log.
pub(super) async fn join(mut blank: BlankNode<'_>, mut url: String) -> Result<Member, MemberError> {
    let mut own = match blank.identity.take() {
        Some(recorded) => recorded,
        None => {
            let own = Identity::without_bootstrap(None, NodeId(random_id()), blank.settings.slot);
            identity::save(blank.dir, &own)?;
            own
        }
    };
    // If the saved identity has no member slot, use the one from the settings, which may have been configured
    // since.
    own.slot = own.slot.or(blank.settings.slot);
    warn_if_unreachable(&url, blank.settings);

    let mut attempts = 0;
    let mut rejections = 0;
    let mut mistake: Option<JoinError> = None;
    loop {
        blank.waiting.wait_for(match mistake.take() {
            Some(outdated @ JoinError::Outdated { .. }) => format!("an upgrade: {outdated}"),
            Some(mistake) => format!("a correct setting: {mistake}"),
            None => format!("{url} to add this node"),
        });
        let admission = async {
            check_cluster(&url, blank.settings).await?;
            request_admission(&url, &own, blank.settings).await
        };
        let error = match admission.await {
            Ok(admission) => return begin_as_member(&blank, own, admission, &url),
            Err(error) => error,
        };

        tracing::warn!(url, error = error.to_string(), "not added to the cluster yet");
        attempts += 1;
        let is_rejected = matches!(error, JoinError::Status { status: StatusCode::CONFLICT, .. });
        rejections = if is_rejected { rejections + 1 } else { 0 };
        mistake = matches!(
            error,
            JoinError::PeerPort(_)
                | JoinError::NeedsKey(_)
                | JoinError::NoAuthentication
                | JoinError::Outdated { .. }
        )
        .then_some(error);

        if rejections == REJECTIONS_PER_ID && !own.begun {
            // The cluster may have added and removed this node ID before the node could start, and then
            // rejects the ID forever. The node has never voted under the ID, so it is safe to replace.
            own.node = NodeId(random_id());
            identity::save(blank.dir, &own)?;
            tracing::info!(node = %own.node, "retrying the join under a new identity");
            rejections = 0;
        }

        tokio::time::sleep(ATTEMPT_INTERVAL).await;
        if attempts % ATTEMPTS_PER_MEMBER == 0 {
            url = next_member_url(&blank, &own, attempts / ATTEMPTS_PER_MEMBER).await;
        }
    }
}

/// Fails if the cluster at `url` has a member that this node would ignore, and so could never catch up with,
/// or if this node would exit as its member. Also fails if neither `url` nor its leader can tell yet.
async fn check_cluster(url: &str, settings: &MembershipSettings) -> Result<(), JoinError> {
    let mut seen: ClusterAnswer = call(url, Method::GET, "/v1/cluster", Vec::new(), settings).await?;
    // A member that cannot catch up, for example with a full disk, still forwards the join request.
    if !seen.caught_up
        && let Some(leader) = &seen.leader_address
    {
        seen = call(leader, Method::GET, "/v1/cluster", Vec::new(), settings).await?;
    }

    if settings.needs_authentication && seen.security.anonymous == Anonymous::Everything {
        return Err(JoinError::NoAuthentication);
    }

    let levels = seen.members.iter().filter_map(|member| Some((member.feature_level?, member.slot)));
    match levels.min() {
        Some((level, slot)) if level.max(seen.feature_level) < OLDEST_LEVEL => {
            Err(JoinError::Outdated { slot, level })
        }
        // After a restart, a member reports roles and levels from a log that it has not fully applied.
        _ if !seen.caught_up => Err(JoinError::NotCaughtUp(url.to_owned())),
        _ => Ok(()),
    }
}

/// Warns if this node advertises a loopback address to a cluster on another machine.
fn warn_if_unreachable(url: &str, settings: &MembershipSettings) {
    let MembershipSettings { peer_address, client_address, .. } = settings;
    if is_unreachable_from(url, peer_address) || is_unreachable_from(url, client_address) {
        tracing::warn!(
            url,
            peer_address,
            client_address,
            "joining a remote cluster with a loopback address, which other machines cannot reach: set --listen and \
             --peer-listen, or --advertise and --peer-advertise, to this machine's address"
        );
    }
}

/// Records the admission that the member at `url` has granted, and creates the log.
fn begin_as_member(
    blank: &BlankNode<'_>,
    mut own: Identity,
    admission: Admission,
    url: &str,
) -> Result<Member, MemberError> {
    let Admission { member, others, former_addresses } = admission;
    if let Some(wanted) = own.cluster.filter(|wanted| *wanted != member.cluster) {
        // A removed node may only rejoin its old cluster, so it must not start in a different cluster, even
        // one that has added it.
        return Err(MemberError::Settings(format!(
            "this node was removed from cluster {wanted} and must join that one again, but {url} \
             belongs to cluster {}: give the right address, or use an empty data directory",
            member.cluster
        )));
    }

    // The log that this node is about to replay still has the addresses from before the cluster's relocation.
    if !former_addresses.is_empty() {
        let former = former_addresses.into_iter().collect();
        Addresses::record_blocked(blank.dir, former).map_err(MemberError::Addresses)?;
    }

    own.cluster = Some(member.cluster);
    own.slot = Some(member.slot);
    own.members = others;
    identity::save(blank.dir, &own)?;
    blank.begin(&own, None)?;
    tracing::info!(cluster = %member.cluster, node = %member.node, slot = member.slot, "joined the cluster");
    Ok(member)
}

/// The result of a repeated join request.
pub enum JoinProgress {
    /// The node has not heard from a leader, for this reason.
    Blocked(String),
    /// The cluster has removed the node.
    Removed {
        /// The member that said so.
        by: NodeId,
    },
}

/// Repeats the request that has added `member`, which updates its addresses.
pub async fn repeat_join(member: &Member, settings: &MembershipSettings) -> JoinProgress {
    let peers = settings.initial_peers.clone().into_iter().filter(|(slot, _)| *slot != member.slot).collect();
    let peer = find_member(watch::channel(None).1, false, peers, Some(member.cluster), settings.tls.clone());
    let url = match &settings.join {
        Some(url) => url.clone(),
        None => match timeout(RESPONSE_TIMEOUT, peer).await {
            Ok(running) => running.client_address,
            Err(_) => {
                return JoinProgress::Blocked(
                    "no member responds; start it with --join and a member's URL".to_owned(),
                );
            }
        },
    };

    // The request would add this node to any cluster that receives it, so the cluster ID is checked first.
    let by = match identify(&url, settings).await {
        Ok((cluster, node)) if cluster == member.cluster => node,
        Ok((cluster, _)) => {
            return JoinProgress::Blocked(format!("{url} belongs to another cluster, {cluster}"));
        }
        Err(error) => return JoinProgress::Blocked(error.to_string()),
    };

    let own = Identity::without_bootstrap(Some(member.cluster), member.node, Some(member.slot));
    match request_admission(&url, &own, settings).await {
        Ok(_) => JoinProgress::Blocked(format!("the leader has not connected to {}", settings.peer_address)),
        // There is no error code for this rejection.
        Err(JoinError::Status { status: StatusCode::CONFLICT, body, .. })
            if body.contains(&format!("{} was removed", member.node)) =>
        {
            JoinProgress::Removed { by }
        }
        Err(error) => JoinProgress::Blocked(error.to_string()),
    }
}

/// Returns the cluster and node IDs of the member at `url`.
pub(super) async fn identify(
    url: &str,
    settings: &MembershipSettings,
) -> Result<(ClusterId, NodeId), JoinError> {
    let response: ClusterAnswer = call(url, Method::GET, "/v1/cluster", Vec::new(), settings).await?;
    let (cluster, node) =
        response.cluster.zip(response.node).ok_or_else(|| JoinError::NoMember(url.to_owned()))?;
    Ok((ClusterId(parse_id(&cluster)?), NodeId(parse_id(&node)?)))
}

/// Returns the recorded peer address of the member that `join` names, if that member has no leader and has
/// not moved.
pub async fn address_of_leaderless_member(settings: &MembershipSettings) -> Option<String> {
    let status: ClusterAnswer =
        call(settings.join.as_ref()?, Method::GET, "/v1/cluster", Vec::new(), settings).await.ok()?;
    // A relocated node without a leader always says what it waits for.
    if status.leader.is_some() || status.waiting_for.is_some() {
        return None;
    }
    let own = status.members.into_iter().find(|member| Some(&member.id) == status.node.as_ref())?;
    Some(own.peer_address)
}

/// Returns the peer addresses of all members, according to the member at `url`.
pub(super) async fn list_peer_addresses(
    url: &str,
    settings: &MembershipSettings,
) -> Result<Vec<String>, JoinError> {
    let response: ClusterAnswer = call(url, Method::GET, "/v1/cluster", Vec::new(), settings).await?;
    Ok(response.members.into_iter().map(|member| member.peer_address).collect())
}

/// Returns whether this node's advertised `address` is a loopback address although the join `url` names
/// another machine, which then cannot reach this node.
fn is_unreachable_from(url: &str, address: &str) -> bool {
    let is_loopback = |address: &str| {
        host_and_port(address).is_some_and(|(host, _)| {
            host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
        })
    };
    let member = of_endpoint(url.strip_prefix("https://").unwrap_or(url));
    is_loopback(address) && member.is_some_and(|member| !is_loopback(member))
}

/// Finds the client address of a member for the next join attempts, because the previous member may have been
/// removed itself. Each call starts with a different peer.
async fn next_member_url(blank: &BlankNode<'_>, own: &Identity, attempt: usize) -> String {
    let mut peers = blank.peers_except(own.slot);
    let first = attempt % peers.len().max(1);
    peers.rotate_left(first);

    let tls = blank.settings.tls.clone();
    match &blank.settings.join {
        // Prefer the known peers to nodes that tried to connect to this one, which may belong to a dead
        // cluster.
        None => find_member(blank.callers.clone(), false, peers, own.cluster, tls).await.client_address,
        // When looking for a member to join through, ignore nodes that tried to connect to this node: they
        // may belong to a different cluster than the `join` URL.
        Some(given) => {
            let remembered = find_member(watch::channel(None).1, false, peers, own.cluster, tls);
            let found = timeout(FIND_INTERVAL + CONTROL_TIMEOUT, remembered).await;
            found.map_or_else(|_| given.clone(), |running| running.client_address)
        }
    }
}

/// The reason why one attempt to join a cluster failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum JoinError {
    #[error("'{0}' is not a URL like http://host:3000")]
    InvalidUrl(String),
    #[error(transparent)]
    Call(#[from] http_call::CallError),
    #[error("{url} answered {status}: {body}")]
    Status { url: String, status: StatusCode, body: String },
    #[error(
        "the cluster at {0} requires authentication; start this node with the same --cluster-key as its members"
    )]
    NeedsKey(String),
    #[error(
        "authentication is disabled in the cluster, and other machines can connect to this node; enable it there, or set \
         allow_anonymous"
    )]
    NoAuthentication,
    #[error("the node at {0} has no leader, or has not caught up with it")]
    NotCaughtUp(String),
    #[error("{0} is a member's peer port; pass its client URL to --join, which has port 3000 by default")]
    PeerPort(String),
    #[error(
        "the member in slot {slot} supports only feature level {level}, and this release needs {OLDEST_LEVEL}; remove \
         its setting feature_level, upgrade the cluster, or start this node with the cluster's release"
    )]
    Outdated { slot: u32, level: u32 },
    #[error("cannot parse the answer of {url}: {error}")]
    Parse { url: String, error: serde_json::Error },
    #[error("'{0}' is not a hexadecimal id")]
    InvalidId(String),
    #[error("the cluster's answer does not list this node")]
    NotListed,
    #[error("{0} is not a member of a cluster")]
    NoMember(String),
}

/// The result of a successful join request.
struct Admission {
    member: Member,
    /// The slots and peer addresses of the other members.
    others: Vec<(u32, String)>,
    /// The addresses that the cluster does not dial.
    former_addresses: Vec<String>,
}

/// Sends one request to add this node to the cluster at `url`.
async fn request_admission(
    url: &str,
    own: &Identity,
    settings: &MembershipSettings,
) -> Result<Admission, JoinError> {
    let request = AddMember {
        id: own.node.to_string(),
        slot: own.slot,
        peer_address: settings.peer_address.clone(),
        client_address: settings.client_address.clone(),
    };
    let JoinAnswer { membership, former_addresses } =
        call(url, Method::POST, "/v1/cluster/members", encode(&request).to_vec(), settings).await?;

    let others = membership.members.iter().filter(|member| member.id != request.id);
    let others = others.map(|member| (member.slot, member.peer_address.clone())).collect();
    Ok(Admission { member: member_of(membership, own.node)?, others, former_addresses })
}

/// Sends one request to the client API at `url`, and parses the response.
async fn call<R: DeserializeOwned>(
    url: &str,
    method: Method,
    path: &str,
    json: Vec<u8>,
    settings: &MembershipSettings,
) -> Result<R, JoinError> {
    let address = of_endpoint(url.strip_prefix("https://").unwrap_or(url));
    let address = address.ok_or_else(|| JoinError::InvalidUrl(url.to_owned()))?;
    let calling = http_call::call(settings.tls.as_ref(), method, address, path, json, RESPONSE_TIMEOUT);
    let (status, body) = calling.await?;

    if status == StatusCode::UNAUTHORIZED && settings.tls.is_none() {
        return Err(JoinError::NeedsKey(url.to_owned()));
    }
    if status != StatusCode::OK {
        let body = String::from_utf8_lossy(&body).into_owned();
        // A peer port lists its own paths, or requires the cluster key first.
        if body.contains("/peer/v1/") || body.contains(r#""code":"key""#) {
            return Err(JoinError::PeerPort(url.to_owned()));
        }
        return Err(JoinError::Status { url: url.to_owned(), status, body });
    }
    serde_json::from_slice(&body).map_err(|error| JoinError::Parse { url: url.to_owned(), error })
}

fn parse_id(text: &str) -> Result<u64, JoinError> {
    u64::from_str_radix(text, 16).map_err(|_| JoinError::InvalidId(text.to_owned()))
}

/// Builds this node's [`Member`] from the membership in a successful join response.
fn member_of(response: MembershipAnswer, node: NodeId) -> Result<Member, JoinError> {
    let cluster = ClusterId(parse_id(&response.cluster)?);
    let mut peers = Vec::new();
    let mut slot = None;
    for member in response.members {
        match NodeId(parse_id(&member.id)?) {
            own if own == node => slot = Some(member.slot),
            peer => peers.push((peer, member.peer_address)),
        }
    }
    let slot = slot.ok_or(JoinError::NotListed)?;
    Ok(Member { cluster, node, slot, peers, to_begin: Vec::new(), clients: BTreeMap::new() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Config, Settings};
    use crate::membership::{WaitReason, become_member};
    use balsa_log::{DiskDir, SimDisk};
    use balsa_wire::cluster::{MemberAddress, MembershipKind};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio::sync::mpsc;

    /// Starts a fake member of cluster 8 that accepts join requests. If `rejects` is set, it always rejects
    /// the first node ID that it sees.
    async fn member(rejects: bool) -> String {
        let mut status = ClusterAnswer::default();
        status.caught_up = true;
        member_with_status(status, rejects).await
    }

    async fn member_with_status(status: ClusterAnswer, rejects: bool) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let mut first = None;
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = Vec::new();
                while !request.ends_with(if request.starts_with(b"GET") { b"\r\n\r\n" } else { b"}" }) {
                    stream.read_buf(&mut request).await.unwrap();
                }
                let request = String::from_utf8(request).unwrap();
                let asked =
                    request.find('{').map(|at| serde_json::from_str::<AddMember>(&request[at..]).unwrap());
                let (status, body) = match asked {
                    None => ("200 OK", serde_json::to_string(&status).unwrap()),
                    Some(asked) if rejects && first.get_or_insert(asked.id.clone()) == &asked.id => {
                        ("409 Conflict", "{}".to_string())
                    }
                    Some(asked) => ("200 OK", added(asked)),
                };
                let length = body.len();
                let response = format!("HTTP/1.1 {status}\r\ncontent-length: {length}\r\n\r\n{body}");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        url
    }

    fn added(AddMember { id, slot, peer_address, client_address }: AddMember) -> String {
        let membership = MembershipKind::Learner;
        let slot = slot.unwrap_or(1);
        let members = vec![MemberAddress { id, slot, membership, peer_address, client_address }];
        serde_json::to_string(&MembershipAnswer { cluster: "8".into(), members }).unwrap()
    }

    async fn join_as(own: &Identity, url: String) -> Result<Member, MemberError> {
        let folder = DiskDir { disk: SimDisk::new().shared(), path: "data".into() };
        identity::save(&folder, own).unwrap();
        let settings = Config::from_settings(Settings { join: Some(url), ..Settings::default() });
        let (_asking, mut calls) = mpsc::channel(1);
        let (settings, callers, waiting) =
            (settings.membership(), watch::channel(None).1, WaitReason::default());
        let joining = become_member(&folder, &settings, &mut calls, &callers, &waiting);
        timeout(Duration::from_secs(60), joining).await.expect("it is refused for ever")
    }

    #[test]
    fn a_loopback_address_is_unreachable_only_from_another_machine() {
        assert!(is_unreachable_from("http://10.0.0.1:3000", "127.0.0.1:3300"));
        assert!(is_unreachable_from("https://kv-0:3000", "[::1]:3300"));
        assert!(!is_unreachable_from("http://10.0.0.1:3000", "10.0.0.2:3300"));
        assert!(!is_unreachable_from("http://localhost:3000", "127.0.0.1:3300"));
    }

    /// A restarted member of an open cluster rejects anonymous callers until it has applied its log.
    #[tokio::test]
    async fn only_a_member_that_has_caught_up_can_show_that_authentication_is_enabled() {
        let mut settings = Config::from_settings(Settings::default()).membership();
        settings.needs_authentication = true;
        let start = async |caught_up, anonymous, leader: Option<String>| {
            let mut status = ClusterAnswer::default();
            status.caught_up = caught_up;
            status.security.anonymous = anonymous;
            status.leader_address = leader.map(|url| url.replace("http://", ""));
            member_with_status(status, false).await
        };
        let check = async |url: String| check_cluster(&url, &settings).await;

        let restarted = async |leader| start(false, Anonymous::Nothing, leader).await;
        assert!(matches!(check(restarted(None).await).await, Err(JoinError::NotCaughtUp(_))));

        let open = start(true, Anonymous::Everything, None).await;
        assert!(matches!(check(restarted(Some(open)).await).await, Err(JoinError::NoAuthentication)));

        let closed = start(true, Anonymous::Nothing, None).await;
        check(restarted(Some(closed)).await).await.unwrap();
    }

    /// The cluster rejects an ID forever if it added and removed that ID before the joining node got a
    /// response.
    #[tokio::test]
    async fn a_node_whose_identity_is_always_rejected_joins_under_another() {
        let own = Identity::without_bootstrap(None, NodeId(11), Some(1));
        let member = join_as(&own, member(true).await).await.unwrap();
        assert_ne!(member.node, own.node);
        assert_eq!((member.cluster, member.slot), (ClusterId(8), 1));
    }

    #[tokio::test]
    async fn a_removed_disk_joins_no_other_cluster() {
        let own = Identity {
            cluster: Some(ClusterId(7)),
            ..Identity::without_bootstrap(None, NodeId(11), Some(1))
        };
        let said = join_as(&own, member(false).await).await.unwrap_err().to_string();
        assert!(
            said.contains("removed from cluster 0000000000000007") && said.contains("belongs to"),
            "{said}"
        );
    }
}
