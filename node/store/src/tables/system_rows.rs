//! Rows of the small tables (replies, sessions, leases, locks, roles and tokens) that changed and are not yet flushed.
//!
//! Only the writer and the flush use them, so a plain map is enough. A row that is created and deleted within one overlay
//! never reaches the row store.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bytes::Bytes;
use prost::Message;

use crate::command::Reply;
use crate::error::StoreError;
use crate::format::rows::{self, INLINE_REPLY_BYTES_MAX, ReplyRow};
use crate::row_store::RowSnapshot;

/// What a changed row costs in addition to its key and value.
const ROW_BYTES: usize = 120;

/// Changed rows by the row store's key.
#[derive(Default)]
pub(crate) struct SmallTables {
    rows: HashMap<Bytes, SmallRow>,
    bytes: usize,
}

struct SmallRow {
    /// `None`: deleted.
    value: Option<Bytes>,
    /// No layer beneath has this key, so if it is deleted, the row can simply be removed.
    fresh: bool,
}

impl SmallTables {
    /// The row, if it changed here. `Some(None)` means that it was deleted.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.rows.get(key).map(|row| row.value.clone())
    }

    /// Sets a row. `absent_beneath`: the caller knows that the layers beneath do not have it.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes, absent_beneath: bool) {
        self.bytes += value.len();
        match self.rows.entry(key) {
            Entry::Occupied(mut entry) => {
                let row = entry.get_mut();
                self.bytes -= row.value.as_ref().map_or(0, Bytes::len);
                row.value = Some(value);
            }
            Entry::Vacant(entry) => {
                self.bytes += entry.key().len() + ROW_BYTES;
                entry.insert(SmallRow { value: Some(value), fresh: absent_beneath });
            }
        }
    }

    /// Deletes a row.
    pub(crate) fn delete(&mut self, key: Bytes) {
        match self.rows.entry(key) {
            Entry::Occupied(mut entry) => {
                self.bytes -= entry.get().value.as_ref().map_or(0, Bytes::len);
                if entry.get().fresh {
                    self.bytes -= entry.key().len() + ROW_BYTES;
                    entry.remove();
                } else {
                    entry.get_mut().value = None;
                }
            }
            Entry::Vacant(entry) => {
                self.bytes += entry.key().len() + ROW_BYTES;
                entry.insert(SmallRow { value: None, fresh: false });
            }
        }
    }

    /// The approximate memory used, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// All changed rows, unsorted.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Bytes, &Option<Bytes>)> {
        self.rows.iter().map(|(key, row)| (key, &row.value))
    }
}

/// Access to the small tables through their layers.
pub(crate) struct SmallTableLayers<'a> {
    pub(crate) active: &'a mut SmallTables,
    pub(crate) frozen: Option<&'a SmallTables>,
    pub(crate) row_store: &'a dyn RowSnapshot,
}

impl SmallTableLayers<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        if let Some(changed) = self.active.get(key).or_else(|| self.frozen.and_then(|frozen| frozen.get(key)))
        {
            return Ok(changed);
        }
        Ok(self.row_store.get(key)?)
    }

    /// Records a reply that is not yet in the table.
    pub(crate) fn record(&mut self, table: u8, key: &[u8], fingerprint: &Bytes, now_ms: u64, reply: &Reply) {
        let row_key = rows::row_key(table, key);
        let mut row =
            ReplyRow { fingerprint: fingerprint.clone(), recorded_ms: now_ms, reply: Some(reply.clone()) };
        if reply.encoded_len() > INLINE_REPLY_BYTES_MAX {
            row.reply = None;
            let body_key = rows::row_key(rows::body_table(table), key);
            self.active.put(body_key, Bytes::from(reply.encode_to_vec()), true);
        }
        self.active.put(row_key, Bytes::from(row.encode_to_vec()), true);
    }

    /// Reads an existing reply, and the fingerprint of its request.
    pub(crate) fn recorded(&self, table: u8, key: &[u8]) -> Result<(Bytes, Reply), StoreError> {
        let missing = || StoreError::corrupt(format!("the reply to {} is missing", key.escape_ascii()));
        let row_key = rows::row_key(table, key);
        let row: ReplyRow = rows::decode(&row_key, self.get(&row_key)?.ok_or_else(missing)?)?;
        let reply = match row.reply {
            Some(reply) => reply,
            None => {
                let body_key = rows::row_key(rows::body_table(table), key);
                rows::decode(&body_key, self.get(&body_key)?.ok_or_else(missing)?)?
            }
        };
        Ok((row.fingerprint, reply))
    }

    /// Removes an existing reply.
    pub(crate) fn forget(&mut self, table: u8, key: &[u8]) -> Result<(), StoreError> {
        let row_key = rows::row_key(table, key);
        let row = self.get(&row_key)?;
        let has_body = match row {
            Some(row) => rows::decode::<ReplyRow>(&row_key, row)?.reply.is_none(),
            None => {
                return Err(StoreError::corrupt(format!("the reply to {} is missing", key.escape_ascii())));
            }
        };
        self.active.delete(row_key);
        if has_body {
            self.active.delete(rows::row_key(rows::body_table(table), key));
        }
        Ok(())
    }

    /// Sets a row of a small table.
    pub(crate) fn put(&mut self, key: Bytes, row: Vec<u8>, absent_beneath: bool) {
        self.active.put(key, Bytes::from(row), absent_beneath);
    }

    /// Deletes a row of a small table.
    pub(crate) fn delete(&mut self, key: Bytes) {
        self.active.delete(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_made_and_dropped_leaves_nothing() {
        let mut small = SmallTables::default();
        small.put(Bytes::from("new"), Bytes::from("1"), true);
        small.put(Bytes::from("new"), Bytes::from("22"), false);
        assert_eq!(small.get(b"new"), Some(Some(Bytes::from("22"))));
        small.delete(Bytes::from("new"));
        assert_eq!((small.get(b"new"), small.bytes()), (None, 0));

        small.put(Bytes::from("old"), Bytes::from("1"), false);
        small.delete(Bytes::from("old"));
        small.put(Bytes::from("old"), Bytes::from("2"), true);
        small.delete(Bytes::from("old"));
        assert_eq!(small.get(b"old"), Some(None), "a layer beneath may have it");

        let before = small.bytes();
        small.delete(Bytes::from("older"));
        assert_eq!(small.bytes() - before, "older".len() + ROW_BYTES);
        small.put(Bytes::from("older"), Bytes::from("2"), true);
        small.delete(Bytes::from("older"));
        assert_eq!(small.get(b"older"), Some(None), "a layer beneath has it");
    }
}
