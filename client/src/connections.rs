//! The connections of a client: a pool for each endpoint.
//!
//! A call that finds no connection free makes one, and with TLS that costs as much as dozens of calls. When nodes are slow for a
//! moment, calls pile up. If each made its connection, the handshakes would take so long that all of them run out of time, and begin
//! again. So with TLS, calls wait for a [`Permit`] for a connection, and few handshakes run at once.

use crate::connector::{Connector, Scheme};
use bytes::Bytes;
use http_body_util::Full;
use hyper::header::USER_AGENT;
use hyper::http::request;
use hyper::{Method, Request};
use hyper_util::client::legacy::{Client, ResponseFuture};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The most calls to one endpoint that are the first on their connection. So it gets this many more connections in a round trip.
const FIRST_CALLS_MAX: usize = 4;
/// The most urgent calls to one endpoint that are under way without having waited behind others.
const URGENT_CALLS_MAX: usize = 8;
/// For how many endpoints connections are kept. Beyond that, all are made anew.
const POOLS_MAX: usize = 64;

/// See above.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) is_encrypted: bool,
    /// The longest time to connect.
    pub(crate) timeout: Duration,
    connector: Connector,
    /// By endpoint, so that one that does not answer holds up no others.
    pools: Mutex<HashMap<String, Arc<Pool>>>,
}

#[derive(Debug)]
struct Pool {
    http: Client<Connector, Full<Bytes>>,
    /// A permit for each connection that a call has left free. The library does not tell, so some may have ended or be in use.
    free: Semaphore,
    first_calls: Arc<Semaphore>,
    urgent_calls: Arc<Semaphore>,
}

/// The right to use a connection. If it is dropped, the connection counts as lost.
#[derive(Default)]
pub(crate) struct Permit {
    pool: Option<Arc<Pool>>,
    /// Its place among the first calls, or among the urgent ones.
    until_answered: Option<OwnedSemaphorePermit>,
}

impl Permit {
    /// The node has begun to answer, so the connection is made.
    pub(crate) fn answered(&mut self) {
        self.until_answered = None;
    }

    /// The answer was read, so the connection is free.
    pub(crate) fn pass_on(self) {
        if let Some(pool) = self.pool {
            pool.free.add_permits(1);
        }
    }
}

impl Connections {
    pub(crate) fn new(scheme: &Scheme, timeout: Duration) -> Result<Connections, String> {
        Ok(Connections {
            is_encrypted: !matches!(scheme, Scheme::Http),
            timeout,
            connector: Connector::new(scheme, timeout)?,
            pools: Mutex::default(),
        })
    }

    /// Begins a request to this endpoint. `target`: path and query, encoded.
    pub(crate) fn request(&self, endpoint: &str, method: Method, target: &str) -> request::Builder {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        let request = Request::builder().method(method).uri(format!("{scheme}://{endpoint}{target}"));
        request.header(USER_AGENT, concat!("balsa-client/", env!("CARGO_PKG_VERSION")))
    }

    /// Sends it, once and without a proxy, on a connection that is free or on a new one.
    pub(crate) fn send(&self, endpoint: &str, request: Request<Full<Bytes>>) -> ResponseFuture {
        self.pool(endpoint).http.request(request)
    }

    /// Waits until a connection to this endpoint is free, or another one may be made. A few urgent calls pass the others.
    pub(crate) async fn permit(&self, endpoint: &str, is_urgent: bool) -> Permit {
        if !self.is_encrypted {
            return Permit::default();
        }
        let pool = self.pool(endpoint);
        let first_call = tokio::select! {
            biased;
            Ok(urgent) = Arc::clone(&pool.urgent_calls).acquire_owned(), if is_urgent => {
                return Permit { pool: None, until_answered: Some(urgent) }; // it may borrow a connection, so it frees none
            }
            Ok(free) = pool.free.acquire() => {
                free.forget();
                None
            }
            first_call = Arc::clone(&pool.first_calls).acquire_owned() => first_call.ok(),
        };
        Permit { pool: Some(pool), until_answered: first_call }
    }

    fn pool(&self, endpoint: &str) -> Arc<Pool> {
        let mut pools = self.pools.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(pool) = pools.get(endpoint) {
            return pool.clone();
        }
        if pools.len() >= POOLS_MAX {
            pools.clear();
        }
        let [first_calls, urgent_calls] =
            [FIRST_CALLS_MAX, URGENT_CALLS_MAX].map(Semaphore::new).map(Arc::new);
        let mut builder = Client::builder(TokioExecutor::new());
        let http = builder.pool_timer(TokioTimer::new()).build(self.connector.for_another_endpoint());
        let pool = Pool { http, free: Semaphore::new(0), first_calls, urgent_calls };
        pools.entry(endpoint.to_owned()).or_insert(Arc::new(pool)).clone()
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;
    use crate::connector::HANDSHAKES_MAX;
    use crate::transport::describe;
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    fn encrypted() -> Connections {
        Connections { is_encrypted: true, ..Connections::new(&Scheme::Http, Duration::from_secs(1)).unwrap() }
    }

    /// All permits that can be had without waiting.
    async fn permits(connections: &Connections, is_urgent: bool) -> Vec<Permit> {
        let mut permits = Vec::new();
        while let Ok(permit) =
            tokio::time::timeout(Duration::ZERO, connections.permit("a:1", is_urgent)).await
        {
            permits.push(permit);
        }
        permits
    }

    #[tokio::test]
    async fn connections_become_more_with_each_round_of_answers_and_few_again_when_they_are_lost() {
        let connections = encrypted();
        for round in 1..=5 {
            let permits = permits(&connections, false).await;
            assert_eq!(permits.len(), round * FIRST_CALLS_MAX);
            permits.into_iter().for_each(Permit::pass_on);
        }
        drop(permits(&connections, false).await);
        assert_eq!(permits(&connections, false).await.len(), FIRST_CALLS_MAX);
    }

    #[tokio::test]
    async fn a_few_urgent_calls_pass_when_others_have_all_connections() {
        let connections = encrypted();
        let _others = permits(&connections, false).await;
        assert_eq!(permits(&connections, true).await.len(), URGENT_CALLS_MAX);
    }

    #[tokio::test]
    async fn an_endpoint_that_answers_no_hello_gets_few_and_holds_up_no_other() {
        const CALLS: usize = 4 * HANDSHAKES_MAX;
        let connections = encrypted();
        let (mut calls, mut listeners) = (JoinSet::new(), Vec::new());
        for _ in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = listener.local_addr().unwrap().to_string();
            for _ in 0..CALLS {
                let request = connections.request(&endpoint, Method::GET, "/").body(Full::default());
                calls.spawn(connections.send(&endpoint, request.unwrap()));
            }
            listeners.push(listener.into_std().unwrap());
        }
        for sent in calls.join_all().await {
            let error = sent.unwrap_err();
            assert!(error.is_connect(), "it is known not to be sent: {error:?}");
            assert_eq!(describe(&error), "timed out");
        }
        for listener in listeners {
            assert_eq!(listener.incoming().map_while(Result::ok).count(), HANDSHAKES_MAX);
        }
    }
}
