//! The catalog of keyspaces of the fjall storage library, and the repair of names that released builds of
//! Balsa lose in it.
//!
//! The catalog is an LSM tree with the rows `n` ID → name and `c` ID option → value. After a restart, fjall
//! 3.1 reuses the ID of a deleted keyspace, and continues from a sequence number that ignores the catalog. So
//! the tombstone of the old name can outrank the new name, and the next start deletes the keyspace as
//! unreferenced. A released build triggers this by aborting a snapshot, restarting, and installing another
//! snapshot.
//!
//! fjall never discards old rows of the catalog, so the hidden name is still there.

use std::path::Path;

use lsm_tree::{AbstractTree, AnyTree, Guard, SeqNo, SequenceNumberCounter, Slice};

use super::pointer;

pub(super) type KeyspaceId = u64;

const NAME: u8 = b'n';
const OPTION: u8 = b'c';

/// fjall's catalog of keyspaces, opened directly while fjall is closed.
pub(super) struct Catalog(AnyTree);

impl Catalog {
    pub(super) fn open(path: &Path) -> lsm_tree::Result<Self> {
        pointer::verify(path)?;
        let seqno = SequenceNumberCounter::default();
        let tree = lsm_tree::Config::new(path, seqno.clone(), SequenceNumberCounter::default()).open()?;
        seqno.set(tree.get_highest_seqno().map_or(0, |highest| highest + 1));
        Ok(Self(tree))
    }

    /// Returns whether fjall finds a name for this keyspace.
    pub(super) fn is_named(&self, id: KeyspaceId) -> lsm_tree::Result<bool> {
        self.0.contains_key(key(NAME, id), SeqNo::MAX)
    }

    /// Returns every name that was given to this keyspace ID, including deleted and hidden ones, in no
    /// meaningful order.
    pub(super) fn names_ever(&self, id: KeyspaceId) -> lsm_tree::Result<Vec<String>> {
        let key = Slice::from(key(NAME, id));
        let mut names = Vec::new();
        for row in self.0.current_version().iter_tables().flat_map(|table| table.iter()) {
            let row = row?;
            if row.key.user_key == key && !row.is_tombstone() {
                names.push(String::from_utf8_lossy(&row.value).into_owned());
            }
        }
        Ok(names)
    }

    /// Gives a keyspace a name and the options of the keyspace `like`, atomically and durably.
    pub(super) fn restore(&self, id: KeyspaceId, name: &str, like: KeyspaceId) -> lsm_tree::Result<()> {
        let prefix = key(OPTION, like);
        let mut ingestion = self.0.ingestion()?;

        // Ingestion needs ascending keys, and the options sort before the name.
        for option in self.0.prefix(&prefix, SeqNo::MAX, None) {
            let (option_key, value) = option.into_inner()?;
            ingestion.write([&key(OPTION, id), &option_key[prefix.len()..]].concat(), value)?;
        }
        ingestion.write(key(NAME, id), name)?;
        ingestion.finish()
    }
}

fn key(kind: u8, id: KeyspaceId) -> Vec<u8> {
    [&[kind][..], &id.to_be_bytes()].concat()
}
