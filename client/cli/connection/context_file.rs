//! Named contexts: the endpoints, credentials and expected ID of a cluster, in a file that the Python and
//! TypeScript clients read too.

use crate::error::CliError;
use balsa_client::internal::set_variable;
use balsa_client::{AtomicFile, Builder, Client};
use balsa_wire::address;
use balsa_wire::text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

/// The contents of the file.
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Contexts {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) current: Option<String>,
    #[serde(default)]
    pub(crate) contexts: BTreeMap<String, Context>,
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Context {
    pub(crate) endpoints: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ca: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token_file: Option<String>,
    /// The ID of the only cluster that may serve requests.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster: Option<String>,
}

impl Contexts {
    /// Reads the file. A missing file has no contexts.
    pub(crate) fn load() -> Result<Contexts, CliError> {
        let Some(path) = Contexts::path().filter(|path| path.exists()) else {
            return Ok(Contexts::default());
        };
        let invalid =
            |why: &dyn std::fmt::Display| CliError::Usage(format!("cannot read {}: {why}", path.display()));

        let bytes = std::fs::read(&path).map_err(|error| invalid(&error))?;
        let text = text::decode(&bytes).ok_or_else(|| invalid(&"it is not UTF-8"))?;
        let text = text.trim();
        serde_json::from_str(if text.is_empty() { "{}" } else { text }).map_err(|error| invalid(&error))
    }

    pub(crate) fn save(&self) -> Result<(), CliError> {
        let path =
            Contexts::path().ok_or_else(|| CliError::Usage("set HOME or BALSA_CONTEXTS_FILE".to_owned()))?;
        let write = || {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            let mut file = AtomicFile::create_private(&path)?;
            writeln!(file, "{}", serde_json::to_string_pretty(self)?)?;
            file.finish()
        };
        write().map_err(|error| CliError::Failed(format!("cannot write {}: {error}", path.display())))
    }

    pub(crate) fn get(&mut self, name: &str) -> Result<&mut Context, CliError> {
        let missing =
            || CliError::Usage(format!("there is no context `{name}`; `balsa context list` shows them"));
        self.contexts.get_mut(name).ok_or_else(missing)
    }

    /// Returns the context `named`, or else the current one, if any.
    pub(crate) fn select(mut self, named: Option<String>) -> Result<Option<(String, Context)>, CliError> {
        let Some(name) = named.or(self.current.take()) else { return Ok(None) };
        let context = self.get(&name)?.clone();
        Ok(Some((name, context)))
    }

    pub(crate) fn path() -> Option<PathBuf> {
        let home = || Some(PathBuf::from(set_variable("HOME")?).join(".config"));
        let config = || set_variable("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home);
        let default = || Some(config()?.join("balsa/contexts.json"));
        set_variable("BALSA_CONTEXTS_FILE").map(PathBuf::from).or_else(default)
    }
}

impl Context {
    /// Starts a client with this context's endpoints and credentials, whatever the variables say.
    pub(crate) fn builder(&self) -> Result<Builder, CliError> {
        let mut builder = Client::builder()
            .endpoints(address::endpoints(&self.endpoints))
            .without_default_token()
            .for_other_cluster();
        if let Some(file) = &self.ca {
            let pem = std::fs::read(file)
                .map_err(|error| CliError::Usage(format!("cannot read {file}: {error}")))?;
            builder = builder.ca(pem);
        }
        Ok(self.token_file.iter().fold(builder, Builder::token_file))
    }
}

/// Creates a client for another context, or for endpoints with the credentials in the variables.
pub(crate) fn connect(other: &str, timeout: Duration) -> Result<Client, CliError> {
    // The name of a context has no colon.
    let builder = if other.contains(':') {
        Client::builder().endpoints(address::endpoints(other)).for_other_cluster()
    } else {
        let context = Contexts::load()?.get(other)?.clone();
        context.cluster.iter().fold(context.builder()?, Builder::expect_cluster)
    };
    builder.timeout(timeout).build().map_err(|error| CliError::Usage(error.to_string()))
}
