//! `balsa txn`: runs a transaction that is given as JSON.

use crate::error::CliError;
use crate::files::input;
use crate::output::Output;
use balsa_client::Client;
use balsa_wire::txn::TxnRequest;
use std::path::Path;

/// Runs the transaction in `file`. If no such file exists and the argument starts with `{`, the argument
/// itself is the JSON.
pub(super) async fn run(client: &Client, output: &Output, file: &Path) -> Result<(), CliError> {
    let given = file.to_str().filter(|name| name.trim_start().starts_with('{') && !file.exists());
    let text = given.map_or_else(|| input::text(file), |given| Ok(given.to_owned()))?;
    let request: TxnRequest = serde_json::from_str(&text).map_err(|error| {
        CliError::Usage(format!(
            "{} is not a valid transaction: {error}; see docs/using/http-api.md",
            file.display()
        ))
    })?;

    let done = client.txn().request(request).await?;
    output.txn(&done);
    if done.succeeded {
        Ok(())
    } else {
        Err(CliError::Failed("the conditions did not hold; `else` was run".into()))
    }
}
