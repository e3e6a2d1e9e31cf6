//! Response headers. The types here implement [`IntoResponseParts`], so handlers return them in a tuple with
//! the body.

use axum::http::header::{ETAG, VARY};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::{IntoResponseParts, ResponseParts};
use balsa_engine::status::{ClusterId, Status};
use balsa_raft::Term;
use balsa_wire::header;
use std::convert::Infallible;

const CLUSTER: HeaderName = HeaderName::from_static(header::CLUSTER);
const REVISION: HeaderName = HeaderName::from_static(header::REVISION);
const TERM: HeaderName = HeaderName::from_static(header::TERM);
const LEADER: HeaderName = HeaderName::from_static(header::LEADER);
const APPLIED_AGE_MS: HeaderName = HeaderName::from_static(header::APPLIED_AGE_MS);
const IDEMPOTENCY_REPLAYED: HeaderName = HeaderName::from_static(header::IDEMPOTENCY_REPLAYED);

/// Tells caches that the representation depends on `Accept`.
pub(crate) const VARY_ACCEPT: [(HeaderName, HeaderValue); 1] = [(VARY, HeaderValue::from_static("Accept"))];

/// The `Balsa-Revision` header: the store revision that a response reflects. [`StatusHeaders::add_to`] raises
/// it to the node's current revision if that is higher.
pub(crate) struct Revision(pub(crate) u64);

/// The `ETag` header, which holds the revision of a key.
pub(crate) struct Etag(pub(crate) u64);

/// The `Idempotency-Replayed` header: whether the response is the recorded one of an earlier, identical
/// request.
pub(crate) struct Replayed(pub(crate) bool);

/// `Balsa-Applied-Age-Ms`: the maximum age of the state that a stale read saw, in milliseconds.
pub(crate) struct AppliedAge(pub(crate) Option<u64>);

impl IntoResponseParts for Revision {
    type Error = Infallible;

    fn into_response_parts(self, parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        Ok(with_header(parts, REVISION, Some(self.0.into())))
    }
}

impl IntoResponseParts for Etag {
    type Error = Infallible;

    fn into_response_parts(self, parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        Ok(with_header(parts, ETAG, HeaderValue::try_from(format!("\"{}\"", self.0)).ok()))
    }
}

impl IntoResponseParts for Replayed {
    type Error = Infallible;

    fn into_response_parts(self, parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        Ok(with_header(parts, IDEMPOTENCY_REPLAYED, self.0.then_some(HeaderValue::from_static("true"))))
    }
}

impl IntoResponseParts for AppliedAge {
    type Error = Infallible;

    fn into_response_parts(self, parts: ResponseParts) -> Result<ResponseParts, Infallible> {
        Ok(with_header(parts, APPLIED_AGE_MS, self.0.map(HeaderValue::from)))
    }
}

fn with_header(mut parts: ResponseParts, name: HeaderName, value: Option<HeaderValue>) -> ResponseParts {
    if let Some(value) = value {
        parts.headers_mut().insert(name, value);
    }
    parts
}

/// The response headers that report the node's status, cached until the status changes.
#[derive(Debug, Default)]
pub(crate) struct StatusHeaders {
    cluster: Option<ClusterId>,
    term: Term,
    leader: Option<String>,
    cluster_value: Option<HeaderValue>,
    term_value: Option<HeaderValue>,
    leader_value: Option<HeaderValue>,
}

impl StatusHeaders {
    /// Builds the response headers that report the node's `status`.
    pub(crate) fn new(status: &Status) -> StatusHeaders {
        let leader = status.leader_client_address();
        StatusHeaders {
            cluster: status.cluster,
            term: status.term,
            leader: leader.map(str::to_owned),
            cluster_value: status.cluster.and_then(|id| HeaderValue::try_from(id.to_string()).ok()),
            term_value: Some(HeaderValue::from(status.term.0)),
            // The leader's address is only a hint, so it is omitted if it is not a valid header value.
            leader_value: leader.and_then(|address| HeaderValue::from_str(address).ok()),
        }
    }

    /// Returns whether the cached headers still describe the node's `status`.
    pub(crate) fn matches(&self, status: &Status) -> bool {
        self.term_value.is_some()
            && self.term == status.term
            && self.cluster == status.cluster
            && self.leader.as_deref() == status.leader_client_address()
    }

    /// Adds the status headers to a response. `revision` is the node's revision; if the handler has set a
    /// newer one, that one is kept.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap, revision: u64) {
        let values = [(CLUSTER, &self.cluster_value), (TERM, &self.term_value), (LEADER, &self.leader_value)];
        for (name, value) in values {
            if let Some(value) = value {
                headers.insert(name, value.clone());
            }
        }

        let handler_revision: Option<u64> =
            headers.get(REVISION).and_then(|value| value.to_str().ok()?.parse().ok());
        if handler_revision.is_none_or(|set| set < revision) {
            headers.insert(REVISION, HeaderValue::from(revision));
        }
    }
}
