//! The limit on the space that one principal's leases, locks and recorded replies take in a store with prefix rules.
//!
//! No quota counts these rows, and a principal's share of a table can be larger than a small store. The store's capacity is not
//! replicated, so the node that receives a write makes this check.

use super::context::RequestContext;
use super::state::Service;
use balsa_store::command::{Command, CommandResult, Limit, LimitReached, Nothing, Operation, RequestId};
use balsa_store::{CrowdedTable, Table, View};

/// A principal's rows in one table may take the store's capacity divided by this number.
const CAPACITY_DIVISOR: u64 = 8;
/// The limit in the smallest stores, in bytes.
const LIMIT_BYTES_MIN: usize = 1 << 20;

impl RequestContext {
    /// Returns the result that rejects a command, if it would add to a table in which the caller has used up its space.
    pub(super) fn table_space_rejection(&self, command: &Command) -> Option<CommandResult> {
        let owner = command.caller.as_ref().map_or("", |caller| &caller.name);
        let is_full = |table| {
            let view = self.view();
            let bytes = view.table_space().bytes_of(table, owner);
            bytes >= LIMIT_BYTES_MIN
                && self.service.table_bytes_max(&view, owner).is_some_and(|limit| bytes >= limit)
        };
        let reached = |limit| CommandResult::LimitReached(LimitReached { limit: limit as i32 });
        let replies_full = CommandResult::ReplyTableFull(Nothing {});
        match (command.operation.as_ref()?, &command.request) {
            (Operation::GrantLease(_), _) if is_full(Table::Leases) => Some(reached(Limit::Leases)),
            (Operation::AcquireLock(_), _) if is_full(Table::Locks) => Some(reached(Limit::Locks)),
            (_, Some(RequestId::Key(_))) if is_full(Table::IdempotencyKeys) => Some(replies_full),
            (_, Some(RequestId::Session(_))) if is_full(Table::SessionReplies) => Some(replies_full),
            _ => None,
        }
    }
}

impl Service {
    /// Returns the tables in which a principal has used 80% of its space.
    pub(super) fn crowded_table_space(&self, view: &View) -> impl Iterator<Item = CrowdedTable> {
        let tables = [
            (Table::Leases, "bytes for leases"),
            (Table::Locks, "bytes for locks"),
            (Table::IdempotencyKeys, "bytes for idempotency keys"),
            (Table::SessionReplies, "bytes for replies in sessions"),
        ];
        tables.into_iter().filter_map(move |(table, what)| {
            let crowded = view.table_space().owners(table).into_iter().filter_map(|owner| {
                let (held, limit) =
                    (view.table_space().bytes_of(table, &owner), self.table_bytes_max(view, &owner)?);
                (held >= limit / 5 * 4).then_some(CrowdedTable { what, limit, heaviest: owner, held })
            });
            crowded.max_by_key(|table| table.held)
        })
    }

    /// Returns an owner's space in each table. There is no limit without prefix rules, or for an administrator.
    fn table_bytes_max(&self, view: &View, owner: &str) -> Option<usize> {
        if view.prefix_rules().all().is_empty() || view.access().rights_of(owner).is_admin() {
            return None;
        }
        let bytes = usize::try_from(self.store_size().quota_bytes / CAPACITY_DIVISOR).ok()?;
        Some(bytes.max(LIMIT_BYTES_MIN))
    }
}
