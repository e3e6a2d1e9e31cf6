//! The OAuth exchanges of a login: the device flow (RFC 8628), the refresh and the revocation.

use balsa_https::provider::{Discovery, Provider, ProviderError};
use balsa_wire::base64;
use balsa_wire::issuers::Issuer;
use oauth2::basic::{
    BasicErrorResponse, BasicErrorResponseType, BasicRevocationErrorResponse,
    BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::http::StatusCode;
use oauth2::{
    AsyncHttpClient, ClientId, DeviceAuthorizationUrl, ExtraTokenFields, HttpRequest, HttpResponse,
    RefreshToken, RequestTokenError, RevocationUrl, Scope, StandardDeviceAuthorizationResponse,
    StandardRevocableToken, StandardTokenResponse, TokenResponse, TokenUrl,
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::fmt::Display;
use std::pin::Pin;
use std::time::{Duration, SystemTime};

/// The scopes that a login requests besides `openid`, unless the issuer's settings name them. Some providers
/// need `offline_access` for a refresh token, and `groups` for the claim of that name. A provider may list a
/// scope that this client lacks, so the last ones are dropped until it accepts the rest.
const DEFAULT_SCOPES: [&str; 4] = ["email", "profile", "offline_access", "groups"];
/// The shortest pause between two polls of the device flow.
const POLL_INTERVAL_MIN: Duration = Duration::from_secs(1);

type Client = oauth2::Client<
    BasicErrorResponse,
    Tokens,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;
type Tokens = StandardTokenResponse<IdToken, BasicTokenType>;

#[derive(Clone, Debug, Serialize, Deserialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

/// The result of a login or a refresh.
pub(crate) struct Grant {
    /// The token for the cluster.
    pub(crate) token: String,
    pub(crate) lifetime: Duration,
    pub(crate) refresh_token: Option<String>,
}

/// A failed exchange.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OauthError {
    /// The provider has rejected the request, and would do so again.
    #[error("{0}")]
    Rejected(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Failed(String),
    /// The provider has responded without a token for the cluster, but may have replaced the refresh token.
    #[error("neither its ID token nor its access token has the audience `{audience}`")]
    NoToken { audience: String, refresh_token: Option<String> },
}

impl From<ProviderError> for OauthError {
    fn from(error: ProviderError) -> OauthError {
        OauthError::Failed(error.to_string())
    }
}

/// An OAuth client of one issuer.
pub(crate) struct Oauth {
    client: Client,
    http: Http,
    discovery: Discovery,
    audience: String,
    scopes: Vec<String>,
}

impl Oauth {
    /// Looks up the issuer's endpoints.
    pub(crate) async fn discover(issuer: &Issuer) -> Result<Oauth, OauthError> {
        let provider = Provider::new(&issuer.url, issuer.ca.as_deref())?;
        Ok(Oauth {
            client: Client::new(ClientId::new(issuer.client_id.clone())),
            discovery: provider.discover().await?,
            http: Http(provider),
            audience: issuer.audience.clone(),
            scopes: issuer.scopes.clone(),
        })
    }

    /// Runs the device flow. `prompt` shows the user the page to open, and the code that it must show or get.
    pub(crate) async fn log_in(&self, prompt: impl FnOnce(&str, &str)) -> Result<Grant, OauthError> {
        let url = endpoint(
            self.discovery.device_authorization_endpoint.as_ref(),
            "device flow",
            DeviceAuthorizationUrl::new,
        )?;
        let client = self.client.clone().set_device_authorization_url(url).set_token_uri(self.token_url()?);

        let mut scopes = self.initial_scopes();
        let device: StandardDeviceAuthorizationResponse = loop {
            let all = ["openid"].iter().chain(&scopes).map(|scope| Scope::new((*scope).to_owned()));
            match client.exchange_device_code().add_scopes(all).request_async(&self.http).await {
                Err(RequestTokenError::ServerResponse(response))
                    if *response.error() == BasicErrorResponseType::InvalidScope
                        && self.scopes.is_empty()
                        && !scopes.is_empty() =>
                {
                    scopes.pop();
                }
                result => break result.map_err(explain)?,
            }
        };

        let page =
            device.verification_uri_complete().map_or(&**device.verification_uri(), |url| url.secret());
        prompt(page, device.user_code().secret());

        let polling = client.exchange_device_access_token(&device);
        let pause = |interval: Duration| tokio::time::sleep(interval.max(POLL_INTERVAL_MIN));
        self.grant(&polling.request_async(&self.http, pause, None).await.map_err(explain)?)
    }

    /// Exchanges a refresh token for a new token.
    pub(crate) async fn refresh(&self, refresh_token: &str) -> Result<Grant, OauthError> {
        let client = self.client.clone().set_token_uri(self.token_url()?);
        let refresh_token = RefreshToken::new(refresh_token.to_owned());
        let tokens = client.exchange_refresh_token(&refresh_token).request_async(&self.http).await;
        self.grant(&tokens.map_err(explain)?)
    }

    /// Revokes a refresh token.
    pub(crate) async fn revoke(&self, refresh_token: &str) -> Result<(), OauthError> {
        let url = endpoint(self.discovery.revocation_endpoint.as_ref(), "revocation", RevocationUrl::new)?;
        let client = self.client.clone().set_revocation_url(url);

        let request = client.revoke_token(RefreshToken::new(refresh_token.to_owned()).into());
        let request = request.map_err(|error| OauthError::Failed(error.to_string()))?;
        request.request_async(&self.http).await.map_err(explain)
    }

    /// Returns the scopes of a login's first request, besides `openid`.
    fn initial_scopes(&self) -> Vec<&str> {
        if !self.scopes.is_empty() {
            return self.scopes.iter().map(String::as_str).filter(|scope| *scope != "openid").collect();
        }

        let supported = self.discovery.scopes_supported.as_deref().unwrap_or_default();
        DEFAULT_SCOPES.into_iter().filter(|scope| supported.iter().any(|known| known == scope)).collect()
    }

    fn token_url(&self) -> Result<TokenUrl, OauthError> {
        endpoint(self.discovery.token_endpoint.as_ref(), "token endpoint", TokenUrl::new)
    }

    /// Picks the token that has the cluster's audience. That is the ID token if the audience is the client's ID.
    fn grant(&self, tokens: &Tokens) -> Result<Grant, OauthError> {
        let audience = &self.audience;
        let has_audience = |claims: &Value| match &claims["aud"] {
            Value::Array(all) => all.iter().any(|one| one == audience),
            one => one == audience,
        };

        let candidates = tokens.extra_fields().id_token.iter().chain([tokens.access_token().secret()]);
        let mut candidates = candidates.filter_map(|token| Some((token, claims_of(token)?)));
        let refresh_token = tokens.refresh_token().map(|token| token.secret().clone());
        let Some((token, claims)) = candidates.find(|(_, claims)| has_audience(claims)) else {
            return Err(OauthError::NoToken { audience: audience.clone(), refresh_token });
        };

        // Both times are by the issuer's clock, so that this machine's may be wrong.
        let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let lifetime_s = claims["exp"].as_f64().unwrap_or_default() - claims["iat"].as_f64().unwrap_or(now_s);
        Ok(Grant {
            token: token.clone(),
            lifetime: Duration::try_from_secs_f64(lifetime_s).unwrap_or_default(),
            refresh_token,
        })
    }
}

/// Parses the URL of an endpoint, which the provider may not have.
fn endpoint<U, E: Display>(
    url: Option<&String>,
    what: &str,
    parse: fn(String) -> Result<U, E>,
) -> Result<U, OauthError> {
    let url = url.ok_or_else(|| OauthError::Failed(format!("it has no {what}")))?;
    parse(url.clone())
        .map_err(|error| OauthError::Failed(format!("the URL of its {what} is invalid: {error}")))
}

/// Reads a token's claims without verifying them, which is the cluster's job.
fn claims_of(token: &str) -> Option<Value> {
    let mut payload = token.split('.').nth(1)?.replace('-', "+").replace('_', "/");
    while payload.len() % 4 != 0 {
        payload.push('=');
    }
    serde_json::from_slice(&base64::decode(&payload)?).ok()
}

fn explain<T: oauth2::ErrorResponse>(error: RequestTokenError<ProviderError, T>) -> OauthError {
    let may_pass =
        |text: &str| ["temporarily_unavailable", "server_error"].iter().any(|code| text.starts_with(code));
    match error {
        RequestTokenError::ServerResponse(response) if may_pass(&response.to_string()) => {
            OauthError::Failed(response.to_string())
        }
        RequestTokenError::ServerResponse(response) => OauthError::Rejected(response.to_string()),
        RequestTokenError::Request(error) => error.into(),
        RequestTokenError::Parse(..) => OauthError::Failed("its response is not one of OAuth".to_owned()),
        RequestTokenError::Other(why) => OauthError::Failed(why),
    }
}

/// Sends the library's requests with Balsa's HTTPS client.
struct Http(Provider);

impl<'c> AsyncHttpClient<'c> for Http {
    type Error = ProviderError;
    type Future = Pin<Box<dyn Future<Output = Result<HttpResponse, ProviderError>> + Send + 'c>>;

    fn call(&'c self, request: HttpRequest) -> Self::Future {
        Box::pin(async move {
            let url = request.uri().to_string();
            let response = self.0.call(request).await?;

            // The device flow keeps polling after a failed request, but not after a response that it cannot read.
            let status = response.status();
            if status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS {
                return Err(ProviderError::Request { url, why: format!("the response is {status}") });
            }
            Ok(response)
        })
    }
}
