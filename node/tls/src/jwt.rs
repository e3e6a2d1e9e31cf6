//! Signed tokens that nobody has to store (JSON Web Tokens): those that the cluster key makes for administrators, and those of
//! Kubernetes' service accounts.

use crate::key::{ClusterKeys, Key, KeyId};
use crate::token::{Digest, digest_of};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::dangerous::insecure_decode_claims;
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::JwkSet;
use jsonwebtoken::{
    Algorithm, DecodingKey, DecodingKeyKind, EncodingKey, Validation, decode, decode_header,
    get_current_timestamp,
};
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P384_SHA384_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents,
    UnparsedPublicKey,
};
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::io;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio_rustls::rustls::SignatureScheme;

/// Who signs for administrators.
const ISSUER: &str = "balsa";
/// How long an administrator's token lasts, in seconds.
const ADMINISTRATOR_FOR: u64 = 3_600;
/// A token that lasts longer is refused, in seconds: nobody can revoke it.
const LONGEST: u64 = 86_400;
/// How far clocks may differ, in seconds.
const CLOCKS_APART: u64 = 60;
/// How many checked tokens are remembered. Beyond that, all are checked again.
const CHECKED_MAX: usize = 4_096;
/// The sizes of the numbers in a signature of P-256.
const HALF_BYTES: usize = 32;
/// The size of an uncompressed point of P-384.
const P384_POINT_BYTES: usize = 97;

/// What a valid token says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Proven {
    /// Who has it.
    pub name: String,
    /// When it ends, in seconds since 1970.
    pub ends: u64,
    /// The cluster key that signed it, if it is an administrator's.
    pub key: Option<KeyId>,
}

impl Proven {
    /// How long the token still lasts, by this machine's clock.
    pub fn left(&self) -> Duration {
        Duration::from_secs(self.ends.saturating_sub(get_current_timestamp()))
    }

    /// Whether it has ended.
    pub fn has_ended(&self) -> bool {
        self.ends <= get_current_timestamp()
    }
}

/// Tokens that were valid. To check one costs a hundred times as much as the rest of a request.
#[derive(Default)]
pub(crate) struct Checked(Mutex<HashMap<Digest, Proven>>);

impl Checked {
    fn known(&self) -> MutexGuard<'_, HashMap<Digest, Proven>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn remembered(&self, digest: &Digest) -> Option<Proven> {
        self.known().get(digest).filter(|proven| !proven.has_ended()).cloned()
    }

    /// What `token` proves, from memory or by `check`. It holds for as long as the keys that were used for that.
    pub(crate) fn or(
        &self,
        token: &str,
        check: impl FnOnce() -> Result<Option<Proven>, NotProven>,
    ) -> Result<Option<Proven>, NotProven> {
        let digest = digest_of(token);
        if let Some(proven) = self.remembered(&digest) {
            return Ok(Some(proven));
        }
        let proven = check()?;
        if let Some(proven) = &proven {
            let mut known = self.known();
            if known.len() >= CHECKED_MAX {
                known.clear();
            }
            known.insert(digest, proven.clone());
        }
        Ok(proven)
    }
}

/// Why a token proves nothing. For its user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NotProven {
    /// Nobody here knows the key that signed it.
    #[error("nobody here knows the key that signed this token")]
    UnknownKey,
    /// It is known, and wrong.
    #[error("{0}")]
    Wrong(String),
}

#[derive(Serialize, Deserialize)]
struct Claims {
    iss: String,
    sub: String,
    exp: u64,
}

