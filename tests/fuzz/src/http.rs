//! Fuzz target for the HTTP API. Sends requests with arbitrary methods, targets, headers and bodies to an API
//! whose store applies writes immediately.

use super::mutate;
use crate::random::Random;
use balsa_engine::Event;
use balsa_engine::request::AdminError;
use balsa_engine::status::{ClusterId, Phase, Role, Status};
use balsa_http::HttpApi;
use balsa_raft::{Index, NodeId, Term};
use balsa_service::{ConnectionLimits, Limits, Service, ServiceParts};
use balsa_shell::metrics::Metrics;
use balsa_shell::threads::{Arrival, Handle};
use balsa_shell::watch::{Hub, HubConfig};
use balsa_store::command::stamp;
use balsa_store::{MemoryRows, Store, StoreConfig};
use balsa_wire::problem::Problem;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::header::{HeaderName, HeaderValue};
use hyper::{Method, Request, Response, StatusCode, Uri};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// The maximum size of a response in bytes. The largest is the metrics page, which has a fixed set of series
/// for each route.
const RESPONSE_BYTES_MAX: usize = 320 << 10;

const METHODS: [&str; 7] = ["GET", "PUT", "DELETE", "POST", "HEAD", "PATCH", "put"];

const TARGETS: [&str; 22] = [
    "/key",
    "/v1/kv/key",
    "/v1/kv//a/./b%2Fc%00",
    "/v1/kv/key?prev",
    "/v1/kv/key?raw&consistency=stale",
    "/key?consistency=linearizable",
    "/clear",
    "/v1/sessions",
    "/v1/cluster",
    "/v1/cluster/members",
    "/v1/cluster/members/00000000000000ab",
    "/v1/cluster/members/ab/promote",
    "/v1/cluster/transfer-leadership",
    "/readyz?verbose",
    "/metrics",
    "/v1/kv/%E2%82%AC?ttl=30s&x=+%2b",
    "/v1/kv?prefix=a&delimiter=/&limit=3",
    "/v1/kv/key?lease=keep",
    "/v1/roles/shop",
    "/v1/roles/anonymous",
    "/v1/tokens",
    "/v1/whoami",
];

const HEADERS: [(&str, &str); 18] = [
    ("content-type", "application/json"),
    ("content-type", "text/plain; charset=utf-8"),
    ("content-type", "application/x-www-form-urlencoded"),
    ("accept", "application/octet-stream"),
    ("if-match", "\"1\""),
    ("if-match", "*"),
    ("if-none-match", "*"),
    ("if-none-match", "\"1\""),
    ("idempotency-key", "order-17"),
    ("balsa-session", "1:3:2"),
    ("balsa-session", "18446744073709551615:0:0"),
    ("origin", "http://localhost:3000"),
    ("sec-fetch-site", "cross-site"),
    ("host", "localhost:3000"),
    ("content-length", "18446744073709551615"),
    ("authorization", "Bearer balsa_0123456789ab_0123456789abcdefghijklmnopqrstuvwxyz"),
    ("authorization", "Basic OmJhbHNhXzAxMjM0NTY3ODlhYl8="),
    ("balsa-owner", "ci-7%0A"),
];

const BODIES: [&str; 9] = [
    "",
    "{}",
    r#"{"value":{"a":[1,2.5e300,"\u00e9\ud83d\ude00",null,true]}}"#,
    r#"{"value":123456789012345678901234567890}"#,
    r#"{"id":"ab","slot":3,"peer_address":"h:3300","client_address":"h:3000"}"#,
    r#"{"to":"00000000000000ab"}"#,
    r#"{"allow":[{"prefix":"a/","can":["read","write"]},{"prefix":"=","can":["admin"]}],"members":["web","kubernetes:*/*"]}"#,
    r#"{"name":"web","ttl":"2160h"}"#,
    "[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[[",
];

/// Sends up to four requests to a new node.
pub(crate) fn requests() -> Box<dyn FnMut(&mut Random)> {
    Box::new(|random| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        runtime.block_on(async {
            let node = node();
            for _ in 0..random.between(1, 5) {
                let Some(request) = request(random) else { continue };
                let is_head = request.method() == Method::HEAD;
                let shown = format!("{request:?}");
                judge(node.respond(request).await, is_head, &shown).await;
            }
        });
    })
}

