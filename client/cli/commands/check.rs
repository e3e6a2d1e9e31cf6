//! `balsa check`: checks a recorded history for linearizability offline, and draws a diagram of any
//! violation.

use crate::error::CliError;
use crate::files::input;
use crate::output::Output;
use balsa_check::verdict::CheckMethod;
use balsa_check::{Verdict, check, json_lines, picture};
use std::path::Path;

/// Checks the history in `file`. If it is not linearizable, writes diagrams to the `html` and `svg` paths.
pub(super) fn run(
    file: &Path,
    html: Option<&Path>,
    svg: Option<&Path>,
    output: &Output,
) -> Result<(), CliError> {
    let history = json_lines::read(&input::text(file)?)
        .map_err(|error| CliError::Usage(format!("{}: {error}", file.display())))?;

    match check(&history) {
        Verdict::Linearizable { how, operations } => {
            let how = match how {
                CheckMethod::Replay => "replayed in order of revision".to_owned(),
                CheckMethod::Search { keys: 1 } => "an order was found".to_owned(),
                CheckMethod::Search { keys } => format!("an order was found for each of {keys} keys"),
            };
            output.bytes(format!("linearizable: {operations} operations, {how}\n").as_bytes());
            Ok(())
        }
        Verdict::Undecided(why) => Err(CliError::Usage(format!("undecided: {why}"))),
        Verdict::Violation(violation) => {
            if let Some(path) = html {
                write_diagram(output, path, &picture::html(&history, &violation))?;
            }
            if let Some(path) = svg {
                write_diagram(output, path, &picture::svg_file(&history, &violation))?;
            }
            Err(CliError::Failed(format!("not linearizable: {}", violation.why)))
        }
    }
}

/// Writes a diagram to a file, or to standard output if the path is `-`.
fn write_diagram(output: &Output, path: &Path, diagram: &str) -> Result<(), CliError> {
    if path.as_os_str() == "-" {
        output.bytes(diagram.as_bytes());
        return Ok(());
    }
    std::fs::write(path, diagram)
        .map_err(|error| CliError::Usage(format!("cannot write {}: {error}", path.display())))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Format;

    const PUT: &str = r#"{"client":1,"op":"put","key":"a","value":1,"call_ns":1,"return_ns":2,"outcome":"ok","revision":1}"#;
    const STALE: &str =
        r#"{"client":2,"op":"get","key":"a","call_ns":3,"return_ns":4,"outcome":"ok","key_revision":0}"#;

    #[test]
    fn verdicts_and_pictures() {
        let folder = std::env::temp_dir().join(format!("balsa-check-{}", std::process::id()));
        std::fs::create_dir_all(&folder).expect("a folder");
        let (file, page) = (folder.join("history.jsonl"), folder.join("page.html"));
        let output = Output::new(Format::Text);
        let judge = |text: &str| {
            std::fs::write(&file, text).expect("written");
            run(&file, Some(&page), None, &output)
        };
        assert!(judge(PUT).is_ok());
        assert!(!page.exists(), "nothing to draw");
        assert!(matches!(judge(&format!("{PUT}\n{STALE}")), Err(CliError::Failed(_))));
        assert!(std::fs::read_to_string(&page).expect("a page").contains("<svg"));
        assert!(matches!(judge("hello"), Err(CliError::Usage(_))));
        assert!(matches!(run(&folder.join("none"), None, None, &output), Err(CliError::Usage(_))));
        std::fs::remove_dir_all(&folder).expect("removed");
    }
}
