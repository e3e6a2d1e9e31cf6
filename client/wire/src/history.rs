//! History compaction and watch events.

use crate::kv::Item;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/compact`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompactRequest {
    /// The oldest revision to keep readable after the compaction. Must not be greater than the current revision.
    pub revision: u64,
}

/// The response to `POST /v1/compact`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompactAnswer {
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
}

/// The field that the `?prev` query parameter adds to a `put` watch event. The rest of the event's data is the key's
/// new state, an [`Item`].
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Previous {
    /// The key's state before the event, or `null` if the key did not exist.
    #[serde(default)]
    pub prev: Option<Item>,
}

/// The data of a `delete` watch event.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeleteEvent {
    /// The deleted key.
    pub key: String,
    /// The revision of the deletion.
    pub revision: u64,
    /// The key's state before it was deleted, if the watch request had `?prev`.
    #[serde(default)]
    pub prev: Option<Item>,
}

/// The data of a `progress` watch event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProgressEvent {
    /// The revision up to which all of the watch's events have been sent.
    pub revision: u64,
}

/// The data of a `compacted` event, which ends a watch because its next events have been compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompactedEvent {
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
}
