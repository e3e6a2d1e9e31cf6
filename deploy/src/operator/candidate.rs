//! The configuration for a resource's current spec, before validation.

use super::accepted::{Accepted, hash, secret_references};
use super::snapshot::Snapshot;
use crate::{Failure, Outcome};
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
        let (spec, old) = (&snapshot.cluster.spec, snapshot.accepted.as_ref());
        let installation = snapshot.installation(spec);
        snapshot.valid_roles()?;
        balsa_wire::prefixes::parse(&serde_json::json!(spec.security.prefixes).to_string())
            .map_err(|why| crate::Failure(format!("security.prefixes: {why}")))?;
        let mut template = installation.pod_template()?;
        installation.check_supporting()?;

        let secret = &spec.backup.secret;
        let had_credentials = old.is_some_and(|old| {
            old.spec.backup.secret != *secret && old.secrets.contains_key(&old.spec.backup.secret)
        });
        if had_credentials && !secret.is_empty() && !snapshot.secrets.contains_key(secret) {
            return Err(Failure(format!("backup.secret names the Secret {secret}, which does not exist")));
        }

        let mut secrets = BTreeMap::new();
        for (name, keys) in secret_references(&template) {
            let current = snapshot.secrets.get(&name).map(|data| {
                let is_read = |key: &String| keys.iter().any(|read| read.is_none_or(|read| read == key));
                hash(json!([
                    installation.name,
                    data.iter().filter(|(key, _)| is_read(key)).collect::<Vec<_>>()
                ]))
            });
            // A deleted Secret is no reason to restart Pods, which would lose working credentials.
            secrets.extend(current.or_else(|| old?.secrets.get(&name).cloned()).map(|hash| (name, hash)));
        }
        if let Some(old) = old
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
