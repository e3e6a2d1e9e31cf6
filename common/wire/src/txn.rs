//! Requests and responses for transactions and key ranges.

use crate::kv::{Item, present};
use crate::revisions::Revisions;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The body of `POST /v1/txn`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TxnRequest {
    /// The conditions to check. If all of them hold, or there are none, the transaction runs `then`; otherwise it runs
    /// `else`.
    #[serde(default, rename = "if", skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The operations to run if all conditions hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub then: Vec<Op>,
    /// The operations to run if any condition fails.
    #[serde(default, rename = "else", skip_serializing_if = "Vec::is_empty")]
    pub otherwise: Vec<Op>,
}

/// A condition of a transaction. It has either `key` and exactly one of `revision`, `version`, `value`, `value_base64`
/// and `exists`, or `lock` and `token`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Condition {
    /// The key that the transaction condition checks.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The revision that the key must have for the condition to hold. 0 means that the key must not exist.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The version that the key must have for the condition to hold. 0 means that the key must not exist.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// The JSON value that the key must have for the condition to hold, compared byte for byte.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Box<RawValue>>,
    /// The raw value, in base64, that the key must have for the condition to hold.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// Whether the key must exist (`true`) or be absent (`false`) for the condition to hold.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub exists: Option<bool>,
    /// The name of the lock that the transaction condition checks.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub lock: Option<String>,
    /// The fencing token that the lock's current holder must have for the condition to hold.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub token: Option<u64>,
}

/// An operation of a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Reads a key.
    Get(KeyOp),
    /// Writes a key.
    Put(PutOp),
    /// Deletes a key.
    Delete(KeyOp),
    /// Reads a range of keys.
    Range(RangeOp),
}

/// An operation that needs only a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct KeyOp {
    /// The key that the operation applies to.
    pub key: String,
}

/// Writes a key: a JSON value, or raw bytes with their content type.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct PutOp {
    /// The key to write.
    pub key: String,
    /// The JSON value to write.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Box<RawValue>>,
    /// The raw (non-JSON) value to write, in base64.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The content type of the raw value.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The ID of the lease to attach the key to. The key is deleted when the lease expires.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
}

/// Reads a range: all keys with a prefix, or from `start` (inclusive) to `end` (exclusive).
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RangeOp {
    /// The prefix of the keys to read.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The inclusive start of the key range to read.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub start: Option<String>,
    /// The exclusive end of the key range to read.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub end: Option<String>,
    /// The maximum number of keys that the range read returns. Defaults to the highest allowed limit.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
}

/// The response to `POST /v1/txn`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TxnAnswer {
    /// Whether all of the transaction's conditions held, so that its `then` branch ran instead of `else`.
    pub succeeded: bool,
    /// The store's revision after the transaction.
    pub revision: u64,
    /// One result for each operation that the transaction ran.
    pub results: Vec<OpResult>,
}

/// The result of one operation in a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum OpResult {
    /// The key's state before the transaction, or `null` if the key did not exist.
    Get(Option<Item>),
    /// The key was written.
    Put(KeyOp),
    /// The key was deleted, or did not exist.
    Delete(Deleted),
    /// The contents of the requested key range before the transaction.
    Range(Items),
}

/// The result of a delete operation in a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Deleted {
    /// The key that the operation asked to delete.
    pub key: String,
    /// Whether the key existed before the delete operation.
    pub deleted: bool,
}

/// The result of a range read in a transaction.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Items {
    /// The key-value items in the requested range, in ascending order of their keys.
    pub items: Vec<Item>,
    /// Whether the requested key range has more keys than were returned.
    pub more: bool,
}

/// The response to `GET /v1/kv`: one page of a range.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RangeAnswer {
    /// The key-value items in this page of results. Values are omitted if the request had `keys_only`.
    #[serde(default)]
    pub items: Vec<RangeItem>,
    /// With `delimiter`: the keys that contain the delimiter after the prefix, grouped into folders.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub folders: Vec<Folder>,
    /// The number of keys in this page of results, if the request had `count_only`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// Whether more pages of results follow.
    pub more: bool,
    /// The `cursor` query parameter that fetches the next page of results, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The revision at which the range was read. All pages of one paginated read use the same revision.
    pub revision: u64,
}

/// A group of keys that share a prefix up to a delimiter, like a directory.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Folder {
    /// The common prefix of the folder's keys, including the delimiter.
    pub folder: String,
    /// The number of keys in the folder. This is a lower bound if `more` is set.
    pub keys: u64,
    /// Whether counting stopped early, so that the folder has more keys than `keys` reports.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub more: bool,
}

/// A key in a range: an [`Item`], without a value if only keys were requested.
pub type RangeItem = Item;

/// The response to `DELETE /v1/kv`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct RangeDeleteAnswer {
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The store's revision after the range delete. The revision is unchanged if nothing was deleted.
    pub revision: u64,
    /// The revisions of all batches, as in `2-4,7`, which `POST /v1/undo` reverts; absent if nothing was deleted.
    #[serde(default, skip_serializing_if = "Revisions::is_empty")]
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub revisions: Revisions,
    /// With `one_batch`, the `cursor` for the next request; absent after the last batch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_is_not_absent() {
        for text in [r#"{"key":"a","revision":null}"#, r#"{"key":null,"exists":true}"#] {
            assert!(serde_json::from_str::<Condition>(text).is_err(), "{text}");
        }
        let null: Condition = serde_json::from_str(r#"{"key":"a","value":null}"#).unwrap();
        assert_eq!(null.value.as_ref().map(|value| value.get()), Some("null"));
        assert!(serde_json::from_str::<PutOp>(r#"{"key":"a","value":1,"lease":null}"#).is_err());
        assert!(serde_json::from_str::<RangeOp>(r#"{"prefix":"a","limit":null}"#).is_err());
    }
}
