//! The guard against reaching the wrong cluster. A port-forward, a load balancer or a replaced node can lead
//! elsewhere at any time, so every request names its cluster, and any other one rejects it.
//!
//! That cluster is the [expected one](ExpectedCluster), if there is such a setting. Otherwise, it is the first
//! one that the client reached, or a descendant that has taken its place.

use super::{BufferedResponse, Request, Retry, Transport, invalid, no_response, plain, text};
use crate::error::Cause;
use crate::expected_cluster::ExpectedCluster;
use crate::lineage::{Identity, Lineage};
use crate::retry::Attempt;
use balsa_wire::header::{self, EXPECTED_CLUSTER_PARAMETER};
use balsa_wire::percent::encode_segment;
use balsa_wire::problem::Problem;
use parking_lot::Mutex;
use reqwest::header::HeaderMap;
use reqwest::{Method, Response, StatusCode};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The path at which any node shows its cluster. Requests for it carry no token, and expect no cluster.
pub const IDENTITY_PATH: &str = "/livez";
/// After the first endpoint has responded to a survey, the others get as long again, plus this time. So a hung
/// node causes only a brief delay.
pub const STRAGGLER_WAIT: Duration = Duration::from_millis(500);

/// The clusters that may serve a client.
#[derive(Debug)]
pub(crate) enum Binding {
    /// The one that a setting names.
    Expected(ExpectedCluster),
    /// The first one that the client reaches, and its descendants.
    First {
        lineage: Mutex<Lineage>,
        /// Set once the endpoints were compared with each other.
        compared: OnceCell<()>,
    },
    /// All, for a command that reports on whatever the endpoints lead to.
    Any,
}

impl Default for Binding {
    fn default() -> Binding {
        Binding::First { lineage: Mutex::default(), compared: OnceCell::new() }
    }
}

impl ExpectedCluster {
    /// Fails unless a node's response comes from this cluster.
    fn check(&self, endpoint: &str, headers: &HeaderMap) -> Result<(), Attempt> {
        match self.mismatch(endpoint, headers) {
            None => Ok(()),
            Some(why) if headers.contains_key(header::LEADER) => Err(invalid(why)),
            // A node without a leader may be a former member, while other endpoints are right.
            Some(why) => Err(Attempt::NotSent(Cause::Invalid(why))),
        }
    }
}

impl Transport {
    /// Returns the ID of the cluster that requests name at present.
    pub fn cluster(&self) -> Option<String> {
        match &self.binding {
            Binding::Expected(expected) => Some(expected.id()),
            Binding::First { lineage, .. } => lineage.lock().current().map(str::to_owned),
            Binding::Any => None,
        }
    }

    /// Returns the cluster that a setting names, if any.
    pub fn expected_cluster(&self) -> Option<&ExpectedCluster> {
        if let Binding::Expected(expected) = &self.binding { Some(expected) } else { None }
    }

    /// Follows the clusters of a local copy that is in use, unless the client has reached a cluster already.
    pub fn start_with(&self, recorded: Lineage) {
        if let Binding::First { lineage, .. } = &self.binding {
            let mut lineage = lineage.lock();
            if lineage.current().is_none() {
                *lineage = recorded;
            }
        }
    }

