//! The routing table of etcd's methods, with their gRPC and JSON gateway paths, and the processing that all
//! calls share.

use crate::call::{self, Call};
use crate::error::EtcdError;
use crate::metrics::{self, CountedCall};
use crate::protocol::{Message, Messages, Protocol, SMALL_BYTES_MAX, UnaryResponse, discard};
use crate::require_leader::{self, needs_leader};
use crate::stream_body::StreamResponse;
use crate::txn_size::body_bytes_max;
use crate::{
    auth, concurrency, health, idempotency, kv, leases, maintenance, members, range, roles, snapshot, users,
    watch,
};
use axum::Json;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use balsa_service::{ConnectionInfo, Error, RequestContext, RequestTrace, SERVER_TIMING, Service};
use balsa_shell::metrics::EtcdCall::{self, Delete, Lease, Other, Put, Range, Txn, Watch};
use balsa_shell::metrics::{EtcdMethodSeries, GrpcType};
use balsa_store::access::Scope;
use balsa_store::command::Permission;
use futures_util::future::{BoxFuture, Either, FutureExt};
use hyper::body::Incoming;
use hyper::header::{ALLOW, HeaderMap, WWW_AUTHENTICATE};
use hyper::{Method, Request, StatusCode, Uri};
use serde::Serialize;
use std::collections::HashMap;
use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tonic::Code;
use tower::ServiceExt;
use tracing::Instrument;

/// The etcd features that Balsa offers in another way: path prefixes, the feature, and the command to use
/// instead.
#[rustfmt::skip]
const UNIMPLEMENTED: [([&str; 2], &str, &str); 4] = [
    (["/etcdserverpb.Maintenance/Downgrade", "/v3/maintenance/downgrade"], "downgrades", "balsa-node serve --feature-level"),
    (["/etcdserverpb.Cluster/MemberAdd", "/v3/cluster/member/add"], "membership changes", "balsa-node serve --join"),
    (["/etcdserverpb.Cluster/", "/v3/cluster/"], "membership changes", "balsa members"),
    (["/etcdserverpb.Auth/AuthDisable", "/v3/auth/disable"], "disabling authentication", "balsa role put anonymous --allow =admin"),
];

/// The methods that are served on a connection beyond the connection limit: renewals, releases and
/// administration.
const PRIORITY_METHODS: [&str; 8] = [
    "LeaseKeepAlive",
    "LeaseRevoke",
    "DeleteRange",
    "Unlock",
    "Resign",
    "Authenticate",
    "Compact",
    "MoveLeader",
];

/// The client at the other end of a connection.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) connection: ConnectionInfo,
    /// The revision of the connection's last write.
    pub(crate) last_write: Arc<AtomicU64>,
    /// The common name in the client's verified certificate.
    pub(crate) certificate_name: Option<Arc<str>>,
    /// Whether the client has a verified certificate, even one without a name.
    pub(crate) has_certificate: bool,
}

/// The response body of `/version`.
#[derive(Clone, Serialize)]
struct Version {
    etcdcluster: &'static str,
    etcdserver: &'static str,
    storage: &'static str,
}

/// Dispatches requests to their handlers.
pub(crate) struct Router {
    /// The etcd methods by path. Paths have no variable parts, and routing them through axum would add a
    /// tenth to the cost of a read.
    calls: HashMap<String, Arc<Route>>,
    others: axum::Router,
}

impl Router {
    /// Handles a request. The returned future is kept small, because it is moved several times.
    pub(crate) fn respond(
        &self,
        request: Request<Incoming>,
        client: Client,
    ) -> impl Future<Output = Result<Response, Infallible>> + use<> {
        match self.calls.get(request.uri().path()) {
            Some(route) if request.method() == Method::POST => {
                let (head, body) = request.into_parts();
                Either::Left(Arc::clone(route).respond(head.headers, body, client).map(Ok))
            }
            Some(_) => {
                let rejected = (StatusCode::METHOD_NOT_ALLOWED, [(ALLOW, "POST")], "use POST\n");
                Either::Right(ready(Ok(rejected.into_response())).boxed())
            }
            None => Either::Right(self.others.clone().oneshot(request).boxed()),
        }
    }

