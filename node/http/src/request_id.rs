//! Request IDs, by which the retry of a write is recognised: `Idempotency-Key` or `Balsa-Session`, with a
//! fingerprint of the request.
//!
//! The fingerprint is stored with the recorded responses, in snapshots and on disk, so its definition never
//! changes within a command version. It covers everything that the response depends on, each part with its
//! length, so that different requests never produce the same bytes.

use balsa_service::{IDEMPOTENCY_KEY_BYTES_MAX, idempotency_key};
use balsa_store::command::{IdempotencyKey, RequestId, SessionRequest};
use bytes::Bytes;
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_NONE_MATCH};
use hyper::{Method, Uri};
use xxhash_rust::xxh3::Xxh3;

const KEY: HeaderName = HeaderName::from_static(balsa_wire::header::IDEMPOTENCY_KEY);
const SESSION: HeaderName = HeaderName::from_static(balsa_wire::header::SESSION);

/// Why `Idempotency-Key` or `Balsa-Session` was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum RequestIdError {
    /// The `Idempotency-Key` header is invalid.
    #[error("Idempotency-Key must have 1 to {IDEMPOTENCY_KEY_BYTES_MAX} visible ASCII characters")]
    Key,
    /// The `Balsa-Session` header is invalid.
    #[error(
        "Balsa-Session must be NUMBER:SEQ:LOWEST_UNFINISHED, such as 12:3:2: three decimal numbers, SEQ from 1, \
         LOWEST_UNFINISHED from 1 to SEQ"
    )]
    Session,
    /// The request has more than one `Idempotency-Key` or `Balsa-Session` header.
    #[error("send only one of Idempotency-Key and Balsa-Session, and only once")]
    MoreThanOne,
    /// The endpoint does not support request ID headers.
    #[error("this endpoint does not support {header}, because its response is not recorded")]
    Unsupported {
        /// The name of the unsupported header.
        header: HeaderName,
    },
}

/// The parsed `Idempotency-Key` or `Balsa-Session` header. The request's fingerprint is added once the body
/// has been read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RequestIdHeader {
    /// The value of an `Idempotency-Key` header.
    Key(String),
    /// The fields of a `Balsa-Session` header.
    Session {
        /// The ID of the client session.
        session: u64,
        /// The request's sequence number within the session.
        sequence: u64,
        /// The lowest sequence number for which the client has not received a response yet.
        lowest_unfinished: u64,
    },
}

/// Parses the `Idempotency-Key` or `Balsa-Session` header, if the request has one.
pub(crate) fn parse(headers: &HeaderMap) -> Result<Option<RequestIdHeader>, RequestIdError> {
    let mut keys = headers.get_all(KEY).iter();
    let mut sessions = headers.get_all(SESSION).iter();
    let key = keys.next();
    let session = sessions.next();
    if keys.next().is_some() || sessions.next().is_some() {
        return Err(RequestIdError::MoreThanOne);
    }

    match (key, session) {
        (None, None) => Ok(None),
        (Some(key), None) => parse_key(key).map(Some),
        (None, Some(session)) => parse_session(session).map(Some),
        (Some(_), Some(_)) => Err(RequestIdError::MoreThanOne),
    }
}

fn parse_key(value: &HeaderValue) -> Result<RequestIdHeader, RequestIdError> {
    idempotency_key(value.as_bytes()).map(RequestIdHeader::Key).ok_or(RequestIdError::Key)
}

/// Parses the form `NUMBER:SEQ:LOWEST_UNFINISHED`.
fn parse_session(value: &HeaderValue) -> Result<RequestIdHeader, RequestIdError> {
    let text = value.to_str().map_err(|_| RequestIdError::Session)?;
    let mut parts = text.split(':');
    let mut next_number = || parts.next().and_then(number).ok_or(RequestIdError::Session);
    let session = next_number()?;
    let sequence = next_number()?;
    let lowest_unfinished = next_number()?;

    if parts.next().is_some() || !(1..=sequence).contains(&lowest_unfinished) {
        return Err(RequestIdError::Session);
    }
    Ok(RequestIdHeader::Session { session, sequence, lowest_unfinished })
}

/// Rejects `Idempotency-Key` and `Balsa-Session` on a request whose response is not recorded, because a retry
/// could not be recognised.
pub(crate) fn reject(headers: &HeaderMap) -> Result<(), RequestIdError> {
    for header in [KEY, SESSION] {
        if headers.contains_key(&header) {
            return Err(RequestIdError::Unsupported { header });
        }
    }
    Ok(())
}

impl RequestIdHeader {
    /// Combines the `Idempotency-Key` or `Balsa-Session` header with the request's fingerprint into the
    /// request ID that is stored in the Raft log.
    pub(crate) fn into_request_id(
        self,
        method: &Method,
        uri: &Uri,
        headers: &HeaderMap,
        body: &[u8],
    ) -> RequestId {
        let fingerprint = fingerprint(method, uri, headers, body);
        match self {
            RequestIdHeader::Key(key) => RequestId::Key(IdempotencyKey { key, fingerprint }),
            RequestIdHeader::Session { session, sequence, lowest_unfinished } => {
                RequestId::Session(SessionRequest { session, sequence, lowest_unfinished, fingerprint })
            }
        }
    }
}

