//! The HTTP client under `object_store`. It adds our certificate checks, never follows a redirect, and keeps
//! the details of a failure that the library would drop.

use super::failure::{self, Failure, element};
use super::listing::without_foreign_entries;
use crate::Error;
use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_LENGTH, ETAG};
use http::{HeaderValue, Method};
use http_body_util::{BodyExt, Limited};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpResponseBody,
    HttpService,
};
use reqwest::{Client, ClientBuilder};
use rustls::ClientConfig;
use std::fmt;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest silence during a request without a body.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The longest silence during a request with a body, which includes sending that body.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// Connections make no progress between requests, so nothing would notice that an idle one was closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum size of an XML response.
const DOCUMENT_BYTES_MAX: usize = 8 << 20;

/// The source of a request's `Authorization` header.
#[derive(Clone)]
pub(super) enum Authorization {
    /// The library's signature.
    Signature,
    None,
    Token(String),
    /// A file with a token, which is rotated.
    File(String),
}

#[derive(Clone)]
pub(super) struct Transport {
    requests: Client,
    uploads: Client,
    authorization: Authorization,
}

impl Transport {
    pub(super) fn new(tls: &ClientConfig) -> Result<Transport, Error> {
        let client = |timeout| builder(tls, timeout).build().map_err(failure::setup);
        Ok(Transport {
            requests: client(TIMEOUT)?,
            uploads: client(UPLOAD_TIMEOUT)?,
            authorization: Authorization::Signature,
        })
    }

    /// Creates the transport to a container's or an instance's source of credentials, which must not go
    /// through a proxy.
    pub(super) fn for_local_agent(
        tls: &ClientConfig,
        authorization: Authorization,
    ) -> Result<Transport, Error> {
        let client = builder(tls, CONNECT_TIMEOUT).no_proxy().build().map_err(failure::setup)?;
        Ok(Transport { requests: client.clone(), uploads: client, authorization })
    }

    fn authorize(&self, request: &mut HttpRequest) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let token = match &self.authorization {
            Authorization::Signature => return Ok(()),
            Authorization::None => None,
            Authorization::Token(token) => Some(token.clone()),
            Authorization::File(path) => {
                Some(std::fs::read_to_string(path).map_err(|error| format!("cannot read {path}: {error}"))?)
            }
        };
        match token {
            Some(token) => request.headers_mut().insert(AUTHORIZATION, HeaderValue::from_str(token.trim())?),
            None => request.headers_mut().remove(AUTHORIZATION),
        };
        Ok(())
    }
}

fn builder(tls: &ClientConfig, timeout: Duration) -> ClientBuilder {
    balsa_https::client_builder(tls)
        .connect_timeout(CONNECT_TIMEOUT)
        .read_timeout(timeout)
        .pool_idle_timeout(IDLE_TIMEOUT)
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transport").finish_non_exhaustive()
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait::async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        self.authorize(&mut request)
            .map_err(|error| HttpError::new_boxed(HttpErrorKind::InvalidRequest, error))?;
        let (mut head, body) = request.into_parts();
        let body: Bytes = body.collect().await?.to_bytes();
        let is_listing = head.uri.query().is_some_and(|query| query.contains("list-type="));
        let is_download = head.method == Method::GET && !is_listing;
        if matches!(head.method, Method::PUT | Method::POST) {
            // Some stores require the length even if it is zero.
            head.headers.insert(CONTENT_LENGTH, body.len().into());
        }

        let client = if body.is_empty() { &self.requests } else { &self.uploads };
        let sent =
            client.request(head.method, head.uri.to_string()).headers(head.headers).body(body).send().await;
        // Every poll starts with a listing, so a silent store shows in the status after one timeout.
        let broken = move |error: reqwest::Error| {
            failed(Failure::Connection(failure::cause(&error)), !(is_listing && error.is_timeout()))
        };
        let (mut head, body) = http::Response::<reqwest::Body>::from(sent.map_err(broken)?).into_parts();

        // A download is streamed to the caller.
        if is_download && head.status.is_success() {
            if !head.headers.contains_key(CONTENT_LENGTH) {
                // A proxy has dropped the length, which the library requires. Without an entity tag, it does
                // not try to resume.
                head.headers.insert(CONTENT_LENGTH, 0.into());
                head.headers.remove(ETAG);
            }
            return Ok(HttpResponse::from_parts(head, HttpResponseBody::new(body.map_err(broken))));
        }

        // Any other response is a small document, which is read whole and checked before the library sees it.
        let body = Limited::new(body, DOCUMENT_BYTES_MAX)
            .collect()
            .await
            .map_err(|error| failed(Failure::Connection(failure::cause(&*error)), true))?;
        let mut body = String::from_utf8_lossy(&body.to_bytes()).into_owned();

        // S3 sends the status before it assembles the parts of an upload, and reports a failure in the body.
        if !head.status.is_success() || element(&body, "Error").is_some() {
            let is_temporary = matches!(head.status.as_u16(), 408 | 429 | 500 | 502..=504)
                || matches!(element(&body, "Code"), Some("RequestTimeout" | "InternalError" | "SlowDown"));
            let region =
                head.headers.get("x-amz-bucket-region").and_then(|it| it.to_str().ok()).map(str::to_owned);
            return Err(failed(Failure::Rejected { status: head.status, region, body }, is_temporary));
        }

        if is_listing {
            // The library takes any document for an empty listing, from which an empty cluster could start.
            if !is_valid_listing(&body) {
                return Err(failed(Failure::NotS3, false));
            }
            body = without_foreign_entries(&body);
        }
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

/// Returns whether a document is a page of a listing, and says how to continue if it is not the last one.
fn is_valid_listing(body: &str) -> bool {
    let is_cut_off = element(body, "IsTruncated") == Some("true")
        && element(body, "NextContinuationToken").is_none_or(str::is_empty);
    body.contains("<ListBucketResult") && !is_cut_off
}

/// Wraps a failure. Every request is safe to repeat, so the library may retry any that failed temporarily.
fn failed(failure: Failure, is_temporary: bool) -> HttpError {
    HttpError::new(if is_temporary { HttpErrorKind::Request } else { HttpErrorKind::Unknown }, failure)
}
