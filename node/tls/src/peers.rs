//! Mutual TLS 1.3 between nodes, in which both sides authenticate with the cluster key.
//!
//! A running cluster can be given a key one node at a time. Until every member has the key, nodes fall back
//! to plaintext for peers that have none. [`PeerTls::close`] disables that fallback.

use crate::key::{ClusterKeys, name};
use crate::pace::HandshakePacer;
use crate::provider::crypto_provider;
use crate::socket::Socket;
use arc_swap::ArcSwap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use tokio_rustls::rustls::crypto::{CryptoProvider, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

/// The ALPN protocol name that identifies a connection between nodes.
pub(crate) const PROTOCOL: &[u8] = b"balsa-peer/1";
/// The first byte of every TLS connection. A plaintext HTTP request starts with a letter instead.
pub(crate) const FIRST_BYTE_OF_TLS: u8 = 0x16;
/// How long a cluster key stays trusted after its removal from the key file, because other nodes reload their
/// files slightly later.
const RETIRED_KEY_GRACE: Duration = Duration::from_secs(600);
/// The read buffer size for peer connections. Without a buffer, rustls makes a system call for every 4 KiB.
const READ_BYTES: usize = 32 << 10;

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A plaintext or TLS connection.
pub type Stream = Box<dyn Duplex>;

/// The TLS configuration for connections between nodes. Clones share all state.
#[derive(Clone)]
pub struct PeerTls(Arc<Shared>);

struct Shared {
    current: ArcSwap<KeyState>,
    is_closed: watch::Sender<bool>,
    pace: HandshakePacer,
}

/// The TLS configurations for one version of the key file. Key rotation replaces them as a whole.
struct KeyState {
    trusted: Vec<TrustedKey>,
    names: Vec<String>,
    connector: TlsConnector,
    server: Arc<ServerConfig>,
}

/// A public key that peers may authenticate with. `retired` is the time of its removal from the key file.
#[derive(Clone, Debug)]
struct TrustedKey {
    public: SubjectPublicKeyInfoDer<'static>,
    retired: Option<Instant>,
}

impl PeerTls {
    /// Creates the configuration from the cluster keys. If `is_closed` is set, peers without a key are
    /// rejected.
    pub fn new(keys: &ClusterKeys, is_closed: bool) -> Result<PeerTls, Error> {
        let current = ArcSwap::from_pointee(KeyState::new(keys, &[])?);
        Ok(PeerTls(Arc::new(Shared {
            current,
            is_closed: watch::Sender::new(is_closed),
            pace: HandshakePacer::default(),
        })))
    }

    /// Replaces the cluster keys for new connections. Removed keys stay trusted for a grace period of ten
    /// minutes.
    pub fn replace(&self, keys: &ClusterKeys) -> Result<(), Error> {
        let next = KeyState::new(keys, &self.0.current.load().trusted)?;
        self.0.current.store(Arc::new(next));
        Ok(())
    }

    /// Disables the plaintext fallback, so that every peer must authenticate with a cluster key from now on.
    pub fn close(&self) {
        self.0.is_closed.send_replace(true);
    }

    /// Returns whether peers without a cluster key are rejected.
    pub fn is_closed(&self) -> bool {
        *self.0.is_closed.borrow()
    }

    /// Waits until peers without a cluster key are rejected.
    pub async fn closed(&self) {
        drop(self.0.is_closed.subscribe().wait_for(|is_closed| *is_closed).await);
    }

    /// Returns the TLS server configuration for connections from other nodes.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.current.load().server)
    }

    /// Returns the fingerprints of the current cluster keys.
    pub fn names(&self) -> Vec<String> {
        self.0.current.load().names.clone()
    }
}

impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerTls").field("keys", &self.names()).field("is_closed", &self.is_closed()).finish()
    }
}

impl PartialEq for PeerTls {
    fn eq(&self, other: &PeerTls) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for PeerTls {}

impl KeyState {
    /// Builds the configurations for `keys`. `before` lists the keys that were trusted until now.
    fn new(keys: &ClusterKeys, before: &[TrustedKey]) -> Result<KeyState, Error> {
        let trusted = trusted_keys(keys, before);

        // Both sides of a connection present their first key, and accept any trusted one.
        let own = keys.first();
        let presented = CertificateDer::from(own.public.to_vec());
        let presented = Arc::new(CertifiedKey::new(vec![presented], Arc::clone(&own.private)));
        let provider = Arc::new(crypto_provider());
        let verifier = Arc::new(ClusterKeyVerifier {
            trusted: trusted.clone(),
            own: name(&own.public),
            provider: Arc::clone(&provider),
        });

        let client =
            ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13])?;
        // rustls calls any custom verifier dangerous. This one checks the key instead of a name and a CA.
        let client = client.dangerous().with_custom_certificate_verifier(verifier.clone());
        let mut client = client.with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(
            Arc::clone(&presented),
        )));
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        client.enable_sni = false;
        // Disable session resumption, so that a removed key cannot be used to open new connections.
        client.resumption = Resumption::disabled();

        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        let server = server.with_client_cert_verifier(verifier);
        let mut server =
            server.with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(presented)));
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let connector = TlsConnector::from(Arc::new(client));
        Ok(KeyState { trusted, names: keys.names(), connector, server: Arc::new(server) })
    }
}

