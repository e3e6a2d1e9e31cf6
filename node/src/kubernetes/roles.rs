//! The RBAC roles that the StatefulSet declares, and the record of their names in the bootstrap marker's ConfigMap.
//!
//! The roles are an annotation of the StatefulSet itself, not of its Pod template, so a change restarts no Pod.

use super::api::PatchOutcome;
use super::{Api, ApiError};
use serde_json::json;
use std::collections::BTreeSet;

const ANNOTATION: &str = "balsa.kv/roles";
/// The ConfigMap's field with the comma-separated names.
const RECORD: &str = "roles";

/// The names of the roles that a leader may have created from the annotation.
#[derive(Debug)]
pub struct RoleRecord {
    /// The roles' names.
    pub names: BTreeSet<String>,
    /// The ConfigMap's `resourceVersion` when it was read.
    version: String,
}

impl Api {
    /// Returns the roles that the StatefulSet declares, as JSON, or `None` if it has no such annotation.
    pub async fn declared_roles(&self) -> Result<Option<String>, ApiError> {
        let mut set = self.object(&self.stateful_set_path()?).await?;
        Ok(set.metadata.annotations.remove(ANNOTATION))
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
