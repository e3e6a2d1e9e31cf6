//! Stamps, which are the times and authors of revisions, and their encoding in blocks of two to four bytes
//! per revision.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use super::rows::{self, TABLE_STAMPS};
use crate::error::StoreError;
use crate::row_store::RowSnapshot;

/// The author of the revisions in which the cluster deletes the keys of ended leases.
pub const EXPIRY_AUTHOR: &str = "(expiry)";
/// The maximum number of revisions in a block.
pub(crate) const BLOCK_REVISIONS: usize = 1024;

/// The time and the author of a revision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stamp {
    /// The revision.
    pub revision: u64,
    /// The leader's wall clock, as Unix time in milliseconds.
    pub unix_ms: u64,
    /// The caller that made the change, or [`EXPIRY_AUTHOR`].
    pub author: Arc<str>,
}

/// The stamps of consecutive revisions.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct StampBlock {
    #[prost(uint64, tag = "1")]
    first_revision: u64,
    /// For each revision, its time minus that of the previous revision in the block.
    #[prost(sint64, repeated, tag = "2")]
    time_steps_ms: Vec<i64>,
    /// For each revision, the position of its author in `names`.
    #[prost(uint32, repeated, tag = "3")]
    authors: Vec<u32>,
    #[prost(string, repeated, tag = "4")]
    names: Vec<String>,
}

impl StampBlock {
    /// Encodes the stamps of one or more consecutive revisions.
    pub(crate) fn new(stamps: &[&Stamp]) -> StampBlock {
        let mut block = StampBlock { first_revision: stamps[0].revision, ..StampBlock::default() };
        let mut positions = BTreeMap::new();
        let mut previous_ms = 0;

        for stamp in stamps {
            block.time_steps_ms.push(stamp.unix_ms.wrapping_sub(previous_ms).cast_signed());
            previous_ms = stamp.unix_ms;

            let author = *positions.entry(&*stamp.author).or_insert_with(|| {
                block.names.push(stamp.author.to_string());
                block.names.len() as u32 - 1
            });
            block.authors.push(author);
        }
        block
    }

    pub(crate) fn into_stamps(self) -> Result<Vec<Stamp>, StoreError> {
        let names: Vec<Arc<str>> = self.names.into_iter().map(Arc::from).collect();
        let encoded = self.time_steps_ms.iter().zip(self.authors);

        let mut stamps = Vec::new();
        let mut unix_ms = 0_u64;
        for (revision, (step_ms, author)) in (self.first_revision..).zip(encoded) {
            let author =
                names.get(author as usize).ok_or_else(|| StoreError::corrupt("a stamp has no author"))?;
            unix_ms = unix_ms.wrapping_add_signed(*step_ms);
            stamps.push(Stamp { revision, unix_ms, author: Arc::clone(author) });
        }
        Ok(stamps)
    }
}

/// Reads the stamp of a flushed revision. `block` caches the last block that was read.
pub(crate) fn read(
    row_store: &dyn RowSnapshot,
    revision: u64,
    block: &mut Vec<Stamp>,
) -> Result<Option<Stamp>, StoreError> {
    let position = |block: &[Stamp]| block.binary_search_by_key(&revision, |stamp| stamp.revision).ok();
    if position(block).is_none() {
        // A block is stored under its last revision, so only the first one from here on can have the stamp.
        let start = rows::number_key(TABLE_STAMPS, revision);
        if let Some(row) =
            row_store.scan(Bound::Included(&start), Bound::Excluded(&[TABLE_STAMPS + 1])).next()
        {
            let (key, row) = row?;
            *block = rows::decode::<StampBlock>(&key, row)?.into_stamps()?;
        }
    }
    Ok(position(block).map(|at| block[at].clone()))
}
