//! Control calls: single request-response exchanges that nodes use to bootstrap or join a cluster, before
//! they have IDs.

use super::handshake;
use super::request::{self, HttpError};
use balsa_tls::PeerTls;
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::{CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};
use std::time::Duration;

pub(super) const PATH: &str = "/peer/v1/control";

/// An error from a control call (a bootstrap or join request to another node).
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The address could not be resolved or connected to, so the request was not delivered.
    #[error("cannot reach {address}: {source}")]
    Unreachable {
        /// The address of the node that could not be reached.
        address: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// The connection broke before the response. The request may have been delivered.
    #[error("the connection to {address} broke: {source}")]
    Broken {
        /// The address of the node whose connection broke.
        address: String,
        /// The underlying connection error.
        source: HttpError,
    },
    /// The called node responded with an HTTP error.
    #[error("{address} refused with {status}: {text}")]
    Rejected {
        /// The address of the node that responded with an error.
        address: String,
        /// The HTTP status code.
        status: u16,
        /// The first 512 bytes of the error response's body.
        text: String,
    },
    /// The bootstrap or join request timed out. It may have been delivered.
    #[error("{address} did not answer within {timeout_ms} ms")]
    TimedOut {
        /// The address of the node that did not respond in time.
        address: String,
        /// The timeout that the call exceeded, in milliseconds.
        timeout_ms: u128,
    },
}

/// Sends a control call (a bootstrap or join request) to the node at `address` (`host:port`), and waits up to
/// `timeout` for the response. Tries each IP address of the host in turn. `tls` is the value of
/// [`crate::PeerConfig::tls`].
pub async fn call_control(
    address: &str,
    tls: Option<&PeerTls>,
    payload: Bytes,
    timeout: Duration,
) -> Result<Bytes, CallError> {
    let mut request = Request::new(Full::new(payload));
    *request.method_mut() = Method::POST;
    *request.uri_mut() = Uri::from_static(PATH);
    let headers = request.headers_mut();
    handshake::write_protocol(headers);
    headers.insert(HOST, host_header(address));
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));

    let result = request::call(address, tls, request, timeout).await;
    let address = address.to_owned();
    match result {
        Ok((StatusCode::OK, body)) => Ok(body),
        Ok((status, body)) => {
            let text = String::from_utf8_lossy(&body[..body.len().min(512)]).into_owned();
            Err(CallError::Rejected { address, status: status.as_u16(), text })
        }
        Err(HttpError::Connect(source)) => Err(CallError::Unreachable { address, source }),
        Err(HttpError::Timeout) => Err(CallError::TimedOut { address, timeout_ms: timeout.as_millis() }),
        Err(source) => Err(CallError::Broken { address, source }),
    }
}

/// Returns `address` as a `Host` header value, or a placeholder if it contains invalid characters.
pub(super) fn host_header(address: &str) -> HeaderValue {
    HeaderValue::from_str(address).unwrap_or_else(|_| HeaderValue::from_static("balsa"))
}
