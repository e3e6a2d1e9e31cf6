//! The roles and prefix rules that the StatefulSet declares, and the record of the roles' names in the
//! bootstrap marker's ConfigMap.
//!
//! Both are annotations of the StatefulSet itself, not of its Pod template, so a change restarts no Pod.

use super::api::PatchOutcome;
use super::{Api, ApiError};
use serde_json::json;
use std::collections::BTreeSet;

/// The ConfigMap's field with the comma-separated names.
const RECORD: &str = "roles";

/// The StatefulSet's annotations, as JSON.
#[derive(Debug, Default)]
pub struct Declarations {
    /// The roles by name.
    pub roles: Option<String>,
    /// The rules by prefix.
    pub prefixes: Option<String>,
}

/// The names of the roles that a leader may have created from the annotation.
#[derive(Debug)]
pub struct RoleRecord {
    /// The roles' names.
    pub names: BTreeSet<String>,
    /// The ConfigMap's `resourceVersion` when it was read.
    version: String,
}

impl Api {
    /// Returns the roles and prefix rules that the StatefulSet declares.
    pub async fn declarations(&self) -> Result<Declarations, ApiError> {
        let mut annotations = self.object(&self.stateful_set_path()?).await?.metadata.annotations;
        Ok(Declarations {
            roles: annotations.remove("balsa.kv/roles"),
            prefixes: annotations.remove("balsa.kv/prefixes"),
        })
    }

    /// Reads the record of declared roles.
    pub async fn role_record(&self) -> Result<RoleRecord, ApiError> {
        let mark = self.object(&self.mark_path()?).await?;
        let names = mark.get(RECORD).iter().flat_map(|names| names.split(',')).map(str::to_owned).collect();
        Ok(RoleRecord { names, version: mark.metadata.resource_version })
    }

    /// Records `names`. Fails if the ConfigMap has changed since `read` was fetched.
    pub async fn replace_role_record(
        &self,
        read: &RoleRecord,
        names: &BTreeSet<String>,
    ) -> Result<(), ApiError> {
        let names = Vec::from_iter(names.clone()).join(",");
        let patch = json!({"metadata": {"resourceVersion": read.version}, "data": {RECORD: names}});
        match self.patch(&self.mark_path()?, patch).await? {
            PatchOutcome::Done => Ok(()),
            PatchOutcome::Conflict => Err(ApiError::Conflict(self.mark_name())),
        }
    }
}
