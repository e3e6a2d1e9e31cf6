//! A Pod that runs `balsa load` inside the Kubernetes cluster, and a parser for its JSON report.

use super::{Attached, NAME, Namespace};
use crate::cluster::eventually;
use crate::failure::{Context, Failure, Outcome, ensure};
use serde::Deserialize;
use serde_json::json;
use std::time::{Duration, SystemTime};

/// The settings of the steady client load in the Kubernetes acceptance tests.
#[derive(Clone, Debug)]
pub struct Steady {
    /// The number of writes per second. Reads run at the same rate.
    pub per_second: u32,
    /// The number of clients.
    pub clients: u32,
    /// The number of members whose addresses the clients use, in addition to the Service's address.
    pub members: u32,
    /// The Kubernetes node that the load generator's Pod runs on, or `None` for any node.
    pub node: Option<String>,
    /// Whether the load uses TLS and authenticates with its service account token.
    pub has_name: bool,
}

impl Default for Steady {
    fn default() -> Steady {
        Steady { per_second: 200, clients: 8, members: 3, node: None, has_name: false }
    }
}

/// The report that `balsa load` prints when it ends.
#[derive(Clone, Debug, Deserialize)]
pub struct LoadReport {
    /// Outcomes of the writes.
    pub writes: Counts,
    /// Outcomes of the reads.
    pub reads: Counts,
    /// The longest time between two acknowledged writes, in ms.
    pub gap_longest_ms: u64,
    /// Every period of 50 ms or more without an acknowledged write.
    pub pauses: Vec<Pause>,
    /// The duration of the slowest operation, in ms.
    pub operation_longest_ms: u64,
    /// The acknowledged writes that are missing from the store.
    pub lost: Vec<String>,
    /// Writes whose key has an unexpected state, as after being applied twice.
    pub twice: Vec<String>,
    /// Responses that contradict the final state of the store, apart from lost and duplicated writes.
    pub untrue: Vec<String>,
    /// The first errors that the load generator encountered.
    pub first_errors: Vec<String>,
}

/// The numbers of operations with each outcome.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Counts {
    /// The number of operations that succeeded.
    pub ok: u64,
    /// The number of operations that failed and were not applied.
    pub not_applied: u64,
    /// The number of operations that were applied although their response was lost.
    pub applied: u64,
    /// The number of operations with an unknown outcome.
    pub unknown: u64,
}

/// A write outage: a period without an acknowledged write.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Pause {
    /// The start of the outage, in milliseconds since the Unix epoch.
    pub began_unix_ms: u64,
    /// The length of the outage, in milliseconds.
    pub ms: u64,
}

impl LoadReport {
    /// Fails if a write was lost or applied twice, or a response contradicts the store's final state. No
    /// outage excuses any of these.
    pub fn ensure_consistent(&self) -> Outcome<()> {
        let violations: Vec<&String> = self.lost.iter().chain(&self.twice).chain(&self.untrue).collect();
        ensure(violations.is_empty(), || {
            format!("{} violations; the first: {}", violations.len(), violations[0])
        })
    }

    /// Fails if the report is not [consistent](Self::ensure_consistent), or an operation failed within its
    /// deadline.
    pub fn ensure_no_failures(&self) -> Outcome<()> {
        self.ensure_consistent()?;
        let errors = |counts: &Counts| counts.not_applied + counts.applied + counts.unknown;
        let failed = errors(&self.writes) + errors(&self.reads);
        ensure(failed == 0, || format!("{failed} operations failed; the first: {:?}", self.first_errors))
    }

