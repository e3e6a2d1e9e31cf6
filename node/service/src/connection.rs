//! A client's connection, plain or with TLS.

use balsa_shell::fair::{ConnectionId, Holder};
use balsa_tls::{ClientTls, FallbackRejected, KeyId, Protocols, Socket};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, UNIX_EPOCH};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;

/// The properties of a connection that matter for authentication and audit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ConnectionInfo {
    /// The connection's identity in the fair budgets.
    pub id: ConnectionId,
    /// Whether the connection uses TLS.
    pub is_encrypted: bool,
    /// The cluster key that the client authenticated with, if the client is another node.
    pub node_key: Option<KeyId>,
    /// Whether both ends of the connection are loopback addresses.
    pub is_local: bool,
    /// The client's address.
    pub peer_address: Option<SocketAddr>,
}

impl ConnectionInfo {
    /// Returns the holder to which a principal's requests on this connection are charged.
    pub(crate) fn holder(&self, principal: &str) -> Holder {
        Holder::new(principal, self.peer_address.map(|address| address.ip()), self.id)
    }
}

/// A client's byte stream.
#[derive(Debug)]
pub enum ClientStream {
    /// A connection without TLS.
    Plain(Socket),
    /// A TLS stream, and the cluster key that the client authenticated with ([`ConnectionInfo::node_key`]).
    Tls(Box<TlsStream<Socket>>, Option<KeyId>),
}

impl ClientStream {
    /// Returns the underlying TCP stream.
    fn tcp(&self) -> &TcpStream {
        match self {
            ClientStream::Plain(stream) => &stream.0,
            ClientStream::Tls(stream, _) => &stream.get_ref().0.0,
        }
    }

    /// Performs the TLS handshake if the client's `first` byte starts a handshake and this node has a cluster
    /// key. Returns `None` if the handshake fails or takes longer than `limit`.
    pub(crate) async fn open(
        stream: TcpStream,
        first: u8,
        tls: Option<&ClientTls>,
        protocols: Protocols,
        limit: Duration,
    ) -> Option<ClientStream> {
        let Some(tls) = tls.filter(|_| ClientTls::begins_with(first)) else {
            return Some(ClientStream::Plain(Socket(stream)));
        };

        let peer_address = stream.peer_addr().ok();
        match timeout(limit, tls.accept(stream, protocols)).await.ok()? {
            Ok(opened) => Some(ClientStream::Tls(Box::new(opened.stream), opened.node_key)),
            Err(error) => {
                log_failed_handshake(peer_address, &error);
                None
            }
        }
    }

    /// Returns the certificate chain that the client presented.
    pub fn certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            ClientStream::Plain(_) => &[],
            ClientStream::Tls(stream, _) => stream.get_ref().1.peer_certificates().unwrap_or_default(),
        }
    }

    /// Returns the connection's properties for authentication and audit.
    pub fn info(&self) -> ConnectionInfo {
        let tcp = self.tcp();
        let peer_address = tcp.peer_addr().ok();
        let local_address = tcp.local_addr().ok();
        let is_loopback = |address: SocketAddr| address.ip().to_canonical().is_loopback();

        ConnectionInfo {
            id: ConnectionId::of(tcp),
            is_encrypted: matches!(self, ClientStream::Tls(..)),
            node_key: if let ClientStream::Tls(_, key) = self { *key } else { None },
            peer_address,
            is_local: peer_address.is_some_and(is_loopback) && local_address.is_some_and(is_loopback),
        }
    }

    /// Polls whether a client that waits for a response has closed its side. Pending until something arrives.
    ///
    /// With TLS, any data counts as a disconnect: `close_notify` cannot be recognised without reading it, and
    /// a waiting client sends nothing else.
    pub fn poll_disconnect(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let peeked = self.tcp().poll_peek(cx, &mut ReadBuf::new(&mut [0]));
        peeked.map(|peeked| matches!(self, ClientStream::Tls(..)) || matches!(peeked, Ok(0) | Err(_)))
    }
}

/// Logs a failed TLS handshake, with a warning if it points to a misconfiguration.
fn log_failed_handshake(peer_address: Option<SocketAddr>, error: &io::Error) {
    let from = peer_address.map(tracing::field::display);
    if error.kind() == io::ErrorKind::PermissionDenied && may_warn() {
        tracing::warn!(from, %error, "rejected a node that tried to join");
    } else if is_about_certificate(error) && may_warn() {
        tracing::warn!(
            from, %error,
            "rejected a client certificate: it must be X.509 version 3, valid now, issued by an authority in \
             `etcd_client_ca` and not be one itself (CA:TRUE), allow clientAuth, and use neither SHA-1, P-521 nor RSA below 2048 bits"
        );
    } else if fallback_reason(error).is_some() && may_warn() {
        tracing::warn!(
            from, %error, why = fallback_reason(error),
            "a client rejected the cluster key's certificate, which it was sent instead of the one in `tls`"
        );
    } else {
        tracing::debug!(from, %error, "TLS handshake with a client failed");
    }
}

/// Returns whether a TLS handshake failed because of the client's certificate. The client only sees its
/// connection close.
fn is_about_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(tokio_rustls::rustls::Error::InvalidCertificate(_)))
}

/// If a TLS handshake failed because the client rejected the node's fallback certificate, returns why the
/// node did not send the operator's configured certificate instead.
fn fallback_reason(error: &io::Error) -> Option<&str> {
    Some(&error.get_ref()?.downcast_ref::<FallbackRejected>()?.why)
}

/// Returns whether a warning that any client can trigger may be logged now. At most one per second is
/// allowed.
pub fn may_warn() -> bool {
    static WARNED_AT: AtomicU64 = AtomicU64::new(u64::MAX);
    let second = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    WARNED_AT.swap(second, Ordering::Relaxed) != second
}

impl AsyncRead for ClientStream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ClientStream::Plain(stream) => Pin::new(stream).poll_read(cx, buffer),
            ClientStream::Tls(stream, _) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl AsyncWrite for ClientStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            ClientStream::Plain(stream) => Pin::new(stream).poll_write(cx, bytes),
            ClientStream::Tls(stream, _) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            ClientStream::Plain(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
            ClientStream::Tls(stream, _) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ClientStream::Plain(stream) => Pin::new(stream).poll_flush(cx),
            ClientStream::Tls(stream, _) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            ClientStream::Plain(stream) => Pin::new(stream).poll_shutdown(cx),
            ClientStream::Tls(stream, _) => Pin::new(stream).poll_shutdown(cx),
        }
    }
}
