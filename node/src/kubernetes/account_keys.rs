//! Fetches the public keys that verify Kubernetes service account tokens. The keys are cached in the data
//! directory, so that a node can start while the API server is down.

use super::Api;
use super::error::{ApiError, FileError};
use crate::config::Config;
use crate::service::ServiceAccounts;
use balsa_log::{DiskDir, durable_file};
use balsa_tls::jwt::ServiceAccountKeys;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const CACHE_FILE: &str = "service-account-keys.json";
/// Minimum time between two fetches of the service account keys.
const FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the service account keys are refreshed even if no token refers to an unknown key, so
/// that revoked keys are dropped.
const RENEW_INTERVAL: Duration = Duration::from_secs(600);

/// Returns a task that keeps `accounts` supplied with the Kubernetes cluster's current service account keys.
pub fn follow_account_keys(
    config: &Config,
    api: Api,
    folder: DiskDir,
    accounts: Arc<ServiceAccounts>,
) -> impl Future<Output = ()> + use<> {
    let issuers = config.kubernetes_issuers.iter().flat_map(|issuers| issuers.split(','));
    let issuers = issuers.map(str::trim).filter(|issuer| !issuer.is_empty()).map(str::to_owned).collect();
    follow(api, config.kubernetes_jwks.clone(), issuers, folder, accounts)
}

/// Refreshes the service account keys forever, from `file` if given and otherwise from the API server. Tokens
/// are accepted from `issuers` and from the issuer of the Pod's own token.
async fn follow(
    api: Api,
    file: Option<PathBuf>,
    issuers: Vec<String>,
    folder: DiskDir,
    accounts: Arc<ServiceAccounts>,
) {
    let read = |keys: &[u8]| {
        let own_token = api.account_file("token").map_err(|error| error.to_string())?;
        ServiceAccountKeys::new(keys, &own_token, &issuers, accounts.audience())
    };
    if let Ok(Ok(keys)) = fs::read(folder.path.join(CACHE_FILE)).map(|kept| read(&kept)) {
        accounts.learn(keys, false);
    }
    let (mut kept, mut is_told) = (Bytes::new(), false);
    loop {
        let fetched = match &file {
            Some(file) => fs::read(file)
                .map(Bytes::from)
                .map_err(|error| FileError { path: file.clone(), error }.into()),
            None => api.account_keys().await,
        };
        match fetched.map_err(|error| error.to_string()).and_then(|keys| read(&keys).map(|read| (keys, read)))
        {
            Ok((keys, read)) => {
                accounts.learn(read, true);
                if keys != kept {
                    if let Err(error) = durable_file::write(&folder, CACHE_FILE, &keys) {
                        tracing::warn!(%error, "cannot cache the service account keys in the data directory");
                    }
                    kept = keys;
                }
                is_told = false;
                tokio::time::sleep(FETCH_INTERVAL).await;
                let _ = tokio::time::timeout(RENEW_INTERVAL, accounts.wanted()).await;
            }
            Err(why) => {
                if !std::mem::replace(&mut is_told, true) {
                    tracing::warn!(
                        why,
                        "cannot fetch the service account keys; only tokens signed with a cached key are accepted"
                    );
                }
                accounts.fail(why);
                tokio::time::sleep(FETCH_INTERVAL).await;
            }
        }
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
