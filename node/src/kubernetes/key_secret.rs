//! Stores the cluster key in a Kubernetes Secret, and publishes the CA certificates for clients in a
//! ConfigMap. The Helm chart creates both objects empty, and the nodes fill them.

use super::api::PatchOutcome;
use super::{Api, ApiError};
use balsa_tls::{ClusterKeys, ca_certificates, new_key};
use balsa_wire::base64;
use serde_json::json;

/// Name of the Secret's field that holds the cluster key.
const KEY: &str = "cluster.key";
/// Field that `kubectl balsa restore` adds to the bootstrap marker if the backup may contain roles. The
/// restored cluster then needs a key, because the roles would lock out nodes that have none.
const NEEDS_KEY: &str = "needs_key";

/// The node's state that determines whether it may fill an empty cluster key Secret.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct KeyBootstrap<'a> {
    /// The copy of the cluster key from the node's data directory, if any.
    pub copy: Option<&'a [u8]>,
    /// Whether the node's data directory has an identity file, which means that it has begun to bootstrap or
    /// join a cluster.
    pub is_member: bool,
    /// Whether the node has the lowest member slot among the initial members.
    pub is_first: bool,
    /// Whether the node's settings require a cluster key. If so, a key is generated even for a cluster that
    /// was bootstrapped without one.
    pub needs_key: bool,
}

impl Api {
    /// Reads the cluster key from this Secret, and fills an empty Secret if `node` allows it. Returns `None`
    /// if the cluster has no key.
    pub async fn cluster_key(
        &self,
        secret: &str,
        node: KeyBootstrap<'_>,
    ) -> Result<Option<Vec<u8>>, ApiError> {
        loop {
            let path = self.object_path("secrets", secret)?;
            let read = self.object(&path).await?;
            if let Some(text) = read.get(KEY) {
                let key = base64::decode(text).ok_or_else(|| ApiError::KeyNotBase64(secret.to_owned()))?;
                return Ok(Some(key));
            }

            // The Secret is empty. Refill it from this node's copy, or generate a key if the cluster needs
            // one.
            let key = match node.copy {
                Some(copy) => copy.to_owned(),
                None => {
                    let is_bootstrapped = node.is_member || self.mark().await?.cluster.is_some();
                    if is_bootstrapped && !node.needs_key && !self.data_needs_key().await? {
                        return Ok(None);
                    }

                    // In an existing cluster, only a member may generate a cluster key. A new node cannot
                    // know that the cluster has no key yet: a member with a copy would refill the Secret
                    // within seconds.
                    let may_generate = if is_bootstrapped { node.is_member } else { node.is_first };
                    if !may_generate {
                        return Err(ApiError::KeyPending(secret.to_owned()));
                    }
                    new_key()?.into_bytes()
                }
            };

            // The write is conditional, so that only one node fills the Secret.
            let patch = json!({
                "metadata": {"resourceVersion": read.metadata.resource_version},
                "data": {KEY: base64::encode(&key)},
            });
            match self.patch(&path, patch).await? {
                PatchOutcome::Done => return Ok(Some(key)),
                PatchOutcome::Conflict => {} // another node filled the Secret first
            }
        }
    }

    /// Publishes the CA certificates for `keys` in the chart's ConfigMap, unless they are already there.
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
        self.patch(&path, patch).await.map(drop) // after an update conflict, the next periodic call retries
    }

    async fn data_needs_key(&self) -> Result<bool, ApiError> {
        let mark = self.object(&self.object_path("configmaps", &self.mark_name())?).await?;
        Ok(mark.get(NEEDS_KEY).is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::extract::Request;
    use serde_json::Value;

    /// Returns the cluster key that a node with no copy on disk gets if the key's Secret is empty and the
    /// bootstrap marker ConfigMap has the data `mark`.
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
        let claim = KeyBootstrap { copy: None, is_member, is_first: is_member, needs_key: false };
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
