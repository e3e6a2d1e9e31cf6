//! The mutants that cargo-mutants lists. Each one replaces a small span of a source file.

use crate::packages::Package;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;
use std::process::Command;

/// A mutant: one small source change, as in the output of `cargo mutants --list --json`.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Mutant {
    pub(crate) package: String,
    pub(crate) file: String,
    /// The mutant's name, in the form `FILE:LINE:COLUMN: what is changed`.
    name: String,
    span: Span,
    pub(crate) replacement: String,
    /// The function that contains the mutant, or `None` if the mutant is in a constant.
    function: Option<Function>,
    /// The mutant's name without line and column, so that changes elsewhere in the file do not affect it. Equal names
    /// within a file are numbered.
    #[serde(skip)]
    pub(crate) key: String,
}

#[derive(Clone, Debug, Deserialize)]
struct Function {
    /// The function's name, preceded by its type if it has one.
    function_name: String,
    return_type: String,
    span: Span,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Span {
    start: Position,
    end: Position,
}

/// A position in a source file. Lines and columns start at 1, and columns count characters.
#[derive(Clone, Copy, Debug, Deserialize)]
struct Position {
    line: usize,
    column: usize,
}

impl Mutant {
    /// Returns whether the mutant can share a build with others. Mutants of constants and of functions that return
    /// `impl Trait` cannot, because those have only one value or type per build.
    pub(crate) fn is_switchable(&self) -> bool {
        self.function.as_ref().is_some_and(|function| !function.return_type.contains("impl "))
    }

    /// Returns the byte range of the file contents `text` that the mutant replaces.
    pub(crate) fn place(&self, text: &str) -> Range<usize> {
        self.span.bytes(text)
    }

    /// Returns the byte range of the mutant's function, including its attributes and doc comments.
    pub(crate) fn function(&self, text: &str) -> Option<Range<usize>> {
        Some(self.function.as_ref()?.span.bytes(text))
    }
}

impl Span {
    fn bytes(self, text: &str) -> Range<usize> {
        self.start.byte(text)..self.end.byte(text)
    }
}

impl Position {
    fn byte(self, text: &str) -> usize {
        let lines = text.split_inclusive('\n').take(self.line - 1).map(str::len).sum::<usize>();
        let characters = text[lines..].chars().take(self.column - 1).map(char::len_utf8);
        lines + characters.sum::<usize>()
    }
}

/// Runs cargo-mutants (`tool`) in the tree `root`, and returns the mutants of a package.
pub(crate) fn list(tool: &Path, root: &Path, package: &Package) -> Result<Vec<Mutant>, String> {
    let mut command = Command::new(tool);
    command.current_dir(root).args(["mutants", "--list", "--json", "--no-config", "--package", package.name]);
    let files = package.files.iter().chain(package.functions.iter().map(|(file, _)| file));
    command.args(files.flat_map(|file| ["--file", file]));
    let output = command.output().map_err(|error| format!("{}: {error}", tool.display()))?;
    if !output.status.success() {
        return Err(format!("cargo-mutants failed: {}", String::from_utf8_lossy(&output.stderr)));
    }
    let mut mutants: Vec<Mutant> = serde_json::from_slice(&output.stdout)
        .map_err(|error| format!("cannot parse the output of cargo-mutants: {error}"))?;
    mutants.retain(|mutant| {
        let name = mutant.function.as_ref().and_then(|function| function.function_name.rsplit("::").next());
        package.mutates(&mutant.file, name)
    });
    Ok(with_keys(mutants))
}

fn with_keys(mut mutants: Vec<Mutant>) -> Vec<Mutant> {
    let mut alike = BTreeMap::new();
    for mutant in &mut mutants {
        let Position { line, column } = mutant.span.start;
        mutant.key = mutant.name.replacen(&format!(":{line}:{column}:"), ":", 1);
        let number = alike.entry(mutant.key.clone()).and_modify(|number| *number += 1).or_insert(1);
        if *number > 1 {
            mutant.key += &format!(" #{number}");
        }
    }
    mutants
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// Builds a mutant that replaces `from` with `to` in `function` of `text`, or in a constant if `function` is
    /// `None`.
    pub(crate) fn mutant(text: &str, function: Option<&str>, from: &str, to: &str) -> Mutant {
        let span = |part: &str| {
            let position = |byte: usize| {
                let before = &text[..byte];
                let line_start = before.rfind('\n').map_or(0, |at| at + 1);
                Position {
                    line: before.matches('\n').count() + 1,
                    column: text[line_start..byte].chars().count() + 1,
                }
            };
            let start = text.find(part).unwrap();
            Span { start: position(start), end: position(start + part.len()) }
        };
        let at = span(from);
        Mutant {
            package: "p".into(),
            file: "a.rs".into(),
            name: format!("a.rs:{}:{}: replace {from} with {to}", at.start.line, at.start.column),
            span: at,
            replacement: to.into(),
            function: function.map(|function| Function {
                function_name: String::new(),
                return_type: String::new(),
                span: span(function),
            }),
            key: String::new(),
        }
    }

    #[test]
    fn spans_account_for_multibyte_characters() {
        let text = "// ä\nfn f() { \"→\" == a }\n";
        let mutant = mutant(text, Some("fn f() { \"→\" == a }"), "==", "!=");
        assert_eq!(&text[mutant.place(text)], "==");
        assert_eq!(&text[mutant.function(text).unwrap()], "fn f() { \"→\" == a }");
    }

    #[test]
    fn keys_have_no_lines_and_are_unique() {
        let text = "fn f() { a == b\n; c == d }";
        let both = with_keys(vec![mutant(text, None, "==", "!="), mutant(text, None, "==", "!=")]);
        let keys: Vec<_> = both.iter().map(|mutant| mutant.key.as_str()).collect();
        assert_eq!(keys, ["a.rs: replace == with !=", "a.rs: replace == with != #2"]);
    }
}
