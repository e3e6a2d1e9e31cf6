//! Parses `tests/released/corrections.txt`, the list of intentional differences from released builds. The
//! file's header describes its format.

use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::transcript::{self, Step};
use std::path::Path;

/// The corrections (intentional differences from released builds), and a record of which ones the test has
/// encountered.
#[derive(Debug, Default)]
pub(super) struct Corrections {
    commands: Vec<(Step, Needed)>,
    differences: Vec<(String, Needed)>,
}

type Needed = bool;

impl Corrections {
    /// Reads `corrections.txt` from this directory.
    pub(super) fn open(folder: &Path) -> Outcome<Corrections> {
        let path = folder.join("corrections.txt");
        let text = std::fs::read_to_string(&path).context(format!("read {}", path.display()))?;
        Corrections::read(&text).map_err(|Failure(why)| Failure(format!("{}: {why}", path.display())))
    }

    fn read(text: &str) -> Outcome<Corrections> {
        let mut all = Corrections::default();
        for paragraph in text.split("\n\n") {
            let entry: Vec<&str> = paragraph.lines().filter(|line| !line.starts_with('#')).collect();
            let Some(first) = entry.iter().find(|line| !line.is_empty()) else { continue };
            ensure(paragraph.trim_start().starts_with('#'), || format!("`{first}` has no reason above it"))?;
            if first.starts_with("$ ") {
                let steps = transcript::steps(paragraph.trim_start())?;
                all.commands.extend(steps.into_iter().map(|step| (step, false)));
                continue;
            }
            for line in entry {
                let difference = line.strip_prefix("- ");
                let difference = difference.ok_or_else(|| {
                    Failure(format!("`{line}` is neither a command (`$ …`) nor a difference (`- …`)"))
                })?;
                all.differences.push((difference.to_owned(), false));
            }
        }
        Ok(all)
    }

    /// Returns whether `corrections.txt` lists `result` as an intentional change for `command`.
    pub(super) fn expect(&mut self, command: &str, result: &str) -> bool {
        let found =
            self.commands.iter_mut().find(|(step, _)| step.command == command && step.matches(result));
        found.map(|(_, needed)| *needed = true).is_some()
    }

    /// Returns the differences from a released build that `corrections.txt` does not list.
    pub(super) fn sift(&mut self, differences: Vec<String>) -> Vec<String> {
        let is_new = |difference: &String| {
            let found = self.differences.iter_mut().find(|(known, _)| known == difference);
            found.map(|(_, needed)| *needed = true).is_none()
        };
        differences.into_iter().filter(is_new).collect()
    }

    /// Returns the entries of `corrections.txt` that have not matched any observed difference.
    pub(super) fn unneeded(&self) -> Vec<String> {
        let commands = self.commands.iter().filter(|(_, needed)| !needed);
        let differences = self.differences.iter().filter(|(_, needed)| !needed);
        let commands = commands.map(|(step, _)| format!("$ {}", step.command.trim_end()));
        commands.chain(differences.map(|(known, _)| format!("- {known}"))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrections_are_used_up() {
        let text = "\
# A heading,
# of any length

# Why
$ balsa get note
hello …
$ balsa get other
[1]

# Why else
- metrics: x is gone
- metrics: y is gone
";
        let mut all = Corrections::read(text).unwrap();
        assert!(all.expect("balsa get note\n", "hello you\n"));
        assert!(!all.expect("balsa get other\n", "hello you\n"));
        let found = ["metrics: x is gone", "metrics: z is gone"].map(str::to_owned);
        assert_eq!(all.sift(found.into()), ["metrics: z is gone"]);
        assert_eq!(all.unneeded(), ["$ balsa get other", "- metrics: y is gone"]);
    }

    #[test]
    fn a_correction_needs_a_reason_and_a_form() {
        for wrong in ["$ balsa get note\nhello\n", "# Why\n\n- metrics: x is gone\n", "# Why\nmetrics: x\n"] {
            assert!(Corrections::read(wrong).is_err(), "{wrong}");
        }
    }
}
