//! The axum router: the handlers of each route, and the layers around them.

use crate::error::HttpError;
use crate::extract::{RequestHead, RouteState};
use crate::headers::StatusHeaders;
use crate::path::{self, RESERVED};
use crate::{
    access, backup, bulk, cluster, console, health, history, kv, leases, locks, middleware, prefixes,
    principals, range, sessions, top, txn, undo, usage, watch,
};
use arc_swap::ArcSwap;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::http::header::{CACHE_CONTROL, CONNECTION, CONTENT_TYPE};
use axum::http::{HeaderValue, Method};
use axum::middleware::from_fn_with_state;
use axum::response::{IntoResponse, Response};
use axum::routing::{MethodRouter, any, delete, get, post};
use axum::{BoxError, Router};
use balsa_service::{Error, RequestContext, Service};
use balsa_shell::routes::Route;
use std::sync::Arc;
use std::time::Duration;
use tower::{ServiceBuilder, ServiceExt};
use tower_http::cors::{Any, CorsLayer};

/// The OpenAPI document. A test in `tests/api/openapi` generates it from the code.
const OPENAPI: &[u8] = include_bytes!("../../../docs/openapi.json");

/// The HTTP API of a node.
pub struct HttpApi {
    pub(crate) service: Arc<Service>,
    router: Router,
    /// The cached response headers for the node's latest status. The first response after a status change
    /// replaces them.
    status_headers: ArcSwap<StatusHeaders>,
}

impl HttpApi {
    /// Builds the HTTP API's router.
    pub fn new(service: Arc<Service>) -> HttpApi {
        HttpApi { router: router(&service), service, status_headers: ArcSwap::default() }
    }

    /// Handles one request. Errors become problem documents (RFC 9457).
    pub async fn respond<B>(&self, request: Request<B>) -> Response
    where
        B: HttpBody<Data = Bytes, Error: Into<BoxError>> + Send + 'static,
    {
        // These layers wrap the whole router, because a path must be normalized before it is routed.
        let stack = ServiceBuilder::new()
            .map_request(crate::expected_cluster::take)
            .map_request(path::normalize_request)
            .map_response(|response| self.add_common_headers(response))
            .service(self.router.clone());

        let request = request.map(Body::new);
        let Ok(response) = if self.service.console().origins.allow(request.headers()) {
            Box::pin(ServiceBuilder::new().layer(cors()).service(stack).oneshot(request)).await
        } else {
            stack.oneshot(request).await
        };
        response
    }

