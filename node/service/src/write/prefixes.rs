//! Prefix rules: their [changes](rule_set), and the quotas in dry runs.

pub(crate) mod rule_set;

use crate::auth::caller::Caller;
use crate::context::RequestContext;
use crate::error::Error;
use balsa_store::QuotaUse;
use balsa_store::access::{Scope, end_of_prefix};
use balsa_store::command::{Operation, Permission};
use balsa_wire::prefixes::QuotaEffect;

impl Caller {
    /// Returns whether the caller may read all keys with a prefix, and so learn of their size.
    pub fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        let end = end_of_prefix(prefix);
        self.rights().check(Permission::Read, Scope::Range(prefix, end.as_deref())).is_ok()
    }

    /// Returns whether a role grants the caller some part of a prefix, so that the prefix's quota limits its keys.
    pub fn has_part_of_prefix(&self, prefix: &[u8]) -> bool {
        self.rights().rules().iter().any(|rule| rule.prefix.as_bytes().starts_with(prefix))
    }
}

impl RequestContext {
    /// Returns the effects that a bulk write would have on the quotas, so that a client can add up its
    /// batches. For a prefix that the caller may not read, fails instead if the write alone would.
    pub async fn quota_effects(&self, operation: Operation) -> Result<Vec<QuotaEffect>, Error> {
        let Operation::Bulk(bulk) = operation else { return Ok(Vec::new()) };
        let (view, caller) = self.latest().into_parts();
        let quotas = self.read_large(move || view.quota_effects(&bulk)).await??;

        let mut effects = Vec::new();
        for quota in quotas {
            if caller.may_read_prefix(&quota.prefix) {
                add_effects(&mut effects, quota);
            } else {
                quota.check().map_err(Error::QuotaExceeded)?;
            }
        }
        Ok(effects)
    }
}

/// Adds one effect for each limit of a quota.
fn add_effects(effects: &mut Vec<QuotaEffect>, QuotaUse { prefix, rule, used, added }: QuotaUse) {
    for (unit, limit, used, added) in
        [("keys", rule.max_keys, used.keys, added.keys), ("bytes", rule.max_bytes, used.bytes, added.bytes)]
    {
        let Some(limit) = limit else { continue };
        effects.push(QuotaEffect {
            prefix: String::from_utf8_lossy(&prefix).into_owned(),
            unit: unit.to_owned(),
            limit,
            used: used.cast_unsigned(),
            added,
        });
    }
}