    /// Returns whether a request is served even on a connection that exceeds the connection limit.
    pub(crate) fn has_priority(&self, uri: &Uri) -> bool {
        self.calls.get(uri.path()).is_some_and(|route| route.has_priority)
    }

    /// Responds to a request on a connection that exceeds the connection limit.
    pub(crate) async fn reject(&self, request: Request<Incoming>) -> Result<Response, Infallible> {
        if health::is_liveness_probe(request.uri()) {
            return self.others.clone().oneshot(request).await;
        }

        let path = request.uri().path();
        let error = EtcdError::from(Error::TooManyConnections);
        if let Some(route) = self.calls.get(path) {
            CountedCall::start(&route.series).fail(&error);
        }
        let is_watch = self.calls.get(path).is_some_and(|route| route.kind == Watch);
        Ok(Protocol::of(path).error_response(if is_watch { error.for_watches(false) } else { error }))
    }
}

/// Builds the etcd API's router. Some methods have a second JSON gateway path, which older clients use.
#[rustfmt::skip]
pub(crate) fn router(service: Arc<Service>, port_offset: i32) -> Router {
    let version = Version { etcdcluster: "3.6.0", etcdserver: maintenance::VERSION, storage: maintenance::STORAGE_VERSION };
    let calls = RouterBuilder { service: Arc::clone(&service), port_offset, routes: HashMap::new(), needs_permission: true }
        .unary(Range, "/etcdserverpb.KV/Range /v3/kv/range", range::serve)
        .one_request(Range, GrpcType::ServerStream, "/etcdserverpb.KV/RangeStream", range::serve_stream)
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
        .unary(Other, "/etcdserverpb.Maintenance/Status /v3/maintenance/status", maintenance::status)
        .unary(Other, "/etcdserverpb.Maintenance/Alarm /v3/maintenance/alarm", maintenance::alarm)
        .unary(Other, "/etcdserverpb.Maintenance/Defragment /v3/maintenance/defragment", maintenance::defragment)
        .unary(Other, "/etcdserverpb.Maintenance/Hash /v3/maintenance/hash", maintenance::hash)
        .unary(Other, "/etcdserverpb.Maintenance/HashKV /v3/maintenance/hashkv", maintenance::hash_kv)
        .server_stream(Other, "/etcdserverpb.Maintenance/Snapshot /v3/maintenance/snapshot", snapshot::save)
        .unary(Other, "/etcdserverpb.Maintenance/MoveLeader /v3/maintenance/transfer-leadership", maintenance::move_leader)
        .unary(Other, "/v3lockpb.Lock/Lock /v3/lock/lock", concurrency::lock)
        .unary(Other, "/v3lockpb.Lock/Unlock /v3/lock/unlock", concurrency::unlock)
        .unary(Other, "/v3electionpb.Election/Campaign /v3/election/campaign", concurrency::campaign)
        .unary(Other, "/v3electionpb.Election/Proclaim /v3/election/proclaim", concurrency::proclaim)
        .unary(Other, "/v3electionpb.Election/Leader /v3/election/leader", concurrency::leader)
        .server_stream(Other, "/v3electionpb.Election/Observe /v3/election/observe", concurrency::observe)
        .unary(Other, "/v3electionpb.Election/Resign /v3/election/resign", concurrency::resign)
        .unary(Other, "/etcdserverpb.Auth/AuthEnable /v3/auth/enable", auth::enable)
        .unary(Other, "/etcdserverpb.Auth/UserAdd /v3/auth/user/add", users::add)
        .unary(Other, "/etcdserverpb.Auth/UserGet /v3/auth/user/get", users::get)
        .unary(Other, "/etcdserverpb.Auth/UserList /v3/auth/user/list", users::list)
        .unary(Other, "/etcdserverpb.Auth/UserDelete /v3/auth/user/delete", users::delete)
        .unary(Other, "/etcdserverpb.Auth/UserChangePassword /v3/auth/user/changepw", users::change_password)
        .unary(Other, "/etcdserverpb.Auth/UserGrantRole /v3/auth/user/grant", users::grant_role)
        .unary(Other, "/etcdserverpb.Auth/UserRevokeRole /v3/auth/user/revoke", users::revoke_role)
        .unary(Other, "/etcdserverpb.Auth/RoleAdd /v3/auth/role/add", roles::add)
        .unary(Other, "/etcdserverpb.Auth/RoleGet /v3/auth/role/get", roles::get)
        .unary(Other, "/etcdserverpb.Auth/RoleList /v3/auth/role/list", roles::list)
        .unary(Other, "/etcdserverpb.Auth/RoleDelete /v3/auth/role/delete", roles::delete)
        .unary(Other, "/etcdserverpb.Auth/RoleGrantPermission /v3/auth/role/grant", roles::grant)
        .unary(Other, "/etcdserverpb.Auth/RoleRevokePermission /v3/auth/role/revoke", roles::revoke)
        .public()
        .unary(Other, "/etcdserverpb.Auth/Authenticate /v3/auth/authenticate", auth::authenticate)
        .unary(Other, "/etcdserverpb.Auth/AuthStatus /v3/auth/status", auth::auth_status)
        .unary(Other, "/grpc.health.v1.Health/Check /v3/health", health::check)
        .routes;

    let others = axum::Router::new()
        .route("/version", get(move || ready(Json(version))))
        .route("/livez", get(health::live))
        .route("/readyz", get(health::ready))
        .route("/health", get(health::health))
        .route("/metrics", get(metrics::serve))
        .fallback(unknown)
        .with_state(service);
    Router { calls, others }
}

