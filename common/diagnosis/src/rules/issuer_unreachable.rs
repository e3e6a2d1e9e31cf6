//! `BalsaIssuerUnreachable`: the keys of a token issuer cannot be fetched.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::words::slot_list;
use balsa_wire::verdict::Finding;
use std::collections::BTreeMap;

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    // For each issuer, the first failure and all slots that have one.
    let mut failures: BTreeMap<&str, (&str, Vec<u32>)> = BTreeMap::new();
    for (slot, issuers) in &facts.issuers {
        for issuer in issuers {
            let Some(why) = &issuer.failure else { continue };
            failures.entry(&issuer.name).or_insert((why, Vec::new())).1.push(*slot);
        }
    }

    let describe = |(name, (why, slots)): (&str, (&str, Vec<u32>))| {
        let sentence = format!(
            "The signing keys of the issuer `{name}` cannot be fetched in {} ({why}). Tokens signed with a known key \
             still work.",
            slot_list(&slots)
        );
        FindingCode::IssuerUnreachable.note(sentence, Vec::new())
    };
    failures.into_iter().map(describe).collect()
}
