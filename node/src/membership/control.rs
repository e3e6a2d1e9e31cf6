//! Control requests: the JSON messages that nodes exchange on the peer port to find or bootstrap a cluster,
//! before they can use Raft.

use super::bootstrap::{ControlRequest, ControlResponse};
use balsa_engine::status::ClusterId;
use balsa_peer::{CallError, call_control};
use balsa_tls::PeerTls;
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// An incoming control request, and the channel for its response.
pub type ControlCall = (Bytes, oneshot::Sender<Bytes>);

/// The peer address of the last node that tried to open a Raft connection to this node before it was a
/// member. Such a connection suggests that this node is a member that has lost its disk.
pub type Callers = watch::Receiver<Option<String>>;

/// Timeout for one control request.
pub(super) const CONTROL_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval at which a node that is looking for a cluster member polls all known peers.
pub(super) const FIND_INTERVAL: Duration = Duration::from_secs(1);

/// An existing cluster that was discovered, and the client address of one of its members.
pub(super) struct RunningCluster {
    pub(super) cluster: ClusterId,
    pub(super) client_address: String,
}

/// An error from a control request to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot parse its response: {0}")]
    Parse(#[from] serde_json::Error),
}

/// Queries whether a peer is a cluster member.
pub(super) async fn hello(address: &str, tls: Option<&PeerTls>) -> Result<ControlResponse, PeerError> {
    send_request(address, tls, &ControlRequest::Hello).await
}

/// Sends one control request to a peer, without retrying.
pub(super) async fn send_request(
    address: &str,
    tls: Option<&PeerTls>,
    request: &ControlRequest,
) -> Result<ControlResponse, PeerError> {
    let response = call_control(address, tls, encode(request), CONTROL_TIMEOUT).await?;
    Ok(serde_json::from_slice(&response)?)
}

/// Polls `peers`, and the last node that tried to connect to this node (`callers`), until one of them is a
/// cluster member. If `wanted` is set, members of any cluster but `wanted` are ignored.
///
/// The first poll is delayed by one interval, because no node is a member yet during a normal bootstrap. With
/// `callers_first`, a node that tries to connect is queried immediately.
pub(super) async fn find_member(
    mut callers: Callers,
    callers_first: bool,
    peers: Vec<(u32, String)>,
    wanted: Option<ClusterId>,
    tls: Option<PeerTls>,
) -> RunningCluster {
    let mut ticks = tokio::time::interval_at(Instant::now() + FIND_INTERVAL, FIND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut has_warned = false;

    loop {
        let is_due = tokio::select! {
            Ok(()) = callers.changed(), if callers_first => false,
            _ = ticks.tick() => true,
        };
        let caller = callers.borrow_and_update().clone();
        let due_peers = peers.iter().map(|(_, address)| address).filter(|_| is_due);

        for address in due_peers.chain(&caller) {
            match hello(address, tls.as_ref()).await {
                Ok(ControlResponse::Member { cluster, client_address })
                    if wanted.is_none_or(|wanted| wanted.0 == cluster) =>
                {
                    return RunningCluster { cluster: ClusterId(cluster), client_address };
                }
                Ok(ControlResponse::Member { cluster, .. }) if !std::mem::replace(&mut has_warned, true) => {
                    tracing::warn!(
                        address, cluster = %ClusterId(cluster), wanted = wanted.map(tracing::field::display),
                        "found a member of a different cluster than the one that removed this node. To join it, \
                         run `balsa-node set-aside` first. On Kubernetes, if you no longer need this volume's \
                         data, delete this Pod's PersistentVolumeClaim and the Pod"
                    );
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(address, error = error.to_string(), "cannot reach a peer"),
            }
        }
    }
}

/// Rejects bootstrap proposals while this node is joining a cluster. Returns only when the process is
/// stopping.
pub(super) async fn reject_bootstrap(calls: &mut mpsc::Receiver<ControlCall>) {
    while let Some((request, reply_to)) = calls.recv().await {
        let reply = match serde_json::from_slice::<ControlRequest>(&request) {
            Ok(ControlRequest::Hello) => ControlResponse::NoMember,
            _ => ControlResponse::Rejected {
                why: "this node is about to join a cluster, so it does not take part in bootstrap"
                    .to_string(),
            },
        };
        let _ = reply_to.send(encode(&reply));
    }
}

/// Parses a control request. If it is malformed, the error is the response to send.
pub(super) fn parse_request(bytes: &Bytes) -> Result<ControlRequest, ControlResponse> {
    serde_json::from_slice(bytes).map_err(|error| ControlResponse::Rejected {
        why: format!("cannot parse the control request: {error}"),
    })
}

pub(super) fn encode<M: serde::Serialize>(message: &M) -> Bytes {
    match serde_json::to_vec(message) {
        Ok(bytes) => bytes.into(),
        Err(error) => panic!("cannot serialize a control message: {error}"),
    }
}
