//! The entry point of all requests: the handlers of each route, and what every answer has.
//!
//! axum finds the handler. What handlers return goes past its router to the connection ([`CONTEXT`]), because only that can send
//! an endless answer, and because status, metrics and limits concern all answers alike (`docs/decisions/0014`).

use super::activity::Activity;
use super::answer::Answer;
use super::answer_body::AnswerBody;
use super::answers_out::LARGE_BYTES;
use super::audit::{self, Entry};
use super::body;
use super::call::{At, CONTEXT, Call, Context};
use super::problem::Failure;
use super::route::{self, RESERVED};
use super::state::Shared;
use super::{
    access, backup, cluster, console, health, history, kv, leases, locks, openapi, range, sessions, txn,
    watch,
};
use crate::metrics;
use crate::routes::Route;
use axum::body::Body;
use axum::response::IntoResponse;
use axum::routing::{MethodRouter, any, delete, get, post};
use bytes::Bytes;
use hyper::body::Frame;
use hyper::header::{CONNECTION, CONTENT_LENGTH, HeaderValue};
use hyper::service::Service;
use hyper::{Method, Request, Response, StatusCode, Uri};
use hyper_util::service::TowerToHyperService;
use std::cell::Cell;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{self, Poll};
use std::time::Instant;

/// What answers requests. Cheap to clone.
#[derive(Clone)]
pub(super) struct Api {
    shared: Arc<Shared>,
    router: TowerToHyperService<axum::Router>,
}

impl Api {
    /// The API of a node.
    pub(super) fn new(shared: Arc<Shared>) -> Api {
        Api { router: TowerToHyperService::new(router(&shared)), shared }
    }

    /// Answers a request. Never fails: errors become problem documents.
    pub(super) async fn answer(
        &self,
        request: Request<impl hyper::body::Body<Data = Bytes, Error = hyper::Error> + Send + 'static>,
        activity: &Arc<Activity>,
    ) -> Response<AnswerBody> {
        let (started, state) = (Instant::now(), &self.shared);
        let (method, uri) = (request.method().clone(), request.uri().clone());
        let mut request = request.map(Body::new);
        if let Some(plain) = route::plain(&uri) {
            *request.uri_mut() = plain;
        }
        let context = Context {
            started,
            activity: Arc::clone(activity),
            returned: Cell::default(),
            noted: Cell::default(),
            change: Cell::default(),
            headers: Cell::default(),
        };
        let routed = CONTEXT.scope(context, async {
            let Ok(_) = self.router.call(request).await;
            CONTEXT.with(|context| {
                (context.returned.take(), context.noted.take(), context.change.take(), context.headers.take())
            })
        });
        let (returned, noted, change, room) = routed.await;
        let returned = returned.unwrap_or(Err(Failure::Misfit));
        let (noted, why) = match returned.as_ref().err().and_then(audit::refused) {
            Some((whom, why)) => (Some(whom), Some(why)),
            None => (noted, None),
        };
        let answered = returned.and_then(|mut answer| {
            if let AnswerBody::Whole(body) = answer.body {
                let changes = !only_reads(&method) && !answer.only_read;
                let counted = state.answers_out.count(body, LARGE_BYTES, changes);
                answer.body = AnswerBody::Whole(counted.ok_or(Failure::AnswersOut)?);
            }
            Ok(answer)
        });
        let unread = activity.take_unread();
        let answer = match answered {
            Ok(answer) => answer,
            Err(failure) => {
                if let Some(mut unread) = unread {
                    let error = if let Failure::Body(error) = &failure { Some(error) } else { None };
                    body::drain(&mut unread, error).await;
                }
                refuse(state, &method, &uri, failure)
            }
        };
        let status = answer.status.as_u16();
        if let Some(caller) = &noted {
            let (why, change) = (why.as_deref(), change.as_deref());
            let entry =
                Entry { caller, way: activity.way, method: &method, path: uri.path(), status, why, change };
            state.audit.note(&state.metrics, &entry);
        }
        state.metrics.observe_http(activity.route(), method_label(&method), status, started.elapsed());
        let mut response = state.with_status(|status, revision| answer.into_http(status, revision, room));
        if method == Method::HEAD && response.status() == StatusCode::OK && response.body().is_empty() {
            // Hyper adds every other length by itself.
            response.headers_mut().insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        }
        if state.is_leaving.load(Ordering::Relaxed) {
            response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        }
        response
    }
}

