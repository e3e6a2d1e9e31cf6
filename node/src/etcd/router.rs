//! The table of calls, each by gRPC and through the gateway, and what happens around all of them.

use super::call::{Call, Etcd, Whence, forget_token, needs_leader};
use super::protocol::{Message, Messages, Protocol, SMALL_BYTES_MAX};
use super::refusal::Refusal;
use super::{health, kv, leases, members, watch};
use crate::metrics::EtcdCall::{self, Delete, Lease, Other, Put, Range, Txn, Watch};
use axum::Json;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use balsa_store::access::Over;
use balsa_store::command::Can;
use futures_util::future::{BoxFuture, Either, FutureExt};
use hyper::body::Incoming;
use hyper::header::{ALLOW, HeaderMap};
use hyper::service::Service;
use hyper::{Method, Request, StatusCode, Uri};
use hyper_util::service::TowerToHyperService;
use serde_json::json;
use std::collections::HashMap;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::time::Instant;
use tonic::Code;

/// The largest request that is read. As JSON, it needs a third more than its content.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// What Balsa has in another way: how paths begin, what they are about, and the command for it.
#[rustfmt::skip]
const ELSEWHERE: [([&str; 2], &str, &str); 8] = [
    (["/etcdserverpb.Maintenance/Snapshot", "/v3/maintenance/snapshot"], "snapshots", "balsa backup"),
    (["/etcdserverpb.Cluster/MemberAdd", "/v3/cluster/member/add"], "changes of members", "balsa-node serve --join"),
    (["/etcdserverpb.Cluster/", "/v3/cluster/"], "changes of members", "balsa members"),
    (["/etcdserverpb.Auth/AuthEnable", "/v3/auth/enable"], "switch for authentication", "balsa-node serve --cluster-key"),
    (["/etcdserverpb.Auth/User", "/v3/auth/user/"], "users", "balsa token"),
    (["/etcdserverpb.Auth/", "/v3/auth/"], "roles", "balsa role"),
    (["/v3lockpb.", "/v3/lock/"], "locks", "balsa lock"),
    (["/v3electionpb.", "/v3/election/"], "elections", "balsa elect"),
];

/// What answers requests.
pub(super) struct Router {
    /// By their names, which have no variable parts. To pass them through axum would add a tenth to the cost of a read.
    calls: HashMap<String, Arc<Route>>,
    others: TowerToHyperService<axum::Router>,
}

impl Router {
    /// Answers a request of this client. The future is copied several times for each request, so it holds no more than a call needs.
    pub(super) fn answer(
        &self,
        request: Request<Incoming>,
        whence: Whence,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        match self.calls.get(request.uri().path()) {
            Some(route) if request.method() == Method::POST => {
                let (head, body) = request.into_parts();
                Either::Left(Arc::clone(route).answer(head.headers, body, whence).map(Ok))
            }
            Some(_) => {
                let refused = (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], "use POST\n");
                Either::Right(ready(Ok(refused.into_response())).boxed())
            }
            None => Either::Right(self.others.call(request).boxed()),
        }
    }
}

/// All calls. Older clients know some by a second path of the gateway.
#[rustfmt::skip]
pub(super) fn router(etcd: Etcd) -> Router {
    let version = json!({"etcdserver": members::VERSION, "etcdcluster": "3.6.0", "storage": "3.6.0"});
    let calls = Calls { etcd: etcd.clone(), routes: HashMap::new(), needs_right: true }
        .unary(Range, "/etcdserverpb.KV/Range /v3/kv/range", kv::range)
        .unary(Put, "/etcdserverpb.KV/Put /v3/kv/put", kv::put)
        .unary(Delete, "/etcdserverpb.KV/DeleteRange /v3/kv/deleterange", kv::delete)
        .unary(Txn, "/etcdserverpb.KV/Txn /v3/kv/txn", kv::txn)
        .unary(Other, "/etcdserverpb.KV/Compact /v3/kv/compaction", kv::compact)
        .stream(Watch, "/etcdserverpb.Watch/Watch /v3/watch", watch::serve)
        .unary(Lease, "/etcdserverpb.Lease/LeaseGrant /v3/lease/grant", leases::grant)
        .unary(Lease, "/etcdserverpb.Lease/LeaseRevoke /v3/lease/revoke /v3/kv/lease/revoke", leases::revoke)
        .stream(Lease, "/etcdserverpb.Lease/LeaseKeepAlive /v3/lease/keepalive", leases::keep_alive)
        .unary(Lease, "/etcdserverpb.Lease/LeaseTimeToLive /v3/lease/timetolive /v3/kv/lease/timetolive", leases::time_to_live)
        .unary(Lease, "/etcdserverpb.Lease/LeaseLeases /v3/lease/leases /v3/kv/lease/leases", leases::list)
        .unary(Other, "/etcdserverpb.Cluster/MemberList /v3/cluster/member/list", members::list)
        .unary(Other, "/etcdserverpb.Maintenance/Status /v3/maintenance/status", members::status)
        .unary(Other, "/etcdserverpb.Maintenance/Alarm /v3/maintenance/alarm", members::alarm)
        .unary(Other, "/etcdserverpb.Maintenance/Defragment /v3/maintenance/defragment", members::defragment)
        .unary(Other, "/etcdserverpb.Maintenance/Hash /v3/maintenance/hash", members::hash)
        .unary(Other, "/etcdserverpb.Maintenance/HashKV /v3/maintenance/hashkv", members::hash)
        .unary(Other, "/etcdserverpb.Maintenance/MoveLeader /v3/maintenance/transfer-leadership", members::move_leader)
        .for_everybody()
        .unary(Other, "/etcdserverpb.Auth/Authenticate /v3/auth/authenticate", members::authenticate)
        .unary(Other, "/etcdserverpb.Auth/AuthStatus /v3/auth/status", members::auth_status)
        .unary(Other, "/grpc.health.v1.Health/Check /v3/health", health::check)
        .routes;
    let others = axum::Router::new()
        .route("/version", get(move || ready(Json(version))))
        .route("/livez", get("ok\n"))
        .route("/readyz", get(health::is_ready))
        .route("/health", get(health::is_healthy))
        .fallback(unknown)
        .with_state(etcd);
    Router { calls, others: TowerToHyperService::new(others) }
}