/// Rejects a request for a path that has no route.
async fn unknown(uri: Uri, body: axum::body::Body) -> Response {
    let path = uri.path();
    if Protocol::of(path) == Protocol::Gateway {
        discard(body).await;
    }

    let unimplemented =
        UNIMPLEMENTED.iter().find(|(prefixes, ..)| prefixes.iter().any(|prefix| path.starts_with(prefix)));
    let error = match unimplemented {
        Some((_, feature, command)) => EtcdError::unimplemented(feature, command),
        None if Protocol::of(path) == Protocol::Grpc => {
            EtcdError::unimplemented(&format!("{path:?}"), "balsa help")
        }
        None => EtcdError::plain(
            Code::NotFound,
            format!("etcd's v3 API has no {path:?}; Balsa's own API is on the client port"),
        ),
    };
    Protocol::of(path).error_response(error)
}

/// A builder for the etcd API's routing table.
struct RouterBuilder {
    service: Arc<Service>,
    port_offset: i32,
    routes: HashMap<String, Arc<Route>>,
    /// Whether the routes that are added next require the caller to have at least one permission.
    needs_permission: bool,
}

impl RouterBuilder {
    /// Makes the routes that are added next available without any permission.
    fn public(self) -> RouterBuilder {
        RouterBuilder { needs_permission: false, ..self }
    }

    /// Adds the routes of a unary gRPC method.
    fn unary<Q: Message, A: UnaryResponse, F>(
        self,
        kind: EtcdCall,
        paths: &'static str,
        handler: fn(Arc<Call>, Q) -> F,
    ) -> RouterBuilder
    where
        F: Future<Output = Result<A, EtcdError>> + Send + 'static,
    {
        self.one_request(kind, GrpcType::Unary, paths, handler)
    }

    /// Adds the routes of a gRPC method that has one request, and whose result encodes itself.
    fn one_request<Q: Message, A: UnaryResponse, F>(
        self,
        kind: EtcdCall,
        grpc_type: GrpcType,
        paths: &'static str,
        handler: fn(Arc<Call>, Q) -> F,
    ) -> RouterBuilder
    where
        F: Future<Output = Result<A, EtcdError>> + Send + 'static,
    {
        // Anyone can call a public method, so its request must be small.
        let bytes_max =
            if self.needs_permission { body_bytes_max(self.service.limits()) } else { SMALL_BYTES_MAX };
        self.route(
            kind,
            grpc_type,
            paths,
            Arc::new(move |protocol, call, body| {
                Box::pin(async move {
                    let (request, _permit) = protocol.read(&call, body, bytes_max).await?;
                    let result = handler(Arc::clone(&call), request).await?;
                    if call.context.trace.reserved_bytes() <= kv::INLINE_BYTES_MAX {
                        return result.respond(protocol, &call);
                    }

                    // A large response is encoded on the blocking pool.
                    let owned = Arc::clone(&call);
                    // Boxed so that this rare path does not enlarge every request's future.
                    Box::pin(call.context.read_large(move || result.respond(protocol, &owned))).await?
                })
            }),
        )
    }

