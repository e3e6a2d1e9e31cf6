//! The keys below a prefix that others own, which `--exclude` names.
//!
//! Only whole keys can be left alone. A pattern may also *refer to* data that it does not cover: a field
//! inside a key, or a key that has slashes where the pattern has dots. Such data is never lost or shown.

use super::fields;
use super::mistakes::listed;
use crate::args::Hazard;
use crate::error::CliError;
use crate::output::hints::quoted;
use crate::requests::batch::Change;
use balsa_wire::kv::Item;
use glob::Pattern;
use std::cell::Cell;

/// Patterns for keys. Wherever a pattern is ambiguous, it matches, because a miss would delete a key.
pub(crate) struct Exclusions {
    prefix: String,
    patterns: Vec<Exclusion>,
}

struct Exclusion {
    text: String,
    globs: Vec<Pattern>,
    /// The globs of the text read as a dotted path, such as `db.*` or jq's `.db.password`.
    slashed_globs: Vec<Pattern>,
    /// Whether the pattern has covered any key or file so far.
    has_matched: Cell<bool>,
}

impl Exclusions {
    pub(crate) fn new(prefix: &str, patterns: &[String]) -> Result<Exclusions, CliError> {
        let parse = |typed: &String| match typed.trim_start_matches("./").trim_matches('/') {
            "" => Err(CliError::Usage("--exclude is empty; is a variable unset?".to_owned())),
            text => Ok(Exclusion::new(text)),
        };
        Ok(Exclusions {
            prefix: prefix.to_owned(),
            patterns: patterns.iter().map(parse).collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.patterns.is_empty()
    }

    /// Returns whether a pattern matches a name below the prefix or one of its folders. A pattern may repeat
    /// the prefix.
    pub(crate) fn covers_name(&self, name: &str) -> bool {
        // Every pattern is tried, so that none of those that match is reported as unused.
        let mut is_covered = false;
        for pattern in self.patterns.iter().filter(|pattern| pattern.covers(&self.prefix, name)) {
            pattern.has_matched.set(true);
            is_covered = true;
        }
        is_covered
    }

    pub(crate) fn covers_key(&self, key: &str) -> bool {
        key.strip_prefix(&self.prefix).is_some_and(|name| self.covers_name(name))
    }

    /// Returns whether a pattern refers to a part of a key's old or new value, which must then not be shown.
    pub(crate) fn hides(&self, key: &str, sides: [Option<&Item>; 2]) -> bool {
        let mut paths = sides.into_iter().flat_map(|side| fields::leaves(key, side).into_keys());
        !self.is_empty() && paths.any(|path| self.referring_to(&path).is_some())
    }

    /// Fails if a change would lose stored data that a pattern refers to.
    pub(crate) fn check(&self, changes: &[Change]) -> Result<(), CliError> {
        if self.is_empty() {
            return Ok(());
        }

        for change in changes {
            if let Some(pattern) = fields::losses(change).find_map(|path| self.referring_to(&path)) {
                return Err(CliError::Usage(format!(
                    "`{}` would be lost, because it is stored in the key `{}`, and --exclude protects only \
                     whole keys; nothing was written. To leave that key alone, add --exclude {}",
                    pattern.text,
                    change.key,
                    quoted(&change.key[self.prefix.len()..])
                )));
            }
        }
        Ok(())
    }

    /// Returns the reasons to suspect that the changes include keys that were meant to be excluded.
    pub(crate) fn hazards(&self, changes: &[Change]) -> Vec<(Hazard, String)> {
        let deleted = changes.iter().filter(|change| change.new.is_none()).map(|change| &change.key);
        let deleted = listed(deleted);

        let hazard = |pattern: &Exclusion| {
            // In `.gitignore`, a pattern applies in every folder.
            let is_nested = |key: &&String| {
                let name = &key[self.prefix.len()..];
                name.match_indices('/').any(|(at, _)| pattern.covers("", &name[at + 1..]))
            };
            let nested = listed(changes.iter().map(|change| &change.key).filter(is_nested));

            let text = &pattern.text;
            if !nested.is_empty() {
                let wider = quoted(&format!("*/{text}"));
                Some(format!(
                    "`{text}` matches only at the top level; to exclude {nested}, add --exclude {wider}"
                ))
            } else if !pattern.has_matched.get() && !deleted.is_empty() {
                Some(format!("--exclude `{text}` matches no key, and {deleted} would be deleted"))
            } else {
                None
            }
        };
        self.patterns.iter().filter_map(hazard).map(|why| (Hazard::MissedExclude, why)).collect()
    }

    /// Returns a pattern that refers to the key or field at `path`.
    fn referring_to(&self, path: &str) -> Option<&Exclusion> {
        let name = path.strip_prefix(&self.prefix)?;
        self.patterns.iter().find(|pattern| pattern.covers(&self.prefix, name) || pattern.misspells(name))
    }
}

impl Exclusion {
    fn new(text: &str) -> Exclusion {
        // A single leading dot belongs to a hidden file, such as `.env`.
        let path = text.strip_prefix('.').filter(|rest| rest.contains('.')).unwrap_or(text);
        let slashed_globs = globs(&path.replace('.', "/"));
        Exclusion { text: text.to_owned(), globs: globs(text), slashed_globs, has_matched: Cell::new(false) }
    }

    fn covers(&self, prefix: &str, name: &str) -> bool {
        let prefix = prefix.trim_start_matches('/');
        let matches = |path: &str| self.globs.iter().any(|glob| glob.matches(path));
        let repeats_prefix = self.text.starts_with(prefix);
        with_folders(name).any(|path| {
            matches(path.trim_start_matches('/')) || repeats_prefix && matches(&format!("{prefix}{path}"))
        })
    }

    /// Returns whether the pattern matches no key, but would cover `name` if dots and slashes were the same.
    fn misspells(&self, name: &str) -> bool {
        let matches =
            |path: &str| self.slashed_globs.iter().any(|glob| glob.matches(&path.replace('.', "/")));
        !self.has_matched.get() && with_folders(name).any(matches)
    }
}

/// Returns the folders of a name, followed by the name itself.
fn with_folders(name: &str) -> impl Iterator<Item = &str> {
    name.match_indices('/').map(|(end, _)| &name[..end]).chain([name])
}

/// Returns both meanings of a pattern: that of a shell, and that in which only `*` is special.
fn globs(text: &str) -> Vec<Pattern> {
    // The glob library rejects `**` inside a name, so each run of stars becomes one.
    let mut characters = Vec::from_iter(text.chars());
    characters.dedup_by(|one, other| (*one, *other) == ('*', '*'));
    let literal = Vec::from_iter(String::from_iter(characters).split('*').map(Pattern::escape)).join("*");
    [text, &literal].into_iter().flat_map(Pattern::new).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::value::json_item;
    use serde_json::value::RawValue;

    fn excluding(prefix: &str, pattern: &str) -> Exclusions {
        Exclusions::new(prefix, &[pattern.to_owned()]).unwrap()
    }

    fn item(json: &str) -> Item {
        json_item("app/db".to_owned(), RawValue::from_string(json.to_owned()).unwrap())
    }

    #[test]
    fn a_pattern_covers_a_key_in_each_of_its_spellings_and_no_neighbour() {
        for (prefix, pattern, key, is_covered) in [
            ("app/", "db", "app/db", true),
            ("app/", "./db/", "app/db/host", true),
            ("app/", "db", "app/db2", false),
            ("app/", "db", "app/x/db", false),
            ("app/", "db", "db", false),
            ("app", "db", "app/db", true),
            ("app/", "app/db", "app/db", true),
            ("/app/", "/app/db", "/app/db", true),
            ("app/", "a*", "app/db", false),
            ("app/", "db[12]", "app/db1", true),
            ("app/", "db[12]", "app/db[12]", true),
            ("app/", "d**", "app/db", true),
        ] {
            assert_eq!(excluding(prefix, pattern).covers_key(key), is_covered, "{pattern} and {key}");
        }
    }

    #[test]
    fn an_empty_pattern_is_rejected() {
        for pattern in ["", "/", "./"] {
            assert!(Exclusions::new("app/", &[pattern.to_owned()]).is_err(), "{pattern}");
        }
    }

    #[test]
    fn a_field_that_a_pattern_refers_to_is_neither_lost_nor_shown() {
        let old = item(r#"{"host":1,"password":1}"#);
        let change_to =
            |json| [Change { key: old.key.clone(), old: Some(old.clone()), new: Some(item(json)) }];

        for pattern in ["db/password", "app/db/password", "db.password", ".db.password"] {
            let excluded = excluding("app/", pattern);
            assert!(excluded.check(&change_to(r#"{"host":2,"password":1}"#)).is_ok(), "{pattern}");
            assert!(excluded.check(&change_to(r#"{"host":1,"password":2}"#)).is_err(), "{pattern}");
            assert!(excluded.check(&change_to(r#"{"host":1}"#)).is_err(), "{pattern}");

            assert!(excluded.hides("app/db", [Some(&old), None]), "{pattern}");
            assert!(excluded.hides("app/db", [None, Some(&old)]), "{pattern}");
            assert!(!excluded.hides("app/db", [Some(&item(r#"{"host":1}"#)), None]), "{pattern}");
        }
    }

    #[test]
    fn dots_stand_for_slashes_only_if_the_pattern_is_no_name_of_its_own() {
        let excluded = excluding("app/", "db.password");
        assert!(excluded.referring_to("app/db/password").is_some());
        assert!(excluded.covers_name("db.password"));
        assert!(excluded.referring_to("app/db/password").is_none());

        assert!(excluding("app/", ".env").referring_to("app/env").is_none());
    }
}
