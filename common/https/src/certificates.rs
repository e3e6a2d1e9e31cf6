//! Verification of a server's certificate. Like the AWS CLI, it also accepts the results of the usual
//! `openssl req` commands: a certificate that is itself trusted, and one that names its host only in its
//! common name.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, WebPkiSupportedAlgorithms};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// The reason why there is no TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The text with the further certificates contains none.
    #[error("it has no certificate in PEM format")]
    NoCertificate,
    /// The TLS library has rejected the configuration.
    #[error(transparent)]
    Setup(#[from] rustls::Error),
}

/// Returns a TLS configuration that trusts the public CAs, those of the system, and the certificates in `pem`.
pub fn tls_config(pem: Option<&str>) -> Result<ClientConfig, TlsError> {
    let mut trusted = rustls_native_certs::load_native_certs().certs;
    trusted.extend(
        balsa_wire::ca_variables::certificates(&["SSL_CERT_FILE"]).into_iter().map(CertificateDer::from),
    );

    if let Some(pem) = pem {
        let certificates: Vec<_> = CertificateDer::pem_slice_iter(pem.as_bytes()).flatten().collect();
        if certificates.is_empty() {
            return Err(TlsError::NoCertificate);
        }
        trusted.extend(certificates);
    }

    let builder = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()?;
    Ok(builder
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Verifier::new(trusted)))
        .with_no_client_auth())
}

#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    fn new(trusted: Vec<CertificateDer<'static>>) -> Verifier {
        let mut roots = RootCertStore { roots: webpki_roots::TLS_SERVER_ROOTS.to_vec() };
        roots.add_parsable_certificates(trusted.iter().cloned());
        Verifier { roots, trusted, algorithms: crypto_provider().signature_verification_algorithms }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let (_, fields) =
            x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;

        // A certificate that is itself trusted needs no chain, but it must be within its validity period.
        let is_trusted_itself =
            self.trusted.iter().any(|trusted| trusted == certificate) && fields.validity().is_valid();
        if !is_trusted_itself {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }

        // Name constraints do not cover the common name, so it does not count below an intermediate CA.
        let has_common_name = intermediates.is_empty()
            && matches!(fields.subject_alternative_name(), Ok(None))
            && fields.subject().iter_common_name().any(|common| {
                common.as_str().is_ok_and(|common| common.eq_ignore_ascii_case(&name.to_str()))
            });
        if !has_common_name {
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[expect(deprecated, reason = "ring has no post-quantum key exchange, but builds with only a C compiler")]
fn crypto_provider() -> crypto::CryptoProvider {
    crypto::ring::default_provider()
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, date_time_ymd};

    #[test]
    fn a_self_signed_certificate_must_be_trusted_current_and_for_the_host() {
        for (common_name, alternative, last_year, is_trusted, is_accepted) in [
            ("other", Some("store"), 3000, true, true),
            ("store", None, 3000, true, true),
            ("store", None, 3000, false, false),
            ("store", None, 2000, true, false),
            ("other", None, 3000, true, false),
            ("store", Some("other"), 3000, true, false),
        ] {
            let mut params = CertificateParams::new(Vec::from_iter(alternative.map(str::to_owned))).unwrap();
            params.distinguished_name.push(DnType::CommonName, common_name);
            (params.is_ca, params.not_after) =
                (IsCa::Ca(BasicConstraints::Unconstrained), date_time_ymd(last_year, 1, 1));
            let certificate = params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().clone();
            let verifier = Verifier::new(Vec::from_iter(is_trusted.then(|| certificate.clone())));
            let verified = verifier.verify_server_cert(
                &certificate,
                &[],
                &"store".try_into().unwrap(),
                &[],
                UnixTime::now(),
            );
            assert_eq!(
                verified.is_ok(),
                is_accepted,
                "{common_name} {alternative:?} {last_year} {is_trusted}: {verified:?}"
            );
        }
    }
}
