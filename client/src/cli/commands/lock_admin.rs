//! `balsa locks` and `balsa unlock`: list the held locks, and force the release of one.

use crate::Client;
use crate::cli::error::CliError;
use crate::cli::output::Output;
use crate::cli::output::table::{Cell, table};
use crate::cli::requests::permitted;
use balsa_wire::access::Right;
use balsa_wire::duration::spoken;
use balsa_wire::leases::{HeldLock, LockHolder};

/// A lock of the etcd API is a key like any other, so finding them all would take a scan of the store.
const OMISSION: &str = "locks of the etcd API are keys, and are not listed";

pub(super) async fn locks(client: &Client, output: &Output, prefix: &str) -> Result<(), CliError> {
    let mut all = Vec::new();
    permitted::list(client, output, prefix, &[Right::Lock, Right::Read], async |prefix| {
        all.extend(read(client, prefix).await?);
        Ok(())
    })
    .await?;

    if all.is_empty() {
        output.note(&format!("no lock is held; {OMISSION}"));
    } else {
        output.note(OMISSION);
    }
    if output.is_terminal() && !all.is_empty() {
        let rows = all.iter().map(|lock| row(output, lock).map(Cell::plain).to_vec());
        output.line(table(&["lock", "held by", "for", "waiting", "ends unless renewed"], rows).trim_end());
        return Ok(());
    }
    for lock in &all {
        if !output.line(&output.render(lock, || row(output, lock).join("\t"))) {
            break;
        }
    }
    Ok(())
}

/// Reads all held locks with a prefix.
pub(super) async fn read(client: &Client, prefix: &str) -> Result<Vec<HeldLock>, CliError> {
    let mut all = Vec::new();
    let mut after = String::new();
    loop {
        let page = client.locks(prefix, &after).await?;
        let Some(last) = page.locks.last() else { return Ok(all) };
        after.clone_from(&last.name);
        all.extend(page.locks);
        if !page.more {
            return Ok(all);
        }
    }
}

fn row(output: &Output, lock: &HeldLock) -> [String; 5] {
    let time = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), spoken);
    [
        output.text(&lock.name).into_owned(),
        lock.owner.as_ref().map_or_else(|| "-".to_owned(), |owner| output.text(owner).into_owned()),
        time(lock.held_ms),
        lock.waiting.to_string(),
        time(lock.remaining_ms),
    ]
}

pub(super) async fn unlock(client: &Client, output: &Output, name: &str) -> Result<(), CliError> {
    let state = client.lock_state(name).await?;
    if state.held_through_etcd {
        let name = output.escaped(name);
        return Err(CliError::Failed(format!(
            "a client of the etcd API holds the lock `{name}`; to release it, delete the oldest key below `{name}/`"
        )));
    }
    let Some(holder) = state.holder else {
        return Err(CliError::Failed(format!("nobody holds the lock `{}`", output.escaped(name))));
    };

    // The token limits the release to this holder, in case the lock has changed hands since the read.
    let done = client.release_lock(name, holder.token).await?;
    output.note(&format!("it was {}, who may still be working", held(output, &holder)));
    output
        .print_response(&done, || if done.released { "released" } else { "was released already" }.to_owned());
    Ok(())
}

/// Describes a lock's holder, as in `held by ci-7 for 3 min`.
pub(super) fn held(output: &Output, holder: &LockHolder) -> String {
    let by = holder
        .owner
        .as_ref()
        .map_or_else(|| "somebody".to_owned(), |owner| output.escaped(owner).into_owned());
    let since = holder.held_ms.map_or_else(String::new, |ms| format!(" for {}", spoken(ms)));
    format!("held by {by}{since}")
}
