//! Point-in-time recovery: a copy of a state whose keys are as they were at an earlier revision.
//!
//! The keys keep their revisions and versions. Everything else stays as it is, including the store's
//! revision, so that no revision or fencing token is used twice. The copy has no history, and counts the use
//! of its quotas again.
//!
//! A key with a lease may stand for a lock, which must not return to an earlier holder. So a leased key that
//! was created after the revision stays, unless it has replaced a permanent one. A deleted one comes back
//! only after a clear or a deletion of many keys, and never if it belongs to an etcd lock.

use std::collections::{BTreeMap, HashSet};
use std::ops::Bound;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

use super::history::{HistoryError, Scan};
use super::view::View;
use crate::error::StoreError;
use crate::format::durable::{Durable, Sweep};
use crate::format::rows::{
    self, HistoryRow, INLINE_VALUE_BYTES_MAX, KeyRow, META_KEY, TABLE_FOLDER_USAGE, TABLE_HISTORY,
    TABLE_JOURNALS, TABLE_KEYS, TABLE_LEASE_KEYS, TABLE_PREFIX_USAGE, TABLE_PREFIXES, TABLE_STAMPS,
};
use crate::mvcc::layers::{Resolved, Values};
use crate::position::Position;
use crate::row_store::RowSnapshot;
use crate::snapshot::{SnapshotSink, StagedSnapshot};
use crate::tables::prefixes::PrefixState;

/// The number of omitted keys that a report names.
const NAMED_KEYS: usize = 10;

/// The result of rewinding the keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Rewound {
    /// The number of keys in the copy.
    pub keys: u64,
    /// The number of keys that were omitted because their lease has ended or their lock was released.
    pub omitted: u64,
    /// The first few of the omitted keys.
    pub first_omitted: Vec<Bytes>,
}

/// The keys that were copied so far.
#[derive(Default)]
struct CopiedKeys {
    report: Rewound,
    /// The rows that attach keys to leases, with the revisions of the keys.
    attachments: BTreeMap<Bytes, u64>,
    /// The revision and a hash of each key. A collision only keeps one history row too many.
    versions: HashSet<(u64, u64)>,
}

impl CopiedKeys {
    fn omit(&mut self, key: Bytes) {
        self.report.omitted += 1;
        if self.report.first_omitted.len() < NAMED_KEYS {
            self.report.first_omitted.push(key);
        }
    }
}

/// Returns whether a key is a place in the queue of an etcd lock or election, whose name ends with its lease
/// in hexadecimal.
fn is_etcd_lock(key: &[u8], lease: u64) -> bool {
    let id = lease.cast_signed();
    key.ends_with(format!("/{}{:x}", if id < 0 { "-" } else { "" }, id.unsigned_abs()).as_bytes())
}

impl View {
    /// Writes this state to `sink`, with the keys of `revision`.
    ///
    /// # Panics
    /// If the state is not fully flushed.
    pub fn rewind(
        &self,
        revision: u64,
        mut sink: SnapshotSink,
    ) -> Result<(StagedSnapshot, Rewound), HistoryError> {
        self.check_keys((Bound::Unbounded, Bound::Unbounded))?;
        assert_eq!(self.stats().durable_index, self.applied_index(), "the state is not flushed");

        // The sink needs its rows in ascending order, so the tables are written in the order of their
        // letters.
        let CopiedKeys { report, attachments, versions } = self.copy_keys(revision, &mut sink)?;
        self.copy_versions(&versions, self.read_point(revision)?.clear, &mut sink)?;
        self.copy_tables(TABLE_HISTORY + 1, TABLE_LEASE_KEYS, &mut sink)?;

        // Attach only the copied keys to their leases.
        for (key, revision) in attachments {
            sink.add_row(key, Bytes::copy_from_slice(&revision.to_be_bytes()))?;
        }
        self.copy_tables(TABLE_LEASE_KEYS + 1, META_KEY[0], &mut sink)?;

        // The copy has no history, so all of its revisions count as compacted and swept.
        let position =
            Position { compacted: self.revision(), last_clear: 0, timeline: None, ..self.position() };
        let sweep = Sweep { swept: self.revision(), ..Sweep::default() };
        let meta = Durable { position, live_keys: report.keys, sweep, ..Durable::default() }.to_row();
        sink.add_row(Bytes::from_static(META_KEY), meta.encode_to_vec().into())?;
        self.copy_tables(META_KEY[0] + 1, TABLE_JOURNALS, &mut sink)?;

        // The prefix rules lose their journals, and count the keys of their quotas again.
        for (prefix, state) in self.prefix_rules().all() {
            let state = PrefixState {
                uncounted: state.rule.has_quota().then(Bytes::new),
                ..state.without_history(&position)
            };
            sink.add_row(rows::row_key(TABLE_PREFIXES, prefix), state.encode_to_vec().into())?;
        }

        // Copy the remaining tables, except for the stamps and the use of the quotas.
        self.copy_tables(TABLE_PREFIXES + 1, TABLE_STAMPS, &mut sink)?;
        self.copy_tables(TABLE_STAMPS + 1, TABLE_PREFIX_USAGE, &mut sink)?;
        self.copy_tables(TABLE_FOLDER_USAGE + 1, u8::MAX, &mut sink)?;

        Ok((sink.stage_at(position.applied_index)?, report))
    }

