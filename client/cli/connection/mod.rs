//! The connection of a command: its endpoints, its credentials and the cluster that it expects.
//!
//! It is resolved once, from the flags, the variables and a [context](context_file), in that order. Every
//! client of the process uses it, and so does every child process.

pub(super) mod context_file;
pub(super) mod login;
pub(super) mod oauth;

use super::error::CliError;
use balsa_client::internal::ExpectedCluster;
use balsa_client::internal::{DEFAULTS, Defaults, Renew, set_variable};
use balsa_wire::{address, environment};
use context_file::{Context, Contexts};
use login::Renewal;
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The endpoints if nothing names any.
pub(super) const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:3000";
/// The variable that marks `BALSA_ENDPOINTS` as set by a parent command. It has the parent's context, a
/// space, and its endpoints.
const PARENT: &str = "BALSA_PARENT_CONNECTION";

static RESOLVED: OnceLock<Connection> = OnceLock::new();

/// The flags that choose a connection.
pub(super) struct Flags<'a> {
    pub(super) endpoints: Option<&'a str>,
    pub(super) context: Option<&'a str>,
    pub(super) cluster: Option<&'a str>,
}

/// The resolved connection of this process.
pub(super) struct Connection {
    pub(super) endpoints: String,
    /// The name of the context in use.
    pub(super) context: Option<String>,
    /// The endpoints that the context had when this process started.
    context_endpoints: Option<String>,
    /// The endpoints that the context and the user's own variables would give.
    implied_endpoints: String,
    /// The variables that make a child process use this connection. An absent value removes one.
    variables: Vec<(&'static str, Option<OsString>)>,
}

impl Connection {
    /// Returns the connection of this process, unless its command contacts no cluster.
    pub(super) fn current() -> Option<&'static Connection> {
        RESOLVED.get()
    }

