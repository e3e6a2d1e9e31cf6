//! `balsa locks` and `balsa unlock`: list the held locks, and force the release of one.

use crate::error::CliError;
use crate::output::Output;
use crate::output::table::{Cell, table};
use crate::requests::permitted;
use balsa_client::Client;
use balsa_wire::access::Right;
use balsa_wire::duration::spoken;
use balsa_wire::leases::{HeldLock, LockHolder, Waiter};

/// A lock of the etcd API is a key like any other, so finding them all would take a scan of the store.
const OMISSION: &str = "locks of the etcd API are keys, and are not listed";

pub(super) async fn locks(client: &Client, output: &Output, prefix: &str) -> Result<(), CliError> {
    let mut all = Vec::new();
    permitted::list(client, output, prefix, &[Right::Lock, Right::Read], async |prefix| {
        all.extend(read(client, prefix).await?);
        Ok(())
    })
    .await?;

    // The list names only the first waiters of each lock, and none without the `lock` permission. If the
    // others cannot be read, they are counted.
    for lock in all.iter_mut().filter(|lock| (1..lock.waiting).contains(&(lock.waiters.len() as u64))) {
        if let Ok(state) = client.lock_state(&lock.name).await
            && state.holder.is_some_and(|holder| holder.token == lock.token)
        {
            lock.waiting = state.waiting;
            lock.waiters = state.waiters;
        }
    }

    if all.is_empty() {
        output.note(&format!("no lock is held; {OMISSION}"));
    } else {
        output.note(OMISSION);
    }
    if output.is_terminal() && !all.is_empty() {
        let rows = all.iter().map(|lock| row(output, lock).map(Cell::plain).to_vec());
        let header = ["lock", "held by", "for", "waiting", "ends unless renewed", "principal"];
        output.line(table(&header, rows).trim_end());
        for lock in all.iter().filter(|lock| !lock.waiters.is_empty()) {
            output.line(&format!(
                "\nwaiting for {}:\n  {}",
                output.text(&lock.name),
                queue(output, lock).join("\n  ")
            ));
        }
        return Ok(());
    }
    for lock in &all {
        let line = || format!("{}\t{}", row(output, lock).join("\t"), queue(output, lock).join(", "));
        if !output.line(&output.render(lock, line)) {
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

fn row(output: &Output, lock: &HeldLock) -> [String; 6] {
    let time = |ms: Option<u64>| ms.map_or_else(|| "-".to_owned(), spoken);
    let text = |text: Option<&str>| output.escaped(text.unwrap_or("-")).into_owned();
    [
        output.text(&lock.name).into_owned(),
        text(lock.owner.as_deref()),
        time(lock.held_ms),
        lock.waiting.to_string(),
        time(lock.remaining_ms),
        text(lock.principal.as_deref()),
    ]
}

/// Lists a lock's known waiters in order, as in `"ci-7" (deploy)`. A waiter chooses its label, so that is quoted.
fn queue(output: &Output, lock: &HeldLock) -> Vec<String> {
    let describe = |Waiter { owner, principal, .. }: &Waiter| {
        let label = owner.as_ref().filter(|_| owner != principal).map(|label| format!("{label:?}"));
        match (label, principal.as_ref().map(|name| output.escaped(name))) {
            (Some(label), Some(principal)) => format!("{label} ({principal})"),
            (Some(label), None) => label,
            (None, principal) => principal.as_deref().unwrap_or("unknown").to_owned(),
        }
    };

    let mut names: Vec<String> = lock.waiters.iter().map(describe).collect();
    let unnamed = lock.waiting.saturating_sub(names.len() as u64);
    if unnamed > 0 && !names.is_empty() {
        names.push(format!("and {unnamed} more"));
    }
    names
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
