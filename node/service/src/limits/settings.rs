//! Configurable limits on requests and connections.

use balsa_shell::fair::Budget;
use std::time::Duration;

/// The number of file descriptors reserved for the log, the store, peers and rejected connections.
const OTHER_FILES: usize = 1_024;

/// Limits on single requests and on all writes together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The longest key, in bytes of UTF-8.
    pub key_bytes: usize,
    /// The largest value, in bytes.
    pub value_bytes: usize,
    /// The largest etcd request that writes, in bytes of Protocol Buffers.
    pub etcd_request_bytes: usize,
    /// Maximum number of comparisons in an etcd transaction, and of operations in each of its branches.
    pub etcd_txn_ops: usize,
    /// Maximum number of writes in flight on this node; further writes get a 503.
    pub writes_in_flight: usize,
    /// Maximum total size of the bodies of writes in flight on this node, in bytes; further writes get a 503.
    pub write_bytes_in_flight: usize,
    /// The time limit from the end of a request's headers to its response.
    pub request_timeout: Duration,
    /// The configured election timeout, which bounds how long a request that requires a leader waits for one.
    pub election_timeout: Duration,
    /// A request that takes at least this long is logged, and its response has a `Server-Timing` header.
    pub slow_request: Duration,
    /// The rate limit for all backups together, in bytes per second.
    pub backup_bytes_per_second: u64,
    /// Maximum total size of the large responses that clients have not read yet, in bytes; further reads get
    /// a 503.
    pub response_bytes: usize,
    /// The longest time that a client may leave a response unread while others need its resources.
    pub response_stall: Duration,
    /// How many revisions of history automatic compaction keeps.
    pub history_revisions: u64,
    /// The maximum time for which automatic compaction keeps an old revision in the history.
    pub history_age: Option<Duration>,
    /// The size limit of the store, in bytes, which the engine enforces.
    pub quota_bytes: Option<u64>,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            key_bytes: 4096,
            value_bytes: 1 << 20,
            etcd_request_bytes: 1536 << 10,
            etcd_txn_ops: 128,
            writes_in_flight: 16_384,
            write_bytes_in_flight: 64 << 20,
            request_timeout: Duration::from_secs(5),
            election_timeout: Duration::from_millis(500),
            slow_request: Duration::from_millis(500),
            backup_bytes_per_second: 80 << 20,
            response_bytes: 256 << 20,
            response_stall: Duration::from_secs(30),
            history_revisions: 100_000,
            history_age: None,
            quota_bytes: None,
        }
    }
}

/// Limits on connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Maximum number of open connections on all client ports together. Further connections get an error and
    /// are closed.
    pub connections: usize,
    /// The time limit from a request's first byte to the end of its headers. Enforcing it may take up to 1.5
    /// times as long.
    pub head_timeout: Duration,
    /// How long a connection may stay open without a request.
    pub idle_timeout: Duration,
    /// How long a stopping node still accepts requests, while its responses close their connections. Closing
    /// an idle connection instead could race with a request, and the client would not know whether it was
    /// processed.
    pub leave_time: Duration,
    /// How long requests in flight may take to finish once a stopping node no longer accepts requests (after
    /// `leave_time`).
    pub drain_timeout: Duration,
}

impl Default for ConnectionLimits {
    fn default() -> ConnectionLimits {
        ConnectionLimits {
            connections: 16_384,
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(120),
            leave_time: Duration::from_millis(250),
            drain_timeout: Duration::from_secs(6),
        }
    }
}

impl ConnectionLimits {
    /// Raises the process's limit of open files as far as allowed, and lowers the connection limit to fit it.
    /// Some file descriptors are reserved for the log, the store and peers, because a node that cannot open a
    /// file exits.
    pub fn within_open_files(self) -> ConnectionLimits {
        let files = balsa_sys::raise_open_files_limit();
        let Some(files) = files.and_then(|files| usize::try_from(files).ok()) else { return self };

        let connections = self.connections.min(Budget::limit_within(connections_among(files)));
        if connections < self.connections {
            tracing::warn!(
                open_files_limit = files,
                connections_max = connections,
                "connections_max is reduced, because the hard limit of open files is too low; raise it (ulimit -Hn)"
            );
        }
        ConnectionLimits { connections, ..self }
    }
}

/// Returns how many connections are possible with a limit of `files` open files.
fn connections_among(files: usize) -> usize {
    files - OTHER_FILES.min(files / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_files_for_everything_else() {
        let found = [256, 1_024, 4_096, 524_288].map(connections_among);
        assert_eq!(found, [128, 512, 3_072, 523_264]);
    }
}
