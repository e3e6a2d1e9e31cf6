//! The check of a write in several batches against the quotas, before its first batch.

use crate::error::CliError;
use balsa_client::{Cause, WriteError};
use balsa_wire::prefixes::QuotaEffect;
use balsa_wire::problem::{Code, Outcome, Problem};
use std::collections::HashMap;

/// The growth that the dry runs of the earlier batches have predicted, by prefix and unit.
#[derive(Default)]
pub(crate) struct QuotaPlan(HashMap<(String, String), i64>);

impl QuotaPlan {
    /// Adds the next batch, and fails if the cluster would reject it.
    pub(crate) fn add(&mut self, effects: &[QuotaEffect]) -> Result<(), CliError> {
        for QuotaEffect { prefix, unit, limit, used, added } in effects {
            let growth = self.0.entry((prefix.clone(), unit.clone())).or_default();
            *growth += added;

            // Each dry run starts from the current use, because the earlier batches have not been written.
            let needed = used.saturating_add_signed(*growth);
            if *added > 0 && needed > *limit {
                let detail = format!(
                    "`{prefix}` would reach {needed} {unit} during this write, but its quota is {limit} {unit}; delete keys first, or have the quota raised with `balsa prefix put`"
                );
                let problem =
                    Problem { outcome: Some(Outcome::NotApplied), ..Problem::new(Code::StorageFull, detail) };
                return Err(WriteError::NotApplied(Cause::Problem(Box::new(problem))).into());
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn effect(prefix: &str, unit: &str, used: u64, added: i64) -> QuotaEffect {
        QuotaEffect { prefix: prefix.to_owned(), unit: unit.to_owned(), limit: 10, used, added }
    }

    /// Returns whether a write is accepted whose batches have one effect each.
    fn fits(batches: &[QuotaEffect]) -> bool {
        let mut plan = QuotaPlan::default();
        batches.chunks(1).all(|effects| plan.add(effects).is_ok())
    }

    #[test]
    fn the_batches_together_may_reach_a_quota_but_not_exceed_it() {
        let keys = |added| effect("a/", "keys", 2, added);
        assert!(fits(&[keys(4), keys(4)]));
        assert!(!fits(&[keys(4), keys(5)]));

        // A deletion helps only the batches after it.
        assert!(fits(&[keys(-1), keys(9)]));
        assert!(!fits(&[keys(9), keys(-1)]));
    }

    #[test]
    fn each_prefix_and_unit_has_its_own_sum() {
        assert!(fits(&[effect("a/", "keys", 0, 6), effect("b/", "keys", 0, 6), effect("a/", "bytes", 0, 6)]));
    }

    #[test]
    fn an_exceeded_quota_rejects_only_growth() {
        assert!(fits(&[effect("a/", "keys", 20, 0), effect("a/", "keys", 20, -1)]));
        assert!(!fits(&[effect("a/", "keys", 20, 1)]));
    }
}
