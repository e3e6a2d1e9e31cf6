//! The peer transport's limits and timeouts, and their validation.

use super::Location;
use super::frame::HEADER_BYTES;
use balsa_tls::PeerTls;

/// Settings of the peer transport. [`PeerConfig::default`] suits a cluster in one region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerConfig {
    /// This node's peer address, `host:port`. It is sent in the handshake, so that a receiver which does not
    /// belong to a cluster yet can contact this node.
    pub own_address: String,
    /// This node's host and zone, which the handshake tells its peers.
    pub location: Location,
    /// The timeout for each step of a dial (name lookup, TCP, TLS, and the stream's acceptance), in
    /// milliseconds.
    pub connect_timeout_ms: u64,
    /// The initial delay before redialling a peer, in milliseconds. It doubles after each failure, and is
    /// jittered.
    pub backoff_min_ms: u64,
    /// The maximum delay before redialling a peer, in milliseconds.
    pub backoff_max_ms: u64,
    /// The delay before redialling a peer that rejected the handshake (wrong cluster, node or protocol), in
    /// milliseconds. Random jitter is applied to the delay.
    pub rejected_backoff_ms: u64,
    /// The capacity of each peer's message queue, in bytes. Messages that do not fit are dropped.
    pub message_queue_bytes_max: usize,
    /// The capacity of each peer's queue of forwarded writes and their responses, in bytes. Frames that do
    /// not fit are dropped. The queue should hold all writes that a node admits at once, or large responses
    /// to those writes.
    pub request_queue_bytes_max: usize,
    /// The capacity of each peer's queue for bulk data such as snapshots, in bytes. Senders wait while the
    /// queue is full.
    pub bulk_queue_bytes_max: usize,
    /// The maximum payload size of a frame, in bytes. The limit is checked before memory is allocated for the
    /// frame.
    pub frame_bytes_max: usize,
    /// The maximum number of inbound connections. At the limit, a new connection evicts the oldest connection
    /// that has not passed the cluster key check, or is closed if there is none.
    pub inbound_connections_max: usize,
    /// The interval between keepalives in each direction of an idle stream, in milliseconds.
    pub keepalive_interval_ms: u64,
    /// How long a stream may be silent before it is closed, in milliseconds. Must be at least three keepalive
    /// intervals, because a healthy stream can be silent for almost two.
    pub dead_peer_timeout_ms: u64,
    /// The timeout for an inbound connection to send its request headers, or the body of a control call (a
    /// bootstrap or join request), in milliseconds.
    pub request_timeout_ms: u64,
    /// The mTLS configuration, or `None` if this node has no cluster key and uses plain HTTP.
    pub tls: Option<PeerTls>,
}

impl Default for PeerConfig {
    fn default() -> PeerConfig {
        PeerConfig {
            own_address: String::new(),
            location: Location::default(),
            connect_timeout_ms: 1_000,
            backoff_min_ms: 20,
            backoff_max_ms: 1_000,
            rejected_backoff_ms: 3_000,
            message_queue_bytes_max: 32 << 20,
            request_queue_bytes_max: 256 << 20,
            bulk_queue_bytes_max: 8 << 20,
            frame_bytes_max: 8 << 20,
            inbound_connections_max: 256,
            keepalive_interval_ms: 500,
            dead_peer_timeout_ms: 3_000,
            request_timeout_ms: 5_000,
            tls: None,
        }
    }
}

/// The largest frame payload whose size, including the frame header, fits in the 32-bit length field.
const FRAME_BYTES_LIMIT: u64 = u32::MAX as u64 - HEADER_BYTES as u64;
/// The upper limit for `inbound_connections_max`, which exceeds any realistic file descriptor limit.
const INBOUND_LIMIT: u64 = 1 << 20;
/// The upper limit for timeouts and delays: one day, in milliseconds.
const DAY_MS: u64 = 86_400_000;

/// An invalid [`PeerConfig`] setting.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{setting} is {value}, but must be {must}")]
pub struct ConfigError {
    /// The name of the invalid field.
    pub setting: &'static str,
    /// The invalid setting's configured value.
    pub value: u64,
    /// A description of the setting's allowed range.
    pub must: String,
}

