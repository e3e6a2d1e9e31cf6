//! Errors from using the Kubernetes API. Their messages are logged for the operator.

use balsa_peer::request::HttpError;
use hyper::StatusCode;
use serde::Deserialize;
use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// An error from reading or writing a Kubernetes object. Callers retry, because any of these conditions can
/// be temporary.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// A request to the API server at this URL got no response.
    #[error("{0}: {1}")]
    Request(String, RequestError),
    /// The API server responded with an error status, and with a message if it sent a Status object.
    #[error("the API server says {0}{suffix}", suffix = .1.as_ref().map_or_else(String::new, |message| format!(": {message}")))]
    Status(StatusCode, Option<String>),
    /// The named Kubernetes object is malformed.
    #[error("cannot parse {0}: {1}")]
    Parse(String, Box<dyn Error + Send + Sync>),
    /// The named Kubernetes object changed between a read and a conditional update.
    #[error("someone else changed {0} at the same time")]
    Conflict(String),
    /// A mounted file cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The named ConfigMap, which holds the bootstrap marker, does not exist.
    #[error(
        "the ConfigMap {0} does not exist. It records whether this cluster was already bootstrapped. The chart \
         creates it (empty): install or upgrade the chart"
    )]
    NoMark(String),
    /// The API server does not publish its service account keys.
    #[error(
        "the API server answers {0} at /openid/v1/jwks; enable service account issuer discovery, or put the keys in a file and \
         set `kubernetes_jwks`"
    )]
    NoIssuerDiscovery(StatusCode),
    /// The cluster key in the named Secret is not valid base64.
    #[error("cluster.key in the Secret {0} is not valid base64")]
    KeyNotBase64(String),
    /// The named Secret is empty, and another node is responsible for storing the cluster key in it.
    #[error("no other node has written the key into the Secret {0} yet")]
    KeyPending(String),
    /// Generating a cluster key failed.
    #[error(transparent)]
    NewKey(#[from] balsa_tls::KeyError),
    /// Generating the CA certificates failed.
    #[error(transparent)]
    Certificates(io::Error),
}

/// The reason why a request to the API server got no response.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// The API server's configured URL has no scheme.
    #[error("not a URL")]
    NotUrl,
    /// The service account's token or CA certificate cannot be read.
    #[error(transparent)]
    File(#[from] FileError),
    /// The CA certificate is malformed.
    #[error("cannot parse ca.crt: {0}")]
    Ca(Box<dyn Error + Send + Sync>),
    /// The connection or the HTTP exchange failed.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The request to the API server timed out.
    #[error("no answer within {} s", .0.as_secs())]
    Timeout(Duration),
}

/// An error from reading a file that is mounted into the Pod.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", path.display())]
pub struct FileError {
    pub(super) path: PathBuf,
    pub(super) error: io::Error,
}

impl ApiError {
    /// Returns the error for a response with an unexpected status.
    pub(super) fn from_response(status: StatusCode, body: &[u8]) -> ApiError {
        #[derive(Deserialize)]
        struct StatusObject {
            message: String,
        }
        ApiError::Status(status, serde_json::from_slice(body).ok().map(|object: StatusObject| object.message))
    }
}

impl From<io::Error> for RequestError {
    fn from(error: io::Error) -> RequestError {
        RequestError::Http(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_response_is_quoted_only_if_it_is_a_status_object() {
        let message =
            |body: &str| ApiError::from_response(StatusCode::FORBIDDEN, body.as_bytes()).to_string();
        assert_eq!(message(r#"{"message":"denied"}"#), "the API server says 403 Forbidden: denied");
        assert_eq!(message("<html>"), "the API server says 403 Forbidden");
    }
}
