//! Verification for the failover test: checks basic operations before the load runs, and reads back every
//! write afterwards.

use super::Failure;
use super::load::deviation;
use super::record::{Write, WriteResult};
use crate::{Client, ReadError, WriteError};
use balsa_wire::problem::Outcome;
use tokio::task::JoinSet;

/// The number of concurrent readers that verify the writes.
const READERS: usize = 16;

/// The discrepancies found by reading back all writes, with one description each.
#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    /// Writes that were acknowledged, but are missing.
    pub(super) lost: Vec<String>,
    /// Writes whose key has an unexpected version, value or revision.
    pub(super) twice: Vec<String>,
    /// Writes that were reported as not applied, but exist.
    pub(super) phantom: Vec<String>,
    /// The number of writes with an unknown outcome that turned out to be applied.
    pub(super) unknown_applied: u64,
}

/// Smoke-tests put, get and delete on a key that the failover test's load does not use.
pub(super) async fn basics(client: &Client, prefix: &str) -> Result<(), Failure> {
    let key = format!("{prefix}/basics");

    let put = client.put(key.as_str(), "exampleValue").await.map_err(write_failed)?;
    let item = client.get(key.as_str()).await.map_err(read_failed)?;
    let item = item.ok_or_else(|| Failure(format!("{key} was written, but not found")))?;
    check(
        item.json::<String>().is_ok_and(|value| value == "exampleValue"),
        "a read returns what was written",
    )?;
    check((item.revision, item.version) == (put.revision, 1), "a read returns the revision of the write")?;

    let rejected = client.put(key.as_str(), "other").if_absent().await;
    let rejected = rejected.err().and_then(|error| error.current_revision());
    check(rejected == Some(put.revision), "creating a key that exists is refused")?;
    let again = client.put(key.as_str(), &2).if_revision(put.revision).prev().await.map_err(write_failed)?;
    check(again.prev.is_some_and(|item| item.version == 1), "a write can return the previous value")?;

    let gone = client.delete(key.as_str()).await.map_err(write_failed)?;
    check(gone.deleted, "a delete finds the key")?;
    check(client.get(key.as_str()).await.map_err(read_failed)?.is_none(), "a deleted key is gone")
}

/// Reads back every write, and compares the result with the outcome that its client saw.
pub(super) async fn read_back(client: &Client, writes: &[Write]) -> Result<Findings, Failure> {
    let mut readers = JoinSet::new();
    for reader in 0..READERS {
        let share: Vec<Write> = writes.iter().skip(reader).step_by(READERS).cloned().collect();
        let client = client.clone();
        readers.spawn(async move {
            let mut findings = Findings::default();
            for write in &share {
                findings.read(&client, write).await?;
            }
            Ok::<_, Failure>(findings)
        });
    }

    let mut all = Findings::default();
    while let Some(found) = readers.join_next().await {
        let found = found.map_err(|error| Failure(format!("reading back failed: {error}")))??;
        all.lost.extend(found.lost);
        all.twice.extend(found.twice);
        all.phantom.extend(found.phantom);
        all.unknown_applied += found.unknown_applied;
    }
    Ok(all)
}

/// Deletes the keys that the failover test wrote.
pub(super) async fn delete_all(client: &Client, writes: &[Write]) -> Result<(), Failure> {
    let mut deleters = JoinSet::new();
    for deleter in 0..READERS {
        let share: Vec<String> =
            writes.iter().skip(deleter).step_by(READERS).map(|write| write.key.clone()).collect();
        let client = client.clone();
        deleters.spawn(async move {
            for key in share {
                client.delete(key).await.map_err(write_failed)?;
            }
            Ok::<_, Failure>(())
        });
    }

    while let Some(deleted) = deleters.join_next().await {
        deleted.map_err(|error| Failure(format!("deleting failed: {error}")))??;
    }
    Ok(())
}

impl Findings {
    async fn read(&mut self, client: &Client, write: &Write) -> Result<(), Failure> {
        let key = &write.key;
        let found = client.get(key.as_str()).await.map_err(read_failed)?;
        let acknowledged = match &write.wrote {
            WriteResult::Acknowledged { revision } => Some(*revision),
            WriteResult::Failed { .. } => None,
        };

        let Some(item) = found else {
            let must_be_there = match &write.wrote {
                WriteResult::Acknowledged { .. } => true,
                WriteResult::Failed { outcome, .. } => *outcome == Outcome::Applied,
            };
            if must_be_there {
                self.lost.push(format!("{key}: {:?}, but not found", write.wrote));
            }
            return Ok(());
        };

        if let Some(deviation) = deviation(&item, write.value, acknowledged) {
            self.twice.push(format!("{key}: {deviation}"));
        }
        match &write.wrote {
            WriteResult::Failed { outcome: Outcome::NotApplied, why } => {
                self.phantom.push(format!("{key}: reported as not applied ({why}), but found"));
            }
            WriteResult::Failed { outcome: Outcome::Unknown, .. } => self.unknown_applied += 1,
            WriteResult::Failed { .. } | WriteResult::Acknowledged { .. } => {}
        }
        Ok(())
    }
}

fn check(holds: bool, sentence: &str) -> Result<(), Failure> {
    if holds { Ok(()) } else { Err(Failure(format!("this basic check failed: {sentence}"))) }
}

fn write_failed(error: WriteError) -> Failure {
    Failure(format!("a write outside the load failed: {error}"))
}

fn read_failed(error: ReadError) -> Failure {
    Failure(format!("a read outside the load failed: {error}"))
}
