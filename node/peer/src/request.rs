//! Single HTTP requests, each on a connection of its own.
//!
//! The peers' mTLS handshake belongs to [`balsa_tls::connect`], so this module runs hyper on the resulting
//! stream instead of using a pooled client.

use balsa_tls::{PeerTls, Stream};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

/// The maximum size of a response body, in bytes.
const RESPONSE_BYTES_MAX: usize = 8 << 20;

/// The reason why a request got no complete response.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// Resolving the name, connecting or the TLS handshake failed.
    #[error(transparent)]
    Connect(#[from] io::Error),
    /// The request has an invalid path or header.
    #[error(transparent)]
    Request(#[from] hyper::http::Error),
    /// The connection failed before the response headers arrived.
    #[error(transparent)]
    Protocol(#[from] hyper::Error),
    /// The response body is incomplete or too large.
    #[error(transparent)]
    Body(Box<dyn std::error::Error + Send + Sync>),
    /// The request timed out.
    #[error("no answer in time")]
    Timeout,
}

/// Sends one request to `address` (`host:port`), and returns the response's status and body.
pub async fn call(
    address: &str,
    tls: Option<&PeerTls>,
    request: Request<Full<Bytes>>,
    timeout: Duration,
) -> Result<(StatusCode, Bytes), HttpError> {
    let exchange = async { send(connect(address, tls, timeout).await?, request).await };
    tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(HttpError::Timeout))
}

/// Sends one request on `stream`, reads the whole response, and closes the connection.
pub async fn send<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let mut exchange = std::pin::pin!(async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok((status, body.map_err(HttpError::Body)?.to_bytes()))
    });

    // hyper performs no I/O for the request unless its connection is polled too.
    tokio::select! {
        biased;
        result = &mut exchange => result,
        // If the connection ends first, the pending HTTP request still yields its response or an error.
        _ = connection => exchange.await,
    }
}

/// Connects to the first reachable IP address of a host. Each address gets an equal share of the timeout, so
/// that a dead address cannot use up the whole timeout.
async fn connect(address: &str, tls: Option<&PeerTls>, timeout: Duration) -> io::Result<Stream> {
    let candidates = crate::resolve::resolve(address).await?;
    let share = timeout / u32::try_from(candidates.len()).unwrap_or(u32::MAX).max(1);

    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no addresses");
    for candidate in candidates {
        match tokio::time::timeout(share, balsa_tls::connect(candidate, tls)).await {
            Ok(Ok((stream, _))) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(_) => last_error = io::ErrorKind::TimedOut.into(),
        }
    }
    Err(last_error)
}
