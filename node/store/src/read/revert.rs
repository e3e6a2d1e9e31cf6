//! Planning the revert of one revision, in batches that each fit into a transaction.
//!
//! A batch is computed from the current state alone, so a revert can be interrupted and repeated.

use std::ops::{Bound, RangeBounds};

use bytes::Bytes;

use super::history::{HistoryError, Scan};
use super::view::View;
use crate::command::{TXN_OPS_MAX, Txn, TxnCondition, TxnOp, TxnOpKind, TxnPut, TxnTest, Value};
use crate::error::StoreError;
use crate::format::rows::{self, ChangeAt, KeyRange, TABLE_HISTORY};
use crate::mvcc::layers::{self, Values};
use crate::mvcc::overlay::Ordered;
use crate::row_store::RowSnapshot;

/// The maximum size of the keys and values in a batch, unless it has only one key.
const BATCH_BYTES: usize = 512 << 10;

/// The treatment of a key that the reverted revision changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevertAction {
    /// The key gets its previous value back.
    Put,
    /// The key is deleted, because the revision created it.
    Delete,
    /// The key already has its previous state.
    AlreadyReverted,
    /// The key is left alone, because it was written again.
    ChangedSince,
    /// The key is left alone, because it had a lease or was created with one. It may stand for a lock or a live process.
    Leased,
}

/// One step of a revert.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct RevertBatch {
    /// The keys in ascending order.
    pub keys: Vec<(Bytes, RevertAction)>,
    /// The transaction that reverts the keys, unless one of them changes first.
    pub txn: Txn,
    /// The size of the keys and their previous values.
    bytes: usize,
    /// Whether the revision changed further keys.
    pub more: bool,
}

type Keys<'a> = Box<dyn Iterator<Item = Result<Bytes, StoreError>> + 'a>;

impl View {
    /// Plans the revert of the first keys in a range that `revision` changed. `along_with` lists earlier revisions that
    /// are reverted too. No revision may be 0.
    pub fn plan_revert(
        &self,
        revision: u64,
        along_with: &[u64],
        keys: KeyRange<'_>,
    ) -> Result<RevertBatch, HistoryError> {
        self.check_readable(revision - 1)?;
        let (mut batch, last_clear) = (RevertBatch::default(), self.position().last_clear);
        for key in self.keys_changed_by(revision, keys)? {
            let key = Bytes::copy_from_slice(&key?);
            let before = self.value_before_all(&key, revision, along_with)?;
            let bytes = 2 * key.len() + before.as_ref().map_or(0, |before| before.value.len());
            if batch.keys.len() == TXN_OPS_MAX || batch.bytes > 0 && batch.bytes + bytes > BATCH_BYTES {
                batch.more = true;
                break;
            }
            let newest = self.state.layers.at(&key, self.revision(), Values::Wanted)?;
            let is_changed = newest.as_ref().is_some_and(|row| {
                let was_cleared_since = row.revision == revision && !row.deleted && last_clear > revision;
                row.revision > revision || was_cleared_since
            });
            let now = newest.filter(|row| row.is_live(last_clear)).map(|row| row.into_value());
            let content = |value: &Value| (value.value.clone(), value.content_type.clone(), value.lease);
            let (action, write) = match before {
                _ if before.as_ref().map(content) == now.as_ref().map(content) => {
                    (RevertAction::AlreadyReverted, None)
                }
                _ if is_changed => (RevertAction::ChangedSince, None),
                None if now.as_ref().is_some_and(|now| now.lease != 0) => (RevertAction::Leased, None),
                None => (RevertAction::Delete, Some(TxnOpKind::Delete(key.clone()))),
                Some(Value { value, content_type, lease: 0, .. }) => (
                    RevertAction::Put,
                    Some(TxnOpKind::Put(TxnPut { key: key.clone(), value, content_type, lease: 0 })),
                ),
                Some(_) => (RevertAction::Leased, None),
            };
            if write.is_some() {
                let test = now.map_or(TxnTest::Exists(false), |now| TxnTest::Revision(now.revision));
                batch.txn.conditions.push(TxnCondition { subject: key.clone(), test: Some(test) });
                batch.txn.then.push(TxnOp { kind: write });
            }
            batch.bytes += bytes;
            batch.keys.push((key, action));
        }
        Ok(batch)
    }

    /// Returns a key's value before `revision`, and before the changes directly preceding it that are in `along_with`.
    fn value_before_all(
        &self,
        key: &[u8],
        mut revision: u64,
        along_with: &[u64],
    ) -> Result<Option<Value>, HistoryError> {
        loop {
            let clear = self.read_point(revision - 1)?.clear;
            let row = self.state.layers.at(key, revision - 1, Values::Wanted)?;
            revision = row.as_ref().map_or(clear, |row| row.revision.max(clear));
            if !along_with.contains(&revision) {
                return Ok(row.filter(|row| row.is_live(clear)).map(|row| row.into_value()));
            }
        }
    }

    /// Returns the keys in a range that `revision` changed, in ascending order.
    fn keys_changed_by<'a>(&'a self, revision: u64, keys: KeyRange<'a>) -> Result<Keys<'a>, HistoryError> {
        if self.read_point(revision)?.clear == revision {
            let scan = Scan { values: Values::LeftOut, ..Scan::new(keys.0, keys.1) };
            return Ok(Box::new(self.scan_at(revision - 1, scan)?.map(|item| Ok(item?.0))));
        }
        let (layers, is_in_range) =
            (&self.state.layers, move |key: &Bytes| RangeBounds::<[u8]>::contains(&keys, key));
        if revision > layers.flushed_through(self.revision()) {
            let later = layers.overlays().flat_map(move |overlay| overlay.changes_for(keys, revision - 1));
            let changed = later.map_while(move |change| match change {
                Ordered::Key { key, revision: at } if *at == revision => Some(key),
                _ => None,
            });
            return Ok(Box::new(changed.filter(move |key| is_in_range(key)).cloned().map(Ok)));
        }
        if let Some(only) = layers::history_row(&*layers.row_store, revision)? {
            return Ok(Box::new([only.key].into_iter().filter(is_in_range).map(Ok)));
        }
        let (prefix, end) =
            (rows::number_key(TABLE_HISTORY, revision), rows::number_key(TABLE_HISTORY, revision + 1));
        let start = match keys.0 {
            Bound::Unbounded => Bound::Included(prefix.clone()),
            start => start.map(|key| rows::history_key(ChangeAt { revision, shared: true }, key)),
        };
        let rows = layers.row_store.scan(start.as_ref().map(|key| &key[..]), Bound::Excluded(&end));
        let changed = rows.map(move |row| Ok(row?.0.slice(prefix.len()..)));
        Ok(Box::new(changed.take_while(move |key| key.as_ref().map_or(true, is_in_range))))
    }
}
