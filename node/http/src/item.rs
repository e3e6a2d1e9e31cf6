//! The JSON representation of a key and its value.
//!
//! [`Item`] has the shape of [`balsa_wire::kv::Item`], which clients parse. It borrows from the store instead
//! of copying, and can also represent a key that is not UTF-8.

use balsa_store::command::Value;
use balsa_wire::base64;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// The JSON fields that name a key. A key that was written through the etcd API may not be UTF-8.
#[derive(Serialize)]
pub(crate) struct Key<'a> {
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
}

impl Key<'_> {
    pub(crate) fn new(bytes: &[u8]) -> Key<'_> {
        let key = String::from_utf8_lossy(bytes);
        Key { key_base64: matches!(key, Cow::Owned(_)).then(|| base64::encode(bytes)), key }
    }
}

/// A key with its value and metadata.
#[derive(Serialize)]
pub struct Item<'a> {
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<InlineValue<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    revision: u64,
    create_revision: u64,
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ttl_ms: Option<u64>,
}

/// A value that JSON can hold without base64.
#[derive(Serialize)]
#[serde(untagged)]
enum InlineValue<'a> {
    /// A JSON value, byte for byte as it was written.
    Json(&'a RawValue),
    Text(&'a str),
}

impl<'a> Item<'a> {
    /// Creates the JSON representation of a key, including its value.
    pub fn new(key: &'a [u8], stored: &'a Value) -> Item<'a> {
        let value = match stored.content_type {
            None => serde_json::from_slice(&stored.value).ok().map(InlineValue::Json),
            Some(_) => std::str::from_utf8(&stored.value).ok().map(InlineValue::Text),
        };
        Item {
            value_base64: value.is_none().then(|| base64::encode(&stored.value)),
            value,
            content_type: stored.content_type.as_deref(),
            ..Item::without_value(key, stored)
        }
    }

    /// Creates the JSON representation of a key whose raw value follows separately.
    pub(crate) fn before_bytes(key: &'a [u8], stored: &'a Value) -> Item<'a> {
        Item { content_type: stored.content_type.as_deref(), ..Item::without_value(key, stored) }
    }

    /// Creates the JSON representation of a key without its value, for `?keys_only`.
    pub(crate) fn without_value(key: &'a [u8], stored: &Value) -> Item<'a> {
        let Key { key, key_base64 } = Key::new(key);
        Item {
            key,
            key_base64,
            value: None,
            value_base64: None,
            content_type: None,
            revision: stored.revision,
            create_revision: stored.create_revision,
            version: stored.version,
            lease: (stored.lease != 0).then_some(stored.lease),
            ttl_ms: None,
        }
    }

    /// Sets the remaining time of the key's lease.
    pub(crate) fn with_ttl_ms(self, ttl_ms: Option<u64>) -> Item<'a> {
        Item { ttl_ms, ..self }
    }
}

/// The response field `prev`, with a key's previous value: absent unless requested, and `null` if the key did
/// not exist.
pub(crate) type Previous<'a> = Option<Option<Item<'a>>>;

/// Returns the field `prev` for a key that had the value `stored`.
pub(crate) fn previous<'a>(is_requested: bool, key: &'a [u8], stored: Option<&'a Value>) -> Previous<'a> {
    is_requested.then(|| stored.map(|stored| Item::new(key, stored)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use proptest::prelude::*;

    fn stored(value: &[u8], content_type: Option<&str>) -> Value {
        let (value, content_type) = (Bytes::copy_from_slice(value), content_type.map(str::to_owned));
        Value { value, content_type, revision: u64::MAX, create_revision: 1, version: 2, lease: 0 }
    }

    #[test]
    fn fields_keep_their_order_and_json_values_their_bytes() {
        let tail = r#""revision":18446744073709551615,"create_revision":1,"version":2}"#;
        for (key, value, content_type, head) in [
            (&b"a"[..], &b"{ \"b\" : 1e400 }"[..], None, r#"{"key":"a","value":{ "b" : 1e400 },"#),
            (b"a", b"null", None, r#"{"key":"a","value":null,"#),
            (b"a\n", b"\"", Some("x/y"), r#"{"key":"a\n","value":"\"","content_type":"x/y","#),
            (
                b"\xFF",
                b"\xFB\xFF\xFE",
                Some(""),
                "{\"key\":\"\u{fffd}\",\"key_base64\":\"/w==\",\"value_base64\":\"+//+\",\"content_type\":\"\",",
            ),
        ] {
            let json = serde_json::to_string(&Item::new(key, &stored(value, content_type))).unwrap();
            assert_eq!(json, format!("{head}{tail}"));
        }
    }

    proptest! {
        #[test]
        fn clients_can_parse_any_raw_value(key in any::<String>(), value in proptest::collection::vec(any::<u8>(), 0..64)) {
            let json = serde_json::to_string(&Item::new(key.as_bytes(), &stored(&value, Some("text/plain")))).unwrap();
            let item: balsa_wire::kv::Item = serde_json::from_str(&json).unwrap();
            let parsed = match &item.value_base64 {
                Some(text) => base64::decode(text).unwrap(),
                None => item.json::<String>().unwrap().into_bytes(),
            };
            prop_assert_eq!((item.key, parsed), (key, value));
            prop_assert_eq!(item.content_type.as_deref(), Some("text/plain"));
        }
    }
}
