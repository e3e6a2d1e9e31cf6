//! Telling the user which cluster a command has reached.

use super::context;
use super::error::CliError;
use super::output::Output;
use crate::transport::{BufferedResponse, Retry, parse, plain, text};
use crate::{Client, ReadError};
use balsa_wire::header;
use balsa_wire::verdict::Outlook;
use reqwest::Method;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a notice may delay a command.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the ID of the cluster. That needs no permission.
pub(super) async fn cluster_id(client: &Client) -> Result<String, CliError> {
    let request = plain(Method::GET, "/livez".to_owned(), Retry::Idempotent);
    let response = client
        .transport()
        .call(&request, client.timeout())
        .await
        .map_err(|(_, cause)| ReadError { cause })?;
    let id = text(&response.headers, header::CLUSTER).map(str::to_owned);
    id.ok_or_else(|| CliError::Failed(format!("{} has not joined a cluster yet", response.endpoint)))
}

/// Names the cluster before a destructive command.
pub(super) async fn announce(client: &Client, output: &Output) {
    let Some(response) = first_response(client, "/v1/cluster").await else { return };
    let id = text(&response.headers, header::CLUSTER).unwrap_or_default();
    output.cluster.get_or_init(|| id.to_owned());
    let name = parse::<Outlook>(&response).ok().and_then(|outlook| outlook.name);
    let cluster = name.map_or_else(|| id.to_owned(), |name| format!("{} ({id})", output.escaped(&name)));
    let context = context::selected().map(|name| format!(", context {name}")).unwrap_or_default();
    output.note(&format!("using cluster {cluster} at {}{context}", response.endpoint));
}

/// Describes the problem if the endpoints belong to another cluster than is expected. The client itself rejects writes then.
pub(super) async fn mismatch(client: &Client) -> Option<String> {
    let expected = client.transport().expected_cluster.as_deref()?;
    let response = first_response(client, "/livez").await?;
    let found = text(&response.headers, header::CLUSTER).filter(|found| *found != expected)?;
    let endpoint = &response.endpoint;
    Some(match context::selected().filter(|_| context::expected_cluster() == Some(expected)) {
        Some(name) => format!(
            "the context {name} expects cluster {expected}, but {endpoint} belongs to {found}. Check --endpoints, BALSA_ENDPOINTS \
             and any port-forward. If the cluster was restored or recovered, run: balsa context accept {name}"
        ),
        None => format!(
            "this command is meant for cluster {expected}, but {endpoint} belongs to {found}; check --endpoints or --context"
        ),
    })
}

/// Sends a request to all endpoints, and returns the first response of a node that has a leader.
async fn first_response(client: &Client, path: &str) -> Option<BufferedResponse> {
    let (mut requests, timeout) = (JoinSet::new(), TIMEOUT.min(client.timeout()));
    for endpoint in client.transport().given() {
        let (transport, request) =
            (client.transport().clone(), plain(Method::GET, path.to_owned(), Retry::Idempotent));
        requests.spawn(async move { transport.send_once(&endpoint, &request, timeout).await });
    }
    loop {
        if let Ok(Ok(response)) = requests.join_next().await?
            && response.headers.contains_key(header::LEADER)
        {
            return Some(response);
        }
    }
}
