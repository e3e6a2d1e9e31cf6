//! Detects endpoints that belong to different clusters. Without this check, each run of `balsa` would use whichever
//! cluster responds first.

use super::error::CliError;
use crate::Client;
use crate::transport::{Retry, plain};
use balsa_wire::header;
use hyper::Method;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::task::JoinSet;

/// The timeout for reading an endpoint's cluster ID. Slower endpoints are left out of the comparison, so that a hung
/// node delays a command only briefly.
const TIMEOUT: Duration = Duration::from_millis(500);

/// Fails if the client's endpoints belong to several clusters that have a leader.
///
/// Nodes without a leader are ignored: after `recover`, former members may still run under the old cluster ID.
pub(super) async fn check(client: &Client) -> Result<(), CliError> {
    let endpoints = client.transport().given();
    if endpoints.len() < 2 {
        return Ok(());
    }
    let timeout = TIMEOUT.min(client.timeout());
    let mut requests = JoinSet::new();
    for endpoint in endpoints {
        let transport = client.transport().clone();
        requests.spawn(async move {
            let request = plain(Method::GET, "/livez".to_owned(), Retry::Idempotent);
            let headers = transport.send_once(&endpoint, &request, timeout).await.ok()?.headers;
            headers.get(header::LEADER)?;
            Some((endpoint, headers.get(header::CLUSTER)?.to_str().ok()?.to_owned()))
        });
    }
    let clusters: BTreeMap<String, String> = requests.join_all().await.into_iter().flatten().collect();
    conflict(&clusters).map_or(Ok(()), |conflict| Err(CliError::Usage(conflict)))
}

/// Returns an error message if `clusters`, which maps endpoints to cluster IDs, contains different IDs.
pub(super) fn conflict(clusters: &BTreeMap<String, String>) -> Option<String> {
    let (endpoint, cluster) = clusters.first_key_value()?;
    let (other_endpoint, other_cluster) = clusters.iter().find(|(_, other)| *other != cluster)?;
    Some(format!(
        "the endpoints belong to different clusters: {endpoint} to {cluster}, and {other_endpoint} to {other_cluster}; \
         list the nodes of only one cluster in --endpoints or BALSA_ENDPOINTS"
    ))
}
