//! Runs the deploy tool, `balsa-deploy`, on a test's installation.

use super::{NAME, Namespace, run_command};
use crate::binary;
use crate::failure::{Context, Failure, Outcome};
use std::time::Duration;

/// How long a `balsa-deploy` command may take.
const LIMIT: Duration = Duration::from_secs(240);

/// Runs a `balsa-deploy` command, and returns its output. On failure, the error contains everything that the
/// command printed.
pub async fn deploy(namespace: &Namespace, arguments: &[&str]) -> Outcome<String> {
    deploy_with(namespace, arguments, &[]).await
}

/// Runs commands as a user would paste them, with `balsa-deploy` installed as the kubectl plugin.
pub async fn paste(namespace: &Namespace, commands: &str) -> Outcome<String> {
    let plugins = tempfile::tempdir().context("create a directory for the plugin")?;
    std::os::unix::fs::symlink(binary::deploy()?, plugins.path().join("kubectl-balsa"))
        .context("link the plugin")?;
    let mut shell = namespace.lab().command("bash")?;
    shell.current_dir(crate::workspace()).env("PLUGINS", plugins.path());
    shell.args(["-eo", "pipefail", "-c", &format!("PATH=$PLUGINS:$PATH\n{commands}")]);
    run_command(shell, "", LIMIT).await.context(format!("run `{commands}`"))
}

/// Returns the commands that `advice` has in backticks.
pub fn advised(advice: &str) -> Vec<&str> {
    advice.split('`').skip(1).step_by(2).filter(|text| text.starts_with("kubectl ")).collect()
}

/// Returns the block of commands in a page of the manual that contains `text`.
pub fn documented(page: &str, text: &str) -> Outcome<String> {
    let page =
        std::fs::read_to_string(crate::workspace().join("docs").join(page)).context("read the manual")?;
    let block = page.split("```").skip(1).step_by(2).find(|block| block.contains(text));
    let commands = block.and_then(|block| block.split_once('\n')).map(|(_, commands)| commands.to_owned());
    commands.ok_or_else(|| Failure(format!("the manual has no commands with `{text}`")))
}

/// Runs a `balsa-deploy` command like [`deploy`], with additional environment variables.
pub async fn deploy_with(
    namespace: &Namespace,
    arguments: &[&str],
    variables: &[(&str, String)],
) -> Outcome<String> {
    let program = binary::deploy()?;
    let mut command = namespace.lab().command(binary::text(&program)?)?;
    command.args(["--namespace", namespace.name(), "--name", NAME]).args(arguments);
    command.envs(variables.iter().cloned());
    run_command(command, "", LIMIT).await.context(format!("run {arguments:?}"))
}
