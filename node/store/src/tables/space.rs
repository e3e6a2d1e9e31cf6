//! Estimates of the space that each principal takes in the tables. Like the leases, they are shared with
//! readers.

use super::leases::Leases;
use super::replies::{REPLY_ROW_BYTES, Replies};
use super::sessions::Sessions;
use super::shares::Amounts;

/// A table whose rows count against no prefix's quota.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Table {
    /// The leases, without their keys.
    Leases,
    /// The requests for locks, whether held or waiting.
    Locks,
    /// The replies that are recorded under idempotency keys, without large values.
    IdempotencyKeys,
    /// The replies that are recorded in sessions, without large values.
    SessionReplies,
}

/// Each principal's number of rows in each [`Table`].
pub struct TableSpace {
    leases: Amounts,
    locks: Amounts,
    /// The lengths of the names, keys and values in lock requests.
    lock_bytes: Amounts,
    idempotency_keys: Amounts,
    session_replies: Amounts,
}

impl TableSpace {
    pub(crate) fn new(leases: &Leases, replies: &Replies, sessions: &Sessions) -> TableSpace {
        TableSpace {
            leases: leases.leases.by_owner.clone(),
            locks: leases.requests.by_owner.clone(),
            lock_bytes: leases.request_bytes.by_owner.clone(),
            idempotency_keys: replies.tally.count.by_owner.clone(),
            session_replies: sessions.replies.count.by_owner.clone(),
        }
    }

    /// Estimates the space of an owner's rows, assuming long idempotency keys and names of lock holders. The
    /// results of commands depend on these sizes, so changing one needs a new feature level.
    pub fn bytes_of(&self, table: Table, owner: &str) -> usize {
        let rows = self.rows(table).of(owner);
        match table {
            Table::Leases => 64 * rows,
            Table::Locks => 256 * rows + self.lock_bytes.of(owner),
            Table::IdempotencyKeys | Table::SessionReplies => REPLY_ROW_BYTES * rows,
        }
    }

    /// Returns the owners of a table's rows.
    pub fn owners(&self, table: Table) -> Vec<String> {
        self.rows(table).owners()
    }

    fn rows(&self, table: Table) -> &Amounts {
        match table {
            Table::Leases => &self.leases,
            Table::Locks => &self.locks,
            Table::IdempotencyKeys => &self.idempotency_keys,
            Table::SessionReplies => &self.session_replies,
        }
    }
}
