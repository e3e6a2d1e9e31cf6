//! Named contexts: the endpoints, credentials and expected ID of a cluster, in a file that the Python and TypeScript clients read
//! too.
//!
//! A context supplies the settings that no flag or variable sets. The current context applies only if no endpoints are given, so
//! that its token never reaches another cluster by accident.

use super::error::CliError;
use crate::credentials::{FALLBACKS, set_variable};
use crate::{AtomicFile, Builder, Client};
use balsa_wire::address;
use balsa_wire::text::{BYTE_ORDER_MARK, decoded};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

/// The context that this process uses, with its name.
static SELECTED: OnceLock<(String, Context)> = OnceLock::new();

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Contexts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) current: Option<String>,
    #[serde(default)]
    pub(super) contexts: BTreeMap<String, Context>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Context {
    pub(super) endpoints: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) ca: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) token_file: Option<String>,
    /// The ID of the only cluster that may be written to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) cluster: Option<String>,
}

impl Contexts {
    /// Reads the file. A missing file has no contexts.
    pub(super) fn load() -> Result<Contexts, CliError> {
        let Some(path) = path().filter(|path| path.exists()) else { return Ok(Contexts::default()) };
        let invalid =
            |why: &dyn std::fmt::Display| CliError::Usage(format!("cannot read {}: {why}", path.display()));
        let text = decoded(std::fs::read(&path).map_err(|error| invalid(&error))?)
            .ok_or_else(|| invalid(&"not text"))?;
        let text = text.trim_start_matches(BYTE_ORDER_MARK).trim();
        serde_json::from_str(if text.is_empty() { "{}" } else { text }).map_err(|error| invalid(&error))
    }

    pub(super) fn save(&self) -> Result<(), CliError> {
        let path = path().ok_or_else(|| CliError::Usage("set HOME or BALSA_CONTEXTS_FILE".to_owned()))?;
        let write = || {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            let mut file = AtomicFile::create_private(&path)?;
            writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
            file.finish()
        };
        write().map_err(|error| CliError::Failed(format!("cannot write {}: {error}", path.display())))
    }

    pub(super) fn get(&mut self, name: &str) -> Result<&mut Context, CliError> {
        let missing =
            || CliError::Usage(format!("there is no context `{name}`; `balsa context list` shows them"));
        self.contexts.get_mut(name).ok_or_else(missing)
    }
}

impl Context {
    /// Starts a client with this context's endpoints and credentials, whatever the variables say.
    pub(super) fn builder(&self) -> Result<Builder, CliError> {
        let mut builder =
            Client::builder().endpoints(address::endpoints(&self.endpoints)).without_default_token();
        if let Some(file) = &self.ca {
            builder = builder.ca(std::fs::read(file)
                .map_err(|error| CliError::Usage(format!("cannot read {file}: {error}")))?);
        }
        Ok(self.token_file.iter().fold(builder, Builder::token_file))
    }
}

/// Makes this process use the context `named`, or else the current one unless `has_endpoints`. Returns the context's endpoints.
pub(super) fn select(named: Option<&str>, has_endpoints: bool) -> Result<Option<String>, CliError> {
    if named.is_none() && has_endpoints {
        return Ok(None);
    }
    let mut all = Contexts::load()?;
    let Some(name) = named.map(str::to_owned).or(all.current.clone()) else { return Ok(None) };
    let context = all.get(&name)?.clone();
    let Context { endpoints, ca, token_file, cluster } = SELECTED.get_or_init(|| (name, context)).1.clone();
    let settings = [("BALSA_CA", ca), ("BALSA_TOKEN_FILE", token_file), ("BALSA_EXPECTED_CLUSTER", cluster)];
    FALLBACKS.get_or_init(|| settings.into_iter().filter_map(|(name, value)| Some((name, value?))).collect());
    Ok(Some(endpoints))
}

/// Returns the name of the context that this process uses.
pub(super) fn selected() -> Option<&'static str> {
    SELECTED.get().map(|(name, _)| name.as_str())
}

/// Returns the endpoints of the context that this process uses.
pub(super) fn endpoints() -> Option<String> {
    SELECTED.get().map(|(_, context)| context.endpoints.clone())
}

/// Returns the cluster that the context of this process expects.
pub(super) fn expected_cluster() -> Option<&'static str> {
    SELECTED.get()?.1.cluster.as_deref()
}

/// Returns the variable that makes a child process use the same context.
pub(super) fn inherited() -> Option<(&'static str, &'static str)> {
    selected().map(|name| ("BALSA_CONTEXT", name))
}

/// Creates a client for another context, or for endpoints with this process's credentials. Also returns the expected cluster.
pub(super) fn connect(other: &str, timeout: Duration) -> Result<(Client, Option<String>), CliError> {
    let (builder, expected) = if other.contains(':') {
        (Client::builder().endpoints(address::endpoints(other)), None)
    } else {
        let context = Contexts::load()?.get(other)?.clone();
        (context.builder()?, context.cluster)
    };
    Ok((builder.timeout(timeout).build().map_err(|error| CliError::Usage(error.to_string()))?, expected))
}

fn path() -> Option<PathBuf> {
    let home = || Some(PathBuf::from(set_variable("HOME")?).join(".config"));
    let default = || {
        Some(set_variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?.join("balsa/contexts.json"))
    };
    set_variable("BALSA_CONTEXTS_FILE").map(PathBuf::from).or_else(default)
}
