//! The request and response of a bulk write, which changes many keys at one revision.

use crate::kv::present;
use crate::prefixes::QuotaEffect;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The maximum number of changes in a bulk write.
pub const CHANGES_MAX: usize = 10_000;
/// The size of keys, values and content types that a node with default settings always accepts in a bulk
/// write.
pub const BYTES: usize = 3 << 20;

/// The body of `POST /v1/bulk`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BulkRequest {
    /// The changes, each to a different key.
    pub changes: Vec<BulkChange>,
    /// A condition on all keys with a prefix.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Unchanged, required = false))]
    pub unchanged: Option<Unchanged>,
    /// Checks the permissions, the limits and the space, but not the conditions, and writes nothing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// A put or delete of one key, with exactly one of `value`, `value_base64` and `delete`. A put keeps the key's lease.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct BulkChange {
    /// The key to change.
    pub key: String,
    /// The revision that the key must have, or 0 if it must not exist.
    pub revision: u64,
    /// The JSON value to write.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Box<RawValue>>,
    /// The raw value to write, in base64.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The content type of the raw value.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// `true` to delete the key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete: bool,
}

/// The condition that no key with a prefix was written or deleted after a revision. Keys that have a lease do not count.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Unchanged {
    /// The prefix of the keys.
    pub prefix: String,
    /// The revision at which the keys were read. If it has been compacted, the condition does not hold.
    pub since: u64,
}

/// The response to `POST /v1/bulk`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct BulkAnswer {
    /// The store's revision afterwards.
    pub revision: u64,
    /// In a dry run, the effects on the quotas, which a client must check and add up over its batches.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quotas: Vec<QuotaEffect>,
    /// In a dry run, the store's space, from which a client can tell whether an undo would fit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = StoreSpace, required = false))]
    pub space: Option<StoreSpace>,
}

/// Estimates of a store's space. History counts as free, because it is dropped when writes need its space.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct StoreSpace {
    /// The space that the current keys take.
    pub used_bytes: u64,
    /// The space that is left below the quota and on the disk.
    pub free_bytes: u64,
    /// The part of `free_bytes` that an undo of several batches must leave free.
    pub reserve_bytes: u64,
}
