//! Parses HTTP request bodies.
//!
//! Invariant: a key's new value is a slice of the request body, never copied and never rewritten.

use balsa_engine::limit::Limit;
use balsa_service::{Limits, TooLarge};
use bytes::Bytes;
use hyper::header::{CONTENT_ENCODING, CONTENT_TYPE, HeaderMap};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

/// How many bytes the envelope `{"value": …}` may add to the largest value.
const ENVELOPE_BYTES: usize = 1024;

/// Maximum body size of requests that carry no key's value, in bytes.
pub(crate) const SMALL_BYTES: usize = 16 * 1024;

/// The reason why a request body was rejected.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum BodyError {
    /// The body, or a part of it, exceeds its size limit.
    #[error("the {what} is larger than the limit of {limit_bytes} bytes")]
    TooLarge {
        /// The limit that was exceeded.
        limit: Limit,
        /// The part that is too large: the body, a value, or the sum of several values.
        what: &'static str,
        /// The size limit that was exceeded, in bytes.
        limit_bytes: usize,
    },
    /// The body ended before it was complete.
    #[error("the body ended before it was complete")]
    Incomplete,
    /// The body did not arrive in time.
    #[error("the body did not arrive within {ms} ms")]
    Late {
        /// The request timeout, in milliseconds.
        ms: u128,
    },
    /// The body is not the expected JSON.
    #[error("the body must be {expected}: {why}")]
    Json {
        /// A description of the JSON that the request body should contain.
        expected: &'static str,
        /// The JSON parser's error message.
        why: String,
    },
    /// The body has a field that this endpoint does not support.
    #[error("the body must be {expected}: {why}")]
    UnknownField {
        /// A description of the JSON that the request body should contain.
        expected: &'static str,
        /// The JSON parser's error message, which names the unknown field.
        why: String,
    },
    /// The body is an HTML form, which is not accepted as a value.
    #[error(
        "forms are not accepted as values. curl -d sends one, without line breaks, unless you set the type: curl -X PUT -H \
         'Content-Type: application/json' -d '{{\"value\": \"text\"}}' http://HOST/v1/kv/KEY. To store a JSON document, add ?raw. \
         To store a file unchanged, use: {UPLOAD}"
    )]
    Form,
    /// The body has a `Content-Encoding`, which is not supported.
    #[error("Content-Encoding is not supported; send the body uncompressed")]
    Encoded,
    /// The `Content-Type` header is invalid.
    #[error(
        "Content-Type must be given once, with at most {CONTENT_TYPE_BYTES_MAX} visible ASCII characters"
    )]
    ContentType,
}

/// The curl command that error messages suggest for storing a file unchanged.
const UPLOAD: &str = "curl -T FILE http://HOST/v1/kv/KEY";

impl From<TooLarge> for BodyError {
    fn from(TooLarge { limit, what, limit_bytes }: TooLarge) -> BodyError {
        BodyError::TooLarge { limit, what, limit_bytes }
    }
}

/// Maximum length of the content type that is stored with a value, in bytes.
const CONTENT_TYPE_BYTES_MAX: usize = 255;

/// How the body of a PUT is interpreted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Dialect {
    /// A PUT to `/{key}`: the body is parsed as JSON, regardless of its content type.
    Root,
    /// A PUT to `/v1/kv/{key}`: the body is interpreted according to its content type.
    Full,
}

/// A key's new value, extracted from a request body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct NewValue {
    /// The value's bytes, as a slice of the request body.
    pub(crate) value: Bytes,
    /// The value's content type, or `None` for a JSON value.
    pub(crate) content_type: Option<String>,
}

/// The location of a key's new value in a request body.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Format {
    /// The value is the field `value` of a JSON object.
    Json,
    /// The value is the field `value` of a JSON object, but the body is labelled as a form, as `curl -d` does
    /// by default.
    JsonAsForm,
    /// The value is the whole body, which is JSON.
    BareJson,
    /// The value is the whole body, and has this content type.
    Raw(String),
}

impl Format {
    /// Returns the format for `?raw`: JSON, unless the request names another content type.
    pub(crate) fn without_envelope(self, headers: &HeaderMap) -> Format {
        match self {
            Format::Raw(_) if headers.contains_key(CONTENT_TYPE) => self,
            _ => Format::BareJson,
        }
    }

