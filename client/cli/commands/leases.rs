//! `balsa lease`: grants, renews, revokes and lists leases.

use crate::args::LeaseCommand;
use crate::error::CliError;
use crate::output::Output;
use crate::output::table::{Cell, table};
use balsa_client::Client;
use balsa_wire::duration::spoken;

pub(super) async fn run(client: &Client, output: &Output, command: LeaseCommand) -> Result<(), CliError> {
    match command {
        LeaseCommand::Grant { ttl } => output.lease(&client.grant_lease(ttl).await?),
        LeaseCommand::KeepAlive { lease } => output.lease(&client.keep_lease(lease).await?),
        LeaseCommand::Revoke { lease } => output.revoked(&client.revoke_lease(lease).await?),
        LeaseCommand::Get { lease } => {
            let state = client.lease(lease).await?;
            output.lease_state(&state.ok_or_else(|| CliError::Failed(format!("there is no lease {lease}")))?);
        }
        LeaseCommand::List if output.is_terminal() => print_table(client, output).await?,
        LeaseCommand::List => print_lines(client, output).await?,
    }
    Ok(())
}

/// Prints one line for each lease, page by page.
async fn print_lines(client: &Client, output: &Output) -> Result<(), CliError> {
    let mut after = None;
    loop {
        let page = client.leases(after).await?;
        let is_open = output.leases(&page.leases);
        after = page.leases.last().map(|lease| lease.lease);
        if !page.more || after.is_none() || !is_open {
            return Ok(());
        }
    }
}

/// The maximum number of leases that `balsa lease list` shows in its table on a terminal. Each row needs a
/// request to fetch the lease's keys.
const TABLE_ROWS_MAX: usize = 100;
/// The maximum number of keys that a row of the table names.
const ROW_KEYS_MAX: usize = 3;

async fn print_table(client: &Client, output: &Output) -> Result<(), CliError> {
    let page = client.leases(None).await?;
    let mut rows = Vec::new();
    for lease in page.leases.iter().take(TABLE_ROWS_MAX) {
        // The lease may have expired since it was listed.
        let Some(state) = client.lease(lease.lease).await? else { continue };

        let more = if state.more || state.keys.len() > ROW_KEYS_MAX { ", ..." } else { "" };
        let keys: Vec<_> = state.keys.iter().take(ROW_KEYS_MAX).map(|key| output.text(key)).collect();
        let left = format!("{} of {}", spoken(state.remaining_ms.min(state.ttl_ms)), spoken(state.ttl_ms));
        rows.push(vec![
            Cell::plain(state.lease.to_string()),
            Cell::plain(left),
            Cell::plain(output.text(lease.owner.as_deref().unwrap_or("-")).into_owned()),
            Cell::plain(format!("{}{more}", keys.join(", "))),
        ]);
    }

    output.line(table(&["lease", "left", "owner", "keys"], rows.into_iter()).trim_end());
    if page.more || page.leases.len() > TABLE_ROWS_MAX {
        output.note("the list is truncated; `balsa lease list | less` shows all leases");
    }
    Ok(())
}
