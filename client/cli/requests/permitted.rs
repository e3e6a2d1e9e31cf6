//! Listings for callers that have permissions on only some prefixes.

use crate::error::CliError;
use crate::output::Output;
use balsa_client::Client;
use balsa_wire::access::{END_OF_KEY, Right, Rule, Whoami};

/// Runs `list` for `prefix`. If that is denied, runs it for each longer prefix on which the caller has one of
/// `rights`.
pub(crate) async fn list(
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

/// Returns whether a caller has the permission to read a key.
pub(crate) fn may_read(caller: &Whoami, key: &str) -> bool {
    let covers =
        |rule: &&Rule| key.starts_with(&rule.prefix) || rule.prefix.strip_suffix(END_OF_KEY) == Some(key);
    caller
        .allow
        .iter()
        .filter(covers)
        .any(|rule| rule.can.contains(&Right::Read) || rule.can.contains(&Right::Admin))
}

/// Returns the outermost prefixes on which the caller has one of `rights`, or none if they cannot be read.
pub(crate) async fn prefixes(client: &Client, rights: &[Right]) -> Vec<String> {
    let Ok(caller) = client.whoami().await else { return Vec::new() };

    let mut prefixes = Vec::new();
    for rule in caller.allow {
        let has_right = rule.can.iter().any(|right| *right == Right::Admin || rights.contains(right));
        let is_single_key = rule.prefix.ends_with(END_OF_KEY);
        if has_right && !is_single_key {
            prefixes.push(rule.prefix);
        }
    }

    // In sorted order, each prefix is directly followed by those inside it.
    prefixes.sort();
    prefixes.dedup_by(|inner, outer| inner.starts_with(outer.as_str()));
    prefixes
}
