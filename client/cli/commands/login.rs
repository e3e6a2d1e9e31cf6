//! `balsa login`, `balsa logout` and `balsa token print`.

use crate::connection::Connection;
use crate::connection::context_file::{Context, Contexts};
use crate::connection::login::{self, Login, LoginFiles, Renewal};
use crate::connection::oauth::Oauth;
use crate::error::CliError;
use crate::output::Output;
use balsa_client::internal::{DEFAULTS, Token, set_variable};
use balsa_client::{Builder, Client};
use balsa_wire::issuers::Issuer;
use serde_json::json;
use std::io;
use std::time::Duration;

pub(super) async fn log_in(
    output: &Output,
    wanted: Option<String>,
    timeout: Duration,
) -> Result<(), CliError> {
    let (name, files) = selected_context()?;
    let context = Contexts::load()?.get(&name)?.clone();

    // The context's present token may have expired, so this request goes without it.
    let issuers = client_of(&context, None, timeout)?.issuers().await?.issuers;
    let previous = files.load().ok().flatten().map(|login| login.issuer.name);
    let issuer = choose(issuers, wanted, previous)?;

    let prompt = |page: &str, code: &str| {
        output.note(&output.escaped(&format!("to log in, open {page} and enter or confirm the code {code}")));
    };
    let logging_in = async { Oauth::discover(&issuer).await?.log_in(prompt).await };
    let grant = logging_in.await.map_err(|error| {
        CliError::Failed(format!(
            "cannot log in at the issuer `{}` as the client `{}`: {error}",
            issuer.name, issuer.client_id
        ))
    })?;

    // A login that the cluster rejects must not replace one that works.
    let caller = client_of(&context, Some(&grant.token), timeout)?.whoami().await?;
    if grant.refresh_token.is_none() {
        output.note("the issuer has sent no refresh token, so this login ends when its token expires");
    }
    files.create(&Login::new(issuer, grant)).await.map_err(|error| cannot_write(&files, &error))?;

    // The file of contexts may have changed while the user was in the browser.
    let mut all = Contexts::load()?;
    let token_file = files.token.to_string_lossy().into_owned();
    let replaced = all.get(&name)?.token_file.replace(token_file.clone());
    all.save()?;

    output.print_response(&caller, || format!("logged in as {}", caller.name));
    if let Some(replaced) = replaced.filter(|replaced| *replaced != token_file) {
        output.note(&output.escaped(&format!("the context {name} no longer uses the token in {replaced}")));
    }
    if caller.roles == ["anonymous"] {
        output.note("no role lists you or your groups yet; `balsa whoami` shows the names that an administrator needs");
    }
    if let Some(variable) =
        ["BALSA_TOKEN", "BALSA_TOKEN_FILE"].into_iter().find(|name| set_variable(name).is_some())
    {
        output.note(&format!("{variable} takes precedence over this login; unset it"));
    }
    Ok(())
}

pub(super) async fn log_out(output: &Output) -> Result<(), CliError> {
    let (name, files) = selected_context()?;
    let had_token = files.token.exists();
    let was_logged_in = end_login(output, &files).await? || had_token;

    let mut all = Contexts::load()?;
    if all.get(&name)?.token_file.take_if(|file| files.token == *file).is_some() {
        all.save()?;
    }
    let receipt = if was_logged_in { "logged out" } else { "was not logged in" };
    output.print_response(&json!({ "logged_out": was_logged_in }), || receipt.to_owned());
    Ok(())
}

/// Deletes a login, and revokes its refresh token if possible. Returns whether there was one.
pub(super) async fn end_login(output: &Output, files: &LoginFiles) -> Result<bool, CliError> {
    let Some(login) = files.remove().await.map_err(|error| cannot_write(files, &error))? else {
        return Ok(false);
    };
    let Some(refresh_token) = &login.refresh_token else { return Ok(true) };

    let revoking = async { Oauth::discover(&login.issuer).await?.revoke(refresh_token).await };
    if let Err(error) = revoking.await {
        let issuer = &login.issuer.name;
        let warning = format!(
            "warning: the refresh token is deleted here, but the issuer `{issuer}` has not revoked it: {error}"
        );
        output.note(&output.escaped(&warning));
    }
    Ok(true)
}

/// Prints the token that other commands would send. That of a login has at least half of its lifetime left.
pub(super) async fn print_token(output: &Output) -> Result<(), CliError> {
    if let Some(token_file) = login::token_file_in_use()
        && let Err(why) = login::renew(token_file.clone(), Renewal::Due).await
    {
        let Ok(Some(login)) = (LoginFiles { token: token_file }).load() else {
            return Err(CliError::Failed(format!("{why}; run `balsa login` again")));
        };
        if login.has_expired() {
            return Err(CliError::Failed(format!("the token has expired. {why}")));
        }
        output.note(&output.escaped(&format!("warning: the token expires soon. {why}")));
    }

    let source = Token::from_environment(DEFAULTS.get());
    source.check().map_err(|error| CliError::Usage(error.to_string()))?;
    let missing = || CliError::Usage("there is no token; run `balsa login`, or set BALSA_TOKEN".to_owned());
    let token = source.current().ok_or_else(missing)?;
    output.print_response(&json!({ "token": token }), || token.clone());
    Ok(())
}

/// Returns the name of the context in use, and the files of its login.
fn selected_context() -> Result<(String, LoginFiles), CliError> {
    let name = Connection::current().and_then(|connection| connection.context.clone());
    name.and_then(|name| LoginFiles::of_context(&name).map(|files| (name, files))).ok_or_else(|| {
        CliError::Usage(
            "a login belongs to a context; select one with --context NAME, or first run `balsa --endpoints URL context add NAME`"
                .to_owned(),
        )
    })
}

/// Creates a client for the context's own endpoints, with `token` instead of the context's.
fn client_of(context: &Context, token: Option<&str>, timeout: Duration) -> Result<Client, CliError> {
    let builder = Context { token_file: None, ..context.clone() }.builder()?.timeout(timeout);
    let builder = context.cluster.iter().fold(builder, Builder::expect_cluster);
    token
        .into_iter()
        .fold(builder, Builder::token)
        .build()
        .map_err(|error| CliError::Usage(error.to_string()))
}

/// Returns the issuer that the user has named, or else that of the previous login, or else the only one.
fn choose(
    mut issuers: Vec<Issuer>,
    wanted: Option<String>,
    previous: Option<String>,
) -> Result<Issuer, CliError> {
    let position = |name: &String| issuers.iter().position(|issuer| issuer.name == *name);
    let chosen = match &wanted {
        Some(name) => position(name),
        None => previous.as_ref().and_then(position).or((issuers.len() == 1).then_some(0)),
    };
    if let Some(chosen) = chosen {
        return Ok(issuers.swap_remove(chosen));
    }

    let names: Vec<&str> = issuers.iter().map(|issuer| &issuer.name[..]).collect();
    Err(CliError::Usage(match (&names[..], wanted) {
        ([], _) => {
            "this cluster has no identity provider; an administrator adds one with the setting `issuers`"
                .to_owned()
        }
        (_, Some(wanted)) => format!("this cluster has no issuer `{wanted}`; it has {}", names.join(", ")),
        (_, None) => {
            format!("this cluster has the issuers {}; choose one with `balsa login ISSUER`", names.join(", "))
        }
    }))
}

fn cannot_write(files: &LoginFiles, error: &io::Error) -> CliError {
    CliError::Failed(format!("cannot change the login in {}: {error}", files.token.display()))
}
