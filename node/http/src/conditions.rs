//! Conditional requests with `If-Match` and `If-None-Match` (RFC 9110 section 13).
//!
//! Writes accept only the header forms that mean one revision, and reject all other forms, because ignoring a
//! condition would cause lost updates. Reads accept every valid form that browsers, caches and proxies send,
//! including lists and entity tags that a proxy has made weak.

use axum::body::{Body, Bytes};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use balsa_store::command::{Condition, ConditionKind, Nothing};
use futures_util::stream;
use hyper::header::{
    HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
};
use std::convert::Infallible;

/// The reason why a conditional header was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ConditionError {
    /// The request's method does not support this conditional header.
    #[error("{header} is not supported on {on}; {instead}")]
    Unsupported {
        /// The name of the unsupported header.
        header: HeaderName,
        /// A description of the requests that do not support the conditional header, for the error message.
        on: &'static str,
        /// What to use instead of the unsupported conditional header, for the error message.
        instead: &'static str,
    },
    /// The request has both `If-Match` and `If-None-Match`, or one of them twice.
    #[error("send only one condition: either If-Match or If-None-Match, with a single value")]
    MoreThanOne,
    /// A conditional header has an unsupported value.
    #[error("{header} does not support `{value}`; expected {expected}")]
    Value {
        /// The name of the header with the unsupported value.
        header: HeaderName,
        /// The header's value.
        value: String,
        /// A description of the values that the header supports.
        expected: &'static str,
    },
}

const ONLY_KEYS: &str = "conditions work only on single keys";

/// Parses the `If-Match` or `If-None-Match` condition of a PUT or DELETE.
pub(crate) fn for_write(headers: &HeaderMap) -> Result<Option<Condition>, ConditionError> {
    reject_dates(headers)?;
    let kind = match (single_value(headers, IF_MATCH)?, single_value(headers, IF_NONE_MATCH)?) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(ConditionError::MoreThanOne),
        (Some(value), None) if value.as_bytes() == b"*" => ConditionKind::Exists(Nothing {}),
        (Some(value), None) => {
            ConditionKind::Revision(revision(value).ok_or_else(|| {
                invalid_value(IF_MATCH, value, "one revision in quotes, such as \"7\", or *")
            })?)
        }
        (None, Some(value)) if value.as_bytes() == b"*" => ConditionKind::Absent(Nothing {}),
        (None, Some(value)) => {
            return Err(invalid_value(IF_NONE_MATCH, value, "* (the key must not exist) on PUT and DELETE"));
        }
    };
    Ok(Some(Condition { kind: Some(kind) }))
}

/// Parses the precondition of a change to a role: the entity tag of the roles that the client has read.
pub(crate) fn for_role(headers: &HeaderMap) -> Result<Option<u64>, ConditionError> {
    match for_write(headers)?.and_then(|condition| condition.kind) {
        Some(ConditionKind::Revision(tag)) => Ok(Some(tag)),
        _ => reject(headers).map(|()| None),
    }
}

/// The conditional headers of a single-key read. Date conditions are ignored, because keys have no
/// modification date (RFC 9110 section 13.1.3).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct ReadConditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// The result of evaluating the conditions of a read for a key that exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Evaluation {
    /// The conditions hold, so the key is sent.
    Send,
    /// The client already has the key's current revision (304 Not Modified).
    NotModified,
    /// The `If-Match` condition does not hold (412 Precondition Failed).
    Failed,
}

impl ReadConditions {
    /// Compares a read's `If-Match` and `If-None-Match` conditions with the revision of the key.
    pub(crate) fn evaluate(&self, revision: u64) -> Evaluation {
        let matches = |tags: &Tags| tags.any || tags.revisions.contains(&revision);
        if self.if_match.as_ref().is_some_and(|tags| !matches(tags)) {
            return Evaluation::Failed;
        }
        if self.if_none_match.as_ref().is_some_and(matches) {
            Evaluation::NotModified
        } else {
            Evaluation::Send
        }
    }
}

/// Parses the `If-Match` and `If-None-Match` headers of a single-key read.
pub(crate) fn for_read(headers: &HeaderMap) -> Result<ReadConditions, ConditionError> {
    Ok(ReadConditions {
        if_match: tags(headers, IF_MATCH, Comparison::Strong)?,
        if_none_match: tags(headers, IF_NONE_MATCH, Comparison::Weak)?,
    })
}

