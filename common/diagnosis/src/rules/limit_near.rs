//! `BalsaLimitNear`: a principal has nearly reached a limit.

use super::FindingCode;
use crate::facts::CrowdedLimit;
use crate::facts::StatusFacts;
use crate::steps::step;
use crate::words::principal;
use balsa_wire::verdict::{Finding, Tone};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let describe = |CrowdedLimit { what, limit, heaviest, held, is_local }: &CrowdedLimit| {
        let name = principal(heaviest.as_deref());
        let sentence = format!(
            "The limit of {limit} {what} is nearly or fully reached, and {name} holds {held} of them."
        );

        let slot = is_local.then_some(facts.cluster.slot);
        let sentence = slot.map(|slot| format!("Slot {slot}: ")).unwrap_or_default() + &sentence;
        let steps = vec![step("See what the callers do:", "balsa top")];
        Finding {
            slots: Vec::from_iter(slot),
            ..FindingCode::LimitNear.about(&[], Tone::Warning, sentence, steps)
        }
    };
    facts.limits.iter().map(describe).collect()
}
