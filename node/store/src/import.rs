//! Import: builds a state from the history of another key-value store, keeping each key's revisions and
//! lease.
//!
//! The history arrives in revision order, and a row store is written in key order. A scratch row store
//! performs the external merge sort between the two, so memory use does not depend on the number of keys:
//!
//! 1. [`Sorter`] writes each change to the scratch table `d`, where it replaces the key's older changes.
//! 2. [`Sorter::finish`] scans the keys that are left, and indexes them by revision in `h` and by lease in
//!    `k`.
//! 3. [`Import::stage`] scans all three tables, and converts each scratch row to the real row with the same
//!    key.
//!
//! Large values never enter the scratch rows. Step 3 reads them from the source, in revision order.
//!
//! All history is compacted, but each key keeps the history row of its last change, as it does after a sweep.
//! A later change refers to that row for the previous value.

use std::collections::BTreeMap;
use std::ops::{Bound, Range};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use xxhash_rust::xxh3::xxh3_128;

use crate::command::User;
use crate::command::{Role, Value};
use crate::error::StoreError;
use crate::format::durable::{Durable, Sweep};
use crate::format::rows::{
    self, HistoryRow, INLINE_VALUE_BYTES_MAX, KeyRow, META_KEY, TABLE_HISTORY, TABLE_KEYS, TABLE_LEASE_KEYS,
    TABLE_LEASES, TABLE_ROLES, TABLE_USERS,
};
use crate::level::UNOWNED_LEASES_LEVEL;
use crate::position::Position;
use crate::row_store::{RowIter, RowSnapshot, RowStore};
use crate::snapshot::StagedSnapshot;
use crate::tables::lease_table::Lease;

/// The memory that unsorted rows may take before they are written to the scratch row store.
const BATCH_BYTES: usize = 32 << 20;
/// The memory overhead of a row in a batch.
const ROW_BYTES: usize = 160;
/// The maximum length of a key in the scratch rows. It is above every valid key length, and within the row
/// store's limit.
const KEY_BYTES_MAX: usize = 32 << 10;

/// The first step of an import, which sorts changes by key and keeps the last change of each.
pub struct Sorter {
    scratch: Arc<dyn RowStore>,
    batch: BTreeMap<Bytes, Option<Bytes>>,
    batch_bytes: usize,
    /// The TTL of each lease in milliseconds, by lease number.
    leases: BTreeMap<u64, u64>,
}

/// The sorted keys and the leases of an import.
pub struct Import {
    scratch: Arc<dyn RowSnapshot>,
    leases: BTreeMap<u64, u64>,
    totals: ImportTotals,
}

/// The numbers and extremes of the keys in an import, which the caller checks against its limits.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ImportTotals {
    /// The number of keys.
    pub keys: u64,
    /// The number of keys that are attached to a lease.
    pub leased_keys: u64,
    /// The number of keys whose lease does not exist. They are imported without a lease.
    pub keys_with_missing_lease: u64,
    /// The longest key, and its length.
    pub longest_key: LargestKey,
    /// The key with the largest value, and the size of that value.
    pub largest_value: LargestKey,
}

/// The key that has the maximum of some size.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LargestKey {
    /// The key. Only its first 32 KiB are exact.
    pub key: Bytes,
    /// The size, in bytes.
    pub bytes: u64,
}

/// A scratch row of table `d`.
#[derive(Clone, PartialEq, Message)]
struct SortedKey {
    #[prost(message, required, tag = "1")]
    row: KeyRow,
    #[prost(message, required, tag = "2")]
    location: Location,
    #[prost(uint64, tag = "3")]
    key_bytes: u64,
    #[prost(uint64, tag = "4")]
    value_bytes: u64,
}

/// The place of a key's last change in the source, which is also a scratch row of table `h`.
#[derive(Clone, Copy, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    start: u64,
    #[prost(uint64, tag = "2")]
    end: u64,
}

impl Sorter {
    /// Starts an import. `scratch` must be empty. `leases` has the TTL of each lease in milliseconds, by
    /// lease number.
    pub fn new(scratch: Arc<dyn RowStore>, leases: BTreeMap<u64, u64>) -> Sorter {
        Sorter { scratch, batch: BTreeMap::new(), batch_bytes: 0, leases }
    }

