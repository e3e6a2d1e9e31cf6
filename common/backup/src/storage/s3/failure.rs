//! The explanation of a failed S3 request, in one sentence without credentials.

use super::Bucket;
use crate::{Error, ErrorKind};
use http::StatusCode;
use object_store::aws::AwsCredential;
use std::fmt::Display;

type AnyError = dyn std::error::Error + 'static;

/// The maximum number of characters to quote from an error response.
const QUOTED_CHARS_MAX: usize = 200;
/// The names of the common errors of `rustls`, each with an explanation for the operator.
const TLS_FAILURES: [(&str, &str); 4] = [
    (
        "UnknownIssuer",
        "its certificate is from an unknown CA; set AWS_CA_BUNDLE to the certificate of that CA",
    ),
    (
        "CaUsedAsEndEntity",
        "its self-signed certificate is not trusted; set AWS_CA_BUNDLE to that certificate",
    ),
    ("UnsupportedCertVersion", "its certificate is of X.509 version 1; issue one with a subjectAltName"),
    ("InvalidContentType", "it does not use TLS; for plain HTTP, start AWS_ENDPOINT_URL with http://"),
];

/// The failure of an HTTP request.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("{0}")]
    Connection(String),
    #[error("the response is {status} {:.64}", element(body, "Code").unwrap_or_default())]
    Rejected { status: StatusCode, region: Option<String>, body: String },
    #[error("the response is not that of an S3 store")]
    NotS3,
}

/// The circumstances of a failed request.
pub(super) struct Request<'a> {
    pub(super) bucket: &'a Bucket,
    pub(super) credential: &'a AwsCredential,
    pub(super) verb: &'a str,
    /// The `s3://` URL of the object or prefix.
    pub(super) url: String,
}

impl Request<'_> {
    pub(super) fn explain(&self, error: &AnyError) -> Error {
        match innermost(error).downcast_ref() {
            Some(Failure::Connection(cause)) => Error::new(
                ErrorKind::Unreachable,
                format!("cannot reach the S3 store at {}: {cause}", endpoint(self.bucket)),
            ),
            Some(Failure::Rejected { status, region, body }) => {
                self.rejected(*status, region.as_deref(), body)
            }
            Some(Failure::NotS3) => not_s3(self.bucket),
            None => Error::new(
                ErrorKind::Storage,
                format!("cannot {} {}: {}", self.verb, self.url, self.quote(&cause(error))),
            ),
        }
    }

    /// Explains an error response. `region` is the bucket's region, if a response header has named it.
    fn rejected(&self, status: StatusCode, region: Option<&str>, body: &str) -> Error {
        use ErrorKind::{Credentials, NotFound, Settings, Storage};
        let Request { bucket, verb, url, .. } = self;
        let name = &bucket.name;
        let endpoint = endpoint(bucket);

        let may_be_wrong_region = status.is_redirection() || status == StatusCode::BAD_REQUEST;
        if may_be_wrong_region
            && let Some(region) = region.or_else(|| element(body, "Region"))
            && region != bucket.region
        {
            return Error::new(
                Settings,
                format!("the bucket {name} is in the region {}; set AWS_REGION", self.quote(region)),
            );
        }

        let store = format!("the S3 store at {endpoint}");
        let (kind, message) = match element(body, "Code").unwrap_or_default() {
            "NoSuchBucket" => {
                (NotFound, format!("the bucket {name} does not exist at {endpoint}; create it"))
            }
            // The store has taken the listing of a bucket for the download of an object.
            "NoSuchKey" if *verb == "list" => (
                Settings,
                format!("cannot list {url}: AWS_ENDPOINT_URL must not include the name of the bucket"),
            ),
            "NoSuchKey" => (NotFound, format!("{url} does not exist")),
            "InvalidObjectState" => {
                (NotFound, format!("{url} is in an archive storage class; retrieve it first"))
            }
            "InvalidAccessKeyId" | "InvalidToken" if self.credential.token.is_some() => {
                (Credentials, format!("{store} rejects AWS_ACCESS_KEY_ID or AWS_SESSION_TOKEN"))
            }
            "InvalidAccessKeyId" => (Credentials, format!("{store} does not recognize AWS_ACCESS_KEY_ID")),
            "ExpiredToken" | "TokenRefreshRequired" => {
                (Credentials, format!("{store} says that AWS_SESSION_TOKEN has expired"))
            }
            "SignatureDoesNotMatch" => {
                (Credentials, format!("{store} rejects the signature; check AWS_SECRET_ACCESS_KEY"))
            }
            "RequestTimeTooSkewed" => (
                Settings,
                format!("the clocks of this machine and of {store} differ too much; correct the time"),
            ),
            "VirtualHostDomainRequired"
            | "SecondLevelDomainForbidden"
            | "PathStyleDomainForbidden"
            | "InvalidPathAccess" => (
                Settings,
                format!("{store} needs the bucket in the host name; set AWS_S3_ADDRESSING_STYLE=virtual"),
            ),
            "" if status == StatusCode::PAYLOAD_TOO_LARGE => (
                Storage,
                format!(
                    "a proxy in front of {store} responds with {status}; let it accept requests of 8 MiB or more"
                ),
            ),
            code => return self.rejected_with_other_code(status, code, body),
        };
        Error::new(kind, message)
    }

    /// Explains an error response for which there is no specific advice, by quoting it. `code` is empty if
    /// the response has none.
    fn rejected_with_other_code(&self, status: StatusCode, code: &str, body: &str) -> Error {
        let kind = match status {
            _ if code.contains("Quota") || code.contains("StorageFull") => ErrorKind::Full,
            StatusCode::INSUFFICIENT_STORAGE => ErrorKind::Full,
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => ErrorKind::Credentials,
            StatusCode::NOT_FOUND => ErrorKind::NotFound,
            _ => ErrorKind::Storage,
        };

        let response = match element(body, "Message") {
            Some(message) => format!("{code} ({})", message.trim_end_matches('.')),
            // Plain text is worth quoting, unlike markup.
            None if code.is_empty() && !body.contains('<') => format!("{status} {body}"),
            None => format!("{status} {code}"),
        };

        let Request { bucket, verb, url, .. } = self;
        let endpoint = endpoint(bucket);
        Error::new(kind, format!("cannot {verb} {url}: {endpoint} responds with {}", self.quote(&response)))
    }

    /// Prepares text from the store for an error message: removes any credentials that it repeats, and
    /// shortens it.
    fn quote(&self, text: &str) -> String {
        let AwsCredential { key_id, secret_key, token } = self.credential;
        let mut text = text.to_owned();
        for secret in token.iter().chain([secret_key, key_id]) {
            text = text.replace(secret, "***");
        }
        text.trim().chars().take(QUOTED_CHARS_MAX).collect()
    }
}