    /// Returns the size of the largest body that can hold an acceptable value.
    pub(crate) fn body_bytes_max(&self, limits: &Limits) -> usize {
        match self {
            Format::Json | Format::JsonAsForm | Format::BareJson => {
                limits.escaped_value_bytes() + ENVELOPE_BYTES
            }
            Format::Raw(_) => limits.value_bytes,
        }
    }
}

/// Determines from the request headers where the value is in the body.
pub(crate) fn format(dialect: Dialect, headers: &HeaderMap) -> Result<Format, BodyError> {
    if headers.get_all(CONTENT_ENCODING).iter().any(|encoding| encoding != "identity") {
        return Err(BodyError::Encoded);
    }
    if dialect == Dialect::Root {
        return Ok(Format::Json);
    }

    let mut types = headers.get_all(CONTENT_TYPE).iter();
    let Some(content_type) = types.next() else {
        return Ok(Format::Raw("application/octet-stream".to_owned()));
    };
    if types.next().is_some() {
        return Err(BodyError::ContentType);
    }
    let text = content_type.to_str().map_err(|_| BodyError::ContentType)?.trim();
    if text.is_empty() || text.len() > CONTENT_TYPE_BYTES_MAX {
        return Err(BodyError::ContentType);
    }

    let essence = essence_of(text);
    if essence.eq_ignore_ascii_case("application/json") {
        return Ok(Format::Json);
    }
    if essence.eq_ignore_ascii_case("application/x-www-form-urlencoded") {
        return Ok(Format::JsonAsForm);
    }
    if essence.eq_ignore_ascii_case("multipart/form-data") {
        return Err(BodyError::Form);
    }
    Ok(Format::Raw(text.to_owned()))
}

/// Returns a content type without its parameters, such as `charset`.
fn essence_of(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or(content_type).trim()
}

/// Returns whether a raw value may have this content type. Values written through the etcd API have an empty
/// type.
pub(crate) fn is_storable_type(text: &str) -> bool {
    let essence = essence_of(text);
    text.len() <= CONTENT_TYPE_BYTES_MAX
        && text.bytes().all(|byte| (b' '..=b'~').contains(&byte))
        && (text.is_empty() || !essence.is_empty())
        && !essence.eq_ignore_ascii_case("application/json")
}

/// Extracts the value, which must be within `limits`, from `body`.
pub(crate) fn value(format: Format, body: &Bytes, limits: &Limits) -> Result<NewValue, BodyError> {
    let (value, content_type) = match format {
        Format::Raw(content_type) => (body.clone(), Some(content_type)),
        Format::Json => (body.slice_ref(envelope(body)?.get().as_bytes()), None),
        Format::BareJson => (body.slice_ref(json::<&RawValue>(body, "JSON")?.get().as_bytes()), None),
        Format::JsonAsForm => {
            let value = envelope(body).map_err(|_| BodyError::Form)?;
            (body.slice_ref(value.get().as_bytes()), None)
        }
    };
    limits.check_value(&value, content_type.as_deref())?;
    Ok(NewValue { value, content_type })
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Envelope<'a> {
    #[serde(borrow)]
    value: &'a RawValue,
}

/// Returns the field `value` of a JSON object. An error suggests how to store a body that is not such an
/// object.
fn envelope(body: &[u8]) -> Result<&RawValue, BodyError> {
    let parsed: Result<Envelope<'_>, BodyError> = object(body, "{\"value\": JSON}");
    parsed.map(|envelope| envelope.value).map_err(|error| match error {
        BodyError::Json { expected, why } if is_text(body) => BodyError::Json {
            expected,
            why: format!("{why}; to store text or a file unchanged, use: {UPLOAD}"),
        },
        BodyError::UnknownField { expected, why } => {
            BodyError::UnknownField { expected, why: format!("{why}; to store the whole document, add ?raw") }
        }
        error => error,
    })
}

/// Parses a JSON object without unknown fields. An empty body counts as `{}`.
pub(crate) fn parse<T: DeserializeOwned>(body: &[u8], expected: &'static str) -> Result<T, BodyError> {
    object(if body.trim_ascii().is_empty() { b"{}" } else { body }, expected)
}

/// Parses a JSON object. Serde alone would also accept an array of the fields' values.
fn object<'a, T: Deserialize<'a>>(body: &'a [u8], expected: &'static str) -> Result<T, BodyError> {
    let parsed = json(body, expected)?;
    if unmarked(body).trim_ascii_start().first() == Some(&b'[') {
        return Err(BodyError::Json { expected, why: "it is an array".to_owned() });
    }
    Ok(parsed)
}