fn router(shared: &Arc<Shared>) -> axum::Router {
    let at = |route| At { shared: Arc::clone(shared), route };
    let none = || any(nothing).with_state(at(Route::Nothing));
    let mut router = axum::Router::new();
    for &route in Route::ALL {
        let Some(methods) = handlers(route) else { continue };
        let methods = methods.fallback(wrong_method).with_state(at(route));
        for alias in route.aliases() {
            router = router.route(alias, methods.clone());
        }
        router = router.route(&route.pattern(), methods);
        let (before, after) = route.around_variable();
        router = match route {
            Route::KvKey | Route::Lock => router.route(before, any(name_missing).with_state(at(route))),
            // For the router, an ID within a path may be empty.
            _ if !after.is_empty() => router.route(&format!("{before}{after}"), none()),
            _ => router,
        };
    }
    router.route("/v1", none()).fallback_service(none())
}

/// Who answers each method of a route.
fn handlers(route: Route) -> Option<MethodRouter<At>> {
    Some(match route {
        Route::RootKey | Route::KvKey => get(kv::get).put(kv::put).delete(kv::delete),
        Route::Clear => post(kv::clear),
        Route::Kv => get(range::get).delete(range::delete),
        Route::Txn => post(txn::post),
        Route::Leases => get(leases::list).post(leases::grant),
        Route::Lease => get(leases::get).delete(leases::revoke),
        Route::KeepAlive => post(leases::keep),
        Route::Locks => get(locks::list),
        Route::Lock => get(locks::get).post(locks::acquire).delete(locks::release),
        Route::Sessions => post(sessions::open),
        Route::Watch => get(watch::get).head(wrong_method),
        Route::Compact => post(history::compact),
        Route::Backup => get(backup::get).head(wrong_method),
        Route::Cluster => get(cluster::get),
        Route::Samples => get(cluster::samples),
        Route::Members => post(cluster::add_member),
        Route::Member => delete(cluster::remove),
        Route::Promote => post(cluster::promote),
        Route::TransferLeadership => post(cluster::transfer_leadership),
        Route::Whoami => get(access::whoami),
        Route::Roles => get(access::list_roles),
        Route::Role => get(access::get_role).put(access::put_role).delete(access::delete_role),
        Route::Tokens => get(access::list_tokens).post(access::new_token).delete(access::revoke_tokens),
        Route::Token => delete(access::revoke_token),
        Route::Livez => get(health::live),
        Route::Readyz => get(health::ready),
        Route::Metrics => get(health::metrics),
        Route::OpenApi => get(openapi::get),
        Route::Ui => get(console::file),
        Route::Root => get(health::root).options(health::root), // OPTIONS is the default of HAProxy
        Route::Nothing => return None,
    })
}

/// The path does not support the method.
async fn wrong_method(call: Call) -> Failure {
    let instead = if call.route == Route::Root { "; for keys, use /{key} or /v1/kv/{key}" } else { "" };
    let method = call.parts.method.to_string();
    not_a_key(&call).unwrap_or(Failure::Method { method, allow: call.route.allow(), instead })
}

/// The name of a key or lock in the path is empty, as it is after a variable without a value.
async fn name_missing(call: Call) -> Failure {
    let instead = match call.route {
        Route::Lock => "; for the list of locks, use /v1/locks",
        _ => "; for a range of keys, use /v1/kv?prefix={prefix}",
    };
    Failure::KeyEmpty { limit_bytes: call.state.limits.key_bytes, instead }
}

