//! Talks to Kubernetes: reads an installation into [`Observed`], and makes the few changes that exist. Requests to the nodes
//! themselves are in `node_call.rs`.

use crate::observed::{Claim, Mark, Observed, Pod, Set};
use crate::{Failure, Outcome};
use balsa_wire::verdict::Diagnostics;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1 as core;
use k8s_openapi::api::core::v1::{ConfigMap, PersistentVolumeClaim};
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams, PostParams};
use kube::{Client, Config, config::KubeConfigOptions};
use serde_json::{Value, json};
use std::cell::Cell;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// How long the API server may take to answer, including repeated requests. It may carry out a request even if the answer is
/// late, so callers that retry must tolerate that.
const API_TIMEOUT: Duration = Duration::from_secs(20);
/// The pause before a request is repeated; it doubles each time.
const REPEAT_PAUSE: Duration = Duration::from_millis(250);
/// The name of the node's container.
pub const CONTAINER: &str = "balsa";
/// The name of the StatefulSet that the chart and `render` create by default.
pub const DEFAULT_NAME: &str = "balsa";
/// The annotation that records the number of initial members. Every Balsa StatefulSet has it.
const INITIAL_SIZE: &str = "balsa.kv/initial-size";

/// Which installation, and how to reach it.
#[derive(Clone)]
pub struct Context {
    /// The API server's client.
    pub client: Client,
    /// The installation's namespace.
    pub namespace: String,
    /// The name of its StatefulSet.
    pub name: String,
    /// The port on which nodes serve clients.
    pub port: u16,
    api_timeout: Duration,
}

pub(crate) fn failed(doing: &str, error: &dyn Display) -> Failure {
    Failure(format!("cannot {doing}: {error}"))
}

impl Context {
    /// Connects with the kubeconfig (and its `context`), or inside a Pod with its service account.
    pub async fn connect(
        context: Option<String>,
        namespace: Option<String>,
        name: String,
        port: u16,
    ) -> Outcome<Context> {
        let config = match context {
            None => Config::infer().await.map_err(|error| failed("find a cluster", &error))?,
            Some(context) => {
                let options = KubeConfigOptions { context: Some(context), ..KubeConfigOptions::default() };
                Config::from_kubeconfig(&options).await.map_err(|error| failed("find a cluster", &error))?
            }
        };
        let namespace = namespace.unwrap_or_else(|| config.default_namespace.clone());
        Context::new(config, namespace, name, port)
    }

    /// Uses this configuration.
    pub fn new(mut config: Config, namespace: String, name: String, port: u16) -> Outcome<Context> {
        config.default_retry = false; // it would repeat any request, and hide why it fails
        let client = Client::try_from(config).map_err(|error| failed("make a client", &error))?;
        Ok(Context { client, namespace, name, port, api_timeout: API_TIMEOUT })
    }

    /// Selects the only installation in the namespace, unless a StatefulSet has the current name.
    pub async fn discover(self) -> Outcome<Context> {
        let (sets, all) = (self.sets(), ListParams::default());
        // Checked first, so that the default name works without permission to list StatefulSets.
        if self.answer("read the StatefulSet", || sets.get_opt(&self.name)).await?.is_some() {
            return Ok(self);
        }
        let found = self.answer("list StatefulSets", || sets.list(&all)).await?;
        let installations = found.iter().filter(|set| number_in(set, INITIAL_SIZE).is_some());
        let names: Vec<String> = installations.filter_map(|set| set.metadata.name.clone()).collect();
        match &names[..] {
            [] => Ok(self),
            [name] => Ok(Context { name: name.clone(), ..self }),
            _ => Err(Failure(format!(
                "namespace {} has several installations ({}): choose one with --name",
                self.namespace,
                names.join(", ")
            ))),
        }
    }

    /// The StatefulSets.
    pub fn sets(&self) -> Api<StatefulSet> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// The Pods.
    pub fn pods(&self) -> Api<core::Pod> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Asks the API server until it has an answer, within the time limit. The request must be one that may be carried out
    /// twice.
    pub(crate) async fn answer<T, F: Future<Output = kube::Result<T>>>(
        &self,
        doing: &str,
        ask: impl Fn() -> F,
    ) -> Outcome<T> {
        self.repeat(doing, |code| [429, 503, 504].contains(&code), ask).await
    }

