//! What a handler answers, before it becomes HTTP and gets the headers that every answer has.

use super::answer_body::AnswerBody;
use super::conditions::etag;
use super::headers::{APPLIED_AGE_MS, IDEMPOTENCY_REPLAYED, StatusHeaders};
use bytes::Bytes;
use hyper::header::{
    ALLOW, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, HeaderMap, HeaderName, HeaderValue,
    RETRY_AFTER, VARY, X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Response, StatusCode};

/// Asks proxies not to buffer the response.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// As many headers as any answer has. With room for them from the start, the map never grows, which would cost more than making
/// it.
const HEADERS_MAX: usize = 12;

/// What a handler answers.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: StatusCode,
    pub(super) content_type: Option<HeaderValue>,
    pub(super) body: AnswerBody,
    /// The revision of the answer; 0: none. The header contains this or the node's revision, whichever is newer.
    pub(super) revision: u64,
    /// The key's revision.
    pub(super) etag: Option<u64>,
    /// The build of a file that browsers may keep as long as it is the same.
    pub(super) build: Option<HeaderValue>,
    /// The representation depends on `Accept`.
    pub(super) vary_accept: bool,
    /// A POST that only read.
    pub(super) only_read: bool,
    /// It is a recorded answer.
    pub(super) replayed: bool,
    /// The age of a stale read, in milliseconds.
    pub(super) age_ms: Option<u64>,
    /// The client should try again soon.
    pub(super) retry_after: bool,
    /// The methods of the route.
    pub(super) allow: Option<&'static str>,
    /// The body and its type come from a user: browsers must not run it as a page of this server.
    pub(super) user_content: bool,
    /// Further headers.
    pub(super) more: Vec<(HeaderName, HeaderValue)>,
}

impl Answer {
    /// An answer without a body.
    pub(super) fn new(status: StatusCode) -> Answer {
        Answer {
            status,
            content_type: None,
            body: AnswerBody::Whole(Bytes::new()),
            revision: 0,
            etag: None,
            build: None,
            vary_accept: false,
            only_read: false,
            replayed: false,
            age_ms: None,
            retry_after: false,
            allow: None,
            user_content: false,
            more: Vec::new(),
        }
    }

    /// 200 with JSON.
    pub(super) fn json(body: Vec<u8>) -> Answer {
        Answer {
            content_type: Some(HeaderValue::from_static("application/json")),
            body: AnswerBody::Whole(body.into()),
            ..Answer::new(StatusCode::OK)
        }
    }

    /// 200 with text.
    pub(super) fn text(content_type: &'static str, body: impl Into<Bytes>) -> Answer {
        Answer {
            content_type: Some(HeaderValue::from_static(content_type)),
            body: AnswerBody::Whole(body.into()),
            ..Answer::new(StatusCode::OK)
        }
    }

    /// The bytes of this answer, for a connection on which no request could be read. See [`Answer::into_http`].
    pub(super) fn into_farewell(self, status: &StatusHeaders, node_revision: u64) -> Vec<u8> {
        let body = match &self.body {
            AnswerBody::Whole(body) => body.clone(),
            _ => Bytes::new(), // only answers to requests have others
        };
        let response = self.into_http(status, node_revision, HeaderMap::new());
        let mut bytes = format!("HTTP/1.1 {}\r\n", response.status()).into_bytes();
        for (name, value) in response.headers() {
            for part in [name.as_str().as_bytes(), b": ", value.as_bytes(), b"\r\n"] {
                bytes.extend_from_slice(part);
            }
        }
        let length = format!("content-length: {}\r\nconnection: close\r\n\r\n", body.len());
        bytes.extend_from_slice(length.as_bytes());
        bytes.extend_from_slice(&body);
        bytes
    }

    /// Turns this into an HTTP response of a node with this status, whose store is at `node_revision`. `room`: any map, for
    /// its memory.
    pub(super) fn into_http(
        self,
        status: &StatusHeaders,
        node_revision: u64,
        mut room: HeaderMap,
    ) -> Response<AnswerBody> {
        let is_endless = matches!(self.body, AnswerBody::Endless(_));
        let mut response = Response::new(self.body);
        *response.status_mut() = self.status;
        room.clear();
        room.reserve(HEADERS_MAX);
        let headers = response.headers_mut();
        *headers = room;
        // Caches would otherwise guess for how long an answer lasts (RFC 9111 section 4.2.2), and take one form of a key for
        // another, since all have the same `ETag`.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
        status.put_on(headers, node_revision.max(self.revision));
        if let Some(content_type) = self.content_type {
            headers.insert(CONTENT_TYPE, content_type);
        }
        if let Some(revision) = self.etag {
            headers.insert(ETAG, etag(revision));
        }
        if let Some(build) = self.build {
            headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
            headers.insert(ETAG, build);
        }
        if self.vary_accept {
            headers.insert(VARY, HeaderValue::from_static("Accept"));
        }
        if is_endless {
            headers.insert(ACCEL_BUFFERING, HeaderValue::from_static("no"));
        }
        if self.replayed {
            headers.insert(IDEMPOTENCY_REPLAYED, HeaderValue::from_static("true"));
        }
        if let Some(age_ms) = self.age_ms {
            headers.insert(APPLIED_AGE_MS, HeaderValue::from(age_ms));
        }
        if self.retry_after {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        if let Some(allow) = self.allow {
            headers.insert(ALLOW, HeaderValue::from_static(allow));
        }
        if self.user_content {
            headers.insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static("sandbox; default-src 'none'"));
            headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
            // Over plain HTTP, browsers do not tell which site loads a script or an image, so they have to enforce this.
            headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
        }
        headers.extend(self.more);
        response
    }
}
