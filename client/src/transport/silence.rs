//! Failure detection: tells a node that hangs or is cut off from one that is slow or distant.
//!
//! A late response proves nothing, and sending the call to a second node would double the load of a slow cluster.
//! So the client probes the node instead, and leaves it only if it does not respond with a leader while another
//! node does.

use super::{IDENTITY_PATH, Request, Retry, Transport, plain, text};
use crate::endpoints::{Liveness, PATIENCE_MIN};
use balsa_wire::header;
use reqwest::Method;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A probe waits behind the request's own upload, so it starts only when even a link of this rate has sent the body.
const SLOW_UPLOAD_BYTES_PER_SECOND: f64 = 16_000.0;

/// The reaction of an attempt to a node that is found silent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnSilence {
    /// Ends the attempt, so that the call tries another node.
    Leave,
    /// Waits for the attempt's timeout.
    Wait,
}

impl Transport {
    /// Completes when a request that has just been sent to `endpoint` should go to another node. Cancel-safe.
    pub(super) async fn silence(&self, endpoint: &str, request: &Request) {
        let sent_at = Instant::now();
        let upload_time = Duration::from_secs_f64(request.body.len() as f64 / SLOW_UPLOAD_BYTES_PER_SECOND);
        sleep(PATIENCE_MIN + upload_time).await;

        // Boxed so that this rare path does not enlarge every request's future.
        while !Box::pin(self.is_silent(endpoint, sent_at)).await {
            // The pause grows, so that a slow node gets few probes.
            sleep(PATIENCE_MIN + sent_at.elapsed() / 2).await;
        }
    }

    /// Returns whether an endpoint was found silent after `since`.
    pub(super) fn was_found_silent(&self, endpoint: &str, since: Instant) -> bool {
        self.liveness(endpoint).found_silent_at.is_some_and(|at| at > since)
    }

    /// Returns whether an endpoint has responded with a leader after `since`.
    pub(super) fn was_heard(&self, endpoint: &str, since: Instant) -> bool {
        self.liveness(endpoint).heard_at.is_some_and(|at| at > since)
    }

    async fn is_silent(&self, endpoint: &str, sent_at: Instant) -> bool {
        // One caller probes for all.
        let _turn = self.probing.lock().await;
        if self.was_found_silent(endpoint, sent_at) {
            return true;
        }

        let began = Instant::now();
        let liveness = self.liveness(endpoint);
        let quiet_since = liveness.heard_at.map_or(sent_at, |heard_at| heard_at.max(sent_at));
        let mut others = self.given();
        others.retain(|other| other != endpoint);
        if began - quiet_since < liveness.patience || others.is_empty() || self.probe(endpoint).await {
            return false;
        }

        for other in others {
            if self.probe(&other).await && !self.was_heard(endpoint, began) {
                self.with_endpoints(|endpoints| endpoints.found_silent(endpoint, Instant::now()));
                return true;
            }
        }
        false
    }

    /// Returns whether an endpoint responds in time as a node of this client's cluster that has a leader.
    async fn probe(&self, endpoint: &str) -> bool {
        let request = plain(Method::GET, IDENTITY_PATH.to_owned(), Retry::Idempotent);
        let Ok(builder) = self.build_request(endpoint, &request) else { return false };

        let began = Instant::now();
        let response = match builder.timeout(self.liveness(endpoint).patience).send().await {
            Ok(response) => response,
            Err(error) => {
                if error.is_timeout() {
                    self.with_endpoints(|endpoints| endpoints.extend_patience(endpoint));
                }
                return false;
            }
        };

        let found = text(response.headers(), header::CLUSTER);
        let is_own = self.cluster().is_none_or(|own| Some(own.as_str()) == found);
        let can_serve = is_own && response.headers().contains_key(header::LEADER);
        if can_serve {
            self.with_endpoints(|endpoints| endpoints.heard(endpoint, Instant::now(), Some(began.elapsed())));
        }
        let _ = response.bytes().await; // lets the connection be reused
        can_serve
    }

    fn liveness(&self, endpoint: &str) -> Liveness {
        self.with_endpoints(|endpoints| endpoints.liveness(endpoint))
    }
}