/// Checks the conditional headers of a read whose responses have no `ETag`. Rejects `If-Match` and
/// `If-None-Match: *`. Dates and other entity tags say nothing about such a response, and are ignored.
pub(crate) fn check_without_etag(headers: &HeaderMap) -> Result<(), ConditionError> {
    let is_any = headers.get_all(IF_NONE_MATCH).iter().any(|value| value.as_bytes().trim_ascii() == b"*");
    for (header, is_rejected) in [(IF_MATCH, headers.contains_key(IF_MATCH)), (IF_NONE_MATCH, is_any)] {
        if is_rejected {
            return Err(ConditionError::Unsupported { header, on: "this endpoint", instead: ONLY_KEYS });
        }
    }
    Ok(())
}

/// Rejects all conditional headers, for a write that does not target a single key.
pub(crate) fn reject(headers: &HeaderMap) -> Result<(), ConditionError> {
    for header in [IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
        if headers.contains_key(&header) {
            return Err(ConditionError::Unsupported { header, on: "this endpoint", instead: ONLY_KEYS });
        }
    }
    Ok(())
}

/// Returns a 304 response. Its body has no known size, because axum would otherwise add `Content-Length: 0`,
/// which is not the length of the representation (RFC 9110 section 8.6).
pub(crate) fn not_modified() -> Response {
    (StatusCode::NOT_MODIFIED, Body::from_stream(stream::empty::<Result<Bytes, Infallible>>()))
        .into_response()
}

fn reject_dates(headers: &HeaderMap) -> Result<(), ConditionError> {
    for header in [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
        if headers.contains_key(&header) {
            let instead = "use If-Match or If-None-Match with a revision";
            return Err(ConditionError::Unsupported { header, on: "PUT and DELETE", instead });
        }
    }
    Ok(())
}

fn single_value(headers: &HeaderMap, name: HeaderName) -> Result<Option<&HeaderValue>, ConditionError> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        (_, Some(_)) => Err(ConditionError::MoreThanOne),
    }
}

/// Parses a revision in double quotes (`"N"`), exactly as an `ETag` is written.
fn revision(value: &HeaderValue) -> Option<u64> {
    number(value.as_bytes().strip_prefix(b"\"")?.strip_suffix(b"\"")?)
}

/// How entity tags are compared (RFC 9110 section 8.8.3.2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    /// Strong comparison: a weak entity tag matches nothing.
    Strong,
    /// Weak comparison: the entity tag `W/"7"` matches `"7"`.
    Weak,
}

/// The entity tags in an `If-Match` or `If-None-Match` header.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Tags {
    /// Whether the header is `*`, which matches any revision.
    any: bool,
    /// The revisions that the entity tags name. A tag that is not a revision was not issued by Balsa, and
    /// matches nothing.
    revisions: Vec<u64>,
}

/// Parses the entity tags in all headers called `name`. Returns `None` if there are none.
fn tags(
    headers: &HeaderMap,
    name: HeaderName,
    comparison: Comparison,
) -> Result<Option<Tags>, ConditionError> {
    let mut found = None;
    for value in headers.get_all(&name) {
        let Tags { any, revisions } = found.get_or_insert_default();
        let mut rest = value.as_bytes().trim_ascii();
        if rest == b"*" {
            *any = true;
            continue;
        }

        // An entity tag may contain commas, so the list cannot simply be split at them.
        while let Some(at) = rest.iter().position(|byte| !matches!(byte, b' ' | b'\t' | b',')) {
            let (is_weak, tag) = match rest[at..].strip_prefix(b"W/") {
                Some(tag) => (true, tag),
                None => (false, &rest[at..]),
            };
            let mut parts = tag.splitn(3, |byte| *byte == b'"');
            let (Some(b""), Some(opaque), Some(after)) = (parts.next(), parts.next(), parts.next()) else {
                return Err(invalid_value(name, value, "revisions in quotes, such as \"7\", or *"));
            };

            if comparison == Comparison::Weak || !is_weak {
                revisions.extend(number(opaque));
            }
            rest = after;
        }
    }
    Ok(found)
}

