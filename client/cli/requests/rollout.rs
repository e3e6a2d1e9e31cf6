//! The keys of a rollout's folder: `state`, and a leased key below `instances/` for each instance.

mod presence;
mod state;

pub(crate) use presence::Presence;
pub(crate) use state::{Decision, State, Variables, Version};

use super::keys;
use crate::error::CliError;
use balsa_client::Client;
use balsa_wire::problem::Code;
use std::collections::BTreeMap;

const STATE: &str = "state";
const INSTANCES: &str = "instances/";

pub(crate) struct Rollout<'a> {
    pub(crate) client: &'a Client,
    pub(crate) folder: &'a str,
}

/// A rollout at one revision.
pub(crate) struct Observation {
    pub(crate) revision: u64,
    /// The state, including the consequences of a lost instance. It has no prefixes if the folder is new.
    pub(crate) state: State,
    /// The version with which each instance has last passed or started.
    pub(crate) instances: BTreeMap<String, Option<Version>>,
    stored: State,
    /// The revision of the key `state`, or 0 if it does not exist.
    stored_revision: u64,
}

impl Rollout<'_> {
    pub(crate) async fn observe(&self) -> Result<Observation, CliError> {
        let (items, revision) = keys::read(self.client, self.folder, None).await?;

        let (mut stored, mut stored_revision) = (State::default(), 0);
        let mut instances = BTreeMap::new();
        for item in keys::relative(items, self.folder) {
            let is_foreign = |_| {
                let key = format!("{}{}", self.folder, item.key);
                CliError::Failed(format!(
                    "`{key}` does not belong to a rollout, which needs a folder of its own"
                ))
            };
            if item.key == STATE {
                (stored, stored_revision) = (item.json().map_err(is_foreign)?, item.revision);
            } else if let Some(name) = item.key.strip_prefix(INSTANCES) {
                instances.insert(name.to_owned(), item.json().map_err(is_foreign)?);
            }
        }

        let mut state = stored.clone();
        state.notice_loss(|instance| instances.contains_key(instance));
        Ok(Observation { revision, state, instances, stored, stored_revision })
    }

    /// Stores the observation's state if it has changed. Returns `false` on a conflict.
    pub(crate) async fn save(&self, observation: &Observation) -> Result<bool, CliError> {
        if observation.state == observation.stored {
            return Ok(true);
        }
        self.replace(&observation.state, observation.stored_revision).await
    }

    /// Creates the state unless it exists. In either case, fails without the permission to write it.
    pub(crate) async fn create(&self, prefixes: &[String]) -> Result<(), CliError> {
        self.replace(&State::new(prefixes), 0).await.map(drop)
    }

    /// Returns the version of the settings at the revision of an observation, without reading their values.
    pub(crate) async fn latest(&self, observation: &Observation) -> Result<Version, CliError> {
        let mut revisions = Vec::new();
        for prefix in &observation.state.prefixes {
            let items = self.client.range().prefix(prefix).keys_only().revision(observation.revision).await?;
            revisions.extend(items.iter().map(|item| item.revision));
        }
        Ok(Version::new(&revisions, observation.revision))
    }

    async fn replace(&self, state: &State, revision: u64) -> Result<bool, CliError> {
        let put = self.client.put(format!("{}{STATE}", self.folder), state);
        let put = if revision == 0 { put.if_absent() } else { put.if_revision(revision) };
        match put.await {
            Ok(_) => Ok(true),
            Err(error) if error.cause().code() == Some(Code::PreconditionFailed) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
