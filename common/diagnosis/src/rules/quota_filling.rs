//! `BalsaQuotaFilling`: a prefix has nearly reached its quota.

use super::FindingCode;
use crate::facts::QuotaShare;
use crate::facts::StatusFacts;
use crate::steps::step;
use balsa_wire::verdict::{Finding, Tone};

/// The use of a quota from which status reports it. The alert has the same threshold.
const FILLING_PERCENT: u64 = 80;
/// The number of prefixes that status names.
const NAMED_MAX: usize = 5;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let mut filling =
        Vec::from_iter(facts.quotas.iter().filter(|quota| quota.used_percent >= FILLING_PERCENT));
    filling.sort_by_key(|quota| quota.used_percent);

    let describe = |quota: &QuotaShare| {
        let sentence =
            format!("`{}` uses {}% of its quota.", quota.prefix.escape_debug(), quota.used_percent);
        let advice = "Delete keys, or raise the limit. See all limits and their use:";
        FindingCode::QuotaFilling.about(&[], Tone::Warning, sentence, vec![step(advice, "balsa prefix list")])
    };
    filling.into_iter().rev().take(NAMED_MAX).map(describe).collect()
}
