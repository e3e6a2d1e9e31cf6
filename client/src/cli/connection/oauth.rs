//! The OAuth exchanges of a login: the device flow (RFC 8628), the refresh and the revocation.

use balsa_https::provider::{Discovery, Provider, ProviderError};
use balsa_wire::base64;
use balsa_wire::issuers::Issuer;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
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

/// The scopes that a login requests besides `openid`, as far as the provider has them. Some providers need
/// `offline_access` for a refresh token, and `groups` for the claim of that name.
const SCOPES: [&str; 4] = ["email", "profile", "groups", "offline_access"];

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
pub(in crate::cli) struct Grant {
    /// The token for the cluster.
    pub(in crate::cli) token: String,
    pub(in crate::cli) lifetime: Duration,
    pub(in crate::cli) refresh_token: Option<String>,
}

/// A failed exchange.
#[derive(Debug, thiserror::Error)]
pub(in crate::cli) enum OauthError {
    /// The provider has rejected the request, and would do so again.
    #[error("{0}")]
    Rejected(String),
    /// Another attempt may succeed.
    #[error("{0}")]
    Failed(String),
}

impl From<ProviderError> for OauthError {
    fn from(error: ProviderError) -> OauthError {
        OauthError::Failed(error.to_string())
    }
}

/// An OAuth client of one issuer.
pub(in crate::cli) struct Oauth {
    client: Client,
    http: Http,
    discovery: Discovery,
    audience: String,
}

impl Oauth {
    /// Looks up the issuer's endpoints.
    pub(in crate::cli) async fn discover(issuer: &Issuer) -> Result<Oauth, OauthError> {
        let provider = Provider::new(&issuer.url, issuer.ca.as_deref())?;
        Ok(Oauth {
            client: Client::new(ClientId::new(issuer.client_id.clone())),
            discovery: provider.discover().await?,
            http: Http(provider),
            audience: issuer.audience.clone(),
        })
    }

    /// Runs the device flow. `prompt` shows the user the page to open, and the code that it must show or get.
    pub(in crate::cli) async fn log_in(&self, prompt: impl FnOnce(&str, &str)) -> Result<Grant, OauthError> {
        let url = endpoint(
            self.discovery.device_authorization_endpoint.as_ref(),
            "device flow",
            DeviceAuthorizationUrl::new,
        )?;
        let client = self.client.clone().set_device_authorization_url(url).set_token_uri(self.token_url()?);

        let is_supported = |scope: &&str| self.discovery.scopes_supported.iter().any(|known| known == scope);
        let scopes = ["openid"].into_iter().chain(SCOPES.into_iter().filter(is_supported));
        let request =
            client.exchange_device_code().add_scopes(scopes.map(|scope| Scope::new(scope.to_owned())));
        let device: StandardDeviceAuthorizationResponse =
            request.request_async(&self.http).await.map_err(explain)?;

        let page =
            device.verification_uri_complete().map_or(&**device.verification_uri(), |url| url.secret());
        prompt(page, device.user_code().secret());

        let polling = client.exchange_device_access_token(&device);
        self.grant(&polling.request_async(&self.http, tokio::time::sleep, None).await.map_err(explain)?)
    }

    /// Exchanges a refresh token for a new token.
    pub(in crate::cli) async fn refresh(&self, refresh_token: &str) -> Result<Grant, OauthError> {
        let client = self.client.clone().set_token_uri(self.token_url()?);
        let refresh_token = RefreshToken::new(refresh_token.to_owned());
        let tokens = client.exchange_refresh_token(&refresh_token).request_async(&self.http).await;
        self.grant(&tokens.map_err(explain)?)
    }

    /// Revokes a refresh token.
    pub(in crate::cli) async fn revoke(&self, refresh_token: &str) -> Result<(), OauthError> {
        let url = endpoint(self.discovery.revocation_endpoint.as_ref(), "revocation", RevocationUrl::new)?;
        let client = self.client.clone().set_revocation_url(url);

        let request = client.revoke_token(RefreshToken::new(refresh_token.to_owned()).into());
        let request = request.map_err(|error| OauthError::Failed(error.to_string()))?;
        request.request_async(&self.http).await.map_err(explain)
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
        let (token, claims) = candidates.find(|(_, claims)| has_audience(claims)).ok_or_else(|| {
            OauthError::Failed(format!(
                "neither its ID token nor its access token has the audience `{audience}`"
            ))
        })?;

        // Both times are by the issuer's clock, so that this machine's may be wrong.
        let now_s = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64();
        let lifetime_s = claims["exp"].as_f64().unwrap_or_default() - claims["iat"].as_f64().unwrap_or(now_s);
        Ok(Grant {
            token: token.clone(),
            lifetime: Duration::try_from_secs_f64(lifetime_s).unwrap_or_default(),
            refresh_token: tokens.refresh_token().map(|token| token.secret().clone()),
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
    match error {
        // Any other error, such as `temporarily_unavailable` or `server_error`, may pass.
        RequestTokenError::ServerResponse(response) if response.to_string().starts_with("invalid_grant") => {
            OauthError::Rejected(response.to_string())
        }
        RequestTokenError::ServerResponse(response) => OauthError::Failed(response.to_string()),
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
        Box::pin(self.0.call(request))
    }
}