    /// Writes the table of keys, by merging the keys at `revision` with the current keys that have a lease.
    fn copy_keys(&self, revision: u64, sink: &mut SnapshotSink) -> Result<CopiedKeys, HistoryError> {
        let all = Scan::new(Bound::Unbounded, Bound::Unbounded);
        let mut leased = self
            .scan_at(self.revision(), all)?
            .filter(|item| item.as_ref().map_or(true, |(_, now)| now.lease != 0))
            .peekable();
        let mut keys = CopiedKeys::default();

        for item in self.scan_at(revision, all)? {
            let (key, then) = item?;

            // Copy the leased keys before this one, which did not exist at `revision`. `now` is this key's
            // current version, if it has a lease.
            let mut now = None;
            while let Some(item) = leased.next_if(|item| item.as_ref().map_or(true, |(next, _)| *next <= key))
            {
                match item? {
                    (same, change) if same == key => now = Some(change),
                    (earlier, change) => self.copy_key(earlier, change, &mut keys, sink)?,
                }
            }

            match now {
                _ if then.lease == 0 => self.copy_key(key, then, &mut keys, sink)?,
                // The key may stand for a lock that has a new holder, or that has been released.
                Some(now) if (now.create_revision, now.lease) != (then.create_revision, then.lease) => {
                    self.copy_key(key, now, &mut keys, sink)?;
                }
                None if is_etcd_lock(&key, then.lease) || self.was_released(&key, &then)? => keys.omit(key),
                _ => self.copy_key(key, then, &mut keys, sink)?,
            }
        }

        for item in leased {
            let (key, change) = item?;
            self.copy_key(key, change, &mut keys, sink)?;
        }
        Ok(keys)
    }

    /// Returns whether a key was deleted on its own after the version `then`, or was created again.
    fn was_released(&self, key: &[u8], then: &Resolved) -> Result<bool, StoreError> {
        let newest = self.state.layers.at(key, self.revision(), Values::LeftOut)?;
        Ok(newest.is_some_and(|row| {
            if row.deleted { !row.shared } else { row.create_revision != then.create_revision }
        }))
    }

    /// Copies one version of a key into the table of keys, unless its lease has ended.
    fn copy_key(
        &self,
        key: Bytes,
        change: Resolved,
        keys: &mut CopiedKeys,
        sink: &mut SnapshotSink,
    ) -> Result<(), StoreError> {
        let Resolved { lease, revision, .. } = change;
        if lease != 0 {
            if self.lease(lease).is_none() {
                keys.omit(key);
                return Ok(());
            }
            keys.attachments.insert(rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(lease, &key)), revision);
        }

        keys.report.keys += 1;
        keys.versions.insert((revision, xxh3_64(&key)));

        let row = if change.value.len() <= INLINE_VALUE_BYTES_MAX {
            KeyRow { value: Some(change.value.clone()), value_bytes: None, ..change.into_row() }
        } else {
            change.into_row()
        };
        sink.add_row(rows::row_key(TABLE_KEYS, &key), row.encode_to_vec().into())
    }

    /// Copies the history rows of `versions`, which are all newer than the revision `after`.
    fn copy_versions(
        &self,
        versions: &HashSet<(u64, u64)>,
        after: u64,
        sink: &mut SnapshotSink,
    ) -> Result<(), StoreError> {
        let start = rows::number_key(TABLE_HISTORY, after);
        for row in
            self.state.layers.row_store.scan(Bound::Excluded(&start), Bound::Excluded(&[TABLE_HISTORY + 1]))
        {
            let (row_key, row) = row?;
            let at = rows::parse_history_key(&row_key)?;
            let change: HistoryRow = rows::decode(&row_key, row.clone())?;
            if versions.contains(&(at.revision, xxh3_64(&change.key))) {
                sink.add_row(row_key, row)?;
            }
        }
        Ok(())
    }

    /// Copies the tables from `first` up to but excluding `end`.
    fn copy_tables(&self, first: u8, end: u8, sink: &mut SnapshotSink) -> Result<(), StoreError> {
        for row in self.state.layers.row_store.scan(Bound::Included(&[first]), Bound::Excluded(&[end])) {
            let (key, row) = row?;
            sink.add_row(key, row)?;
        }
        Ok(())
    }
}
