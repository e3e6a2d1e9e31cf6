//! The JSON mapping of Protocol Buffers: 64-bit numbers are strings, bytes are base64, enums are names, and
//! fields with their default value are omitted. Input may use camel case, and unknown fields are ignored.

use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::fmt::Display;
use std::str::FromStr;

/// The fields whose names contain capital letters in etcd's protocol.
const CAPITALISED: [&str; 9] = [
    "ID",
    "TTL",
    "memberID",
    "targetID",
    "peerURLs",
    "clientURLs",
    "isLearner",
    "permType",
    "hashedPassword",
];

/// The exclusive limit on an integer that is written with a fraction or an exponent. Such a number is parsed
/// as a float, which could round a larger one to a different integer.
const FLOAT_MAX: f64 = 1e15;

/// Returns whether a field has its default value, and is therefore omitted from the JSON.
pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Parses a message from JSON. Empty input gives an empty message.
pub(crate) fn read<T: DeserializeOwned + Default>(text: &[u8]) -> Result<T, serde_json::Error> {
    if text.trim_ascii().is_empty() {
        return Ok(T::default());
    }
    serde_json::from_value(in_snake_case(serde_json::from_slice(text)?))
}

/// Parses any number of concatenated JSON messages.
pub(crate) fn read_many<T: DeserializeOwned>(text: &[u8]) -> Result<Vec<T>, serde_json::Error> {
    let values = serde_json::Deserializer::from_slice(text).into_iter();
    values.map(|value| serde_json::from_value(in_snake_case(value?))).collect()
}

/// Normalizes a message for serde: field names become snake case, and fields that are `null` are omitted.
fn in_snake_case(value: Value) -> Value {
    match value {
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, value)| !value.is_null());
            Value::Object(present.map(|(name, value)| (snake_case(&name), in_snake_case(value))).collect())
        }
        Value::Array(items) => Value::Array(items.into_iter().map(in_snake_case).collect()),
        // All numbers in etcd's messages are integers, which may be written as `30.0` or `3e1`.
        Value::Number(number) => number.as_f64().and_then(integer).map_or(Value::Number(number), Value::from),
        value => value,
    }
}

/// Converts a float to an integer, if that is exact.
fn integer(float: f64) -> Option<i64> {
    (float.fract() == 0.0 && float.abs() < FLOAT_MAX).then_some(float as i64)
}

fn snake_case(name: &str) -> String {
    if CAPITALISED.contains(&name) {
        return name.to_owned();
    }

    let mut snake = String::with_capacity(name.len() + 4);
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            snake.push('_');
        }
        snake.push(letter.to_ascii_lowercase());
    }
    snake
}

/// A number in JSON, written either as a number or as a string of digits.
#[derive(Deserialize)]
#[serde(untagged)]
enum Digits<T> {
    Number(T),
    Text(String),
    /// A number with a fraction, or one that is out of range.
    Invalid(serde_json::Number),
}

impl<T: FromStr> Digits<T> {
    fn number<E: serde::de::Error>(self) -> Result<T, E> {
        match self {
            Digits::Number(number) => Ok(number),
            Digits::Text(text) => {
                let from_float = || integer(text.parse().ok()?)?.to_string().parse().ok();
                let number = text.parse().ok().or_else(from_float);
                number.ok_or_else(|| E::custom(format!("{text:?} is not a 64-bit integer")))
            }
            Digits::Invalid(number) => Err(E::custom(format!(
                "{number} is not a valid integer for this field; write large integers without a fraction or exponent"
            ))),
        }
    }
}

/// Serde adapter for 64-bit numbers, which are written as JSON strings.
pub(crate) mod number {
    use super::*;

    pub(in super::super) fn serialize<S: Serializer>(
        number: &impl Display,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_str(number)
    }

    pub(in super::super) fn deserialize<'de, D, T>(from: D) -> Result<T, D::Error>
    where
        D: Deserializer<'de>,
        T: Deserialize<'de> + FromStr,
    {
        Digits::deserialize(from)?.number()
    }
}

/// Serde adapter for optional 64-bit numbers.
pub(crate) mod maybe_number {
    use super::*;

