//! Verification of each kind of credentials: certificates, stored tokens, logins and signed tokens.

use super::Principal;
use crate::auth::access_error::AccessError;
use crate::auth::credentials::Authorization;
use crate::auth::login_token;
use crate::auth::signing_keys::VerifyError;
use crate::connection::ConnectionInfo;
use crate::gossip::Dated;
use crate::state::Service;
use balsa_diagnosis::credential::{Kind, SHORT_LIFETIME_MS};
use balsa_store::View;
use balsa_store::access::{ADMINISTRATORS, KUBERNETES, issuer_of};
use balsa_tls::jwt::{TokenError, UnverifiedClaims, VerifiedToken};
use balsa_tls::{jwt, token};
use balsa_wire::duration::spoken;
use balsa_wire::secrets;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Returns the principal of a verified client certificate. A certificate cannot claim a name that is reserved
/// for built-in administrators, Kubernetes service accounts or the callers of a token issuer.
pub(super) fn authenticate_certificate(service: &Service, common_name: &str) -> Option<Principal> {
    let settings = service.client_certificates.as_ref();
    if let Some(shared) = settings.and_then(|settings| settings.principal.as_ref()) {
        let certificate = Some(common_name.to_owned());
        return Some(Principal { certificate, ..Principal::without_token(shared, None) });
    }

    let is_issuers =
        issuer_of(common_name).is_some_and(|issuer| service.issuer_names().any(|name| name == issuer));
    let is_reserved =
        ADMINISTRATORS.contains(&common_name) || common_name.starts_with(KUBERNETES) || is_issuers;
    (!is_reserved).then(|| Principal::without_token(common_name, None))
}

/// Authenticates another node that connects as a client.
pub(super) fn authenticate_node(
    service: &Service,
    connection: ConnectionInfo,
) -> Result<Principal, AccessError> {
    let key = service.tls.as_ref().zip(connection.node_key).map(|(tls, id)| tls.held(id));
    match key {
        Some(key) if !key.is_deleted() => Ok(Principal::root(key, "a node".to_owned(), None)),
        _ => Err(AccessError::InvalidCredentials(
            "the cluster key that opened this connection was deleted".to_owned(),
        )),
    }
}

/// Authenticates a token. Returns `None` if it is not meant for this cluster and authentication is disabled.
pub(super) fn authenticate_token(
    service: &Service,
    view: &View,
    authorization: &Authorization<'_>,
    connection: ConnectionInfo,
) -> Result<Option<Principal>, AccessError> {
    let secret = match authorization {
        Authorization::Secret(secret) => secret,
        Authorization::Unsupported => return foreign_credentials(view),
        Authorization::DiscardedLogin => {
            let why =
                "the HTTP API accepts no passwords, because etcd_require_client_cert is set; use a token";
            return foreign_credentials(view).map_err(|_| AccessError::InvalidCredentials(why.to_owned()));
        }
    };

    // A login token stands for a password, and needs the same protection.
    if let Some(tls) = &service.tls
        && secret.starts_with(login_token::PREFIX)
    {
        if !service.accepts_secrets(connection) {
            return Err(AccessError::PlaintextPassword);
        }
        let (name, user) = login_token::verify(tls, view.access(), secret).ok_or(AccessError::EndedLogin)?;
        let token = user.password_id();
        return Ok(Some(Principal { token, is_login: true, ..Principal::without_token(name, None) }));
    }

    // The tokens of identity providers are long, so look for a verified one before anything scans the text.
    if service.accepts_secrets(connection)
        && let Some(caller) = service.issuers.iter().find_map(|issuer| issuer.remembered(secret))
    {
        return Ok(Some(Principal::issued(caller)));
    }

    // An access token contains its ID, and a signed token (JWT) has none.
    let id = secrets::id_of(secret);
    if id.is_none() && secret.starts_with(secrets::TOKEN_PREFIX) {
        return Err(AccessError::InvalidCredentials("the token is incomplete".to_owned()));
    }
    if id.is_none() && !jwt::is_signed_token(secret) {
        return foreign_credentials(view);
    }
    if !service.accepts_secrets(connection) {
        return Err(AccessError::PlaintextToken { id: id.unwrap_or("(signed)").to_owned() });
    }

    let principal = match id {
        Some(id) => authenticate_access_token(service, view, id, secret)?,
        None => authenticate_jwt(service, secret)?,
    };
    Ok(Some(principal))
}

