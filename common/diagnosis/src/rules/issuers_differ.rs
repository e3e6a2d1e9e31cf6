//! `BalsaIssuersDiffer`: the members have different token issuers.

use super::FindingCode;
use crate::facts::StatusFacts;
use crate::words::slot_list;
use balsa_wire::verdict::Finding;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn findings(facts: &StatusFacts) -> Vec<Finding> {
    let names: BTreeSet<&str> = facts.issuers.values().flatten().map(|issuer| &issuer.name[..]).collect();
    names.into_iter().filter_map(|name| differing(facts, name)).collect()
}

/// Returns the note about members that lack the issuer `name`, or have other settings for it.
fn differing(facts: &StatusFacts, name: &str) -> Option<Finding> {
    let mut variants: BTreeMap<Option<u64>, Vec<u32>> = BTreeMap::new();
    for (slot, issuers) in &facts.issuers {
        let issuer = issuers.iter().find(|issuer| issuer.name == name);
        variants.entry(issuer.map(|issuer| issuer.fingerprint)).or_default().push(*slot);
    }
    if variants.len() < 2 {
        return None;
    }

    let difference = match variants.get(&None) {
        Some(slots) => format!("is missing in {}", slot_list(slots)),
        None => {
            let groups: Vec<String> = variants.values().map(|slots| slot_list(slots)).collect();
            format!("has other settings in {}", groups.join(" than in "))
        }
    };
    let sentence = format!(
        "The issuer `{name}` {difference}, so its tokens work differently from member to member. Give all members the same \
         setting `issuers`."
    );
    Some(FindingCode::IssuersDiffer.note(sentence, Vec::new()))
}
