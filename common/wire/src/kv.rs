//! HTTP API responses for single-key operations and client sessions.

use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

/// A key with its value and metadata. This is the response to a GET, and the previous value that `?prev` returns.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Item {
    /// The key.
    pub key: String,
    /// The JSON value exactly as it was stored, which may be `null`. A raw value that is valid UTF-8 appears here as a
    /// JSON string.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = serde_json::Value))]
    pub value: Option<Box<RawValue>>,
    /// A raw (non-JSON) value that is not valid UTF-8, in base64 (RFC 4648 section 4, padded).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value_base64: Option<String>,
    /// The content type of a raw value; absent if the value is JSON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    /// The revision of the key's last change. This is also the key's `ETag`.
    pub revision: u64,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The number of writes to the key since it was created, including the write that created it.
    pub version: u64,
    /// The ID of the lease to which the key is attached. The key is deleted when the lease expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<u64>,
    /// In the response to a GET: the responding node's estimate of the time until the key's lease expires, in
    /// milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

impl Item {
    /// Deserializes the value as JSON. A raw value is treated as a JSON string if it is valid UTF-8, and is
    /// an error otherwise.
    pub fn json<T: serde::de::DeserializeOwned>(&self) -> Result<T, serde_json::Error> {
        match &self.value {
            Some(value) => serde_json::from_str(value.get()),
            None => Err(serde::de::Error::custom("the value is raw bytes, not JSON")),
        }
    }
}

/// The response to a PUT of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct PutAnswer {
    /// The key that was written.
    pub key: String,
    /// The revision of this write, which is the key's new revision.
    pub revision: u64,
    /// The key's previous value, if the request had `?prev`. Absent or `null` if the key did not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev: Option<Item>,
}

/// The response to the increment of a counter.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IncrementAnswer {
    /// The counter's key.
    pub key: String,
    /// The counter's new value.
    pub value: i64,
    /// The revision of this write.
    pub revision: u64,
}

/// The response to a DELETE of a key.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct DeleteAnswer {
    /// The key that the request asked to delete.
    pub key: String,
    /// Whether the key existed before the delete request.
    pub deleted: bool,
    /// The store's revision after the delete request. The revision is unchanged if nothing was deleted.
    pub revision: u64,
    /// The deleted value, if the request had `?prev`. Absent or `null` if the key did not exist.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev: Option<Item>,
}

/// The response to `POST /clear`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClearAnswer {
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The store's revision after the clear request. The revision is unchanged if there were no keys to delete.
    pub revision: u64,
}

/// The response to `POST /v1/sessions`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SessionAnswer {
    /// The session ID, for use in the `Balsa-Session` header.
    pub session: u64,
}

/// Deserializes an optional field without treating `null` as absent. `null` becomes a value if `T` accepts
/// any JSON, and is an error otherwise.
pub(crate) fn present<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: Deserializer<'de>,
    T: Deserialize<'de>,
{
    T::deserialize(deserializer).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_is_a_value() {
        let text = r#"{"key":"a","value":null,"revision":2,"create_revision":1,"version":2}"#;
        let item: Item = serde_json::from_str(text).unwrap();
        assert_eq!(item.value.as_ref().map(|value| value.get()), Some("null"));
        assert_eq!(serde_json::to_string(&item).unwrap(), text);
        let raw = r#"{"key":"a","value_base64":"/w==","content_type":"x/y","revision":1,"create_revision":1,"version":1}"#;
        let item: Item = serde_json::from_str(raw).unwrap();
        assert!(item.value.is_none());
        assert_eq!(serde_json::to_string(&item).unwrap(), raw);
    }

    #[test]
    fn a_previous_value_may_be_absent_or_null() {
        for text in [r#"{"key":"a","revision":1}"#, r#"{"key":"a","revision":1,"prev":null}"#] {
            assert!(serde_json::from_str::<PutAnswer>(text).unwrap().prev.is_none());
        }
    }
}
