//! What nodes ask one another at the peers' control call until all are members of one cluster.

use super::founding::{Question, Reply};
use balsa_engine::status::ClusterId;
use balsa_peer::{CallError, call_control};
use balsa_tls::PeerTls;
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, MissedTickBehavior};

/// A question at the control call, and where its answer goes.
pub type ControlCall = (Bytes, oneshot::Sender<Bytes>);

/// The peer address of a node that takes this one for a member before it is one; see [`balsa_peer::Inbound::callers`].
pub type Callers = watch::Receiver<Option<String>>;

/// How long a peer may take to answer.
pub(super) const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a node that looks for a member asks all peers.
pub(super) const FIND_INTERVAL: Duration = Duration::from_secs(1);

/// A living cluster, and the client address of one of its members.
pub(super) struct Living {
    pub(super) cluster: ClusterId,
    pub(super) client_address: String,
}

/// An error from a control request to a peer.
#[derive(Debug, thiserror::Error)]
pub(super) enum PeerError {
    #[error(transparent)]
    Call(#[from] CallError),
    #[error("cannot parse its answer: {0}")]
    Parse(#[from] serde_json::Error),
}

/// Asks a peer whether it is a member.
pub(super) async fn hello(address: &str, tls: Option<&PeerTls>) -> Result<Reply, PeerError> {
    ask(address, tls, &Question::Hello).await
}

/// Sends one control request to a peer, without retrying.
pub(super) async fn ask(
    address: &str,
    tls: Option<&PeerTls>,
    question: &Question,
) -> Result<Reply, PeerError> {
    let response = call_control(address, tls, encode(question), ASK_TIMEOUT).await?;
    Ok(serde_json::from_slice(&response)?)
}

/// Looks for a member of a cluster, for as long as it takes: asks `peers`, and then the node that takes this one for a
/// member, if any.
///
/// The peers are asked only after a while, because nobody is a member during a founding among blank disks. With
/// `callers_first`, a caller is asked at once. Members of clusters other than `wanted` are ignored.
pub(super) async fn find_member(
    mut callers: Callers,
    callers_first: bool,
    peers: Vec<(u32, String)>,
    wanted: Option<ClusterId>,
    tls: Option<PeerTls>,
) -> Living {
    let mut ticks = tokio::time::interval_at(Instant::now() + FIND_INTERVAL, FIND_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut told = false;
    loop {
        let is_due = tokio::select! {
            Ok(()) = callers.changed(), if callers_first => false,
            _ = ticks.tick() => true,
        };
        let caller = callers.borrow_and_update().clone();
        let peers = peers.iter().map(|(_, address)| address).filter(|_| is_due);
        for address in peers.chain(&caller) {
            match hello(address, tls.as_ref()).await {
                Ok(Reply::Member { cluster, client_address })
                    if wanted.is_none_or(|wanted| wanted.0 == cluster) =>
                {
                    return Living { cluster: ClusterId(cluster), client_address };
                }
                Ok(Reply::Member { cluster, .. }) if !std::mem::replace(&mut told, true) => {
                    tracing::warn!(
                        address, cluster = %ClusterId(cluster), wanted = wanted.map(tracing::field::display),
                        "found a member of another cluster than the one that removed this node. To join it, run `balsa-node \
                         set-aside` first, or on Kubernetes, once this folder holds nothing that you want, delete this Pod's \
                         PersistentVolumeClaim and the Pod"
                    );
                }
                Ok(_) => {}
                Err(error) => tracing::debug!(address, error = error.to_string(), "cannot reach a peer"),
            }
        }
    }
}

/// Answers founders while this disk joins a cluster. Returns only when the process stops.
pub(super) async fn refuse_founding(calls: &mut mpsc::Receiver<ControlCall>) {
    while let Some((question, reply_to)) = calls.recv().await {
        let reply = match serde_json::from_slice::<Question>(&question) {
            Ok(Question::Hello) => Reply::NoMember,
            _ => Reply::Refused {
                why: "this node is about to join a cluster, and does not found one".to_string(),
            },
        };
        let _ = reply_to.send(encode(&reply));
    }
}

/// Parses a question. The error is the reply to one that cannot be parsed.
pub(super) fn read_question(bytes: &Bytes) -> Result<Question, Reply> {
    serde_json::from_slice(bytes)
        .map_err(|error| Reply::Refused { why: format!("cannot parse the question: {error}") })
}

pub(super) fn encode<M: serde::Serialize>(message: &M) -> Bytes {
    match serde_json::to_vec(message) {
        Ok(bytes) => bytes.into(),
        Err(error) => panic!("a founding message cannot be written as JSON: {error}"),
    }
}
