//! Resource usage: the space that prefixes take, and the traffic that callers cause.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/usage`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct UsageAnswer {
    /// The revision that was measured.
    pub revision: u64,
    /// The space of all keys with the requested prefix.
    pub total: Usage,
    /// Up to 10,000 folders on the next level, largest first. Keys outside a folder are listed under the requested prefix.
    pub folders: Vec<Usage>,
    /// Whether there are more folders, which count only in `total`.
    pub more: bool,
}

/// The space that a prefix takes. Sizes are the lengths of keys and values, without the overhead of storing them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Usage {
    /// The prefix.
    pub prefix: String,
    /// The number of keys that exist.
    pub keys: u64,
    /// The size of those keys and their values.
    pub bytes: u64,
    /// The number of overwritten or deleted values that the history retains.
    pub history_versions: u64,
    /// The size of those values and their keys.
    pub history_bytes: u64,
    /// The key with the largest current or retained value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub largest_key: Option<String>,
}

/// The response to `GET /v1/top`: the heaviest traffic of the last 15 to 30 seconds, over all members and both APIs.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopAnswer {
    /// The totals of up to 100 callers, heaviest first. Each names its heaviest prefix.
    pub callers: Vec<Traffic>,
    /// The totals of up to 100 prefixes, heaviest first. Each names its heaviest caller.
    pub prefixes: Vec<Traffic>,
    /// One sentence for each member whose traffic is not included, with the reason.
    pub missing: Vec<String>,
}

/// The response to `GET /v1/top/local`: the traffic that one node has served.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct NodeTraffic {
    /// The node's ID, if it is a member.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The traffic of each pair of a caller and a prefix.
    pub traffic: Vec<Traffic>,
}

/// The traffic of a caller or a prefix.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Traffic {
    /// The caller's name, or `(others)` for the sum of many light callers.
    pub caller: String,
    /// The caller's IP address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The start of the keys or lock names that were used. It is empty for the top level, and for requests without a key.
    pub prefix: String,
    /// The averages per second.
    pub per_second: Load,
}

/// An amount of requests and data.
#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Load {
    /// All requests, including rejected ones.
    pub requests: f64,
    /// The requests that were submitted to the log.
    pub writes: f64,
    /// The bytes of request bodies.
    pub received_bytes: f64,
    /// The bytes of response bodies, including watch events.
    pub sent_bytes: f64,
}

impl Load {
    /// Returns the measure by which traffic is ranked: its bytes, plus 4 KiB for each request.
    pub fn weight(&self) -> f64 {
        4096.0 * self.requests + self.received_bytes + self.sent_bytes
    }

    /// Adds `other`, multiplied by `factor`.
    pub fn add(&mut self, other: &Load, factor: f64) {
        self.requests += factor * other.requests;
        self.writes += factor * other.writes;
        self.received_bytes += factor * other.received_bytes;
        self.sent_bytes += factor * other.sent_bytes;
    }
}
