//! Configurable limits on requests.

use std::time::Duration;

/// Limits on single requests and on all writes together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest key, in bytes of UTF-8.
    pub key_bytes: usize,
    /// The largest value, in bytes.
    pub value_bytes: usize,
    /// The most writes in flight on this node; further ones get a 503.
    pub writes_in_flight: usize,
    /// The most bytes in the bodies of writes in flight on this node; further writes get a 503.
    pub write_bytes_in_flight: usize,
    /// The time limit from the end of a request's head to its response.
    pub request_timeout: Duration,
    /// The total rate of all backups, in bytes per second.
    pub backup_bytes_per_second: u64,
    /// The most bytes of large responses in memory that clients have not read yet; further reads get a 503.
    pub answer_bytes: usize,
    /// How many revisions of history automatic compaction keeps.
    pub history_revisions: u64,
    /// How long automatic compaction keeps a revision at most.
    pub history_age: Option<Duration>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes: 4096,
            value_bytes: 1 << 20,
            writes_in_flight: 16_384,
            write_bytes_in_flight: 64 << 20,
            request_timeout: Duration::from_secs(5),
            backup_bytes_per_second: 80 << 20,
            answer_bytes: 256 << 20,
            history_revisions: 100_000,
            history_age: None,
        }
    }
}
