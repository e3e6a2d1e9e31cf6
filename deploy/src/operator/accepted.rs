//! The configuration that last passed validation.

use crate::resource::{BalsaCluster, ClusterSpec};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// A spec with the Pod template that was built from it. Later operators must be able to read this format.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
#[serde(rename_all = "camelCase")]
pub(super) struct Accepted {
    pub(super) spec: ClusterSpec,
    pub(super) template: PodTemplateSpec,
    pub(super) initial_size: u32,
    pub(super) default_image: String,
    /// A hash of the data that the Pods read from each Secret at startup.
    pub(super) secrets: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) pull_secrets: Vec<String>,
    /// The rollout that led here, unless it has succeeded. It is not a field of the status, which an outdated
    /// CRD would drop.
    pub(super) rollout: Option<Rollout>,
}

/// A change of the Pod template that has not succeeded.
#[derive(Serialize, Deserialize, Clone, PartialEq, Debug)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub(super) enum Rollout {
    /// Not all members run the accepted template yet.
    Running {
        last_good: Box<Accepted>,
        /// The Unix time since which an updated Pod has been missing or unready.
        down_since_s: Option<i64>,
    },
    /// The accepted configuration is the last good one again, because the template with this hash failed.
    RolledBack {
        template_hash: String,
        why: String,
        /// The value of the retry annotation at the time of the rollback.
        retry: Option<String>,
    },
}

impl Accepted {
    /// Reads the configuration from a resource's status.
    pub(super) fn of(cluster: &BalsaCluster) -> Option<Accepted> {
        serde_json::from_str(cluster.status.as_ref()?.accepted.as_ref()?).ok()
    }

    /// Returns the nodes' image.
    pub(super) fn image(&self) -> Option<&str> {
        self.template.spec.as_ref()?.containers.first()?.image.as_deref()
    }
}

/// Returns the Secrets that the Pods' variables come from, each with its keys. `None` stands for all keys.
/// Mounted Secrets are not included, because the nodes reload them.
pub(super) fn secret_references(template: &PodTemplateSpec) -> BTreeMap<String, Vec<Option<&str>>> {
    let mut references: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for container in template.spec.iter().flat_map(|spec| &spec.containers) {
        let sources = container.env.iter().flatten().filter_map(|variable| variable.value_from.as_ref());
        for secret in sources.filter_map(|source| source.secret_key_ref.as_ref()) {
            references.entry(secret.name.clone()).or_default().push(Some(secret.key.as_str()));
        }
        for secret in container.env_from.iter().flatten().filter_map(|source| source.secret_ref.as_ref()) {
            references.entry(secret.name.clone()).or_default().push(None);
        }
    }

    // An invalid name must not become part of a URL. The API server reports it for the Pod instead.
    references.retain(|name, _| {
        name.starts_with(char::is_alphanumeric)
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-.".contains(c))
    });
    references
}

/// Returns a short hash that is the same in every build.
pub(super) fn hash(mut value: Value) -> String {
    value.sort_all_objects();
    let sha256 = digest(&SHA256, value.to_string().as_bytes());
    sha256.as_ref()[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}
