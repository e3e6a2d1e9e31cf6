//! The principals and prefixes that are near a limit, for status and the metrics, and the principals' shares
//! of the connections.

use crate::auth::caller::Caller;
use crate::context::RequestContext;
use crate::error::Error;
use crate::read::authorized_view::AuthorizedView;
use crate::state::Service;
use balsa_store::access::ANONYMOUS;
use balsa_store::{CrowdedTable, QuotaUse, View};
use balsa_wire::verdict::{Finding, Step, Tone, WRITER_THROTTLED};
use std::collections::BTreeSet;

/// The use of a quota from which status reports it. The alert `BalsaQuotaFilling` has the same threshold.
const FILLING_PERCENT: u64 = 80;
/// The number of prefixes that status names.
const NAMED_PREFIXES: usize = 5;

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

    /// Describes the limits and quotas that are nearly reached, as far as the caller may know.
    pub(crate) fn pressure_findings(&self, latest: &AuthorizedView<'_>) -> Vec<Finding> {
        let view = latest.view();
        let caller = latest.caller();
        let mut findings = Vec::new();

        // The store's tables are the same on all members.
        for table in view.crowded_tables() {
            findings.push(limit_finding(caller, table));
        }
        for table in self.service.crowded_table_space(view) {
            findings.push(limit_finding(caller, &table));
        }

        // The budgets belong to this node, so their findings name its slot.
        for budget in self.service.crowded_budgets() {
            let finding = limit_finding(caller, &budget);
            let slot = self.status().slot;
            let sentence = format!("Slot {slot}: {}", finding.sentence);
            findings.push(Finding { slots: vec![slot], sentence, ..finding });
        }

        findings.extend(quota_findings(caller, view));
        findings.extend(self.service.declared_prefixes.load().findings(caller));
        findings.extend(self.throttling_note(caller));
        findings
    }

    /// Names the principals that this node, as leader, makes wait for space.
    fn throttling_note(&self, caller: &Caller) -> Option<Finding> {
        let status = self.status();
        let names = status.space.as_ref()?.throttled.iter().map(|name| name_for(caller, name));
        // The set merges all principals that the caller may not know into one entry.
        let names = Vec::from_iter(BTreeSet::from_iter(names)).join(", ");
        if names.is_empty() {
            return None;
        }

        let sentence = format!("The store is short of space, so the heavy writes of {names} must wait.");
        let step = Step { text: "See what the callers do:".to_owned(), run: "balsa top".to_owned() };
        let steps = Vec::from_iter(caller.rights().is_admin().then_some(step));
        Some(Finding::note(WRITER_THROTTLED, sentence, steps))
    }
}

/// Describes a limit that one principal has nearly reached.
fn limit_finding(caller: &Caller, table: &CrowdedTable) -> Finding {
    let CrowdedTable { what, limit, heaviest, held } = table;
    let who = name_for(caller, heaviest);
    let sentence =
        format!("The limit of {limit} {what} is nearly or fully reached, and {who} holds {held} of them.");
    warning("BalsaLimitNear", sentence, "See what the callers do", "top")
}

/// Describes the fullest quotas among the prefixes that the caller may read.
fn quota_findings(caller: &Caller, view: &View) -> Vec<Finding> {
    let mut filling = view.quotas();
    filling.retain(|quota| used_percent(quota) >= FILLING_PERCENT && caller.may_read_prefix(&quota.prefix));
    filling.sort_by_key(used_percent);

    let describe = |quota: &QuotaUse| {
        let prefix = String::from_utf8_lossy(&quota.prefix);
        let sentence = format!("`{}` uses {}% of its quota.", prefix.escape_debug(), used_percent(quota));
        let advice = "Delete keys, or raise the limit. See all limits and their use";
        warning("BalsaQuotaFilling", sentence, advice, "prefix list")
    };
    filling.iter().rev().take(NAMED_PREFIXES).map(describe).collect()
}

/// Creates a warning with one step, which is to run a subcommand of `balsa`.
fn warning(code: &str, sentence: String, advice: &str, subcommand: &str) -> Finding {
    let steps = vec![Step { text: format!("{advice}:"), run: format!("balsa {subcommand}") }];
    Finding { code: code.to_owned(), tone: Tone::Warning, slots: Vec::new(), for_ms: None, sentence, steps }
}

/// Names a principal, if the caller may know of it.
fn name_for(caller: &Caller, principal: &str) -> String {
    let name = if principal.is_empty() { ANONYMOUS } else { principal };
    let may_know = caller.rights().is_admin() || caller.name() == name;
    if may_know { format!("`{name}`") } else { "another principal".to_owned() }
}
