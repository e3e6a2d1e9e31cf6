//! The `restart-failed` command, which the chart runs in a Job if an upgrade finds no ready Pod.
//!
//! A rolling update replaces one Pod and waits until it is ready. That never happens while the others fail
//! with the old template, because one node is no quorum. The command needs only to read the StatefulSet, and
//! to read and delete its Pods.

use crate::context::{Context, read_set};
use crate::observed::{Pod, Set};
use crate::progress::POLL_INTERVAL;
use crate::{Failure, Outcome};
use k8s_openapi::api::core::v1 as core;
use std::time::{Duration, Instant};

/// Deletes the failed Pods that have an outdated template, until every Pod is either updated or ready.
pub async fn run(context: &Context, timeout: Duration) -> Outcome<()> {
    let started = Instant::now();
    while started.elapsed() < timeout {
        let set = read_set(&context.set().await?);
        // The revision in a stale status is that of the previous template.
        if set.is_current && delete_failed_pods(context, &set).await? {
            return Ok(());
        }
        tokio::time::sleep(4 * POLL_INTERVAL).await;
    }
    Err(Failure("some Pods are still outdated and not ready: run `kubectl balsa status` for details".into()))
}

/// Deletes the failed Pods that have an outdated template. Returns whether every Pod is either updated or
/// ready.
async fn delete_failed_pods(context: &Context, set: &Set) -> Outcome<bool> {
    let mut is_done = true;
    for ordinal in 0..set.replicas {
        let name = context.pod_name(ordinal);
        let Some(pod) = context.get(&name).await?.and_then(|pod| context.read_pod(&pod)) else {
            continue;
        };

        if has_failed(&pod, set) {
            println!("replacing {name}, which fails with an outdated template");
            context.delete_exactly::<core::Pod>(&name, &pod.uid, None).await?;
        }
        is_done &= pod.ready || pod.revision == set.revision;
    }
    Ok(is_done)
}

/// Returns whether an outdated Pod cannot start. Between two crashes, its container may be running.
fn has_failed(pod: &Pod, set: &Set) -> bool {
    let is_waiting = pod.revision != set.revision && !pod.ready && !pod.being_deleted;
    is_waiting && (pod.problem.is_some() || pod.restarts > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_outdated_pod_that_cannot_start_has_failed() {
        let set = Set { revision: "new".into(), ..Set::default() };
        let failed =
            || Pod { revision: "old".into(), problem: Some("CrashLoopBackOff".into()), ..Pod::default() };
        for (pod, expected) in [
            (failed(), true),
            (Pod { problem: None, restarts: 1, ..failed() }, true),
            (Pod { problem: None, ..failed() }, false),
            (Pod { revision: "new".into(), ..failed() }, false),
            (Pod { ready: true, ..failed() }, false),
            (Pod { being_deleted: true, ..failed() }, false),
        ] {
            assert_eq!(has_failed(&pod, &set), expected, "{pod:?}");
        }
    }
}
