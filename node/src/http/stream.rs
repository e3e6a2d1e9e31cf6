//! A client's connection, plain or with TLS.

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

/// How a client reaches this node, as far as that matters for who it may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Way {
    /// Nobody on the way can read along.
    pub(crate) is_encrypted: bool,
    /// It is a node of the cluster, which has proved to have this key.
    pub(crate) node_key: Option<KeyId>,
    /// It is on this machine.
    pub(crate) is_local: bool,
    /// Its address.
    pub(crate) from: Option<SocketAddr>,
}

/// See above.
#[derive(Debug)]
pub(crate) enum ClientStream {
    Plain(Socket),
    /// With [`Way::node_key`].
    Tls(Box<TlsStream<Socket>>, Option<KeyId>),
}

impl ClientStream {
    /// The connection beneath.
    pub(crate) fn tcp(&self) -> &TcpStream {
        match self {
            ClientStream::Plain(stream) => &stream.0,
            ClientStream::Tls(stream, _) => &stream.get_ref().0.0,
        }
    }

    /// The connection after the client's first byte: opens TLS if it begins with that, and this node has a key. `None`: that
    /// failed, or took longer than `limit`.
    pub(crate) async fn opened(
        self,
        first: u8,
        tls: Option<&ClientTls>,
        protocols: Protocols,
        limit: Duration,
    ) -> Option<ClientStream> {
        let (stream, tls) = match (self, tls) {
            (ClientStream::Plain(stream), Some(tls)) if ClientTls::begins_with(first) => (stream, tls),
            (stream, _) => return Some(stream),
        };
        let from = stream.0.peer_addr().ok().map(tracing::field::display);
        let opened = timeout(limit, tls.accept(stream.0, protocols)).await.ok()?;
        let opened = opened.inspect_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied if may_warn() => {
                tracing::warn!(from, %error, "a node that wants to join was refused")
            }
            _ if is_about_certificate(error) && may_warn() => tracing::warn!(
                from, %error,
                "a client's certificate was refused: it must be X.509 version 3, valid now, issued by an authority in \
                 `etcd_client_ca` and not be one itself (CA:TRUE), allow clientAuth, and use neither SHA-1, P-521 nor RSA below 2048 bits"
            ),
            _ if fallback_reason(error).is_some() && may_warn() => tracing::warn!(
                from, %error, why = fallback_reason(error),
                "a client rejected the cluster key's certificate, which it was sent instead of the one in `tls`"
            ),
            _ => tracing::debug!(from, %error, "a client's TLS failed"),
        });
        opened.ok().map(|opened| ClientStream::Tls(Box::new(opened.stream), opened.node_key))
    }

    /// The certificates that the client has shown.
    pub(crate) fn certificates(&self) -> &[CertificateDer<'static>] {
        match self {
            ClientStream::Plain(_) => &[],
            ClientStream::Tls(stream, _) => stream.get_ref().1.peer_certificates().unwrap_or_default(),
        }
    }

    /// How the client reaches this node.
    pub(crate) fn way(&self) -> Way {
        let tcp = self.tcp();
        let ends = [tcp.peer_addr(), tcp.local_addr()];
        Way {
            is_encrypted: matches!(self, ClientStream::Tls(..)),
            node_key: if let ClientStream::Tls(_, key) = self { *key } else { None },
            from: ends[0].as_ref().ok().copied(),
            is_local: ends
                .iter()
                .all(|end| end.as_ref().is_ok_and(|end| end.ip().to_canonical().is_loopback())),
        }
    }

    /// Whether the client has closed its side, while it waits for an answer; `Pending` until something arrives.
    ///
    /// With TLS, it says so before, and nobody can see what it says without reading it. But clients that wait say nothing else.
    pub(super) fn poll_hang_up(&self, cx: &mut Context<'_>) -> Poll<bool> {
        let peeked = self.tcp().poll_peek(cx, &mut ReadBuf::new(&mut [0]));
        peeked.map(|peeked| matches!(self, ClientStream::Tls(..)) || matches!(peeked, Ok(0) | Err(_)))
    }
}

/// Whether a handshake failed for the client's certificate. The client only sees its connection end.
fn is_about_certificate(error: &io::Error) -> bool {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(tokio_rustls::rustls::Error::InvalidCertificate(_)))
}

/// Returns why the operator's certificate was not sent, if the client has rejected the substitute.
fn fallback_reason(error: &io::Error) -> Option<&str> {
    Some(&error.get_ref()?.downcast_ref::<FallbackRejected>()?.why)
}

/// Whether this is the first warning in this second. Anybody can cause one, as often as they like.
pub(crate) fn may_warn() -> bool {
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
