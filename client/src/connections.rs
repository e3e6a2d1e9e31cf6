//! Connection pools: one reqwest client per endpoint.
//!
//! A call that finds no idle connection opens one, and with TLS that costs as much as dozens of calls. When
//! nodes stall briefly, calls pile up. If each opened a connection, the handshakes would take so long that
//! all of them time out and start again. With TLS, calls therefore wait for a [`Permit`] to use a connection,
//! and few handshakes run at once.

use crate::connector::{ConnectTimeouts, Connector};
#[cfg(feature = "tls")]
use crate::credentials::ca_from_environment;
use crate::dns::Dns;
use crate::error::{Cause, SetupError};
#[cfg(feature = "tls")]
use crate::trust::{TrustRoots, tls_config};
use balsa_wire::address::host_of;
use parking_lot::Mutex;
use reqwest::{Client, Method, RequestBuilder, Url};
use std::collections::HashMap;
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tower::layer::layer_fn;
use tower::{BoxError, Service, ServiceExt, service_fn};

/// The maximum number of calls per endpoint that may open a new connection at once. A pool therefore grows by
/// at most this many connections per round trip.
const FIRST_CALLS_MAX: usize = 4;
/// The maximum number of urgent calls (whose delay could cost a lease or a lock) per endpoint that may bypass
/// the queue for connections at once.
const URGENT_CALLS_MAX: usize = 8;
/// The maximum number of endpoints with a connection pool. When it is reached, all pools are discarded.
const POOLS_MAX: usize = 64;
/// TCP keepalive. A request that waits for a lock or an event receives nothing for a long time, so only
/// probes detect a dead host.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;

/// The protocol used to reach nodes.
#[derive(Debug)]
pub(crate) enum Scheme {
    Http,
    #[cfg(feature = "tls")]
    Https(TrustRoots),
}

impl Scheme {
    /// Returns the HTTPS scheme, trusting the given CA certificates (PEM), or by default those configured on
    /// this machine.
    #[cfg(feature = "tls")]
    pub(crate) fn encrypted(certificates: Option<Vec<u8>>) -> Result<Scheme, SetupError> {
        let given = |certificates| Ok(TrustRoots { certificates, file: None });
        certificates.map_or_else(ca_from_environment, given).map(Scheme::Https)
    }

    #[cfg(not(feature = "tls"))]
    pub(crate) fn encrypted(_: Option<Vec<u8>>) -> Result<Scheme, SetupError> {
        Err(SetupError::TlsDisabled)
    }
}

/// The connection pools of a client.
#[derive(Debug)]
pub(crate) struct Connections {
    pub(crate) is_encrypted: bool,
    timeouts: ConnectTimeouts,
    /// The TLS configuration. It is set even for plain HTTP, because reqwest would otherwise load the
    /// system's root certificates.
    #[cfg(feature = "tls")]
    tls: rustls::ClientConfig,
    dns: Dns,
    /// One connection pool per endpoint, so that an unresponsive endpoint does not block calls to other
    /// endpoints.
    pools: Mutex<HashMap<String, Arc<Pool>>>,
}

#[derive(Debug)]
struct Pool {
    http: reqwest::Result<Client>,
    connector: Arc<Connector>,
    /// One permit for each connection that a finished call has left idle. This is an estimate: reqwest does
    /// not expose its pool, so a connection may have been closed or reused.
    free: Semaphore,
    first_calls: Arc<Semaphore>,
    urgent_calls: Arc<Semaphore>,
}

/// Permission to use one connection. Dropping it without [`Permit::release_connection`] counts the connection
/// as closed.
#[derive(Default)]
pub(crate) struct Permit {
    pool: Option<Arc<Pool>>,
    /// A permit of the semaphore `first_calls` or `urgent_calls`, which limit calls that may open a
    /// connection. It is held until the response headers arrive.
    until_response: Option<OwnedSemaphorePermit>,
}

impl Permit {
    /// Records that the response headers have arrived, so that another call may open a connection.
    pub(crate) fn responded(&mut self) {
        self.until_response = None;
    }

    /// Marks the connection as idle after the whole response has been read.
    pub(crate) fn release_connection(self) {
        if let Some(pool) = self.pool {
            pool.free.add_permits(1);
        }
    }
}

impl Connections {
    pub(crate) fn new(scheme: &Scheme, timeouts: ConnectTimeouts) -> Result<Connections, SetupError> {
        Ok(Connections {
            is_encrypted: !matches!(scheme, Scheme::Http),
            timeouts,
            #[cfg(feature = "tls")]
            tls: match scheme {
                Scheme::Http => tls_config(None)?,
                Scheme::Https(trusted) => tls_config(Some(trusted))?,
            },
            dns: Dns::system(),
            pools: Mutex::default(),
        })
    }

