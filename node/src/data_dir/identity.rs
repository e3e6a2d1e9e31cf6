//! The node's persistent identity: its cluster ID and node ID, stored in `identity.json` in the data
//! directory.
//!
//! The identity is made durable before the node sends any message that depends on it, and a member's data is
//! never reused under another node ID. If the file cannot be read, the node stops, because a node that
//! guessed its identity could vote twice in one term.

use balsa_engine::status::ClusterId;
use balsa_log::{DiskDir, durable_file};
use balsa_raft::NodeId;
use serde::{Deserialize, Serialize};
use std::io;

/// Name of the identity file. It exists once the node has started to bootstrap or join a cluster.
pub const FILE: &str = "identity.json";
const FORMAT: u32 = 1;

/// The contents of `identity.json`: the node's IDs and its progress in becoming a member.
#[derive(Clone, PartialEq, Debug)]
pub struct Identity {
    /// The cluster's ID, or `None` if the node is still trying to join a cluster.
    pub cluster: Option<ClusterId>,
    /// This node's ID.
    pub node: NodeId,
    /// The node's member slot (its numbered position in the cluster), or `None` if it is joining and lets the
    /// cluster assign one.
    pub slot: Option<u32>,
    /// The cluster's initial members if this node took part in bootstrap; empty if it joined later.
    pub initial_members: Vec<InitialMember>,
    /// Whether this node proposed the cluster's bootstrap to the other initial members.
    pub proposer: bool,
    /// Whether bootstrap is complete. The node that proposed the bootstrap sets this once all initial members
    /// have created their logs.
    pub bootstrapped: bool,
    /// Whether the node has created its log, and so may have voted or acknowledged entries. If that log is
    /// lost, this identity must never be used again.
    pub begun: bool,
    /// Whether the node is known to have been removed from its cluster. If so, this identity must never be
    /// used again.
    pub removed: bool,
    /// The member slots and peer addresses of the other members when this node joined or was removed, used to
    /// find the cluster again.
    pub members: Vec<(u32, String)>,
}

impl Identity {
    /// Creates the identity of a node that takes no part in bootstrap: a member of `cluster`, or a joining
    /// node if `cluster` is `None`.
    pub fn without_bootstrap(cluster: Option<ClusterId>, node: NodeId, slot: Option<u32>) -> Identity {
        Identity {
            cluster,
            node,
            slot,
            initial_members: Vec::new(),
            proposer: false,
            bootstrapped: true,
            begun: cluster.is_some(),
            removed: false,
            members: Vec::new(),
        }
    }

    /// Returns whether the node is waiting to join a cluster and is not tied to a particular one.
    pub fn is_joining(&self) -> bool {
        self.cluster.is_none() && !self.begun
    }
}

/// An initial member of a cluster, as listed in the bootstrap proposal.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct InitialMember {
    /// The member's slot, the number of its position in the cluster.
    pub slot: u32,
    /// The node ID that the proposer of the bootstrap generated for the member.
    #[serde(with = "hex_id")]
    pub node: u64,
    /// The member's peer address, as `host:port`.
    pub peer_address: String,
}

/// An error from loading or saving `identity.json`.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A disk operation failed.
    #[error("{FILE} cannot be read or written: {0}")]
    Io(#[from] io::Error),
    /// The identity file is corrupt or has an unknown format.
    #[error(
        "{FILE} is damaged ({0}), so the node does not know its identity. Restore the file, or move the data directory away so \
         that the node joins again under a new identity"
    )]
    Damaged(String),
}

/// The JSON form of an [`Identity`]. A cluster ID of 0 stands for none.
#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(with = "hex_id")]
    cluster: u64,
    #[serde(with = "hex_id")]
    node: u64,
    slot: Option<u32>,
    #[serde(rename = "founders")]
    initial_members: Vec<InitialMember>,
    proposer: bool,
    #[serde(rename = "founded")]
    bootstrapped: bool,
    #[serde(default)]
    begun: bool,
    #[serde(default)]
    removed: bool,
    #[serde(default)]
    members: Vec<(u32, String)>,
}

