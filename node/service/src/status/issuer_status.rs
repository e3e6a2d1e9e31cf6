//! The state of the token issuers, for clients and for the other members.

use crate::gossip::{Facts, Moment};
use crate::state::Service;
use balsa_diagnosis::IssuerFacts;
use balsa_engine::status::Status;
use balsa_wire::issuers::Issuers;
use std::collections::BTreeMap;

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

    /// Returns whether more than half of the members are known to have this node's settings for an issuer.
    pub fn majority_shares_issuer(&self, name: &str) -> bool {
        let Some(own) = self.issuers.iter().find(|issuer| issuer.name() == name) else { return false };
        let is_same = |facts: &IssuerFacts| facts.name == name && facts.fingerprint == own.fingerprint();

        let status = self.status();
        let members = self.issuers_by_slot(&status);
        2 * members.values().filter(|issuers| issuers.iter().any(is_same)).count() > status.members.len()
    }

    /// Returns the issuers of the members whose settings are known, by slot.
    pub(super) fn issuers_by_slot(&self, status: &Status) -> BTreeMap<u32, Vec<IssuerFacts>> {
        let mut members = self.gossip.state().known.issuers_by_slot(status);
        members.insert(status.slot, self.issuer_facts());
        members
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