/// Everything else of etcd's API.
async fn unknown(uri: Uri) -> Response {
    let path = uri.path();
    let refusal = match ELSEWHERE
        .iter()
        .find(|(starts, ..)| starts.iter().any(|start| path.starts_with(start)))
    {
        Some((_, what, command)) => Refusal::instead(what, command),
        None if Protocol::of(path) == Protocol::Grpc => Refusal::instead(&format!("{path:?}"), "balsa help"),
        None => Refusal::plain(
            Code::NotFound,
            format!(
                "etcd's v3 API has no {path:?}; Balsa's own API and /metrics are at the port for clients"
            ),
        ),
    };
    Protocol::of(path).refuse(refusal)
}

/// The routes so far.
struct Calls {
    etcd: Etcd,
    routes: HashMap<String, Arc<Route>>,
    /// Whether the next ones are only for callers who may do anything at all.
    needs_right: bool,
}

impl Calls {
    /// The next calls need no right.
    fn for_everybody(self) -> Calls {
        Calls { needs_right: false, ..self }
    }

    /// A call with one request and one answer.
    fn unary<Q: Message, A: Message, F>(
        self,
        kind: EtcdCall,
        paths: &'static str,
        handler: fn(Arc<Call>, Q) -> F,
    ) -> Calls
    where
        F: Future<Output = Result<A, Refusal>> + Send + 'static,
    {
        let bytes_max = if self.needs_right { REQUEST_BYTES_MAX } else { SMALL_BYTES_MAX };
        self.route(
            kind,
            paths,
            Arc::new(move |protocol, call, body| {
                Box::pin(async move {
                    let request = protocol.read(&call, body, bytes_max).await?;
                    protocol.answer(&call, &handler(Arc::clone(&call), request).await?)
                })
            }),
        )
    }

    /// A stream of requests and answers.
    fn stream<Q: Message, A: Message>(
        self,
        kind: EtcdCall,
        paths: &'static str,
        handler: fn(Arc<Call>, Messages<Q>) -> Messages<A>,
    ) -> Calls {
        self.route(
            kind,
            paths,
            Arc::new(move |protocol, call, body| {
                Box::pin(async move {
                    let requests = protocol.read_many(&call, body).await?;
                    Ok(protocol.answer_many(&call, handler(Arc::clone(&call), requests)).await)
                })
            }),
        )
    }

    fn route(mut self, kind: EtcdCall, paths: &'static str, handler: Handler) -> Calls {
        for path in paths.split(' ') {
            let older = path.strip_prefix("/v3/").map(|rest| format!("/v3beta/{rest}"));
            let (etcd, needs_right, handler) = (self.etcd.clone(), self.needs_right, Arc::clone(&handler));
            let route =
                Arc::new(Route { etcd, path, protocol: Protocol::of(path), kind, needs_right, handler });
            self.routes.extend(older.into_iter().chain([path.to_owned()]).map(|path| (path, route.clone())));
        }
        self
    }
}

/// Reads a request's body, and answers it.
type Handler =
    Arc<dyn Fn(Protocol, Arc<Call>, Incoming) -> BoxFuture<'static, Result<Response, Refusal>> + Send + Sync>;

/// A call by one of its paths.
struct Route {
    etcd: Etcd,
    path: &'static str,
    protocol: Protocol,
    kind: EtcdCall,
    needs_right: bool,
    handler: Handler,
}

impl Route {
    /// Finds out who asks before anything is read, and afterwards tells metrics and audit log.
    async fn answer(self: Arc<Route>, mut headers: HeaderMap, body: Incoming, whence: Whence) -> Response {
        let (started, way) = (Instant::now(), whence.way);
        if !self.needs_right {
            // A client whose token has ended still shows it when it asks for another, and would ask again without end.
            forget_token(&mut headers);
        }
        let status = |answered: &Result<_, Refusal>| {
            answered.as_ref().err().map_or(200, |it| it.http_status().as_u16())
        };
        let answering = async {
            let call = Arc::new(Call::new(&self.etcd, &mut headers, whence).await?);
            if self.needs_right {
                call.count_if_anonymous();
                call.authorize(Can::Anything, Over::Any).await?;
            }
            let answered = (self.handler)(self.protocol, Arc::clone(&call), body).await;
            call.audit(self.path, status(&answered));
            answered
        };
        let answered = answering.await;
        self.etcd.api.metrics().observe_etcd(self.kind, status(&answered), started.elapsed());
        answered.unwrap_or_else(|refusal| {
            self.etcd.note_refusal(way, self.path, &refusal);
            self.protocol.refuse(match self.kind {
                Watch => refusal.for_watches(needs_leader(&headers)),
                _ => refusal,
            })
        })
    }
}