    /// Sets a key. [`Import::stage`] passes `location` back to the caller to read the key and value again.
    pub fn put(&mut self, key: &[u8], value: Value, location: Range<u64>) -> Result<(), StoreError> {
        let Value { value, content_type, revision, create_revision, version, lease } = value;
        let key_bytes = key.len() as u64;
        let value_bytes = value.len() as u64;
        let value = Some(value).filter(|value| value.len() <= INLINE_VALUE_BYTES_MAX);

        // Every revision counts as shared between several keys. That only adds the key to the row key of its
        // history row.
        let row = KeyRow {
            revision,
            create_revision,
            version,
            deleted: false,
            content_type,
            value_bytes: value.is_none().then_some(value_bytes),
            value,
            lease,
            shared: true,
        };

        let location = Location { start: location.start, end: location.end };
        self.write(scratch_key(key), Some(encode(&SortedKey { row, location, key_bytes, value_bytes })))
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.write(scratch_key(key), None)
    }

    /// Counts and indexes the keys that exist after all changes.
    pub fn finish(mut self) -> Result<Import, StoreError> {
        self.flush()?;

        let mut totals = ImportTotals::default();
        for scanned in scan(&*self.scratch.snapshot(), TABLE_KEYS) {
            let (row_key, sorted) = scanned?;
            let SortedKey { row, location, key_bytes, value_bytes } = rows::decode(&row_key, sorted)?;
            let key = row_key.slice(1..);

            self.write(rows::history_key(row.at(), &key), Some(encode(&location)))?;
            if self.leases.contains_key(&row.lease) {
                let attachment = rows::row_key(TABLE_LEASE_KEYS, &rows::lease_key(row.lease, &key));
                self.write(attachment, Some(Bytes::copy_from_slice(&row.revision.to_be_bytes())))?;
                totals.leased_keys += 1;
            } else if row.lease != 0 {
                totals.keys_with_missing_lease += 1;
            }

            totals.keys += 1;
            totals.longest_key.consider(&key, key_bytes);
            totals.largest_value.consider(&key, value_bytes);
        }

        self.flush()?;
        Ok(Import { scratch: self.scratch.snapshot(), leases: self.leases, totals })
    }

    fn write(&mut self, key: Bytes, row: Option<Bytes>) -> Result<(), StoreError> {
        self.batch_bytes += ROW_BYTES + key.len() + row.as_ref().map_or(0, Bytes::len);
        self.batch.insert(key, row);
        if self.batch_bytes >= BATCH_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), StoreError> {
        self.batch_bytes = 0;
        Ok(self.scratch.ingest(&mut std::mem::take(&mut self.batch).into_iter())?)
    }
}

impl Import {
    /// Returns the numbers and extremes of the keys.
    pub fn totals(&self) -> &ImportTotals {
        &self.totals
    }

    /// Writes the imported state to `target`, where it takes effect with `Store::install_snapshot`. `read`
    /// returns the key and value at a location that was passed to [`Sorter::put`].
    ///
    /// The state is at `position`, and all its history is compacted. Leases have their full TTL and no owner.
    /// Below feature level 7, the first caller that renews one becomes its owner.
    ///
    /// # Panics
    /// If a key is longer than 32 KiB.
    pub fn stage<E: From<StoreError>>(
        &self,
        target: &dyn RowStore,
        position: Position,
        access: &ImportedAccess,
        mut read: impl FnMut(Range<u64>) -> Result<(Bytes, Value), E>,
    ) -> Result<StagedSnapshot, E> {
        let longest = self.totals.longest_key.bytes;
        assert!(longest <= KEY_BYTES_MAX as u64, "a key of {longest} bytes cannot be imported");

        // Convert each scratch row to the real row with the same key. The system rows sort after all of
        // these.
        let tables = [TABLE_KEYS, TABLE_HISTORY, TABLE_LEASE_KEYS].map(|table| scan(&*self.scratch, table));
        let keyspace = tables.into_iter().flatten().map(|scanned| {
            let (key, scratch_row) = scanned.map_err(StoreError::from)?;
            let row = match key[0] {
                TABLE_KEYS => {
                    let SortedKey { row, .. } = rows::decode(&key, scratch_row)?;
                    encode(&KeyRow { lease: self.existing_lease(row.lease), ..row })
                }
                TABLE_HISTORY => {
                    let Location { start, end } = rows::decode(&key, scratch_row)?;
                    let (key, value) = read(start..end)?;
                    encode(&self.history_row(key, value))
                }
                _ => scratch_row,
            };
            Ok::<_, E>((key, row))
        });
        let all = keyspace.chain(self.system_rows(position).chain(access.rows()).map(Ok));

        // The row store takes only infallible rows, so end them at the first error and report that
        // afterwards.
        let mut failure = None;
        let mut replacement = target.begin_replace().map_err(StoreError::from)?;
        let added =
            replacement.add(&mut all.map_while(|row| row.map_err(|error| failure = Some(error)).ok()));
        added.map_err(StoreError::from)?;

        match failure {
            Some(error) => Err(error),
            None => Ok(StagedSnapshot::new(replacement, position.applied_index)),
        }
    }