    /// Makes an attempt with `send`, which gets the request with the ID of this client's cluster.
    pub(super) async fn at_own_cluster<F: Future<Output = Result<Response, Attempt>>>(
        self: &Arc<Self>,
        endpoint: &str,
        request: &Request,
        limit: Duration,
        send: impl FnOnce(Request) -> F,
    ) -> Result<Response, Attempt> {
        if request.target == IDENTITY_PATH {
            return send(request.clone()).await;
        }

        if let Binding::First { compared, .. } = &self.binding
            && self.cluster().is_none()
        {
            let comparing = compared.get_or_try_init(|| self.compare_endpoints(limit));
            if let Ok(Err(conflict)) = tokio::time::timeout(limit, comparing).await {
                return Err(invalid(conflict));
            }
        }
        let Some(id) = self.cluster() else { return send(request.clone()).await };

        // If the token is reserved for the expected cluster, the endpoint must first show its ID without it.
        if let Some(expected) = self.expected_cluster()
            && let Some(proven) = expected.proven.as_ref().filter(|proven| !proven.lock().contains(endpoint))
        {
            Box::pin(self.prove(endpoint, expected, limit)).await?;
            proven.lock().insert(endpoint.to_owned());
        }

        let separator = if request.target.contains('?') { '&' } else { '?' };
        let target =
            format!("{}{separator}{EXPECTED_CLUSTER_PARAMETER}={}", request.target, encode_segment(&id));
        match (send(Request { target, ..request.clone() }).await, &self.binding) {
            (Err(Attempt::Problem(problem)), Binding::First { lineage, .. })
                if problem.status == StatusCode::MISDIRECTED_REQUEST =>
            {
                let responses = self.survey(IDENTITY_PATH, usize::MAX, limit).await;
                Err(find_own_cluster(&mut lineage.lock(), &responses, self.given().len(), endpoint, *problem))
            }
            (result, _) => result,
        }
    }

    /// Returns whether a node's response comes from this client's cluster. Fails if the response must not be
    /// used at all.
    pub(super) fn check_cluster(
        &self,
        endpoint: &str,
        response: &Response,
        sent: &Request,
    ) -> Result<bool, Attempt> {
        let (status, headers) = (response.status(), response.headers());
        let may_be_applied = sent.method != Method::GET && !status.is_client_error();
        let failure = |why: String| Attempt::Foreign {
            status: if may_be_applied { 200 } else { 400 },
            cause: Cause::Invalid(why),
        };

        match &self.binding {
            Binding::Expected(expected) => match expected.mismatch(endpoint, headers) {
                // The request may have named another cluster than is expected by now.
                Some(why) if may_be_applied => Err(failure(why)),
                _ => expected.check(endpoint, headers).map(|()| true),
            },
            Binding::First { lineage, .. } => {
                let Some(found) = text(headers, header::CLUSTER) else { return Ok(true) };
                let mut lineage = lineage.lock();
                let Some(current) = lineage.current() else {
                    if headers.contains_key(header::LEADER) && sent.target != IDENTITY_PATH {
                        lineage.follow(found);
                    }
                    return Ok(true);
                };

                // A request that was sent before the first response has named no cluster.
                if !lineage.contains(found) && status != StatusCode::MISDIRECTED_REQUEST {
                    return Err(failure(unrelated(endpoint, found, current)));
                }
                Ok(found == current)
            }
            Binding::Any => Ok(true),
        }
    }

    /// Fails if the endpoints belong to several clusters. Otherwise, a client would use whichever responds
    /// first.
    pub async fn compare_endpoints(self: &Arc<Self>, limit: Duration) -> Result<(), String> {
        if self.given().len() < 2 {
            return Ok(());
        }

        let cluster = |response: BufferedResponse| {
            Some((response.endpoint, text(&response.headers, header::CLUSTER)?.to_owned()))
        };
        let began = Instant::now().into_std();
        let responses = self.survey(IDENTITY_PATH, usize::MAX, limit).await;
        if !responses.is_empty() {
            for silent in self.given().iter().filter(|endpoint| !self.was_heard(endpoint, began)) {
                self.with_endpoints(|endpoints| endpoints.found_silent(silent, Instant::now().into_std()));
            }
        }

        let clusters = responses.into_iter().filter_map(cluster).collect();
        if let Some(conflict) = conflict(&clusters) {
            return Err(conflict);
        }

        if let (Binding::First { lineage, .. }, Some(found)) = (&self.binding, clusters.values().next()) {
            let mut lineage = lineage.lock();
            if lineage.current().is_none() {
                lineage.follow(found);
            }
        }
        Ok(())
    }