    /// Starts building a request for `target`, an encoded path and query. An error means that the endpoint is
    /// unusable.
    pub(crate) fn request(
        &self,
        endpoint: &str,
        method: Method,
        target: &str,
    ) -> Result<RequestBuilder, Cause> {
        let scheme = if self.is_encrypted { "https" } else { "http" };
        let unusable = |error| Cause::NoAnswer { endpoint: endpoint.to_owned(), error };
        let url = Url::parse(&format!("{scheme}://{endpoint}{target}"))
            .map_err(|error| unusable(error.to_string()))?;
        let pool = self.pool(endpoint);
        let http = pool.http.as_ref().map_err(|error| unusable(describe(error)))?;
        Ok(http.request(method, url))
    }

    /// Resolves the name of `endpoint` in the background, so that a failover to it does not depend on DNS.
    pub(crate) fn prefetch(&self, endpoint: &str) {
        if endpoint.parse::<SocketAddr>().is_err() {
            self.dns.prefetch(&host_of(endpoint).to_ascii_lowercase());
        }
    }

    /// Returns the connector that applies this endpoint's connect timeout and handshake limit.
    pub(crate) fn connector(&self, endpoint: &str) -> Arc<Connector> {
        Arc::clone(&self.pool(endpoint).connector)
    }

    /// Waits until a connection to `endpoint` is idle or a new one may be opened. A limited number of urgent
    /// calls bypass the queue.
    pub(crate) async fn permit(&self, endpoint: &str, is_urgent: bool) -> Permit {
        let pool = self.pool(endpoint);
        let first_call = tokio::select! {
            biased;
            Ok(urgent) = Arc::clone(&pool.urgent_calls).acquire_owned(), if is_urgent => {
                // An urgent call bypasses the queue, and may reuse an idle connection that the pool already
                // has a permit for. To avoid counting that connection twice, the call adds no permit when it
                // finishes.
                return Permit { pool: None, until_response: Some(urgent) };
            }
            Ok(free) = pool.free.acquire() => {
                // The permit returns only through `Permit::release_connection`, if the connection survives.
                free.forget();
                None
            }
            first_call = Arc::clone(&pool.first_calls).acquire_owned() => first_call.ok(),
        };
        Permit { pool: Some(pool), until_response: first_call }
    }

    /// Returns the pool of `endpoint`, which is created on first use.
    fn pool(&self, endpoint: &str) -> Arc<Pool> {
        let mut pools = self.pools.lock();
        if let Some(pool) = pools.get(endpoint) {
            return pool.clone();
        }
        if pools.len() >= POOLS_MAX {
            pools.clear();
        }

        let host = host_of(endpoint);
        let connector = Arc::new(Connector::new(host, self.dns.clone(), self.timeouts, self.is_encrypted));
        let http = self.http_client(Arc::clone(&connector));
        let pool = Pool {
            http,
            connector,
            free: Semaphore::new(0),
            first_calls: Arc::new(Semaphore::new(FIRST_CALLS_MAX)),
            urgent_calls: Arc::new(Semaphore::new(URGENT_CALLS_MAX)),
        };
        pools.entry(endpoint.to_owned()).or_insert(Arc::new(pool)).clone()
    }

    /// Builds an HTTP client that sends each request once, and only to its endpoint. Redirects, retries and
    /// proxies would hide whether a write reached a node.
    fn http_client(&self, connector: Arc<Connector>) -> reqwest::Result<Client> {
        let builder = Client::builder()
            .redirect(reqwest::redirect::Policy::none())
            .retry(reqwest::retry::never())
            .no_proxy()
            .dns_resolver(self.dns.clone())
            .connector_layer(layer_fn(move |inner| with_limits(inner, Arc::clone(&connector))))
            .tcp_keepalive(KEEPALIVE_INTERVAL)
            .tcp_keepalive_interval(KEEPALIVE_INTERVAL)
            .tcp_keepalive_retries(KEEPALIVE_PROBES)
            .user_agent(concat!("balsa-client/", env!("CARGO_PKG_VERSION")));
        #[cfg(feature = "tls")]
        let builder = builder.tls_backend_preconfigured(self.tls.clone());
        builder.build()
    }
}

/// Starts building a plain HTTP client for a server other than Balsa, without proxies or redirects.
#[cfg(feature = "tls")]
pub fn direct_client() -> Result<reqwest::ClientBuilder, SetupError> {
    let builder = Client::builder().no_proxy().redirect(reqwest::redirect::Policy::none());
    Ok(builder.dns_resolver(Dns::system()).tls_backend_preconfigured(tls_config(None)?))
}