    /// Returns `lease` if that lease exists, and otherwise 0.
    fn existing_lease(&self, lease: u64) -> u64 {
        if self.leases.contains_key(&lease) { lease } else { 0 }
    }

    fn history_row(&self, key: Bytes, value: Value) -> HistoryRow {
        let Value { value, content_type, create_revision, version, lease, .. } = value;
        let lease = self.existing_lease(lease);
        HistoryRow { key, create_revision, version, content_type, value, lease, ..HistoryRow::default() }
    }

    /// Returns the rows of the leases and the metadata, in order.
    fn system_rows(&self, position: Position) -> impl Iterator<Item = (Bytes, Bytes)> {
        let leases = self.leases.iter().map(move |(&number, &ttl_ms)| {
            let is_shared = position.level() >= UNOWNED_LEASES_LEVEL;
            let lease =
                Lease { ttl_ms, deadline_ms: position.time_ms + ttl_ms, is_shared, ..Lease::default() };
            (rows::number_key(TABLE_LEASES, number), encode(&lease))
        });

        let durable = Durable {
            position: Position { compacted: position.revision, ..position },
            live_keys: self.totals.keys,
            sweep: Sweep { swept: position.revision, ..Sweep::default() },
            ..Durable::default()
        };
        leases.chain([(Bytes::from_static(META_KEY), encode(&durable.to_row()))])
    }
}

/// The roles and users of an imported state. A built-in role that is missing keeps its initial rules.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ImportedAccess {
    /// The roles, by name.
    pub roles: BTreeMap<String, Role>,
    /// The users, by name.
    pub users: BTreeMap<String, User>,
}

impl ImportedAccess {
    fn rows(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let roles = self.roles.iter().map(|(name, role)| (TABLE_ROLES, name, encode(role)));
        let users = self.users.iter().map(|(name, user)| (TABLE_USERS, name, encode(user)));
        roles.chain(users).map(|(table, name, row)| (rows::row_key(table, name.as_bytes()), row))
    }
}

impl LargestKey {
    fn consider(&mut self, key: &Bytes, bytes: u64) {
        if bytes > self.bytes {
            *self = LargestKey { key: key.clone(), bytes };
        }
    }
}

/// Returns the row key of a key in the scratch table `d`. The end of an overlong key is replaced by a hash,
/// because such a key is an error only if no later change deletes it.
fn scratch_key(key: &[u8]) -> Bytes {
    if key.len() <= KEY_BYTES_MAX {
        return rows::row_key(TABLE_KEYS, key);
    }
    rows::row_key(TABLE_KEYS, &[&key[..KEY_BYTES_MAX], &xxh3_128(key).to_be_bytes()].concat())
}

fn scan(scratch: &dyn RowSnapshot, table: u8) -> RowIter {
    scratch.scan(Bound::Included(&[table]), Bound::Excluded(&[table + 1]))
}

fn encode(row: &impl Message) -> Bytes {
    row.encode_to_vec().into()
}
