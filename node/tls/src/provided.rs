//! Certificates that the operator provides: one for the node, and authorities for those of clients.

use balsa_wire::secrets;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{self, RootCertStore};
use x509_parser::x509::X509Version;

/// See above.
#[derive(Clone, Default, Debug)]
pub struct Provided {
    /// Shown to clients that ask for one of its names.
    pub certificate: Option<OwnCertificate>,
    /// Whose certificates prove a client's name, where HTTP/2 is spoken.
    pub authorities: Option<Authorities>,
}

/// A certificate with its chain and its key.
#[derive(Clone, Debug)]
pub struct OwnCertificate {
    pub(crate) certified: Arc<CertifiedKey>,
    /// When it ends.
    pub ends: SystemTime,
    begins: SystemTime,
    /// Its validity, as text.
    period: String,
    has_alternative_names: bool,
}

/// Checks the certificates of clients that have one.
#[derive(Clone, Debug)]
pub struct Authorities(pub(crate) Arc<dyn ClientCertVerifier>);

impl OwnCertificate {
    /// Reads both as PEM. They must belong together.
    pub fn parse(chain: &[u8], key: &[u8]) -> io::Result<OwnCertificate> {
        let chain = certificates(chain)?;
        let (_, own) = x509_parser::parse_x509_certificate(&chain[0]).map_err(io::Error::other)?;
        if own.version() != X509Version::V3 {
            return Err(io::Error::other(
                "the first certificate is not X.509 version 3; issue it with a subject alternative name (SAN)",
            ));
        }
        let time = |seconds: i64| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.max(0).unsigned_abs());
        let (begins, ends) = (own.validity().not_before, own.validity().not_after);
        let has_alternative_names = matches!(own.subject_alternative_name(), Ok(Some(_)));
        let provider = ring::default_provider();
        let key = provider.key_provider.load_private_key(private_key(key)?).map_err(|_| {
            io::Error::other(
                "the key's type is not supported; use RSA with 2048 to 4096 bits, ECDSA with the named curve P-256 or P-384, or Ed25519",
            )
        })?;
        let certified = CertifiedKey::new(chain, key);
        certified.keys_match().map_err(|error| match error {
            rustls::Error::InconsistentKeys(_) => io::Error::other(
                "the key does not fit the first certificate; the node's own certificate must come before those of authorities",
            ),
            error => io::Error::other(format!("the first certificate cannot be used: {error}")),
        })?;
        Ok(OwnCertificate {
            certified: Arc::new(certified),
            begins: time(begins.timestamp()),
            ends: time(ends.timestamp()),
            period: format!("from {begins} to {ends}"),
            has_alternative_names,
        })
    }

    /// Returns why no client would accept this certificate now, if so.
    pub fn defect(&self, now: SystemTime) -> Option<String> {
        if now >= self.ends {
            Some(format!("it has expired (it was valid {})", self.period))
        } else if now < self.begins {
            Some(format!("it is not valid yet (it is valid {})", self.period))
        } else if !self.has_alternative_names {
            Some("it has no subject alternative name (SAN), and clients ignore the common name".to_owned())
        } else {
            None
        }
    }

    /// Returns why a client that connects to `name` is not sent this certificate, if so. `has_sni`: the client sent that name;
    /// otherwise it is the node's own address.
    pub(crate) fn why_not_for(&self, name: &str, has_sni: bool, now: SystemTime) -> Option<String> {
        if self.serves(name, now) {
            return None;
        }
        self.defect(now).or_else(|| {
            Some(if has_sni {
                format!("its subject alternative names do not include {name}")
            } else {
                format!(
                    "the client sent no host name (SNI), and the certificate's subject alternative names do not include the \
                     node's address {name}"
                )
            })
        })
    }

    /// Whether it is for this name or address, and has not ended.
    pub(crate) fn serves(&self, name: &str, now: SystemTime) -> bool {
        let own = self.certified.end_entity_cert().and_then(ParsedCertificate::try_from);
        let both = own.ok().zip(ServerName::try_from(name).ok());
        now < self.ends && both.is_some_and(|(own, name)| verify_server_name(&own, &name).is_ok())
    }
}

impl Authorities {
    /// Reads one or more certificates as PEM.
    pub fn parse(pem: &[u8]) -> io::Result<Authorities> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(pem)? {
            roots.add(certificate).map_err(io::Error::other)?;
        }
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::new(ring::default_provider()));
        verifier.allow_unauthenticated().build().map(Authorities).map_err(io::Error::other)
    }

    /// The common name in a client's certificate, if one of them vouches for it at this moment.
    pub(crate) fn name_in(&self, chain: &[CertificateDer<'_>]) -> Option<String> {
        let (own, between) = chain.split_first()?;
        self.0.verify_client_cert(own, between, UnixTime::now()).ok()?;
        let (_, own) = x509_parser::parse_x509_certificate(own).ok()?;
        own.subject().iter_common_name().next()?.as_str().ok().map(str::to_owned)
    }
}

/// Reads the first private key.
fn private_key(pem: &[u8]) -> io::Result<PrivateKeyDer<'static>> {
    let text = secrets::text_of(pem);
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(io::Error::other("the key is encrypted; `openssl pkey` writes it without the password"));
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes())
        .map_err(|error| io::Error::other(format!("there is no private key as PEM: {error}")))
}

/// At least one certificate.
fn certificates(pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    match CertificateDer::pem_slice_iter(secrets::text_of(pem).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(io::Error::other("there is no certificate as PEM")),
        all => all.map_err(|_| io::Error::other("a certificate is incomplete or damaged")),
    }
}
