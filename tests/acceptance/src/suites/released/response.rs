//! Compares a command's output or a response with the one recorded from a released build.
//!
//! JSON objects may gain fields. Everything else must match exactly, except where the recording contains the
//! wildcard `…`.

use balsa_harness::page;
use serde_json::Value;

/// The wildcard in recorded output. It matches any text within a line or, as a whole JSON string, any JSON
/// value.
const ANY: &str = "…";

/// Returns whether a command's output matches the output recorded from a released build.
pub(super) fn is_kept(recorded: &str, found: &str) -> bool {
    let line_is_kept = |(recorded, found): (&str, &str)| match (json(recorded), json(found)) {
        (Some(recorded), Some(found)) => difference(&recorded, &found).is_none(),
        _ => page::matches(recorded, found),
    };
    recorded.lines().count() == found.lines().count() && recorded.lines().zip(found.lines()).all(line_is_kept)
}

/// Returns the recorded lines that are missing from the output.
pub(super) fn lost_lines(recorded: &str, found: &str) -> Vec<String> {
    let is_lost = |line: &&str| !found.lines().any(|found| found == *line);
    recorded.lines().filter(is_lost).map(|line| format!("{line} is gone")).collect()
}

/// Returns the first location at which a JSON value differs from the recording, ignoring added fields.
pub(super) fn difference(recorded: &Value, found: &Value) -> Option<String> {
    let within = |at: String, inner: Option<String>| inner.map(|what| format!("{at}{what}"));
    match (recorded, found) {
        (Value::Object(recorded), Value::Object(found)) => recorded.iter().find_map(|(name, value)| {
            let inner = found.get(name).map_or(Some(" is gone".into()), |found| difference(value, found));
            within(format!(".{name}"), inner)
        }),
        (Value::Array(recorded), Value::Array(found)) if recorded.len() == found.len() => {
            let mut pairs = recorded.iter().zip(found).enumerate();
            pairs.find_map(|(at, (value, found))| within(format!("[{at}]"), difference(value, found)))
        }
        (Value::String(any), _) if any == ANY => None,
        (Value::String(recorded), Value::String(found)) if page::matches(recorded, found) => None,
        _ if recorded == found => None,
        _ => Some(format!(" was {}, and is {}", shortened(recorded), shortened(found))),
    }
}

fn shortened(value: &Value) -> String {
    value.to_string().chars().take(100).collect()
}

/// Merges two recordings of the same command, replacing the parts that differ with `…`.
pub(super) fn common(first: &str, second: &str) -> String {
    if first.lines().count() != second.lines().count() {
        return format!("{ANY}\n");
    }
    let line = |(one, other): (&str, &str)| match (json(one), json(other)) {
        _ if one == other => format!("{one}\n"),
        (Some(one), Some(other)) => format!("{}\n", common_json(one, other)),
        _ => format!("{}\n", common_words(one, other)),
    };
    first.lines().zip(second.lines()).map(line).collect()
}

fn common_json(one: Value, other: Value) -> Value {
    match (one, other) {
        (Value::Object(one), Value::Object(mut other)) if one.len() == other.len() => {
            let both = one.into_iter().map(|(name, value)| {
                let other = other.remove(&name);
                (name, other.map_or(ANY.into(), |other| common_json(value, other)))
            });
            Value::Object(both.collect())
        }
        (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
            one.into_iter().zip(other).map(|(one, other)| common_json(one, other)).collect()
        }
        (one, other) if one == other => one,
        _ => ANY.into(),
    }
}

fn common_words(one: &str, other: &str) -> String {
    if one.split(' ').count() != other.split(' ').count() {
        return ANY.into();
    }
    let both = one.split(' ').zip(other.split(' '));
    both.map(|(one, other)| if one == other { one } else { ANY }).collect::<Vec<_>>().join(" ")
}

/// Parses a line if it is a JSON object or array.
fn json(line: &str) -> Option<Value> {
    serde_json::from_str(line).ok().filter(|value: &Value| value.is_object() || value.is_array())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_may_only_gain_fields() {
        let recorded = "{\"a\":[{\"b\":1}],\"id\":\"…\"}\ntext … here\n";
        assert!(is_kept(recorded, "{\"id\":7,\"new\":0,\"a\":[{\"b\":1,\"c\":2}]}\ntext is here\n"));
        for broken in [
            "{\"a\":[{\"b\":2}],\"id\":7}\ntext is here\n",
            "{\"a\":[{\"b\":1}]}\ntext is here\n",
            "{\"a\":[{\"b\":1},{}],\"id\":7}\ntext is here\n",
            "{\"a\":[{\"b\":1}],\"id\":7}\ntext is there\n",
            "{\"a\":[{\"b\":1}],\"id\":7}\n",
        ] {
            assert!(!is_kept(recorded, broken), "{broken}");
        }
        assert_eq!(lost_lines("a\nb\n", "c\na\n"), ["b is gone"]);
    }

    #[test]
    fn a_difference_names_its_place() {
        let recorded = serde_json::json!({"a": [{"b": 1}, {"c": null}]});
        let found = |found: Value| difference(&recorded, &found).unwrap();
        assert_eq!(found(serde_json::json!({"a": [{"b": 2}, {"c": null}]})), ".a[0].b was 1, and is 2");
        assert_eq!(found(serde_json::json!({"a": [{"b": 1}, {}]})), ".a[1].c is gone");
    }

    #[test]
    fn varying_output_becomes_a_wildcard() {
        let one = "{\"id\":\"ab\",\"n\":[1,2]}\nterm  3 of x\nsame\n";
        let other = "{\"id\":\"cd\",\"n\":[1,3]}\nterm  4 of x\nsame\n";
        let both = common(one, other);
        assert_eq!(both, "{\"id\":\"…\",\"n\":[1,\"…\"]}\nterm  … of x\nsame\n");
        assert!(is_kept(&both, one) && is_kept(&both, other));
    }
}