    /// Returns the longest write outage that overlaps the period from `from` to `to`, in ms.
    pub fn pause_between(&self, from: SystemTime, to: SystemTime) -> u64 {
        let (from, to) = (unix_ms(from), unix_ms(to));
        let meets = |pause: &&Pause| pause.began_unix_ms < to && pause.began_unix_ms + pause.ms >= from;
        self.pauses.iter().filter(meets).map(|pause| pause.ms).max().unwrap_or(0)
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// A running load generator Pod.
#[derive(Debug)]
pub struct Load<'a> {
    namespace: &'a Namespace,
    output: Attached,
    pod: String,
    endpoints: String,
    stop: String,
}

/// The load generator's share of a busy machine. Without a request, a member that starts on the same
/// Kubernetes node takes nearly all the CPU time, and the generator reports its own waits as outages and
/// timeouts of the cluster.
const CPU_REQUEST: &str = "500m";
/// How long the load generator's Pod may take to start.
const START_LIMIT: Duration = Duration::from_secs(30);
/// How long the load generator may take to read back all its writes when it stops.
const END_LIMIT: Duration = Duration::from_secs(120);

impl Load<'_> {
    /// Starts the load, and waits until its first write has succeeded.
    pub async fn start<'a>(namespace: &'a Namespace, pod: &str, steady: &Steady) -> Outcome<Load<'a>> {
        let place = namespace.name();
        let scheme = if steady.has_name { "https" } else { "http" };
        let names = (0..steady.members)
            .map(|slot| format!("{scheme}://{NAME}-{slot}.{NAME}-headless.{place}.svc:3000"));
        let all = std::iter::once(format!("{scheme}://{NAME}.{place}.svc:3000")).chain(names);
        let endpoints = all.collect::<Vec<_>>().join(",");
        let stop = format!("stop/{pod}");
        let per_second = steady.per_second.to_string();
        let clients = steady.clients.to_string();
        let mut arguments = vec!["--endpoints", &endpoints, "--output", "json", "load", "--until", &stop];
        arguments.extend(["--clients", &clients]);
        arguments.extend(["--writes-per-second", &per_second, "--reads-per-second", &per_second]);
        let manifest = json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": { "name": pod, "labels": { "app.kubernetes.io/component": "load" } },
            "spec": {
                "restartPolicy": "Never",
                "automountServiceAccountToken": false,
                "nodeSelector": steady.node.as_ref().map(|node| json!({ "kubernetes.io/hostname": node })),
                "securityContext": {
                    "runAsNonRoot": true, "runAsUser": 65532, "fsGroup": 65532, "seccompProfile": { "type": "RuntimeDefault" },
                },
                "volumes": steady.has_name.then(|| json!([{ "name": "balsa", "projected": { "sources": [
                    { "serviceAccountToken": { "audience": format!("{NAME}.{place}.svc"), "path": "token" } },
                    { "configMap": { "name": format!("{NAME}-ca") } },
                ] } }])),
                "containers": [{
                    "name": "load",
                    "image": namespace.lab().image(),
                    "imagePullPolicy": "Never",
                    "resources": { "requests": { "cpu": CPU_REQUEST } },
                    "command": ["/balsa"],
                    "args": arguments,
                    "volumeMounts": steady.has_name.then(|| json!([
                        { "name": "balsa", "mountPath": "/var/run/secrets/balsa", "readOnly": true },
                    ])),
                    "securityContext": {
                        "allowPrivilegeEscalation": false,
                        "readOnlyRootFilesystem": true,
                        "capabilities": { "drop": ["ALL"] },
                    },
                }],
            },
        });
        let apply = ["--namespace", namespace.name(), "apply", "--filename", "-"];
        namespace.lab().call("kubectl", &apply, &manifest.to_string(), START_LIMIT).await?;
        eventually("the load to run", START_LIMIT, async || {
            Ok((phase(namespace, pod).await? == "Running").then_some(()))
        })
        .await?;
        let output = Attached::to(namespace, pod)?;
        Ok(Load { namespace, output, pod: pod.to_string(), endpoints, stop })
    }

    /// Stops the load, and returns its report.
    pub async fn finish(mut self) -> Outcome<LoadReport> {
        let put = ["exec", &self.pod, "--", "/balsa", "--endpoints", &self.endpoints, "put", &self.stop, "1"];
        // The load and its container may end before the command that stops them has returned.
        let told = self.namespace.kubectl(&put).await;
        let ended = eventually("the load to end", END_LIMIT, async || {
            let phase = phase(self.namespace, &self.pod).await?;
            Ok(matches!(phase.as_str(), "Succeeded" | "Failed").then_some(()))
        });
        if let Err(failure) = ended.await {
            return Err(told.err().unwrap_or(failure));
        }
        let output = self.output.wait().await?;
        let line = output.lines().find(|line| line.starts_with('{'));
        let line = line.ok_or_else(|| Failure(format!("the load printed no report: {output}")))?;
        let report = serde_json::from_str(line).context(format!("read the load's report: {line}"))?;
        self.namespace.kubectl(&["delete", "pod", &self.pod, "--wait=false"]).await?;
        Ok(report)
    }
}

async fn phase(namespace: &Namespace, pod: &str) -> Outcome<String> {
    namespace.kubectl(&["get", "pod", pod, "--output", "jsonpath={.status.phase}"]).await
}
