//! A set of public keys that verify tokens (a JWK set, RFC 7517).

use super::crypto::RSA_ALGORITHMS;
use super::{TokenError, check, wrong};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode_header};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// The signing keys of one issuer.
pub struct KeySet(Vec<SigningKey>);

struct SigningKey {
    id: Option<String>,
    key: DecodingKey,
    /// The algorithms that a token may name. They follow from the key, which prevents algorithm confusion.
    algorithms: Vec<Algorithm>,
}

#[derive(Deserialize)]
struct Document {
    keys: Vec<Value>,
}

impl KeySet {
    /// Parses a JWK set. Skips the keys that are for encryption, symmetric or of an unsupported kind. A set
    /// without keys is valid, because an issuer may withdraw all of them.
    pub fn parse(json: &[u8]) -> Result<KeySet, String> {
        let document: Document =
            serde_json::from_slice(json).map_err(|error| format!("the keys are not a JWK set: {error}"))?;
        Ok(KeySet(document.keys.iter().filter_map(SigningKey::parse).collect()))
    }

    /// Verifies a token with the key that its header names, or with any if it names none. The header's other
    /// ways to find a key, such as `jku` and `jwk`, are ignored.
    pub(super) fn verify<C: DeserializeOwned>(
        &self,
        token: &str,
        validation: &Validation,
    ) -> Result<C, TokenError> {
        if token.ends_with('.') {
            return Err(TokenError::Wrong("it has no signature".to_owned()));
        }
        let header = decode_header(token).map_err(wrong)?;
        if header.alg == Algorithm::EdDSA {
            return Err(TokenError::Wrong(
                "its algorithm EdDSA is not supported; use RS256 or ES256".to_owned(),
            ));
        }

        let mut result = Err(TokenError::UnknownKey);
        for key in self.0.iter().filter(|key| header.kid.is_none() || key.id == header.kid) {
            let validation = Validation { algorithms: key.algorithms.clone(), ..validation.clone() };
            result = check(token, &key.key, &validation);
            if result.is_ok() {
                break;
            }
        }
        result
    }
}

impl SigningKey {
    fn parse(jwk: &Value) -> Option<SigningKey> {
        let field = |name: &str| jwk.get(name)?.as_str();
        if field("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }

        let point = || DecodingKey::from_ec_components(field("x")?, field("y")?).ok();
        let (key, mut algorithms) = match (field("kty")?, field("crv")) {
            ("RSA", _) => {
                let key = DecodingKey::from_rsa_components(field("n")?, field("e")?).ok()?;
                (key, RSA_ALGORITHMS.iter().map(|(algorithm, _)| *algorithm).collect())
            }
            ("EC", Some("P-256")) => (point()?, vec![Algorithm::ES256]),
            ("EC", Some("P-384")) => (point()?, vec![Algorithm::ES384]),
            _ => return None,
        };

        if let Some(only) = field("alg") {
            algorithms.retain(|algorithm| only.parse().is_ok_and(|only: Algorithm| only == *algorithm));
        }
        (!algorithms.is_empty()).then(|| SigningKey { id: field("kid").map(str::to_owned), key, algorithms })
    }
}
