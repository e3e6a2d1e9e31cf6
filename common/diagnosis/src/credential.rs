//! The rule for announcing that a token or a certificate expires.
//!
//! A credential is announced during its *notice period*, and after its expiry, if a client still relies on it.
//! Status, the metrics and the alerts all follow this rule.

use crate::rules::FindingCode;
use balsa_wire::duration::spoken;
use balsa_wire::verdict::Finding;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

const HOUR_MS: u64 = 3_600_000;
/// A credential with a shorter lifetime is taken to be renewed by a program.
pub const SHORT_LIFETIME_MS: u64 = 24 * HOUR_MS;
/// The notice period is a quarter of the lifetime, up to this.
const NOTICE_MS_MAX: u64 = 14 * 24 * HOUR_MS;
/// The number of credentials of one kind that status names.
const NAMED_MAX: usize = 10;

/// The kinds of credentials that expire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// A token that Balsa has issued.
    Token,
    /// A token of a Kubernetes service account.
    ServiceAccountToken,
    /// The certificate of a client of the etcd API.
    ClientCertificate,
    /// A certificate of the chain in the setting `tls`.
    ServerCertificate,
    /// A certificate in the setting `etcd_client_ca`.
    ClientCa,
}

impl Kind {
    /// Every kind, in the order of the metrics' labels.
    pub const ALL: [Kind; 5] = [
        Kind::Token,
        Kind::ServiceAccountToken,
        Kind::ClientCertificate,
        Kind::ServerCertificate,
        Kind::ClientCa,
    ];

    /// Returns the kind's name in the metrics and in messages.
    pub fn label(self) -> &'static str {
        match self {
            Kind::Token => "token",
            Kind::ServiceAccountToken => "service_account_token",
            Kind::ClientCertificate => "client_certificate",
            Kind::ServerCertificate => "server_certificate",
            Kind::ClientCa => "client_ca",
        }
    }
}

/// A token or a certificate, at one point in time.
#[derive(Clone, Debug)]
pub struct Credential {
    /// The kind of credential.
    pub kind: Kind,
    /// The principal, or the subject of a member's certificate.
    pub name: String,
    /// A token's ID, or the subject of the intermediate CA that limits a client certificate. Otherwise empty.
    pub detail: String,
    /// The slot of the member that has the certificate in its settings.
    pub slot: Option<u32>,
    /// The time from its creation to its expiry, if both are known.
    pub lifetime_ms: Option<u64>,
    /// Negative after the expiry, and [`i64::MAX`] without one.
    pub remaining_ms: i64,
    /// The time since a client last presented it, even in vain. `None` if no member has seen that.
    pub idle_ms: Option<u64>,
}

impl Credential {
    /// Returns whether the notice period has begun.
    pub fn is_due(&self) -> bool {
        self.remaining_ms < self.notice_ms().cast_signed()
    }

    /// Says when the credential expires or has expired, as the predicate of a sentence.
    pub(crate) fn expiry(&self) -> String {
        let time = spoken(self.remaining_ms.unsigned_abs());
        if self.remaining_ms > 0 { format!("expires in {time}") } else { format!("expired {time} ago") }
    }

    fn notice_ms(&self) -> u64 {
        self.lifetime_ms.map_or(NOTICE_MS_MAX, |lifetime_ms| NOTICE_MS_MAX.min(lifetime_ms / 4))
    }

    /// Returns whether a client would lose its access at the expiry, or has lost it. `successors` are the
    /// principal's other credentials of this kind that last longer.
    fn is_relied_on(&self, successors: &[&Credential]) -> bool {
        let Some(idle_ms) = self.idle_ms.filter(|idle_ms| *idle_ms < 2 * self.notice_ms()) else {
            return false;
        };
        if successors.is_empty() {
            return true;
        }

        // A program may keep a short-lived token to its last moment, and switch when it is rejected.
        let switch_ms = HOUR_MS.min(self.notice_ms() / 4);
        let is_short_lived = self.lifetime_ms.is_some_and(|lifetime_ms| lifetime_ms < SHORT_LIFETIME_MS);
        let was_presented_late = self.remaining_ms.saturating_add_unsigned(idle_ms + switch_ms) < 0;
        if is_short_lived && !was_presented_late {
            return false;
        }

        // A successor helps only once the clients have moved to it.
        let is_used_later =
            |successor: &&Credential| successor.idle_ms.is_some_and(|its_ms| its_ms < idle_ms);
        idle_ms < switch_ms || !successors.iter().any(is_used_later)
    }
}

/// Returns the credentials with an end date that a client or a member relies on, the most urgent first.
pub fn relied_on(all: &[Credential]) -> Vec<&Credential> {
    let mut families: HashMap<(Kind, &str, Option<u32>), Vec<&Credential>> = HashMap::new();
    for credential in all {
        families.entry((credential.kind, &credential.name, credential.slot)).or_default().push(credential);
    }

    let mut found = Vec::new();
    for family in families.values_mut() {
        family.sort_by_key(|credential| credential.remaining_ms);
        for credential in family.iter().filter(|credential| credential.remaining_ms != i64::MAX) {
            let first_successor =
                family.partition_point(|other| other.remaining_ms <= credential.remaining_ms);
            if credential.is_relied_on(&family[first_successor..]) {
                found.push(*credential);
            }
        }
    }
    found.sort_by_key(|credential| (credential.remaining_ms, credential.slot, &credential.detail));
    found
}

/// Returns a note for each due credential of one kind, which `describe` words. Beyond [`NAMED_MAX`], they are only
/// counted.
pub(crate) fn announce(
    credentials: &[Credential],
    kind: Kind,
    code: FindingCode,
    describe: impl Fn(&Credential) -> Finding,
) -> Vec<Finding> {
    let mut due = credentials.iter().filter(|credential| credential.kind == kind && credential.is_due());
    let mut notes = Vec::from_iter(due.by_ref().take(NAMED_MAX).map(describe));

    let unnamed = due.count();
    if unnamed > 0 {
        let sentence = format!(
            "Further credentials of the kind `{}` that have expired or expire soon: {unnamed}. They are named once \
             the more urgent ones are replaced.",
            kind.label()
        );
        notes.push(code.note(sentence, Vec::new()));
    }
    notes
}

#[cfg(test)]
mod tests;