/// Authenticates an access token against its stored digest and expiry time.
fn authenticate_access_token(
    service: &Service,
    view: &View,
    id: &str,
    secret: &str,
) -> Result<Principal, AccessError> {
    let digest = token::digest_of(secret);
    let Some(token) = view.access().tokens().get(id) else {
        return Err(AccessError::UnknownToken(id.to_owned()));
    };
    if token.digest != digest.as_ref() {
        return Err(AccessError::InvalidCredentials(format!("token {id} is incomplete or mistyped")));
    }

    // An expired token is marked too, so that status can name a client that has lost its access.
    let id = id.to_owned();
    let in_use = service.gossip.tokens.mark(&id);

    let now_ms = service.handle.status().cluster_time_ms;
    if token.has_expired(now_ms) {
        let ago = spoken(now_ms - token.ends_ms);
        return Err(AccessError::InvalidCredentials(format!(
            "token {id} of `{}` expired {ago} ago, according to the cluster's clock",
            token.name
        )));
    }

    // Convert the expiry from cluster time to this node's clock, so that a stream can check it cheaply.
    let expires =
        (token.ends_ms != 0).then(|| Instant::now() + Duration::from_millis(token.ends_ms - now_ms));
    Ok(Principal { token: id, _in_use: Some(in_use), ..Principal::without_token(&token.name, expires) })
}

/// Handles credentials that are not Balsa's, such as those for a proxy in front of this node.
fn foreign_credentials(view: &View) -> Result<Option<Principal>, AccessError> {
    if view.access().anonymous().is_admin() {
        Ok(None)
    } else {
        Err(AccessError::InvalidCredentials(
            "the Authorization header does not contain a token for this cluster: use `Bearer TOKEN`, or Basic with the token as password".to_owned(),
        ))
    }
}

/// Authenticates a signed token: an administrator's, which the cluster key has signed, that of a Kubernetes
/// service account, or that of an identity provider.
fn authenticate_jwt(service: &Service, secret: &str) -> Result<Principal, AccessError> {
    let invalid = |why: TokenError| AccessError::InvalidCredentials(format!("invalid token: {why}"));
    let expiry_of = |verified: &VerifiedToken| Some(Instant::now() + verified.left());
    let account = |verified: VerifiedToken| {
        let name = format!("{KUBERNETES}{}", verified.name);
        let in_use = mark_account_token(service, &name, &verified);
        let plain = Principal::without_token(&name, expiry_of(&verified));
        Principal { signer: verified.signer, _in_use: in_use, ..plain }
    };

    // Try the cache of verified service account tokens first, because it avoids parsing the token.
    if let Some(verified) = service.service_accounts.as_ref().and_then(|accounts| accounts.remembered(secret))
    {
        return Ok(account(verified));
    }

    if let Some(tls) = &service.tls
        && let Some(verified) = tls.administrator(secret).map_err(invalid)?
        && let Some(key_id) = verified.key
    {
        let expires = expiry_of(&verified);
        return Ok(Principal::root(tls.held(key_id), verified.name, expires));
    }

    if !service.issuers.is_empty() {
        let claims = UnverifiedClaims::of(secret)
            .map_err(|why| AccessError::UnacceptableToken(format!("invalid token: {why}")))?;
        if let Some(issuer) = service.issuers.iter().find(|issuer| claims.is_from(&issuer.settings().url)) {
            return issuer.check(secret).map(Principal::issued);
        }
        let is_account = claims.sub.as_str().is_some_and(|subject| subject.starts_with(jwt::ACCOUNT_SUBJECT));
        if service.service_accounts.is_none() || !is_account {
            return Err(AccessError::UnacceptableToken(format!(
                "this node does not accept tokens from the issuer {:.200}; GET /v1/issuers lists those that it accepts",
                claims.iss.escape_debug().to_string()
            )));
        }
    }

    let Some(accounts) = &service.service_accounts else {
        return Err(AccessError::InvalidCredentials(
            "this node does not accept tokens from this issuer".to_owned(),
        ));
    };
    accounts.check(secret).map(account).map_err(|error| match error {
        VerifyError::Invalid(why) => invalid(why),
        VerifyError::Unverifiable { why, fetch } => {
            AccessError::Unverifiable { issuer: "the Kubernetes cluster".to_owned(), why, fetch }
        }
    })
}

/// Marks a service account's token as used, unless it is one of the short-lived ones that the kubelet renews.
fn mark_account_token(service: &Service, name: &str, token: &VerifiedToken) -> Option<Arc<dyn Send + Sync>> {
    let begins_ms = token.issued?.saturating_mul(1_000);
    let ends_ms = token.ends.saturating_mul(1_000);
    if ends_ms.saturating_sub(begins_ms) <= SHORT_LIFETIME_MS {
        return None;
    }

    let kind = Kind::ServiceAccountToken;
    Some(service.gossip.presented.mark(&Dated {
        kind,
        name: name.to_owned(),
        detail: String::new(),
        begins_ms,
        ends_ms,
    }))
}
