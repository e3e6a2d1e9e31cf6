//! `If-Match` and `If-None-Match` (RFC 9110 section 13).
//!
//! Writes accept only the forms that mean one revision, and refuse all others: to ignore a condition would cause lost updates.
//! Reads accept every valid form, because browsers, caches and proxies send them: lists, and tags that a proxy has made weak.

use super::json::{DIGITS_MAX, write_digits};
use balsa_store::command::{Condition, ConditionKind, Nothing};
use hyper::header::{
    HeaderMap, HeaderName, HeaderValue, IF_MATCH, IF_MODIFIED_SINCE, IF_NONE_MATCH, IF_UNMODIFIED_SINCE,
};

/// Why a condition was refused.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ConditionError {
    /// The method does not support this header.
    #[error("{header} is not supported on {on}; {instead}")]
    Unsupported {
        /// The header.
        header: HeaderName,
        /// The methods.
        on: &'static str,
        /// What to use instead.
        instead: &'static str,
    },
    /// Both headers, or one of them twice.
    #[error("send only one condition: either If-Match or If-None-Match, with a single value")]
    MoreThanOne,
    /// A value that is not supported.
    #[error("{header} does not support `{value}`; expected {right}")]
    Value {
        /// The header.
        header: HeaderName,
        /// The header's value.
        value: String,
        /// What is supported.
        right: &'static str,
    },
}

const ONLY_KEYS: &str = "conditions work only on single keys";

/// The condition of a PUT or DELETE.
pub fn of_write(headers: &HeaderMap) -> Result<Option<Condition>, ConditionError> {
    refuse_dates(headers)?;
    let kind = match (the_one(headers, IF_MATCH)?, the_one(headers, IF_NONE_MATCH)?) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => return Err(ConditionError::MoreThanOne),
        (Some(value), None) if value.as_bytes() == b"*" => ConditionKind::Exists(Nothing {}),
        (Some(value), None) => ConditionKind::Revision(
            revision(value)
                .ok_or_else(|| wrong(IF_MATCH, value, "one revision in quotes, such as \"7\", or *"))?,
        ),
        (None, Some(value)) if value.as_bytes() == b"*" => ConditionKind::Absent(Nothing {}),
        (None, Some(value)) => {
            return Err(wrong(IF_NONE_MATCH, value, "* (the key must not exist) on PUT and DELETE"));
        }
    };
    Ok(Some(Condition { kind: Some(kind) }))
}

/// The conditions of a read of a key. Dates are ignored, as keys have none (RFC 9110 section 13.1.3).
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OfRead {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

/// What the conditions of a read say about a key that exists.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Send the key.
    Send,
    /// The client already has it.
    NotModified,
    /// The condition does not hold.
    Failed,
}

impl OfRead {
    /// Compares the conditions with the revision of the key.
    pub fn verdict(&self, revision: u64) -> Verdict {
        let has = |tags: &Tags| tags.any || tags.revisions.contains(&revision);
        if self.if_match.as_ref().is_some_and(|tags| !has(tags)) {
            return Verdict::Failed;
        }
        if self.if_none_match.as_ref().is_some_and(has) { Verdict::NotModified } else { Verdict::Send }
    }
}

/// Parses the conditions of a read of a key.
pub fn of_read(headers: &HeaderMap) -> Result<OfRead, ConditionError> {
    Ok(OfRead {
        if_match: tags(headers, IF_MATCH, Comparison::Strong)?,
        if_none_match: tags(headers, IF_NONE_MATCH, Comparison::Weak)?,
    })
}

/// Checks the conditions of a read whose answers have no `ETag`. Dates and tags from elsewhere say nothing about it; any other
/// condition is a mistake.
pub fn of_read_without_etag(headers: &HeaderMap) -> Result<(), ConditionError> {
    let is_any = headers.get_all(IF_NONE_MATCH).iter().any(|value| value.as_bytes().trim_ascii() == b"*");
    for (header, is_refused) in [(IF_MATCH, headers.contains_key(IF_MATCH)), (IF_NONE_MATCH, is_any)] {
        if is_refused {
            return Err(ConditionError::Unsupported { header, on: "this call", instead: ONLY_KEYS });
        }
    }
    Ok(())
}

/// Refuses all conditions, on a write that is not about a single key.
pub fn refuse(headers: &HeaderMap) -> Result<(), ConditionError> {
    for header in [IF_MATCH, IF_NONE_MATCH, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
        if headers.contains_key(&header) {
            return Err(ConditionError::Unsupported { header, on: "this call", instead: ONLY_KEYS });
        }
    }
    Ok(())
}

