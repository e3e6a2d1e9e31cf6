//! The history of changes: times and authors, reverts, compaction and watch events.

use crate::kv::Item;
use crate::prefixes::QuotaEffect;
use crate::revisions::Revisions;
use serde::{Deserialize, Serialize};

/// The response to `GET /v1/history`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryPage {
    /// The matching revisions, newest first. A page may be empty although more follow.
    pub revisions: Vec<RevisionSummary>,
    /// The value of `until` for the next page; absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The revision up to which changes are missing because of compaction; absent if none of the requested ones are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub compacted: Option<u64>,
}

/// The effect of one revision on the requested keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevisionSummary {
    /// The revision.
    pub revision: u64,
    /// The leader's clock at the change, as Unix time in milliseconds; absent if it was not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
    /// The caller that made the change, `anonymous` or `(expiry)`; absent if it was not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub author: Option<String>,
    /// The number of keys that were set.
    pub put: u64,
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The first three of the changed keys.
    pub keys: Vec<String>,
}

/// The response to `GET /v1/revision`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RevisionTime {
    /// The revision.
    pub revision: u64,
    /// The revision's time, as Unix time in milliseconds; absent if it was not recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
}

/// The field `history` of `GET /v1/cluster`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct HistoryStatus {
    /// The earliest time at which keys can be read, as Unix time in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_time_ms: Option<u64>,
}

/// The body of `POST /v1/undo`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct UndoRequest {
    /// The revisions to revert, as in `2-4,7`. Either this or `revision` is required.
    #[serde(default, skip_serializing_if = "Revisions::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub revisions: Revisions,
    /// One revision to revert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Earlier revisions that other requests revert. A key of `revision` that they also changed returns to its state before them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub along_with: Vec<u64>,
    /// Reverts only the keys with this prefix.
    #[serde(default)]
    pub prefix: String,
    /// Reverts only this key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Also reverts the keys that are otherwise listed as `leased`. No lease is restored: a key keeps its current one, if any.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub include_leased: bool,
    /// The `cursor` of the previous response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// Returns the planned changes without applying them. Fails if the space would not suffice.
    #[serde(default)]
    pub dry_run: bool,
    /// Fails with `precondition_failed` instead of writing a batch that would leave a key alone. Ignored in a dry run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub all_or_nothing: bool,
}

/// The response to `POST /v1/undo`, which covers one batch of keys.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct UndoAnswer {
    /// The keys that got their previous value back.
    pub put: Vec<String>,
    /// The keys that were deleted, because the revisions had created them.
    pub deleted: Vec<String>,
    /// The keys that already had their previous state.
    pub already_reverted: Vec<String>,
    /// The keys that were left alone, because they are no longer as the revisions left them.
    pub changed_since: Vec<String>,
    /// The keys that were left alone, because they were created, deleted or handed over with a TTL or a lease.
    pub leased: Vec<String>,
    /// Set if the store is short of space: the revision up to which the cluster drops older history for this
    /// batch, or in a dry run for all batches so far.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drops_history_to: Option<u64>,
    /// In a dry run, the error with which the real run would fail because the caller lacks a permission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub denied: Option<Denial>,
    /// In a dry run, the effects on the quotas, which a client must check and add up over its batches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<QuotaEffect>,
    /// The position at which the next request continues; absent after the last key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The store's revision afterwards.
    pub revision: u64,
    /// The revisions that this request wrote; absent if there are none. Reverting them undoes the undo.
    #[serde(default, skip_serializing_if = "Revisions::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub revisions: Revisions,
    /// In a dry run, the number of puts and deletions in the part of the history that this response covers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writes: Option<u64>,
    /// In the first response, other revisions that look like batches of the same prefix deletion, import or undo.
    #[serde(default, skip_serializing_if = "Revisions::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub related: Revisions,
}

/// The access error that a dry run predicts.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Denial {
    /// The error code, such as `forbidden`.
    pub code: String,
    /// A human-readable explanation, which names the missing permission.
    pub detail: String,
}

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