    /// The same for a request that must not be carried out twice: it is repeated only if it was refused.
    pub(crate) async fn answer_once<T, F: Future<Output = kube::Result<T>>>(
        &self,
        doing: &str,
        ask: impl Fn() -> F,
    ) -> Outcome<T> {
        self.repeat(doing, |code| [429, 503].contains(&code), ask).await
    }

    async fn repeat<T, F: Future<Output = kube::Result<T>>>(
        &self,
        doing: &str,
        is_passing: impl Fn(u16) -> bool,
        ask: impl Fn() -> F,
    ) -> Outcome<T> {
        let until = Instant::now() + self.api_timeout;
        let mut pause = REPEAT_PAUSE;
        loop {
            match tokio::time::timeout_at(until.into(), ask()).await {
                Ok(Err(kube::Error::Api(status)))
                    if is_passing(status.code) && Instant::now() + pause < until =>
                {
                    tokio::time::sleep(pause).await;
                    pause *= 2;
                }
                Ok(answered) => return answered.map_err(|error| failed(doing, &error)),
                Err(_) => {
                    let silent = format!("the API server did not answer within {:?}", self.api_timeout);
                    return Err(failed(doing, &silent));
                }
            }
        }
    }

    /// Creates an object. When the request is repeated because an answer was lost, the object may exist already.
    pub(crate) async fn create<K>(&self, doing: &str, objects: &Api<K>, object: &K) -> Outcome<()>
    where
        K: Clone + std::fmt::Debug + serde::Serialize + serde::de::DeserializeOwned,
    {
        let is_repeated = Cell::new(false);
        let create = || async {
            let is_repeated = is_repeated.replace(true);
            match objects.create(&PostParams::default(), object).await {
                Err(kube::Error::Api(status)) if status.code == 409 && is_repeated => Ok(()),
                made => made.map(|_| ()),
            }
        };
        self.answer(doing, create).await
    }

    /// The installation's StatefulSet.
    pub async fn set(&self) -> Outcome<StatefulSet> {
        let sets = self.sets();
        self.answer("read the StatefulSet", || sets.get(&self.name)).await
    }

    /// Reads the installation's current state from Kubernetes, and asks each node about the cluster.
    pub async fn observe(&self) -> Outcome<Observed> {
        let (sets, pods, claims, all) = (self.sets(), self.pods(), self.claims(), ListParams::default());
        let (set, pods, claims, mark) = tokio::try_join!(
            self.answer("read the StatefulSet", || sets.get_opt(&self.name)),
            self.answer("list Pods", || pods.list(&all)),
            self.answer("list claims", || claims.list(&all)),
            self.mark(),
        )?;
        let mut observed = Observed {
            namespace: self.namespace.clone(),
            name: self.name.clone(),
            set: set.as_ref().map(read_set),
            pods: pods.iter().filter_map(|pod| self.read_pod(pod)).collect(),
            claims: claims.iter().filter_map(|claim| self.read_claim(set.as_ref()?, claim)).collect(),
            mark: mark.cluster,
        };
        observed.pods.sort_by_key(|pod| pod.ordinal);
        observed.claims.sort_by_key(|claim| claim.ordinal);
        let mut asking = tokio::task::JoinSet::new();
        for pod in &observed.pods {
            let (context, ordinal) = (self.clone(), pod.ordinal);
            asking.spawn(async move { (ordinal, context.ask(ordinal).await) });
        }
        while let Some(Ok((ordinal, told))) = asking.join_next().await {
            if let Some(pod) = observed.pods.iter_mut().find(|pod| pod.ordinal == ordinal) {
                match told {
                    Ok((told, diagnostics)) => (pod.told, pod.diagnostics) = (Some(told), diagnostics),
                    Err(Failure(why)) => pod.silence = Some(why),
                }
            }
        }
        Ok(observed)
    }

    /// The name of the ConfigMap that holds the founding mark.
    pub fn mark_name(&self) -> String {
        format!("{}-founding", self.name)
    }

