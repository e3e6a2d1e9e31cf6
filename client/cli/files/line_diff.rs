//! Line-by-line diffs of values, for `apply`, `diff` and `history`.

use super::exclude::Exclusions;
use crate::output::Output;
use crate::requests::batch::Change;
use crate::terminal::{JsonStyle, pretty};
use balsa_wire::kv::Item;
use serde::Serialize;
use similar::{ChangeTag, TextDiff};
use std::fmt::Write;
use std::time::Duration;

/// The number of unchanged lines shown around each change in a diff.
const CONTEXT: usize = 3;
/// The time limit for computing a minimal diff, which takes quadratic time. After it, the rest of the diff is
/// approximate.
const DIFF_TIMEOUT: Duration = Duration::from_secs(2);

/// A change, for JSON output.
#[derive(Serialize)]
struct Listed<'a> {
    action: &'a str,
    key: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<&'a Item>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<&'a Item>,
}

/// Returns whether differences are shown without their values, given the option `--hide-values`.
pub(crate) fn hides_values(output: &Output, option: Option<bool>) -> bool {
    option.unwrap_or_else(|| output.may_be_logged())
}

/// Says how to see the values of differences, if only the default has hidden them.
pub(crate) fn explain_hidden_values(output: &Output, option: Option<bool>) {
    if option.is_none() && output.may_be_logged() {
        output.note("to see the values too, add --hide-values=false");
    }
}

/// Prints the action and key of each change, followed by the lines that differ. Returns `false` if the output
/// is closed.
pub(crate) fn print_changes(
    output: &Output,
    changes: &[Change],
    excluded: &Exclusions,
    hide_values: bool,
) -> bool {
    changes.iter().all(|Change { key, old, new }| {
        let action = match (old, new) {
            (None, _) => "create",
            (_, None) => "delete",
            _ => "update",
        };
        let sides = [old.as_ref(), new.as_ref()];
        let hide_values = hide_values || excluded.hides(key, sides);
        let [old, new] = sides.map(|side| side.filter(|_| !hide_values));

        let text = || format!("{action} {}", describe(output, &output.escaped(key), sides, hide_values));
        output.line(&output.render(&Listed { action, key, old, new }, text))
    })
}

/// Returns a key with any change of its content type, followed by the lines that differ.
pub(crate) fn describe(output: &Output, key: &str, sides: [Option<&Item>; 2], hide_values: bool) -> String {
    let mut text = output.text(key).into_owned();
    if let [Some(Item { content_type: one, .. }), Some(Item { content_type: two, .. })] = sides
        && one != two
    {
        let kind = |kind: &Option<String>| match kind.as_deref() {
            None => "JSON".to_owned(),
            Some("") => "untyped".to_owned(),
            Some(kind) => kind.to_owned(),
        };
        text += &format!(" ({} before, {} now)", kind(one), kind(two));
    }
    if hide_values { text } else { text + &differing_lines(output, sides) }
}

/// Converts an old and a new value to the two texts that a diff compares. JSON strings are compared without
/// their quotes, unless that would hide the difference. In a pipe, one-line strings keep their quotes,
/// so that a script can tell them from other JSON values.
fn comparable(output: &Output, sides: [Option<&Item>; 2]) -> [String; 2] {
    let strings = sides.map(|side| side.map_or_else(|| Ok(String::new()), Item::json::<String>));
    match strings {
        [Ok(old), Ok(new)]
            if old != new && (output.is_terminal() || old.contains('\n') || new.contains('\n')) =>
        {
            [old, new]
        }
        _ => sides.map(|side| side.map(lines).unwrap_or_default()),
    }
}

/// Formats a value for a line-by-line diff: JSON is pretty-printed, and binary data is base64.
fn lines(item: &Item) -> String {
    match (&item.value, &item.content_type) {
        (Some(value), None) => pretty(value.get(), JsonStyle::File),
        (Some(_), Some(_)) => item.json::<String>().unwrap_or_default(),
        (None, _) => item.value_base64.clone().unwrap_or_default(),
    }
}

/// Returns the lines that differ between an old and a new value, each after a line break.
pub(crate) fn differing_lines(output: &Output, sides: [Option<&Item>; 2]) -> String {
    let [old, new] = comparable(output, sides);
    let all = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_lines(old.as_str(), new.as_str());

    let mut text = String::new();
    for op in all.grouped_ops(CONTEXT).iter().flatten() {
        for change in all.iter_changes(op) {
            let (sign, paint) = match change.tag() {
                ChangeTag::Insert => ('+', "\x1b[32m"),
                ChangeTag::Delete => ('-', "\x1b[31m"),
                ChangeTag::Equal => (' ', ""),
            };
            let value = output.multiline(change.value().trim_end_matches('\n'));
            let _ = if output.has_colours() && !paint.is_empty() {
                write!(text, "\n{paint}{sign} {value}\x1b[0m")
            } else {
                write!(text, "\n{sign} {value}")
            };
        }
    }
    text
}
