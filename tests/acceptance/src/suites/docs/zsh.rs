//! Pastes a page's commands into bash and into an interactive zsh, and compares the arguments that the programs
//! get. No program runs, so this also covers the commands that a page only shows.

use crate::support::shell_on_cluster::Shell;
use balsa_harness::failure::{Context, Outcome, ensure};
use std::path::Path;

/// The pages whose commands must work in zsh.
pub(super) const PAGES: [&str; 3] = ["README.md", "docs/getting-started/tutorial.md", "docs/runbook.md"];

/// Shell code that records every program's arguments instead of running it.
const RECORDER: &str = r#"PATH=/nonexistent
command_not_found_handle() { line=$(printf '<%s>' "$@"); printf '%s\n' "$line" >>calls; }
command_not_found_handler() { command_not_found_handle "$@"; }
"#;

/// Fails if zsh runs other programs than bash does, or passes other arguments.
pub(super) async fn compare_arguments(page: &Path) -> Outcome<()> {
    let text = std::fs::read_to_string(balsa_harness::workspace().join(page)).context("read it")?;
    let blocks = text.split("```").skip(1).step_by(2).filter_map(|block| block.split_once('\n'));
    let commands: String = blocks.filter(|(tag, _)| tag.starts_with("sh")).map(|(_, code)| code).collect();

    let (bash, zsh) = (calls(Shell::Bash, &commands).await?, calls(Shell::Zsh, &commands).await?);
    ensure(!bash.is_empty() && bash == zsh, || format!("bash runs {bash:#?}, but zsh runs {zsh:#?}"))
}

/// Returns the recorded calls in sorted order, because pipelines and background jobs race.
async fn calls(shell: Shell, commands: &str) -> Outcome<Vec<String>> {
    let directory = tempfile::tempdir().context("create a directory")?;
    let script = directory.path().join("script");
    std::fs::write(&script, format!("{RECORDER}{commands}wait\n")).context("write the script")?;
    shell.command(&script)?.current_dir(directory.path()).output().await.context("run the shell")?;

    let calls = std::fs::read_to_string(directory.path().join("calls")).context("read the calls")?;
    let mut calls: Vec<String> = calls.lines().map(str::to_owned).collect();
    calls.sort();
    Ok(calls)
}
