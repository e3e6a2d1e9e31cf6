//! Configuration of the write-ahead log.

use crate::error::LogError;
use crate::{batch, segment};

/// The default size limit for an entry's payload or an encoded membership, in bytes.
pub const RECORD_BYTES_MAX: usize = 4 << 20;

/// The number of segment files that a log needs: the current one, the next, and the one reserved for a full disk.
pub const SEGMENTS_MIN: u64 = 3;

/// The settings of a write-ahead log. An existing log can be reopened with different settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// The length of new log segment files, in bytes. A log's first segment is longer if its initial entries
    /// need more space.
    pub segment_bytes: u64,
    /// The size limit for an entry's payload or an encoded membership, in bytes.
    pub max_record_bytes: usize,
    /// The number of obsolete segment files to keep for reuse, which is much cheaper than zero-filling new
    /// files.
    pub recycle_segments: usize,
    /// The seed from which each log segment's salt is derived. The salt is a value that every valid batch
    /// header in the segment repeats. The seed should be unpredictable to clients, so that they cannot store
    /// a value that recovery would mistake for a batch of log records. Any seed protects against accidental
    /// matches. The simulator passes a deterministic seed.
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
    /// Checks that `segment_bytes` is aligned, and large enough for a segment's first (base) record plus the
    /// largest entry.
    pub fn validate(&self) -> Result<(), LogError> {
        // A segment's first (base) record contains a membership, so the segment's first batch can hold two
        // payloads of the maximum size. Each record also has fixed fields, and the batch has padding.
        let record_bytes = self.max_record_bytes as u64 + 128;
        let batch_bytes = batch::HEADER_BYTES as u64 + batch::ALIGN_BYTES + 2 * record_bytes;
        let needed = segment::HEADER_BYTES + batch_bytes;

        if self.max_record_bytes > (1 << 30) {
            return Err(LogError::Config("max_record_bytes must be at most 1 GiB".to_owned()));
        }
        if self.segment_bytes < needed {
            return Err(LogError::Config(format!(
                "a segment is too small for the largest entries; use at least {} bytes",
                needed.next_multiple_of(batch::ALIGN_BYTES)
            )));
        }
        if !self.segment_bytes.is_multiple_of(batch::ALIGN_BYTES) {
            return Err(LogError::Config(format!(
                "the segment size {} is not a multiple of {}",
                self.segment_bytes,
                batch::ALIGN_BYTES
            )));
        }
        Ok(())
    }

    /// Returns the size at which a batch is written out without waiting for a sync, in bytes. The limit keeps
    /// the write buffer small and wastes little space at the end of a segment. A larger record gets a batch
    /// of its own.
    pub(crate) fn batch_bytes_max(&self) -> usize {
        (self.segment_bytes / 8).min(2 << 20) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_holds_a_base_and_the_largest_entry() {
        let rejection = |segment_bytes, max_record_bytes| {
            let config = LogConfig { segment_bytes, max_record_bytes, ..LogConfig::default() };
            config.validate().map_or_else(|error| error.to_string(), |()| String::new())
        };
        assert_eq!(rejection(6144, 600), "");
        assert_eq!(rejection(5632, 352), "", "to the last byte");
        assert!(rejection(5632, 353).contains("too small"));
        for segment_bytes in [0, 4096, 5632] {
            assert!(rejection(segment_bytes, 600).contains("too small"), "{segment_bytes}");
        }
        assert!(rejection(6145, 600).contains("not a multiple of 512"));
        assert_eq!(rejection(4 << 30, 1 << 30), "");
        assert!(rejection(4 << 30, (1 << 30) + 1).contains("at most 1 GiB"));
    }
}
