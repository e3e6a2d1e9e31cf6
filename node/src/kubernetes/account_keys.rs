//! The source of the public keys that verify Kubernetes service account tokens.

use super::Api;
use super::error::{ApiError, FileError};
use crate::config::Config;
use balsa_log::DiskDir;
use balsa_service::{KeySource, ServiceAccounts};
use balsa_tls::jwt::ServiceAccountKeys;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// Returns a task that keeps `accounts` supplied with the Kubernetes cluster's current service account keys.
pub fn follow_account_keys(
    config: &Config,
    api: Api,
    dir: DiskDir,
    accounts: Arc<ServiceAccounts>,
) -> impl Future<Output = ()> + use<> {
    let issuers = config.kubernetes_issuers.iter().flat_map(|issuers| issuers.split(','));
    let issuers = issuers.map(str::trim).filter(|issuer| !issuer.is_empty()).map(str::to_owned).collect();
    let audience = accounts.audience().to_owned();

    let source = AccountKeySource { api, file: config.kubernetes_jwks.clone(), issuers, audience };
    async move { accounts.keys().follow(source, dir).await }
}

struct AccountKeySource {
    api: Api,
    /// The file with the keys, unless they come from the API server.
    file: Option<PathBuf>,
    /// The accepted issuers, besides that of the Pod's own token.
    issuers: Vec<String>,
    audience: String,
}

impl KeySource<ServiceAccountKeys> for AccountKeySource {
    fn label(&self) -> String {
        "kubernetes".to_owned()
    }

    fn cache_file(&self) -> String {
        "service-account-keys.json".to_owned()
    }

    fn interval(&self) -> Duration {
        Duration::from_secs(600)
    }

    async fn fetch(&self) -> Result<Vec<u8>, String> {
        match &self.file {
            Some(file) => fs::read(file).map_err(|error| FileError { path: file.clone(), error }.to_string()),
            None => self.api.account_keys().await.map(Vec::from).map_err(|error| error.to_string()),
        }
    }

    fn verifier(
        &self,
        keys: &[u8],
        previous: Option<&ServiceAccountKeys>,
    ) -> Result<ServiceAccountKeys, String> {
        let own_token = self.api.account_file("token").map_err(|error| error.to_string())?;
        ServiceAccountKeys::new(keys, &own_token, &self.issuers, &self.audience, previous)
    }
}

impl Api {
    async fn account_keys(&self) -> Result<Bytes, ApiError> {
        match self.call(Method::GET, "/openid/v1/jwks", None).await? {
            (StatusCode::OK, keys) => Ok(keys),
            (status @ (StatusCode::NOT_FOUND | StatusCode::FORBIDDEN), _) => {
                Err(ApiError::NoIssuerDiscovery(status))
            }
            (status, body) => Err(ApiError::from_response(status, &body)),
        }
    }
}