    /// The name of a Pod.
    pub fn pod_name(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}", self.name)
    }

    fn ordinal(&self, name: &str) -> Option<u32> {
        name.strip_prefix(&self.name)?.strip_prefix('-')?.parse().ok()
    }

    fn read_pod(&self, pod: &core::Pod) -> Option<Pod> {
        let owner =
            pod.metadata.owner_references.iter().flatten().find(|owner| owner.kind == "StatefulSet")?;
        let ordinal = self.ordinal(pod.metadata.name.as_deref()?).filter(|_| owner.name == self.name)?;
        let status = pod.status.clone().unwrap_or_default();
        let container =
            status.container_statuses.iter().flatten().find(|container| container.name == CONTAINER);
        let ready = |condition: &core::PodCondition| condition.type_ == "Ready" && condition.status == "True";
        let spec = pod.spec.as_ref();
        let image =
            spec.and_then(|spec| spec.containers.iter().find(|container| container.name == CONTAINER));
        Some(Pod {
            ordinal,
            revision: label(&pod.metadata.labels, "controller-revision-hash"),
            image: image.and_then(|container| container.image.clone()).unwrap_or_default(),
            ready: status.conditions.iter().flatten().any(ready),
            being_deleted: pod.metadata.deletion_timestamp.is_some(),
            trouble: trouble(&status, container),
            restarts: container.map_or(0, |container| u32::try_from(container.restart_count).unwrap_or(0)),
            node: spec.and_then(|spec| spec.node_name.clone()),
            told: None,
            diagnostics: Diagnostics::default(),
            silence: None,
        })
    }

    /// Reads only the StatefulSet's own volumes: somebody may keep a copy of one under a similar name.
    fn read_claim(&self, set: &StatefulSet, claim: &PersistentVolumeClaim) -> Option<Claim> {
        let name = claim.metadata.name.as_deref()?;
        let mut templates = set.spec.iter().flat_map(|spec| spec.volume_claim_templates.iter().flatten());
        let ordinal = templates.find_map(|template| {
            let pod = name.strip_prefix(template.metadata.name.as_deref()?)?.strip_prefix('-')?;
            self.ordinal(pod)
        })?;
        let status = claim.status.as_ref();
        let capacity = status.and_then(|status| status.capacity.as_ref()?.get("storage"));
        Some(Claim {
            name: name.to_owned(),
            ordinal,
            bound: status.and_then(|status| status.phase.as_deref()) == Some("Bound"),
            capacity: capacity.map(|capacity| capacity.0.clone()),
        })
    }

    /// Sets the number of replicas.
    pub async fn set_replicas(&self, replicas: u32) -> Outcome<()> {
        self.patch_set("scale the StatefulSet", json!({"spec": {"replicas": replicas}})).await
    }

    /// Sets the partition: the ordinal from which Pods are updated.
    pub async fn set_partition(&self, partition: u32) -> Outcome<()> {
        let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition}});
        self.patch_set("set the partition of the update", json!({"spec": {"updateStrategy": strategy}})).await
    }

    /// Sets the nodes' image and the partition in one change.
    pub async fn set_image(&self, image: &str, partition: u32) -> Outcome<()> {
        let container = json!({"name": CONTAINER, "image": image});
        let patch = json!({"spec": {
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}},
            "template": {"spec": {"containers": [container]}},
        }});
        let (sets, how, patch) = (self.sets(), patch_params(), Patch::Strategic(patch));
        self.answer("set the image", || sets.patch(&self.name, &how, &patch)).await.map(|_| ())
    }

    async fn patch_set(&self, doing: &str, patch: Value) -> Outcome<()> {
        let (sets, how, patch) = (self.sets(), patch_params(), Patch::Merge(patch));
        self.answer(doing, || sets.patch(&self.name, &how, &patch)).await.map(|_| ())
    }

    /// Reads the founding mark.
    pub async fn mark(&self) -> Outcome<Mark> {
        let (marks, name) = (self.marks(), self.mark_name());
        let mark = self.answer("read the mark", || marks.get_opt(&name)).await?;
        let mut data = mark.and_then(|mark| mark.data).unwrap_or_default();
        let given_up = data.remove("given_up").unwrap_or_default();
        let given_up = given_up.split(',').map(str::trim).filter(|id| !id.is_empty()).map(str::to_owned);
        let (cluster, heir) = (data.remove("cluster"), data.remove("heir"));
        Ok(Mark { cluster, given_up: given_up.collect(), heir })
    }

    /// Records which cluster lives here. The `heir`, a cluster that was about to be created, is cleared.
    pub async fn set_mark(&self, cluster: &str) -> Outcome<()> {
        self.write_mark(json!({"cluster": cluster, "heir": null})).await
    }

    /// Records the clusters that were given up, so that none of their disks starts again, and the one about to be created.
    /// Both are written at once, because one without the other would mislead.
    pub async fn give_up(&self, given_up: &[String], heir: Option<&str>) -> Outcome<()> {
        self.write_mark(json!({"given_up": given_up.join(","), "heir": heir})).await
    }

    /// Records whether the data needs a cluster key, whatever the settings say. Its member then makes one, if there is none.
    pub async fn set_needs_key(&self, needs_key: bool) -> Outcome<()> {
        self.write_mark(json!({"needs_key": needs_key.then_some("true")})).await
    }

    async fn write_mark(&self, data: Value) -> Outcome<()> {
        let (marks, name) = (self.marks(), self.mark_name());
        let (how, patch) = (patch_params(), Patch::Merge(json!({"data": data})));
        self.answer("write the mark", || marks.patch(&name, &how, &patch)).await.map(|_| ())
    }

    fn claims(&self) -> Api<PersistentVolumeClaim> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    fn marks(&self) -> Api<ConfigMap> {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Makes sure that there is a volume claim for this ordinal, as the StatefulSet would create it, and returns its name.
    pub async fn ensure_claim(&self, ordinal: u32) -> Outcome<String> {
        let set = self.set().await?;
        let templates = set.spec.and_then(|spec| spec.volume_claim_templates).unwrap_or_default();
        let Some(mut claim) = templates.into_iter().next() else {
            return Err(Failure("the StatefulSet has no volume claim template".into()));
        };
        let template = claim.metadata.name.take().unwrap_or_default();
        let name = format!("{template}-{}", self.pod_name(ordinal));
        let doing = format!("claim a volume as {name}");
        let claims = self.claims();
        if self.answer(&doing, || claims.get_opt(&name)).await?.is_none() {
            (claim.metadata.name, claim.status) = (Some(name.clone()), None);
            self.create(&doing, &claims, &claim).await?;
        }
        Ok(name)
    }

    /// Deletes a Pod, either gracefully like a drain, or by force with no grace period.
    pub async fn delete_pod(&self, ordinal: u32, by_force: bool) -> Outcome<()> {
        let grace = DeleteParams { grace_period_seconds: by_force.then_some(0), ..DeleteParams::default() };
        let (pods, pod) = (self.pods(), self.pod_name(ordinal));
        // A second request might delete the Pod that Kubernetes has created since.
        self.answer_once(&format!("delete {pod}"), || pods.delete(&pod, &grace)).await.map(|_| ())
    }
}

