//! Prefix rules: their [changes](rule_set), the state of the [declared] ones, and the quotas in dry runs.

pub(super) mod declared;
pub(super) mod rule_set;

use super::caller::Caller;
use super::context::RequestContext;
use super::error::Error;
use balsa_store::QuotaUse;
use balsa_store::access::{Scope, end_of_prefix};
use balsa_store::command::{Operation, Permission};
use balsa_wire::prefixes::QuotaEffect;

impl Caller {
    /// Returns whether the caller may read all keys with a prefix, and so learn of their size.
    pub(crate) fn may_read_prefix(&self, prefix: &[u8]) -> bool {
        self.rights().check(Permission::Read, Scope::Range(prefix, end_of_prefix(prefix).as_deref())).is_ok()
    }
}

impl RequestContext {
    /// Returns the effects that a bulk write would have on the quotas, so that a client can add up its
    /// batches. For a prefix that the caller may not read, fails instead if the write alone would.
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
