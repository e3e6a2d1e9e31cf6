//! Verification of Kubernetes service account tokens.
//!
//! Tokens are verified locally against the cluster's signing keys, so authentication works while the API
//! server is down. [`crate::kubernetes`] fetches the keys, and fetches them again when a token is signed with
//! an unknown key.

use arc_swap::ArcSwapOption;
use balsa_tls::jwt::{ServiceAccountKeys, TokenError, VerifiedToken};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How long fetched signing keys are considered complete. During this time, a token signed with an unknown
/// key does not trigger another fetch.
const COMPLETE_FOR: Duration = Duration::from_secs(10);

/// The keys that sign service account tokens.
pub struct ServiceAccounts {
    audience: String,
    known: ArcSwapOption<Known>,
    /// Why the last attempt to fetch the signing keys failed.
    failure: ArcSwapOption<String>,
    wanted: Notify,
}

struct Known {
    keys: ServiceAccountKeys,
    /// When the signing keys were fetched, or `None` if an earlier process fetched them.
    fetched: Option<Instant>,
}

/// The reason why a service account token was not accepted.
pub(in crate::service) enum VerifyError {
    /// The service account token is not valid.
    Invalid(TokenError),
    /// The token cannot be verified until the signing keys are fetched again. Contains the reason why they
    /// are unknown.
    Unverifiable(String),
}

impl ServiceAccounts {
    /// Creates a verifier that accepts service account tokens for `audience`.
    pub fn new(audience: String) -> ServiceAccounts {
        ServiceAccounts {
            audience,
            known: ArcSwapOption::empty(),
            failure: ArcSwapOption::empty(),
            wanted: Notify::new(),
        }
    }

    /// Returns the audience that service account tokens must have.
    pub fn audience(&self) -> &str {
        &self.audience
    }

    /// Verifies tokens with these signing keys from now on. `are_fresh` says whether they were fetched just
    /// now.
    pub fn learn(&self, keys: ServiceAccountKeys, are_fresh: bool) {
        let fetched = are_fresh.then(Instant::now);
        self.known.store(Some(Arc::new(Known { keys, fetched })));
        self.failure.store(None);
    }

    /// Records why the signing keys cannot be fetched, to tell callers whose tokens cannot be verified.
    pub fn fail(&self, why: String) {
        self.failure.store(Some(Arc::new(why)));
    }

    /// Resolves once a token needs signing keys that may not have been fetched yet.
    pub async fn wanted(&self) {
        self.wanted.notified().await;
    }

    /// Returns the cached verification result for a service account token that was verified recently.
    pub(in crate::service) fn remembered(&self, token: &str) -> Option<VerifiedToken> {
        self.known.load().as_ref()?.keys.remembered(token)
    }

    /// Verifies a service account token.
    pub(in crate::service) fn check(&self, token: &str) -> Result<VerifiedToken, VerifyError> {
        let known = self.known.load();
        let Some(known) = known.as_ref() else { return Err(self.request_keys()) };

        let are_complete = || known.fetched.is_some_and(|fetched| fetched.elapsed() <= COMPLETE_FOR);
        match known.keys.check(token) {
            Ok(verified) => Ok(verified),
            // The cluster may have a new signing key.
            Err(TokenError::UnknownKey) if !are_complete() => Err(self.request_keys()),
            Err(why) => Err(VerifyError::Invalid(why)),
        }
    }

    /// Triggers a fetch of the signing keys, and returns the error for the token that needs them.
    fn request_keys(&self) -> VerifyError {
        self.wanted.notify_one();
        VerifyError::Unverifiable(match &*self.failure.load() {
            Some(why) => format!("cannot be read ({why})"),
            None => "are not known yet".to_owned(),
        })
    }
}
