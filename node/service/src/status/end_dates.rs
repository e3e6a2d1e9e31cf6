//! The end dates of tokens and certificates, for status and the metrics.

use crate::context::RequestContext;
use crate::gossip::{Facts, Moment, TokenFacts};
use crate::read::authorized_view::AuthorizedView;
use crate::state::Service;
use balsa_diagnosis::credential::{self, Credential, Kind};
use balsa_engine::status::Status;
use balsa_store::View;
use std::time::Duration;

/// A member whose store is older than this leaves the clients' credentials to the others.
const STORE_AGE_MAX: Duration = Duration::from_secs(3);
/// It still does for this long afterwards, until their gossip has arrived.
const GOSSIP_WAIT: Duration = Duration::from_secs(15);

impl Service {
    /// Records that this node has created a token.
    pub fn observe_new_token(&self, id: &str, ttl_ms: Option<u64>) {
        let created = Some(Moment::now(&self.handle.status()));
        let tokens = [(id.to_owned(), TokenFacts { created, ttl_ms, ..TokenFacts::default() })].into();
        self.gossip.observe(Facts { tokens, ..Facts::default() });
    }

    /// Forgets the credentials that no longer matter, and updates the metrics about the others.
    pub fn review_credentials(&self, status: &Status) {
        let view = self.view();
        if status.caught_up && view.damage().is_none() {
            self.gossip.state().known.prune(view.access(), status);
        }

        // Each member exports its own certificates, so that an alert names the right one.
        let all = self.credentials(&view, status);
        let mut relied_on = credential::relied_on(&all);
        relied_on.retain(|credential| credential.slot.is_none_or(|slot| slot == status.slot));

        let now_ms = balsa_shell::recent::now_ms().cast_signed();
        for (at, kind) in Kind::ALL.into_iter().enumerate() {
            let of_kind = || relied_on.iter().filter(|credential| credential.kind == kind);
            let first_end_ms = of_kind().next().map_or(0, |first| now_ms.saturating_add(first.remaining_ms));
            let due = of_kind().filter(|credential| credential.is_due()).count();

            self.metrics.credential_ends[at].set(first_end_ms / 1_000);
            self.metrics.credentials_expiring[at].set(i64::try_from(due).unwrap_or(i64::MAX));
        }
    }

    fn credentials(&self, view: &View, status: &Status) -> Vec<Credential> {
        self.gossip.sample(status);
        let mut all = self.gossip.state().known.credentials(view.access(), status);

        // A member that was away still has the credentials that were replaced, and lacks their successors.
        let is_current = status.caught_up && view.damage().is_none() && (self.applied_age)() <= STORE_AGE_MAX;
        let current_for = self.gossip.state().current_for(is_current);
        let wait = if status.members.len() > 1 { GOSSIP_WAIT } else { Duration::ZERO };
        if current_for.is_none_or(|time| time < wait) {
            all.retain(|credential| credential.slot.is_some());
        }
        all
    }
}

impl RequestContext {
    /// Returns the credentials that a client or a member relies on, as far as the caller may know.
    pub(super) fn credential_facts(&self, latest: &AuthorizedView<'_>, status: &Status) -> Vec<Credential> {
        let caller = latest.caller();
        let may_know = |credential: &Credential| {
            credential.slot.is_some() || caller.rights().is_admin() || caller.name() == credential.name
        };

        let all = self.service.credentials(latest.view(), status);
        credential::relied_on(&all).into_iter().filter(|credential| may_know(credential)).cloned().collect()
    }
}
