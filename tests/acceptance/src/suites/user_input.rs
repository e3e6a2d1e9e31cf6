//! The `user-input` test: realistic input must give the same result as its clean form, or an error that names
//! the cause.
//!
//! Each file in `tests/acceptance/user-input` covers one area. It is a [`transcript`] of commands and
//! expected results, and runs on its own cluster. All areas run to completion, so that one run reports every
//! failure.

use crate::support::shell_on_cluster;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::transcript::{self, Step};
use std::path::Path;
use std::time::Duration;

/// The time limit for all commands in one transcript file.
const AREA_TIME: Duration = Duration::from_secs(120);

/// Shell helper functions that are defined before each transcript runs.
const PRELUDE: &str = include_str!("user_input/prelude.sh");

/// The arguments of `user-input` and `cli-output`.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Run only the transcript files with this text in their name.
    #[arg(default_value = "")]
    only: String,
}

/// Runs the transcripts in `tests/acceptance/user-input` or `tests/acceptance/cli-output` that have `only` in
/// their name, and returns a summary.
pub(crate) async fn run(folder: &str, arguments: &Arguments) -> Outcome<String> {
    let only = arguments.only.as_str();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join(folder);
    let mut areas = Vec::new();
    for entry in std::fs::read_dir(&folder).context(format!("read {}", folder.display()))? {
        let path = entry.context("read a directory")?.path();
        let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        if path.extension().is_some_and(|extension| extension == "txt") && name.contains(only) {
            areas.push((name, path));
        }
    }
    areas.sort();
    ensure(!areas.is_empty(), || format!("no area is named {only}"))?;
    let (mut forms, mut wrong) = (0, Vec::new());
    for (name, path) in &areas {
        let text = std::fs::read_to_string(path).context(format!("read {}", path.display()))?;
        let steps = transcript::steps(&text).map_err(|Failure(why)| Failure(format!("{name}: {why}")))?;
        let found = area(&steps).await.map_err(|Failure(why)| Failure(format!("{name}: {why}")))?;
        println!("{name}: {} forms, {} wrong", steps.len(), found.len());
        found.iter().for_each(|found| println!("{found}"));
        forms += steps.len();
        wrong.extend(found);
    }
    ensure(wrong.is_empty(), || {
        format!(
            "{} of {forms} forms in {} areas are misread, or refused without the cause",
            wrong.len(),
            areas.len()
        )
    })?;
    Ok(format!("{forms} forms in {} areas: 0 misread, 0 refused without the cause", areas.len()))
}

/// Runs one transcript file, and describes each command that produced an unexpected result.
async fn area(steps: &[Step]) -> Outcome<Vec<String>> {
    // Standard error goes where standard output goes, as on a terminal.
    let scripts: Vec<String> = steps.iter().map(|step| format!("(\n{}) 2>&1\n", step.command)).collect();
    let page = shell_on_cluster::run(PRELUDE, &scripts, AREA_TIME).await?;
    let compared = steps.iter().zip(&page.ran).filter_map(|(step, ran)| {
        // The notice of destructive commands has a random cluster ID. A system test covers it.
        let lines = ran.out.split_inclusive('\n').filter(|line| !line.contains("using cluster "));
        let result = transcript::result(&lines.collect::<String>(), ran.status);
        (!step.matches(&result)).then(|| {
            format!(
                "line {}: {}\n$ {}--- expected:\n{}--- got:\n{result}",
                step.line, step.about, step.command, step.expected
            )
        })
    });
    Ok(compared.collect())
}
