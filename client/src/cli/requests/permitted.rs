//! Listings for callers that have permissions on only some prefixes.

use crate::Client;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use balsa_wire::access::Right;

/// Runs `list` for `prefix`. If that is denied, runs it for each longer prefix on which the caller has one of
/// `rights`.
pub(in crate::cli) async fn list(
    client: &Client,
    output: &Output,
    prefix: &str,
    rights: &[Right],
    mut list: impl AsyncFnMut(&str) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let denied = match list(prefix).await {
        Err(error) if error.problem().is_some_and(|problem| problem.status == 403) => error,
        result => return result,
    };
    let mut permitted = prefixes(client, rights).await;
    permitted.retain(|permitted| permitted.starts_with(prefix));
    if permitted.is_empty() {
        return Err(denied);
    }
    output.note(&format!(
        "showing only `{}`, where you have permission",
        output.escaped(&permitted.join("`, `"))
    ));
    for prefix in permitted {
        list(&prefix).await?;
    }
    Ok(())
}

/// Returns the outermost prefixes on which the caller has one of `rights`, or none if they cannot be read.
pub(in crate::cli) async fn prefixes(client: &Client, rights: &[Right]) -> Vec<String> {
    let rules = client.whoami().await.into_iter().flat_map(|caller| caller.allow);
    let rules =
        rules.filter(|rule| rule.can.iter().any(|right| *right == Right::Admin || rights.contains(right)));
    let mut prefixes: Vec<String> = rules
        .map(|rule| rule.prefix)
        .filter(|prefix| !prefix.ends_with(balsa_wire::access::END_OF_KEY))
        .collect();
    prefixes.sort();
    prefixes.dedup_by(|inner, outer| inner.starts_with(outer.as_str()));
    prefixes
}
