//! The check of a write in several batches against the quotas, before its first batch.

use super::error::CliError;
use crate::{Cause, WriteError};
use balsa_wire::prefixes::QuotaEffect;
use balsa_wire::problem::{Code, Outcome, Problem};
use std::collections::HashMap;

/// The growth that the dry runs of the earlier batches have predicted, by prefix and unit.
#[derive(Default)]
pub(super) struct QuotaPlan(HashMap<(String, String), i64>);

impl QuotaPlan {
    /// Adds the next batch, and fails if the cluster would reject it.
    pub(super) fn add(&mut self, effects: &[QuotaEffect]) -> Result<(), CliError> {
        for QuotaEffect { prefix, unit, limit, used, added } in effects {
            let growth = self.0.entry((prefix.clone(), unit.clone())).or_default();
            *growth += added;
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