/// Kubernetes records who set a field, and tells other tools that set it whom they overrule.
fn patch_params() -> PatchParams {
    PatchParams { field_manager: Some("balsa-deploy".to_owned()), ..PatchParams::default() }
}

fn label(labels: &Option<std::collections::BTreeMap<String, String>>, name: &str) -> String {
    labels.as_ref().and_then(|labels| labels.get(name)).cloned().unwrap_or_default()
}

fn read_set(set: &StatefulSet) -> Set {
    let spec = set.spec.clone().unwrap_or_default();
    let status = set.status.clone().unwrap_or_default();
    let pod = spec.template.spec.unwrap_or_default();
    let container = pod.containers.into_iter().find(|container| container.name == CONTAINER);
    let rolling = spec.update_strategy.and_then(|strategy| strategy.rolling_update);
    let retention = spec.persistent_volume_claim_retention_policy.and_then(|policy| policy.when_scaled);
    let number = |value: Option<i32>| value.and_then(|value| u32::try_from(value).ok());
    Set {
        replicas: number(spec.replicas).unwrap_or(1),
        image: container.and_then(|container| container.image).unwrap_or_default(),
        revision: status.update_revision.unwrap_or_default(),
        current_revision: status.current_revision.unwrap_or_default(),
        partition: rolling.and_then(|rolling| number(rolling.partition)).unwrap_or(0),
        is_current: status.observed_generation == set.metadata.generation,
        being_deleted: set.metadata.deletion_timestamp.is_some(),
        available: number(status.available_replicas).unwrap_or(0),
        initial_size: number_in(set, INITIAL_SIZE),
        deletes_volumes: retention.as_deref() == Some("Delete"),
    }
}

fn number_in(set: &StatefulSet, annotation: &str) -> Option<u32> {
    set.metadata.annotations.as_ref()?.get(annotation)?.parse().ok()
}

