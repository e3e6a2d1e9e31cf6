//! The connection of a command: its endpoints, its credentials and the cluster that it expects.
//!
//! It is resolved once, from the flags, the variables and a [context](super::context), in that order. Every client of the process
//! uses it, and so does every child process.

use super::context::{Context, Contexts};
use super::error::CliError;
use crate::credentials::{DEFAULTS, Defaults, set_variable};
use crate::transport::ExpectedCluster;
use balsa_wire::address;
use std::ffi::OsString;
use std::path::Path;
use std::sync::{Arc, OnceLock};

/// The endpoints if nothing names any.
pub(super) const DEFAULT_ENDPOINTS: &str = "http://127.0.0.1:3000";
/// The variable that marks `BALSA_ENDPOINTS` as set by a parent command. It has the parent's context, a space, and its endpoints.
const PARENT: &str = "BALSA_PARENT_CONNECTION";

static RESOLVED: OnceLock<Connection> = OnceLock::new();

/// The flags that choose a connection.
pub(super) struct Flags<'a> {
    pub(super) endpoints: Option<&'a str>,
    pub(super) context: Option<&'a str>,
    pub(super) cluster: Option<&'a str>,
}

pub(super) struct Connection {
    pub(super) endpoints: String,
    /// The name of the context in use.
    pub(super) context: Option<String>,
    /// The endpoints that the context and the variables would give without `--endpoints`.
    implied_endpoints: String,
    /// The variables that make a child process use this connection. An absent value removes one.
    variables: Vec<(&'static str, Option<OsString>)>,
}

impl Connection {
    /// Returns the connection of this process, unless its command contacts no cluster.
    pub(super) fn current() -> Option<&'static Connection> {
        RESOLVED.get()
    }

    /// Resolves the connection of this process, and adds to `warnings`.
    pub(super) fn resolve(
        flags: &Flags<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<&'static Connection, CliError> {
        let named =
            flags.context.map(|name| name.trim().to_owned()).or_else(|| set_variable("BALSA_CONTEXT"));
        let from_variable = endpoints_variable(named.as_deref());
        let given = flags.endpoints.map(str::to_owned).or(from_variable.clone());
        // The current context applies only if no endpoints are given.
        let selected =
            if named.is_some() || given.is_none() { Contexts::load()?.select(named)? } else { None };
        let (name, context) = selected.unzip();
        let saved = context.as_ref().map(|context| context.endpoints.clone());
        let implied_endpoints =
            from_variable.or(saved.clone()).unwrap_or_else(|| DEFAULT_ENDPOINTS.to_owned());
        let endpoints = given.unwrap_or_else(|| implied_endpoints.clone());

        DEFAULTS.get_or_init(|| defaults(flags, &endpoints, name.as_deref(), context));
        let variables = variables(name.as_deref(), Some(&endpoints).filter(|it| Some(*it) != saved.as_ref()));
        let connection = Connection { endpoints, context: name, implied_endpoints, variables };
        warnings.extend(connection.empty_variables(flags));
        Ok(RESOLVED.get_or_init(|| connection))
    }

    /// Returns the endpoints if a suggested command must repeat them to reach the same cluster.
    pub(super) fn explicit_endpoints(&self) -> Option<&str> {
        (self.endpoints != self.implied_endpoints).then_some(&self.endpoints)
    }

    /// Warns about variables that are set but empty, and so leave the choice of the cluster to a default.
    fn empty_variables(&self, flags: &Flags<'_>) -> impl Iterator<Item = String> {
        let has_flag = flags.endpoints.or(flags.context).is_some();
        let unused =
            [("BALSA_CONTEXT", has_flag), ("BALSA_ENDPOINTS", has_flag), ("BALSA_EXPECTED_CLUSTER", false)];
        let is_empty =
            |name| std::env::var(name).is_ok_and(|text| address::endpoints(&text).next().is_none());
        unused.into_iter().filter(move |(name, is_unused)| !is_unused && is_empty(*name)).map(|(name, _)| {
            let context = self.context.as_ref().map(|name| format!(", context {name}")).unwrap_or_default();
            format!(
                "{name} is set but empty, so it is ignored; this command uses {}{context}",
                self.endpoints
            )
        })
    }
}

/// Makes a child process use the connection of this process.
pub(crate) fn pass_to(command: &mut std::process::Command) {
    for (name, value) in Connection::current().iter().flat_map(|connection| &connection.variables) {
        match value {
            Some(value) => command.env(name, value),
            None => command.env_remove(name),
        };
    }
}

/// Returns the value of `BALSA_ENDPOINTS`, unless a parent has set it and this command names another context.
fn endpoints_variable(context: Option<&str>) -> Option<String> {
    let endpoints =
        set_variable("BALSA_ENDPOINTS").filter(|text| address::endpoints(text).next().is_some())?;
    let parent = std::env::var(PARENT).unwrap_or_default();
    let is_superseded = parent.split_once(' ').is_some_and(|(parents_context, parents_endpoints)| {
        parents_endpoints == endpoints && context.is_some_and(|context| context != parents_context)
    });
    (!is_superseded).then_some(endpoints)
}

fn defaults(flags: &Flags<'_>, endpoints: &str, name: Option<&str>, context: Option<Context>) -> Defaults {
    let given = flags.cluster.map(str::to_owned).or_else(|| set_variable("BALSA_EXPECTED_CLUSTER"));
    let Some(Context { endpoints: saved, ca, mut token_file, cluster }) = context else {
        return Defaults { expected_cluster: given.map(ExpectedCluster::new), ..Defaults::default() };
    };
    let mut expected = given.or(cluster.clone()).map(ExpectedCluster::new);
    // A context's token is for its cluster only, so other endpoints than its own must show that they belong to it.
    let is_elsewhere =
        address::endpoints(endpoints).any(|one| address::endpoints(&saved).all(|own| own != one));
    match &mut expected {
        Some(expected) if Some(&expected.id) == cluster.as_ref() => {
            expected.context = name.map(str::to_owned);
            expected.proven = (is_elsewhere && token_file.is_some()).then(Arc::default);
        }
        Some(_) if is_elsewhere => token_file = None,
        Some(_) | None => {}
    }
    Defaults { ca, token_file, expected_cluster: expected }
}

/// Returns the variables for a child process. `endpoints` is absent if they are the context's.
fn variables(context: Option<&str>, endpoints: Option<&String>) -> Vec<(&'static str, Option<OsString>)> {
    let endpoints = endpoints.map(|list| Vec::from_iter(address::endpoints(list)).join(","));
    let mut all = vec![("BALSA_CONTEXT", context.map(OsString::from))];
    // The user's own variable keeps its meaning.
    if endpoints != set_variable("BALSA_ENDPOINTS") {
        let parent =
            endpoints.as_ref().map(|endpoints| format!("{} {endpoints}", context.unwrap_or_default()));
        all.extend([
            ("BALSA_ENDPOINTS", endpoints.map(OsString::from)),
            (PARENT, parent.map(OsString::from)),
        ]);
    }
    // The child may change its directory or its home.
    let files = ["BALSA_CA", "BALSA_TOKEN_FILE"].map(|name| (name, set_variable(name).map(Into::into)));
    for (name, file) in files.into_iter().chain([("BALSA_CONTEXTS_FILE", context.and(Contexts::path()))]) {
        if let Some(file) =
            file.and_then(|file| std::path::absolute(file).ok()).filter(|file| Path::is_file(file))
        {
            all.push((name, Some(file.into())));
        }
    }
    all
}
