//! The cluster key file: one or more private keys in PEM format. The node authenticates with the first key
//! and trusts all of them, which allows key rotation without downtime.

use balsa_wire::base64;
use balsa_wire::secrets;
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, EcdsaKeyPair};
use std::fmt;
use std::sync::Arc;
use tokio_rustls::rustls::SignatureScheme;
use tokio_rustls::rustls::crypto::ring::sign::any_ecdsa_type;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{PrivateKeyDer, SubjectPublicKeyInfoDer};
use tokio_rustls::rustls::sign::SigningKey;

/// The number of Base64 characters per PEM line.
const PEM_LINE: usize = 64;
/// The length of an uncompressed P-256 point, which forms the end of the DER-encoded public key.
const POINT_BYTES: usize = 65;

/// An error from parsing or generating a cluster key.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum KeyError {
    /// The file contains no private key.
    #[error("it has no private key; `balsa-node new-key` makes one")]
    None,
    /// The file is not valid PEM.
    #[error("it is damaged: {0}")]
    Damaged(String),
    /// The key at this position, counted from 1, is not an ECDSA P-256 key.
    #[error("key number {0} in it is not an ECDSA P-256 key; generate one with `balsa-node new-key`")]
    Kind(usize),
    /// The operating system's random number generator failed.
    #[error("the system's random number generator failed")]
    Random,
}

/// The keys from a cluster key file. Never empty.
#[derive(Clone)]
pub struct ClusterKeys(Vec<Key>);

/// A short fingerprint of a cluster key: the first four bytes of the public key's SHA-256 digest. It tells
/// keys apart, but is too short to authenticate anyone.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyId([u8; 4]);

impl KeyId {
    pub(crate) fn of(public: &[u8]) -> KeyId {
        let digest = digest(&SHA256, public);
        KeyId(std::array::from_fn(|at| digest.as_ref()[at]))
    }
}

/// A single cluster key pair.
#[derive(Clone)]
pub(crate) struct Key {
    pub(crate) id: KeyId,
    pub(crate) public: SubjectPublicKeyInfoDer<'static>,
    pub(crate) private: Arc<dyn SigningKey>,
    /// A key for message authentication codes, derived from the private key.
    pub(crate) mac: hmac::Key,
}

impl Key {
    /// Loads a private key. Returns `None` unless it is an ECDSA P-256 key.
    fn from_der(der: &PrivateKeyDer<'_>) -> Option<Key> {
        let private = any_ecdsa_type(der).ok()?;
        let is_p256 = private.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]).is_some();
        if !is_p256 {
            return None;
        }
        let public = private.public_key()?.into_owned();

        // Derive the MAC key, so that the signing key itself is not used for a second purpose.
        let derived = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, der.secret_der()), b"balsa mac");
        let mac = hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref());
        Some(Key { id: KeyId::of(&public), public, private, mac })
    }

    /// Returns the public key as an uncompressed curve point.
    pub(crate) fn point(&self) -> &[u8] {
        &self.public[self.public.len() - POINT_BYTES..]
    }
}

/// Generates a cluster key, and returns it as the PEM text of a key file.
pub fn new_key() -> Result<String, KeyError> {
    let generated = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_ASN1_SIGNING, &SystemRandom::new());
    let text = base64::encode(generated.map_err(|_| KeyError::Random)?.as_ref());

    let mut file = "-----BEGIN PRIVATE KEY-----\n".to_owned();
    let mut rest = text.as_str();
    while !rest.is_empty() {
        let (line, more) = rest.split_at(rest.len().min(PEM_LINE));
        file += line;
        file.push('\n');
        rest = more;
    }
    Ok(file + "-----END PRIVATE KEY-----\n")
}

impl ClusterKeys {
    /// Parses the contents of a cluster key file.
    pub fn parse(file: &[u8]) -> Result<ClusterKeys, KeyError> {
        let mut keys = Vec::new();
        for section in PrivateKeyDer::pem_slice_iter(secrets::text_of(file).as_bytes()) {
            let der = section.map_err(|error| KeyError::Damaged(error.to_string()))?;
            let key = Key::from_der(&der).ok_or(KeyError::Kind(keys.len() + 1))?;
            keys.push(key);
        }
        if keys.is_empty() { Err(KeyError::None) } else { Ok(ClusterKeys(keys)) }
    }

    /// Returns the keys' fingerprints in hexadecimal, in file order.
    pub fn names(&self) -> Vec<String> {
        self.0.iter().map(|key| name(&key.public)).collect()
    }

    pub(crate) fn first(&self) -> &Key {
        &self.0[0]
    }

    pub(crate) fn all(&self) -> &[Key] {
        &self.0
    }

    pub(crate) fn public(&self) -> impl Iterator<Item = &SubjectPublicKeyInfoDer<'static>> {
        self.0.iter().map(|key| &key.public)
    }
}

impl fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ClusterKeys").field(&self.names()).finish()
    }
}

/// Returns the fingerprint of a public key in hexadecimal, for logs and messages.
pub(crate) fn name(public: &[u8]) -> String {
    KeyId::of(public).0.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_file_tolerates_bom_crlf_and_surrounding_text() {
        let (one, two) = (new_key().unwrap(), new_key().unwrap());
        let names = |file: &str| ClusterKeys::parse(file.as_bytes()).unwrap().names();
        let (first, second) = (names(&one).remove(0), names(&two).remove(0));
        assert_ne!(first, second);
        for file in [
            format!("{one}{two}"),
            format!("\u{feff}{one}\n\n{two}"),
            format!("since May\n{one}before\n{two}").replace('\n', "\r\n"),
        ] {
            assert_eq!(names(&file), [first.clone(), second.clone()], "{file}");
        }
    }

    #[test]
    fn invalid_key_file_reports_the_cause() {
        let key = new_key().unwrap();
        let certificate = key.replace("PRIVATE KEY", "CERTIFICATE");
        for (file, says) in [
            ("", "has no private key"),
            (certificate.as_str(), "has no private key"),
            (&key[..100], "damaged"),
            (&key.replace("MIGH", "MIGX"), "key number 1"),
        ] {
            let why = ClusterKeys::parse(file.as_bytes()).unwrap_err().to_string();
            assert!(why.contains(says), "{file}: {why}");
        }
    }
}
