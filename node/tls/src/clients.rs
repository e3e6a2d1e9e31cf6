//! TLS for client connections. A node issues its own certificate on demand for whichever name or address the
//! client dialled, and signs it with the cluster key. Operators therefore maintain no list of names and renew
//! nothing. Clients trust [`ca_certificates`].
//!
//! A node signs any name, so give these CA certificates only to Balsa's clients. Never add them to a system
//! trust store.

use crate::jwt::{self, TokenCache, TokenError, VerifiedToken};
use crate::key::{ClusterKeys, Key, KeyError, KeyId};
use crate::pace::HandshakePacer;
use crate::peers::{FIRST_BYTE_OF_TLS, PROTOCOL, PeerTls};
use crate::provided::OperatorCertificates;
use crate::provider::crypto_provider;
use crate::socket::Socket;
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SerialNumber, SignatureAlgorithm, SigningKey,
    date_time_ymd,
};
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::server::{Acceptor, ServerConfig};
use tokio_rustls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_rustls::rustls::{self, DEFAULT_VERSIONS, SignatureScheme};
use tokio_rustls::server::TlsStream;

/// Generated certificates are backdated by a week to tolerate clock skew. They are valid for 90 days, because
/// some clients reject much longer lifetimes.
const BACKDATE_BY: Duration = Duration::from_secs(7 * 86_400);
const VALID_FOR: Duration = Duration::from_secs(90 * 86_400);
/// A generated certificate is reissued after one day.
const REISSUE_AFTER: Duration = Duration::from_secs(86_400);
/// The maximum number of cached server configurations. The whole cache is cleared when it is full.
const NAMES_MAX: usize = 256;
/// Loopback names included in every generated certificate. TLS clients do not send the IP address that they
/// dialled, and a port mapping hides it from the node.
const LOOPBACK: [&str; 3] = ["localhost", "127.0.0.1", "::1"];
/// The maximum number of concurrent TLS handshakes; further ones wait for a permit. A handshake takes its
/// permit only after the whole ClientHello has arrived, so clients that send partial hellos cannot block
/// others.
const HANDSHAKES_MAX: usize = 256;
/// The timeout for the ClientHello, and again for the rest of the handshake once it has a permit.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shorter TLS handshake timeout that applies while the limit of concurrent handshakes is reached.
const HANDSHAKE_TIMEOUT_UNDER_LOAD: Duration = Duration::from_secs(1);
/// The first byte of a TLS record that holds an alert.
const ALERT_RECORD: u8 = 21;

/// The TLS acceptor of the client listeners. It also accepts other nodes that connect to a client port.
/// Clones share all state.
#[derive(Clone)]
pub struct ClientTls {
    signer: Arc<ArcSwap<Signer>>,
    peers: PeerTls,
    provided: Arc<ArcSwap<OperatorCertificates>>,
    /// Limits concurrent handshakes: each holds one permit.
    permits: Arc<Semaphore>,
    pace: Arc<HandshakePacer>,
    /// Host names and addresses that every generated certificate includes.
    advertised: Arc<[String]>,
}

/// A handle to the cluster key with which a caller authenticated, for checking later whether that key is
/// still configured.
#[derive(Clone)]
pub struct HeldKey {
    id: KeyId,
    signer: Arc<ArcSwap<Signer>>,
}

impl HeldKey {
    /// Returns whether the caller's cluster key has been removed from this node's key file. Client listeners
    /// stop accepting such a key immediately, whereas the peer listener accepts it for a grace period.
    pub fn is_deleted(&self) -> bool {
        self.signer.load().keys.all().iter().all(|key| key.id != self.id)
    }
}

/// The HTTP versions that a listener offers through ALPN.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Protocols {
    /// HTTP/1.1 only.
    Http1,
    /// HTTP/2 if the client supports it, otherwise HTTP/1.1.
    Http1AndHttp2,
}

/// A client connection that has completed its TLS handshake.
pub struct AcceptedClient {
    /// The encrypted stream.
    pub stream: TlsStream<Socket>,
    /// The cluster key that the client authenticated with, if the client is another node. See
    /// [`ClientTls::held`].
    pub node_key: Option<KeyId>,
}

