//! Sending signed S3 requests, with retries, and translating their failures into one sentence.
//!
//! A signed URL contains the access key ID and the session token, so no message may include a request's URL.

use super::environment::{self, Variables};
use crate::{Error, ErrorKind};
use bytes::Bytes;
use reqwest::blocking::Response;
use reqwest::{Method, StatusCode, Url, redirect};
use rusty_s3::{Bucket, Credentials, S3Action};
use std::fmt;
use std::io::Read;
use std::time::Duration;

/// The time for which a signature is valid. It covers all retries of a request.
const SIGNATURE_VALIDITY: Duration = Duration::from_secs(3_600);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for the response to a request without a body, and for each read of a download.
const TIMEOUT: Duration = Duration::from_secs(20);
/// The timeout of a request with a body, such as a part of an upload.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(120);
/// The delay before each retry of a request that failed temporarily.
const RETRY_DELAYS: [Duration; 2] = [Duration::from_millis(100), Duration::from_millis(500)];
/// The maximum size of an XML response.
const RESPONSE_BYTES_MAX: u64 = 8 << 20;
/// The maximum number of characters to quote from an error response.
const QUOTED_CHARS_MAX: usize = 200;
/// The names of the common errors of `rustls`, each with an explanation for the operator.
const TLS_FAILURES: [(&str, &str); 3] = [
    (
        "UnknownIssuer",
        "its certificate is from an unknown CA; set AWS_CA_BUNDLE to the certificate of that CA",
    ),
    (
        "CaUsedAsEndEntity",
        "it presents a CA certificate; give it a server certificate (CA:FALSE), and set AWS_CA_BUNDLE to that of the issuer",
    ),
    ("InvalidContentType", "it does not use TLS; for plain HTTP, start AWS_ENDPOINT_URL with http://"),
];

/// A signed request.
pub(super) struct Request {
    /// The verb and the key or prefix that describe the request in an error message.
    verb: &'static str,
    key: String,
    method: Method,
    url: Url,
    body: Option<Bytes>,
}

impl Request {
    pub(super) fn new<'a, A: S3Action<'a>>(verb: &'static str, key: &str, action: &A) -> Request {
        let method = match A::METHOD {
            rusty_s3::Method::Head => Method::HEAD,
            rusty_s3::Method::Get => Method::GET,
            rusty_s3::Method::Post => Method::POST,
            rusty_s3::Method::Put => Method::PUT,
            rusty_s3::Method::Delete => Method::DELETE,
        };
        Request { verb, key: key.to_owned(), method, url: action.sign(SIGNATURE_VALIDITY), body: None }
    }

    pub(super) fn body(self, body: Bytes) -> Request {
        Request { body: Some(body), ..self }
    }
}

/// A connection to one bucket.
pub(super) struct Client {
    http: reqwest::blocking::Client,
    bucket: Bucket,
    credentials: Credentials,
}

impl Client {
    /// Creates a client. Fails without credentials, so that no anonymous request is ever sent.
    pub(super) fn new(bucket: &str, variables: Variables<'_>) -> Result<Client, Error> {
        let credentials = environment::credentials(variables)?;
        let bucket = environment::bucket(bucket, variables)?;
        let http = reqwest::blocking::Client::builder()
            .tls_backend_preconfigured(environment::tls(variables)?)
            .user_agent(concat!("balsa/", env!("CARGO_PKG_VERSION")))
            // A redirect could lead to any address, and would invalidate the signature anyway.
            .redirect(redirect::Policy::none())
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(TIMEOUT)
            .build()
            .map_err(|error| {
                Error::new(ErrorKind::Node, format!("cannot create an HTTP client: {}", cause(&error)))
            })?;
        Ok(Client { http, bucket, credentials })
    }

    pub(super) fn bucket(&self) -> &Bucket {
        &self.bucket
    }

    pub(super) fn credentials(&self) -> Option<&Credentials> {
        Some(&self.credentials)
    }