    /// Resolves the connection of this process.
    pub(super) fn resolve(flags: &Flags<'_>) -> Result<&'static Connection, CliError> {
        let named =
            flags.context.map(|name| name.trim().to_owned()).or_else(|| set_variable("BALSA_CONTEXT"));
        let variable =
            set_variable("BALSA_ENDPOINTS").filter(|text| address::endpoints(text).next().is_some());

        // Endpoints that a parent command has set give way if this command names another context.
        let parents_context = variable.as_deref().and_then(context_of_parent);
        let is_superseded =
            parents_context.as_ref().zip(named.as_ref()).is_some_and(|(parents, own)| parents != own);
        let given = flags.endpoints.map(str::to_owned).or(variable.clone().filter(|_| !is_superseded));

        let is_chosen = named.is_some() || given.is_some();
        environment::check_choice_of_cluster(std::env::vars_os(), is_chosen).map_err(CliError::Usage)?;

        // The current context applies only if no endpoints are given.
        let selected =
            if named.is_some() || given.is_none() { Contexts::load()?.select(named)? } else { None };
        let (name, context) = selected.unzip();
        let saved = context.as_ref().map(|context| context.endpoints.clone());

        let or_saved = |endpoints: Option<String>| {
            endpoints.or_else(|| saved.clone()).unwrap_or_else(|| DEFAULT_ENDPOINTS.to_owned())
        };
        let endpoints = or_saved(given);
        let implied_endpoints = or_saved(variable.filter(|_| parents_context.is_none()));

        DEFAULTS.get_or_init(|| defaults(flags, &endpoints, name.as_deref(), context));
        let variables = variables(name.as_deref(), &endpoints);
        let connection =
            Connection { endpoints, context: name, context_endpoints: saved, implied_endpoints, variables };
        Ok(RESOLVED.get_or_init(|| connection))
    }

    /// Returns the endpoints if a suggested command must repeat them to reach the same cluster.
    pub(super) fn explicit_endpoints(&self) -> Option<&str> {
        (self.endpoints != self.implied_endpoints).then_some(&self.endpoints)
    }
}

/// Rereads the context, and expects the cluster that `balsa context accept` has recorded since. Returns its
/// ID if it is new.
///
/// Only a command that can start over may call this, because revisions and locks mean nothing in another
/// cluster.
pub(super) fn adopt_accepted_cluster() -> Option<String> {
    if set_variable("BALSA_EXPECTED_CLUSTER").is_some() {
        return None;
    }
    let expected = DEFAULTS.get()?.expected_cluster.as_ref()?;
    let context = Contexts::load().ok()?.contexts.remove(expected.context.as_ref()?)?;

    // With other endpoints, the context's name was reused for an unrelated cluster.
    if Connection::current()?.context_endpoints != Some(context.endpoints) {
        return None;
    }
    let accepted = context.cluster.filter(|id| *id != expected.id())?;
    expected.accept(accepted.clone());
    Some(accepted)
}

/// Makes a child process use the connection of this process, except for the variables that `command` already
/// sets or removes.
pub(super) fn pass_to(command: &mut std::process::Command) {
    for (name, value) in Connection::current().iter().flat_map(|connection| &connection.variables) {
        if command.get_envs().any(|(own, _)| own == *name) {
            continue;
        }
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

/// If a parent command has set `BALSA_ENDPOINTS` to `endpoints`, returns the name of its context, which is
/// empty if it has none. A child that names another context ignores those endpoints.
fn context_of_parent(endpoints: &str) -> Option<String> {
    let parent = std::env::var(PARENT).ok()?;
    parent.split_once(' ').filter(|(_, parents)| *parents == endpoints).map(|(context, _)| context.to_owned())
}

/// Returns the credentials and the expected cluster for every client of this process.
fn defaults(flags: &Flags<'_>, endpoints: &str, name: Option<&str>, context: Option<Context>) -> Defaults {
    let given = flags.cluster.map(str::to_owned).or_else(|| set_variable("BALSA_EXPECTED_CLUSTER"));
    let renew: Option<Renew> = Some(|token_file| Box::pin(login::renew(token_file, Renewal::Due)));
    let Some(Context { endpoints: saved, ca, mut token_file, cluster }) = context else {
        return Defaults { expected_cluster: given.map(ExpectedCluster::new), renew, ..Defaults::default() };
    };
    let mut expected = given.or(cluster.clone()).map(ExpectedCluster::new);

    // A context's token is for its cluster only, so other endpoints than its own must show that they belong
    // to it.
    let is_elsewhere =
        address::endpoints(endpoints).any(|one| address::endpoints(&saved).all(|own| own != one));
    match &mut expected {
        Some(expected) if Some(expected.id()) == cluster => {
            expected.context = name.map(str::to_owned);
            expected.proven = (is_elsewhere && token_file.is_some()).then(Arc::default);
        }
        Some(_) if is_elsewhere => token_file = None,
        Some(_) | None => {}
    }
    Defaults { ca, token_file, expected_cluster: expected, renew }
}

/// Returns the variables for a child process.
fn variables(context: Option<&str>, endpoints: &str) -> Vec<(&'static str, Option<OsString>)> {
    let mut all = vec![("BALSA_CONTEXT", context.map(OsString::from))];
    // The user's own variable keeps its meaning.
    if set_variable("BALSA_ENDPOINTS").as_deref() != Some(endpoints) {
        let endpoints = Vec::from_iter(address::endpoints(endpoints)).join(",");
        let parent = format!("{} {endpoints}", context.unwrap_or_default());
        all.extend([("BALSA_ENDPOINTS", Some(endpoints.into())), (PARENT, Some(parent.into()))]);
    }

    // The child may change its directory or its home.
    let files = ["BALSA_CA", "BALSA_TOKEN_FILE"].map(|name| (name, set_variable(name).map(Into::into)));
    for (name, file) in files.into_iter().chain([("BALSA_CONTEXTS_FILE", context.and(Contexts::path()))]) {
        let file = file.and_then(|file| std::path::absolute(file).ok());
        if let Some(file) = file.filter(|file| Path::is_file(file)) {
            all.push((name, Some(file.into())));
        }
    }
    all
}
