//! A watch on the nodes' Pods. Unlike polling, it sees every state that they pass through.

use super::{NODE_PODS, Namespace};
use crate::failure::{Context, Outcome, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use tempfile::NamedTempFile;
use tokio::process::Child;

/// A running `kubectl get pods --watch`.
#[derive(Debug)]
pub struct PodWatch {
    child: Child,
    events: NamedTempFile,
}

/// A summary of the disruptions that a [`PodWatch`] saw.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Disruptions {
    /// Pods that were deleted with a grace period.
    pub graceful: usize,
    /// Pods that were deleted without a grace period.
    pub forced: usize,
    /// The most Pods that were missing, terminating or not ready at the same time, from the first deletion
    /// on.
    pub most_down: usize,
    /// Pods that were missing, terminating or not ready when the watch ended.
    pub still_down: usize,
}

impl PodWatch {
    /// Starts watching the Pods of the Balsa nodes.
    pub fn start(namespace: &Namespace) -> Outcome<PodWatch> {
        let events = NamedTempFile::new().context("create a file for Pod events")?;
        let mut command = namespace.lab().command("kubectl")?;
        command.args(["--namespace", namespace.name(), "get", "pods", "--selector", NODE_PODS]);
        command.args(["--watch", "--output-watch-events", "--output=json"]);
        command.stdin(Stdio::null()).stdout(events.reopen().context("open the file for Pod events")?);
        let child = command.kill_on_drop(true).spawn().context("run kubectl get --watch")?;
        Ok(PodWatch { child, events })
    }

    /// Stops watching, and summarizes the events.
    pub async fn finish(mut self) -> Outcome<Disruptions> {
        let status = self.child.try_wait().context("check the watch")?;
        ensure(status.is_none(), || format!("the watch on Pods ended early: {status:?}"))?;
        self.child.kill().await.context("stop the watch")?;
        let text = std::fs::read_to_string(self.events.path()).context("read the Pod events")?;
        let events: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(&text).into_iter().collect();
        Ok(summarize(&events.context("parse the Pod events")?))
    }
}

fn summarize(events: &[Value]) -> Disruptions {
    let mut summary = Disruptions::default();
    let mut is_up = BTreeMap::new();
    let mut deleted = BTreeSet::new();
    for event in events {
        let metadata = &event["object"]["metadata"];
        let is_deleted = event["type"] == "DELETED" || !metadata["deletionTimestamp"].is_null();
        if is_deleted && deleted.insert(metadata["uid"].as_str()) {
            match metadata["deletionGracePeriodSeconds"].as_u64() {
                Some(1..) => summary.graceful += 1,
                _ => summary.forced += 1,
            }
        }
        let mut conditions = event["object"]["status"]["conditions"].as_array().into_iter().flatten();
        let is_ready =
            conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
        is_up.insert(metadata["name"].as_str(), is_ready && !is_deleted);
        summary.still_down = is_up.values().filter(|up| !**up).count();
        if !deleted.is_empty() {
            summary.most_down = summary.most_down.max(summary.still_down);
        }
    }
    summary
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn overlapping_deletions_are_counted() {
        let event = |name: &str, uid: &str, grace: Option<u64>| {
            json!({"type": "MODIFIED", "object": {
                "metadata": {"name": name, "uid": uid, "deletionTimestamp": grace.map(|_| "now"),
                    "deletionGracePeriodSeconds": grace},
                "status": {"conditions": [{"type": "Ready", "status": "True"}]}}})
        };
        let events = [
            event("a", "1", Some(300)),
            event("b", "2", Some(0)),
            event("a", "1", Some(0)), // The kubelet completes the Pod's graceful deletion.
            event("a", "3", None),
        ];
        assert_eq!(summarize(&events), Disruptions { graceful: 1, forced: 1, most_down: 2, still_down: 1 });
    }
}