/// The `ETag` of a key at `revision`.
pub fn etag(revision: u64) -> HeaderValue {
    let mut text = [b'"'; DIGITS_MAX + 2];
    let quote = write_digits(revision, &mut text[..=DIGITS_MAX]) - 1;
    HeaderValue::from_bytes(&text[quote..])
        .unwrap_or_else(|_| unreachable!("digits in quotes are a header value"))
}

fn refuse_dates(headers: &HeaderMap) -> Result<(), ConditionError> {
    for header in [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
        if headers.contains_key(&header) {
            let instead = "use If-Match or If-None-Match with a revision";
            return Err(ConditionError::Unsupported { header, on: "PUT and DELETE", instead });
        }
    }
    Ok(())
}

fn the_one(headers: &HeaderMap, name: HeaderName) -> Result<Option<&HeaderValue>, ConditionError> {
    let mut values = headers.get_all(name).iter();
    match (values.next(), values.next()) {
        (value, None) => Ok(value),
        (_, Some(_)) => Err(ConditionError::MoreThanOne),
    }
}

/// Parses `"N"`, exactly as [`etag`] writes it.
fn revision(value: &HeaderValue) -> Option<u64> {
    number(value.as_bytes().strip_prefix(b"\"")?.strip_suffix(b"\"")?)
}

/// How tags are compared (RFC 9110 section 8.8.3.2).
#[derive(Clone, Copy, PartialEq, Eq)]
enum Comparison {
    /// A weak tag matches nothing.
    Strong,
    /// `W/"7"` is the same as `"7"`.
    Weak,
}

/// The tags of a condition.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Tags {
    /// `*`: any revision.
    any: bool,
    /// The revisions that they name. A tag that names none is from elsewhere, and matches nothing.
    revisions: Vec<u64>,
}

/// Parses a list of tags, in one or more headers; `None` without any.
fn tags(headers: &HeaderMap, name: HeaderName, by: Comparison) -> Result<Option<Tags>, ConditionError> {
    let mut found = None;
    for value in headers.get_all(&name) {
        let Tags { any, revisions } = found.get_or_insert_default();
        let mut rest = value.as_bytes().trim_ascii();
        if rest == b"*" {
            *any = true;
            continue;
        }
        while let Some(at) = rest.iter().position(|byte| !matches!(byte, b' ' | b'\t' | b',')) {
            let (is_weak, tag) = match rest[at..].strip_prefix(b"W/") {
                Some(tag) => (true, tag),
                None => (false, &rest[at..]),
            };
            let mut parts = tag.splitn(3, |byte| *byte == b'"');
            let (Some(b""), Some(opaque), Some(after)) = (parts.next(), parts.next(), parts.next()) else {
                return Err(wrong(name, value, "revisions in quotes, such as \"7\", or *"));
            };
            revisions.extend(number(opaque).filter(|_| by == Comparison::Weak || !is_weak));
            rest = after;
        }
    }
    Ok(found)
}

/// Parses digits. Revision 0 is refused: no key has it, and it would mean "does not exist".
fn number(digits: &[u8]) -> Option<u64> {
    if digits.first() == Some(&b'0') || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

fn wrong(header: HeaderName, value: &HeaderValue, right: &'static str) -> ConditionError {
    ConditionError::Value { header, value: String::from_utf8_lossy(value.as_bytes()).into_owned(), right }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(HeaderName::from_static(name), HeaderValue::from_static(value));
        }
        headers
    }

    #[test]
    fn writes() {
        let kind = |pairs: &[_]| of_write(&headers(pairs)).map(|condition| condition.and_then(|c| c.kind));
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
            assert!(of_write(&headers(pairs)).is_err(), "{pairs:?}");
        }
    }

    #[test]
    fn reads() {
        use Verdict::*;
        for (pairs, expected) in [
            (&[][..], Send),
            (&[("if-none-match", "\"12\"")], NotModified),
            (&[("if-none-match", "\"13\"")], Send),
            (&[("if-none-match", "W/\"12\"")], NotModified),
            (&[("if-none-match", "*")], NotModified),
            (&[("if-none-match", " \"1\" ,, W/\"12\",")], NotModified),
            (&[("if-none-match", "\"1\""), ("if-none-match", "\"12\"")], NotModified),
            (&[("if-none-match", "\"1\", \"2\"")], Send),
            // Tags of others, and what a compressing proxy makes of ours.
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
            assert_eq!(of_read(&headers(pairs)).map(|read| read.verdict(12)), Ok(expected), "{pairs:?}");
        }
        for value in ["12", "\"12", "12\"", "W/12", "w/\"12\"", "\"1\" 2", "*, \"1\""] {
            assert!(of_read(&headers(&[("if-none-match", value)])).is_err(), "{value}");
        }
    }

    #[test]
    fn an_etag_is_read_as_it_is_written() {
        for n in [1, 7, 10, u64::MAX] {
            assert_eq!(revision(&etag(n)), Some(n));
        }
    }
}