/// Parses a decimal revision. Revision 0 is rejected: no key has it, and it would mean "does not exist".
fn number(digits: &[u8]) -> Option<u64> {
    if digits.first() == Some(&b'0') || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn invalid_value(header: HeaderName, value: &HeaderValue, expected: &'static str) -> ConditionError {
    ConditionError::Value { header, value: String::from_utf8_lossy(value.as_bytes()).into_owned(), expected }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::headers::Etag;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn writes() {
        let kind = |pairs: &[_]| for_write(&headers(pairs)).map(|condition| condition.and_then(|c| c.kind));
        assert_eq!(kind(&[]), Ok(None));
        assert_eq!(kind(&[("if-match", "\"7\"")]), Ok(Some(ConditionKind::Revision(7))));
        assert_eq!(kind(&[("if-match", "*")]), Ok(Some(ConditionKind::Exists(Nothing {}))));
        assert_eq!(kind(&[("if-none-match", "*")]), Ok(Some(ConditionKind::Absent(Nothing {}))));
        let largest = "\"18446744073709551615\"";
        assert_eq!(kind(&[("if-match", largest)]), Ok(Some(ConditionKind::Revision(u64::MAX))));
        for pairs in [
            &[("if-match", "7")][..],
            &[("if-match", "\"7")],
            &[("if-match", "\"\"")],
            &[("if-match", "\"0\"")],
            &[("if-match", "\"07\"")],
            &[("if-match", "\"+7\"")],
            &[("if-match", "\"-1\"")],
            &[("if-match", "\"18446744073709551616\"")],
            &[("if-match", "W/\"7\"")],
            &[("if-match", "\"7\", \"8\"")],
            &[("if-match", "\"7\""), ("if-match", "\"8\"")],
            &[("if-match", "\"7\""), ("if-none-match", "*")],
            &[("if-none-match", "\"7\"")],
            &[("if-match", "")],
            &[("if-unmodified-since", "Sat, 29 Oct 1994 19:43:31 GMT")],
        ] {
            assert!(for_write(&headers(pairs)).is_err(), "{pairs:?}");
        }
    }

    #[test]
    fn reads() {
        use Evaluation::*;
        for (pairs, expected) in [
            (&[][..], Send),
            (&[("if-none-match", "\"12\"")], NotModified),
            (&[("if-none-match", "\"13\"")], Send),
            (&[("if-none-match", "W/\"12\"")], NotModified),
            (&[("if-none-match", "*")], NotModified),
            (&[("if-none-match", " \"1\" ,, W/\"12\",")], NotModified),
            (&[("if-none-match", "\"1\""), ("if-none-match", "\"12\"")], NotModified),
            (&[("if-none-match", "\"1\", \"2\"")], Send),
            // Entity tags from other servers, and Balsa's own tags after a compressing proxy has rewritten
            // them.
            (&[("if-none-match", "\"12-gzip\"")], Send),
            (&[("if-none-match", "\"a, \", \"12\"")], NotModified),
            (&[("if-none-match", "\"012\", \"\"")], Send),
            (&[("if-none-match", "")], Send),
            (&[("if-match", "\"12\"")], Send),
            (&[("if-match", "*")], Send),
            (&[("if-match", "\"13\", \"12\"")], Send),
            (&[("if-match", "\"13\"")], Failed),
            (&[("if-match", "W/\"12\"")], Failed),
            (&[("if-match", "\"13\""), ("if-none-match", "\"12\"")], Failed),
            (&[("if-match", "\"12\""), ("if-none-match", "\"12\"")], NotModified),
            (&[("if-modified-since", "Sat, 29 Oct 1994 19:43:31 GMT")], Send),
        ] {
            assert_eq!(for_read(&headers(pairs)).map(|read| read.evaluate(12)), Ok(expected), "{pairs:?}");
        }
        for value in ["12", "\"12", "12\"", "W/12", "w/\"12\"", "\"1\" 2", "*, \"1\""] {
            assert!(for_read(&headers(&[("if-none-match", value)])).is_err(), "{value}");
        }
    }

    #[test]
    fn an_etag_is_read_as_it_is_written() {
        for n in [1, 7, 10, u64::MAX] {
            assert_eq!(revision(&(Etag(n), ()).into_response().headers()["etag"]), Some(n));
        }
    }
}
