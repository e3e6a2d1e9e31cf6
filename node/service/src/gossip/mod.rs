//! Gossip: the facts that members observe and tell each other outside the log.
//!
//! They say when each credential was last used, and which certificates and token issuers the members have.
//! They serve only status and the metrics, so they may be late or incomplete, and
//! need no feature level. [`Gossip`] holds them, and the server's task of the same name sends and saves them.

mod facts;

pub use facts::{Dated, Facts, Importance, Moment, TokenFacts};

use balsa_engine::status::Status;
use parking_lot::{Mutex, MutexGuard, RwLock};
use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The facts that this node knows.
#[derive(Default)]
pub struct Gossip {
    state: Mutex<State>,
    /// The IDs of the tokens in use.
    pub(crate) tokens: InUse<String>,
    /// The credentials in use that the cluster does not store.
    pub presented: InUse<Dated>,
    /// The certificates in this node's settings.
    pub certificates: Mutex<Vec<Dated>>,
}

/// The facts that this node knows, and those that it has yet to send.
#[derive(Default)]
pub struct State {
    /// The facts from all members, including this node.
    pub known: Facts,
    /// This node's own observations that the other members have not been sent yet.
    pub news: Facts,
    /// Whether an unsent fact should not wait for the next round.
    pub has_major_news: bool,
    /// Whether a major fact has not been saved yet.
    pub is_unsaved: bool,
    current_since: Option<Instant>,
}

impl State {
    /// Records whether this node is up to date with the cluster, and returns for how long it has been.
    pub(crate) fn current_for(&mut self, is_current: bool) -> Option<Duration> {
        self.current_since = is_current.then(|| self.current_since.unwrap_or_else(Instant::now));
        self.current_since.map(|since| since.elapsed())
    }
}

impl Gossip {
    /// Locks the state.
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Adds this node's own observations.
    pub(crate) fn observe(&self, facts: Facts) {
        let mut state = self.state();
        let is_major = state.known.merge(facts.clone()) == Importance::Major;
        state.news.merge(facts);
        state.has_major_news |= is_major;
        state.is_unsaved |= is_major;
    }

    /// Adds the facts that another member has sent.
    pub fn hear(&self, facts: Facts) {
        let mut state = self.state();
        state.is_unsaved |= state.known.merge(facts) == Importance::Major;
    }

    /// Observes the credentials that have been in use since the last call, and this node's certificates.
    pub fn sample(&self, status: &Status) {
        // A node that is starting does not know the cluster's time yet.
        let Some(node) = status.node.filter(|_| status.caught_up) else { return };
        let now = Moment::now(status);
        let used = TokenFacts { first_use: Some(now), last_use: Some(now), ..TokenFacts::default() };

        let mut facts = Facts {
            tokens: self.tokens.sample().into_iter().map(|id| (id, used)).collect(),
            presented: self.presented.sample().into_iter().map(|credential| (credential, now)).collect(),
            ..Facts::default()
        };

        let own = self.certificates.lock().clone();
        if self.state().known.certificates_of(node.0) != own {
            facts.certificates.insert(node.0, (now, own));
        }
        self.observe(facts);
    }
}

/// A set of credentials that requests and connections mark as used.
pub struct InUse<T>(RwLock<HashSet<Arc<T>>>);

impl<T> Default for InUse<T> {
    fn default() -> Self {
        InUse(RwLock::default())
    }
}

impl<T: Clone + Eq + Hash> InUse<T> {
    /// Marks a credential as used, until the returned guard is dropped.
    pub fn mark(&self, credential: &T) -> Arc<T> {
        if let Some(guard) = self.0.read().get(credential) {
            return Arc::clone(guard);
        }

        let mut all = self.0.write();
        let guard = all.get(credential).cloned().unwrap_or_else(|| Arc::new(credential.clone()));
        all.insert(Arc::clone(&guard));
        guard
    }

    /// Returns the marked credentials, and unmarks those without a guard.
    fn sample(&self) -> Vec<T> {
        let mut all = self.0.write();
        let marked = all.iter().map(|guard| T::clone(guard)).collect();
        all.retain(|guard| Arc::strong_count(guard) > 1);
        marked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_counts_once_and_a_stream_for_as_long_as_it_lasts() {
        let in_use = InUse::default();
        drop(in_use.mark(&"request"));
        assert_eq!(in_use.sample(), ["request"]);

        let stream = in_use.mark(&"stream");
        assert_eq!([in_use.sample(), in_use.sample()], [["stream"]; 2]);
        drop(stream);
        in_use.sample();
        assert!(in_use.sample().is_empty());
    }
}
