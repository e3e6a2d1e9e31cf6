//! The `toml` file format. Dates and times become strings.

use super::document::Document;
use super::{DEPTH_MAX, Warnings};
use crate::cli::value::json_item;
use anyhow::{Context as _, anyhow, ensure};
use balsa_wire::kv::Item;
use serde_json::value::to_raw_value;
use serde_json::{Number, Value as Json};
use toml::{Table, Value};

pub(super) fn write(items: &[Item]) -> anyhow::Result<String> {
    let fields = items.iter().map(|item| Ok((item.key.clone(), value_of(item)?)));
    Ok(toml::to_string(&fields.collect::<anyhow::Result<Table>>()?)?)
}

pub(super) fn value_of(item: &Item) -> anyhow::Result<Value> {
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

pub(super) fn read(text: &str, warnings: &mut Warnings) -> anyhow::Result<Vec<Item>> {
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
        warn_about_times(&key, &value, warnings);
        let value = to_json(value, 1).with_context(|| format!("`{key}`"))?;
        Ok(json_item(key, to_raw_value(&value)?))
    };
    table.into_iter().map(item).collect()
}

fn warn_about_times(path: &str, value: &Value, warnings: &mut Warnings) {
    match value {
        Value::Datetime(_) => {
            warnings.entry("a date or time becomes a string").or_default().push(path.to_owned())
        }
        Value::Array(list) => list.iter().for_each(|value| warn_about_times(path, value, warnings)),
        Value::Table(table) => {
            table
                .iter()
                .for_each(|(name, value)| warn_about_times(&format!("{path}/{name}"), value, warnings));
        }
        _ => {}
    }
}

fn to_json(value: Value, depth: usize) -> anyhow::Result<Json> {
    ensure!(depth <= DEPTH_MAX, "the depth is limited to {DEPTH_MAX} levels");
    match value {
        Value::String(text) => Ok(text.into()),
        Value::Integer(number) => Ok(number.into()),
        Value::Float(number) => Number::from_f64(number)
            .map(Json::Number)
            .context("JSON cannot hold inf or nan; put it in quotes"),
        Value::Boolean(flag) => Ok(flag.into()),
        Value::Datetime(time) => Ok(time.to_string().into()),
        Value::Array(list) => list.into_iter().map(|value| to_json(value, depth + 1)).collect(),
        Value::Table(table) => {
            table.into_iter().map(|(key, value)| Ok((key, to_json(value, depth + 1)?))).collect()
        }
    }
}
