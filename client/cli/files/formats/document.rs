//! A parsed JSON value that keeps the order of its fields and the digits of its numbers, unlike
//! `serde_json::Value`.

use super::object::Fields;
use super::{DEPTH_MAX, value_json};
use anyhow::{Context as _, ensure};
use balsa_wire::kv::Item;
use serde_json::value::RawValue;

pub(super) enum Document {
    Object(Vec<(String, Document)>),
    List(Vec<Document>),
    Text(String),
    /// A number, `true`, `false` or `null`, as it was written.
    Literal(String),
}

impl Document {
    pub(super) fn of(item: &Item) -> anyhow::Result<Document> {
        Document::parse(value_json(item).trim(), 1).with_context(|| format!("`{}`", item.key))
    }

    fn parse(json: &str, depth: usize) -> anyhow::Result<Document> {
        ensure!(depth <= DEPTH_MAX, "the depth is limited to {DEPTH_MAX} levels");
        let inner = |value: &RawValue| Document::parse(value.get(), depth + 1);
        Ok(match json.bytes().next() {
            Some(b'{') => {
                let fields = Fields::parse(json)?.values.into_iter();
                Document::Object(
                    fields.map(|(name, value)| Ok((name, inner(value)?))).collect::<anyhow::Result<_>>()?,
                )
            }
            Some(b'[') => {
                let elements: Vec<&RawValue> = serde_json::from_str(json)?;
                Document::List(elements.into_iter().map(inner).collect::<Result<_, _>>()?)
            }
            Some(b'"') => Document::Text(serde_json::from_str(json)?),
            _ => Document::Literal(json.to_owned()),
        })
    }
}