/// A TLS handshake failed after the client was sent the fallback certificate, signed with the cluster key,
/// instead of the operator's certificate. This is the inner error of the [`io::Error`] that
/// [`ClientTls::accept`] returns.
#[derive(Debug, thiserror::Error)]
#[error("{error}")]
pub struct FallbackRejected {
    /// The reason why the operator's certificate was not sent.
    pub why: String,
    /// The handshake error.
    pub error: rustls::Error,
}

/// A cached TLS server configuration for one server name and set of HTTP versions.
struct CachedConfig {
    config: Arc<ServerConfig>,
    /// The period in which the configuration may be reused.
    valid: Range<SystemTime>,
    /// The operator's certificates from which the configuration was built.
    provided: Arc<OperatorCertificates>,
}

/// Issues server certificates with the cluster key, and caches the resulting TLS configurations.
struct Signer {
    /// All trusted cluster keys.
    keys: ClusterKeys,
    issuer: Issuer<'static, Key>,
    /// The key pair of the generated server certificates. It is never written to disk.
    own: KeyPair,
    /// The TLS configurations, by server name and HTTP versions.
    configs: Mutex<HashMap<(String, Protocols), CachedConfig>>,
    /// Administrator tokens that have been verified against `keys`.
    checked: TokenCache<VerifiedToken>,
}

impl PublicKeyData for Key {
    fn der_bytes(&self) -> &[u8] {
        self.point()
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

impl SigningKey for Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let signer = self.private.choose_scheme(&[SignatureScheme::ECDSA_NISTP256_SHA256]);
        let signed = signer.and_then(|signer| signer.sign(message).ok());
        signed.ok_or(rcgen::Error::RemoteKeyError)
    }
}

/// Returns the parameters of the CA certificate for a cluster key.
fn authority(key: &Key) -> CertificateParams {
    // By default, the certificate is valid until the year 4096.
    let mut params = CertificateParams::default();
    let common_name = format!("Balsa cluster {}", crate::key::name(&key.public));
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);

    // The CA may sign only end-entity certificates.
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

/// Returns a random serial number. RFC 5280 (4.1.2.2) requires a different, positive one for each certificate
/// of an issuer.
fn random_serial() -> io::Result<SerialNumber> {
    let mut bytes = [0; 16];
    crypto_provider().secure_random.fill(&mut bytes).map_err(|_| io::Error::other(KeyError::Random))?;

    // Clear the sign bit, and set the next one so that the encoding has no leading zero.
    bytes[0] = bytes[0] & 0x7f | 0x40;
    Ok(SerialNumber::from_slice(&bytes))
}

/// Returns the CA certificates that clients must trust, as PEM, one for each cluster key. The bytes differ
/// between calls, but the certificates are equivalent.
pub fn ca_certificates(keys: &ClusterKeys) -> io::Result<String> {
    let self_signed = |key: &Key| {
        let mut params = authority(key);
        params.serial_number = Some(random_serial()?);
        Ok(params.self_signed(key).map_err(io::Error::other)?.pem())
    };
    keys.all().iter().map(self_signed).collect()
}

impl ClientTls {
    /// Creates an acceptor that signs server certificates with the first of `keys`.
    pub fn new(keys: &ClusterKeys, peers: PeerTls) -> io::Result<ClientTls> {
        Ok(ClientTls {
            signer: Arc::new(ArcSwap::from_pointee(Signer::new(keys)?)),
            peers,
            provided: Arc::default(),
            permits: Arc::new(Semaphore::new(HANDSHAKES_MAX)),
            pace: Arc::default(),
            advertised: Arc::default(),
        })
    }

    /// Adds `hosts` to every generated certificate, for clients that send no SNI. No client sends SNI for an
    /// IP address, which may be translated on the way to the node, and Java sends none for a name without a
    /// dot.
    pub fn advertising(self, hosts: impl IntoIterator<Item = String>) -> ClientTls {
        ClientTls { advertised: hosts.into_iter().collect(), ..self }
    }

