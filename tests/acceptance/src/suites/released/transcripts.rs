//! Replays a release's recorded [transcripts](balsa_harness::transcript) with this build, to check that
//! output for scripts is unchanged.
//!
//! Only standard output and the exit status are compared, because scripts depend on those. Standard error is
//! ignored unless a command redirects it. A command that ends in `| among` prints one fact per line, and
//! later builds may print additional lines.

use super::corrections::Corrections;
use super::response;
use crate::support::shell_on_cluster;
use balsa_harness::binary;
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use balsa_harness::transcript::{self, Step};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The time limit for all commands of one transcript.
const TIME: Duration = Duration::from_secs(120);
/// The number of times that a transcript is run while recording, to detect output that varies between runs.
const RECORDINGS: usize = 3;

/// Shell code that runs before each transcript.
const PRELUDE: &str = include_str!("prelude.sh");

/// Plays the transcripts of a release. Returns how many commands were run, and the differences.
pub(super) async fn play(release: &Path, corrections: &mut Corrections) -> Outcome<(String, Vec<String>)> {
    let (mut commands, mut differences) = (0, Vec::new());
    for path in files(release)? {
        let (_, steps) = read(&path)?;
        commands += steps.len();
        for (step, (result, output)) in steps.iter().zip(results(&steps).await?) {
            if step.command.ends_with("| among\n") {
                differences.extend(response::lost_lines(&step.expected, &result));
            } else if !response::is_kept(&step.expected, &result)
                && !corrections.expect(&step.command, &result)
            {
                differences.push(format!(
                    "{}, line {}: {}\n$ {}--- released:\n{}--- this build:\n{result}--- on standard error:\n{output}",
                    path.display(),
                    step.line,
                    step.about,
                    step.command,
                    step.expected
                ));
            }
        }
    }
    Ok((format!("{commands} commands as recorded"), differences))
}

/// Writes the results of this build's programs into the transcripts of a release.
pub(super) async fn record(release: &Path) -> Outcome<usize> {
    let mut commands = 0;
    for path in files(release)? {
        let (text, steps) = read(&path)?;
        let mut recorded: Vec<String> = Vec::new();
        for _ in 0..RECORDINGS {
            let played = results(&steps).await?.into_iter().map(|(result, _)| result);
            recorded = match recorded.is_empty() {
                true => played.collect(),
                false => {
                    recorded.iter().zip(played).map(|(one, other)| response::common(one, &other)).collect()
                }
            };
        }
        let name = path.display();
        std::fs::write(&path, with_results(&text, &recorded)).context(format!("write {name}"))?;
        println!("{name}: {} commands recorded", steps.len());
        commands += steps.len();
    }
    Ok(commands)
}

fn files(release: &Path) -> Outcome<Vec<PathBuf>> {
    let folder = release.join("transcripts");
    let entries = std::fs::read_dir(&folder).context(format!("read {}", folder.display()))?;
    let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    ensure(!paths.is_empty(), || format!("{} is empty", folder.display()))?;
    Ok(paths)
}

fn read(path: &Path) -> Outcome<(String, Vec<Step>)> {
    let name = path.display();
    let text = std::fs::read_to_string(path).context(format!("read {name}"))?;
    let steps = transcript::steps(&text).map_err(|Failure(why)| Failure(format!("{name}: {why}")))?;
    Ok((text, steps))
}

/// Runs a transcript's commands on a new cluster, and returns each command's result and standard error.
async fn results(steps: &[Step]) -> Outcome<Vec<(String, String)>> {
    let (deploy, facts) = (binary::deploy()?, super::folder().join("facts.py"));
    let programs =
        format!("ln -s '{}' bin/balsa-deploy\nFACTS='{}'\n", binary::text(&deploy)?, binary::text(&facts)?);
    let scripts: Vec<String> = steps.iter().map(|step| format!("(\n{})\n", step.command)).collect();
    let page = shell_on_cluster::run(&format!("{PRELUDE}\n{programs}"), &scripts, TIME).await?;
    Ok(page.ran.into_iter().map(|ran| (transcript::result(&ran.out, ran.status), ran.err)).collect())
}

/// Returns the transcript with its expected results replaced by `results`.
fn with_results(text: &str, results: &[String]) -> String {
    let (mut new, mut results) = (String::new(), results.iter());
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let is_command = line.starts_with("$ ") || line.starts_with("> ");
        if !is_command && !line.is_empty() && !line.starts_with('#') {
            continue; // Leave out the command's previously recorded result, which the new result replaces.
        }
        new += &format!("{line}\n");
        if is_command && !lines.peek().is_some_and(|next| next.starts_with("> ")) {
            new += results.next().map_or("", String::as_str);
        }
    }
    new
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_replaced_and_the_rest_stays() {
        let text = "# Why\n$ one\nold\n[3]\n\n$ two\n> more\n$ three\n";
        let new = with_results(text, &["new\n".into(), String::new(), "x\n[1]\n".into()]);
        assert_eq!(new, "# Why\n$ one\nnew\n\n$ two\n> more\n$ three\nx\n[1]\n");
        let expected: Vec<String> =
            transcript::steps(&new).unwrap().into_iter().map(|step| step.expected).collect();
        assert_eq!(expected, ["new\n", "", "x\n[1]\n"]);
    }
}
