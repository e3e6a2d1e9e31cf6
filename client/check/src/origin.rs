//! Check for values that were read but never written. Such a read always violates linearizability, and a
//! single pass finds it, even in a history that is too hard for the replay and the search.

use crate::history::{History, Kind, Operation, Outcome, Step, Text};
use crate::verdict::Violation;
use std::collections::HashSet;

/// Finds a read of a value that was never written. Keys with appends are ignored, because their values
/// consist of several writes.
pub fn from_nowhere(history: &History) -> Option<Violation> {
    let mut written: HashSet<(&Text, &Text)> = HashSet::new();
    let mut appended: HashSet<&Text> = HashSet::new();
    for operation in history.operations.iter().filter(|operation| operation.counts()) {
        match &operation.kind {
            Kind::Put { key, value } if operation.outcome != Outcome::ConditionFailed => {
                written.insert((key, value));
            }
            Kind::Append { key, .. } => {
                appended.insert(key);
            }
            Kind::Txn(txn) => {
                written.extend(txn.steps().filter_map(|step| match step {
                    Step::Put { key, value } => Some((key, value)),
                    _ => None,
                }));
            }
            _ => {}
        }
    }

    history.operations.iter().enumerate().find_map(|(at, operation)| {
        let is_unwritten =
            |(key, value): &(&Text, &Text)| !appended.contains(key) && !written.contains(&(*key, *value));
        let (key, _) = reads(operation).into_iter().find(is_unwritten)?;
        Some(Violation {
            why: format!("`{}`, a value that no operation wrote there", operation.describe()),
            key: Some(key.clone()),
            order: Vec::new(),
            state: String::new(),
            culprit: at,
        })
    })
}

/// Returns the keys that an operation read, with their values.
fn reads(operation: &Operation) -> Vec<(&Text, &Text)> {
    match &operation.kind {
        _ if operation.outcome != Outcome::Ok => Vec::new(),
        Kind::Get { key, value: Some(value) } => vec![(key, value)],
        Kind::Txn(txn) => {
            let read = |step| match step {
                &Step::Get { ref key, value: Some(ref value) } => Some((key, value)),
                _ => None,
            };
            txn.done().iter().filter_map(read).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json_lines;

    fn why(lines: &str) -> Option<String> {
        from_nowhere(&json_lines::read(lines).unwrap()).map(|violation| violation.why)
    }

    #[test]
    fn a_value_has_a_write() {
        let put =
            r#"{"client":1,"op":"put","key":"k","value":"1","call_ns":10,"return_ns":20,"outcome":"ok"}"#;
        let get = |value: &str, call: u64| {
            format!(
                r#"{{"client":2,"op":"get","key":"k","value":"{value}","call_ns":{call},"return_ns":{},"outcome":"ok"}}"#,
                call + 5
            )
        };
        let with = |get: String| why(&format!("{put}\n{get}\n"));
        assert_eq!(with(get("1", 30)), None);
        assert_eq!(with(get("1", 1)), None); // a read before its write is accepted: this check ignores timing
        assert!(with(get("2", 30)).unwrap().contains("no operation"));
    }
}
