//! The declared RBAC roles.
//!
//! The leader follows an annotation of the StatefulSet, so a change of roles restarts nothing. The Pod
//! template has only what a node must know at startup: whether it needs a cluster key, and whether a new
//! cluster requires authentication. Versions before 0.5.0 do not read the annotation, so their template has
//! all roles.

use super::{CONTAINER, Installation, split_image};
use k8s_openapi::DeepMerge;
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// The StatefulSet's annotation with the roles, as JSON.
pub(crate) const ANNOTATION: &str = "balsa.kv/roles";
/// The annotation of a Pod template that leaves the roles to [`ANNOTATION`].
pub(super) const FOLLOWS: &str = "balsa.kv/follows-roles";

impl Installation<'_> {
    /// Returns the roles of the spec, and those that authentication needs.
    pub(crate) fn roles(&self) -> Value {
        let mut roles = json!({});
        if self.spec.security.closed {
            roles = json!({"anonymous": {}, "failover-test": {
                "allow": [{"prefix": "failover-test/", "can": ["read", "write"]}],
                "members": [format!("kubernetes:{}/{}-failover", self.namespace, self.name)],
            }});
        }
        roles.merge_from(json!(self.spec.security.roles));
        roles.sort_all_objects();
        roles
    }

    /// Returns whether `image` reads the annotation. If its tag is no version, that is assumed once the image
    /// changes.
    pub(super) fn reloads_declared_roles(&self, image: &str) -> bool {
        let tag = split_image(image).1.trim_start_matches([':', 'v']);
        version_follows(tag).unwrap_or(self.image_with_inline_roles != Some(image))
    }

    /// Returns the value of `BALSA_ROLES` for `image`.
    pub(super) fn roles_variable(&self, image: &str) -> Option<String> {
        let mut roles = Some(self.roles()).filter(|roles| *roles != json!({}))?;
        if self.reloads_declared_roles(image) {
            roles = if roles.get("anonymous").is_some() { json!({"anonymous": {}}) } else { json!({}) };
        }
        Some(roles.to_string())
    }
}

/// Returns whether a version reads the annotation, or `None` if `version` is no version number.
pub(crate) fn version_follows(version: &str) -> Option<bool> {
    let mut numbers = version.split(['.', '-', '@']).map(|part| part.parse::<u32>().ok());
    let major = numbers.next()??;
    let minor = numbers.next()??;
    let _patch = numbers.next()??;
    Some((major, minor) >= (0, 5))
}

/// Returns whether a Pod template leaves the roles to the annotation.
pub(crate) fn follows(template: &PodTemplateSpec) -> bool {
    template.metadata.iter().flat_map(|it| &it.annotations).any(|all| all.contains_key(FOLLOWS))
}

/// Returns the names of the roles that a Pod template declares.
pub(crate) fn in_template(template: &PodTemplateSpec) -> BTreeSet<String> {
    let containers = template.spec.iter().flat_map(|spec| &spec.containers);
    let mut variables = containers.filter(|it| it.name == CONTAINER).flat_map(|it| it.env.iter().flatten());
    let text = variables.find(|variable| variable.name == "BALSA_ROLES").and_then(|it| it.value.as_deref());
    text.map(names).unwrap_or_default()
}

/// Returns the names in a declaration of roles.
pub(crate) fn names(text: &str) -> BTreeSet<String> {
    serde_json::from_str::<Map<String, Value>>(text).into_iter().flatten().map(|(name, _)| name).collect()
}
