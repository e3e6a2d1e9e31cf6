//! The settings and identity that the owner of a log passes in.

use crate::error::LogError;
use crate::{batch, segment};

/// The default for the largest payload of an entry and the largest membership, in bytes.
pub const RECORD_BYTES_MAX: usize = 4 << 20;

/// Settings of a log. They may change between one opening and the next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// Length of new segment files in bytes. The first segment of a log may be longer.
    pub segment_bytes: u64,
    /// The largest payload of an entry, and the largest membership, in bytes.
    pub max_record_bytes: usize,
    /// How many retired segments are kept for recycling, which is much cheaper than zero-filling new ones.
    pub recycle_segments: usize,
    /// Mixed into the salt of each new segment. It should be unpredictable to those who write values, so that no value
    /// can look like a batch. The simulator passes a seeded number. Any value protects against accidents.
    pub salt: u64,
}

impl Default for LogConfig {
    fn default() -> Self {
        LogConfig {
            segment_bytes: 16 << 20,
            max_record_bytes: RECORD_BYTES_MAX,
            recycle_segments: 4,
            salt: 0,
        }
    }
}

impl LogConfig {
    /// Checks that a segment has room for a batch with a base record and the largest entry.
    pub fn validate(&self) -> Result<(), LogError> {
        // A base record carries a membership, so the first batch of a segment may hold two large payloads.
        let needed = segment::HEADER_BYTES
            + (batch::HEADER_BYTES + 512) as u64
            + 2 * (self.max_record_bytes as u64 + 128);
        if self.segment_bytes < needed || self.max_record_bytes > (1 << 30) {
            return Err(LogError::Config(format!(
                "segment_bytes {} is too small for max_record_bytes {}: use at least {needed}, and a max_record_bytes of \
                 at most 1 GiB",
                self.segment_bytes, self.max_record_bytes
            )));
        }
        if !self.segment_bytes.is_multiple_of(batch::ALIGN_BYTES) {
            return Err(LogError::Config(format!(
                "segment_bytes {} is not a multiple of {}",
                self.segment_bytes,
                batch::ALIGN_BYTES
            )));
        }
        Ok(())
    }

    /// A batch is written out before it grows beyond this many bytes, so that its buffer stays small and segments fill
    /// up. A larger record gets its own batch.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        (self.segment_bytes / 8).min(2 << 20) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_holds_a_base_and_the_largest_entry() {
        let refusal = |segment_bytes, max_record_bytes| {
            let config = LogConfig { segment_bytes, max_record_bytes, ..LogConfig::default() };
            config.validate().map_or_else(|error| error.to_string(), |()| String::new())
        };
        assert_eq!(refusal(6144, 600), "");
        assert_eq!(refusal(5632, 352), "", "to the last byte");
        assert!(refusal(5632, 353).contains("too small"));
        for segment_bytes in [0, 4096, 5632] {
            assert!(refusal(segment_bytes, 600).contains("too small"), "{segment_bytes}");
        }
        assert!(refusal(6145, 600).contains("not a multiple of 512"));
        assert_eq!(refusal(4 << 30, 1 << 30), "");
        assert!(refusal(4 << 30, (1 << 30) + 1).contains("at most 1 GiB"));
    }
}
