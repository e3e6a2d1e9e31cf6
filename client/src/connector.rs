//! Limits on opening connections to one endpoint, applied as a layer around reqwest's connector.
//!
//! The connect timeout starts short, so that a call soon moves on from an unreachable node. It doubles
//! whenever it expires, up to a maximum, so that a distant node is reached on a retry. reqwest's own
//! `connect_timeout` is not used, because it is fixed and is divided among the addresses of a name. Here one
//! address may use all of it, and the retry starts with the next address.

use crate::dns::Dns;
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::task;
use tokio::time::{Instant, timeout, timeout_at};
use tower::BoxError;

/// The most concurrent TLS handshakes with one endpoint, including those of watches and lock requests.
pub(crate) const HANDSHAKES_MAX: usize = 32;

/// The range of the connect timeout, which covers the DNS lookup and the TCP and TLS handshakes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ConnectTimeouts {
    pub(crate) initial: Duration,
    pub(crate) max: Duration,
}

/// Applies the connect timeout and the handshake limit of one endpoint.
#[derive(Debug)]
pub(crate) struct Connector {
    host: String,
    dns: Dns,
    timeouts: ConnectTimeouts,
    /// Limits concurrent TLS handshakes. `None` for plain HTTP.
    handshakes: Option<Semaphore>,
    backoff: Mutex<Backoff>,
}

#[derive(Debug)]
struct Backoff {
    timeout: Duration,
    /// The time at which the connect timeout last expired. Connection attempts that were in progress at that
    /// time count as one failure, so that the timeout doubles only once.
    expired: Option<Instant>,
}

impl Connector {
    pub(crate) fn new(host: &str, dns: Dns, timeouts: ConnectTimeouts, is_encrypted: bool) -> Connector {
        Connector {
            host: host.to_ascii_lowercase(),
            dns,
            timeouts,
            handshakes: is_encrypted.then(|| Semaphore::new(HANDSHAKES_MAX)),
            backoff: Mutex::new(Backoff { timeout: timeouts.initial, expired: None }),
        }
    }

    /// Returns the timeout for the next connection attempt.
    pub(crate) fn timeout(&self) -> Duration {
        self.backoff().timeout
    }

    /// Returns how many addresses the last DNS lookup of the host found.
    pub(crate) fn address_count(&self) -> usize {
        self.dns.address_count(&self.host)
    }

    /// Runs a connection attempt within the connect timeout and the limit on concurrent TLS handshakes.
    pub(crate) async fn connect<T>(
        &self,
        connecting: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<T, BoxError> {
        let timed_out = || io::Error::from(io::ErrorKind::TimedOut);
        let started = Instant::now();
        let limit = self.timeout();
        let caller = task::try_id();

        let _permit = match &self.handshakes {
            // Wait for a TLS handshake permit for at most half of the connect timeout, to leave time for the
            // handshake.
            Some(handshakes) => {
                Some(timeout(limit / 2, handshakes.acquire()).await.map_err(|_| timed_out())?)
            }
            None => None,
        };

        // If the call gets another connection first, reqwest moves this attempt to a background task.
        // Continuing it would open a socket for every call that finished while the handshakes were slow.
        if task::try_id() != caller {
            return Err("the connection is no longer needed".into());
        }

        let Ok(result) = timeout_at(started + limit, connecting).await else {
            self.back_off(started);
            return Err(timed_out().into());
        };
        let connection = result?;

        // Adapt the timeout to the node's distance, so that the next connection succeeds at the first
        // attempt.
        self.backoff().timeout = (2 * started.elapsed()).clamp(self.timeouts.initial, self.timeouts.max);
        Ok(connection)
    }

    /// Doubles the timeout and moves on to the host's next address, after the attempt that began at `started`
    /// has timed out.
    fn back_off(&self, started: Instant) {
        let mut backoff = self.backoff();
        let is_new_failure = backoff.expired.is_none_or(|expired| expired <= started);
        if is_new_failure {
            let timeout = (2 * backoff.timeout).min(self.timeouts.max);
            *backoff = Backoff { timeout, expired: Some(Instant::now()) };
            self.dns.demote_first_address(&self.host);
        }
    }

    fn backoff(&self) -> MutexGuard<'_, Backoff> {
        self.backoff.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    const INITIAL: Duration = Duration::from_millis(50);

    fn connector(max: Duration) -> Connector {
        Connector::new("a", Dns::system(), ConnectTimeouts { initial: INITIAL, max }, false)
    }

    #[tokio::test]
    async fn the_timeout_doubles_once_per_failure_up_to_the_maximum_and_resets_after_a_fast_connect() {
        let connector = connector(5 * INITIAL);
        for factor in [2, 4, 5, 5] {
            let (first, second) =
                tokio::join!(connector.connect::<()>(pending()), connector.connect::<()>(pending()));
            assert!(first.is_err() && second.is_err());
            assert_eq!(connector.timeout(), factor * INITIAL);
        }
        let started = Instant::now();
        connector.connect(ready(Ok(()))).await.unwrap();
        assert!(connector.timeout() <= INITIAL.max(2 * started.elapsed()));
    }

    #[tokio::test]
    async fn a_distant_node_is_reached_on_a_retry_and_then_at_once() {
        let connector = connector(100 * INITIAL);
        let slow = || async {
            tokio::time::sleep(3 * INITIAL).await;
            Ok(())
        };
        // Successive connect timeouts are 1, 2 and 4 times the initial timeout.
        let mut failures = 0;
        while connector.connect(slow()).await.is_err() {
            failures += 1;
            assert!(failures <= 2);
        }
        connector.connect(slow()).await.unwrap();
    }
}