impl PeerConfig {
    /// Checks the range of each setting, and the constraints between settings.
    pub fn validate(&self) -> Result<(), ConfigError> {
        at_least("connect_timeout_ms", self.connect_timeout_ms, 1, "zero never connects")?;
        at_least("backoff_min_ms", self.backoff_min_ms, 1, "zero would dial in a loop")?;
        at_least("backoff_max_ms", self.backoff_max_ms, self.backoff_min_ms, "backoff_min_ms")?;
        at_least("refused_backoff_ms", self.rejected_backoff_ms, self.backoff_min_ms, "backoff_min_ms")?;

        // Each queue must be able to hold the largest frame.
        at_least("frame_bytes_max", self.frame_bytes_max as u64, 1_024, "a message must fit in a frame")?;
        at_most("frame_bytes_max", self.frame_bytes_max as u64, FRAME_BYTES_LIMIT)?;
        let frame = self.frame_bytes_max as u64;
        at_least("message_queue_bytes_max", self.message_queue_bytes_max as u64, frame, "frame_bytes_max")?;
        at_least("request_queue_bytes_max", self.request_queue_bytes_max as u64, frame, "frame_bytes_max")?;
        at_least("bulk_queue_bytes_max", self.bulk_queue_bytes_max as u64, frame, "frame_bytes_max")?;

        let inbound = self.inbound_connections_max as u64;
        at_least("inbound_connections_max", inbound, 2, "each peer opens two streams")?;
        at_most("inbound_connections_max", inbound, INBOUND_LIMIT)?;

        at_least("keepalive_interval_ms", self.keepalive_interval_ms, 1, "zero would never pause")?;
        let silence_ms = self.keepalive_interval_ms.saturating_mul(3);
        at_least(
            "dead_peer_timeout_ms",
            self.dead_peer_timeout_ms,
            silence_ms,
            "three times keepalive_interval_ms",
        )?;
        at_least("request_timeout_ms", self.request_timeout_ms, 1, "zero rejects every connection")?;

        let times = [
            ("connect_timeout_ms", self.connect_timeout_ms),
            ("backoff_max_ms", self.backoff_max_ms),
            ("refused_backoff_ms", self.rejected_backoff_ms),
            ("dead_peer_timeout_ms", self.dead_peer_timeout_ms),
            ("request_timeout_ms", self.request_timeout_ms),
        ];
        for (setting, value) in times {
            at_most(setting, value, DAY_MS)?;
        }
        Ok(())
    }
}

fn at_least(setting: &'static str, value: u64, min: u64, why: &str) -> Result<(), ConfigError> {
    if value < min {
        return Err(ConfigError { setting, value, must: format!("at least {min} ({why})") });
    }
    Ok(())
}

fn at_most(setting: &'static str, value: u64, max: u64) -> Result<(), ConfigError> {
    if value > max {
        return Err(ConfigError { setting, value, must: format!("at most {max}") });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_is_valid() {
        assert_eq!(PeerConfig::default().validate(), Ok(()));
    }

    #[test]
    fn an_error_names_the_setting_its_value_and_what_would_be_right() {
        let config = PeerConfig { dead_peer_timeout_ms: 700, ..PeerConfig::default() };
        let error = config.validate().unwrap_err().to_string();
        assert_eq!(
            error,
            "dead_peer_timeout_ms is 700, but must be at least 1500 (three times keepalive_interval_ms)"
        );
    }

    #[test]
    fn each_bound_is_checked() {
        type Break = fn(&mut PeerConfig);
        let cases: [(&str, Break); 15] = [
            ("connect_timeout_ms", |c| c.connect_timeout_ms = 0),
            ("backoff_min_ms", |c| c.backoff_min_ms = 0),
            ("backoff_max_ms", |c| c.backoff_max_ms = 1),
            ("refused_backoff_ms", |c| c.rejected_backoff_ms = 1),
            ("frame_bytes_max", |c| c.frame_bytes_max = 10),
            ("frame_bytes_max", |c| c.frame_bytes_max = usize::MAX),
            ("message_queue_bytes_max", |c| c.message_queue_bytes_max = 2_048),
            ("request_queue_bytes_max", |c| c.request_queue_bytes_max = 2_048),
            ("bulk_queue_bytes_max", |c| c.bulk_queue_bytes_max = 2_048),
            ("inbound_connections_max", |c| c.inbound_connections_max = 1),
            ("inbound_connections_max", |c| c.inbound_connections_max = usize::MAX),
            ("backoff_max_ms", |c| c.backoff_max_ms = u64::MAX),
            ("dead_peer_timeout_ms", |c| c.keepalive_interval_ms = u64::MAX),
            ("keepalive_interval_ms", |c| c.keepalive_interval_ms = 0),
            ("request_timeout_ms", |c| c.request_timeout_ms = 0),
        ];
        for (setting, spoil) in cases {
            let mut config = PeerConfig::default();
            spoil(&mut config);
            assert_eq!(config.validate().unwrap_err().setting, setting);
        }
    }
}
