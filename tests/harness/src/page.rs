//! Parses a documentation page into steps, each a command with its expected output.
//!
//! Every code fence must be tagged, so that no command goes untested by accident. `sh run` blocks are
//! executed. `sh shown` blocks are skipped, for example because they need another tool or machine. A block
//! such as `python file=app.py` is saved under that name. An `output` fence directly after a block gives its
//! expected output, in which `…` matches any text within a line. In tables, each cell of the columns `Balsa`,
//! `balsa` and `curl` is executed.

use crate::failure::{Failure, Outcome, ensure};

/// A script from a documentation page, with its expected output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Step {
    /// The line of the documentation page at which the script starts, from 1.
    pub line: usize,
    /// The shell script to run.
    pub script: String,
    /// The script's expected output, if the documentation page shows it.
    pub output: Option<String>,
}

/// Titles of the table columns whose cells contain commands to run.
const RUN_COLUMNS: [&str; 3] = ["Balsa", "balsa", "curl"];

/// Parses a documentation page. Returns the scripts to run and the number of skipped `sh shown` blocks.
pub fn steps(page: &str) -> Outcome<(Vec<Step>, usize)> {
    let (mut steps, mut shown) = (Vec::<Step>::new(), 0);
    let mut lines = page.lines().enumerate().peekable();
    let mut columns: Vec<usize> = Vec::new();
    // Whether the last code block is one to run and only empty lines have followed it, so that an `output`
    // block may come next.
    let mut may_have_output = false;
    while let Some((at, line)) = lines.next() {
        let trimmed = line.trim_start();
        if let Some(info) = trimmed.strip_prefix("```") {
            let indent = line.len() - trimmed.len();
            let mut block = String::new();
            loop {
                let Some((_, line)) = lines.next() else {
                    return Err(Failure(format!("line {}: the code block is not closed", at + 1)));
                };
                if line.trim_start() == "```" {
                    break;
                }
                block += line.get(indent..).unwrap_or_default();
                block.push('\n');
            }
            let was_run = std::mem::take(&mut may_have_output);
            match info.trim() {
                "sh run" => {
                    steps.push(Step { line: at + 1, script: block, output: None });
                    may_have_output = true;
                }
                info if let Some((_, name)) = info.split_once(" file=") => {
                    let script = format!("cat >{name} <<'END_OF_FILE'\n{block}END_OF_FILE\n");
                    steps.push(Step { line: at + 1, script, output: None });
                }
                "sh shown" => shown += 1,
                "output" => {
                    ensure(was_run, || {
                        format!("line {}: an output must follow a block that is run", at + 1)
                    })?;
                    if let Some(step) = steps.last_mut() {
                        step.output = Some(block);
                    }
                }
                "text" | "json" | "yaml" | "mermaid" | "python" | "js" => {}
                other => {
                    return Err(Failure(format!(
                        "line {}: unknown block type `{other}`: use `sh run`, `sh shown`, `output`, `text`, `json`, `yaml`, `mermaid`, `python` or `js`",
                        at + 1
                    )));
                }
            }
            continue;
        }
        if let Some(row) = trimmed.strip_prefix('|') {
            let cells: Vec<&str> = row.trim_end().trim_end_matches('|').split('|').map(str::trim).collect();
            let is_head = lines.peek().is_some_and(|(_, next)| next.trim_start().starts_with("| ---"));
            if is_head {
                columns = (0..cells.len()).filter(|at| RUN_COLUMNS.contains(&cells[*at])).collect();
            }
            let run = cells.iter().enumerate().filter(|(column, _)| !is_head && columns.contains(column));
            steps.extend(run.flat_map(|(_, cell)| codes(cell)).map(|script| Step {
                line: at + 1,
                script,
                output: None,
            }));
        } else {
            columns.clear();
        }
        may_have_output &= line.trim().is_empty();
    }
    Ok((steps, shown))
}

/// Returns the code spans (text between backticks) of a table cell.
fn codes(cell: &str) -> impl Iterator<Item = String> {
    cell.split('`').skip(1).step_by(2).map(|code| format!("{code}\n"))
}

/// Returns whether a command's output matches the documented output `shown`, in which `…` matches any text
/// within a line.
pub fn matches(shown: &str, said: &str) -> bool {
    let (shown, said): (Vec<&str>, Vec<&str>) = (shown.lines().collect(), said.lines().collect());
    shown.len() == said.len() && shown.iter().zip(&said).all(|(shown, said)| line_matches(shown, said))
}

fn line_matches(shown: &str, said: &str) -> bool {
    let mut parts = shown.split('…');
    let Some(mut rest) = parts.next().and_then(|first| said.strip_prefix(first)) else {
        return false;
    };
    let parts: Vec<&str> = parts.collect();
    let Some((last, between)) = parts.split_last() else {
        return rest.is_empty();
    };
    for part in between {
        match rest.find(part) {
            Some(at) => rest = &rest[at + part.len()..],
            None => return false,
        }
    }
    rest.ends_with(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_read() {
        let page = "\
# Title
```sh run
echo a
```

```output
a
```
```sh run
echo b
```
```sh shown
etcdctl get a
```
| etcd | Balsa |
| --- | --- |
| `etcdctl get a` | `balsa get a` then `balsa get b` |
text `balsa x`
";
        let (steps, shown) = steps(page).unwrap();
        assert_eq!(shown, 1);
        let expected = [
            (2, "echo a\n", Some("a\n")),
            (9, "echo b\n", None),
            (17, "balsa get a\n", None),
            (17, "balsa get b\n", None),
        ];
        let found: Vec<_> =
            steps.iter().map(|step| (step.line, step.script.as_str(), step.output.as_deref())).collect();
        assert_eq!(found, expected);
    }

    #[test]
    fn untagged_fences_are_errors() {
        for page in ["```sh\na\n```\n", "```\na\n```\n", "```sh run\na\n", "```output\na\n```\n"] {
            assert!(steps(page).is_err(), "{page}");
        }
    }

    #[test]
    fn outputs() {
        for (shown, said) in
            [("a\n", "a\n"), ("a…c\n", "abc\n"), ("…\n", "\n"), ("a…b…\n", "axxbyy\n"), ("1 … 2", "1  2")]
        {
            assert!(matches(shown, said), "{shown:?} {said:?}");
        }
        for (shown, said) in [("a\n", "b\n"), ("a\n", "a\nb\n"), ("a…c\n", "ab\n"), ("…b\n", "ba\n")] {
            assert!(!matches(shown, said), "{shown:?} {said:?}");
        }
    }
}
