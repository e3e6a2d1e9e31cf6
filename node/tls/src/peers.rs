//! Connections between nodes: TLS 1.3, in which both sides prove that they have the key.
//!
//! A cluster that ran without a key gets one node by node. Until all members have it, they also speak plain with those that have
//! none ([`PeerTls::close`] ends that).

use crate::key::{ClusterKeys, name};
use crate::pace::Pace;
use crate::socket::Socket;
use arc_swap::ArcSwap;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use tokio_rustls::rustls::client::{AlwaysResolvesClientRawPublicKeys, Resumption};
use tokio_rustls::rustls::crypto::{CryptoProvider, ring, verify_tls13_signature_with_raw_key};
use tokio_rustls::rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use tokio_rustls::rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use tokio_rustls::rustls::server::{Acceptor, AlwaysResolvesServerRawPublicKeys, NoServerSessionStorage};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{
    ClientConfig, DigitallySignedStruct, DistinguishedName, Error, ServerConfig, SignatureScheme,
};
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

/// What both sides say that they speak.
pub(crate) const PROTOCOL: &[u8] = b"balsa-peer/1";
/// The first byte of every TLS connection. HTTP begins with a letter.
pub(crate) const FIRST_BYTE_OF_TLS: u8 = 0x16;
/// How long a key is still trusted after it was taken out of the file: other nodes read theirs a little later.
const RETIRED_FOR: Duration = Duration::from_secs(600);
/// How much is read from a peer at once. The TLS library would ask the kernel for each 4 KiB.
const READ_BYTES: usize = 32 << 10;

/// A stream of bytes in both directions.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A connection, plain or encrypted.
pub type Stream = Box<dyn Duplex>;

/// How this node speaks with its peers. Clones share everything.
#[derive(Clone)]
pub struct PeerTls(Arc<Shared>);

struct Shared {
    current: ArcSwap<Current>,
    is_closed: AtomicBool,
    pace: Pace,
}

struct Current {
    trusted: Vec<Trusted>,
    names: Vec<String>,
    connector: TlsConnector,
    server: Arc<ServerConfig>,
}

/// A key that proves membership, and since when it is no longer in the file.
#[derive(Clone, Debug)]
struct Trusted {
    public: SubjectPublicKeyInfoDer<'static>,
    retired: Option<Instant>,
}

impl PeerTls {
    /// Uses these keys. `is_closed`: speaks only with nodes that have one of them.
    pub fn new(keys: &ClusterKeys, is_closed: bool) -> Result<PeerTls, Error> {
        let current = ArcSwap::from_pointee(Current::new(keys, &[])?);
        Ok(PeerTls(Arc::new(Shared {
            current,
            is_closed: AtomicBool::new(is_closed),
            pace: Pace::default(),
        })))
    }

    /// Uses these keys for new connections. Those that are gone are trusted for a while.
    pub fn replace(&self, keys: &ClusterKeys) -> Result<(), Error> {
        let next = Current::new(keys, &self.0.current.load().trusted)?;
        self.0.current.store(Arc::new(next));
        Ok(())
    }

    /// From now on, speaks only with nodes that have a key.
    pub fn close(&self) {
        self.0.is_closed.store(true, Ordering::Relaxed);
    }

    /// See [`PeerTls::close`].
    pub fn is_closed(&self) -> bool {
        self.0.is_closed.load(Ordering::Relaxed)
    }

    /// How it answers other nodes.
    pub(crate) fn server(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.0.current.load().server)
    }

    /// The names of its keys.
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

impl Current {
    fn new(keys: &ClusterKeys, before: &[Trusted]) -> Result<Current, Error> {
        let mut trusted: Vec<Trusted> =
            keys.public().map(|public| Trusted { public: public.clone(), retired: None }).collect();
        for old in before {
            if !trusted.iter().any(|new| new.public == old.public) {
                trusted
                    .push(Trusted { retired: old.retired.or_else(|| Some(Instant::now())), ..old.clone() });
            }
        }
        let own = keys.first();
        let shown = CertificateDer::from(own.public.to_vec());
        let shown = Arc::new(CertifiedKey::new(vec![shown], Arc::clone(&own.private)));
        let provider = Arc::new(ring::default_provider());
        let verifier = Arc::new(HasKey {
            trusted: trusted.clone(),
            own: name(&own.public),
            provider: Arc::clone(&provider),
        });

        let client =
            ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(&[&TLS13])?;
        let client = client.dangerous().with_custom_certificate_verifier(verifier.clone());
        let mut client = client
            .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(Arc::clone(&shown))));
        client.alpn_protocols = vec![PROTOCOL.to_vec()];
        client.enable_sni = false;
        // Each connection proves the key anew, so that none outlives it.
        client.resumption = Resumption::disabled();

        let server = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13])?;
        let server = server.with_client_cert_verifier(verifier);
        let mut server = server.with_cert_resolver(Arc::new(AlwaysResolvesServerRawPublicKeys::new(shown)));
        server.alpn_protocols = vec![PROTOCOL.to_vec()];
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;

        let (connector, server) = (Arc::new(client).into(), Arc::new(server));
        Ok(Current { trusted, names: keys.names(), connector, server })
    }
}