/// A token for an administrator, who is called `name` in logs. It lasts for an hour.
pub fn admin_token(keys: &ClusterKeys, name: &str) -> io::Result<String> {
    let key = keys.first();
    let exp = get_current_timestamp() + ADMINISTRATOR_FOR;
    let claims = serde_json::to_string(&Claims { iss: ISSUER.to_owned(), sub: name.to_owned(), exp })?;
    let head = format!("{{\"alg\":\"ES256\",\"typ\":\"JWT\",\"kid\":\"{}\"}}", crate::key::name(&key.public));
    let message = format!("{}.{}", url_safe(head.as_bytes()), url_safe(claims.as_bytes()));
    let signer = key.private.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
    let signed = signer.and_then(|signer| signer.sign(message.as_bytes()).ok());
    let signature =
        signed.and_then(|der| fixed(&der)).ok_or_else(|| io::Error::other("the key cannot sign"))?;
    Ok(format!("{message}.{}", url_safe(&signature)))
}

/// Whether a text looks like a signed token.
pub fn is_signed_token(text: &str) -> bool {
    text.starts_with("eyJ") && text.bytes().filter(|byte| *byte == b'.').count() == 2
}

/// Checks an administrator's token. `Ok(None)`: it is another kind of token.
pub(crate) fn administrator(keys: &[Key], token: &str) -> Result<Option<Proven>, NotProven> {
    let said: Result<Claims, _> = insecure_decode_claims(token);
    if said.is_ok_and(|said| said.iss != ISSUER) {
        return Ok(None);
    }
    let signed_by = decode_header(token).map_err(wrong)?.kid;
    let key = keys.iter().find(|key| signed_by.as_deref() == Some(&crate::key::name(&key.public)));
    let key = key.ok_or(NotProven::UnknownKey)?;
    let mut validation = Validation::new(Algorithm::ES256);
    validation.set_issuer(&[ISSUER]);
    validation.validate_nbf = true;
    let Claims { sub, exp, .. } = check(token, &DecodingKey::from_ec_der(key.point()), &validation)?;
    Ok(Some(Proven { name: sub, ends: exp, key: Some(key.id) }))
}

/// The keys of a Kubernetes cluster, and for whom its tokens must be.
pub struct ServiceAccountKeys {
    checked: Checked,
    keys: JwkSet,
    validation: Validation,
}

impl ServiceAccountKeys {
    /// `keys`: what the API server has at `/openid/v1/jwks`. `own`: a token of that cluster, which names its issuer.
    /// `other_issuers` are accepted too.
    pub fn new(
        keys: &[u8],
        own: &str,
        other_issuers: &[String],
        audience: &str,
    ) -> Result<ServiceAccountKeys, String> {
        let said: Claims = insecure_decode_claims(own).map_err(|error| error.to_string())?;
        let mut validation = Validation::new(Algorithm::RS256);
        validation.set_issuer(&[&[said.iss], other_issuers].concat());
        validation.set_audience(&[audience]);
        validation.set_required_spec_claims(&["exp", "iss", "aud", "sub"]);
        validation.validate_nbf = true;
        let keys = serde_json::from_slice(keys).map_err(|error| error.to_string())?;
        Ok(ServiceAccountKeys { checked: Checked::default(), keys, validation })
    }

    /// Checks the token of a service account. Its name is `NAMESPACE/ACCOUNT`.
    pub fn check(&self, token: &str) -> Result<Proven, NotProven> {
        let proven = self.checked.or(token, || self.check_anew(token).map(Some))?;
        proven.ok_or(NotProven::UnknownKey)
    }

    /// What a token proves that has passed [`ServiceAccountKeys::check`] lately.
    pub fn remembered(&self, token: &str) -> Option<Proven> {
        self.checked.remembered(&digest_of(token))
    }

    fn check_anew(&self, token: &str) -> Result<Proven, NotProven> {
        let header = decode_header(token).map_err(wrong)?;
        let key = header.kid.as_deref().and_then(|kid| self.keys.find(kid)).ok_or(NotProven::UnknownKey)?;
        let key = DecodingKey::from_jwk(key).map_err(wrong)?;
        // Whatever the token says, its key decides how it must be signed.
        let algorithm = match key.kind() {
            DecodingKeyKind::RsaModulusExponent { .. } => Algorithm::RS256,
            DecodingKeyKind::SecretOrDer(point) if point.len() == P384_POINT_BYTES => Algorithm::ES384,
            DecodingKeyKind::SecretOrDer(_) => Algorithm::ES256,
        };
        let validation = Validation { algorithms: vec![algorithm], ..self.validation.clone() };
        let Claims { sub, exp, .. } = check(token, &key, &validation)?;
        let account = sub.strip_prefix("system:serviceaccount:").and_then(|name| name.split_once(':'));
        let (namespace, account) = account
            .ok_or_else(|| NotProven::Wrong(format!("it belongs to `{sub}`, which is no service account")))?;
        Ok(Proven { name: format!("{namespace}/{account}"), ends: exp, key: None })
    }
}