/// Creates an HTTP API instance backed by a new store.
fn node() -> HttpApi {
    let mut store =
        Store::open(Arc::new(MemoryRows::new()), StoreConfig::default()).expect("an empty engine");
    let reader = Arc::new(arc_swap::ArcSwap::from_pointee(store.reader()));
    let (requests, mut received) = mpsc::channel(16);
    tokio::spawn(async move {
        while let Some(request) = received.recv().await {
            match request {
                Arrival::Event(Event::Write { command, ticket, .. }) => {
                    let entry = stamp(command, 1);
                    let reply =
                        store.apply(store.applied_index() + 1, &entry).expect("what the API made of it");
                    store.publish();
                    ticket.send(Ok(reply));
                }
                Arrival::Event(Event::Read { ticket, .. }) => drop(ticket.send(Ok(()))),
                Arrival::Event(Event::Admin { ticket, .. }) => drop(ticket.send(Err(AdminError::Busy))),
                Arrival::Backup(ticket) => {
                    store.flush().expect("an engine in memory");
                    let _ = ticket.send(store.begin_snapshot());
                }
                other => panic!("no client sends {other:?}"),
            }
        }
    });
    let metrics = Arc::new(Metrics::new().expect("metrics"));
    // Disable watches, because a streaming response never completes and so cannot be checked.
    let (progress_interval, progress_timeout) = (Duration::from_secs(1), Duration::from_secs(1));
    let watches = HubConfig { watchers_max: 0, progress_interval, progress_timeout };
    HttpApi::new(Service::new(ServiceParts {
        handle: Handle::new(
            requests,
            Arc::new(arc_swap::ArcSwap::from_pointee(status())),
            Instant::now(),
            Arc::clone(&metrics),
        ),
        hub: Hub::new(watches, Arc::clone(&reader), Arc::clone(&metrics)),
        reader,
        metrics,
        limits: Limits { value_bytes: 16 << 10, ..Limits::default() },
        connection_limits: ConnectionLimits::default(),
        alive: Box::new(|| true),
        applied_age: Arc::new(|| Duration::ZERO),
        tls: None,
        local_access: None,
        is_guarded: false,
        plain_tokens: false,
        client_certificates: None,
        service_accounts: None,
        issuers: Vec::new(),
        recent: Default::default(),
        place: Default::default(),
        cluster_name: None,
        console: Default::default(),
        locations: Default::default(),
        declared_roles: Vec::new(),
    }))
}

fn status() -> Status {
    Status {
        cluster: Some(ClusterId(0xC1)),
        node: Some(NodeId(1)),
        phase: Phase::Running,
        role: Role::Leader,
        term: Term(7),
        leader: Some(NodeId(1)),
        first_index: Index(1),
        last_index: Index(99),
        commit_index: Index(98),
        applied_index: Index(97),
        caught_up: true,
        leader_changes: 3,
        feature_level: balsa_store::FEATURE_LEVEL,
        cluster_time_ms: 77,
        ..Status::default()
    }
}

/// Generates a request from valid and malformed parts. Returns `None` if the result is not representable in
/// HTTP.
fn request(random: &mut Random) -> Option<Request<Full<Bytes>>> {
    let part = |random: &mut Random, of: &[&str], bent_per_mille| {
        if random.chance(bent_per_mille) {
            let seeds: Vec<Vec<u8>> = of.iter().map(|text| text.as_bytes().to_vec()).collect();
            mutate::bytes(random, &seeds)
        } else {
            random.pick(of).as_bytes().to_vec()
        }
    };
    let method = Method::from_bytes(&part(random, &METHODS, 20)).ok()?;
    let target = Uri::try_from(part(random, &TARGETS, 400)).ok()?;
    let body = part(random, &BODIES, 400);
    let mut request = Request::new(Full::new(Bytes::from(body)));
    (*request.method_mut(), *request.uri_mut()) = (method, target);
    for _ in 0..random.below(4) {
        let (name, value) = *random.pick(&HEADERS);
        let value = part(random, &[value], 300);
        let name = HeaderName::from_bytes(name.as_bytes()).ok()?;
        request.headers_mut().append(name, HeaderValue::from_bytes(&value).ok()?);
    }
    Some(request)
}

/// Checks that a response is not an internal error, and that any error has a valid problem document.
async fn judge<B>(response: Response<B>, is_head: bool, shown: &str)
where
    B: hyper::body::Body<Data = Bytes>,
    B::Error: std::fmt::Debug,
{
    let status = response.status();
    let body = response.into_body().collect().await.expect("a body in memory").to_bytes();
    assert!(status != StatusCode::INTERNAL_SERVER_ERROR, "{shown} gave {status}: {body:?}");
    assert!(body.len() <= RESPONSE_BYTES_MAX, "{shown} gave {} bytes", body.len());
    if status.as_u16() >= 400 && !is_head {
        let problem: Result<Problem, _> = serde_json::from_slice(&body);
        assert!(
            problem.is_ok_and(|problem| problem.status == status.as_u16()),
            "{shown} gave {status}: {body:?}"
        );
    }
}