/// Returns whether the store may still be working on a request that has failed, or on an earlier attempt at
/// it.
pub(super) fn may_be_in_progress(error: &AnyError) -> bool {
    match innermost(error).downcast_ref() {
        Some(Failure::Connection(_)) => true,
        Some(Failure::Rejected { status, body, .. }) => {
            matches!(status.as_u16(), 408 | 409 | 502 | 504 | 524)
                || element(body, "Code") == Some("NoSuchUpload")
        }
        // The response was cut off, or is not XML.
        None => true,
        _ => false,
    }
}

pub(super) fn setup(error: impl Display) -> Error {
    Error::new(ErrorKind::Settings, format!("cannot set up the S3 client: {error}"))
}

pub(super) fn no_credentials(error: &AnyError) -> Error {
    Error::new(
        ErrorKind::Credentials,
        format!(
            "cannot get S3 credentials for this web identity, container or instance: {}",
            cause(error).trim()
        ),
    )
}

pub(super) fn not_s3(bucket: &Bucket) -> Error {
    Error::new(
        ErrorKind::Storage,
        format!("{} does not respond like an S3 store; check AWS_ENDPOINT_URL", endpoint(bucket)),
    )
}

/// Describes the innermost cause of an error. A URL is cut off, because it may contain a web identity token.
pub(super) fn cause(error: &AnyError) -> String {
    let text = innermost(error).to_string();
    let explained =
        TLS_FAILURES.iter().find(|(name, _)| text.contains(name)).map(|(_, explained)| *explained);
    match explained {
        Some(explained) => format!("{explained}{}", balsa_wire::ca_variables::problems(&["SSL_CERT_FILE"])),
        None => text.split(" for url").next().unwrap_or_default().to_owned(),
    }
}

/// Returns the text of the first XML element `name`. Error responses are too varied for a strict parser.
pub(super) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    Some(xml.split_once(&format!("<{name}>"))?.1.split_once(&format!("</{name}>"))?.0)
}

fn innermost(error: &AnyError) -> &AnyError {
    error.source().map_or(error, innermost)
}

fn endpoint(bucket: &Bucket) -> String {
    bucket.url.origin().ascii_serialization()
}
