//! Verification of Kubernetes service account tokens. `balsa_node::kubernetes` supplies the signing keys.

use super::signing_keys::{SigningKeys, VerifyError};
use balsa_tls::jwt::{ServiceAccountKeys, VerifiedToken};

/// The verifier of service account tokens.
pub struct ServiceAccounts {
    audience: String,
    keys: SigningKeys<ServiceAccountKeys>,
}

impl ServiceAccounts {
    /// Creates a verifier that accepts service account tokens for `audience`.
    pub fn new(audience: String) -> ServiceAccounts {
        ServiceAccounts { audience, keys: SigningKeys::default() }
    }

    /// Returns the audience that service account tokens must have.
    pub fn audience(&self) -> &str {
        &self.audience
    }

    /// Returns the keys that sign service account tokens.
    pub fn keys(&self) -> &SigningKeys<ServiceAccountKeys> {
        &self.keys
    }

    /// Returns the cached verification result for a service account token that was verified recently.
    pub(crate) fn remembered(&self, token: &str) -> Option<VerifiedToken> {
        self.keys.with_verifier(|keys| keys.remembered(token))
    }

    /// Verifies a service account token.
    pub(crate) fn check(&self, token: &str) -> Result<VerifiedToken, VerifyError> {
        self.keys.verify(token, |keys| keys.check(token))
    }
}