/// An error that suggests the right path.
async fn nothing(call: Call) -> Failure {
    let key = call.parts.uri.path().trim_start_matches('/');
    not_a_key(&call).unwrap_or(Failure::NoSuchRoute(if key.is_empty() {
        "there is nothing at this path; for keys, use /{key} or /v1/kv/{key}, for the cluster /v1/cluster"
    } else if key.starts_with("v1/") && key.ends_with('/') {
        "there is nothing at this path: a name or number is missing after the last slash, or the slash is one too many"
    } else if key.starts_with("v1/") || !key.contains('/') {
        "there is nothing at this path; /openapi.json has them all"
    } else {
        "keys at the root cannot contain slashes; use /v1/kv/{key}"
    }))
}

/// Whether the request would write a key at the root whose name is reserved.
fn not_a_key(call: &Call) -> Option<Failure> {
    let path = call.parts.uri.path().strip_prefix('/')?;
    let name = RESERVED.into_iter().find(|name| *name == path)?;
    let writes = matches!(call.parts.method, Method::PUT | Method::DELETE);
    writes.then_some(Failure::ReservedName { name })
}

/// Leaves what a handler returned to the connection. The router gets an envelope.
fn leave(returned: Result<Answer, Failure>) -> axum::response::Response {
    let _ = CONTEXT.try_with(|context| context.returned.set(Some(returned))); // there is always a connection
    Response::new(Body::new(Envelope))
}

/// A body of unknown length, so that the router does not write that into headers that nobody sends.
struct Envelope;

impl hyper::body::Body for Envelope {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        _: &mut task::Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(None)
    }
}

impl IntoResponse for Answer {
    fn into_response(self) -> axum::response::Response {
        leave(Ok(self))
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> axum::response::Response {
        leave(Err(self))
    }
}

fn only_reads(method: &Method) -> bool {
    method == Method::GET || method == Method::HEAD
}

fn refuse(state: &Shared, method: &Method, uri: &Uri, failure: Failure) -> Answer {
    state.count_refusal(&failure);
    let failure = match (failure, &state.service_accounts) {
        (Failure::Denied(denied), Some(accounts)) => Failure::Denied(denied.in_kubernetes(accounts)),
        (failure, _) => failure,
    };
    let why = failure.to_string();
    let answer = failure.answer(!only_reads(method));
    if answer.status == StatusCode::INTERNAL_SERVER_ERROR {
        tracing::error!(%method, path = uri.path(), why, "a request failed with an internal error");
    }
    answer
}

fn method_label(method: &Method) -> metrics::Method {
    match *method {
        Method::GET => metrics::Method::Get,
        Method::HEAD => metrics::Method::Head,
        Method::PUT => metrics::Method::Put,
        Method::POST => metrics::Method::Post,
        Method::DELETE => metrics::Method::Delete,
        _ => metrics::Method::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::super::state::tests::without_an_engine;
    use super::super::stream::Way;
    use super::*;
    use http_body_util::{BodyExt, Empty};

    /// What the router makes of a request.
    async fn ask(api: &Api, method: &str, path: &str) -> (Route, Response<AnswerBody>) {
        let activity = Arc::new(Activity::new(Way::default()));
        let request = Request::builder().method(method).uri(path);
        let request = request.body(Empty::new().map_err(|never| match never {})).unwrap();
        let response = api.answer(request, &activity).await;
        (activity.route(), response)
    }

    #[tokio::test]
    async fn paths() {
        use Route::*;
        let api = Api::new(without_an_engine());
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
            assert_eq!(ask(&api, "TRACE", path).await.0, expected, "{path}");
        }
    }

    #[tokio::test]
    async fn each_route_has_the_methods_that_it_announces() {
        let api = Api::new(without_an_engine());
        for &route in Route::ALL.iter().filter(|route| **route != Route::Nothing) {
            let path = route.label().replace(['{', '}'], "");
            for method in ["GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"] {
                let (found, response) = ask(&api, method, &path).await;
                let announced = route.allow().split(", ").any(|allowed| allowed == method);
                let refused = response.status() == StatusCode::METHOD_NOT_ALLOWED
                    || response.status() == StatusCode::BAD_REQUEST && !announced; // a reserved name
                assert_eq!((found, refused), (route, !announced), "{method} {path}: {}", response.status());
            }
        }
    }
}
