//! History compaction and watch events.

use crate::kv::Item;
use serde::{Deserialize, Serialize};

/// The body of `POST /v1/compact`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct CompactRequest {
    /// The oldest revision to keep readable. It must not be greater than the current revision.
    pub revision: u64,
}

/// The response to `POST /v1/compact`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompactAnswer {
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
}

/// The field that `?prev` adds to the data of a `put` event. The rest of the data is the key's new state, an [`Item`].
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Previous {
    /// The key's state before the event, or `null` if the key did not exist.
    #[serde(default)]
    pub prev: Option<Item>,
}

/// The data of a `delete` event.
#[derive(Clone, Debug, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeleteEvent {
    /// The deleted key.
    pub key: String,
    /// The revision of the deletion.
    pub revision: u64,
    /// With `?prev`: the key's state before it was deleted.
    #[serde(default)]
    pub prev: Option<Item>,
}

/// The data of a `progress` event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ProgressEvent {
    /// All events up to this revision have been sent.
    pub revision: u64,
}

/// The data of a `compacted` event, which ends a watch because its next events have been compacted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CompactedEvent {
    /// The oldest revision that can be read.
    pub oldest_revision: u64,
}
