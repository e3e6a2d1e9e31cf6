//! Makes the connections to one endpoint: looks its name up, dials, and shakes hands.

#[cfg(feature = "tls")]
use crate::credentials::ca_of_machine;
use crate::dns::Dns;
#[cfg(feature = "tls")]
use crate::trust::{Trusted, tls_config};
use hyper::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tower_service::Service;

/// The most handshakes with one endpoint at once, with those of watches and of waits for locks, which each need a connection.
pub(crate) const HANDSHAKES_MAX: usize = 32;
/// A silent connection is probed at this interval, and given up after this many probes without an answer. A request that waits for a
/// lock or an event gets no bytes for long, so only probes find out that the machine is gone.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBES: u32 = 3;
/// How long what was sent may stay unacknowledged.
#[cfg(target_os = "linux")]
const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(30);

/// How nodes are spoken with.
#[derive(Debug)]
pub(crate) enum Scheme {
    Http,
    #[cfg(feature = "tls")]
    Https(Trusted),
}

impl Scheme {
    /// HTTPS, with the certificates (PEM) that nodes must show. `None`: those that this machine has.
    #[cfg(feature = "tls")]
    pub(crate) fn encrypted(certificates: Option<Vec<u8>>) -> Result<Scheme, String> {
        let given = |certificates| Ok(Trusted { certificates, file: None });
        certificates.map_or_else(ca_of_machine, given).map(Scheme::Https)
    }

    #[cfg(not(feature = "tls"))]
    pub(crate) fn encrypted(_: Option<Vec<u8>>) -> Result<Scheme, String> {
        Err("https:// needs balsa-client with its feature `tls`".to_owned())
    }
}

#[cfg(feature = "tls")]
type Dial = hyper_rustls::HttpsConnector<HttpConnector<Dns>>;
#[cfg(not(feature = "tls"))]
type Dial = HttpConnector<Dns>;

/// See above.
#[derive(Clone, Debug)]
pub(crate) struct Connector {
    dial: Dial,
    /// The longest time to connect.
    timeout: Duration,
    handshakes: Arc<Semaphore>,
}

impl Connector {
    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "there is only one scheme"))]
    pub(crate) fn new(scheme: &Scheme, timeout: Duration) -> Result<Connector, String> {
        let mut dial = HttpConnector::new_with_resolver(Dns::system());
        dial.enforce_http(false);
        dial.set_nodelay(true);
        dial.set_connect_timeout(Some(timeout)); // shared among the addresses of a name
        dial.set_keepalive(Some(PROBE_INTERVAL));
        dial.set_keepalive_interval(Some(PROBE_INTERVAL));
        dial.set_keepalive_retries(Some(PROBES));
        #[cfg(target_os = "linux")]
        dial.set_tcp_user_timeout(Some(UNACKNOWLEDGED_MAX));
        #[cfg(feature = "tls")]
        let dial = match scheme {
            Scheme::Http => Dial::from((dial, tls_config(None)?)),
            Scheme::Https(trusted) => Dial::from((dial, tls_config(Some(trusted))?)),
        };
        Ok(Connector { dial, timeout, handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)) })
    }

    /// The same with its own count of handshakes.
    pub(crate) fn for_another_endpoint(&self) -> Connector {
        Connector { handshakes: Arc::new(Semaphore::new(HANDSHAKES_MAX)), ..self.clone() }
    }
}

impl Service<Uri> for Connector {
    type Response = <Dial as Service<Uri>>::Response;
    type Error = Box<dyn Error + Send + Sync>;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(())) // as all that it consists of
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let Connector { mut dial, timeout: limit, handshakes } = self.clone();
        let too_late = |_| io::Error::from(io::ErrorKind::TimedOut);
        let connecting = async move {
            let _permit = match to.scheme_str() {
                // A handshake that begins must have time to end.
                Some("https") => Some(timeout(limit / 2, handshakes.acquire()).await.map_err(too_late)?),
                _ => None,
            };
            let stream = dial.call(to).await?;
            Ok(stream)
        };
        Box::pin(async move { timeout(limit, connecting).await.map_err(too_late)? })
    }
}