    /// Returns a handle for checking later whether the cluster key `id` has been removed.
    pub fn held(&self, id: KeyId) -> HeldKey {
        HeldKey { id, signer: Arc::clone(&self.signer) }
    }

    /// Replaces the cluster keys (key rotation). New connections get certificates signed by the first of
    /// `keys`.
    pub fn replace(&self, keys: &ClusterKeys) -> io::Result<()> {
        self.signer.store(Arc::new(Signer::new(keys)?));
        Ok(())
    }

    /// Replaces the operator's server certificate and client CAs.
    pub fn provide(&self, provided: OperatorCertificates) {
        self.provided.store(Arc::new(provided));
    }

    /// Verifies a client's certificate chain against the current client CAs and time, and returns its common
    /// name. A successful handshake is not enough, because a resumed TLS session skips verification.
    pub fn name_in(&self, chain: &[CertificateDer<'_>]) -> Option<String> {
        self.provided.load().authorities.as_ref()?.name_in(chain)
    }

    /// Returns the TLS configuration for connections between nodes.
    pub fn peers(&self) -> &PeerTls {
        &self.peers
    }

    /// Returns whether the first byte of a connection is the start of a TLS handshake.
    pub fn begins_with(first: u8) -> bool {
        first == FIRST_BYTE_OF_TLS
    }

    /// Performs the server side of a TLS handshake. Fails with [`io::ErrorKind::PermissionDenied`] if the
    /// client connects as a node but does not authenticate with a cluster key.
    pub async fn accept(&self, stream: TcpStream, protocols: Protocols) -> io::Result<AcceptedClient> {
        let address = stream.local_addr()?.ip().to_canonical();
        let hello = timeout(HANDSHAKE_TIMEOUT, LazyConfigAcceptor::new(Acceptor::default(), Socket(stream)))
            .await??;

        // Clients that have given up leave the queue. Otherwise, their retries would keep it too long for anyone.
        let _permit = tokio::select! {
            biased;
            () = abandoned(&hello.io.0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            permit = self.wait_for_turn() => permit,
        };

        self.with_timeout(async {
            // Another node identifies itself through ALPN, and gets the peers' mTLS configuration.
            let is_node =
                hello.client_hello().alpn().is_some_and(|mut offered| offered.any(|name| name == PROTOCOL));
            if is_node {
                let rejected = |error| io::Error::new(io::ErrorKind::PermissionDenied, error);
                let stream = hello.into_stream(self.peers.server()).await.map_err(rejected)?;
                let presented =
                    stream.get_ref().1.peer_certificates().and_then(|presented| presented.first());
                let node_key = presented.map(|public| KeyId::of(public));
                return Ok(AcceptedClient { stream, node_key });
            }

            // A client gets a certificate for the name that it sent (SNI), or else for the local address.
            let name = hello.client_hello().server_name().map_or_else(|| address.to_string(), str::to_owned);
            let now = SystemTime::now();
            let has_sni = hello.client_hello().server_name().is_some();
            let explain = self.explaining_fallback(name.clone(), has_sni);
            let config =
                self.signer.load().config(name, &self.advertised, protocols, &self.provided.load(), now);
            let config = config.map_err(io::Error::other)?;

            let stream = hello.into_stream(config).await.map_err(explain)?;
            Ok(AcceptedClient { stream, node_key: None })
        })
        .await
    }

    /// Returns a function that turns a handshake error into [`FallbackRejected`] if the operator's
    /// certificate was not sent.
    fn explaining_fallback(
        &self,
        name: String,
        has_sni: bool,
    ) -> impl FnOnce(io::Error) -> io::Error + use<> {
        let provided = self.provided.load_full();
        move |failure| {
            let error = failure.get_ref().and_then(|error| error.downcast_ref::<rustls::Error>());
            // OpenSSL may send its TLS alert unencrypted, which rustls then reports as a decryption error.
            let error = error.filter(|error| {
                matches!(error, rustls::Error::AlertReceived(_) | rustls::Error::DecryptError)
            });

            let certificate = provided.certificate.as_ref();
            let why = certificate.and_then(|own| own.fallback_reason(&name, has_sni, SystemTime::now()));
            match (error.cloned(), why) {
                (Some(error), Some(why)) => io::Error::other(FallbackRejected { why, error }),
                _ => failure,
            }
        }
    }

    /// Waits until the pace and the concurrency limit allow another TLS handshake.
    async fn wait_for_turn(&self) -> Option<SemaphorePermit<'_>> {
        // The turn is held until a permit is free, so that the pacer alone decides the order.
        let _turn = self.pace.next().await;
        self.permits.acquire().await.ok()
    }

    /// Runs a TLS handshake, which times out sooner while all permits are in use.
    async fn with_timeout<T>(&self, handshake: impl Future<Output = io::Result<T>>) -> io::Result<T> {
        // A slow handshake gives up its permit as soon as a check finds that none is free.
        let is_evicted = async {
            sleep(HANDSHAKE_TIMEOUT_UNDER_LOAD).await;
            while self.permits.available_permits() > 0 {
                sleep(HANDSHAKE_TIMEOUT_UNDER_LOAD).await;
            }
        };
        tokio::select! {
            biased;
            ended = timeout(HANDSHAKE_TIMEOUT, handshake) => ended?,
            () = is_evicted => Err(io::ErrorKind::TimedOut.into()),
        }
    }

    /// Returns a message authentication code that every node with the first cluster key can verify.
    pub fn mac(&self, message: &[u8]) -> Vec<u8> {
        ::ring::hmac::sign(&self.signer.load().keys.first().mac, message).as_ref().to_vec()
    }

    /// Returns whether `code` is the [`ClientTls::mac`] of a message under any of the cluster keys.
    pub fn verify_mac(&self, message: &[u8], code: &[u8]) -> bool {
        self.signer.load().keys.all().iter().any(|key| ::ring::hmac::verify(&key.mac, message, code).is_ok())
    }

    /// Verifies an administrator token, a JWT signed with a cluster key. Returns `Ok(None)` for a JWT from
    /// another issuer.
    pub fn administrator(&self, token: &str) -> Result<Option<VerifiedToken>, TokenError> {
        let signer = self.signer.load();
        if let Some(verified) = signer.checked.get(token) {
            return Ok(Some(verified));
        }

        let verified = jwt::administrator(signer.keys.all(), token)?;
        Ok(verified.inspect(|verified| signer.checked.insert(token, verified.ends, verified.clone())))
    }
}

/// Completes when a client gives up after its ClientHello. Most just disconnect, but Java sends an alert first.
async fn abandoned(stream: &TcpStream) {
    let mut next = [0];
    if stream.peek(&mut next).await.is_ok_and(|count| count > 0) && next != [ALERT_RECORD] {
        std::future::pending().await
    }
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClientTls")
    }
}