/// Returns why a Pod does not run. For a container that has exited, this includes its error.
fn trouble(status: &core::PodStatus, container: Option<&core::ContainerStatus>) -> Option<String> {
    let state = container.and_then(|container| container.state.as_ref());
    if let Some(exit) = state.and_then(|state| state.terminated.as_ref()) {
        return Some(describe_exit(exit));
    }
    if let Some(waiting) = state.and_then(|state| state.waiting.as_ref()) {
        let reason = waiting.reason.clone().unwrap_or_default();
        let last_exit = container.and_then(|container| container.last_state.as_ref()?.terminated.as_ref());
        let detail = match last_exit {
            Some(exit) if reason == "CrashLoopBackOff" => describe_exit(exit),
            _ => waiting.message.clone().unwrap_or_default(),
        };
        return Some([reason, detail].join(" ").trim().to_owned());
    }
    let unmet = status
        .conditions
        .iter()
        .flatten()
        .find(|condition| condition.type_ == "PodScheduled" && condition.status == "False");
    unmet.map(|condition| {
        condition.message.clone().unwrap_or_else(|| "the Pod cannot be scheduled".to_owned())
    })
}

/// Describes a container's exit. The chart makes the end of the log its termination message.
fn describe_exit(exit: &core::ContainerStateTerminated) -> String {
    let reason = exit.reason.as_deref().unwrap_or("Error");
    let summary = format!("({reason}, exit code {})", exit.exit_code);
    match exit.message.as_deref().and_then(fatal_error) {
        Some(error) => format!("{summary}: {error}"),
        None => summary,
    }
}

/// Extracts the error that ended a node from the end of its log: a panic, an argument error, or the final message of `main`.
fn fatal_error(log: &str) -> Option<String> {
    let lines: Vec<&str> = log.lines().collect();
    if let Some(at) = lines.iter().position(|line| line.starts_with("thread ") && line.contains("panicked")) {
        return Some(lines[at..].iter().take(2).copied().collect::<Vec<_>>().join(" "));
    }
    let error =
        |line: &&str| Some(line.strip_prefix("balsa-node: ").or(line.strip_prefix("error: "))?.to_owned());
    lines.iter().rev().find_map(error).or_else(|| lines.last().map(|line| (*line).to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crashed_container_is_reported_with_its_error() {
        let trouble_of = |state: Value, last: Value| {
            let container = json!({"name": CONTAINER, "image": "", "imageID": "", "ready": false, "restartCount": 1,
                "state": state, "lastState": last});
            trouble(&core::PodStatus::default(), Some(&serde_json::from_value(container).unwrap()))
        };
        let exit = |log: &str| json!({"terminated": {"exitCode": 1, "reason": "Error", "message": log}});
        for (log, error) in [
            ("{\"level\":\"INFO\"}\nbalsa-node: the log is damaged\n", "the log is damaged"),
            ("error: invalid value '16M'\n\nFor more information, try '--help'.\n", "invalid value '16M'"),
            (
                "thread 'a' panicked at a.rs:1:1:\nboom\nnote: run with",
                "thread 'a' panicked at a.rs:1:1: boom",
            ),
            ("exec /balsa-node: exec format error\n", "exec /balsa-node: exec format error"),
        ] {
            let expected = format!("(Error, exit code 1): {error}");
            let back_off = json!({"waiting": {"reason": "CrashLoopBackOff", "message": "back-off 10s"}});
            assert_eq!(trouble_of(back_off, exit(log)), Some(format!("CrashLoopBackOff {expected}")));
            assert_eq!(trouble_of(exit(log), json!({})), Some(expected));
            assert_eq!(trouble_of(json!({"running": {}}), exit(log)), None);
        }
        let killed = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
        assert_eq!(trouble_of(killed, json!({})).as_deref(), Some("(OOMKilled, exit code 137)"));
    }

    #[tokio::test]
    async fn an_api_server_that_says_nothing_is_not_waited_for_without_end() {
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", silent.local_addr().unwrap());
        let config = Config::new(address.parse().unwrap());
        let mut context = Context::new(config, "n".into(), "kv".into(), 3000).unwrap();
        context.api_timeout = Duration::from_millis(20);
        let said = context.observe().await.unwrap_err().to_string();
        assert!(said.contains("the API server did not answer within 20ms"), "{said}");
    }
}