fn check(token: &str, key: &DecodingKey, validation: &Validation) -> Result<Claims, NotProven> {
    let _ = PROVIDER.install_default(); // fails if it has been done before
    let claims = decode::<Claims>(token, key, validation).map_err(|error| match error.kind() {
        ErrorKind::InvalidAudience => {
            let wanted: Vec<_> = validation.aud.iter().flatten().map(String::as_str).collect();
            let said: Result<ForWhom, _> = insecure_decode_claims(token);
            let said = said.map_or_else(|_| "somebody else".to_owned(), |said| said.aud.to_string());
            NotProven::Wrong(format!("it is for the audience {said}, and must be for {}", wanted.join(", ")))
        }
        _ => wrong(error),
    })?;
    if claims.claims.exp > get_current_timestamp() + LONGEST + CLOCKS_APART {
        return Err(NotProven::Wrong(
            "it lasts for more than 24 hours, and nobody could revoke it".to_owned(),
        ));
    }
    Ok(claims.claims)
}

#[derive(Deserialize)]
struct ForWhom {
    aud: serde_json::Value,
}

fn wrong(error: Error) -> NotProven {
    NotProven::Wrong(match error.kind() {
        ErrorKind::ExpiredSignature => "it has ended, by this node's clock".to_owned(),
        ErrorKind::ImmatureSignature => "it is not valid yet, by this node's clock".to_owned(),
        ErrorKind::InvalidSignature => "its signature is wrong".to_owned(),
        ErrorKind::InvalidAlgorithm => "it is not signed as its key wants".to_owned(),
        ErrorKind::InvalidIssuer => {
            "another Kubernetes cluster has issued it; if this one has several issuers, list them in `kubernetes_issuers`".to_owned()
        }
        ErrorKind::Base64(_) | ErrorKind::Utf8(_) | ErrorKind::InvalidToken => {
            "it is incomplete or mistyped".to_owned()
        }
        _ => format!("it cannot be read ({error})"),
    })
}

fn url_safe(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

/// A signature as tokens have it: both numbers with all their digits.
fn fixed(der: &[u8]) -> Option<[u8; 2 * HALF_BYTES]> {
    let number = |bytes: &[u8], at: usize| {
        let length = usize::from(*bytes.get(at + 1)?);
        let digits = bytes.get(at + 2..at + 2 + length)?;
        let digits = &digits[digits.len().saturating_sub(HALF_BYTES)..]; // one more may say that it is positive
        Some((digits.to_vec(), at + 2 + length))
    };
    let mut signature = [0; 2 * HALF_BYTES];
    let (first, end) = number(der, 2)?;
    let (second, _) = number(der, end)?;
    signature[HALF_BYTES - first.len()..HALF_BYTES].copy_from_slice(&first);
    signature[2 * HALF_BYTES - second.len()..].copy_from_slice(&second);
    Some(signature)
}

/// Has the library check signatures with ring, as TLS does. It never signs.
static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_: &Algorithm, _: &EncodingKey| -> Result<Box<dyn JwtSigner>, Error> {
        Err(ErrorKind::UnsupportedAlgorithm.into())
    },
    verifier_factory: |algorithm, key| match algorithm {
        Algorithm::ES256 | Algorithm::ES384 | Algorithm::RS256 => {
            Ok(Box::new(Ring { algorithm: *algorithm, key: key.clone() }))
        }
        _ => Err(ErrorKind::UnsupportedAlgorithm.into()),
    },
    key_utils: KeyUtils::new_unimplemented(),
};