fn json<'a, T: Deserialize<'a>>(body: &'a [u8], expected: &'static str) -> Result<T, BodyError> {
    serde_json::from_slice(unmarked(body)).map_err(|error| match common_mistake(unmarked(body)) {
        Some(why) => BodyError::Json { expected, why: why.to_owned() },
        None => not_json(expected, &error),
    })
}

/// Removes a byte order mark (RFC 8259 section 8.1), which editors on Windows write.
fn unmarked(body: &[u8]) -> &[u8] {
    body.strip_prefix(b"\xEF\xBB\xBF").unwrap_or(body)
}

/// Returns whether an invalid body looks like plain text rather than an attempt at JSON.
fn is_text(body: &[u8]) -> bool {
    !matches!(body.trim_ascii_start(), [] | [b'{' | b'[', ..]) && common_mistake(body).is_none()
}

/// Returns an explanation of a common JSON mistake, for which the parser would only name the unexpected
/// character.
fn common_mistake(body: &[u8]) -> Option<&'static str> {
    match body.trim_ascii_start() {
        [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] | [0, _, ..] | [_, 0, ..] => {
            Some("it is in UTF-16; save or send it as UTF-8")
        }
        [b'\'', ..] => Some(
            "it begins with a single quote, which the Windows shell does not remove; put double quotes around it, and write \\\" \
             inside",
        ),
        [b'{', b'a'..=b'z' | b'A'..=b'Z', ..] => {
            Some("its names have no double quotes; if a shell has removed them, write \\\"")
        }
        _ if std::str::from_utf8(body).is_err() => Some("it is not in UTF-8"),
        _ => None,
    }
}

/// A JSON object without fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Empty {}

/// Describes a JSON error without the names of Rust types.
pub(crate) fn describe_json_error(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.split_once("expected struct ") {
        Some((before, after)) => {
            let rest = after.find(' ').map_or("", |at| &after[at..]);
            format!("{before}expected an object{rest}")
        }
        None => text,
    }
}