/// Returns a request's fingerprint: the XXH3-128 hash of its method, target, content type, conditions and
/// body.
fn fingerprint(method: &Method, uri: &Uri, headers: &HeaderMap, body: &[u8]) -> Bytes {
    let header = |name| headers.get(name).map_or(&b""[..], |value| value.as_bytes());
    let target = uri.path_and_query().map_or("", |target| target.as_str());

    let mut hash = Xxh3::new();
    for part in [
        method.as_str().as_bytes(),
        target.as_bytes(),
        header(CONTENT_TYPE),
        header(IF_MATCH),
        header(IF_NONE_MATCH),
        body,
    ] {
        hash.update(&(part.len() as u64).to_le_bytes());
        hash.update(part);
    }
    Bytes::copy_from_slice(&hash.digest128().to_le_bytes())
}

fn number(text: &str) -> Option<u64> {
    // Check for digits, because `parse` alone would accept a leading `+`.
    text.parse().ok().filter(|_| text.bytes().all(|b| b.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::Request;
    use hyper::http::request::Parts;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(HeaderName::from_static(name), HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        headers
    }

    #[test]
    fn claims() {
        let longest = "k".repeat(255);
        assert_eq!(parse(&headers(&[])), Ok(None));
        for key in ["a", "~!\"#", &longest] {
            let claimed = parse(&headers(&[("idempotency-key", key)]));
            assert_eq!(claimed, Ok(Some(RequestIdHeader::Key(key.to_owned()))));
        }
        let session = RequestIdHeader::Session { session: 12, sequence: 3, lowest_unfinished: 2 };
        assert_eq!(parse(&headers(&[("balsa-session", "12:3:2")])), Ok(Some(session)));
    }

    #[test]
    fn invalid_claims() {
        let too_long = "k".repeat(256);
        for pairs in [
            &[("idempotency-key", "")][..],
            &[("idempotency-key", "a b")],
            &[("idempotency-key", "é")],
            &[("idempotency-key", too_long.as_str())],
            &[("idempotency-key", "a"), ("idempotency-key", "a")],
            &[("idempotency-key", "a"), ("balsa-session", "1:1:1")],
            &[("balsa-session", "1:1:1"), ("balsa-session", "1:2:1")],
            &[("balsa-session", "")],
            &[("balsa-session", "1:1")],
            &[("balsa-session", "1:1:1:1")],
            &[("balsa-session", "1:0:0")],
            &[("balsa-session", "1:1:0")],
            &[("balsa-session", "1:1:2")],
            &[("balsa-session", "+1:1:1")],
            &[("balsa-session", "1: 1:1")],
            &[("balsa-session", "18446744073709551616:1:1")],
        ] {
            assert!(parse(&headers(pairs)).is_err(), "{pairs:?}");
        }
    }

    fn hex(bytes: &[u8]) -> String {
        bytes.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    #[test]
    fn every_part_of_a_request_changes_its_fingerprint() {
        let parts = |method: &str, target: &str, header: &[(&str, &str)]| {
            let mut request = Request::builder().method(method).uri(target);
            for (name, value) in header {
                request = request.header(*name, *value);
            }
            request.body(()).unwrap().into_parts().0
        };
        let fingerprint =
            |parts: &Parts, body: &[u8]| fingerprint(&parts.method, &parts.uri, &parts.headers, body);
        let json = &[("content-type", "application/json")][..];
        let all = [
            fingerprint(&parts("PUT", "/a", json), b"1"),
            fingerprint(&parts("DELETE", "/a", json), b"1"),
            fingerprint(&parts("PUT", "/b", json), b"1"),
            fingerprint(&parts("PUT", "/a?prev", json), b"1"),
            fingerprint(&parts("PUT", "/a", &[]), b"1"),
            fingerprint(&parts("PUT", "/a", &[("if-match", "*")]), b"1"),
            fingerprint(&parts("PUT", "/a", &[("if-none-match", "*")]), b"1"),
            fingerprint(&parts("PUT", "/a", json), b"2"),
            fingerprint(&parts("PUT", "/a", json), b""),
        ];
        for (at, one) in all.iter().enumerate() {
            assert_eq!(one.len(), 16);
            assert!(!all[at + 1..].contains(one), "{at}");
        }
        // A request's fingerprint (hash) is stored on disk, so its definition must never change.
        assert_eq!(hex(&all[0]), "54be5672e0e2a2942c15c9c8726fb5e1");
        // The server's address and the `Host` header do not affect the fingerprint.
        let again = fingerprint(&parts("PUT", "http://other:3000/a", &[json[0], ("host", "h")]), b"1");
        assert_eq!(again, all[0]);
    }
}
