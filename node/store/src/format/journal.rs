//! The *journal* of a kept prefix: the compacted changes whose garbage the sweep has spared.
//!
//! The history rows themselves stay where they are. The journal lets readers find them among the remains of
//! other keys, has their stamps, and tells a later sweep which rows to remove. Like the sweep, it is local to
//! a node.
//!
//! Invariant: a journal has every change of its prefix, and every clear, above the floor and up to the swept
//! revision.

use std::ops::{Bound, RangeInclusive};

use bytes::Bytes;

use super::rows::{self, ChangeAt, TABLE_JOURNALS};
use super::stamps::Stamp;
use crate::error::StoreError;
use crate::row_store::{RowIter, RowSnapshot};

/// The length of a row key before the changed key: the table, the journal's ID and the revision.
const HEAD_BYTES: usize = 17;

/// The kinds of change that make rows obsolete.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum EntryKind {
    Put = 0,
    Delete = 1,
    Clear = 2,
    /// The effect of a clear on one key. It has no history row of its own.
    ClearedKey = 3,
}

/// A change, and the change that it has replaced.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct JournalRow {
    #[prost(enumeration = "EntryKind", tag = "1")]
    pub(crate) kind: i32,
    #[prost(bool, tag = "2")]
    pub(crate) shared: bool,
    /// The revision of the replaced change, or 0 if there is none.
    #[prost(uint64, tag = "3")]
    pub(crate) previous: u64,
    #[prost(bool, tag = "4")]
    pub(crate) previous_shared: bool,
    /// The space that this entry is charged with.
    #[prost(uint64, tag = "5")]
    pub(crate) bytes: u64,
    #[prost(uint64, optional, tag = "6")]
    pub(crate) unix_ms: Option<u64>,
    #[prost(string, tag = "7")]
    pub(crate) author: String,
}

impl JournalRow {
    pub(crate) fn new(kind: EntryKind, replaced: ChangeAt) -> JournalRow {
        JournalRow {
            kind: kind as i32,
            previous: replaced.revision,
            previous_shared: replaced.shared,
            ..JournalRow::default()
        }
    }
}

/// A row of a journal, with the parts of its row key.
#[derive(Clone)]
pub(crate) struct JournalEntry {
    pub(crate) revision: u64,
    /// The changed key; empty for a clear.
    pub(crate) key: Bytes,
    pub(crate) row: JournalRow,
}

impl JournalEntry {
    pub(crate) fn at(&self) -> ChangeAt {
        ChangeAt { revision: self.revision, shared: self.row.shared }
    }

    pub(crate) fn replaced(&self) -> ChangeAt {
        ChangeAt { revision: self.row.previous, shared: self.row.previous_shared }
    }

    pub(crate) fn stamp(&self) -> Option<Stamp> {
        Some(Stamp {
            revision: self.revision,
            unix_ms: self.row.unix_ms?,
            author: self.row.author.as_str().into(),
        })
    }

    pub(crate) fn row_key(&self, id: u64) -> Bytes {
        row_key(id, self.revision, &self.key)
    }
}

fn row_key(id: u64, revision: u64, key: &[u8]) -> Bytes {
    [&[TABLE_JOURNALS], &id.to_be_bytes()[..], &revision.to_be_bytes(), key].concat().into()
}

/// Returns a journal's entries at some revisions, ordered by revision and key.
pub(crate) fn entries(
    row_store: &dyn RowSnapshot,
    id: u64,
    revisions: RangeInclusive<u64>,
) -> impl Iterator<Item = Result<JournalEntry, StoreError>> + use<> {
    let start = row_key(id, *revisions.start(), &[]);
    let end = row_key(id, revisions.end() + 1, &[]);
    let found: RowIter = if start < end {
        row_store.scan(Bound::Included(&start), Bound::Excluded(&end))
    } else {
        Box::new(std::iter::empty())
    };

    found.map(|row| {
        let (row_key, row) = row?;
        let revision = rows::read_number(&row_key[HEAD_BYTES - size_of::<u64>()..])?;
        Ok(JournalEntry { revision, key: row_key.slice(HEAD_BYTES..), row: rows::decode(&row_key, row)? })
    })
}