/// Converts an error of the JSON parser.
fn not_json(expected: &'static str, error: &serde_json::Error) -> BodyError {
    let why = describe_json_error(error);
    // Only serde's message distinguishes an unknown field from other invalid data; a test checks the wording.
    if error.is_data() && why.starts_with("unknown field") {
        BodyError::UnknownField { expected, why }
    } else {
        BodyError::Json { expected, why }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderValue;

    fn limits() -> Limits {
        Limits { value_bytes: 100, ..Limits::default() }
    }

    fn json(body: &str) -> Result<String, BodyError> {
        let body = Bytes::copy_from_slice(body.as_bytes());
        value(Format::Json, &body, &limits()).map(|new| String::from_utf8(new.value.to_vec()).unwrap())
    }

    #[test]
    fn a_json_value_is_kept_byte_for_byte() {
        for value in [
            "1",
            "18446744073709551617",
            "1.0",
            "1e400",
            "-0",
            "null",
            "\"\"",
            "\"\\u00e9\\/\"",
            "{\"b\":1, \"a\" : [ ] ,\"b\":2}",
            "[\n1\n]",
        ] {
            assert_eq!(json(&format!("{{\"value\":{value}}}")), Ok(value.to_owned()));
            assert_eq!(json(&format!(" {{ \"value\" : {value} }} \n")), Ok(value.to_owned()));
        }
    }

    #[test]
    fn json_from_windows() {
        assert_eq!(json("\u{feff}{\"value\": \"\u{feff}\"}\r\n"), Ok("\"\u{feff}\"".to_owned()));
        assert!(parse::<Empty>("\u{feff}{}".as_bytes(), "empty").is_ok());
        let utf_16 = |mark: &[u8]| -> Vec<u8> {
            mark.iter().copied().chain("{\"value\":1}".encode_utf16().flat_map(u16::to_le_bytes)).collect()
        };
        for (body, says) in [
            (utf_16(b"\xFF\xFE"), "UTF-16"),
            (utf_16(b""), "UTF-16"),
            (b"{\"value\":\"\xE9\"}".to_vec(), "not in UTF-8"),
            (b"'{\"value\":1}'".to_vec(), "single quote"),
            (b"{value:1}".to_vec(), "double quotes"),
        ] {
            let error = value(Format::Json, &Bytes::from(body), &limits()).unwrap_err().to_string();
            assert!(error.contains(says) && error.contains("{\"value\": JSON}"), "{error}");
        }
    }

    #[test]
    fn json_sent_as_a_form_is_accepted_and_other_forms_are_rejected() {
        let value = |body: &'static str| value(Format::JsonAsForm, &Bytes::from(body), &limits());
        assert_eq!(value("{\"value\":1}"), Ok(NewValue { value: Bytes::from("1"), content_type: None }));
        for body in ["", "value=1", "{\"colour\":1}", "a: 1b:  - c"] {
            assert_eq!(value(body), Err(BodyError::Form), "{body}");
        }
    }

    #[test]
    fn plain_text_gets_an_upload_hint() {
        for (body, has_hint) in
            [("hello", true), ("a: 1", true), ("", false), ("{\"value\":", false), ("'1'", false)]
        {
            let error = json(body).unwrap_err().to_string();
            assert_eq!(error.contains(UPLOAD), has_hint, "{error}");
        }
    }

    #[test]
    fn invalid_envelopes() {
        for body in [
            "",
            "{",
            "{}",
            "1",
            "[]",
            "[1]",
            "null",
            "{\"value\":}",
            "{\"value\":1}x",
            "{\"value\":1,\"value\":2}",
            "value=1",
        ] {
            assert!(matches!(json(body), Err(BodyError::Json { .. })), "{body}: {:?}", json(body));
        }
        let Err(BodyError::UnknownField { why, .. }) = json("{\"value\":1,\"ttl\":2}") else {
            panic!("{:?}", json("{\"value\":1,\"ttl\":2}"));
        };
        assert!(why.contains("`ttl`"), "{why}");
        let not_utf8 = Bytes::from_static(b"{\"value\":\"\xFF\"}");
        assert!(matches!(value(Format::Json, &not_utf8, &limits()), Err(BodyError::Json { .. })));
        let at_limit = "1".repeat(100);
        assert_eq!(json(&format!("{{\"value\":{at_limit}}}")), Ok(at_limit.clone()));
        let error = json(&format!("{{\"value\":{at_limit}1}}"));
        assert_eq!(
            error,
            Err(BodyError::TooLarge { limit: Limit::ValueBytes, what: "value", limit_bytes: 100 })
        );
    }

    #[test]
    fn formats() {
        let of = |dialect, content_type: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(content_type) = content_type {
                headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            }
            format(dialect, &headers)
        };
        let form = "application/x-www-form-urlencoded";
        for content_type in [None, Some(form), Some("text/plain"), Some("application/json")] {
            assert_eq!(of(Dialect::Root, content_type), Ok(Format::Json));
        }
        let raw = |t: &str| Ok(Format::Raw(t.to_owned()));
        for (content_type, expected) in [
            (None, raw("application/octet-stream")),
            (Some("application/json"), Ok(Format::Json)),
            (Some("Application/JSON; charset=utf-8"), Ok(Format::Json)),
            (Some("text/plain; charset=utf-8"), raw("text/plain; charset=utf-8")),
            (Some("application/merge-patch+json"), raw("application/merge-patch+json")),
            (Some(form), Ok(Format::JsonAsForm)),
            (Some("application/x-www-form-urlencoded; charset=utf-8"), Ok(Format::JsonAsForm)),
            (Some("multipart/form-data; boundary=x"), Err(BodyError::Form)),
            (Some(""), Err(BodyError::ContentType)),
        ] {
            assert_eq!(of(Dialect::Full, content_type), expected, "{content_type:?}");
        }
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
        assert_eq!(format(Dialect::Root, &headers), Err(BodyError::Encoded));
    }

    #[test]
    fn unknown_fields_are_rejected() {
        for body in ["", " \n", "{}", " { } "] {
            assert!(parse::<Empty>(body.as_bytes(), "empty").is_ok(), "{body:?}");
        }
        for body in ["[", "[]", "1", "x=1"] {
            assert!(
                matches!(parse::<Empty>(body.as_bytes(), "empty"), Err(BodyError::Json { .. })),
                "{body:?}"
            );
        }
        let unknown = parse::<Empty>(b"{\"a\":1}", "empty");
        assert!(matches!(unknown, Err(BodyError::UnknownField { .. })), "{unknown:?}");
    }
}
