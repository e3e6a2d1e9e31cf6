//! Fetches the keys that sign the tokens of service accounts, and keeps them on the disk, so that nodes can start without the API
//! server.

use super::Api;
use super::error::{ApiError, FileError};
use crate::config::Config;
use crate::service::ServiceAccounts;
use balsa_log::{Folder, durable_file};
use balsa_tls::jwt::ServiceAccountKeys;
use bytes::Bytes;
use hyper::{Method, StatusCode};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const KEPT: &str = "service-account-keys.json";
/// How often keys are fetched at most.
const FETCH_INTERVAL: Duration = Duration::from_secs(10);
/// How often they are fetched even if no token has an unknown one: a key may be withdrawn.
const RENEW_INTERVAL: Duration = Duration::from_secs(600);

/// Returns a task that keeps `accounts` up to date with the keys of this Kubernetes cluster.
pub fn follow_account_keys(
    config: &Config,
    api: Api,
    folder: Folder,
    accounts: Arc<ServiceAccounts>,
) -> impl Future<Output = ()> + use<> {
    let issuers = config.kubernetes_issuers.iter().flat_map(|issuers| issuers.split(','));
    let issuers = issuers.map(str::trim).filter(|issuer| !issuer.is_empty()).map(str::to_owned).collect();
    follow(api, config.kubernetes_jwks.clone(), issuers, folder, accounts)
}

/// `file` replaces the API server as the source of the keys. `issuers` are accepted besides that of the Pod's own token.
async fn follow(
    api: Api,
    file: Option<PathBuf>,
    issuers: Vec<String>,
    folder: Folder,
    accounts: Arc<ServiceAccounts>,
) {
    let read = |keys: &[u8]| {
        let own_token = api.account_file("token").map_err(|error| error.to_string())?;
        ServiceAccountKeys::new(keys, &own_token, &issuers, accounts.audience())
    };
    if let Ok(Ok(keys)) = fs::read(folder.path.join(KEPT)).map(|kept| read(&kept)) {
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
                    if let Err(error) = durable_file::write(&folder, KEPT, &keys) {
                        tracing::warn!(%error, "cannot keep the keys of service accounts in the data directory");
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
                        "cannot read the keys of service accounts, so only tokens of keys that are already known are accepted"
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
