//! Prefix rules, which give a prefix a quota or keep its history. The node and the Kubernetes tooling share
//! their validation.

use crate::size;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// The name of the rule whose quota applies to each top-level folder that has none of its own.
pub const EACH_FOLDER: &str = "*/";
/// The maximum length of a rule's prefix, in bytes.
const PREFIX_BYTES_MAX: usize = 512;
const KEPT_BYTES_MIN: u64 = 1024;

/// The settings of a prefix, and the body of `PUT /v1/prefixes`. A size may be written with a unit, as in `"10MiB"`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct PrefixRule {
    /// The limit on the total length of the existing keys and their values.
    #[serde(default, deserialize_with = "size", skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// The limit on the number of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_keys: Option<u64>,
    /// How many bytes of the prefix's history outlive compaction.
    #[serde(default, deserialize_with = "size", skip_serializing_if = "Option::is_none")]
    pub keep_history: Option<u64>,
}

impl PrefixRule {
    /// Returns whether this rule asks to keep any history.
    pub fn keeps_history(&self) -> bool {
        self.keep_history.is_some_and(|bytes| bytes > 0)
    }

    /// Validates this rule for a prefix. The error describes what is allowed.
    pub fn check(&self, prefix: &str) -> Result<(), String> {
        if !prefix.ends_with('/') || prefix.len() > PREFIX_BYTES_MAX {
            return Err(format!(
                "the prefix must end with a slash, as in `shop/`, and have at most {PREFIX_BYTES_MAX} bytes"
            ));
        }
        let is_other_pattern =
            (prefix.contains('*') && prefix != EACH_FOLDER) || prefix.contains("{namespace}");
        if is_other_pattern {
            return Err(format!(
                "the only pattern is `{EACH_FOLDER}`, which stands for each top-level folder"
            ));
        }

        if *self == PrefixRule::default() {
            return Err(
                "a rule needs `max_bytes`, `max_keys` or `keep_history`; to remove a rule, delete it"
                    .to_owned(),
            );
        }
        if prefix == EACH_FOLDER && self.keep_history.is_some() {
            return Err(format!(
                "`{EACH_FOLDER}` takes only quotas; name each prefix whose history is to be kept"
            ));
        }
        if self.keep_history.is_some_and(|bytes| (1..KEPT_BYTES_MIN).contains(&bytes)) {
            return Err("the kept history is a size of at least 1KiB, such as 10MiB, and not a number of changes or days".to_owned());
        }
        Ok(())
    }
}

fn size<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u64>, D::Error> {
    let text = match Value::deserialize(deserializer)? {
        Value::Null => return Ok(None),
        Value::String(text) => text,
        other => other.to_string(),
    };
    size::parse(&text).map(Some).map_err(|why| D::Error::custom(format!("invalid size: {why}")))
}

/// Parses a JSON object that maps prefixes to their rules, and validates each rule on its own.
pub fn parse_each(text: &str) -> Result<BTreeMap<String, Result<PrefixRule, String>>, String> {
    let entries: BTreeMap<String, Value> = serde_json::from_str(text).map_err(|error| error.to_string())?;
    let rules = entries.into_iter().map(|(prefix, entry)| {
        let parsed = PrefixRule::deserialize(entry).map_err(|error| error.to_string());
        let checked = parsed.and_then(|rule| rule.check(&prefix).map(|()| rule));
        (prefix, checked)
    });
    Ok(rules.collect())
}

/// Parses a JSON object that maps prefixes to their rules. Fails unless all rules are valid together.
pub fn parse(text: &str) -> Result<BTreeMap<String, PrefixRule>, String> {
    let mut rules = BTreeMap::new();
    let mut last_kept: Option<String> = None;
    for (prefix, rule) in parse_each(text)? {
        let rule = rule.map_err(|why| format!("for `{prefix}`, {why}"))?;

        // The prefixes are sorted, so comparing with the previous kept one finds any nesting.
        if rule.keeps_history()
            && let Some(outer) = last_kept.replace(prefix.clone()).filter(|outer| prefix.starts_with(outer))
        {
            return Err(format!("the history of `{prefix}` is already kept by `{outer}`"));
        }
        rules.insert(prefix, rule);
    }
    Ok(rules)
}

/// The response to `GET /v1/prefixes`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Prefixes {
    /// The rules, and the folders under the rule `*/`, whose keys the caller may read.
    pub prefixes: Vec<PrefixStatus>,
}

/// The limits of a prefix, and their use.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PrefixStatus {
    /// The prefix, or `*/`.
    pub prefix: String,
    /// The limit on `bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_bytes: Option<u64>,
    /// The limit on `keys`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_keys: Option<u64>,
    /// The limit on `kept_bytes`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_history: Option<u64>,
    /// Whether the quota is that of the rule `*/`.
    pub inherited: bool,
    /// Whether the existing keys are still being counted, so that `bytes` and `keys` are too low.
    pub counting: bool,
    /// With a quota, the total length of the keys and their values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// With a quota, the number of keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The size of the history that has outlived compaction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_bytes: Option<u64>,
    /// With kept history, the oldest revision at which the prefix can be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_revision: Option<u64>,
    /// With kept history, the earliest time at which the prefix can be read, as Unix time in milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_time_ms: Option<u64>,
}

/// The response to `PUT` and `DELETE /v1/prefixes`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct PrefixChanged {
    /// The prefix.
    pub prefix: String,
    /// Whether the prefix had a rule before.
    pub existed: bool,
    /// A description of the kept history that the change discards, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The effect that the write of a dry run would have on one limit. It fails if `added` is positive and takes `used` beyond `limit`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct QuotaEffect {
    /// The prefix that has the limit.
    pub prefix: String,
    /// `bytes` or `keys`.
    pub unit: String,
    /// The limit.
    pub limit: u64,
    /// The current use.
    pub used: u64,
    /// The change in use, which may be negative.
    pub added: i64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_declaration_is_read_or_its_mistake_is_named() {
        let rules =
            parse(r#"{"*/": {"max_bytes": "1.5MiB", "max_keys": 7}, "a/": {"keep_history": 9000}}"#).unwrap();
        assert_eq!(
            rules["*/"],
            PrefixRule { max_bytes: Some(3 << 19), max_keys: Some(7), keep_history: None }
        );
        assert_eq!(rules["a/"].keep_history, Some(9000));
        assert!(parse(r#"{"a/": {"keep_history": 1024}, "a/b/": {"keep_history": 0}}"#).is_ok());
        for (text, cause) in [
            (r#"{"a": {"max_keys": 1}}"#, "end with a slash"),
            (r#"{"a/*/": {"max_keys": 1}}"#, "the only pattern"),
            (r#"{"a/": {}}"#, "needs `max_bytes`"),
            (r#"{"a/": {"maxKeys": 1}}"#, "unknown field"),
            (r#"{"a/": {"max_bytes": "10MB"}}"#, "or 10MiB"),
            (r#"{"*/": {"keep_history": 1024}}"#, "only quotas"),
            (r#"{"a/": {"keep_history": 30}}"#, "at least 1KiB"),
            (
                r#"{"a/": {"keep_history": 1024}, "a/a/": {"max_keys": 1}, "a/b/": {"keep_history": 1024}}"#,
                "kept by `a/`",
            ),
        ] {
            assert!(parse(text).unwrap_err().contains(cause), "{text}");
        }
    }
}