    /// Sends a request to all endpoints, and returns up to `wanted` responses. The future is boxed because an
    /// attempt may start a survey.
    ///
    /// Nodes without a leader are left out: after `recover`, former members may still run under the old cluster
    /// ID.
    pub fn survey(
        self: &Arc<Self>,
        path: &str,
        wanted: usize,
        limit: Duration,
    ) -> Pin<Box<dyn Future<Output = Vec<BufferedResponse>> + Send>> {
        let mut requests = JoinSet::new();
        for endpoint in self.given() {
            let transport = Arc::clone(self);
            // The calls that wait for the survey may hold all ordinary connections.
            let request =
                Request { is_urgent: true, ..plain(Method::GET, path.to_owned(), Retry::Idempotent) };
            requests.spawn(async move { transport.send_once(&endpoint, &request, limit).await });
        }

        let started = Instant::now();
        Box::pin(async move {
            let mut deadline = started + limit;
            let mut responses = Vec::new();
            while responses.len() < wanted
                && let Ok(Some(ended)) = timeout_at(deadline, requests.join_next()).await
            {
                let Ok(Ok(response)) = ended else { continue };
                deadline = deadline.min(Instant::now() + started.elapsed() + STRAGGLER_WAIT);
                if response.headers.contains_key(header::LEADER) {
                    responses.push(response);
                }
            }
            responses
        })
    }

    /// Fails unless `endpoint` reports the expected cluster in response to a request without a token.
    async fn prove(
        &self,
        endpoint: &str,
        expected: &ExpectedCluster,
        limit: Duration,
    ) -> Result<(), Attempt> {
        let probe =
            self.build_request(endpoint, &plain(Method::GET, IDENTITY_PATH.to_owned(), Retry::Idempotent))?;
        let sent = probe.timeout(limit).send().await;
        let mut response = sent.map_err(|error| Attempt::NotSent(no_response(endpoint, &error)))?;

        let headers = std::mem::take(response.headers_mut());
        let _ = response.bytes().await; // lets the request reuse the connection
        expected.check(endpoint, &headers)
    }
}

/// Decides how a call continues after `endpoint` has rejected it as meant for another cluster, given the `responses` of
/// a survey of all `endpoints`. A descendant is followed only if none leads to the current cluster.
fn find_own_cluster(
    lineage: &mut Lineage,
    responses: &[BufferedResponse],
    endpoints: usize,
    endpoint: &str,
    mut problem: Problem,
) -> Attempt {
    let found: Vec<(&BufferedResponse, Identity)> = responses
        .iter()
        .filter_map(|response| Some((response, Identity::from_headers(&response.headers)?)))
        .collect();
    let current = lineage.current().unwrap_or_default().to_owned();

    if found.iter().all(|(_, identity)| identity.cluster != current) {
        if let Some((_, descendant)) = found.iter().find(|(_, identity)| lineage.admits(identity)) {
            lineage.follow(&descendant.cluster);
        } else if let Some((response, other)) = found.first() {
            problem.detail = unrelated(&response.endpoint, &other.cluster, &current);

            // The endpoints that have not responded may still lead to the client's cluster.
            return if found.len() == endpoints {
                Attempt::Problem(Box::new(problem))
            } else {
                Attempt::NotSent(Cause::NoAnswer { endpoint: endpoint.to_owned(), error: problem.detail })
            };
        }
    }
    let error = format!("it does not belong to cluster {current}");
    Attempt::NotSent(Cause::NoAnswer { endpoint: endpoint.to_owned(), error })
}

fn unrelated(endpoint: &str, found: &str, own: &str) -> String {
    format!(
        "{endpoint} belongs to cluster {found}, which does not continue this client's cluster {own}; restore a backup, or \
         restart this program to use the new cluster"
    )
}

/// Returns an error message if `clusters`, which maps endpoints to cluster IDs, contains different IDs.
pub fn conflict(clusters: &BTreeMap<String, String>) -> Option<String> {
    let (endpoint, cluster) = clusters.first_key_value()?;
    let (other_endpoint, other_cluster) = clusters.iter().find(|(_, other)| *other != cluster)?;
    Some(format!(
        "the endpoints belong to different clusters: {endpoint} to {cluster}, and {other_endpoint} to {other_cluster}; \
         list the nodes of only one cluster in --endpoints or BALSA_ENDPOINTS"
    ))
}