/// Loads the identity from a data directory. Returns `None` if the directory has no identity file.
pub fn load(dir: &DiskDir) -> Result<Option<Identity>, IdentityError> {
    let Some(bytes) = durable_file::read(dir, FILE)? else { return Ok(None) };

    // The file is one line of JSON, followed by a line with its checksum.
    let text = String::from_utf8(bytes).map_err(|_| IdentityError::Damaged("not text".into()))?;
    let (body, sum) =
        text.trim_end().rsplit_once('\n').ok_or(IdentityError::Damaged("no checksum line".into()))?;
    if sum != checksum(body) {
        return Err(IdentityError::Damaged("its checksum does not match".into()));
    }

    let stored: Stored =
        serde_json::from_str(body).map_err(|error| IdentityError::Damaged(error.to_string()))?;
    if stored.format != FORMAT || stored.node == 0 {
        return Err(IdentityError::Damaged(format!("format {} is not known to this build", stored.format)));
    }

    Ok(Some(Identity {
        cluster: (stored.cluster != 0).then_some(ClusterId(stored.cluster)),
        node: NodeId(stored.node),
        slot: stored.slot,
        initial_members: stored.initial_members,
        proposer: stored.proposer,
        bootstrapped: stored.bootstrapped,
        begun: stored.begun,
        removed: stored.removed,
        members: stored.members,
    }))
}

/// Saves the node's identity atomically. It is durable when this returns.
pub fn save(dir: &DiskDir, identity: &Identity) -> Result<(), IdentityError> {
    let stored = Stored {
        format: FORMAT,
        cluster: identity.cluster.map_or(0, |cluster| cluster.0),
        node: identity.node.0,
        slot: identity.slot,
        initial_members: identity.initial_members.clone(),
        proposer: identity.proposer,
        bootstrapped: identity.bootstrapped,
        begun: identity.begun,
        removed: identity.removed,
        members: identity.members.clone(),
    };

    let body = serde_json::to_string(&stored).map_err(io::Error::other)?;
    let text = format!("{body}\n{}\n", checksum(&body));
    Ok(durable_file::write(dir, FILE, text.as_bytes())?)
}

/// Deletes the identity file. This is safe only if the node has never voted or acknowledged entries under
/// that identity.
pub fn discard(dir: &DiskDir) -> Result<(), IdentityError> {
    dir.disk.remove(&dir.path.join(FILE))?;
    dir.disk.sync_dir(&dir.path)?;
    Ok(())
}

/// Generates a random, nonzero cluster or node ID from the operating system's random source.
pub(crate) fn random_id() -> u64 {
    loop {
        match getrandom::u64() {
            Ok(0) => {}
            Ok(id) => return id,
            Err(error) => panic!("the operating system provides no random bytes for an ID: {error}"),
        }
    }
}

fn checksum(body: &str) -> String {
    format!("crc32c {:08x}", crc32c::crc32c(body.as_bytes()))
}

/// Serde adapter that writes an ID as 16 hexadecimal digits, the same way that logs show it.
pub(crate) mod hex_id {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub(crate) fn serialize<S: Serializer>(id: &u64, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&format!("{id:016x}"))
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
        let text = String::deserialize(deserializer)?;
        u64::from_str_radix(&text, 16)
            .map_err(|_| D::Error::custom(format!("'{text}' is not a hexadecimal id")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_log::SimDisk;
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng, SeedableRng};
    use std::sync::Arc;

    fn sample() -> Identity {
        Identity {
            cluster: Some(ClusterId(0xabc)),
            node: NodeId(7),
            slot: Some(2),
            initial_members: vec![InitialMember { slot: 0, node: 9, peer_address: "a:1".into() }],
            proposer: false,
            bootstrapped: true,
            begun: true,
            removed: false,
            members: vec![(1, "b:1".into())],
        }
    }

    fn folder() -> (Arc<SimDisk>, DiskDir) {
        let disk = Arc::new(SimDisk::default());
        (disk.clone(), DiskDir { disk, path: "/data".into() })
    }

    #[test]
    fn survives_a_power_loss_once_saved() {
        let (disk, folder) = folder();
        assert_eq!(load(&folder).unwrap(), None);
        save(&folder, &sample()).unwrap();
        let mut random = SplitMix64::seed_from_u64(0);
        disk.power_loss(&mut || random.next_u64());
        assert_eq!(load(&folder).unwrap(), Some(sample()));
    }

    #[test]
    fn corruption_of_any_byte_is_detected() {
        let (_, folder) = folder();
        save(&folder, &sample()).unwrap();
        let path = folder.path.join(FILE);
        let len = folder.disk.open(&path).unwrap().len_bytes().unwrap();
        for offset in 0..len - 1 {
            let file = folder.disk.open(&path).unwrap();
            let mut byte = [0];
            file.read_exact_at(&mut byte, offset).unwrap();
            file.write_all_at(&[byte[0] ^ 0x10], offset).unwrap();
            assert!(load(&folder).is_err(), "byte {offset} flipped was not noticed");
            file.write_all_at(&byte, offset).unwrap();
        }
        assert!(load(&folder).is_ok());
    }
}
