//! Certificates that the operator provides: one for the node, and authorities for those of clients.

use balsa_wire::secrets;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::crypto::ring;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;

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
}

/// Checks the certificates of clients that have one.
#[derive(Clone, Debug)]
pub struct Authorities(pub(crate) Arc<dyn ClientCertVerifier>);

impl OwnCertificate {
    /// Reads both as PEM. They must belong together.
    pub fn parse(chain: &[u8], key: &[u8]) -> io::Result<OwnCertificate> {
        let chain = certificates(chain)?;
        let (_, own) = x509_parser::parse_x509_certificate(&chain[0]).map_err(io::Error::other)?;
        let ends = Duration::from_secs(own.validity().not_after.timestamp().max(0).unsigned_abs());
        let key = PrivateKeyDer::from_pem_slice(secrets::text_of(key).as_bytes()).map_err(|error| {
            io::Error::other(format!("there is no private key without a password, as PEM: {error}"))
        })?;
        let certified = CertifiedKey::from_der(chain, key, &ring::default_provider()).map_err(|error| {
            io::Error::other(format!("the key does not fit the first certificate: {error}"))
        })?;
        Ok(OwnCertificate { certified: Arc::new(certified), ends: SystemTime::UNIX_EPOCH + ends })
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

/// At least one certificate.
fn certificates(pem: &[u8]) -> io::Result<Vec<CertificateDer<'static>>> {
    match CertificateDer::pem_slice_iter(secrets::text_of(pem).as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(all) if all.is_empty() => Err(io::Error::other("there is no certificate as PEM")),
        all => all.map_err(|_| io::Error::other("a certificate is incomplete or damaged")),
    }
}
