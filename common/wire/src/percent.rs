//! Percent-encoding for keys in paths and for query components (RFC 3986 section 2.1).
//!
//! Keys are not normalized, so decoding an encoded key returns the same key. Encoded text never contains a
//! `+`, because a `+` in a query means a space.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use std::borrow::Cow;

/// The characters to percent-encode in a URL path segment: all but the unreserved characters (RFC 3986
/// section 2.3).
const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The characters to percent-encode in a URL path of several segments, where `/` stays literal.
const PATH: &AsciiSet = &SEGMENT.remove(b'/');

/// An error from decoding a path or query component.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecodeError {
    /// A `%` is not followed by two hexadecimal digits.
    Malformed {
        /// The byte offset of the `%` that starts the malformed escape.
        at: usize,
    },
    /// The decoded bytes are not UTF-8.
    NotUtf8,
}

impl std::fmt::Display for DecodeError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DecodeError::Malformed { at } => {
                write!(
                    f,
                    "the % at byte {at} is not followed by two hexadecimal digits (write a literal % as %25)"
                )
            }
            DecodeError::NotUtf8 => write!(f, "it is not UTF-8"),
        }
    }
}

impl std::error::Error for DecodeError {}

/// Decodes a name or value in a query, where `+` is a space: HTML forms and most URL libraries encode spaces
/// that way.
pub fn decode_query(text: &str) -> Result<Cow<'_, str>, DecodeError> {
    if !text.contains('+') {
        return decode(text);
    }
    decode(&text.replace('+', " ")).map(|decoded| Cow::Owned(decoded.into_owned()))
}

/// Percent-decodes part of a URL path, where `+` is literal. Borrows `text` if there is nothing to decode.
pub fn decode(text: &str) -> Result<Cow<'_, str>, DecodeError> {
    // The `percent_encoding` crate passes malformed escapes through, which would silently address a different
    // key.
    for (at, _) in text.match_indices('%') {
        let digits = text.as_bytes().get(at + 1..at + 3);
        if !digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit)) {
            return Err(DecodeError::Malformed { at });
        }
    }
    percent_decode_str(text).decode_utf8().map_err(|_| DecodeError::NotUtf8)
}

/// Encodes `key` as a single path segment (`/{key}`), including its slashes.
pub fn encode_segment(key: &str) -> String {
    utf8_percent_encode(key, SEGMENT).to_string()
}

/// Encodes `key` as the rest of a path (`/v1/kv/{key}`), without encoding its slashes.
///
/// If a part between slashes is `.` or `..`, the slashes are encoded too. Otherwise URL libraries would treat
/// these parts as relative and rewrite the path, even if they are percent-encoded. The keys `.` and `..`
/// themselves cannot be encoded in a way that such libraries leave alone.
pub fn encode_path(key: &str) -> String {
    if key.split('/').any(|segment| segment == "." || segment == "..") {
        encode_segment(key)
    } else {
        utf8_percent_encode(key, PATH).to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes() {
        for (text, expected) in [
            ("", Ok("")),
            ("plain", Ok("plain")),
            ("a+b", Ok("a+b")),
            ("a%20b", Ok("a b")),
            ("a%2Fb%2fc", Ok("a/b/c")),
            ("//./..", Ok("//./..")),
            ("%D0%BA", Ok("к")),
            ("к", Ok("к")),
            ("%25", Ok("%")),
            ("%2525", Ok("%25")),
            ("%00", Ok("\0")),
            ("%", Err(DecodeError::Malformed { at: 0 })),
            ("a%4", Err(DecodeError::Malformed { at: 1 })),
            ("a%zz", Err(DecodeError::Malformed { at: 1 })),
            ("%20%+1", Err(DecodeError::Malformed { at: 3 })),
            ("%FF", Err(DecodeError::NotUtf8)),
            ("%C0%80", Err(DecodeError::NotUtf8)),
        ] {
            assert_eq!(decode(text).as_deref(), expected.as_ref().map(|t| *t), "{text:?}");
        }
    }

    #[test]
    fn a_plus_is_a_space_only_in_a_query() {
        for (text, expected) in [("a", "a"), ("my+app/%2B+%20", "my app/+  "), ("+", " ")] {
            assert_eq!(decode_query(text).as_deref(), Ok(expected), "{text:?}");
        }
        assert_eq!(decode_query("+%"), Err(DecodeError::Malformed { at: 1 }));
        assert_eq!(decode_query(&encode_segment("a+b c")).as_deref(), Ok("a+b c"));
    }

    #[test]
    fn encodes() {
        for (key, segment, path) in [
            ("plain", "plain", "plain"),
            ("a/b", "a%2Fb", "a/b"),
            ("//", "%2F%2F", "//"),
            ("a b+c%", "a%20b%2Bc%25", "a%20b%2Bc%25"),
            ("a?b#c", "a%3Fb%23c", "a%3Fb%23c"),
            ("к", "%D0%BA", "%D0%BA"),
            ("a/../b", "a%2F..%2Fb", "a%2F..%2Fb"),
            ("...", "...", "..."),
            ("-_~*\0", "-_~%2A%00", "-_~%2A%00"),
        ] {
            assert_eq!(encode_segment(key), segment);
            assert_eq!(encode_path(key), path);
        }
    }

    #[test]
    fn every_character_survives() {
        let key: String = (0..=0x2_FFFF).filter_map(char::from_u32).collect();
        assert_eq!(decode(&encode_segment(&key)).unwrap(), key);
        assert_eq!(decode(&encode_path(&key)).unwrap(), key);
    }
}
