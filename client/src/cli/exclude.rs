//! The keys below a prefix that others own, which `--exclude` names.

use super::error::CliError;
use super::output::Output;
use glob::Pattern;
use std::cell::Cell;

/// Patterns for keys. Wherever a pattern is ambiguous, it matches, because a miss would delete a key.
pub(super) struct Exclusions {
    prefix: String,
    patterns: Vec<Exclusion>,
}

struct Exclusion {
    text: String,
    globs: Vec<Pattern>,
    has_matched: Cell<bool>,
}

impl Exclusions {
    pub(super) fn new(prefix: &str, patterns: &[String]) -> Result<Exclusions, CliError> {
        let parse = |typed: &String| match typed.trim_start_matches("./").trim_matches('/') {
            "" => Err(CliError::Usage("--exclude is empty; is a variable unset?".to_owned())),
            text => {
                Ok(Exclusion { text: text.to_owned(), globs: globs(text), has_matched: Cell::new(false) })
            }
        };
        Ok(Exclusions {
            prefix: prefix.to_owned(),
            patterns: patterns.iter().map(parse).collect::<Result<_, _>>()?,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Returns whether a pattern matches a name below the prefix or one of its folders. A pattern may repeat the prefix.
    pub(super) fn covers_name(&self, name: &str) -> bool {
        let (prefix, mut is_covered) = (self.prefix.trim_start_matches('/'), false);
        for Exclusion { text, globs, has_matched } in &self.patterns {
            let matches = |path: &str| globs.iter().any(|glob| glob.matches(path));
            let mut paths = name.match_indices('/').map(|(end, _)| &name[..end]).chain([name]);
            if paths.any(|path| {
                matches(path.trim_start_matches('/'))
                    || text.starts_with(prefix) && matches(&format!("{prefix}{path}"))
            }) {
                has_matched.set(true);
                is_covered = true;
            }
        }
        is_covered
    }

    pub(super) fn covers_key(&self, key: &str) -> bool {
        key.strip_prefix(&self.prefix).is_some_and(|name| self.covers_name(name))
    }

    pub(super) fn warn_about_unused(&self, output: &Output) {
        let unused = self.patterns.iter().filter(|pattern| !pattern.has_matched.get());
        output.warn_about(unused.map(|pattern| &pattern.text), "this --exclude matches no key");
    }
}

/// Returns both meanings of a pattern: that of a shell, and that in which only `*` is special.
fn globs(text: &str) -> Vec<Pattern> {
    let mut characters = Vec::from_iter(text.chars());
    characters.dedup_by(|one, other| (*one, *other) == ('*', '*'));
    let literal = Vec::from_iter(String::from_iter(characters).split('*').map(Pattern::escape)).join("*");
    [text, &literal].into_iter().flat_map(Pattern::new).collect()
}
