//! The facts of the gossip, as they are sent and saved. Merging them gives the same result in any order.

use balsa_diagnosis::IssuerFacts;
use balsa_diagnosis::credential::{Credential, Kind, SHORT_LIFETIME_MS};
use balsa_engine::status::{MemberStatus, Status};
use balsa_store::Access;
use balsa_store::access::TOKENS_MAX;
use balsa_tls::provided::Validity;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;

const HOUR_MS: u64 = 3_600_000;
/// The limit on credentials that the cluster does not store.
const PRESENTED_MAX: usize = 1_000;
/// How long such a credential is remembered after its last use.
const PRESENTED_RETENTION_MS: u64 = 28 * 24 * HOUR_MS;
/// How long the facts about a token wait for this node's store to have the token.
const UNKNOWN_TOKEN_RETENTION_MS: u64 = 60_000;
/// How long a token in use is not announced, in case another member is about to send its lifetime.
const LIFETIME_WAIT_MS: u64 = 10_000;
/// The number of tokens in one message, which keeps it below the limit of a control request.
const TOKENS_PER_MESSAGE: usize = 2_000;

/// A point in time. Tokens expire by the cluster's time, and certificates by the wall clock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Moment {
    pub(crate) cluster_ms: u64,
    /// The observer's wall clock, as Unix time in milliseconds.
    pub unix_ms: u64,
}

impl Moment {
    pub(crate) fn now(status: &Status) -> Moment {
        Moment { cluster_ms: status.cluster_time_ms, unix_ms: balsa_shell::recent::now_ms() }
    }
}

/// The facts about a stored token.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TokenFacts {
    /// The creation of the token.
    pub created: Option<Moment>,
    pub(crate) ttl_ms: Option<u64>,
    pub(crate) first_use: Option<Moment>,
    /// The last time that a client presented the token.
    pub last_use: Option<Moment>,
}

/// A credential that states its own period of validity, in Unix time. The other fields are as in [`Credential`].
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Dated {
    pub(crate) kind: Kind,
    pub(crate) name: String,
    pub(crate) detail: String,
    pub(crate) begins_ms: u64,
    /// The expiry, as Unix time in milliseconds.
    pub ends_ms: u64,
}

impl Dated {
    /// Describes a certificate by its validity.
    pub fn of_certificate(kind: Kind, validity: &Validity) -> Dated {
        let Validity { subject, begins_ms, ends_ms } = validity.clone();
        Dated { kind, name: subject, detail: String::new(), begins_ms, ends_ms }
    }

    /// Describes the chain of a client with this common name by the certificate that expires first.
    pub fn of_client(name: &str, chain: &[Validity]) -> Option<Dated> {
        // The chain is valid, so it does not need a certificate that has already expired.
        let now_ms = balsa_shell::recent::now_ms();
        let needed = chain.iter().enumerate().filter(|(_, validity)| validity.ends_ms > now_ms);
        let (position, first) = needed.min_by_key(|(_, validity)| validity.ends_ms)?;
        let detail = if position == 0 { String::new() } else { first.subject.clone() };
        Some(Dated { name: name.to_owned(), detail, ..Dated::of_certificate(Kind::ClientCertificate, first) })
    }

    fn lifetime_ms(&self) -> u64 {
        self.ends_ms.saturating_sub(self.begins_ms)
    }

    fn at(&self, now: Moment, slot: Option<u32>, last_use: Moment) -> Credential {
        Credential {
            kind: self.kind,
            name: self.name.clone(),
            detail: self.detail.clone(),
            slot,
            lifetime_ms: Some(self.lifetime_ms()),
            remaining_ms: difference(self.ends_ms, now.unix_ms),
            idle_ms: Some(now.unix_ms.saturating_sub(last_use.unix_ms)),
        }
    }
}

/// Whether a change must be sent and saved at once. A token in steady use has a major change once an hour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Importance {
    /// The change can wait for the next round of gossip.
    Minor,
    /// The change is sent at once.
    Major,
}

/// A set of facts.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Facts {
    /// By the token's ID.
    pub tokens: BTreeMap<String, TokenFacts>,
    /// The last use of each client certificate and long-lived service account token.
    #[serde(serialize_with = "as_pairs", deserialize_with = "from_pairs")]
    pub(crate) presented: BTreeMap<Dated, Moment>,
    /// The certificates in each member's settings, by its node ID, and when it loaded them.
    pub(crate) certificates: BTreeMap<u64, (Moment, Vec<Dated>)>,
    /// The token issuers of each member, by its node ID, and when their state last changed.
    pub(crate) issuers: BTreeMap<u64, (Moment, Vec<IssuerFacts>)>,
}