    pub(in super::super) fn serialize<S: Serializer>(number: &Option<i64>, to: S) -> Result<S::Ok, S::Error> {
        number.map(|number| number.to_string()).serialize(to)
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Option<i64>, D::Error> {
        Digits::deserialize(from)?.number().map(Some)
    }
}

fn encode_base64(bytes: &::bytes::Bytes) -> String {
    balsa_wire::base64::encode(bytes)
}

/// Decodes standard or URL-safe base64, with or without padding.
fn decode_base64<E: serde::de::Error>(text: &str) -> Result<::bytes::Bytes, E> {
    let plain = text.trim_end_matches('=').replace('-', "+").replace('_', "/");
    let padded = format!("{plain}{}", "=".repeat((4 - plain.len() % 4) % 4));
    balsa_wire::base64::decode(&padded)
        .map(Into::into)
        .ok_or_else(|| E::custom("keys and values must be base64"))
}

/// Serde adapter for byte strings, which are written as base64.
pub(crate) mod bytes {
    use super::*;

    pub(in super::super) fn serialize<S: Serializer>(
        bytes: &::bytes::Bytes,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.serialize_str(&encode_base64(bytes))
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<::bytes::Bytes, D::Error> {
        decode_base64(&String::deserialize(from)?)
    }
}

/// Serde adapter for optional byte strings.
pub(crate) mod maybe_bytes {
    use super::*;

    pub(in super::super) fn serialize<S: Serializer>(
        bytes: &Option<::bytes::Bytes>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        bytes.as_ref().map(encode_base64).serialize(to)
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<::bytes::Bytes>, D::Error> {
        decode_base64(&String::deserialize(from)?).map(Some)
    }
}

/// Serde adapter for lists of byte strings.
pub(crate) mod many_bytes {
    use super::*;

    pub(in super::super) fn serialize<S: Serializer>(
        all: &[::bytes::Bytes],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        to.collect_seq(all.iter().map(encode_base64))
    }

    pub(in super::super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Vec<::bytes::Bytes>, D::Error> {
        Vec::<String>::deserialize(from)?.iter().map(|text| decode_base64(text)).collect()
    }
}

/// An enum value, given by number or by name.
#[derive(Deserialize)]
#[serde(untagged)]
enum EnumValue {
    Number(i32),
    Name(String),
}

/// Returns the number of an enum value that is given by number or by name.
fn number_of<E: serde::de::Error>(value: EnumValue, names: &[&str]) -> Result<i32, E> {
    match value {
        EnumValue::Number(number) => Ok(number),
        EnumValue::Name(name) => match names.iter().position(|known| *known == name) {
            Some(at) => Ok(at as i32),
            None => Err(E::custom(format!("{name} is not one of {}", names.join(", ")))),
        },
    }
}

/// Deserializes an enum value from its number or its name.
pub(crate) fn read_name<'de, D: Deserializer<'de>>(from: D, names: &[&str]) -> Result<i32, D::Error> {
    number_of(EnumValue::deserialize(from)?, names)
}

/// Deserializes a list of enum values from their numbers or names.
pub(crate) fn read_names<'de, D: Deserializer<'de>>(from: D, names: &[&str]) -> Result<Vec<i32>, D::Error> {
    Vec::<EnumValue>::deserialize(from)?.into_iter().map(|value| number_of(value, names)).collect()
}

/// Returns the name of an enum value, or its number as text if the value has no name.
pub(crate) fn name_of(number: i32, names: &[&str]) -> String {
    let name = usize::try_from(number).ok().and_then(|at| names.get(at));
    name.map_or_else(|| number.to_string(), |name| (*name).to_owned())
}

/// Declares the names of an enum's values, starting at 0, as a module for serde.
macro_rules! names {
    ($(#[$doc:meta])* $module:ident: $($name:literal),*) => {
        $(#[$doc])*
        #[allow(dead_code, reason = "most are only read or only written")]
        mod $module {
            use crate::json;

            const NAMES: &[&str] = &[$($name),*];

            pub(crate) fn serialize<S: serde::Serializer>(number: &i32, to: S) -> Result<S::Ok, S::Error> {
                to.serialize_str(&json::name_of(*number, NAMES))
            }

            pub(crate) fn deserialize<'de, D: serde::Deserializer<'de>>(from: D) -> Result<i32, D::Error> {
                json::read_name(from, NAMES)
            }

            /// Serde adapter for lists of this enum's values.
            pub(crate) mod many {
                use super::{NAMES, json};

                pub(in super::super) fn serialize<S: serde::Serializer>(
                    numbers: &[i32],
                    to: S,
                ) -> Result<S::Ok, S::Error> {
                    to.collect_seq(numbers.iter().map(|number| json::name_of(*number, NAMES)))
                }

                pub(in super::super) fn deserialize<'de, D: serde::Deserializer<'de>>(
                    from: D,
                ) -> Result<Vec<i32>, D::Error> {
                    json::read_names(from, NAMES)
                }
            }
        }
    };
}
pub(crate) use names;
