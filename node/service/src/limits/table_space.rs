//! The limit on the space that one principal's leases, locks and recorded replies take in a store with prefix
//! rules.
//!
//! No quota counts these rows, and a principal's share of a table can be larger than a small store. The
//! store's capacity is not replicated, so the node that receives a write adds the limit to its command. The
//! store enforces it, because only the store can recognize a retry.

use crate::context::RequestContext;
use crate::state::Service;
use balsa_store::command::{Operation, RequestId};
use balsa_store::{CrowdedTable, Rights, Table, View};

/// A principal's rows in one table may take the store's capacity divided by this number.
const CAPACITY_DIVISOR: u64 = 8;
/// The limit in the smallest stores, in bytes.
const LIMIT_BYTES_MIN: u64 = 1 << 20;

impl RequestContext {
    /// Returns the limit for a write that may add a row to a table.
    pub(crate) fn table_bytes_max(&self, operation: &Operation, request: Option<&RequestId>) -> Option<u64> {
        let adds_row =
            request.is_some() || matches!(operation, Operation::GrantLease(_) | Operation::AcquireLock(_));
        if !adds_row {
            return None;
        }
        self.service.table_bytes_max(&self.view(), self.caller.rights())
    }
}

impl Service {
    /// Returns the tables in which a principal has used 80% of its space.
    pub(crate) fn crowded_table_space(&self, view: &View) -> impl Iterator<Item = CrowdedTable> {
        let tables = [
            (Table::Leases, "bytes for leases"),
            (Table::Locks, "bytes for locks"),
            (Table::IdempotencyKeys, "bytes for idempotency keys"),
            (Table::SessionReplies, "bytes for replies in sessions"),
        ];
        tables.into_iter().filter_map(move |(table, what)| self.heaviest_crowding(view, table, what))
    }

    /// Returns the largest use of a table among the principals that have used 80% of their space in it.
    fn heaviest_crowding(&self, view: &View, table: Table, what: &'static str) -> Option<CrowdedTable> {
        let crowding_of = |owner: String| {
            let rights = view.access().rights_of_member(&owner);
            let limit = usize::try_from(self.table_bytes_max(view, &rights)?).ok()?;
            let held = view.table_space().bytes_of(table, &owner);
            (held >= limit / 5 * 4).then_some(CrowdedTable { what, limit, heaviest: owner, held })
        };

        let owners = view.table_space().owners(table);
        owners.into_iter().filter_map(crowding_of).max_by_key(|crowded| crowded.held)
    }

    /// Returns a principal's space in each table. There is no limit without prefix rules, or for an
    /// administrator.
    fn table_bytes_max(&self, view: &View, rights: &Rights) -> Option<u64> {
        let is_limited = !view.prefix_rules().all().is_empty() && !rights.is_admin();
        is_limited.then(|| LIMIT_BYTES_MIN.max(self.store_size().quota_bytes / CAPACITY_DIVISOR))
    }
}
