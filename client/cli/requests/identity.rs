//! Finding out which cluster the endpoints belong to, and whether a local copy belongs to it too.

use crate::connection::Connection;
use crate::error::CliError;
use crate::output::Output;
use balsa_client::internal::{BufferedResponse, IDENTITY_PATH, Retry, STRAGGLER_WAIT, parse, plain, text};
use balsa_client::internal::{Identity, Lineage};
use balsa_client::{Cause, Client, ReadError};
use balsa_wire::cluster::ClusterAnswer;
use balsa_wire::header;
use reqwest::Method;
use std::path::Path;
use std::time::Duration;

/// Returns the ID of the cluster, which any caller may request.
pub(crate) async fn cluster_id(client: &Client) -> Result<String, CliError> {
    let request = plain(Method::GET, IDENTITY_PATH.to_owned(), Retry::Idempotent);
    let response = client
        .transport()
        .call(&request, client.timeout())
        .await
        .map_err(|(_, cause)| ReadError { cause })?;
    let id = text(&response.headers, header::CLUSTER).map(str::to_owned);
    id.ok_or_else(|| CliError::Failed(format!("{} has not joined a cluster yet", response.endpoint)))
}

/// Names the cluster before a destructive command.
pub(crate) async fn announce(client: &Client, output: &Output) {
    let Some(response) = survey(client, "/v1/cluster", 1).await.pop() else { return };
    let id = text(&response.headers, header::CLUSTER).unwrap_or_default();
    let name = parse::<ClusterAnswer>(&response).ok().and_then(|status| status.name);
    let cluster = name.map_or_else(|| id.to_owned(), |name| format!("{} ({id})", output.escaped(&name)));

    let context = Connection::current().and_then(|connection| connection.context.as_ref());
    let context = context.map(|name| format!(", context {name}")).unwrap_or_default();
    output.note(&format!("using cluster {cluster} at {}{context}", response.endpoint));
}

/// Describes the problem if an endpoint belongs to another cluster than is expected.
pub(crate) async fn mismatch(client: &Client) -> Option<String> {
    let expected = client.transport().expected_cluster()?;
    let responses = survey(client, IDENTITY_PATH, usize::MAX).await;
    responses.iter().find_map(|response| expected.mismatch(&response.endpoint, &response.headers))
}

/// Fails unless every endpoint shows that it belongs to the expected cluster, for a command that sends its
/// own requests.
pub(crate) async fn verify_all(client: &Client) -> Result<(), CliError> {
    let transport = client.transport();
    if transport.expected_cluster().is_none() {
        return Ok(());
    }

    let request = plain(Method::GET, "/v1/cluster".to_owned(), Retry::Idempotent);
    for endpoint in &transport.given() {
        match transport.send_once(endpoint, &request, client.timeout()).await {
            // An error response has passed the check of the cluster too.
            Ok(_) | Err(Cause::Problem(_)) => {}
            Err(Cause::Invalid(mismatch)) => return Err(CliError::Usage(mismatch)),
            Err(cause) => return Err(ReadError { cause }.into()),
        }
    }
    Ok(())
}

/// Fails if the endpoints belong to several clusters.
pub(crate) async fn check_one_cluster(client: &Client) -> Result<(), CliError> {
    client.transport().compare_endpoints(survey_timeout(client)).await.map_err(CliError::Usage)
}

/// Returns the lineage of a local copy once it has the keys of `cluster`, given the `recorded` one. Fails if the
/// copy belongs to an unrelated cluster. `path` is the file that ties the copy to its cluster.
pub(crate) async fn follow(
    client: &Client,
    mut recorded: Lineage,
    cluster: &str,
    path: &Path,
) -> Result<Lineage, CliError> {
    let is_accepted =
        client.transport().expected_cluster().is_some_and(|expected| expected.has_accepted(cluster));
    if let Some(own) = recorded.current().filter(|own| *own != cluster && !is_accepted) {
        let responses = survey(client, IDENTITY_PATH, usize::MAX).await;
        let mut identities =
            responses.iter().filter_map(|response| Identity::from_headers(&response.headers));
        let found =
            identities.find(|found| found.cluster == cluster).ok_or(ReadError { cause: Cause::Deadline })?;
        if !recorded.admits(&found) {
            return Err(CliError::Failed(format!(
                "the local copy is from cluster {}, which the running cluster {cluster} does not continue; restore a backup, or \
                 to use the new cluster, move {} away",
                own.escape_debug(),
                path.display()
            )));
        }
    }
    recorded.follow(cluster);
    Ok(recorded)
}

async fn survey(client: &Client, path: &str, wanted: usize) -> Vec<BufferedResponse> {
    client.transport().survey(path, wanted, survey_timeout(client)).await
}

fn survey_timeout(client: &Client) -> Duration {
    (client.timeout() / 3).max(STRAGGLER_WAIT).min(client.timeout())
}
