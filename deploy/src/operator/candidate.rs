//! The configuration for a resource's current spec, before validation.

use super::accepted::{Accepted, hash, secret_references};
use super::snapshot::Snapshot;
use crate::{Failure, Outcome};
use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::json;
use std::collections::BTreeMap;

/// The Pod annotation that makes a changed Secret change the template.
const SECRETS_HASH: &str = "balsa.kv/secrets-hash";

impl Accepted {
    /// Builds the configuration that the resource asks for.
    ///
    /// The stored template is kept unless the spec or a Secret has changed in a way that affects Pods. A
    /// newer operator that builds a different template therefore restarts nothing.
    pub(super) fn candidate(snapshot: &Snapshot) -> Outcome<Accepted> {
        let spec = &snapshot.cluster.spec;
        let installation = snapshot.installation(spec);

        snapshot.valid_roles()?;
        balsa_wire::prefixes::parse(&json!(spec.security.prefixes).to_string())
            .map_err(|why| Failure(format!("security.prefixes: {why}")))?;
        balsa_wire::issuers::parse(&json!(spec.security.issuers).to_string())
            .map_err(|why| Failure(format!("security.issuers: {why}")))?;
        let mut template = installation.pod_template()?;
        installation.check_supporting()?;
        reject_missing_secret(snapshot)?;

        // Compare with the template that this operator would build from the old spec, not with the stored
        // one.
        let secrets = secret_hashes(snapshot, &template);
        if let Some(old) = &snapshot.accepted
            && old.secrets == secrets
            && (old.spec == *spec
                || snapshot.installation(&old.spec).pod_template().as_ref() == Ok(&template))
        {
            return Ok(Accepted { spec: spec.clone(), ..old.clone() });
        }

        if !secrets.is_empty() {
            let annotations = template.metadata.get_or_insert_default().annotations.get_or_insert_default();
            annotations.insert(SECRETS_HASH.into(), hash(json!(secrets)));
        }
        Ok(Accepted {
            spec: spec.clone(),
            template,
            initial_size: installation.initial_size,
            default_image: installation.default_image.to_owned(),
            secrets,
            pull_secrets: installation.pull_secrets.to_vec(),
            rollout: None,
        })
    }
}

/// Fails if the spec replaces a backup Secret that the Pods have read with one that does not exist.
fn reject_missing_secret(snapshot: &Snapshot) -> Outcome<()> {
    let secret = &snapshot.cluster.spec.backup.secret;
    let had_credentials = snapshot.accepted.as_ref().is_some_and(|old| {
        old.spec.backup.secret != *secret && old.secrets.contains_key(&old.spec.backup.secret)
    });
    if had_credentials && !secret.is_empty() && !snapshot.secrets.contains_key(secret) {
        return Err(Failure(format!("backup.secret names the Secret {secret}, which does not exist")));
    }
    Ok(())
}

/// Returns a hash of the data that Pods with this template read from each Secret.
fn secret_hashes(snapshot: &Snapshot, template: &PodTemplateSpec) -> BTreeMap<String, String> {
    let mut hashes = BTreeMap::new();
    for (name, keys) in secret_references(template) {
        if let Some(data) = snapshot.secrets.get(&name) {
            let is_read = |key: &String| keys.iter().any(|read| read.is_none_or(|read| read == key));
            let read: Vec<_> = data.iter().filter(|(key, _)| is_read(key)).collect();
            hashes.insert(name, hash(json!([snapshot.observed.name, read])));
        } else if let Some(previous) = snapshot.accepted.as_ref().and_then(|old| old.secrets.get(&name)) {
            // A deleted Secret is no reason to restart Pods, which would lose working credentials.
            hashes.insert(name, previous.clone());
        }
    }
    hashes
}
