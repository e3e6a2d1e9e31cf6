//! The read side of an API server: the initial list, the watches, and the check of their events.

use super::client::Client;
use super::messages::{EVENT_DELETE, RangeRequest, WatchCreateRequest, WatchResponse};
use super::workload::{Resource, timestamp};
use balsa_harness::failure::{Context, Failure, Outcome, ensure};
use std::collections::HashMap;
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};
use tonic::Streaming;

/// The result of listing one resource.
pub(super) struct List {
    pub(super) resource: Resource,
    /// The revision at which all pages were read.
    revision: i64,
    /// The modification revision of each key.
    pub(super) keys: HashMap<String, i64>,
}

/// A change to a key, as a writer or a watcher saw it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Change {
    pub(super) revision: i64,
    pub(super) key: String,
    /// The key's modification revision before the change, or 0 if the change created the key.
    pub(super) previous_revision: i64,
    pub(super) deleted: bool,
}

/// A watch on one resource, with a task that records its events. Dropping it cancels the watch.
pub(super) struct Watcher {
    pub(super) resource: Resource,
    received: watch::Receiver<Received>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Received {
    changes: Vec<Change>,
    /// The time from sending each measured put to receiving its event.
    lags: Vec<Duration>,
    /// The error that ended the watch.
    failure: Option<Failure>,
}

/// Lists every resource with `RangeStream`, as Kubernetes 1.37 does.
pub(super) async fn list_all(client: &Client) -> Outcome<Vec<List>> {
    let mut lists = Vec::new();
    for resource in Resource::ALL {
        let action = format!("list {}", resource.prefix());
        let request = RangeRequest {
            key: resource.prefix().into(),
            range_end: resource.range_end(),
            ..RangeRequest::default()
        };
        let mut parts = client.range_stream(request).await.context(&action)?;
        let mut list = List { resource, revision: 0, keys: HashMap::new() };
        while let Some(part) = parts.message().await.context(&action)? {
            let part = part.range.unwrap_or_default();
            list.revision = list.revision.max(part.header.unwrap_or_default().revision);
            list.keys.extend(part.kvs.into_iter().map(|kv| (kv.key, kv.mod_revision)));
        }
        lists.push(list);
    }
    Ok(lists)
}

impl Watcher {
    /// Watches the changes after `list`. The timestamps in values count from `epoch`, and the lag of values
    /// that are sent during `warm_up` is not recorded.
    pub(super) async fn start(
        client: &Client,
        list: &List,
        epoch: Instant,
        warm_up: Duration,
    ) -> Outcome<Watcher> {
        let request = WatchCreateRequest {
            key: list.resource.prefix().into(),
            range_end: list.resource.range_end(),
            start_revision: list.revision + 1,
            progress_notify: true,
            prev_kv: true,
        };
        let responses = client.watch(request).await?;
        let (sender, received) = watch::channel(Received::default());
        let task = tokio::spawn(async move {
            let Err(failure) = record(responses, &sender, epoch, warm_up).await;
            sender.send_modify(|received| received.failure = Some(failure));
        });
        Ok(Watcher { resource: list.resource, received, task })
    }

    /// Waits for the last of the `written` changes, which are ordered by revision, and checks that the watch
    /// delivered exactly those changes.
    pub(super) async fn verify(&mut self, written: &[Change], deadline: Instant) -> Outcome<()> {
        let last = |changes: &[Change]| changes.last().map(|change| change.revision);
        let caught_up = self.received.wait_for(|received| last(&received.changes) >= last(written));
        // After a timeout or the end of the watch, the checks below report the cause.
        drop(timeout_at(deadline, caught_up).await);
        let received = self.received.borrow();
        received.failure.clone().map_or_else(|| check(written, &received.changes), Err)
    }

    pub(super) fn lags(&self) -> Vec<Duration> {
        self.received.borrow().lags.clone()
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Records events until the watch fails.
async fn record(
    mut responses: Streaming<WatchResponse>,
    sender: &watch::Sender<Received>,
    epoch: Instant,
    warm_up: Duration,
) -> Outcome<Infallible> {
    loop {
        let response = responses.message().await.context("receive events")?;
        let response = response.ok_or_else(|| Failure("the server closed the stream".to_owned()))?;
        let now = epoch.elapsed();
        ensure(!response.canceled, || {
            format!(
                "cancelled with reason {:?} and compact revision {}",
                response.cancel_reason, response.compact_revision
            )
        })?;
        sender.send_modify(|received| {
            for event in response.events {
                let kv = event.kv.unwrap_or_default();
                let sent = timestamp(&kv.value).filter(|sent| *sent >= warm_up);
                received.lags.extend(sent.map(|sent| now.saturating_sub(sent)));
                received.changes.push(Change {
                    revision: kv.mod_revision,
                    key: kv.key,
                    previous_revision: event.prev_kv.map_or(0, |previous| previous.mod_revision),
                    deleted: event.kind == EVENT_DELETE,
                });
            }
        });
    }
}

/// Checks that `received` equals `written`, and describes the first difference.
fn check(written: &[Change], received: &[Change]) -> Outcome<()> {
    let same = written.iter().zip(received).take_while(|(written, received)| written == received).count();
    let problem = match (written.get(same), received.get(same)) {
        (None, None) => return Ok(()),
        (_, Some(actual)) if received[..same].contains(actual) => format!("repeated {actual:?}"),
        (_, Some(actual)) if !written.contains(actual) => format!("unexpected {actual:?}"),
        (Some(expected), _) if received.contains(expected) => format!("reordered {expected:?}"),
        (Some(expected), _) => format!("missed {expected:?}"),
        (None, Some(actual)) => format!("unexpected {actual:?}"),
    };
    Err(Failure(problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changes(revisions: &[i64]) -> Vec<Change> {
        let change = |&revision| Change { revision, key: "key".into(), previous_revision: 1, deleted: false };
        revisions.iter().map(change).collect()
    }

    #[test]
    fn every_deviation_from_the_written_changes_is_reported() {
        let written = changes(&[2, 4, 6]);
        assert_eq!(check(&written, &written), Ok(()));
        let mut without_prev_kv = written.clone();
        without_prev_kv[1].previous_revision = 0;
        for (received, expected) in [
            (changes(&[2, 6]), "missed Change { revision: 4"),
            (changes(&[2, 4]), "missed Change { revision: 6"),
            (changes(&[2, 4, 4, 6]), "repeated Change { revision: 4"),
            (changes(&[2, 4, 6, 6]), "repeated Change { revision: 6"),
            (changes(&[2, 6, 4]), "reordered Change { revision: 4"),
            (changes(&[2, 3, 4, 6]), "unexpected Change { revision: 3"),
            (without_prev_kv, "unexpected Change { revision: 4"),
        ] {
            let Failure(problem) = check(&written, &received).unwrap_err();
            assert!(problem.starts_with(expected), "{problem}");
        }
    }
}