impl Signer {
    fn new(keys: &ClusterKeys) -> io::Result<Signer> {
        let key = keys.first().clone();
        let own = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(io::Error::other)?;
        let issuer = Issuer::new(authority(&key), key);
        Ok(Signer {
            keys: keys.clone(),
            issuer,
            own,
            configs: Mutex::default(),
            checked: TokenCache::default(),
        })
    }

    /// Returns the TLS configuration for clients that connect to this node as `name`.
    fn config(
        &self,
        name: String,
        advertised: &[String],
        protocols: Protocols,
        provided: &Arc<OperatorCertificates>,
        now: SystemTime,
    ) -> Result<Arc<ServerConfig>, Box<dyn std::error::Error + Send + Sync>> {
        let mut configs = self.configs.lock();
        if let Some(cached) = configs.get(&(name.clone(), protocols))
            && cached.valid.contains(&now)
            && Arc::ptr_eq(&cached.provided, provided)
        {
            return Ok(Arc::clone(&cached.config));
        }

        // Send the operator's certificate if it covers the name, and otherwise issue one.
        let (certified, until) = match &provided.certificate {
            Some(own) if own.serves(&name, now) => (Arc::clone(&own.certified), own.ends),
            _ => (Arc::new(self.sign(&name, advertised, now)?), now + REISSUE_AFTER),
        };

        // Only the listeners that offer HTTP/2 request client certificates.
        let builder = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_protocol_versions(DEFAULT_VERSIONS)?;
        let builder = match &provided.authorities {
            Some(authorities) if protocols == Protocols::Http1AndHttp2 => {
                builder.with_client_cert_verifier(Arc::clone(&authorities.verifier))
            }
            _ => builder.with_no_client_auth(),
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
        config.alpn_protocols = match protocols {
            Protocols::Http1 => vec![b"http/1.1".to_vec()],
            Protocols::Http1AndHttp2 => vec![b"h2".to_vec(), b"http/1.1".to_vec()],
        };
        let config = Arc::new(config);

        // Clients choose the names, so the cache must be bounded.
        if configs.len() >= NAMES_MAX {
            configs.clear();
        }
        let cached =
            CachedConfig { config: Arc::clone(&config), valid: now..until, provided: Arc::clone(provided) };
        configs.insert((name, protocols), cached);
        Ok(config)
    }

    /// Issues a certificate for `name`, the loopback names and the advertised hosts. Clients may dial those
    /// without sending SNI.
    fn sign(
        &self,
        name: &str,
        advertised: &[String],
        now: SystemTime,
    ) -> Result<CertifiedKey, Box<dyn std::error::Error + Send + Sync>> {
        let mut names = BTreeSet::from(LOOPBACK.map(str::to_owned));
        names.extend(advertised.iter().cloned());
        names.insert(name.to_owned());

        let mut params = CertificateParams::new(Vec::from_iter(names))?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        let begins = date_time_ymd(1970, 1, 1) + (now.duration_since(SystemTime::UNIX_EPOCH)? - BACKDATE_BY);
        params.not_before = begins;
        params.not_after = begins + VALID_FOR;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        params.serial_number = Some(random_serial()?);

        let certificate: CertificateDer<'static> = params.signed_by(&self.own, &self.issuer)?.into();
        let private = PrivateKeyDer::try_from(self.own.serialize_der())?;
        Ok(CertifiedKey::from_der(vec![certificate], private, &crypto_provider())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::new_key;
    use std::net::{IpAddr, Ipv4Addr};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::time::Instant;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;
    use tokio_rustls::rustls::pki_types::ServerName;
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::{ClientConfig, RootCertStore};

    /// Connects to `tls` under the server name `name`, trusting the CA certificates in `trusted`, and reads a
    /// response.
    async fn reaches(tls: &ClientTls, trusted: &str, name: ServerName<'static>) -> Result<(), String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let serving = async {
            let (stream, _) = listener.accept().await.unwrap();
            if let Ok(AcceptedClient { mut stream, .. }) = tls.accept(stream, Protocols::Http1).await {
                stream.write_all(b"yes").await.unwrap();
                stream.shutdown().await.unwrap();
            }
        };
        let asking = async {
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(trusted.as_bytes()) {
                roots.add(certificate.unwrap()).unwrap();
            }
            let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
            let config = config.with_protocol_versions(DEFAULT_VERSIONS).unwrap();
            let config = config.with_root_certificates(roots).with_no_client_auth();
            let stream = TcpStream::connect(address).await.unwrap();
            let connected = TlsConnector::from(Arc::new(config)).connect(name, stream).await;
            let mut stream = connected.map_err(|error| error.to_string())?;
            let mut response = String::new();
            stream.read_to_string(&mut response).await.map_err(|error| error.to_string())?;
            assert_eq!(response, "yes");
            Ok(())
        };
        tokio::join!(serving, asking).1
    }

    #[tokio::test]
    async fn client_that_trusts_the_ca_connects_by_any_name() {
        let (one, two) = (new_key().unwrap(), new_key().unwrap());
        let keys = |files: &[&str]| ClusterKeys::parse(files.concat().as_bytes()).unwrap();
        let tls = ClientTls::new(&keys(&[&one]), PeerTls::new(&keys(&[&one]), true).unwrap()).unwrap();
        let trusted = ca_certificates(&keys(&[&one])).unwrap();
        let local = || ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
        let named = || ServerName::try_from("balsa-0.balsa.default.svc").unwrap();
        for name in [local(), named(), named()] {
            reaches(&tls, &trusted, name).await.unwrap();
        }
        // Rotate to a second cluster key.
        let both = ca_certificates(&keys(&[&one, &two])).unwrap();
        assert!(reaches(&tls, &ca_certificates(&keys(&[&two])).unwrap(), local()).await.is_err());
        reaches(&tls, &both, local()).await.unwrap();
        tls.replace(&keys(&[&two])).unwrap();
        reaches(&tls, &both, local()).await.unwrap();
        assert!(reaches(&tls, &trusted, local()).await.is_err());
    }

    #[tokio::test]
    async fn certificates_include_loopback_and_advertised_addresses() {
        let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
        let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
        let (tls, trusted) = (tls.advertising(["192.0.2.1".to_owned()]), ca_certificates(&keys).unwrap());
        // Every test case connects to 127.0.0.1; only the TLS server name differs.
        for (name, is_reached) in [("::1", true), ("192.0.2.1", true), ("192.0.2.2", false)] {
            let reached = reaches(&tls, &trusted, ServerName::try_from(name).unwrap()).await;
            assert_eq!(reached.is_ok(), is_reached, "{name}: {reached:?}");
        }
    }

    #[tokio::test]
    async fn concurrent_handshakes_are_limited_and_stalled_ones_evicted() {
        let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
        let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
        let (begun, since) = (Arc::new(AtomicUsize::new(0)), Instant::now());
        for _ in 0..HANDSHAKES_MAX + 50 {
            let (tls, begun) = (tls.clone(), Arc::clone(&begun));
            let stalls = async move {
                begun.fetch_add(1, Ordering::Relaxed);
                std::future::pending::<io::Result<()>>().await
            };
            tokio::spawn(async move {
                let _permit = tls.wait_for_turn().await;
                tls.with_timeout(stalls).await
            });
        }
        while begun.load(Ordering::Relaxed) <= HANDSHAKES_MAX {
            tokio::task::yield_now().await;
        }
        assert!(since.elapsed() >= HANDSHAKE_TIMEOUT_UNDER_LOAD, "one more began before any gave way");
        let name = ServerName::try_from("localhost").unwrap();
        reaches(&tls, &ca_certificates(&keys).unwrap(), name).await.unwrap();
        assert!(
            since.elapsed() < HANDSHAKE_TIMEOUT,
            "a good client waited until they had had all their time"
        );
    }

    #[tokio::test]
    async fn a_client_that_disconnects_leaves_the_queue_of_handshakes() {
        let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
        let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
        let _others = tls.permits.acquire_many(HANDSHAKES_MAX as u32).await.unwrap();

        let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
        let config = config.with_protocol_versions(DEFAULT_VERSIONS).unwrap();
        let config = config.with_root_certificates(RootCertStore::empty()).with_no_client_auth();
        let name = ServerName::try_from("localhost").unwrap();
        let mut hello = Vec::new();
        rustls::ClientConnection::new(Arc::new(config), name).unwrap().write_tls(&mut hello).unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        client.write_all(&hello).await.unwrap();
        drop(client);

        let accepting = tls.accept(listener.accept().await.unwrap().0, Protocols::Http1);
        let ended = timeout(HANDSHAKE_TIMEOUT, accepting).await.expect("it still waits for its turn");
        assert_eq!(ended.err().unwrap().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn only_an_alert_after_the_hello_abandons_a_handshake() {
        const CHANGE_CIPHER_SPEC_RECORD: u8 = 20;
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for (record, expected) in [(ALERT_RECORD, true), (CHANGE_CIPHER_SPEC_RECORD, false)] {
            let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
            client.write_all(&[record]).await.unwrap();
            let (stream, _) = listener.accept().await.unwrap();
            stream.readable().await.unwrap();

            assert_eq!(timeout(Duration::ZERO, abandoned(&stream)).await.is_ok(), expected, "{record}");
        }
    }

    #[tokio::test]
    async fn client_certificate_from_a_trusted_ca_authenticates_its_common_name() {
        let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
        let authority = |name: &str| {
            let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
            let mut params = CertificateParams::default();
            params.distinguished_name.push(DnType::CommonName, name);
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            let pem = params.self_signed(&key).unwrap().pem();
            (Issuer::new(params, key), pem)
        };
        let ((trusted, pem), (other, _)) = (authority("etcd-ca"), authority("etcd-ca"));
        let tls = ClientTls::new(&keys, PeerTls::new(&keys, true).unwrap()).unwrap();
        tls.provide(OperatorCertificates {
            authorities: crate::ClientCas::parse(pem.as_bytes()).ok(),
            certificate: None,
        });
        for (issuer, proven) in
            [(Some(&trusted), Some("kube-apiserver")), (Some(&other), None), (None, Some("nobody"))]
        {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let mut roots = RootCertStore::empty();
            for certificate in CertificateDer::pem_slice_iter(ca_certificates(&keys).unwrap().as_bytes()) {
                roots.add(certificate.unwrap()).unwrap();
            }
            let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()));
            let config =
                config.with_protocol_versions(DEFAULT_VERSIONS).unwrap().with_root_certificates(roots);
            let config = match issuer {
                None => config.with_no_client_auth(),
                Some(issuer) => {
                    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).unwrap();
                    let mut params = CertificateParams::default();
                    params.distinguished_name.push(DnType::CommonName, "kube-apiserver");
                    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                    let certificate = params.signed_by(&key, issuer).unwrap().into();
                    let private = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
                    config.with_client_auth_cert(vec![certificate], private).unwrap()
                }
            };
            let asking = async {
                let stream = TcpStream::connect(address).await.unwrap();
                let name = ServerName::from(IpAddr::from(Ipv4Addr::LOCALHOST));
                let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
                let _ = stream.read(&mut [0]).await; // keep the connection open until the server is done
            };
            let serving = async {
                let accepted =
                    tls.accept(listener.accept().await.unwrap().0, Protocols::Http1AndHttp2).await.ok()?;
                let presented =
                    accepted.stream.get_ref().1.peer_certificates().and_then(|all| tls.name_in(all));
                Some(presented.unwrap_or_else(|| "nobody".to_owned()))
            };
            assert_eq!(tokio::join!(serving, asking).0.as_deref(), proven);
        }
    }

    #[test]
    fn no_two_certificates_share_a_serial_number() {
        let keys = ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap();
        let signer = Signer::new(&keys).unwrap();
        let leaf = || signer.sign("a", Default::default(), SystemTime::now()).unwrap().cert.remove(0);
        let root = || CertificateDer::from_pem_slice(ca_certificates(&keys).unwrap().as_bytes()).unwrap();
        let serials = [leaf(), leaf(), root(), root()]
            .map(|der| x509_parser::parse_x509_certificate(&der).unwrap().1.raw_serial().to_vec());
        assert_eq!(BTreeSet::from(serials).len(), 4);
    }

    #[test]
    fn certificates_are_renewed_daily_and_few_are_kept() {
        let signer = Signer::new(&ClusterKeys::parse(new_key().unwrap().as_bytes()).unwrap()).unwrap();
        let (now, provided) = (SystemTime::now(), Arc::default());
        let of =
            |name: &str, at| signer.config(name.to_owned(), &[], Protocols::Http1, &provided, at).unwrap();
        let first = of("a", now);
        assert!(Arc::ptr_eq(&first, &of("a", now + REISSUE_AFTER / 2)));
        assert!(!Arc::ptr_eq(&first, &of("a", now + REISSUE_AFTER)));
        for number in 0..2 * NAMES_MAX {
            of(&number.to_string(), now);
        }
        assert!(signer.configs.lock().len() <= NAMES_MAX);
    }
}
