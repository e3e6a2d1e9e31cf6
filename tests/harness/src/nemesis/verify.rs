//! Verifies the results of one nemesis cluster: the history must be linearizable, watchers must have received
//! exactly the applied changes, each fencing token must have had one holder, and all nodes must have the same
//! state.
//!
//! Watch events are added to the history, because they reveal a key's value at a revision. This identifies
//! the revisions created by writes with an unknown outcome, and checks the events against the replayed
//! history.

use super::clients::watchers::{ObservedEvent, PREFIX};
use super::clients::{Clients, Recorded, keys, read_at};
use crate::cluster::Cluster;
use crate::failure::{Context, Failure, Outcome, ensure};
use balsa_check::history::Text;
use balsa_check::json_lines::write_all;
use balsa_check::watch::{Changes, GuaranteeViolation, Watcher};
use balsa_check::{History, Kind, Operation, Outcome as Known, Verdict, check, locks, picture, replay};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Reserved client numbers in the history: the first one for the final reads, and the one for all watch
/// events.
const READERS: u64 = 1_000;
const WATCHER: u64 = 2_000;

/// The results of successfully verifying a cluster's history and final state.
#[derive(Clone, Debug)]
pub struct Verified {
    /// The number of operations checked.
    pub operations: usize,
    /// The number of checked writes whose outcome is unknown.
    pub unknown: usize,
    /// How many times the lock was acquired.
    pub holders: usize,
    /// The number of changes that watchers received.
    pub heard: usize,
    /// The applied index that all nodes have reached.
    pub index: u64,
    /// The state digest that all nodes have at the final applied index.
    pub digest: String,
}

/// Stops the load, reads all keys at all nodes, and checks everything. If the history is wrong, or if `keep`
/// is set, it is saved in `folder` for `balsa check`.
pub async fn verify(
    cluster: &Cluster,
    clients: Clients,
    folder: &Path,
    name: &str,
    keep: bool,
) -> Outcome<Verified> {
    let (began, from_revision) = (clients.began(), clients.from_revision);
    let Recorded { mut operations, held, fenced, watchers } = clients.finish().await?;
    for node in cluster.running() {
        for key in keys() {
            operations.push(read_at(cluster.address(node), READERS + node as u64, &key, began).await?);
        }
    }
    let (index, digest) = cluster.wait_until_digests_agree().await?;
    let unknown = operations.iter().filter(|one| one.is_write() && one.counts() && !one.is_decided()).count();
    let revision = cluster.status(cluster.running()[0]).await?.store.revision;
    let last = operations.iter().flat_map(|one| [one.revision, one.key_revision]).flatten().max();
    ensure(last <= Some(revision), || {
        format!("a client was told revision {last:?}, but the nodes are at {revision}")
    })?;
    let watched = watchers.finish(revision).await?;
    let verified = operations.iter().filter(|one| one.counts()).count();
    operations.extend(as_reads(&watched));
    let history = History { from_revision, operations };
    if keep {
        write(&history, folder, name)?;
    }
    let changes = verify_history(&history, folder, name)?;
    locks::check(&held, &fenced).map_err(|wrong| Failure(format!("the lock: {wrong}")))?;
    let mut heard = 0;
    for (number, watcher) in watched.iter().enumerate() {
        verify_watcher(&changes, watcher).map_err(|wrong| Failure(format!("watcher {number}: {wrong}")))?;
        heard += watcher.iter().filter(|heard| matches!(heard, ObservedEvent::Change { .. })).count();
    }
    Ok(Verified { operations: verified, unknown, holders: held.len(), heard, index, digest })
}

/// Checks linearizability: replays all operations in the order of their revisions, which must agree with real
/// time. It fails if an acknowledged write was lost, applied twice, or seen by one read but not by a later
/// one.
fn verify_history(history: &History, folder: &Path, name: &str) -> Outcome<Changes<Text, Text>> {
    let verdict = match check(history) {
        Verdict::Linearizable { .. } if replay::is_possible(history) => match replay::changes(history) {
            Ok(changes) => return Ok(changes),
            Err(verdict) => verdict,
        },
        verdict => verdict,
    };
    let (why, drawn) = match verdict {
        Verdict::Linearizable { .. } => ("not every answer contained its revision".to_string(), None),
        Verdict::Undecided(why) => {
            (format!("it could not be determined whether the history is linearizable: {why}"), None)
        }
        Verdict::Violation(violation) => {
            let drawn = picture::html(history, &violation);
            (format!("not linearizable: {}", violation.why), Some(drawn))
        }
    };
    let path = write(history, folder, name)?;
    if let Some(drawn) = drawn {
        let path = folder.join(format!("{name}.html"));
        std::fs::write(&path, drawn).context(format!("write {}", path.display()))?;
    }
    Err(Failure(format!("{why}; the history is in {}", path.display())))
}

/// Converts watch events into history reads at the events' revisions. Each change appears once, at the time
/// when it was first received.
fn as_reads(watched: &[Vec<ObservedEvent>]) -> impl Iterator<Item = Operation> {
    let mut first: BTreeMap<(u64, &Text, &Option<Text>), u64> = BTreeMap::new();
    for heard in watched.iter().flatten() {
        if let ObservedEvent::Change { revision, key, value, at_ns } = heard {
            let first_ns = first.entry((*revision, key, value)).or_insert(*at_ns);
            *first_ns = (*first_ns).min(*at_ns);
        }
    }
    first.into_iter().map(|((revision, key, value), at_ns)| Operation {
        client: WATCHER,
        kind: Kind::Get { key: key.clone(), value: value.clone() },
        condition: None,
        // A watch event enters the history as a read. Start that read at time 0, because the change may be
        // much older than the event.
        call_ns: 0,
        return_ns: Some(at_ns),
        outcome: Known::Ok,
        revision: Some(revision),
        key_revision: Some(value.as_ref().map_or(0, |_| revision)),
    })
}

fn verify_watcher(changes: &Changes<Text, Text>, heard: &[ObservedEvent]) -> Result<(), GuaranteeViolation> {
    let wants = |key: &Text, _: bool| key.starts_with(PREFIX);
    let mut watcher = Watcher::new(0);
    for one in heard {
        match one {
            ObservedEvent::Compacted(oldest) => watcher = Watcher::new(*oldest),
            ObservedEvent::Change { revision, key, value, .. } => {
                watcher.event(changes, wants, *revision, key, value.as_ref())?;
            }
            ObservedEvent::End(revision) => watcher.end(changes, wants, *revision)?,
            ObservedEvent::Progress(revision) => watcher.progress(changes, wants, *revision)?,
            ObservedEvent::Broke => watcher.broke(),
        }
    }
    Ok(())
}

fn write(history: &History, folder: &Path, name: &str) -> Outcome<PathBuf> {
    let path = folder.join(format!("{name}.jsonl"));
    std::fs::write(&path, write_all(history)).context(format!("write {}", path.display()))?;
    Ok(path)
}
