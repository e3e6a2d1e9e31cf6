//! The principals and prefixes that are near a limit, for status and the metrics, and the principals' shares
//! of the connections.

use crate::auth::caller::Caller;
use crate::context::RequestContext;
use crate::error::Error;
use crate::read::authorized_view::AuthorizedView;
use crate::state::Service;
use balsa_diagnosis::{CrowdedLimit, QuotaShare};
use balsa_engine::status::Status;
use balsa_store::access::ANONYMOUS;
use balsa_store::{CrowdedTable, QuotaUse};
use std::collections::BTreeSet;

/// Returns the use of the tighter limit of a quota, in percent.
pub(crate) fn used_percent(QuotaUse { rule, used, .. }: &QuotaUse) -> u64 {
    let percent =
        |used: i64, limit: Option<u64>| limit.map_or(0, |limit| 100 * used.cast_unsigned() / limit.max(1));
    percent(used.keys, rule.max_keys).max(percent(used.bytes, rule.max_bytes))
}

impl Service {
    /// Returns this node's own limits that one principal has nearly reached.
    pub(crate) fn crowded_budgets(&self) -> impl Iterator<Item = CrowdedTable> {
        let budgets = [("watchers", self.hub.budget()), ("connections", &self.connections)];
        budgets.into_iter().filter_map(|(what, budget)| {
            let (heaviest, held) = budget.dominant()?;
            Some(CrowdedTable { what, limit: budget.limit(), heaviest, held })
        })
    }
}

impl RequestContext {
    /// Charges the connection to the caller's principal, which was unknown when the connection was accepted.
    /// Fails if the rest of the reserve must be left to other principals. The connection must then be closed.
    pub fn claim_connection(&self) -> Result<(), Error> {
        let service = &self.service;
        let holder = self.trace.holder();
        let name = self.caller.name();
        if name == ANONYMOUS || !service.connections.is_charging() {
            return Ok(());
        }

        let is_admitted =
            service.open_connections.attribute(holder.connection, || service.connections.attribute(holder));
        service.connections.note_name(holder, name);
        if is_admitted { Ok(()) } else { Err(Error::TooManyConnections) }
    }

    /// Closes the request's connection at once.
    pub fn disconnect(&self) {
        self.service.open_connections.close(self.trace.connection.id);
    }

    /// Returns the limits that one principal has nearly reached: those of the store's tables, and this node's own.
    pub(crate) fn limit_facts(&self, latest: &AuthorizedView<'_>) -> Vec<CrowdedLimit> {
        let fact = |CrowdedTable { what, limit, heaviest, held }, is_local| CrowdedLimit {
            what,
            limit,
            heaviest: name_for(latest.caller(), &heaviest),
            held,
            is_local,
        };

        let view = latest.view();
        let tables = view.crowded_tables().iter().cloned().chain(self.service.crowded_table_space(view));
        let budgets = self.service.crowded_budgets().map(|budget| fact(budget, true));
        tables.map(|table| fact(table, false)).chain(budgets).collect()
    }
}

/// Returns the quotas of the prefixes that the caller may read.
pub(crate) fn quota_facts(latest: &AuthorizedView<'_>) -> Vec<QuotaShare> {
    let fact = |quota: QuotaUse| QuotaShare {
        prefix: String::from_utf8_lossy(&quota.prefix).into_owned(),
        used_percent: used_percent(&quota),
    };
    let quotas = latest.view().quotas().into_iter();
    quotas.filter(|quota| latest.caller().may_read_prefix(&quota.prefix)).map(fact).collect()
}

/// Returns the principals that this node, as leader, makes wait for space.
pub(crate) fn throttled(status: &Status, caller: &Caller) -> BTreeSet<Option<String>> {
    status.space.iter().flat_map(|space| &space.throttled).map(|name| name_for(caller, name)).collect()
}

/// Names a principal, if the caller may know of it.
fn name_for(caller: &Caller, principal: &str) -> Option<String> {
    let name = if principal.is_empty() { ANONYMOUS } else { principal };
    (caller.rights().is_admin() || caller.name() == name).then(|| name.to_owned())
}
