//! A blank disk: what founding a cluster and joining one both do with it.

use super::Waiting;
use super::ask_peers::{Callers, Living, find_member};
use super::founding::{self, First};
use super::member::{MemberError, MembershipSettings};
use crate::data_dir::identity::{self, Identity, IdentityError};
use balsa_engine::boot;
use balsa_log::{Folder, LogIdentity};

/// A disk without a log: its settings, what it has recorded, and whom it may ask.
pub(super) struct Blank<'a> {
    pub(super) folder: &'a Folder,
    pub(super) settings: &'a MembershipSettings,
    pub(super) callers: Callers,
    pub(super) waiting: &'a Waiting,
    pub(super) identity: Option<Identity>,
    /// Where members may be, besides the founders' slots.
    pub(super) more_peers: Vec<(u32, String)>,
}

impl Blank<'_> {
    /// Resolves to a living cluster once one is found.
    pub(super) fn find_living(&self) -> impl Future<Output = Living> + use<> {
        // A cluster that was only proposed does not exist yet.
        let removed_from =
            self.identity.as_ref().filter(|own| own.founders.is_empty()).and_then(|own| own.cluster);
        let tls = self.settings.tls.clone();
        find_member(self.callers.clone(), true, self.peers_but(self.settings.slot), removed_from, tls)
    }

    /// The peer addresses of the founders, and of others if they are known, except that of `slot`.
    pub(super) fn peers_but(&self, slot: Option<u32>) -> Vec<(u32, String)> {
        let founders = &self.settings.initial_peers;
        let others = self.more_peers.iter().filter(|(peer, _)| !founders.contains_key(peer));
        let peers = founders.iter().map(|(peer, address)| (*peer, address.clone())).chain(others.cloned());
        peers.filter(|(peer, _)| Some(*peer) != slot).collect()
    }

    /// Records the identity that this disk is to have; durable when this returns.
    pub(super) fn record(&mut self, identity: Identity) -> Result<(), IdentityError> {
        identity::save(self.folder, &identity)?;
        self.identity = Some(identity);
        Ok(())
    }

    /// Gives up what this disk agreed to in a founding that it never began: nothing was ever said or voted under that
    /// identity.
    pub(super) fn forget_proposal(&mut self) -> Result<(), IdentityError> {
        if self.identity.take_if(|identity| !identity.founders.is_empty()).is_some() {
            identity::discard(self.folder)?;
        }
        Ok(())
    }

    /// Creates the log: from now on this disk may vote as `identity`. The log begins with `first`, if this founder
    /// knows it.
    pub(super) fn begin(&self, identity: &Identity, first: Option<&First>) -> Result<(), MemberError> {
        let cluster = identity.cluster.map_or(0, |cluster| cluster.0);
        let names = LogIdentity { cluster, node: identity.node.0 };
        let entries = first
            .map(|first| founding::first_entries(first, self.settings.tls.is_some()))
            .unwrap_or_default();
        boot::create(self.folder, self.settings.log.clone(), names, entries)?;
        identity::save(self.folder, &Identity { begun: true, ..identity.clone() })?;
        Ok(())
    }
}
