//! Finding the values that YAML 1.1 reads in another way than YAML 1.2. Helm, Spring, Ansible and PyYAML use
//! 1.1.

use super::{PATH_BYTES_MAX, child_path, yaml};
use crate::files::mistakes::Mistakes;
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};

const BOOLEAN: &str =
    "a string in YAML 1.2, but a boolean in YAML 1.1 (Helm, Spring); write true or false, or use quotes";
const NUMBER: &str =
    "YAML parsers read this as different numbers, or as a string; write it in decimal, or use quotes";

/// An open mapping or list.
enum Level {
    /// A mapping, with the name whose value comes next.
    Mapping(Option<String>),
    /// A list, with the index of its next element.
    List(usize),
}

/// Adds each unquoted value of a valid document that is a string only in YAML 1.2. Names, such as `on`, are
/// always meant as strings.
pub(super) fn find_ambiguous_scalars(text: &str, mistakes: &mut Mistakes) {
    let mut open: Vec<Level> = Vec::new();
    for (event, _) in Parser::new_from_str(text).map_while(Result::ok) {
        match event {
            Event::MappingStart { .. } => open.push(Level::Mapping(None)),
            Event::SequenceStart { .. } => open.push(Level::List(0)),
            Event::MappingEnd { .. } | Event::SequenceEnd { .. } => {
                open.pop();
                advance(&mut open, "");
            }
            Event::Alias { .. } => advance(&mut open, ""),
            Event::Scalar { value: scalar, style, tag, .. } => {
                let is_name = matches!(open.last(), Some(Level::Mapping(None)));
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && tag.is_none();
                if is_plain
                    && !is_name
                    && let Some(problem) = problem(&scalar)
                {
                    mistakes.add(problem, path(&open));
                }
                advance(&mut open, &scalar);
            }
            _ => {}
        }
    }
}

/// Moves past a complete node. `text` is its name if it is the key of a mapping.
fn advance(open: &mut [Level], text: &str) {
    match open.last_mut() {
        Some(Level::Mapping(name @ None)) => *name = Some(text.to_owned()),
        Some(Level::Mapping(name)) => *name = None,
        Some(Level::List(index)) => *index += 1,
        None => {}
    }
}

fn path(open: &[Level]) -> String {
    open.iter().fold(String::new(), |path, level| match level {
        _ if path.len() > PATH_BYTES_MAX => path,
        Level::Mapping(name) => child_path(&path, name.as_deref().unwrap_or_default()),
        Level::List(index) => format!("{path}[{index}]"),
    })
}

/// Returns the problem of a plain scalar that is a string in YAML 1.2, but not in YAML 1.1.
fn problem(scalar: &str) -> Option<&'static str> {
    let problem = if ["y", "n", "yes", "no", "on", "off"].iter().any(|word| word.eq_ignore_ascii_case(scalar))
    {
        BOOLEAN
    } else if is_number(scalar) {
        NUMBER
    } else {
        return None;
    };

    let is_plain_number = scalar.strip_prefix('+').unwrap_or(scalar).parse::<serde_json::Number>().is_ok();
    // The conversion fails for an integer beyond 64 bits, which is kept as a string too.
    let is_string = || {
        serde_saphyr::from_str_with_options::<Value>(scalar, yaml::options())
            .ok()
            .is_none_or(|value| value.is_string())
    };
    (!is_plain_number && is_string()).then_some(problem)
}

/// Returns whether a parser of YAML 1.1 reads a number such as `0440` or `1_000`. Go's also accepts upper-case
/// prefixes. Nobody means base 60 by `22:22`.
fn is_number(scalar: &str) -> bool {
    let unsigned = scalar.strip_prefix(['-', '+']).unwrap_or(scalar);
    let plain = unsigned.replace('_', "").to_ascii_lowercase();
    let has_radix = |(prefix, radix): (&str, u32)| {
        plain.strip_prefix(prefix).is_some_and(|digits| u64::from_str_radix(digits, radix).is_ok())
    };
    unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && ([".inf", ".nan"].contains(&plain.as_str())
            || plain.parse::<f64>().is_ok()
            || [("0x", 16), ("0o", 8), ("0b", 2)].into_iter().any(has_radix))
}
