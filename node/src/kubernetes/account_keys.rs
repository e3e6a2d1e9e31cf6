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
use std::path::{Path, PathBuf};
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
    dir: DiskDir,
    accounts: Arc<ServiceAccounts>,
) -> impl Future<Output = ()> + use<> {
    let issuers = config.kubernetes_issuers.iter().flat_map(|issuers| issuers.split(','));
    let issuers = issuers.map(str::trim).filter(|issuer| !issuer.is_empty()).map(str::to_owned).collect();
    follow(api, config.kubernetes_jwks.clone(), issuers, dir, accounts)
}

/// Refreshes the service account keys forever, from `file` if given and otherwise from the API server. Tokens
/// are accepted from `issuers` and from the issuer of the Pod's own token.
async fn follow(
    api: Api,
    file: Option<PathBuf>,
    issuers: Vec<String>,
    dir: DiskDir,
    accounts: Arc<ServiceAccounts>,
) {
    let parse = |jwks: &[u8]| {
        let own_token = api.account_file("token").map_err(|error| error.to_string())?;
        ServiceAccountKeys::new(jwks, &own_token, &issuers, accounts.audience())
    };

    // Start with the cached keys, if they are usable, because the API server may be down.
    if let Ok(Ok(keys)) = fs::read(dir.path.join(CACHE_FILE)).map(|jwks| parse(&jwks)) {
        accounts.learn(keys, false);
    }

    let mut cached = Bytes::new();
    let mut has_warned = false;
    loop {
        let fetched = fetch(&api, file.as_deref()).await.map_err(|error| error.to_string());
        match fetched.and_then(|jwks| parse(&jwks).map(|keys| (jwks, keys))) {
            Ok((jwks, keys)) => {
                accounts.learn(keys, true);
                if jwks != cached {
                    if let Err(error) = durable_file::write(&dir, CACHE_FILE, &jwks) {
                        tracing::warn!(%error, "cannot cache the service account keys in the data directory");
                    }
                    cached = jwks;
                }
                has_warned = false;

                // A token with an unknown key ends the second wait early. The first one limits the rate of
                // fetches.
                tokio::time::sleep(FETCH_INTERVAL).await;
                let _ = tokio::time::timeout(RENEW_INTERVAL, accounts.wanted()).await;
            }
            Err(why) => {
                if !has_warned {
                    has_warned = true;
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

/// Returns the JSON Web Key Set from `file` if given, and otherwise from the API server.
async fn fetch(api: &Api, file: Option<&Path>) -> Result<Bytes, ApiError> {
    let Some(file) = file else { return api.account_keys().await };
    let jwks = fs::read(file).map_err(|error| FileError { path: file.to_owned(), error })?;
    Ok(Bytes::from(jwks))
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
