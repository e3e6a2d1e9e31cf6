//! The `toml` file format. Dates and times become strings.

use super::DEPTH_MAX;
use super::document::Document;
use crate::files::value::json_item;
use crate::output::json;
use anyhow::{Context as _, anyhow, ensure};
use balsa_wire::kv::Item;
use serde_json::Number;
use serde_json::value::RawValue;
use toml::{Table, Value};

pub(super) fn write(items: &[Item]) -> anyhow::Result<String> {
    let fields = items.iter().map(|item| Ok((item.key.clone(), value_of(item)?)));
    Ok(toml::to_string(&fields.collect::<anyhow::Result<Table>>()?)?)
}

fn value_of(item: &Item) -> anyhow::Result<Value> {
    to_toml(Document::of(item)?).with_context(|| {
        format!("`{}` contains null or a number that TOML cannot hold; use another format", item.key)
    })
}

fn to_toml(value: Document) -> Option<Value> {
    match value {
        Document::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| Some((name, to_toml(value)?)))
            .collect::<Option<_>>()
            .map(Value::Table),
        Document::List(list) => list.into_iter().map(to_toml).collect::<Option<_>>().map(Value::Array),
        Document::Text(text) => Some(text.into()),
        Document::Literal(literal) => literal.parse().ok(),
    }
}

pub(super) fn read(text: &str) -> anyhow::Result<Vec<Item>> {
    // The parser's own message quotes the line, which may hold a secret.
    let table: Table = toml::from_str(text).map_err(|error: toml::de::Error| {
        let before = text.bytes().take(error.span().map_or(0, |span| span.start));
        anyhow!(
            "line {} is not valid TOML: {}",
            1 + before.filter(|byte| *byte == b'\n').count(),
            error.message()
        )
    })?;

    let item = |(key, value): (String, Value)| {
        let value = to_json(value, 1).with_context(|| format!("`{key}`"))?;
        Ok(json_item(key, RawValue::from_string(value)?))
    };
    table.into_iter().map(item).collect()
}

fn to_json(value: Value, depth: usize) -> anyhow::Result<String> {
    ensure!(depth <= DEPTH_MAX, "the depth is limited to {DEPTH_MAX} levels");
    Ok(match value {
        Value::String(text) => json(&text),
        Value::Integer(number) => json(&number),
        Value::Float(number) => {
            json(&Number::from_f64(number).context("JSON cannot hold inf or nan; put it in quotes")?)
        }
        Value::Boolean(flag) => json(&flag),
        Value::Datetime(time) => json(&time.to_string()),
        Value::Array(list) => {
            let parts = list.into_iter().map(|value| to_json(value, depth + 1));
            format!("[{}]", parts.collect::<anyhow::Result<Vec<_>>>()?.join(","))
        }
        Value::Table(table) => {
            let parts =
                table.into_iter().map(|(key, value)| Ok(json(&key) + ":" + &to_json(value, depth + 1)?));
            format!("{{{}}}", parts.collect::<anyhow::Result<Vec<_>>>()?.join(","))
        }
    })
}
