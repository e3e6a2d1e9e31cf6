//! Key and value size limits, shared by every way to write a value: PUT, transactions, locks and the etcd
//! API.
//!
//! Invariant: whatever one of them accepts, a transaction accepts too, so `undo` and `import` can write any
//! value back.

use super::settings::Limits;
use crate::error::Error;
use balsa_engine::limit::Limit;
use balsa_log::RECORD_BYTES_MAX;

/// Maximum size of an encoded transaction in the Raft log, in bytes. The rest of a log record is for the
/// request's ID, caller and time.
pub const TXN_BYTES_MAX: usize = RECORD_BYTES_MAX - (16 << 10);
/// The largest value as stored, including its escapes. With its key and command, it fits into one log record.
const STORED_BYTES_MAX: usize = 3 << 20;
/// The length of a JSON `\uXXXX` escape.
const UNICODE_ESCAPE_BYTES: usize = 6;
/// etcd's default limit on the size of a request. Kubernetes relies on it.
const ETCD_DEFAULT_BYTES: usize = 1536 << 10;

/// A value exceeds its size limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the {what} is larger than the limit of {limit_bytes} bytes")]
pub struct TooLarge {
    /// The limit that was exceeded.
    pub limit: Limit,
    /// The part of the request that is too large, for the message.
    pub what: &'static str,
    /// The value of the limit.
    pub limit_bytes: usize,
}

impl Limits {
    /// Rejects a key of `bytes` bytes if it is empty or too long.
    pub fn check_key_len(&self, bytes: usize) -> Result<(), Error> {
        let limit_bytes = self.key_bytes;
        match bytes {
            0 => Err(Error::KeyEmpty { limit_bytes, hint: "" }),
            _ if bytes > limit_bytes => Err(Error::KeyTooLong { bytes, limit_bytes }),
            _ => Ok(()),
        }
    }

    /// Returns the size limit for values without a content type, which is how the etcd API stores values. The
    /// limit is `value_bytes` if that setting was changed. Otherwise it is etcd's default, and rises with
    /// `etcd_request_bytes`.
    pub fn untyped_value_bytes(&self) -> usize {
        if self.value_bytes == Limits::default().value_bytes {
            self.etcd_request_bytes.clamp(ETCD_DEFAULT_BYTES, STORED_BYTES_MAX)
        } else {
            self.value_bytes
        }
    }

    /// Returns the size limit for a JSON value as written. Escapes are stored verbatim, but do not count
    /// toward `value_bytes`.
    pub fn escaped_value_bytes(&self) -> usize {
        let stored = STORED_BYTES_MAX.min(self.write_bytes_in_flight / 2);
        stored.min(self.value_bytes * UNICODE_ESCAPE_BYTES).max(self.value_bytes)
    }

    /// Returns the size limit for a value of this content type (`None` for JSON).
    pub fn value_bytes_for(&self, content_type: Option<&str>) -> usize {
        if content_type == Some("") { self.untyped_value_bytes() } else { self.value_bytes }
    }

    /// Rejects a value of this content type (`None` for JSON) that is too large.
    pub fn check_value(&self, value: &[u8], content_type: Option<&str>) -> Result<(), TooLarge> {
        let limit_bytes = self.value_bytes_for(content_type);
        if value.len() <= limit_bytes {
            return Ok(());
        }

        // Only JSON may be longer, and only because of its escapes.
        if content_type.is_some() || unescaped_len(value) > limit_bytes {
            return Err(TooLarge { limit: Limit::ValueBytes, what: "value", limit_bytes });
        }

        // The escapes are stored too, so they have a limit of their own.
        let limit_bytes = self.escaped_value_bytes();
        if value.len() > limit_bytes {
            let limit = if limit_bytes == STORED_BYTES_MAX { Limit::EntryBytes } else { Limit::ValueBytes };
            return Err(TooLarge { limit, what: "value with its escapes", limit_bytes });
        }
        Ok(())
    }
}

/// Returns the length of valid JSON, counting each escape as the UTF-8 bytes that it stands for.
pub fn unescaped_len(json: &[u8]) -> usize {
    let mut len = 0;
    let mut rest = json;
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        let (escape_bytes, char_bytes) = match rest.get(at + 1..at + UNICODE_ESCAPE_BYTES) {
            Some([b'u', digits @ ..]) => {
                let unit = std::str::from_utf8(digits).ok().and_then(|hex| u32::from_str_radix(hex, 16).ok());
                // A UTF-16 surrogate counts as two bytes, because it is half of a four-byte UTF-8 character.
                (UNICODE_ESCAPE_BYTES, unit.and_then(char::from_u32).map_or(2, char::len_utf8))
            }
            _ => (2, 1),
        };
        len += at + char_bytes;
        rest = rest.get(at + escape_bytes..).unwrap_or_default();
    }
    len + rest.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_escape_counts_as_its_character() {
        for json in [r#""plain""#, r#""\n\"\\u0041\/""#, r#""\u0041\u0436\u20ac""#, r#""\ud83d\ude00é\\""#] {
            let text: String = serde_json::from_str(json).unwrap();
            assert_eq!(unescaped_len(json.as_bytes()), text.len() + 2, "{json}");
        }
    }

    #[test]
    fn escapes_cannot_outgrow_a_log_record() {
        let limits = Limits::default();
        let check = |escape: &str, count| {
            limits.check_value(format!("\"{}\"", escape.repeat(count)).as_bytes(), None)
        };
        assert_eq!(check("\\u0436", (1 << 19) - 1), Ok(()));
        assert_eq!(
            check("\\u0436", 1 << 19),
            Err(TooLarge { limit: Limit::ValueBytes, what: "value", limit_bytes: 1 << 20 })
        );
        assert_eq!(
            check("\\u0000", 600_000),
            Err(TooLarge {
                limit: Limit::EntryBytes,
                what: "value with its escapes",
                limit_bytes: STORED_BYTES_MAX
            })
        );
    }
}
