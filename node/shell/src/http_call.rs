//! Single HTTP requests from one node process to a node's client API, used for joining, `pre-stop`, `ready`
//! and `dev`.
//!
//! With a cluster key, the request uses the peers' mTLS, which authenticates the caller as an administrator.

use balsa_peer::request::{self, HttpError};
use balsa_tls::PeerTls;
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Method, Request, StatusCode, header};
use std::time::Duration;

/// A failed [`call`], with the URL that was requested.
#[derive(Debug, thiserror::Error)]
#[error("{url}: {error}")]
pub struct CallError {
    url: String,
    error: HttpError,
}

/// Sends a request with a JSON body to `address` (`host:port`), and returns the response's status and body.
pub async fn call(
    tls: Option<&PeerTls>,
    method: Method,
    address: &str,
    path: &str,
    json: Vec<u8>,
    timeout: Duration,
) -> Result<(StatusCode, Bytes), CallError> {
    let failed = |error| CallError { url: format!("http://{address}{path}"), error };
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(header::HOST, address)
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(json)))
        .map_err(|error| failed(error.into()))?;
    request::call(address, tls, request, timeout).await.map_err(failed)
}