impl Facts {
    /// Adds `other`, and returns how much that has changed.
    pub fn merge(&mut self, other: Facts) -> Importance {
        let hour = |moment: Option<Moment>| moment.map(|moment| moment.cluster_ms / HOUR_MS);
        let mut is_major = false;

        for (id, new) in other.tokens {
            // Revoked tokens are forgotten with a delay, hence the margin.
            if self.tokens.len() < 2 * TOKENS_MAX || self.tokens.contains_key(&id) {
                let known = self.tokens.entry(id).or_default();
                is_major |= new.created > known.created || hour(new.last_use) > hour(known.last_use);
                known.created = known.created.max(new.created);
                known.ttl_ms = known.ttl_ms.max(new.ttl_ms);
                known.first_use = known.first_use.into_iter().chain(new.first_use).min();
                known.last_use = known.last_use.max(new.last_use);
            }
        }

        for (credential, used) in other.presented {
            let known = self.presented.get(&credential).copied();
            is_major |= hour(Some(used)) > hour(known);
            self.presented.insert(credential, known.map_or(used, |known| known.max(used)));
        }
        if self.presented.len() > PRESENTED_MAX {
            self.drop_excess_presented();
        }

        is_major |= merge_by_member(&mut self.certificates, other.certificates);
        is_major |= merge_by_member(&mut self.issuers, other.issuers);

        if is_major { Importance::Major } else { Importance::Minor }
    }

    /// Keeps the credentials that matter most: the long-lived ones that expire first.
    fn drop_excess_presented(&mut self) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.presented));
        all.sort_by_key(|(it, _)| (it.lifetime_ms() < SHORT_LIFETIME_MS, it.ends_ms));
        self.presented = all.into_iter().take(PRESENTED_MAX).collect();
    }

    /// Forgets revoked tokens, former members and credentials that are no longer used.
    pub(crate) fn prune(&mut self, access: &Access, status: &Status) {
        let now = Moment::now(status);
        self.tokens.retain(|id, token| {
            let newest_ms = token.created.max(token.last_use).map_or(0, |moment| moment.cluster_ms);
            access.tokens().contains_key(id) || now.cluster_ms < newest_ms + UNKNOWN_TOKEN_RETENTION_MS
        });
        self.presented.retain(|credential, used| {
            now.unix_ms.saturating_sub(used.unix_ms) < PRESENTED_RETENTION_MS.min(credential.lifetime_ms())
        });

        let is_member = |node: &u64| status.members.iter().any(|member| member.id.0 == *node);
        self.certificates.retain(|node, _| is_member(node));
        self.issuers.retain(|node, _| is_member(node));
    }

    /// Splits the facts into parts that each fit in one message. Returns none if there are no facts.
    pub fn into_messages(mut self) -> Vec<Facts> {
        let tokens = Vec::from_iter(std::mem::take(&mut self.tokens));
        let part = |tokens: &[(String, TokenFacts)]| Facts {
            tokens: tokens.iter().cloned().collect(),
            ..Facts::default()
        };
        let rest = (self != Facts::default()).then_some(self);
        rest.into_iter().chain(tokens.chunks(TOKENS_PER_MESSAGE).map(part)).collect()
    }

    pub(crate) fn certificates_of(&self, node: u64) -> &[Dated] {
        self.certificates.get(&node).map_or(&[], |(_, certificates)| certificates)
    }

    /// Returns the issuers of the members for which they are known.
    pub(crate) fn issuers_by_slot(&self, status: &Status) -> BTreeMap<u32, Vec<IssuerFacts>> {
        let issuers_of = |member: &MemberStatus| Some(self.issuers.get(&member.id.0)?.1.clone());
        status.members.iter().filter_map(|member| Some((member.slot, issuers_of(member)?))).collect()
    }

    /// Lists the stored tokens, the credentials that clients have presented, and the members' certificates.
    pub(crate) fn credentials(&self, access: &Access, status: &Status) -> Vec<Credential> {
        let now = Moment::now(status);
        let mut all = Vec::new();

        for (id, token) in access.tokens() {
            let facts = self.tokens.get(id).copied().unwrap_or_default();
            let is_new =
                facts.first_use.is_some_and(|used| now.cluster_ms < used.cluster_ms + LIFETIME_WAIT_MS);
            let last_use = facts.last_use.filter(|_| facts.ttl_ms.is_some() || !is_new);

            all.push(Credential {
                kind: Kind::Token,
                name: token.name.clone(),
                detail: id.clone(),
                slot: None,
                lifetime_ms: facts.ttl_ms,
                remaining_ms: if token.ends_ms == 0 {
                    i64::MAX
                } else {
                    difference(token.ends_ms, now.cluster_ms)
                },
                idle_ms: last_use.map(|used| now.cluster_ms.saturating_sub(used.cluster_ms)),
            });
        }

        all.extend(self.presented.iter().map(|(credential, used)| credential.at(now, None, *used)));
        for member in &status.members {
            let certificates = self.certificates_of(member.id.0).iter();
            all.extend(certificates.map(|certificate| certificate.at(now, Some(member.slot), now)));
        }
        all
    }
}

