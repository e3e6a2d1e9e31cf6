//! Requests to an identity provider, which start from its OpenID Connect discovery document.

use crate::{TlsError, client_builder, tls_config};
use balsa_wire::issuers::{DISCOVERY_PATH, is_protected};
use http::{Request, Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use std::time::Duration;

/// The time limit of a request, including its response.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// A client of one identity provider.
#[derive(Clone, Debug)]
pub struct Provider {
    url: String,
    client: reqwest::Client,
}

/// The parts of a discovery document that Balsa uses.
#[derive(Clone, Debug, Deserialize)]
pub struct Discovery {
    issuer: String,
    /// The URL of the signing keys.
    pub jwks_uri: String,
    /// The URL at which the device flow (RFC 8628) starts.
    pub device_authorization_endpoint: Option<String>,
    /// The URL that issues and refreshes tokens.
    pub token_endpoint: Option<String>,
    /// The URL that revokes refresh tokens (RFC 7009).
    pub revocation_endpoint: Option<String>,
    /// The scopes that clients can request.
    pub scopes_supported: Option<Vec<String>>,
}

/// A failure to set up or to use a [`Provider`].
#[derive(Debug, thiserror::Error)]
pub enum ProviderError {
    /// The CA certificates are unusable.
    #[error("cannot use its `ca`: {0}")]
    Ca(#[from] TlsError),
    /// A request has failed.
    #[error("{url:.200}: {why}")]
    Request {
        /// The URL of the request.
        url: String,
        /// The cause.
        why: String,
    },
}

impl Provider {
    /// Creates a client of the provider at `url`, which has no final slash. It also trusts the certificates in
    /// the PEM text `ca`.
    pub fn new(url: &str, ca: Option<&str>) -> Result<Provider, ProviderError> {
        // Requests are minutes apart, so an idle connection would only go stale.
        let builder = client_builder(&tls_config(ca)?).timeout(TIMEOUT).pool_max_idle_per_host(0);
        let builder = if url.starts_with("http://") { builder.no_proxy() } else { builder };

        let client = builder.build().map_err(|error| failure(url, cause(&error)))?;
        Ok(Provider { url: url.to_owned(), client })
    }

    /// Fetches the discovery document, and checks that it describes this provider.
    pub async fn discover(&self) -> Result<Discovery, ProviderError> {
        let url = format!("{}{DISCOVERY_PATH}", self.url);
        let document: Discovery = serde_json::from_slice(&self.get(&url).await?)
            .map_err(|error| failure(&url, format!("it is not a discovery document ({error})")))?;

        if document.issuer.trim_end_matches('/') != self.url {
            let why = format!("it describes the issuer {:.200}; set `url` to that", document.issuer);
            return Err(failure(&url, why));
        }
        Ok(document)
    }

    /// Fetches a document.
    pub async fn get(&self, url: &str) -> Result<Vec<u8>, ProviderError> {
        let request = Request::get(url).body(Vec::new()).map_err(|error| failure(url, error.to_string()))?;
        let response = self.call(request).await?;
        if response.status() != StatusCode::OK {
            return Err(failure(url, format!("the response is {}", response.status())));
        }
        Ok(response.into_body())
    }

    /// Sends a request, and returns the response whatever its status is.
    pub async fn call(&self, request: Request<Vec<u8>>) -> Result<Response<Vec<u8>>, ProviderError> {
        let url = request.uri().to_string();

        // Only a provider on this machine may name other URLs on this machine.
        let is_allowed =
            url.starts_with("https://") || (self.url.starts_with("http://") && is_protected(&url));
        if !is_allowed {
            return Err(failure(&url, "the URL does not use TLS".to_owned()));
        }

        let sent = async { self.client.execute(request.try_into()?).await };
        let response = sent.await.map_err(|error| failure(&url, cause(&error)))?;
        let (head, body) = Response::<reqwest::Body>::from(response).into_parts();

        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
        let body = body.map_err(|error| failure(&url, cause(&*error)))?;
        Ok(Response::from_parts(head, body.to_bytes().into()))
    }
}

fn failure(url: &str, why: String) -> ProviderError {
    ProviderError::Request { url: url.to_owned(), why }
}

/// Describes the innermost cause of an error, because the outer ones only repeat the URL.
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    if let Some(source) = error.source() {
        return cause(source);
    }

    let text = error.to_string();
    if text.contains("UnknownIssuer") {
        "its certificate is from an unknown CA; set the issuer's `ca` to the certificate of that CA"
            .to_owned()
    } else {
        text
    }
}