/// Connects to a node, and says whether the connection is encrypted. Without a key (`None`), it never is.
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
        Err(error) if is_of_plain(&error) && !tls.is_closed() => Ok((Box::new(dial().await?), false)),
        Err(error) if is_of_plain(&error) => Err(io::Error::new(error.kind(), "it has no cluster key")),
        Err(error) => Err(error),
    }
}

/// Whether this is what the answer of a node without a key looks like: HTTP.
fn is_of_plain(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    matches!(inner, Some(Error::InvalidMessage(_)))
}

/// A connection that another node has opened.
pub struct Accepted {
    /// The connection.
    pub stream: Stream,
    /// It is plain, although this node speaks only with those that have a key. All that it may get is that answer.
    pub lacks_key: bool,
}

/// Takes part in the opening of a connection. It may take as long as the other side wants.
pub async fn accept(stream: TcpStream, tls: Option<&PeerTls>) -> io::Result<Accepted> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    stream.peek(&mut first).await?;
    let stream = Socket(stream);
    match (tls, first[0] == FIRST_BYTE_OF_TLS) {
        (Some(tls), true) => {
            let stream = BufReader::with_capacity(READ_BYTES, stream);
            let hello = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            tls.0.pace.next().await;
            Ok(Accepted { stream: Box::new(hello.into_stream(tls.server()).await?), lacks_key: false })
        }
        // A node without a key answers TLS as any web server does, so that the other side knows.
        (tls, _) => Ok(Accepted { stream: Box::new(stream), lacks_key: tls.is_some_and(PeerTls::is_closed) }),
    }
}

/// Accepts whoever has one of these keys.
#[derive(Debug)]
struct HasKey {
    trusted: Vec<Trusted>,
    own: String,
    provider: Arc<CryptoProvider>,
}

impl HasKey {
    fn check(&self, shown: &CertificateDer<'_>) -> Result<(), Error> {
        let is_valid = |key: &Trusted| key.retired.is_none_or(|retired| retired.elapsed() < RETIRED_FOR);
        let known = self.trusted.iter().find(|key| key.public.as_ref() == shown.as_ref());
        match known.is_some_and(is_valid) {
            true => Ok(()),
            false => Err(Error::General(format!(
                "it has the cluster key {}, and this node has {}",
                name(shown),
                self.own
            ))),
        }
    }
}

/// How both sides check that the other has the private key, too. The traits have the same methods for that.
macro_rules! signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("nodes speak TLS 1.3".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            shown: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let public = SubjectPublicKeyInfoDer::from(shown.as_ref());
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

impl ServerCertVerifier for HasKey {
    fn verify_server_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(shown).map(|()| ServerCertVerified::assertion())
    }

    signatures!();
}

impl ClientCertVerifier for HasKey {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        shown: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(shown).map(|()| ClientCertVerified::assertion())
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

    /// Whether a byte gets across and back, and how: encrypted, plain, or to one that only refuses.
    async fn exchange(from: Option<&PeerTls>, to: Option<&PeerTls>) -> Result<&'static str, String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let answering = async {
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
        tokio::select! { never = answering => never, asked = asking => asked }
    }

    #[tokio::test]
    async fn who_speaks_with_whom() {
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
        // It shows a new key that this node does not know, and knows the old one.
        assert!(exchange(Some(&open), Some(&both)).await.is_err());
        assert!(exchange(Some(&both), Some(&open)).await.is_err());
    }

    #[tokio::test]
    async fn a_new_key_comes_in_without_a_refused_connection() {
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
