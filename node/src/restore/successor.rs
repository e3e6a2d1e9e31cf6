//! The steps that `recover` and `restore` share to turn a store into a new single-node cluster.
//!
//! The store's revision and applied index jump above any that an earlier cluster can have used
//! ([`balsa_store::RevisionJump`]). A new log starts at that index with a single-node membership, and the
//! data directory gets a new identity. Each step has a check for its result on disk, so that an interrupted
//! run can be resumed.

use super::{RepairError, kept_history};
use crate::config::Config;
use crate::data_dir::identity::{self, Identity, hex_id};
use crate::data_dir::random_id;
use balsa_backup::Ancestry;
use balsa_engine::directory::{Directory, Member};
use balsa_engine::stages::boot::{self, BootError};
use balsa_engine::status::ClusterId;
use balsa_log::{DiskDir, Log, LogIdentity, durable_file};
use balsa_raft::membership::Membership;
use balsa_raft::ready::SnapshotMeta;
use balsa_raft::{Index, NodeId, Term};
use balsa_store::{DiskRows, RevisionJump, Store, StoreError};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The IDs and addresses of the new cluster's only node. They are recorded before the first step of a repair,
/// so that a resumed repair uses the same IDs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Successor {
    #[serde(with = "hex_id")]
    pub(super) new_cluster: u64,
    #[serde(with = "hex_id")]
    pub(super) new_node: u64,
    pub(super) slot: u32,
    pub(super) peer_address: String,
    pub(super) client_address: String,
    #[serde(flatten)]
    pub(super) ancestry: Ancestry,
}

/// The log index, revision and term that the new cluster starts at. The index and revision are above the old
/// cluster's.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct JumpRecord {
    pub(super) applied_index: u64,
    pub(super) revision: u64,
    pub(super) term: u64,
}

impl JumpRecord {
    pub(super) fn new(to: RevisionJump, term: Term) -> JumpRecord {
        JumpRecord { applied_index: to.applied_index, revision: to.revision, term: term.0 }
    }

    /// Durably advances the store to the new cluster's starting log index and revision.
    pub(super) fn apply(self, store: &mut Store) -> Result<(), RepairError> {
        kept_history::log_warning(store);
        Ok(store.jump_to(RevisionJump { applied_index: self.applied_index, revision: self.revision })?)
    }
}

impl Successor {
    /// Generates a random cluster ID and node ID for the new cluster.
    pub(super) fn mint(
        slot: u32,
        peer_address: String,
        client_address: String,
        ancestry: Ancestry,
    ) -> Successor {
        Successor {
            new_cluster: random_id(),
            new_node: random_id(),
            slot,
            peer_address,
            client_address,
            ancestry,
        }
    }

    /// Returns the new cluster ID and node ID.
    pub(super) fn names(&self) -> (ClusterId, NodeId) {
        (ClusterId(self.new_cluster), NodeId(self.new_node))
    }

    /// Returns whether the store has already advanced to the new cluster's starting log index (`jump`).
    pub(super) fn has_jumped(&self, repair: &RepairDir<'_>, jump: JumpRecord) -> Result<bool, RepairError> {
        Ok(repair.open_store()?.applied_index() == jump.applied_index)
    }

    /// Creates an empty log that starts at the new cluster's starting index (`jump`), with this node as the
    /// only voter.
    pub(super) fn make_log(&self, repair: &RepairDir<'_>, jump: JumpRecord) -> Result<(), RepairError> {
        let mut directory = Directory {
            ancestors: self.ancestry.ancestors.clone(),
            origins: self.ancestry.encode_origins().into(),
            ..Directory::default()
        };
        directory.put(Member {
            id: self.new_node,
            slot: self.slot,
            peer_address: self.peer_address.clone(),
            client_address: self.client_address.clone(),
            promote: false,
        });
        let voters = [NodeId(self.new_node)].into();
        let membership = Membership { voters, context: directory.to_context(), ..Membership::default() };

        let start = SnapshotMeta {
            index: Index(jump.applied_index),
            term: Term(jump.term),
            membership: Arc::new(membership),
        };
        let log_identity = LogIdentity { cluster: self.new_cluster, node: self.new_node };
        boot::create_after(&repair.dir, repair.config.log(), log_identity, &start)?;
        Ok(())
    }

    /// Returns whether the identity file already holds the new node ID.
    pub(super) fn is_named(&self, repair: &RepairDir<'_>) -> Result<bool, RepairError> {
        Ok(identity::load(&repair.dir)?.is_some_and(|own| own.node.0 == self.new_node))
    }

    /// Writes the new cluster ID and node ID to the identity file.
    pub(super) fn name(&self, repair: &RepairDir<'_>) -> Result<(), RepairError> {
        let (cluster, node) = self.names();
        let own = Identity::without_bootstrap(Some(cluster), node, Some(self.slot));
        Ok(identity::save(&repair.dir, &own)?)
    }
}

/// A data directory under repair, and the name of its progress file. No node starts while that file exists.
pub(super) struct RepairDir<'a> {
    pub(super) config: &'a Config,
    pub(super) dir: DiskDir,
    pub(super) file: &'static str,
}

impl RepairDir<'_> {
    /// Reads the repair's progress file. Returns `None` if no repair is in progress.
    pub(super) fn begun<T: DeserializeOwned>(&self) -> Result<Option<T>, RepairError> {
        let Some(bytes) = durable_file::read(&self.dir, self.file)? else { return Ok(None) };
        let damaged = |error| RepairError::Rejected(format!("{} is damaged: {error}", self.file));
        serde_json::from_slice(&bytes).map(Some).map_err(damaged)
    }

    /// Writes the repair's progress file atomically and durably.
    pub(super) fn record<T: Serialize>(&self, begun: &T) -> Result<(), RepairError> {
        let bytes = serde_json::to_vec(begun).map_err(std::io::Error::other)?;
        Ok(durable_file::write(&self.dir, self.file, &bytes)?)
    }

    /// Deletes the progress file, which completes the repair.
    pub(super) fn forget(&self) -> Result<(), RepairError> {
        self.dir.disk.remove(&self.dir.path.join(self.file))?;
        Ok(self.dir.disk.sync_dir(&self.dir.path)?)
    }

    pub(super) fn has_log(&self) -> Result<bool, RepairError> {
        Ok(Log::exists(&boot::log_folder(&self.dir)).map_err(BootError::from)?)
    }

    /// Fails if a file of the store is damaged, unless the scrub is off. The new cluster would have no intact
    /// copy.
    pub(super) fn verify_store(&self) -> Result<(), StoreError> {
        if self.config.row_store().scrub_interval.is_some() {
            DiskRows::open(&self.dir.path.join("state"))?.verify()?;
        }
        Ok(())
    }

    pub(super) fn open_store(&self) -> Result<Store, RepairError> {
        let rows = DiskRows::open(&self.dir.path.join("state")).map_err(StoreError::from)?;
        Ok(Store::open(Arc::new(rows), self.config.store())?)
    }
}
