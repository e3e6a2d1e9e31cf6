//! Runs the deploy tool, `balsa-deploy`, on a test's installation.

use super::{NAME, Namespace, run_command};
use crate::binary;
use crate::failure::{Context, Outcome};
use std::time::Duration;

/// How long a `balsa-deploy` command may take.
const LIMIT: Duration = Duration::from_secs(240);

/// Runs a `balsa-deploy` command, and returns its output. On failure, the error contains everything that the command
/// printed.
pub async fn deploy(namespace: &Namespace, arguments: &[&str]) -> Outcome<String> {
    deploy_with(namespace, arguments, &[]).await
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
