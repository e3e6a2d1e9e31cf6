//! Parses transcripts: shell commands with their expected output, in the form in which a terminal shows them.
//!
//! ```text
//! # A comment that explains the use case of the command.
//! $ echo a; exit 3
//! > echo b                 a continuation line of the command
//! a                        standard output and standard error; `…` matches any text within a line
//! [3]                      the exit status, omitted if it is 0
//! ```

use crate::failure::{Failure, Outcome, ensure};
use crate::page;

/// A command and its expected result.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The 1-based number of the transcript line on which the command begins.
    pub line: usize,
    /// The comment above the command.
    pub about: String,
    /// The command, which may have several lines.
    pub command: String,
    /// The command's expected output, followed by its exit status unless that is 0.
    pub expected: String,
}

/// Reads a transcript.
pub fn steps(text: &str) -> Outcome<Vec<Step>> {
    let (mut steps, mut about) = (Vec::<Step>::new(), String::new());
    for (at, line) in text.lines().enumerate() {
        if let Some(command) = line.strip_prefix("$ ") {
            let about = std::mem::take(&mut about);
            let command = format!("{command}\n");
            steps.push(Step { line: at + 1, about, command, expected: String::new() });
        } else if let Some(comment) = line.strip_prefix('#') {
            about += if about.is_empty() { "" } else { " " };
            about += comment.trim();
        } else if !line.is_empty() || !about.is_empty() {
            let step = steps.last_mut().filter(|_| about.is_empty());
            let step = step.ok_or_else(|| Failure(format!("line {}: no command precedes this", at + 1)))?;
            match line.strip_prefix("> ") {
                Some(more) if step.expected.is_empty() => step.command += &format!("{more}\n"),
                _ => step.expected += &format!("{line}\n"),
            }
        }
    }
    ensure(about.is_empty(), || "the last comment has no command".into())?;
    Ok(steps)
}

/// Formats a command's output and exit status like [`Step::expected`]. Empty lines are omitted, because they
/// separate steps in a transcript.
pub fn result(printed: &str, status: Option<i32>) -> String {
    let lines = printed.lines().filter(|line| !line.is_empty());
    let mut text: String = lines.map(|line| format!("{line}\n")).collect();
    match status {
        Some(0) => {}
        Some(status) => text += &format!("[{status}]\n"),
        None => text += "[did not end]\n",
    }
    text
}

impl Step {
    /// Returns whether `result` matches the command's expected output and exit status.
    pub fn matches(&self, result: &str) -> bool {
        page::matches(&self.expected, result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transcript_is_read() {
        let text = "\
# Two lines
# about it.
$ echo a
> false
a
[1]

$ true
";
        let step = |line, about: &str, command: &str, expected: &str| Step {
            line,
            about: about.into(),
            command: command.into(),
            expected: expected.into(),
        };
        let expected =
            [step(3, "Two lines about it.", "echo a\nfalse\n", "a\n[1]\n"), step(8, "", "true\n", "")];
        assert_eq!(steps(text).unwrap(), expected);
        for wrong in ["a\n", "$ true\n# b\n", "# b\na\n", "$ true\n# b\n\n$ true\n"] {
            assert!(steps(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn results_are_compared_with_their_exit_status() {
        let step = steps("$ x\na … c\n[1]\n").unwrap().remove(0);
        assert!(step.matches(&result("a b c\n\n", Some(1))));
        for (printed, status) in [("a b c\n", Some(0)), ("a b\n", Some(1)), ("a b c\n", None)] {
            assert!(!step.matches(&result(printed, status)), "{printed} {status:?}");
        }
    }
}
