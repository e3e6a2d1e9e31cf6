//! A member: the settings that lead to one, what its disk says of it, and why a disk cannot be one.

use crate::data_dir::identity::{Identity, IdentityError};
use crate::kubernetes::Api;
use balsa_engine::boot::{self, BootError};
use balsa_engine::status::ClusterId;
use balsa_log::LogConfig;
use balsa_raft::NodeId;
use balsa_tls::PeerTls;
use std::collections::BTreeMap;
use std::time::Duration;

/// A node's settings for its place among others.
#[derive(Clone, Debug)]
pub struct MembershipSettings {
    /// Its slot; `None` only if it joins by URL and takes a free one.
    pub slot: Option<u32>,
    /// The founders' peer addresses by slot; empty if it joins by URL.
    pub initial_peers: BTreeMap<u32, String>,
    /// A running cluster to join.
    pub join: Option<String>,
    /// Where peers reach this node.
    pub peer_address: String,
    /// Where clients reach this node.
    pub client_address: String,
    /// The log's settings.
    pub log: LogConfig,
    /// How long it listens for members of a living cluster before it founds another.
    pub founding_wait: Duration,
    /// Callers without a name may do nothing in a cluster that this node founds.
    pub closed: bool,
    /// The highest feature level that it accepts.
    pub feature_level: u32,
    /// The Kubernetes API, which remembers whether a cluster was founded here; `None` outside Kubernetes.
    pub kubernetes: Option<Api>,
    /// How it speaks with its peers; see [`balsa_peer::PeerConfig::tls`].
    pub tls: Option<PeerTls>,
}

/// A disk that is a member: its identity is recorded, and its log exists.
#[derive(Clone, Debug)]
pub struct Member {
    /// The cluster.
    pub cluster: ClusterId,
    /// This node.
    pub node: NodeId,
    /// Its slot.
    pub slot: u32,
    /// The peers that are known before the log says more.
    pub peers: Vec<(NodeId, String)>,
    /// Founders that may still wait to be told to begin.
    pub to_begin: Vec<(u32, String)>,
    /// The founders' client addresses by slot, as in the first membership; empty unless this disk has just founded the
    /// cluster.
    pub clients: BTreeMap<u32, String>,
}

/// Why a disk cannot become a member.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// Its identity.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// Its log.
    #[error(transparent)]
    Log(#[from] BootError),
    /// Its settings.
    #[error("{0}")]
    Settings(String),
    /// The disk holds a log but no identity.
    #[error(
        "the data directory holds a log but no identity.json, so the node does not know its identity. Put the file back, or \
         move the data directory away: the node then joins again under a new identity"
    )]
    IdentityMissing,
    /// The disk has an identity, but not what was promised under it.
    #[error(
        "the data directory holds identity.json but no log: this node may have voted, but does not know how{}",
        boot::GIVE_UP
    )]
    LogMissing,
    /// A repair was interrupted.
    #[error("`{0}` of this data directory has not finished: run `balsa-node {0} --yes` again")]
    UnderRepair(&'static str),
    /// The same, if the deploy tool is at hand and other members may live.
    #[error(
        "`{0}` of this data directory has not finished: finish it with `kubectl balsa {0} --yes`, not by hand. If that \
         says that another cluster lives, then once this folder holds nothing that you want, delete this Pod's \
         PersistentVolumeClaim and the Pod"
    )]
    UnderRepairOnKubernetes(&'static str),
    /// The disk failed.
    #[error("the data directory cannot be read: {0}")]
    Io(#[from] std::io::Error),
    /// The process is stopping.
    #[error("stopped while waiting to become a member")]
    Stopped,
}

/// The membership of a disk that has begun.
pub(super) fn member_of(identity: &Identity, settings: &MembershipSettings) -> Result<Member, MemberError> {
    let Some(cluster) = identity.cluster else { return Err(MemberError::IdentityMissing) };
    let slot = identity.slot.or(settings.slot).unwrap_or_default();
    if let Some(wanted) = settings.slot
        && wanted != slot
    {
        return Err(MemberError::Settings(format!(
            "setting slot is {wanted}, but this data directory belongs to slot {slot}: use --slot {slot}, or another data directory"
        )));
    }
    let others = || identity.founders.iter().filter(|founder| founder.node != identity.node.0);
    let peers = others().map(|founder| (NodeId(founder.node), founder.peer_address.clone())).collect();
    let to_begin = match identity.proposer && !identity.founded {
        true => others().map(|founder| (founder.slot, founder.peer_address.clone())).collect(),
        false => Vec::new(),
    };
    Ok(Member { cluster, node: identity.node, slot, peers, to_begin, clients: BTreeMap::new() })
}
