//! Turns a state into that of a new cluster of one: what recovering and restoring have in common.
//!
//! Wherever the state comes from, its numbers leap far above all that the old cluster can have used
//! ([`balsa_store::Succession`]), the log begins anew after that leap with a membership of one, and the folder gets an
//! identity that nobody ever had. Each step is looked up on the disk before it is done, so that the next run finishes an
//! interrupted one.

use super::RepairError;
use crate::config::Config;
use crate::data_dir::identity::{self, Identity, hex_id};
use crate::data_dir::mint_id;
use balsa_engine::boot::{self, BootError};
use balsa_engine::directory::{Directory, Member};
use balsa_engine::status::ClusterId;
use balsa_log::{Folder, Log, LogIdentity, durable_file};
use balsa_raft::membership::Membership;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{HardState, Index, NodeId, Term};
use balsa_store::{DiskRows, Store, StoreError, Succession};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The new cluster and its only node: chosen once, and recorded before anything is done.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Successor {
    #[serde(with = "hex_id")]
    pub(super) new_cluster: u64,
    #[serde(with = "hex_id")]
    pub(super) new_node: u64,
    pub(super) slot: u32,
    pub(super) peer_address: String,
    pub(super) client_address: String,
}

/// Where the new cluster's numbers begin, far above the old one's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Leap {
    pub(super) applied_index: u64,
    pub(super) revision: u64,
    pub(super) term: u64,
}

impl Leap {
    pub(super) fn new(to: Succession, term: Term) -> Leap {
        Leap { applied_index: to.applied_index, revision: to.revision, term: term.0 }
    }
}

impl Successor {
    /// A new cluster with IDs that nobody ever had.
    pub(super) fn mint(slot: u32, peer_address: String, client_address: String) -> Successor {
        Successor { new_cluster: mint_id(), new_node: mint_id(), slot, peer_address, client_address }
    }

    /// The IDs of the new cluster and its node.
    pub(super) fn names(&self) -> (ClusterId, NodeId) {
        (ClusterId(self.new_cluster), NodeId(self.new_node))
    }

    /// Whether the store has leapt.
    pub(super) fn has_leapt(&self, place: &Place<'_>, leap: Leap) -> Result<bool, RepairError> {
        Ok(place.open_store()?.applied_index() == leap.applied_index)
    }

    /// Makes the store leap; durable when this returns.
    pub(super) fn leap(&self, place: &Place<'_>, leap: Leap) -> Result<(), RepairError> {
        let to = Succession { applied_index: leap.applied_index, revision: leap.revision };
        Ok(place.open_store()?.succeed(to)?)
    }

    /// Creates the log, which begins after the leap.
    pub(super) fn make_log(&self, place: &Place<'_>, leap: Leap) -> Result<(), RepairError> {
        let mut directory = Directory::default();
        directory.put(Member {
            id: self.new_node,
            slot: self.slot,
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            promote: false,
        });
        let voters = [NodeId(self.new_node)].into();
        let membership = Membership { voters, context: directory.to_context(), ..Membership::default() };
        let term = Term(leap.term);
        let start = SnapshotMeta { index: Index(leap.applied_index), term, membership: Arc::new(membership) };
        let names = LogIdentity { cluster: self.new_cluster, node: self.new_node };
        let log = boot::log_folder(&place.folder);
        let hard_state = HardState { term, vote: None };
        Log::create(log, place.config.log(), names, balsa_engine::log_start(&start), hard_state, &[])?;
        Ok(())
    }

    /// Whether the folder has the new identity.
    pub(super) fn is_named(&self, place: &Place<'_>) -> Result<bool, RepairError> {
        Ok(identity::load(&place.folder)?.is_some_and(|own| own.node.0 == self.new_node))
    }

    /// Gives the folder the new identity.
    pub(super) fn name(&self, place: &Place<'_>) -> Result<(), RepairError> {
        let (cluster, node) = self.names();
        let own = Identity::without_founding(Some(cluster), node, Some(self.slot));
        Ok(identity::save(&place.folder, &own)?)
    }
}

/// A data directory under repair, and the name of the file that records the work: while that exists, no node starts.
pub(super) struct Place<'a> {
    pub(super) config: &'a Config,
    pub(super) folder: Folder,
    pub(super) file: &'static str,
}

impl Place<'_> {
    /// The recorded work, if it has not finished.
    pub(super) fn begun<T: DeserializeOwned>(&self) -> Result<Option<T>, RepairError> {
        let Some(bytes) = durable_file::read(&self.folder, self.file)? else { return Ok(None) };
        let damaged = |error| RepairError::Refused(format!("{} is damaged: {error}", self.file));
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Records the work; durable when this returns.
    pub(super) fn record<T: Serialize>(&self, begun: &T) -> Result<(), RepairError> {
        let bytes = serde_json::to_vec(begun).map_err(std::io::Error::other)?;
        Ok(durable_file::write(&self.folder, self.file, &bytes)?)
    }

    /// Removes the record: the work is finished.
    pub(super) fn forget(&self) -> Result<(), RepairError> {
        self.folder.disk.remove(&self.folder.path.join(self.file))?;
        Ok(self.folder.disk.sync_dir(&self.folder.path)?)
    }

    pub(super) fn has_log(&self) -> Result<bool, RepairError> {
        Ok(Log::exists(&boot::log_folder(&self.folder)).map_err(BootError::from)?)
    }

    pub(super) fn open_store(&self) -> Result<Store, RepairError> {
        let engine = DiskRows::open(&self.folder.path.join("state")).map_err(StoreError::from)?;
        Ok(Store::open(Arc::new(engine), self.config.store())?)
    }
}