struct Ring {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl signature::Verifier<Vec<u8>> for Ring {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let verified = match (self.algorithm, self.key.kind()) {
            (Algorithm::ES256, DecodingKeyKind::SecretOrDer(point)) => {
                UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(message, signature)
            }
            (Algorithm::ES384, DecodingKeyKind::SecretOrDer(point)) => {
                UnparsedPublicKey::new(&ECDSA_P384_SHA384_FIXED, point).verify(message, signature)
            }
            (Algorithm::RS256, DecodingKeyKind::RsaModulusExponent { n, e }) => {
                RsaPublicKeyComponents { n, e }.verify(&RSA_PKCS1_2048_8192_SHA256, message, signature)
            }
            _ => return Err(signature::Error::new()),
        };
        verified.map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for Ring {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::new_key;

    fn keys() -> ClusterKeys {
        ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap()
    }

    /// A token with these parts, signed by a cluster's key.
    fn signed(keys: &ClusterKeys, head: &str, claims: &str) -> String {
        let message = format!("{}.{}", url_safe(head.as_bytes()), url_safe(claims.as_bytes()));
        let signer = keys.first().private.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).unwrap();
        let signature = fixed(&signer.sign(message.as_bytes()).unwrap()).unwrap();
        format!("{message}.{}", url_safe(&signature))
    }

    #[test]
    fn whoever_has_the_key_is_an_administrator() {
        let (own, other) = (keys(), keys());
        for _ in 0..64 {
            // The numbers in signatures have different lengths.
            let token = admin_token(&own, "alice").unwrap();
            assert!(is_signed_token(&token));
            assert_eq!(administrator(own.all(), &token).unwrap().unwrap().name, "alice");
        }
        let token = admin_token(&other, "mallory").unwrap();
        assert_eq!(administrator(own.all(), &token), Err(NotProven::UnknownKey));
    }

    #[test]
    fn a_token_that_is_bent_early_ended_or_too_long_lived_proves_nothing() {
        let own = keys();
        let kid = &own.names()[0];
        let now = get_current_timestamp();
        let claims = |exp: u64| format!("{{\"iss\":\"balsa\",\"sub\":\"a\",\"exp\":{exp}}}");
        let head = |alg: &str| format!("{{\"alg\":\"{alg}\",\"kid\":\"{kid}\"}}");
        let good = signed(&own, &head("ES256"), &claims(now + 60));
        assert!(administrator(own.all(), &good).unwrap().is_some());
        let bent =
            good.replace(&url_safe(claims(now + 60).as_bytes()), &url_safe(claims(now + 61).as_bytes()));
        let early = claims(now + 900).replace('}', &format!(",\"nbf\":{}}}", now + 600));
        for (token, says) in [
            (signed(&own, &head("ES256"), &early), "it is not valid yet"),
            (bent, "its signature is wrong"),
            (signed(&own, &head("ES256"), &claims(now - 120)), "it has ended"),
            (signed(&own, &head("ES256"), &claims(now + 2 * LONGEST)), "more than 24 hours"),
            (signed(&own, &head("HS256"), &claims(now + 60)), "not signed as its key wants"),
            (signed(&own, &head("none"), &claims(now + 60)), "cannot be read"),
            (good[..good.len() - 8].to_owned(), ""), // its signature is wrong, or no Base64 any more
        ] {
            let why = administrator(own.all(), &token).unwrap_err().to_string();
            assert!(why.contains(says), "{token}: {why}");
        }
    }

