//! The checks of prefix rules that depend on this node, and the quotas in dry runs.

use super::caller::Caller;
use super::context::RequestContext;
use super::error::Error;
use super::state::Service;
use balsa_store::access::{Scope, end_of_prefix};
use balsa_store::command::{self, Operation, Permission};
use balsa_store::{QuotaUse, View};
use balsa_wire::prefixes::{PrefixRule, QuotaEffect};

/// Kept history is never discarded for space, so all budgets together may take only the store's capacity divided by this number.
const KEPT_DIVISOR: u64 = 4;

impl Service {
    /// Converts a valid rule to its stored form, unless it would keep more history than the store can spare.
    pub(crate) fn admit_prefix_rule(
        &self,
        view: &View,
        prefix: &str,
        rule: PrefixRule,
    ) -> Result<command::PrefixRule, Error> {
        let PrefixRule { max_bytes, max_keys, keep_history, .. } = rule;
        let all = view.prefix_rules().all();
        let others = all.iter().filter(|(other, _)| *other != prefix);
        let taken =
            others.filter_map(|(_, state)| state.rule.keep_history_bytes).fold(0, u64::saturating_add);
        let left = (self.store_size().quota_bytes / KEPT_DIVISOR).saturating_sub(taken);
        let before = all.get(prefix.as_bytes()).and_then(|state| state.rule.keep_history_bytes);
        if keep_history > before.max(Some(left)) {
            return Err(Error::PrefixRule(format!(
                "`{prefix}` can keep at most {left} bytes of history, because all prefixes together may keep a quarter of the store's \
                 capacity; keep less, or raise quota_bytes or add disk space"
            )));
        }
        Ok(command::PrefixRule {
            max_bytes,
            max_keys,
            keep_history_bytes: keep_history.filter(|bytes| *bytes > 0),
            is_declared: false,
        })
    }
}

impl Caller {
    /// Returns whether the caller may read all keys with a prefix, and so learn of their size.
    pub(crate) fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        self.rights().check(Permission::Read, Scope::Range(prefix, end_of_prefix(prefix).as_deref())).is_ok()
    }
}

impl RequestContext {
    /// Returns the effects that a bulk write would have on the quotas, so that a client can add up its batches. For a prefix that
    /// the caller may not read, fails instead if the write alone would.
    pub(crate) async fn quota_effects(&self, operation: Operation) -> Result<Vec<QuotaEffect>, Error> {
        let (view, Operation::Bulk(bulk)) = (self.view(), operation) else { return Ok(Vec::new()) };
        let mut effects = Vec::new();
        for effect in self.read_large(move || view.quota_effects(&bulk)).await?? {
            if !self.caller.may_read_prefix(&effect.prefix) {
                effect.check().map_err(Error::QuotaExceeded)?;
                continue;
            }
            let QuotaUse { prefix, rule, used, added } = effect;
            for (unit, limit, used, added) in [
                ("keys", rule.max_keys, used.keys, added.keys),
                ("bytes", rule.max_bytes, used.bytes, added.bytes),
            ] {
                let (prefix, used) = (String::from_utf8_lossy(&prefix).into_owned(), used.cast_unsigned());
                effects.extend(limit.map(|limit| QuotaEffect {
                    prefix,
                    unit: unit.to_owned(),
                    limit,
                    used,
                    added,
                }));
            }
        }
        Ok(effects)
    }
}
