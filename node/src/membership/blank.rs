//! State and operations shared by bootstrapping and joining, for a node that has no log yet.

use super::WaitReason;
use super::bootstrap::{self, InitialState};
use super::control::{Callers, RunningCluster, find_member};
use super::member::{MemberError, MembershipSettings};
use crate::data_dir::addresses::Addresses;
use crate::data_dir::identity::{self, Identity, IdentityError};
use balsa_engine::stages::boot;
use balsa_log::{DiskDir, LogIdentity};
use balsa_raft::ready::SnapshotMeta;

/// A node that has no Raft log yet, and so must bootstrap or join a cluster.
pub(super) struct BlankNode<'a> {
    pub(super) dir: &'a DiskDir,
    pub(super) settings: &'a MembershipSettings,
    pub(super) callers: Callers,
    pub(super) waiting: &'a WaitReason,
    pub(super) identity: Option<Identity>,
    /// Member slots and peer addresses of possible cluster members, in addition to `initial_peers`.
    pub(super) more_peers: Vec<(u32, String)>,
}

impl BlankNode<'_> {
    /// Returns a future that resolves once a peer reports that it is a member of a running cluster.
    pub(super) fn find_running_cluster(&self) -> impl Future<Output = RunningCluster> + use<> {
        // A removed node may only rejoin its old cluster. A cluster ID that comes from a bootstrap proposal
        // does not restrict which cluster the node may join, because the proposed cluster may never have
        // started.
        let removed_from =
            self.identity.as_ref().filter(|own| own.initial_members.is_empty()).and_then(|own| own.cluster);
        let tls = self.settings.tls.clone();
        find_member(self.callers.clone(), true, self.peers_except(self.settings.slot), removed_from, tls)
    }

    /// Returns the member slots and peer addresses of the initial members and of `more_peers`, excluding
    /// `slot`.
    pub(super) fn peers_except(&self, slot: Option<u32>) -> Vec<(u32, String)> {
        let initial_members = &self.settings.initial_peers;
        let former = Addresses::former(self.dir);
        let configured = initial_members.iter().map(|(peer, address)| (*peer, address.clone()));
        // The settings take precedence for a slot, and an address from before a relocation may lead to the
        // original.
        let others = self
            .more_peers
            .iter()
            .filter(|(peer, address)| !initial_members.contains_key(peer) && !former.contains(address));
        configured.chain(others.cloned()).filter(|(peer, _)| Some(*peer) != slot).collect()
    }

    /// Saves `identity` durably and makes it the node's current identity.
    pub(super) fn record(&mut self, identity: Identity) -> Result<(), IdentityError> {
        identity::save(self.dir, &identity)?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Discards the identity from a bootstrap proposal that this node never started. This is safe because the
    /// node has no log, so it has never voted under that identity.
    pub(super) fn forget_proposal(&mut self) -> Result<(), IdentityError> {
        if self.identity.take_if(|identity| !identity.initial_members.is_empty()).is_some() {
            identity::discard(self.dir)?;
        }
        Ok(())
    }

    /// Creates the Raft log, after which the node may vote as `identity`. If `first` is given, the log starts
    /// with the cluster's initial entries; otherwise it is empty.
    pub(super) fn begin(&self, identity: &Identity, first: Option<&InitialState>) -> Result<(), MemberError> {
        let cluster = identity.cluster.map_or(0, |cluster| cluster.0);
        let log_identity = LogIdentity { cluster, node: identity.node.0 };
        let entries = first
            .map(|first| bootstrap::first_entries(first, self.settings.tls.is_some()))
            .unwrap_or_default();
        boot::create(self.dir, self.settings.log.clone(), log_identity, entries)?;
        identity::save(self.dir, &Identity { begun: true, ..identity.clone() })?;
        Ok(())
    }

    /// Creates the Raft log after the restored state at `start`, after which the node may vote as `identity`.
    pub(super) fn begin_after(&self, identity: &Identity, start: &SnapshotMeta) -> Result<(), MemberError> {
        let log_identity =
            LogIdentity { cluster: identity.cluster.map_or(0, |cluster| cluster.0), node: identity.node.0 };
        boot::create_after(self.dir, self.settings.log.clone(), log_identity, start)?;
        Ok(identity::save(self.dir, &Identity { begun: true, ..identity.clone() })?)
    }
}
