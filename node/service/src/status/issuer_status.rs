//! The notes of status about token issuers: those that members cannot reach, and those that differ.

use crate::gossip::{Facts, IssuerFacts, Moment};
use crate::state::Service;
use balsa_engine::status::Status;
use balsa_wire::issuers::Issuers;
use balsa_wire::verdict::Finding;
use std::collections::{BTreeMap, BTreeSet};

/// The issuers of the members whose settings are known, by slot.
type IssuersBySlot = BTreeMap<u32, Vec<IssuerFacts>>;

impl Service {
    /// Describes this node's issuers for clients.
    pub fn describe_issuers(&self) -> Issuers {
        let mut all = Issuers::default();
        all.issuers = self.issuers.iter().map(|issuer| issuer.describe()).collect();
        all
    }

    /// Returns the names of this node's issuers.
    pub fn issuer_names(&self) -> impl Iterator<Item = &str> {
        self.issuers.iter().map(|issuer| issuer.name())
    }

    /// Records the state of this node's issuers for the other members, if it has changed.
    pub fn observe_issuers(&self, status: &Status) {
        // A node that is starting does not know the cluster's time yet.
        let Some(node) = status.node.filter(|_| status.caught_up) else { return };
        let own = self.issuer_facts();

        let is_known = self.gossip.state().known.issuers.get(&node.0).is_some_and(|(_, known)| *known == own);
        if !is_known {
            let issuers = [(node.0, (Moment::now(status), own))].into();
            self.gossip.observe(Facts { issuers, ..Facts::default() });
        }
    }

    /// Returns the notes about the issuers of all members.
    pub(crate) fn issuer_notes(&self, status: &Status) -> Vec<Finding> {
        let mut members = self.gossip.state().known.issuers_by_slot(status);
        members.insert(status.slot, self.issuer_facts());

        let names: BTreeSet<&str> = members.values().flatten().map(|issuer| &issuer.name[..]).collect();
        let notes =
            names.into_iter().flat_map(|name| [unreachable(name, &members), differing(name, &members)]);
        notes.flatten().collect()
    }

    fn issuer_facts(&self) -> Vec<IssuerFacts> {
        let facts = self.issuers.iter().map(|issuer| IssuerFacts {
            name: issuer.name().to_owned(),
            fingerprint: issuer.fingerprint(),
            failure: issuer.failure(),
        });
        facts.collect()
    }
}

/// Returns the note about the members that cannot fetch the keys of the issuer `name`.
fn unreachable(name: &str, members: &IssuersBySlot) -> Option<Finding> {
    let (slots, failures): (Vec<u32>, Vec<&String>) = members
        .iter()
        .filter_map(|(slot, issuers)| Some((*slot, find(issuers, name)?.failure.as_ref()?)))
        .unzip();

    let why = failures.first()?;
    let sentence = format!(
        "The signing keys of the issuer `{name}` cannot be fetched in {} ({why}). Tokens signed with a known key still work.",
        list(&slots)
    );
    Some(Finding::note("BalsaIssuerUnreachable", sentence, Vec::new()))
}

/// Returns the note about members that lack the issuer `name`, or have other settings for it.
fn differing(name: &str, members: &IssuersBySlot) -> Option<Finding> {
    let mut variants: BTreeMap<Option<u64>, Vec<u32>> = BTreeMap::new();
    for (slot, issuers) in members {
        variants.entry(find(issuers, name).map(|issuer| issuer.fingerprint)).or_default().push(*slot);
    }
    if variants.len() < 2 {
        return None;
    }

    let difference = match variants.get(&None) {
        Some(slots) => format!("is missing in {}", list(slots)),
        None => {
            let groups: Vec<String> = variants.values().map(|slots| list(slots)).collect();
            format!("has other settings in {}", groups.join(" than in "))
        }
    };
    let sentence = format!(
        "The issuer `{name}` {difference}, so its tokens work differently from member to member. Give all members the same \
         setting `issuers`."
    );
    Some(Finding::note("BalsaIssuersDiffer", sentence, Vec::new()))
}

fn find<'a>(issuers: &'a [IssuerFacts], name: &str) -> Option<&'a IssuerFacts> {
    issuers.iter().find(|issuer| issuer.name == name)
}

fn list(slots: &[u32]) -> String {
    let numbers: Vec<String> = slots.iter().map(u32::to_string).collect();
    format!("{} {}", if slots.len() == 1 { "slot" } else { "slots" }, numbers.join(", "))
}