    /// Returns the `s3://` URL of a key or prefix.
    pub(super) fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.bucket.name())
    }

    /// Sends a request, and returns its response if that has a success status.
    pub(super) fn send(&self, request: &Request) -> Result<Response, Error> {
        let mut delays = RETRY_DELAYS.iter();
        loop {
            let mut builder = self.http.request(request.method.clone(), request.url.clone());
            if let Some(body) = &request.body {
                // Some stores require the length even if it is zero.
                builder = builder.header(reqwest::header::CONTENT_LENGTH, body.len());
                builder = builder.body(body.clone()).timeout(UPLOAD_TIMEOUT);
            }
            let sent = builder.send();
            let is_temporary = match &sent {
                Ok(response) => {
                    response.status().is_server_error() || response.status() == StatusCode::TOO_MANY_REQUESTS
                }
                Err(error) => !error.is_timeout(),
            };
            if let Some(delay) = delays.next().filter(|_| is_temporary) {
                std::thread::sleep(*delay);
                continue;
            }
            let response = sent.map_err(|error| self.unreachable(&error))?;
            if response.status().is_success() {
                return Ok(response);
            }
            let status = response.status();
            let region = response
                .headers()
                .get("x-amz-bucket-region")
                .and_then(|it| it.to_str().ok())
                .map(str::to_owned);
            return Err(self.rejected(
                request,
                status,
                &self.read(response).unwrap_or_default(),
                region.as_deref(),
            ));
        }
    }

    /// Sends a request, and returns the XML of its response.
    pub(super) fn text(&self, request: &Request) -> Result<String, Error> {
        let response = self.send(request)?;
        let (status, text) = (response.status(), self.read(response)?);
        // S3 sends the status before it assembles the parts of an upload, and reports a failure in the body.
        if element(&text, "Error").is_some() {
            Err(self.rejected(request, status, &text, None))
        } else {
            Ok(text)
        }
    }

    pub(super) fn invalid_response(&self) -> Error {
        let message =
            format!("{} does not respond like an S3 store; check AWS_ENDPOINT_URL", self.endpoint());
        Error::new(ErrorKind::Storage, message)
    }

    fn read(&self, response: Response) -> Result<String, Error> {
        let mut body = Vec::new();
        response.take(RESPONSE_BYTES_MAX).read_to_end(&mut body).map_err(|error| self.unreachable(&error))?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    }

    fn endpoint(&self) -> String {
        self.bucket.base_url().origin().ascii_serialization()
    }

    fn unreachable(&self, error: &(dyn std::error::Error + 'static)) -> Error {
        let cause = cause(error);
        let cause =
            TLS_FAILURES.iter().find(|(name, _)| cause.contains(name)).map_or(&*cause, |(_, text)| text);
        Error::new(
            ErrorKind::Unreachable,
            format!("cannot reach the S3 store at {}: {cause}", self.endpoint()),
        )
    }

    fn rejected(&self, request: &Request, status: StatusCode, body: &str, region: Option<&str>) -> Error {
        let (bucket, endpoint, url) = (self.bucket.name(), self.endpoint(), self.url(&request.key));
        let code = element(body, "Code").unwrap_or_default();
        let region =
            region.or_else(|| element(body, "Region")).filter(|region| *region != self.bucket.region());
        let (kind, message) = match (code, region) {
            ("NoSuchBucket", _) => {
                (ErrorKind::NotFound, format!("the bucket {bucket} does not exist at {endpoint}; create it"))
            }
            // The store has taken the listing of a bucket for the download of an object.
            ("NoSuchKey", _) if request.verb == "list" => (
                ErrorKind::Settings,
                format!("cannot list {url}: AWS_ENDPOINT_URL must not include the name of the bucket"),
            ),
            ("NoSuchKey", _) => (ErrorKind::NotFound, format!("{url} does not exist")),
            ("InvalidAccessKeyId", _) if self.credentials.token().is_some() => (
                ErrorKind::Credentials,
                format!("the S3 store at {endpoint} rejects AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN"),
            ),
            ("InvalidAccessKeyId", _) => (
                ErrorKind::Credentials,
                format!("the S3 store at {endpoint} does not recognize AWS_ACCESS_KEY_ID"),
            ),
            (_, Some(region)) if status.is_redirection() || status == StatusCode::BAD_REQUEST => (
                ErrorKind::Settings,
                format!("the bucket {bucket} is in the region {}; set AWS_REGION", self.quote(region)),
            ),
            ("SignatureDoesNotMatch", _) => (
                ErrorKind::Credentials,
                format!("the S3 store at {endpoint} rejects the signature; check AWS_SECRET_ACCESS_KEY"),
            ),
            _ => {
                let kind = match status {
                    _ if code.contains("Quota") || code.contains("StorageFull") => ErrorKind::Full,
                    StatusCode::INSUFFICIENT_STORAGE => ErrorKind::Full,
                    StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ErrorKind::Credentials,
                    StatusCode::NOT_FOUND => ErrorKind::NotFound,
                    _ => ErrorKind::Storage,
                };
                let answer = match element(body, "Message") {
                    Some(message) => self.quote(&format!("{code} ({})", message.trim_end_matches('.'))),
                    None => self.quote(&format!("{status} {code}")),
                };
                (kind, format!("cannot {} {url}: {endpoint} responds with {answer}", request.verb))
            }
        };
        Error::new(kind, message)
    }

    /// Prepares text from the store for an error message: removes any credentials that it repeats, and shortens it.
    fn quote(&self, text: &str) -> String {
        let secrets =
            [Some(self.credentials.secret()), self.credentials.token(), Some(self.credentials.key())];
        let text =
            secrets.into_iter().flatten().fold(text.to_owned(), |text, secret| text.replace(secret, "***"));
        // A signed URL has the credentials in percent-encoded form.
        let text = text.split("X-Amz-").next().unwrap_or_default();
        text.trim().chars().take(QUOTED_CHARS_MAX).collect()
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("bucket", &self.bucket).finish_non_exhaustive()
    }
}

/// Returns the innermost cause of an error, without the URL that the outer ones quote.
pub(super) fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    let innermost =
        std::iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string();
    innermost.split(" for url").next().unwrap_or_default().to_owned()
}

/// Returns the text of the first XML element `name`. Error responses are too varied for a strict parser.
fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}
