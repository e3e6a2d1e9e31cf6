//! Single HTTP requests from one node process to a node's client API, used for joining, `pre-stop` and `dev`.
//!
//! With a cluster key, the request uses the peers' mTLS, which authenticates the caller as an administrator. That handshake
//! belongs to [`balsa_tls::connect`], so this module runs hyper on the resulting stream instead of using a pooled client.

use balsa_tls::{PeerTls, Stream};
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Method, Request, StatusCode, header};
use hyper_util::rt::TokioIo;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};

const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A failed [`call`], with the URL that was requested.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {error}")]
pub(crate) struct CallError {
    url: String,
    error: HttpError,
}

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

/// Sends a request with a JSON body to `address` (`host:port`), and returns the response's status and body.
pub(crate) async fn call(
    tls: Option<&PeerTls>,
    method: Method,
    address: &str,
    path: &str,
    json: Vec<u8>,
    timeout: Duration,
) -> Result<(StatusCode, Bytes), CallError> {
    let exchange = async {
        let stream = connect(address, tls).await?;
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(header::HOST, address)
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(json)))?;
        send(stream, request).await
    };
    let result = tokio::time::timeout(timeout, exchange).await.unwrap_or(Err(HttpError::Timeout));
    result.map_err(|error| CallError { url: format!("http://{address}{path}"), error })
}

/// Sends one request on `stream`, reads the whole response, and closes the connection.
pub(crate) async fn send<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: S,
    request: Request<Full<Bytes>>,
) -> Result<(StatusCode, Bytes), HttpError> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let driver = tokio::spawn(connection);
    let exchange = async {
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
        Ok((status, body.map_err(HttpError::Body)?.to_bytes()))
    };
    let result = exchange.await;
    driver.abort();
    result
}

/// Resolves `address` and tries each IP address in turn. Returns the last error if none connects.
async fn connect(address: &str, tls: Option<&PeerTls>) -> io::Result<Stream> {
    let mut last_error = io::Error::other("it has no address");
    for address in balsa_peer::resolve::resolve(address).await? {
        match balsa_tls::connect(address, tls).await {
            Ok((stream, _)) => return Ok(stream),
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}
