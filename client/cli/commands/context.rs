//! `balsa context`: edits the file of [contexts](crate::connection::context_file).

use crate::args::ContextCommand;
use crate::connection::context_file::{Context, Contexts};
use crate::connection::login::LoginFiles;
use crate::error::CliError;
use crate::output::Output;
use crate::output::table::{Cell, table};
use crate::requests::identity;
use balsa_client::internal::set_variable;
use std::path::Path;
use std::time::Duration;

pub(super) async fn run(
    output: &Output,
    command: ContextCommand,
    endpoints: &str,
    timeout: Duration,
) -> Result<(), CliError> {
    let mut all = Contexts::load()?;
    let receipt = match command {
        ContextCommand::List => {
            list(output, &all);
            return Ok(());
        }
        ContextCommand::Add { name, ca, token_file, cluster } => {
            check_new_name(&all, &name)?;
            let ca = absolute(ca, "BALSA_CA")?;
            let token_file = absolute(token_file, "BALSA_TOKEN_FILE")?;
            let mut context = Context { endpoints: endpoints.to_owned(), ca, token_file, cluster };

            // Building a client validates the settings, even if the cluster is not contacted.
            context.builder()?.build().map_err(|error| CliError::Usage(error.to_string()))?;
            if context.cluster.is_none() {
                context.cluster = Some(cluster_of(&context, timeout).await?);
            }

            let receipt = format!(
                "added {name} for cluster {}; select it with --context {name}, or with `balsa context use {name}`",
                context.cluster.as_deref().unwrap_or_default()
            );
            all.contexts.insert(name, context);
            receipt
        }
        ContextCommand::Use { name: Some(name), .. } => {
            all.get(&name)?;
            if set_variable("BALSA_ENDPOINTS").or(set_variable("BALSA_CONTEXT")).is_some() {
                output
                    .note("the current context has no effect while BALSA_ENDPOINTS or BALSA_CONTEXT is set");
            }
            format!("the current context is {}", all.current.insert(name))
        }
        ContextCommand::Use { name: None, .. } => {
            all.current = None;
            "there is no current context".to_owned()
        }
        ContextCommand::Accept { name } => {
            let context = all.get(&name)?;
            let id = cluster_of(context, timeout).await?;
            format!("{name} now expects cluster {}", context.cluster.insert(id))
        }
        ContextCommand::Remove { name } => {
            all.get(&name)?;
            if let Some(files) = LoginFiles::of_context(&name) {
                super::login::end_login(output, &files).await?;
            }
            all.contexts.remove(&name);
            all.current.take_if(|current| *current == name);
            format!("removed {name}")
        }
    };

    all.save()?;
    output.print_receipt(&all, || receipt);
    Ok(())
}

fn check_new_name(all: &Contexts, name: &str) -> Result<(), CliError> {
    let has_valid_characters = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if name.is_empty() || name.starts_with('-') || !has_valid_characters {
        return Err(CliError::Usage(
            "the name of a context consists of letters, digits, `-`, `_` and `.`".to_owned(),
        ));
    }
    if all.contexts.contains_key(name) {
        return Err(CliError::Usage(format!(
            "the context `{name}` exists; first run `balsa context remove {name}`"
        )));
    }
    Ok(())
}

fn list(output: &Output, all: &Contexts) {
    output.print_response(all, || {
        let rows = all.contexts.iter().map(|(name, context)| {
            let current = if all.current.as_ref() == Some(name) { "*" } else { "" };
            let cells = [current, name, context.cluster.as_deref().unwrap_or("-"), &context.endpoints];
            cells.map(|text| Cell::plain(output.text(text).into_owned())).to_vec()
        });
        table(&["current", "name", "cluster", "endpoints"], rows)
    });
}

/// Returns the absolute path of a file that a flag or a variable names.
fn absolute(given: Option<String>, variable: &str) -> Result<Option<String>, CliError> {
    let Some(file) = given.or_else(|| set_variable(variable)) else { return Ok(None) };
    let path = std::path::absolute(&file).ok().filter(|path| Path::is_file(path));
    // The message does not quote the text, because it may be the secret itself.
    let missing = || {
        CliError::Usage(format!(
            "a context keeps {variable} as the name of a file, and there is no such file"
        ))
    };
    Ok(Some(path.ok_or_else(missing)?.to_string_lossy().into_owned()))
}

async fn cluster_of(context: &Context, timeout: Duration) -> Result<String, CliError> {
    let client =
        context.builder()?.timeout(timeout).build().map_err(|error| CliError::Usage(error.to_string()))?;
    identity::check_one_cluster(&client).await?;
    identity::cluster_id(&client).await
}