/// Keeps the newer statement of each member about itself, and returns whether `known` has changed.
fn merge_by_member<T: Ord>(
    known: &mut BTreeMap<u64, (Moment, T)>,
    other: BTreeMap<u64, (Moment, T)>,
) -> bool {
    let mut has_changed = false;
    for (node, new) in other {
        if known.get(&node).is_none_or(|known| *known < new) {
            known.insert(node, new);
            has_changed = true;
        }
    }
    has_changed
}

fn difference(later_ms: u64, earlier_ms: u64) -> i64 {
    later_ms.checked_signed_diff(earlier_ms).unwrap_or(i64::MAX)
}

/// Writes a map as a list, because the keys of a JSON object must be strings.
fn as_pairs<S: Serializer>(map: &BTreeMap<Dated, Moment>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(map)
}

fn from_pairs<'de, D: Deserializer<'de>>(deserializer: D) -> Result<BTreeMap<Dated, Moment>, D::Error> {
    Vec::<(Dated, Moment)>::deserialize(deserializer).map(BTreeMap::from_iter)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment { cluster_ms: ms, unix_ms: ms }
    }

    fn dated(name: usize, ends_ms: u64) -> Dated {
        Dated {
            kind: Kind::ClientCertificate,
            name: name.to_string(),
            detail: String::new(),
            begins_ms: 0,
            ends_ms,
        }
    }

    fn facts_at(ms: u64) -> Facts {
        Facts {
            tokens: [("a".into(), TokenFacts { last_use: Some(at(ms)), ..TokenFacts::default() })].into(),
            presented: [(dated(0, 9), at(ms))].into(),
            certificates: [(1, (at(ms), vec![dated(0, ms)]))].into(),
            issuers: [(1, (at(ms), Vec::new()))].into(),
        }
    }

    #[test]
    fn the_last_use_and_the_newest_certificates_prevail_in_any_order() {
        for order in [[1, 2], [2, 1]] {
            let mut known = Facts::default();
            for ms in order {
                known.merge(facts_at(ms));
            }
            assert_eq!(known, facts_at(2));
        }
    }

    #[test]
    fn steady_use_is_saved_once_an_hour() {
        let uses = |ms| Facts { certificates: BTreeMap::new(), issuers: BTreeMap::new(), ..facts_at(ms) };
        let mut known = Facts::default();
        let importances = [1, 2, HOUR_MS, HOUR_MS + 1].map(|ms| known.merge(uses(ms)));
        assert_eq!(importances, [Importance::Major, Importance::Minor, Importance::Major, Importance::Minor]);
    }

    #[test]
    fn the_largest_set_is_bounded_and_arrives_in_messages_that_a_peer_accepts() {
        let token = TokenFacts {
            created: Some(at(u64::MAX)),
            ttl_ms: Some(u64::MAX),
            first_use: Some(at(u64::MAX)),
            last_use: Some(at(u64::MAX)),
        };
        let mut known = facts_at(1);
        known.merge(Facts {
            tokens: (0..3 * TOKENS_MAX).map(|id| (format!("{id:016}"), token)).collect(),
            presented: (0..2 * PRESENTED_MAX).map(|name| (dated(name, SHORT_LIFETIME_MS), at(1))).collect(),
            ..Facts::default()
        });
        assert_eq!((known.tokens.len(), known.presented.len()), (2 * TOKENS_MAX, PRESENTED_MAX));

        let mut received = Facts::default();
        for message in known.clone().into_messages() {
            let bytes = serde_json::to_vec(&message).unwrap();
            assert!(bytes.len() < 1 << 20);
            received.merge(serde_json::from_slice(&bytes).unwrap());
        }
        assert_eq!(received, known);
    }
}
