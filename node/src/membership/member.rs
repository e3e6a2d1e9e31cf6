//! The settings, result and error types for becoming a cluster member.

use super::WaitReason;
use super::bootstrap::RestoreIntent;
use crate::data_dir::identity::{Identity, IdentityError};
use crate::kubernetes::Api;
use balsa_backup::Ancestry;
use balsa_engine::stages::boot::{self, BootError};
use balsa_engine::status::ClusterId;
use balsa_log::LogConfig;
use balsa_raft::{Index, NodeId, Term};
use balsa_tls::PeerTls;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

/// The settings that control how a node bootstraps or joins a cluster.
#[derive(Clone, Debug)]
pub struct MembershipSettings {
    /// The node's member slot, or `None` if it joins by URL and takes the lowest free slot.
    pub slot: Option<u32>,
    /// The initial members' peer addresses by member slot. Empty if the node joins by URL.
    pub initial_peers: BTreeMap<u32, String>,
    /// The client URL of a member of the cluster to join.
    pub join: Option<String>,
    /// This node's advertised peer address.
    pub peer_address: String,
    /// This node's advertised client address.
    pub client_address: String,
    /// The configuration for creating the Raft log.
    pub log: LogConfig,
    /// Time to wait for connections from members of an existing cluster before bootstrapping a new one.
    pub bootstrap_wait: Duration,
    /// Whether a cluster that this node bootstraps starts with authentication enabled.
    pub closed: bool,
    /// Whether this node is a member only of a cluster with authentication.
    pub needs_authentication: bool,
    /// The Kubernetes API client, used for the bootstrap marker, or `None` outside Kubernetes.
    pub kubernetes: Option<Api>,
    /// The mutual TLS credentials for peer connections, or `None` without a cluster key.
    pub tls: Option<PeerTls>,
    /// The source of the data that a new cluster starts with, or `None` if a new cluster starts empty.
    pub restore: Option<Arc<dyn InitialRestore>>,
}

impl MembershipSettings {
    pub(super) fn restore_intent(&self) -> RestoreIntent {
        self.restore.as_ref().map(|restore| restore.intent()).unwrap_or_default()
    }
}

/// The source of the data that a new cluster starts with.
pub trait InitialRestore: Debug + Send + Sync {
    /// Describes what the node waits for, for its status.
    fn goal(&self) -> String;

    /// Returns what the other initial members must agree to. May list a directory.
    fn intent(&self) -> RestoreIntent;

    /// Creates the node's store from a backup, and blocks until that is durable. Returns `None` if the
    /// cluster is to start empty. The error is a sentence for the operator.
    fn restore(&self, waiting: &WaitReason) -> Result<Option<RestoredState>, String>;
}

/// The position of a store that was restored from a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RestoredState {
    /// The store's applied index.
    pub index: Index,
    /// The term in which the new cluster starts.
    pub term: Term,
    /// The new cluster's ancestry.
    pub ancestry: Ancestry,
}

/// This node as a cluster member. Its identity is stored and its log exists.
#[derive(Clone, Debug)]
pub struct Member {
    /// The cluster's ID.
    pub cluster: ClusterId,
    /// This node's ID.
    pub node: NodeId,
    /// This node's member slot.
    pub slot: u32,
    /// The IDs and addresses of the peers to connect to until the log provides the membership.
    pub peers: Vec<(NodeId, String)>,
    /// The member slots and peer addresses of initial members that may still need the `Begin` request. Empty
    /// except on the node that proposed the bootstrap.
    pub to_begin: Vec<(u32, String)>,
    /// The initial members' client addresses by member slot. Empty unless this process has just bootstrapped
    /// an empty cluster.
    pub clients: BTreeMap<u32, String>,
}

/// An error that prevents a node from becoming a cluster member.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// The identity file cannot be loaded or saved.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The log cannot be inspected or created.
    #[error(transparent)]
    Log(#[from] BootError),
    /// The settings are incomplete or conflict with the data directory.
    #[error("{0}")]
    Settings(String),
    /// The data directory has a log but no identity file.
    #[error(
        "the data directory holds a log but no identity.json, so the node does not know its identity. Put the file back, or \
         move the data directory away: the node then joins again under a new identity"
    )]
    IdentityMissing,
    /// The data directory has a member's identity, but the log with that member's votes is missing.
    #[error(
        "the data directory holds identity.json but no log: this node may have voted, but does not know how{}",
        boot::DATA_LOSS_ADVICE
    )]
    LogMissing,
    /// A repair command was interrupted. Contains the command's name.
    #[error("`{0}` of this data directory has not finished: run `balsa-node {0} --yes` again")]
    UnderRepair(&'static str),
    /// A repair command was interrupted on Kubernetes, where it must be finished with the kubectl plugin.
    /// Contains the command's name.
    #[error(
        "`{0}` of this data directory has not finished: finish it with `kubectl balsa {0} --yes`, not by hand. \
         If that reports another running cluster and you no longer need this volume's data, delete this Pod's \
         PersistentVolumeClaim and the Pod"
    )]
    UnderRepairOnKubernetes(&'static str),
    /// A restore has failed, and the node would start without data. Contains the path of the file that
    /// records that.
    #[error("a restore into this data directory has failed: run it again with a good backup. To bootstrap without it, delete {} \
         (on Kubernetes, the volume) and restart the node", .0.display())]
    RestoreExpected(std::path::PathBuf),
    /// The data directory is a copy of that of a running member.
    #[error(
        "this data directory is a copy: its member was found running at {original}. To make the copies a separate cluster, run \
         {recover}. If that member has stopped for good and is moving here, delete addresses.json from this data directory"
    )]
    Copy {
        /// The member's peer address.
        original: String,
        /// The commands that create a new cluster.
        recover: &'static str,
    },
    /// The node's new address cannot be recorded.
    #[error("cannot record this node's new address in the data directory: {0}")]
    Addresses(std::io::Error),
    /// A disk operation failed.
    #[error("the data directory cannot be read: {0}")]
    Io(#[from] std::io::Error),
    /// The process is stopping.
    #[error("stopped while waiting to become a member")]
    Stopped,
}

/// Builds the [`Member`] for a node whose log exists. Fails if the configured member slot differs from the
/// stored one.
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

    let others =
        || identity.initial_members.iter().filter(|initial_member| initial_member.node != identity.node.0);
    let peers = others()
        .map(|initial_member| (NodeId(initial_member.node), initial_member.peer_address.clone()))
        .collect();
    // The proposer keeps sending `Begin` after a restart, until all initial members have started.
    let to_begin = if identity.proposer && !identity.bootstrapped {
        others().map(|initial_member| (initial_member.slot, initial_member.peer_address.clone())).collect()
    } else {
        Vec::new()
    };
    Ok(Member { cluster, node: identity.node, slot, peers, to_begin, clients: BTreeMap::new() })
}