/// Returns the current `keys`, followed by those of `before` that have been removed from the key file.
fn trusted_keys(keys: &ClusterKeys, before: &[TrustedKey]) -> Vec<TrustedKey> {
    let mut trusted: Vec<TrustedKey> =
        keys.public().map(|public| TrustedKey { public: public.clone(), retired: None }).collect();

    for old in before {
        let is_listed = trusted.iter().any(|key| key.public == old.public);
        if !is_listed {
            // A later reload must not restart the grace period.
            let retired = old.retired.unwrap_or_else(Instant::now);
            trusted.push(TrustedKey { public: old.public.clone(), retired: Some(retired) });
        }
    }
    trusted
}

/// Connects to a node, and returns the stream and whether it is encrypted. Uses plaintext if `tls` is `None`,
/// or if the peer has no key and the plaintext fallback is still enabled.
pub async fn connect(address: SocketAddr, tls: Option<&PeerTls>) -> io::Result<(Stream, bool)> {
    let dial = async || {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok::<_, io::Error>(Socket(stream))
    };
    let stream = dial().await?;
    let Some(tls) = tls else { return Ok((Box::new(stream), false)) };

    let connector = tls.0.current.load().connector.clone();
    match connector.connect(ServerName::IpAddress(address.ip().into()), stream).await {
        Ok(stream) => Ok((Box::new(stream), true)),
        // The failed handshake has used up the connection, so the fallback needs a new one.
        Err(error) if is_plaintext_response(&error) && !tls.is_closed() => {
            Ok((Box::new(dial().await?), false))
        }
        Err(error) if is_plaintext_response(&error) => {
            Err(io::Error::new(error.kind(), "it has no cluster key"))
        }
        Err(error) => Err(error),
    }
}

/// Returns whether a handshake failed because the peer responded in plaintext HTTP, as a node without a key
/// does.
fn is_plaintext_response(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    matches!(inner, Some(Error::InvalidMessage(_)))
}

/// An accepted connection from another node.
pub struct Accepted {
    /// The plaintext or TLS stream.
    pub stream: Stream,
    /// Set if the connection is plaintext although this node requires the cluster key. The server must
    /// respond with a rejection and serve nothing else.
    pub lacks_key: bool,
}

/// Accepts a connection from a node, and performs the TLS handshake if the node starts one. The caller must
/// apply a timeout.
pub async fn accept(stream: TcpStream, tls: Option<&PeerTls>) -> io::Result<Accepted> {
    stream.set_nodelay(true)?;

    // Both TLS and plaintext arrive on one port, and the first byte tells them apart.
    let mut first = [0];
    stream.peek(&mut first).await?;
    let stream = Socket(stream);

    if let Some(tls) = tls
        && first[0] == FIRST_BYTE_OF_TLS
    {
        let stream = BufReader::with_capacity(READ_BYTES, stream);
        let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
        drop(tls.0.pace.next().await);
        let stream = hello.into_stream(tls.server()).await?;
        return Ok(Accepted { stream: Box::new(stream), lacks_key: false });
    }

    // A node without a cluster key lets its HTTP server reject a TLS handshake, which tells the connecting
    // peer that this node has no key.
    Ok(Accepted { stream: Box::new(stream), lacks_key: tls.is_some_and(PeerTls::is_closed) })
}

/// A rustls verifier that accepts a peer if its raw public key is a trusted cluster key.
#[derive(Debug)]
struct ClusterKeyVerifier {
    trusted: Vec<TrustedKey>,
    own: String,
    provider: Arc<CryptoProvider>,
}

impl ClusterKeyVerifier {
    fn check(&self, presented: &CertificateDer<'_>) -> Result<(), Error> {
        let is_valid =
            |key: &TrustedKey| key.retired.is_none_or(|retired| retired.elapsed() < RETIRED_KEY_GRACE);
        let known = self.trusted.iter().find(|key| key.public.as_ref() == presented.as_ref());
        if known.is_some_and(is_valid) {
            return Ok(());
        }
        Err(Error::General(format!(
            "it has the cluster key {}, and this node has {}",
            name(presented),
            self.own
        )))
    }
}