    /// Adds the routes of a gRPC method that has one request and a stream of responses.
    fn server_stream<Q: Message, A: Message, F>(
        self,
        kind: EtcdCall,
        paths: &'static str,
        handler: fn(Arc<Call>, Q) -> F,
    ) -> RouterBuilder
    where
        F: Future<Output = Result<Messages<A>, EtcdError>> + Send + 'static,
    {
        self.route(
            kind,
            GrpcType::ServerStream,
            paths,
            Arc::new(move |protocol, call, body| {
                Box::pin(async move {
                    let (request, _permit) = protocol.read(&call, body, SMALL_BYTES_MAX).await?;
                    let responses = handler(Arc::clone(&call), request).await?;
                    Ok(protocol.stream_response(&call, responses).await)
                })
            }),
        )
    }

    /// Adds the routes of a streaming gRPC method.
    fn stream<Q: Message, A: StreamResponse>(
        self,
        kind: EtcdCall,
        paths: &'static str,
        handler: fn(Arc<Call>, Messages<Q>) -> Messages<A>,
    ) -> RouterBuilder {
        self.route(
            kind,
            GrpcType::BidiStream,
            paths,
            Arc::new(move |protocol, call, body| {
                Box::pin(async move {
                    let requests = protocol.read_stream(&call, body).await?;
                    Ok(protocol.stream_response(&call, handler(Arc::clone(&call), requests)).await)
                })
            }),
        )
    }

    /// Adds the routes of a method, which share its counters. The first of `paths` is the gRPC path.
    fn route(
        mut self,
        kind: EtcdCall,
        grpc_type: GrpcType,
        paths: &'static str,
        handler: Handler,
    ) -> RouterBuilder {
        let grpc_path = paths.split(' ').next().unwrap_or_default();
        let series = Arc::new(self.service.metrics().register_etcd_method(grpc_type, grpc_path));
        let has_priority =
            grpc_path.rsplit_once('/').is_some_and(|(_, method)| PRIORITY_METHODS.contains(&method));

        for path in paths.split(' ') {
            let route = Arc::new(Route {
                service: Arc::clone(&self.service),
                port_offset: self.port_offset,
                path,
                protocol: Protocol::of(path),
                kind,
                has_priority,
                series: Arc::clone(&series),
                needs_permission: self.needs_permission,
                handler: Arc::clone(&handler),
            });
            // Older clients of the JSON gateway use the prefix `/v3beta`.
            if let Some(rest) = path.strip_prefix("/v3/") {
                self.routes.insert(format!("/v3beta/{rest}"), Arc::clone(&route));
            }
            self.routes.insert(path.to_owned(), route);
        }
        self
    }
}

/// Decodes a request's body, runs its handler and encodes the response.
type Handler = Arc<
    dyn Fn(Protocol, Arc<Call>, Incoming) -> BoxFuture<'static, Result<Response, EtcdError>> + Send + Sync,
>;

/// An etcd method at one of its paths (gRPC or JSON gateway).
struct Route {
    service: Arc<Service>,
    port_offset: i32,
    path: &'static str,
    protocol: Protocol,
    kind: EtcdCall,
    has_priority: bool,
    series: Arc<EtcdMethodSeries>,
    needs_permission: bool,
    handler: Handler,
}