/// Describes the root cause of an error. reqwest's own message only says which step failed.
pub fn describe(error: &reqwest::Error) -> String {
    if error.is_timeout() {
        return "timed out".to_owned();
    }
    let error: &dyn Error = error;
    let cause = std::iter::successors(Some(error), |&error| error.source()).last().unwrap_or(error);
    cause.to_string().split(" (os error").next().unwrap_or_default().to_owned()
}

/// Wraps reqwest's connector service in the connect timeout and handshake limit of `connector`.
fn with_limits<To: Send + 'static, S>(
    inner: S,
    connector: Arc<Connector>,
) -> impl Service<To, Response = S::Response, Error = BoxError, Future: Send> + Clone + Send + Sync
where
    S: Service<To, Response: Send, Error = BoxError, Future: Send> + Clone + Send + Sync + 'static,
{
    service_fn(move |to| {
        let inner = inner.clone();
        let connector = Arc::clone(&connector);
        async move { connector.connect(inner.oneshot(to)).await }
    })
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;
    use crate::connector::HANDSHAKES_MAX;
    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    fn plain() -> Connections {
        let timeout = Duration::from_secs(1);
        Connections::new(&Scheme::Http, ConnectTimeouts { initial: timeout, max: timeout }).unwrap()
    }

    fn encrypted() -> Connections {
        Connections { is_encrypted: true, ..plain() }
    }

    /// Only Linux has more than one IPv4 loopback address by default.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn an_address_may_use_the_whole_timeout_and_the_retry_starts_with_the_next_address() {
        use tokio::net::{TcpSocket, TcpStream};
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = live.local_addr().unwrap().port();
        // A listener with a full accept queue drops SYN packets, like a host that is down.
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 2], port).into()).unwrap();
        let dead = socket.listen(0).unwrap();
        let _queued = TcpStream::connect(dead.local_addr().unwrap()).await.unwrap();
        tokio::spawn(async move { while live.accept().await.is_ok() {} });

        let dns = Dns::new(|_| {
            Box::pin(async { Ok(vec![([127, 0, 0, 2], 0).into(), ([127, 0, 0, 1], 0).into()]) })
        });
        let connections = Connections { dns, ..plain() };
        let send = || connections.request(&format!("nodes:{port}"), Method::GET, "/").unwrap().send();
        let started = std::time::Instant::now();
        let error = send().await.unwrap_err();
        assert!(error.is_connect() && started.elapsed() >= connections.timeouts.initial, "{error:?}");
        // The retry starts with the host's second address, whose listener accepts the connection and closes
        // it.
        let error = send().await.unwrap_err();
        assert!(!error.is_connect(), "{error:?}");
    }

    /// Takes all connection permits that are available without waiting.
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
    async fn the_pool_grows_with_each_round_trip_and_shrinks_when_connections_are_lost() {
        let connections = encrypted();
        for round in 1..=5 {
            let permits = permits(&connections, false).await;
            assert_eq!(permits.len(), round * FIRST_CALLS_MAX);
            permits.into_iter().for_each(Permit::release_connection);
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
    async fn calls_that_finish_while_handshakes_are_slow_open_no_connections_afterwards() {
        let timeout = Duration::from_secs(60);
        let timeouts = ConnectTimeouts { initial: timeout, max: timeout };
        let pool = Connections { timeouts, ..encrypted() }.pool("a:1");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let send = || pool.http.as_ref().unwrap().get(&url).send();
        let mut calls = JoinSet::from_iter([send()]);
        let mut lines = BufReader::new(listener.accept().await.unwrap().0).lines();

        // Stalled handshakes take all permits, so the calls share the first connection.
        let mut stalled = JoinSet::new();
        for _ in 0..HANDSHAKES_MAX {
            let connector = Arc::clone(&pool.connector);
            stalled.spawn(async move { connector.connect::<()>(std::future::pending()).await });
        }
        for _ in 0..10 {
            calls.spawn(send());
        }
        while !calls.is_empty() {
            if lines.next_line().await.unwrap().unwrap().is_empty() {
                lines.get_mut().write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
                calls.join_next().await.unwrap().unwrap().unwrap();
            }
        }

        stalled.shutdown().await;
        // Each attempt holds the connector until it ends.
        let connector = Arc::downgrade(&pool.connector);
        drop(pool);
        while connector.strong_count() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(listener.into_std().unwrap().incoming().map_while(Result::ok).count(), 0);
    }

    #[tokio::test]
    async fn handshakes_are_limited_per_endpoint() {
        const CALLS: usize = 4 * HANDSHAKES_MAX;
        let connections = encrypted();
        let (mut calls, mut listeners) = (JoinSet::new(), Vec::new());
        for _ in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let endpoint = listener.local_addr().unwrap().to_string();
            for _ in 0..CALLS {
                calls.spawn(connections.request(&endpoint, Method::GET, "/").unwrap().send());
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
