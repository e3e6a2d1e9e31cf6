//! The check for a prefix that probably covers other keys than its author means.

/// A likely mistake in a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PrefixMistake {
    /// The prefix is empty.
    Empty,
    /// The prefix is only a slash, or has two in a row.
    EmptyPart,
    /// The prefix has a `*`.
    Asterisk,
    /// The prefix lacks its final slash.
    Open,
}

impl PrefixMistake {
    /// Returns the mistakes in a prefix.
    pub fn all_in(prefix: &str) -> Vec<PrefixMistake> {
        if prefix.trim().is_empty() {
            return vec![PrefixMistake::Empty];
        }

        let checks = [
            (prefix == "/" || prefix.contains("//"), PrefixMistake::EmptyPart),
            (prefix.contains('*'), PrefixMistake::Asterisk),
            (!prefix.ends_with(['/', '*']), PrefixMistake::Open),
        ];
        checks.into_iter().filter_map(|(is_found, mistake)| is_found.then_some(mistake)).collect()
    }

    /// Explains this mistake in `prefix`.
    pub fn describe(self, prefix: &str) -> String {
        match self {
            PrefixMistake::Empty => "the prefix is empty, so it covers every key".to_owned(),
            PrefixMistake::EmptyPart => {
                format!("the prefix `{prefix}` has an empty part, as if a variable were unset")
            }
            PrefixMistake::Asterisk => {
                format!(
                    "the `*` in the prefix `{prefix}` is no wildcard, but part of the name; a prefix needs no `*`"
                )
            }
            PrefixMistake::Open if !prefix.ends_with(char::is_alphanumeric) => {
                format!("the prefix `{prefix}` does not end with a slash, as if a variable were unset")
            }
            PrefixMistake::Open => format!(
                "the prefix `{prefix}` does not end with a slash, so it also covers neighbours such as `{prefix}2/`; write \
                 `{prefix}/` for the folder"
            ),
        }
    }
}
