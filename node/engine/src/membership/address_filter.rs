//! The filter for the addresses in the membership, which keeps a copy of a cluster from dialling its
//! original.
//!
//! A copy inherits the original's log, and with it the original's addresses. So does a node that joins the
//! copy. The first membership that is certainly the copy's own is the one that records the node at its new
//! address. Until that has committed, such a node dials a recorded address only if a peer has introduced
//! itself with it.
//!
//! Afterwards, the *former addresses* remain blocked: those of the members that have not followed. Each one
//! expires when the membership no longer has it, so a member can move back later.

use crate::config::{EngineConfig, StartKind};
use crate::directory::Directory;
use std::collections::BTreeSet;

/// The limit on the confirmed addresses that are remembered.
const CONFIRMED_MAX: usize = 64;

/// The recorded addresses that this node may or may not dial.
#[derive(Debug)]
pub(crate) struct AddressFilter {
    /// Becomes [`StartKind::Ordinary`] once this node's address has committed.
    kind: StartKind,
    former: BTreeSet<String>,
    /// The addresses with which peers have introduced themselves until then.
    confirmed: BTreeSet<String>,
}

impl AddressFilter {
    pub(crate) fn new(config: &EngineConfig) -> AddressFilter {
        let former = config.former_addresses.clone();
        AddressFilter { kind: config.start_kind, former, confirmed: BTreeSet::new() }
    }

    /// Returns whether an address from the membership may be dialled.
    pub(crate) fn allows(&self, address: &str) -> bool {
        match self.kind {
            StartKind::Ordinary => !self.former.contains(address),
            StartKind::Joined | StartKind::Relocated => self.confirmed.contains(address),
        }
    }

    pub(crate) fn former(&self) -> &BTreeSet<String> {
        &self.former
    }

    /// Records that a peer of this node has `address`. Returns whether that has changed the filter.
    pub(crate) fn confirm(&mut self, address: &str) -> bool {
        let was_former = self.former.remove(address);
        let is_needed = self.kind != StartKind::Ordinary && self.confirmed.len() < CONFIRMED_MAX;
        let is_new = is_needed && self.confirmed.insert(address.to_owned());
        was_former || is_new
    }

    /// Follows a committed membership. Returns whether that has changed the filter.
    pub(crate) fn note_committed(&mut self, config: &EngineConfig, directory: &Directory) -> bool {
        // A membership without this node's current address may still be that of the original.
        if directory.get(config.id).is_none_or(|own| own.peer_address != config.peer_address) {
            return false;
        }

        let kind = std::mem::take(&mut self.kind);
        let confirmed = std::mem::take(&mut self.confirmed);
        let recorded = BTreeSet::from_iter(directory.members.iter().map(|member| &member.peer_address));

        // Another copy may have had a later snapshot, with members that this node did not know. Two nodes
        // that join by URL cannot tell each other's new addresses from those, and would both wait to be
        // dialled.
        if kind == StartKind::Relocated && !config.fixed_addresses.is_empty() {
            let is_known = |address: &String| {
                *address == config.peer_address
                    || confirmed.contains(address)
                    || config.fixed_addresses.values().any(|fixed| fixed == address)
            };
            self.former.extend(recorded.iter().copied().filter(|address| !is_known(address)).cloned());
        }

        // A former address expires once the membership no longer has it.
        let count = self.former.len();
        self.former.retain(|address| recorded.contains(address));
        kind != StartKind::Ordinary || self.former.len() < count
    }
}