    /// Adds the headers that every response has.
    pub(crate) fn add_common_headers(&self, mut response: Response) -> Response {
        let headers = response.headers_mut();
        // Without `Cache-Control: no-store`, caches would guess a lifetime (RFC 9111 section 4.2.2), and
        // confuse the representations of a key, which share one `ETag`.
        headers.entry(CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
        if self.service.is_stopping() {
            headers.insert(CONNECTION, HeaderValue::from_static("close"));
        }

        let status = self.service.status();
        let revision = self.service.revision();
        let cached = self.status_headers.load();
        if cached.matches(&status) {
            cached.add_to(headers, revision);
        } else {
            let current = Arc::new(StatusHeaders::new(&status));
            current.add_to(headers, revision);
            self.status_headers.store(current);
        }
        response
    }
}

/// Returns the CORS policy for an allowed origin. It excludes cookies and stored passwords, so a page must
/// present its own token.
fn cors() -> CorsLayer {
    CorsLayer::very_permissive()
        .allow_credentials(false)
        .expose_headers(Any)
        .max_age(Duration::from_secs(600))
}

/// Builds the router from the table of routes.
fn router(service: &Arc<Service>) -> Router {
    let endpoint = |route, handlers: MethodRouter<RouteState>| -> MethodRouter {
        let state = RouteState { service: Arc::clone(service), route };
        // Provide the state before adding the middleware layer, so that axum builds each wrapped handler once
        // instead of for every request.
        handlers.with_state(state.clone()).layer(from_fn_with_state(state, middleware::observe))
    };
    let unknown = || endpoint(Route::Nothing, any(not_found));

    let mut router = Router::new();
    for &route in Route::ALL {
        let Some(handlers) = handlers(route) else { continue };
        // Unlike `fallback`, `any` keeps axum from adding `Allow` to errors other than 405.
        let methods = endpoint(route, any(wrong_method).merge(handlers));
        for alias in route.aliases() {
            router = router.route(alias, methods.clone());
        }
        router = router.route(&route.pattern(), methods);

        // A path whose variable part is empty gets an error of its own.
        let (before, after) = route.around_variable();
        router = match route {
            Route::KvKey | Route::Increment | Route::Lock => {
                router.route(before, endpoint(route, any(name_missing)))
            }
            // Route a path with an empty ID in the middle to "not found", because axum would otherwise accept
            // the empty ID.
            _ if !after.is_empty() => router.route(&format!("{before}{after}"), unknown()),
            _ => router,
        };
    }

    router.route("/v1", unknown()).fallback_service(unknown())
}

/// Returns the handler for each method of a route.
fn handlers(route: Route) -> Option<MethodRouter<RouteState>> {
    Some(match route {
        Route::RootKey | Route::KvKey => get(kv::get).put(kv::put).delete(kv::delete),
        Route::Clear => post(kv::clear),
        Route::Kv => get(range::get).delete(range::delete),
        Route::Increment => post(kv::increment),
        Route::Txn => post(txn::post),
        Route::Bulk => post(bulk::post),
        Route::Leases => get(leases::list).post(leases::grant),
        Route::Lease => get(leases::get).delete(leases::revoke),
        Route::KeepAlive => post(leases::keep_alive),
        Route::Locks => get(locks::list),
        Route::Lock => get(locks::get).post(locks::acquire).delete(locks::release),
        Route::Sessions => post(sessions::open),
        Route::Watch => get(watch::get).head(wrong_method),
        Route::History => get(history::list),
        Route::Revision => get(history::revision),
        Route::Undo => post(undo::post),
        Route::FeatureLevel => post(cluster::raise_level),
        Route::Compact => post(history::compact),
        Route::Backup => get(backup::get).head(wrong_method),
        Route::Cluster => get(cluster::get),
        Route::Usage => get(usage::get),
        Route::Top => get(top::cluster),
        Route::LocalTop => get(top::local),
        Route::Samples => get(cluster::samples),
        Route::Members => post(cluster::add_member),
        Route::Member => delete(cluster::remove),
        Route::Promote => post(cluster::promote),
        Route::TransferLeadership => post(cluster::transfer_leadership),
        Route::Whoami => get(access::whoami),
        Route::Issuers => get(access::list_issuers),
        Route::Prefixes => get(prefixes::list).put(prefixes::put).delete(prefixes::delete),
        Route::Principals => get(principals::list),
        Route::Roles => get(access::list_roles),
        Route::Role => get(access::get_role).put(access::put_role).delete(access::delete_role),
        Route::Tokens => get(access::list_tokens).post(access::new_token).delete(access::revoke_tokens),
        Route::Token => delete(access::revoke_token),
        Route::Livez => get(health::live),
        Route::Readyz => get(health::ready),
        Route::Metrics => get(health::metrics),
        Route::OpenApi => get(openapi),
        Route::Ui => get(console::file),
        Route::Root => get(health::root).options(health::root), // HAProxy checks health with OPTIONS
        Route::Nothing => return None,
    })
}

/// Rejects a method that the route does not support.
async fn wrong_method(_: RequestContext, head: RequestHead) -> HttpError {
    let hint = if head.route == Route::Root { "; for keys, use /{key} or /v1/kv/{key}" } else { "" };
    let method = head.method.to_string();
    reserved_name(&head).unwrap_or(HttpError::Method { method, allow: head.route.allow(), hint })
}

/// Rejects an empty key or lock name, which usually comes from an unset shell variable.
async fn name_missing(context: RequestContext, head: RequestHead) -> HttpError {
    let hint = match head.route {
        Route::Increment => "",
        Route::Lock => "; for the list of locks, use /v1/locks",
        _ => "; for a range of keys, use /v1/kv?prefix={prefix}",
    };
    Error::KeyEmpty { limit_bytes: context.limits().key_bytes, hint }.into()
}

/// Rejects an unknown path, and suggests the right one.
async fn not_found(_: RequestContext, head: RequestHead) -> HttpError {
    let key = head.uri.path().trim_start_matches('/');
    let advice = if key.is_empty() {
        "there is nothing at this path; for keys, use /{key} or /v1/kv/{key}, for the cluster /v1/cluster"
    } else if key.starts_with("v1/") && key.ends_with('/') {
        "there is nothing at this path: add the name or ID after the last slash, or remove the slash"
    } else if key.starts_with("v1/") || !key.contains('/') {
        "there is nothing at this path; /openapi.json lists all paths"
    } else {
        "keys at the root cannot contain slashes; use /v1/kv/{key}"
    };
    reserved_name(&head).unwrap_or(HttpError::NoSuchRoute(advice))
}

/// Returns an error if the request would write a key at `/{key}` whose name is reserved.
fn reserved_name(head: &RequestHead) -> Option<HttpError> {
    let path = head.uri.path().strip_prefix('/')?;
    let name = RESERVED.into_iter().find(|name| *name == path)?;
    let writes = matches!(head.method, Method::PUT | Method::DELETE);
    writes.then_some(HttpError::ReservedName { name })
}

/// Handles `GET /openapi.json`, which serves the OpenAPI document.
async fn openapi(_: RequestContext, head: RequestHead) -> Result<impl IntoResponse, HttpError> {
    head.query(&[])?;
    Ok(([(CONTENT_TYPE, "application/json")], OPENAPI))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::StatusCode;
    use balsa_service::service_without_engine;

    /// Sends a request, and returns the route under which the metrics counted it.
    async fn send(api: &HttpApi, method: &str, path: &str) -> (Route, Response) {
        let counts = || -> Vec<u64> {
            let text = String::from_utf8(api.service.metrics().render().unwrap()).unwrap();
            let series: Vec<_> =
                text.lines().filter(|line| line.starts_with("balsa_http_requests_total")).collect();
            let count = |route: &Route| {
                let label = format!("route=\"{}\"", route.label());
                let lines = series.iter().filter(|line| line.contains(&label));
                lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
            };
            Route::ALL.iter().map(count).collect()
        };
        let before = counts();
        let response =
            api.respond(Request::builder().method(method).uri(path).body(Body::empty()).unwrap()).await;
        let counted = counts().iter().zip(before).position(|(after, before)| *after > before);
        (Route::ALL[counted.expect("the request is counted")], response)
    }

    #[tokio::test]
    async fn paths_resolve_to_their_routes() {
        use Route::*;
        let api = HttpApi::new(service_without_engine());
        for (path, expected) in [
            ("/a", RootKey),
            ("/a%2Fb", RootKey),
            ("/V1", RootKey),
            ("/v1%2Fkv", RootKey),
            ("/.", RootKey),
            ("/a/b", Nothing),
            ("/a/", Nothing),
            ("//", Nothing),
            ("/", Root),
            ("*", Root),
            ("//a", RootKey),
            ("//v1/kv/a", KvKey),
            ("/v1//kv/a", KvKey),
            ("///livez/", Livez),
            ("/livez//", Nothing),
            ("/v1", Nothing),
            ("/%76%31", Nothing),
            ("/metrics", Metrics),
            ("/%6Detrics", Metrics),
            ("/openapi.json", OpenApi),
            ("/ui", Ui),
            ("/ui/", Ui),
            ("/ui/app.js", Ui),
            ("/favicon.ico", Ui),
            ("/healthz", Livez),
            ("/clear", Clear),
            ("/v1/kv/a", KvKey),
            ("/v1/kv/", KvKey),
            ("/v1/kv/?prefix=a", Kv),
            ("/v1/kv/?raw", KvKey),
            ("/v1/kv//a//b/./../", KvKey),
            ("/v1/kv", Kv),
            ("/v1/txn", Txn),
            ("/v1/leases", Leases),
            ("/v1/leases/7", Lease),
            ("/v1/leases/7/keepalive", KeepAlive),
            ("/v1/leases/", Nothing),
            ("/v1/leases/7/keepalive/", KeepAlive),
            ("/v1/leases/7/other", Nothing),
            ("/v1/locks", Locks),
            ("/v1/locks/a/b%20c", Lock),
            ("/v1/", Nothing),
            ("/v1/nothing", Nothing),
            ("/v1/sessions", Sessions),
            ("/v1/sessions/", Sessions),
            ("/v1/sessions//", Nothing),
            ("/v1/watch", Watch),
            ("/v1/compact", Compact),
            ("/v1/backup", Backup),
            ("/v1/cluster", Cluster),
            ("/v1/cluster/members", Members),
            ("/v1/cluster/members/", Nothing),
            ("/v1/cluster/members/1f", Member),
            ("/v1/cluster/members/1f/promote", Promote),
            ("/v1/cluster/members//promote", Nothing),
            ("/v1/cluster/members/1f/other", Nothing),
            ("/v1/cluster/transfer-leadership", TransferLeadership),
        ] {
            assert_eq!(send(&api, "TRACE", path).await.0, expected, "{path}");
        }
    }

    #[tokio::test]
    async fn each_route_has_the_methods_that_it_announces() {
        let api = HttpApi::new(service_without_engine());
        for &route in Route::ALL.iter().filter(|route| **route != Route::Nothing) {
            let path = route.label().replace(['{', '}'], "");
            for method in ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"] {
                let (found, response) = send(&api, method, &path).await;
                let announced = route.allow().split(", ").any(|allowed| allowed == method);
                let rejected = response.status() == StatusCode::METHOD_NOT_ALLOWED
                    // A write to a reserved name is rejected with 400 instead of 405.
                    || response.status() == StatusCode::BAD_REQUEST && !announced;
                assert_eq!((found, rejected), (route, !announced), "{method} {path}: {}", response.status());
            }
        }
    }
}
