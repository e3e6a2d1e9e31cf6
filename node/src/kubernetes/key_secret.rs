//! The cluster key in a Secret of Kubernetes, and the certificates for clients in a ConfigMap. Both belong to the chart, which makes
//! them without content; nodes fill them.

use super::api::{Marked, Metadata};
use super::{Api, ApiError};
use balsa_tls::{ClusterKeys, ca_certificates, new_key};
use balsa_wire::base64;
use hyper::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::HashMap;

/// The key's name in the Secret.
const KEY: &str = "cluster.key";
/// What `kubectl balsa restore` notes beside the founding mark if the backup may have roles: they would keep out nodes without a key.
const NEEDS_KEY: &str = "needs_key";

/// A Secret or ConfigMap.
#[derive(Deserialize)]
struct Object {
    metadata: Metadata,
    #[serde(default)]
    data: Option<HashMap<String, String>>,
}

impl Object {
    fn get(&self, name: &str) -> Option<&String> {
        self.data.as_ref()?.get(name).filter(|text| !text.is_empty())
    }
}

/// What a node brings along in case the Secret is empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Claim<'a> {
    /// Its copy of the key.
    pub copy: Option<&'a [u8]>,
    /// Its disk belongs to a member.
    pub is_member: bool,
    /// It has the lowest slot of the founders.
    pub is_first: bool,
    /// Its settings need a key, so a cluster that was founded without one gets it now.
    pub needs_key: bool,
}

impl Api {
    /// Reads the cluster key from this Secret, and fills an empty Secret if `claim` allows it. Returns `None` if the cluster has no key.
    pub async fn cluster_key(&self, secret: &str, claim: Claim<'_>) -> Result<Option<Vec<u8>>, ApiError> {
        loop {
            let path = self.object_path("secrets", secret)?;
            let read = self.object(&path).await?;
            if let Some(text) = read.get(KEY) {
                let key = base64::decode(text).ok_or_else(|| ApiError::KeyNotBase64(secret.to_owned()))?;
                return Ok(Some(key));
            }
            let key = match claim.copy {
                Some(copy) => copy.to_owned(),
                None => {
                    let is_founded = claim.is_member || self.mark().await?.cluster.is_some();
                    if is_founded && !claim.needs_key && !self.data_needs_key().await? {
                        return Ok(None);
                    }
                    // Only a member knows that its cluster has no key: whoever has one fills the Secret within seconds.
                    let may_make = if is_founded { claim.is_member } else { claim.is_first };
                    if !may_make {
                        return Err(ApiError::KeyPending(secret.to_owned()));
                    }
                    new_key()?.into_bytes()
                }
            };
            let patch = json!({
                "metadata": {"resourceVersion": read.metadata.resource_version},
                "data": {KEY: base64::encode(&key)},
            });
            match self.patch(&path, patch).await? {
                Marked::Done => return Ok(Some(key)),
                Marked::Conflict => {} // somebody else was first
            }
        }
    }

    /// Publishes the certificates that clients have to trust, unless that has been done for these keys.
    pub async fn publish_ca(&self, keys: &ClusterKeys) -> Result<(), ApiError> {
        let path = self.object_path("configmaps", &self.name_of("ca"))?;
        let read = self.object(&path).await?;
        let names = keys.names().join(",");
        if read.get("keys") == Some(&names) {
            return Ok(());
        }
        let certificates = ca_certificates(keys).map_err(ApiError::Certificates)?;
        let patch = json!({
            "metadata": {"resourceVersion": read.metadata.resource_version},
            "data": {"ca.crt": certificates, "keys": names},
        });
        self.patch(&path, patch).await.map(drop) // after a conflict, the next look decides
    }

    async fn data_needs_key(&self) -> Result<bool, ApiError> {
        let mark = self.object(&self.object_path("configmaps", &self.mark_name())?).await?;
        Ok(mark.get(NEEDS_KEY).is_some())
    }

    async fn patch(&self, path: &str, patch: Value) -> Result<Marked, ApiError> {
        match self.call(Method::PATCH, path, Some(patch)).await? {
            (StatusCode::OK, _) => Ok(Marked::Done),
            (StatusCode::CONFLICT, _) => Ok(Marked::Conflict),
            (status, body) => Err(ApiError::from_response(status, &body)),
        }
    }

    async fn object(&self, path: &str) -> Result<Object, ApiError> {
        match self.call(Method::GET, path, None).await? {
            (StatusCode::OK, body) => {
                serde_json::from_slice(&body).map_err(|error| ApiError::Parse(path.to_owned(), error.into()))
            }
            (status, body) => Err(ApiError::from_response(status, &body)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::extract::Request;

    /// What a node without a copy gets from an empty Secret, beside this mark.
    async fn key_beside(mark: Value, is_member: bool) -> Result<Option<Vec<u8>>, ApiError> {
        let mark = json!({"metadata": {}, "data": mark}).to_string();
        let routes = axum::Router::new().fallback(async move |request: Request| {
            let is_mark = request.uri().path().ends_with("/configmaps/kv-founding");
            if is_mark { mark } else { json!({"metadata": {}}).to_string() }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        let account = tempfile::tempdir().unwrap();
        for name in ["token", "namespace"] {
            std::fs::write(account.path().join(name), name).unwrap();
        }
        let claim = Claim { copy: None, is_member, is_first: is_member, needs_key: false };
        Api::new(&url, account.path().into(), "kv").cluster_key("kv-key", claim).await
    }

    #[tokio::test]
    async fn a_cluster_that_exists_gets_a_key_only_if_its_restored_data_needs_one() {
        for is_member in [true, false] {
            assert_eq!(key_beside(json!({"cluster": "c1"}), is_member).await.unwrap(), None);
        }
        let restored = || json!({"cluster": "c1", "needs_key": "true"});
        ClusterKeys::parse(&key_beside(restored(), true).await.unwrap().unwrap()).unwrap();
        let waits = key_beside(restored(), false).await.unwrap_err().to_string();
        assert!(waits.contains("no other node has written the key"), "{waits}");
    }
}
