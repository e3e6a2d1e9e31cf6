//! The atomic increment of a counter.

use bytes::Bytes;

/// The largest magnitude of a counter, 2^53 - 1. Every JSON parser reads integers up to it exactly.
pub const COUNTER_MAX: i64 = (1 << 53) - 1;

/// A command that adds to the integer in a key. A missing key counts as 0. The key keeps its lease and
/// content type.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Increment {
    /// The counter's key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The amount to add.
    #[prost(sint64, tag = "2")]
    pub by: i64,
    /// If not 0, a key that this command creates gets its own lease with this TTL, in milliseconds.
    #[prost(uint64, tag = "3")]
    pub ttl_ms: u64,
}

/// The reply to an [`Increment`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Incremented {
    /// The revision of the write.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The counter's new value.
    #[prost(sint64, tag = "2")]
    pub value: i64,
}

/// The rejection of an [`Increment`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct NotACounter {
    /// Whether the value is a counter, but the sum would exceed [`COUNTER_MAX`].
    #[prost(bool, tag = "1")]
    pub overflows: bool,
}

impl Increment {
    /// Returns the new value of a counter whose value is `old`.
    pub(crate) fn sum(&self, old: &[u8]) -> Result<i64, NotACounter> {
        let is_safe = |number: &i64| (-COUNTER_MAX..=COUNTER_MAX).contains(number);
        let text = std::str::from_utf8(old.trim_ascii()).unwrap_or_default();

        // Text such as 007 or +49 is an identifier, whose spelling a sum would lose.
        let is_plain = !matches!(text.trim_start_matches('-').as_bytes(), [b'+', ..] | [b'0', _, ..]);
        let counter = text.parse().ok().filter(|old| is_plain && is_safe(old));
        let old = counter.ok_or(NotACounter { overflows: false })?;

        self.by.checked_add(old).filter(is_safe).ok_or(NotACounter { overflows: true })
    }
}