/// Generates the handshake signature methods, which are identical in rustls's client and server verifier
/// traits.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("nodes require TLS 1.3".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            presented: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let public = SubjectPublicKeyInfoDer::from(presented.as_ref());
            let algorithms = &self.provider.signature_verification_algorithms;
            verify_tls13_signature_with_raw_key(message, &public, signed, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            vec![SignatureScheme::ECDSA_NISTP256_SHA256]
        }

        fn requires_raw_public_keys(&self) -> bool {
            true
        }
    };
}

impl ServerCertVerifier for ClusterKeyVerifier {
    fn verify_server_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(presented).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for ClusterKeyVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(presented).map(|()| ClientCertVerified::assertion())
    }

    signatures!();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::new_key;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    fn keys(files: &[&str]) -> ClusterKeys {
        ClusterKeys::parse(files.concat().as_bytes()).unwrap()
    }

    fn tls(files: &[&str], is_closed: bool) -> PeerTls {
        PeerTls::new(&keys(files), is_closed).unwrap()
    }

    /// Exchanges one byte between two nodes, and returns whether the connection was encrypted, plaintext or
    /// rejected.
    async fn exchange(from: Option<&PeerTls>, to: Option<&PeerTls>) -> Result<&'static str, String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let responding = async {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let Ok(Accepted { mut stream, lacks_key }) = accept(stream, to).await else { continue };
                match stream.read_u8().await {
                    Ok(FIRST_BYTE_OF_TLS) => {
                        stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap()
                    }
                    Ok(_) => stream.write_u8(lacks_key.into()).await.unwrap(),
                    Err(_) => {}
                }
            }
        };
        let asking = async {
            let (mut stream, is_encrypted) =
                connect(address, from).await.map_err(|error| error.to_string())?;
            stream.write_u8(b'P').await.map_err(|error| error.to_string())?;
            let lacks_key = stream.read_u8().await.map_err(|error| error.to_string())? == 1;
            Ok(if lacks_key {
                "refused"
            } else if is_encrypted {
                "encrypted"
            } else {
                "plain"
            })
        };
        tokio::select! { never = responding => never, asked = asking => asked }
    }

    #[tokio::test]
    async fn connections_are_encrypted_plain_or_rejected_depending_on_keys() {
        let (one, two) = (new_key().unwrap(), new_key().unwrap());
        let (open, closed, other) = (tls(&[&one], false), tls(&[&one], true), tls(&[&two], false));
        let both = tls(&[&two, &one], true);
        for (from, to, expected) in [
            (None, None, "plain"),
            (Some(&open), Some(&open), "encrypted"),
            (Some(&open), Some(&closed), "encrypted"),
            (Some(&closed), Some(&open), "encrypted"),
            (Some(&open), None, "plain"),
            (None, Some(&open), "plain"),
            (None, Some(&closed), "refused"),
        ] {
            assert_eq!(exchange(from, to).await.as_deref(), Ok(expected), "{from:?} to {to:?}");
        }
        let why = exchange(Some(&closed), None).await.unwrap_err();
        assert!(why.contains("it has no cluster key"), "{why}");
        let why = exchange(Some(&open), Some(&other)).await.unwrap_err();
        let names = [&other, &open].map(|tls| tls.names().remove(0));
        assert!(
            why.contains(&format!("it has the cluster key {}, and this node has {}", names[0], names[1])),
            "{why}"
        );
        // The node `both` trusts the old cluster key, but presents a new key that the node `open` does not
        // trust.
        assert!(exchange(Some(&open), Some(&both)).await.is_err());
        assert!(exchange(Some(&both), Some(&open)).await.is_err());
    }

    #[tokio::test]
    async fn key_rotation_rejects_no_connection() {
        let (old, new) = (new_key().unwrap(), new_key().unwrap());
        let nodes = [tls(&[&old], true), tls(&[&old], true)];
        for files in [[old.as_str(), &new].as_slice(), &[&new, &old], &[&new]] {
            for changed in 0..2 {
                nodes[changed].replace(&keys(files)).unwrap();
                for (from, to) in [(0, 1), (1, 0)] {
                    let asked = exchange(Some(&nodes[from]), Some(&nodes[to])).await;
                    assert_eq!(asked.as_deref(), Ok("encrypted"), "{files:?}, node {changed} changed");
                }
            }
        }
        assert!(exchange(Some(&tls(&[&old], true)), Some(&nodes[0])).await.is_err(), "it shows the new key");
    }
}
