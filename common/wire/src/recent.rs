//! A node's recent load, latency and events, which the web console displays.

use serde::{Deserialize, Serialize};

/// The response to `GET /v1/samples`. Each series has one sample per second, oldest first. Timestamps are Unix time in
/// milliseconds, from the responding node's clock.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SamplesAnswer {
    /// The responding node's current time.
    pub now_ms: u64,
    /// The timestamp of each sample.
    pub at_ms: Vec<u64>,
    /// The store's revision at each sample.
    pub revision: Vec<u64>,
    /// The number of puts, deletes and transactions that this node served in each second.
    pub puts: Vec<u64>,
    /// The number of key and range reads that this node served in each second.
    pub gets: Vec<u64>,
    /// The median latency of puts, deletes and transactions in each second, in milliseconds, or `null` if there were none.
    pub put_ms: Vec<Option<f64>>,
    /// The 99th percentile latency of puts, deletes and transactions in each second, in milliseconds.
    pub slow_put_ms: Vec<Option<f64>>,
    /// The 99th percentile latency of log syncs in each second, in milliseconds.
    pub slow_sync_ms: Vec<Option<f64>>,
    /// Recent cluster events, such as leader changes, newest first.
    pub events: Vec<Happening>,
}

/// A cluster event that a node observed, such as a leader change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Happening {
    /// The time of the event, as Unix time in milliseconds.
    pub at_ms: u64,
    /// A one-sentence description of the event.
    pub text: String,
}
