//! The axum extractors: the authenticated [`RequestContext`], and the [`RequestHead`].

use crate::activity::Activity;
use crate::conditions;
use crate::error::HttpError;
use crate::query::{self, Param, Query};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, Method, Uri};
use balsa_service::{Credentials, Error, RequestContext, RequestTrace, Service};
use balsa_shell::routes::{Access, Audit, Route};
use balsa_store::access::Scope;
use balsa_store::command::Permission;
use balsa_wire::{header, percent};
use std::borrow::Cow;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const OPERATION: HeaderName = HeaderName::from_static(header::OPERATION);
const TIMEOUT_MS: HeaderName = HeaderName::from_static(header::TIMEOUT_MS);

/// The axum state of a route's handlers and middleware.
#[derive(Clone)]
pub(crate) struct RouteState {
    pub(crate) service: Arc<Service>,
    pub(crate) route: Route,
}

/// Makes the checks that apply to every request, and authenticates the caller as the route requires.
impl FromRequestParts<RouteState> for RequestContext {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &RouteState) -> Result<RequestContext, HttpError> {
        let RouteState { service, route } = state;
        if parts.extensions.get::<Arc<Activity>>().is_some_and(|activity| activity.take_fragment()) {
            return Err(HttpError::Fragment);
        }
        crate::expected_cluster::check(service, parts)?;

        // The middleware has started the trace.
        let trace = parts.extensions.remove::<Arc<RequestTrace>>().ok_or(Error::UnexpectedReply)?;
        let mut context = RequestContext::new(Arc::clone(service), trace);
        if let Some(timeout) = requested_timeout(&parts.headers)? {
            context.limit_timeout(timeout);
        }
        if !parts.method.is_safe() {
            context.holdings = crate::holdings::parse(service, &parts.headers)?;
            context.keeps_text =
                parts.headers.get(balsa_wire::header::KEEP_TEXT).is_some_and(|value| value == "true");
        }

        let is_allowed_page = service.console().origins.allow(&parts.headers);
        // The console's files contain no cluster data, so other sites may link to them.
        if *route != Route::Ui && !is_allowed_page {
            service.check_origin(&parts.headers)?;
        }

        if route.access() != Access::Public {
            let mut credentials = Credentials::from_headers(&parts.headers);
            credentials.is_cross_origin = is_allowed_page;
            if service.requires_certificates() {
                credentials.discard_login(); // this port cannot check a certificate
            }
            context.authenticate(&credentials).await?;
            context.count_if_anonymous();

            // Requests with priority are served even beyond the connection limit.
            if route.priority(parts.method.as_str()).is_none() {
                context.claim_connection()?;
            }
        }

        // The handler checks the specific permissions.
        if route.access() == Access::AnyPermission {
            context.authorize(Permission::Anything, Scope::Any).await?;
        }
        if is_audited(*route, &parts.method, parts.uri.query()) {
            context.audit();
        }
        Ok(context)
    }
}

/// The route, method, target and headers of a request.
pub(crate) struct RequestHead {
    pub(crate) route: Route,
    pub(crate) method: Method,
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
}

impl FromRequestParts<RouteState> for RequestHead {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &RouteState) -> Result<RequestHead, Infallible> {
        Ok(RequestHead {
            route: state.route,
            method: parts.method.clone(),
            uri: parts.uri.clone(),
            headers: parts.headers.clone(),
        })
    }
}

impl RequestHead {
    /// Returns the command that the client has named for the audit log.
    pub(crate) fn operation(&self) -> Option<&'static str> {
        let named = self.headers.get(OPERATION)?;
        ["import", "apply"].into_iter().find(|name| named == name)
    }

    /// Returns the variable part of the request path, such as the key, without percent-decoding it.
    pub(crate) fn path_parameter(&self) -> &str {
        let (before, after) = self.route.around_variable();
        self.uri.path().strip_prefix(before).and_then(|rest| rest.strip_suffix(after)).unwrap_or_default()
    }

    /// Returns the decoded name of the key, lock or role in the path. Unlike axum's `Path`, this rejects
    /// malformed escapes.
    pub(crate) fn name(&self) -> Result<Cow<'_, str>, HttpError> {
        percent::decode(self.path_parameter()).map_err(HttpError::Path)
    }

    /// Parses the query, which may contain only the `allowed` parameters.
    pub(crate) fn query(&self, allowed: &[Param]) -> Result<Query, HttpError> {
        Ok(query::parse(self.uri.query(), allowed)?)
    }

    /// Rejects conditional headers, for a write that does not target a single key.
    pub(crate) fn reject_conditions(&self) -> Result<(), HttpError> {
        Ok(conditions::reject(&self.headers)?)
    }
}

/// Parses the `Balsa-Timeout-Ms` header, in which a client requests a timeout.
fn requested_timeout(headers: &HeaderMap) -> Result<Option<Duration>, HttpError> {
    let Some(value) = headers.get(TIMEOUT_MS) else { return Ok(None) };
    let digits =
        value.to_str().ok().filter(|text| text.len() <= 7 && text.bytes().all(|byte| byte.is_ascii_digit()));
    match digits.and_then(|text| text.parse().ok()) {
        Some(ms) if ms >= header::TIMEOUT_MS_MIN => Ok(Some(Duration::from_millis(ms))),
        _ => Err(HttpError::Timeout),
    }
}

/// Returns whether a request belongs in the audit log even if it succeeds.
fn is_audited(route: Route, method: &Method, query: Option<&str>) -> bool {
    match route.audit() {
        Audit::Denials => false,
        Audit::DeleteAll => *method == Method::DELETE && has_parameter(query.unwrap_or_default(), "all"),
        Audit::Changes => !matches!(*method, Method::GET | Method::HEAD),
        Audit::Always => true,
    }
}

/// Returns whether a query has a parameter, even if the query is invalid.
fn has_parameter(query: &str, wanted: &str) -> bool {
    let mut names = query.split('&').map(|pair| pair.split_once('=').map_or(pair, |(name, _)| name));
    names.any(|name| percent::decode_query(name).is_ok_and(|name| name == wanted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_delete_is_audited_for_the_parameter_all_and_not_for_the_word() {
        for query in ["all", "all=true", "one_batch&%61ll=1", "all=maybe&prefix=%"] {
            assert!(is_audited(Route::Kv, &Method::DELETE, Some(query)), "{query}");
            assert!(!is_audited(Route::Kv, &Method::GET, Some(query)), "{query}");
        }
        for query in ["prefix=small/", "prefix=all", "prefix=a%26all"] {
            assert!(!is_audited(Route::Kv, &Method::DELETE, Some(query)), "{query}");
        }
    }
}