    #[test]
    fn a_cluster_may_sign_with_es384() {
        use ring::signature::{ECDSA_P384_SHA384_FIXED_SIGNING as SIGNING, EcdsaKeyPair, KeyPair};
        let random = ring::rand::SystemRandom::new();
        let pkcs8 = EcdsaKeyPair::generate_pkcs8(&SIGNING, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(&SIGNING, pkcs8.as_ref(), &random).unwrap();
        let (x, y) = key.public_key().as_ref()[1..].split_at(P384_POINT_BYTES / 2);
        let jwk = serde_json::json!({
            "kty": "EC", "crv": "P-384", "alg": "ES384", "use": "sig", "kid": "k", "x": url_safe(x), "y": url_safe(y),
        });
        let claims = serde_json::json!({
            "iss": "https://k8s", "aud": ["balsa"], "sub": "system:serviceaccount:shop:web", "exp": get_current_timestamp() + 60,
        });
        let head = url_safe(br#"{"alg":"ES384","kid":"k"}"#);
        let message = format!("{head}.{}", url_safe(claims.to_string().as_bytes()));
        let token = |signed: &str| {
            format!("{message}.{}", url_safe(key.sign(&random, signed.as_bytes()).unwrap().as_ref()))
        };
        let jwks = serde_json::json!({ "keys": [jwk] }).to_string();
        let accounts = ServiceAccountKeys::new(jwks.as_bytes(), &token(&message), &[], "balsa").unwrap();
        assert_eq!(accounts.check(&token(&message)).unwrap().name, "shop/web");
        assert_eq!(
            accounts.check(&token("other")),
            Err(NotProven::Wrong("its signature is wrong".to_owned()))
        );
    }

    #[test]
    fn a_service_account_is_known_by_the_keys_of_its_cluster() {
        let own = keys();
        let (x, y) = own.first().point()[1..].split_at(HALF_BYTES);
        let jwks = format!(
            "{{\"keys\":[{{\"kty\":\"EC\",\"crv\":\"P-256\",\"kid\":\"k\",\"x\":\"{}\",\"y\":\"{}\"}}]}}",
            url_safe(x),
            url_safe(y)
        );
        let now = get_current_timestamp();
        let token = |kid: &str, iss: &str, aud: &str, sub: &str| {
            let claims = format!(
                "{{\"iss\":\"{iss}\",\"aud\":[\"{aud}\"],\"sub\":\"{sub}\",\"exp\":{},\"nbf\":{now}}}",
                now + 60
            );
            signed(&own, &format!("{{\"alg\":\"ES256\",\"kid\":\"{kid}\"}}"), &claims)
        };
        let web = "system:serviceaccount:shop:web";
        let accounts = ServiceAccountKeys::new(
            jwks.as_bytes(),
            &token("k", "https://k8s", "api", web),
            &["https://old".to_owned()],
            "balsa.db.svc",
        )
        .unwrap();
        let good = token("k", "https://k8s", "balsa.db.svc", web);
        assert_eq!(accounts.remembered(&good), None);
        assert_eq!(accounts.check(&good).unwrap().name, "shop/web");
        assert_eq!(accounts.remembered(&good).unwrap().name, "shop/web");
        assert_eq!(accounts.check(&token("k", "https://old", "balsa.db.svc", web)).unwrap().name, "shop/web");
        let (nbf, exp) = (now + 600, now + 900);
        let early = serde_json::json!({ "iss": "https://k8s", "aud": "balsa.db.svc", "sub": web, "nbf": nbf, "exp": exp });
        let early = signed(&own, "{\"alg\":\"ES256\",\"kid\":\"k\"}", &early.to_string());
        assert_eq!(
            accounts.check(&token("l", "https://k8s", "balsa.db.svc", web)),
            Err(NotProven::UnknownKey)
        );
        for (token, says) in [
            (
                token("k", "https://k8s", "api", web),
                "for the audience [\"api\"], and must be for balsa.db.svc",
            ),
            (early, "it is not valid yet"),
            (token("k", "https://other", "balsa.db.svc", web), "another Kubernetes cluster"),
            (token("k", "https://k8s", "balsa.db.svc", "alice"), "no service account"),
        ] {
            let why = accounts.check(&token).unwrap_err().to_string();
            assert!(why.contains(says) && accounts.remembered(&token).is_none(), "{why}");
        }
    }
}