impl Route {
    /// Runs a call inside its tracing span, and records it in the metrics and logs once it has a response.
    async fn respond(self: Arc<Route>, headers: HeaderMap, body: Incoming, client: Client) -> Response {
        let counted = CountedCall::start(&self.series);
        let trace = RequestTrace::start(client.connection);
        let span = trace.span("POST", self.path);
        let context = RequestContext::new(Arc::clone(&self.service), Arc::clone(&trace));
        let result = self.call(context, &headers, body, &client).instrument(span.clone()).await;

        let _entered = span.enter();
        let summary = call::summary(self.path, result.as_ref().err());
        self.service.metrics().observe_etcd(self.kind, summary.status, trace.started.elapsed());
        let timing = self.service.finish_request(&trace, &summary);

        let mut response = match result {
            Ok(response) => counted.respond(&self.service, &trace, response),
            Err(error) => {
                let error =
                    if self.kind == Watch { error.for_watches(needs_leader(&headers)) } else { error };
                counted.fail(&error);
                self.protocol.error_response(error)
            }
        };

        if response.status() == StatusCode::UNAUTHORIZED {
            let challenge = self.service.basic_challenge(&headers, client.connection);
            response.headers_mut().extend(challenge.map(|challenge| (WWW_AUTHENTICATE, challenge)));
        }
        response.headers_mut().extend(timing.map(|timing| (SERVER_TIMING, timing)));
        response
    }

    /// Authenticates the caller before the body is read, and runs the handler.
    async fn call(
        &self,
        mut context: RequestContext,
        headers: &HeaderMap,
        body: Incoming,
        client: &Client,
    ) -> Result<Response, EtcdError> {
        let needs_leader = needs_leader(headers);
        let admitted = self.admit(&mut context, headers, client, needs_leader).await;
        let mut call = Call::new(context, self.port_offset, needs_leader, Arc::clone(&client.last_write));
        let admitted = admitted.and_then(|()| {
            if matches!(self.kind, Put | Delete | Txn) {
                call.idempotency_key = idempotency::key_in(headers)?;
            }
            Ok(())
        });

        let call = Arc::new(call);
        if let Err(error) = admitted {
            return Box::pin(self.reject(&call, body, error)).await;
        }

        let response = (self.handler)(self.protocol, Arc::clone(&call), body);
        // Other calls can have effects that `Call::has_written` does not report, such as a leadership
        // transfer.
        if needs_leader && matches!(self.kind, Range | Put | Delete | Txn | Lease) {
            return Box::pin(require_leader::cancel_unless_written(&call, response)).await;
        }
        response.await
    }

    /// Makes the checks that apply to every call, and identifies the caller.
    async fn admit(
        &self,
        context: &mut RequestContext,
        headers: &HeaderMap,
        client: &Client,
        needs_leader: bool,
    ) -> Result<(), EtcdError> {
        self.service.check_origin(headers)?;
        self.protocol.check_compression(headers)?;
        if self.service.requires_certificates() && !client.has_certificate {
            return Err(EtcdError::plain(
                Code::PermissionDenied,
                "this port requires TLS with a client certificate",
            ));
        }
        if needs_leader {
            // Boxed so that the flag does not enlarge the future of every call.
            Box::pin(require_leader::check(&self.service, self.path)).await?;
        }

        let mut credentials = call::credentials(headers, client.certificate_name.as_deref());
        if !self.needs_permission {
            // A client still sends its expired token when it requests a new one. Rejecting that request would
            // make the client retry forever.
            credentials.authorization = None;
            credentials.password = None;
        }
        context.authenticate(&credentials).await?;

        if self.needs_permission {
            context.count_if_anonymous();
            if !self.path.ends_with("/LeaseKeepAlive") {
                context.claim_connection().inspect_err(|_| context.disconnect())?;
            }
            context.authorize(Permission::Anything, Scope::Any).await?;
        }
        Ok(())
    }

    /// Responds to a call that was not admitted.
    async fn reject(&self, call: &Call, body: Incoming, error: EtcdError) -> Result<Response, EtcdError> {
        if self.protocol == Protocol::Gateway {
            discard(body).await;
        } else if self.kind == Watch && error.report.denied.is_some() && !error.is_transient() {
            // A denied watch stream has to open, so that its client logs in again.
            call.next_request().finish(self.path, Some(&error));
            let requests = self.protocol.read_stream(call, body).await?;
            return Ok(self.protocol.stream_response(call, watch::reject(call, requests, &error)).await);
        }
        Err(error)
    }
}
