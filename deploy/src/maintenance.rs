//! Maintenance Pods, which run an offline `balsa-node` command such as `recover` or `restore` on the volume
//! of a stopped node.
//!
//! Only a Pod that reads a backup destination gets the installation's S3 credentials, backup key and backup
//! volume.

use crate::backup_settings;
use crate::context::Context;
use crate::objects::CONTAINER;
use crate::progress::Progress;
use crate::{Failure, Outcome};
use k8s_openapi::api::core::v1::{
    Container, ContainerState, EmptyDirVolumeSource, PersistentVolumeClaimVolumeSource, Pod, PodSpec, Volume,
};
use kube::api::{AttachParams, AttachedProcess, DeleteParams, ObjectMeta};
use std::fmt::Display;
use std::fs::File;
use std::io::{Read, Seek};
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;

/// The file that the maintenance command writes its report to. Kubernetes exposes the file as the Pod's
/// termination message.
const REPORT: &str = "/dev/termination-log";
/// The chunk size for streaming a file to the maintenance Pod's standard input.
const SEND_BYTES: usize = 64 << 10;
/// How long to wait for the maintenance Pod to exit and report its own error after a write to its standard
/// input has failed.
const SEND_FAILURE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the API server may be unreachable while this tool waits for a maintenance command that has no
/// timeout.
const API_OUTAGE_MAX: Duration = Duration::from_secs(300);
/// The interval between two polls of the maintenance Pod's status.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The number of bytes to upload to the maintenance Pod between two progress messages.
const PROGRESS_BYTES: u64 = 256 << 20;
/// Labels and annotations that disable sidecar injection by service meshes. A sidecar would outlive the
/// command.
pub(crate) const NO_SIDECAR: [(&str, &str); 4] = [
    ("sidecar.istio.io/inject", "false"),
    ("linkerd.io/inject", "disabled"),
    ("kuma.io/sidecar-injection", "disabled"),
    ("consul.hashicorp.com/connect-inject", "false"),
];
/// The name of the volume with the node's data directory, unless a claim's name says otherwise.
const DATA_VOLUME: &str = "data";

/// A temporary Pod that runs one `balsa-node` command on one member's volume.
pub(crate) struct MaintenancePod<'a> {
    context: &'a Context,
    name: String,
    ordinal: u32,
    /// The claim of the member's volume, or `None` for an empty volume that is deleted with the Pod.
    claim: Option<&'a str>,
}

/// The place from which a maintenance command reads a backup.
#[derive(Clone, Copy)]
pub(crate) enum Input<'a> {
    /// Its standard input, to which this process streams `file`. Error messages call the file `name`.
    Upload { file: &'a File, name: &'a str },
    /// A backup destination, which it accesses with the installation's settings.
    Destination,
}

impl<'a> MaintenancePod<'a> {
    /// Prepares a maintenance Pod for the volume claim `claim`. The Pod's name does not end in an ordinal, so
    /// it cannot collide with a Pod of the StatefulSet.
    pub(crate) fn new(context: &'a Context, ordinal: u32, claim: &'a str) -> MaintenancePod<'a> {
        let name = format!("{}-{ordinal}-recover", context.name);
        MaintenancePod { context, name, ordinal, claim: Some(claim) }
    }

    /// Prepares a maintenance Pod for a dry run, which can run beside the members and other maintenance Pods.
    pub(crate) fn without_volume(context: &'a Context) -> MaintenancePod<'a> {
        MaintenancePod { context, name: format!("{}-verify", context.name), ordinal: 0, claim: None }
    }

    /// Runs a `balsa-node` command in the maintenance Pod to completion, and returns its report. The Pod is
    /// deleted afterwards, even if the command failed.
    pub(crate) async fn run(&self, arguments: &[&str], timeout: Duration) -> Outcome<String> {
        self.start(arguments, timeout, None).await?;
        let ended = self.wait_for_end(timeout).await;
        self.remove(timeout).await?;
        outcome(&ended?)
    }

    /// Runs a `balsa-node` command that reads a backup from `input`, and returns its report. Once the Pod has
    /// started, the command may take any time. The Pod is deleted afterwards.
    pub(crate) async fn run_on(
        &self,
        arguments: &[&str],
        input: Input<'_>,
        timeout: Duration,
        progress: &mut Progress,
    ) -> Outcome<String> {
        self.start(arguments, timeout, Some(input)).await?;
        let ended = self.run_to_end(input, timeout, progress).await;
        self.remove(timeout).await?;
        outcome(&ended?)
    }

    /// Streams any upload to the maintenance Pod and waits for the Pod's command to exit. If the command
    /// exits before it has read all input, its report gives the reason.
    async fn run_to_end(&self, input: Input<'_>, timeout: Duration, progress: &mut Progress) -> Outcome<Pod> {
        let has_started = |phase: &str| matches!(phase, "Running" | "Succeeded" | "Failed");
        self.wait_until(Some(timeout), "start", has_started).await?;

        let Input::Upload { file, name } = input else {
            return self.wait_until(None, "finish", has_ended).await;
        };
        let sent = tokio::select! {
            ended = self.wait_until(None, "finish", has_ended) => return ended,
            sent = self.send(file, name, timeout, progress) => sent,
        };

        match sent {
            Ok(_attached) => {
                // Wait without a timeout, because the maintenance Pod's command still has to read and process
                // the buffered input.
                progress.say("upload complete");
                self.wait_until(None, "finish", has_ended).await
            }
            Err(Failure(send_error)) => {
                let ended = self.wait_until(Some(SEND_FAILURE_TIMEOUT), "finish", has_ended).await;
                ended.map_err(|_| Failure(send_error))
            }
        }
    }

    /// Creates the maintenance Pod from the StatefulSet's Pod template.
    async fn start(&self, arguments: &[&str], timeout: Duration, input: Option<Input<'_>>) -> Outcome<()> {
        // An interrupted earlier run may have left its maintenance Pod behind.
        self.remove(timeout).await?;

        let set = self.context.set().await?;
        let mut template = set.spec.and_then(|spec| spec.template.spec).unwrap_or_default();
        if !matches!(input, Some(Input::Destination)) {
            backup_settings::remove_access(&mut template);
        }
        let has_input = matches!(input, Some(Input::Upload { .. }));
        let mut pod = build_pod(&self.name, self.claim, self.member(), template, arguments)?;
        for container in pod.spec.iter_mut().flat_map(|spec| &mut spec.containers) {
            container.stdin = Some(has_input);
            container.stdin_once = Some(has_input);
        }

        let pods = self.context.pods();
        let created = self.context.create(&format!("create Pod {}", self.name), &pods, &pod).await;
        if created.is_err() {
            // The maintenance Pod may have been created although the create request failed, and nothing else
            // would delete the Pod.
            let _ = self.remove(timeout).await;
        }
        created
    }

    /// Sends an idempotent API server request about the maintenance Pod, with retries.
    async fn send_idempotent<T, F: Future<Output = kube::Result<T>>>(
        &self,
        action: &str,
        request: impl Fn() -> F,
    ) -> Outcome<T> {
        self.context.send_idempotent(&format!("{action} Pod {}", self.name), request).await
    }

    /// Returns the Pod name and the slot of the member that this Pod stands in for.
    fn member(&self) -> (String, u32) {
        (self.context.pod_name(self.ordinal), self.ordinal)
    }

    /// Streams `file` to the Pod's standard input. `timeout` applies to each chunk.
    async fn send(
        &self,
        mut file: &File,
        name: &str,
        timeout: Duration,
        progress: &mut Progress,
    ) -> Outcome<AttachedProcess> {
        let send_error = |error: &dyn Display| Failure(format!("cannot send {name}: {error}"));

        let only_input = AttachParams::default()
            .container(CONTAINER)
            .stdin(true)
            .stdout(false)
            .stderr(false)
            .max_stdin_buf_size(SEND_BYTES);
        let pods = self.context.pods();
        let attached = self.send_idempotent("attach to", || pods.attach(&self.name, &only_input)).await;
        let mut attached = attached.map_err(|error| send_error(&error))?;
        let mut pipe =
            attached.stdin().ok_or_else(|| send_error(&"the maintenance Pod has no standard input"))?;

        file.rewind().map_err(|error| send_error(&error))?;
        let mut buffer = vec![0; SEND_BYTES];
        let mut sent = 0;
        loop {
            let bytes = match file.read(&mut buffer).map_err(|error| send_error(&error))? {
                0 => break,
                bytes => &buffer[..bytes],
            };
            let written = tokio::time::timeout(timeout, pipe.write_all(bytes)).await;
            written.map_err(|_| send_error(&"no progress"))?.map_err(|error| send_error(&error))?;

            sent += bytes.len() as u64;
            if sent / PROGRESS_BYTES > 0 {
                progress.say(&format!("{} MiB sent", sent / PROGRESS_BYTES * (PROGRESS_BYTES >> 20)));
            }
        }

        pipe.flush().await.map_err(|error| send_error(&error))?;
        Ok(attached)
    }

    async fn wait_for_end(&self, timeout: Duration) -> Outcome<Pod> {
        self.wait_until(Some(timeout), "finish", has_ended).await
    }

    /// Polls the Pod until `reached` accepts its phase. `what` is the verb for the error after a timeout.
    async fn wait_until(
        &self,
        timeout: Option<Duration>,
        what: &str,
        reached: impl Fn(&str) -> bool,
    ) -> Outcome<Pod> {
        let pods = self.context.pods();
        let started = Instant::now();
        let mut last_response = started;
        loop {
            // Tolerate API server errors until the timeout, because the maintenance Pod keeps running during
            // an API server outage.
            let pod = match self.send_idempotent("read", || pods.get_opt(&self.name)).await {
                Ok(Some(pod)) => pod,
                Ok(None) => return Err(Failure(format!("Pod {} was deleted by another client", self.name))),
                Err(failure) => {
                    let is_over = match timeout {
                        Some(timeout) => started.elapsed() >= timeout,
                        None => last_response.elapsed() >= API_OUTAGE_MAX,
                    };
                    if is_over {
                        return Err(failure);
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                    continue;
                }
            };
            last_response = Instant::now();

            let phase = phase(&pod);
            if reached(phase) {
                return Ok(pod);
            }
            if let Some(timeout) = timeout.filter(|timeout| started.elapsed() >= *timeout) {
                let why = match phase {
                    "Running" => "the command is still running; allow more time with --timeout",
                    _ => "check that the machine that holds its volume is available",
                };
                let name = &self.name;
                let seconds = timeout.as_secs();
                return Err(Failure(format!(
                    "Pod {name} did not {what} within {seconds} s (it is {phase}): {why}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Deletes the Pod if it exists, and waits until it is gone.
    async fn remove(&self, timeout: Duration) -> Outcome<()> {
        let until = Instant::now() + timeout;
        let at_once = DeleteParams { grace_period_seconds: Some(0), ..DeleteParams::default() };
        let pods = self.context.pods();
        loop {
            let left = match self.send_idempotent("read", || pods.get_opt(&self.name)).await {
                Ok(None) => return Ok(()),
                Ok(Some(_)) => Failure(format!("Pod {} still exists after it was deleted", self.name)),
                Err(failure) => failure,
            };
            if Instant::now() > until {
                return Err(left);
            }

            // Ignore the error: if deleting the Pod failed, the next poll of its status detects that.
            let _ = self.send_idempotent("delete", || pods.delete(&self.name, &at_once)).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns the state of the maintenance Pod's container that runs the `balsa-node` command, ignoring any
/// sidecars.
fn own_state(pod: &Pod) -> Option<&ContainerState> {
    let containers = pod.status.as_ref()?.container_statuses.as_ref()?;
    containers.iter().find(|container| container.name == CONTAINER)?.state.as_ref()
}

/// Returns the maintenance Pod's phase, ignoring sidecars. An injected sidecar would keep the Pod `Running`
/// after the `balsa-node` command has exited.
pub(crate) fn phase(pod: &Pod) -> &str {
    match own_state(pod).and_then(|state| state.terminated.as_ref()) {
        Some(exit) if exit.exit_code == 0 => "Succeeded",
        Some(_) => "Failed",
        None => pod.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default(),
    }
}

fn has_ended(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

/// Returns the command's report or error from the Pod's termination message. The message is part of the Pod
/// object, so it is available even when the Pod's log is not.
fn outcome(pod: &Pod) -> Outcome<String> {
    let status = pod.status.as_ref();
    let Some(ended) = own_state(pod).and_then(|state| state.terminated.as_ref()) else {
        let why = status.and_then(|status| status.message.clone().or_else(|| status.reason.clone()));
        return Err(Failure(
            why.unwrap_or_else(|| "the maintenance Pod terminated, and Kubernetes reports no reason".into()),
        ));
    };

    let output = ended.message.as_deref().unwrap_or_default().trim().to_owned();
    match ended.exit_code {
        0 => Ok(output),
        code if output.is_empty() => {
            let reason = ended.reason.as_deref().unwrap_or("no reason given");
            Err(Failure(format!("the command exited with code {code} ({reason}) and no message")))
        }
        _ => Err(Failure(output)),
    }
}

/// Builds a maintenance Pod from the StatefulSet's Pod template, with the same image, user and security
/// context but a different command. Environment variables that a member's Pod derives from its name and
/// labels are replaced with literal values.
fn build_pod(
    name: &str,
    claim: Option<&str>,
    (member, ordinal): (String, u32),
    template: PodSpec,
    arguments: &[&str],
) -> Outcome<Pod> {
    let mut spec = template;
    let container = spec.containers.into_iter().find(|container| container.name == CONTAINER);
    let container =
        container.ok_or_else(|| Failure(format!("the StatefulSet has no container {CONTAINER}")))?;

    let program = container.command.iter().flatten().chain(container.args.iter().flatten()).next().cloned();
    let program =
        program.filter(|program| program.ends_with("balsa-node")).unwrap_or_else(|| "/balsa-node".to_owned());
    let arguments = arguments.iter().copied().chain(["--report", REPORT]);

    let own = [("POD_NAME", member), ("BALSA_SLOT", ordinal.to_string())];
    let mut env = container.env.clone().unwrap_or_default();
    for variable in &mut env {
        if let Some((_, value)) = own.iter().find(|(name, _)| *name == variable.name) {
            variable.value = Some(value.clone());
            variable.value_from = None;
        }
    }

    spec.containers = vec![Container {
        env: Some(env),
        command: Some(vec![program]),
        args: Some(arguments.map(str::to_owned).collect()),
        termination_message_path: Some(REPORT.to_owned()),
        termination_message_policy: Some("FallbackToLogsOnError".to_owned()),
        lifecycle: None,
        liveness_probe: None,
        readiness_probe: None,
        startup_probe: None,
        ports: None,
        ..container
    }];

    // The Pod runs once, wherever its volume is.
    spec.restart_policy = Some("Never".into());
    spec.termination_grace_period_seconds = Some(1);
    spec.affinity = None;
    spec.topology_spread_constraints = None;
    spec.volumes.get_or_insert_default().push(data_volume(claim));

    // The Pod has none of the members' labels, so no Service selects it.
    let no_sidecar = Some(NO_SIDECAR.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
    Ok(Pod {
        metadata: ObjectMeta {
            name: Some(name.to_owned()),
            labels: no_sidecar.clone(),
            annotations: no_sidecar,
            ..ObjectMeta::default()
        },
        spec: Some(spec),
        status: None,
    })
}

/// Returns the volume for the node's data directory. A claim's name starts with the name of its template.
pub(crate) fn data_volume(claim: Option<&str>) -> Volume {
    let template = claim.and_then(|claim| claim.split('-').next());
    Volume {
        name: template.unwrap_or(DATA_VOLUME).to_owned(),
        persistent_volume_claim: claim
            .map(|claim| PersistentVolumeClaimVolumeSource { claim_name: claim.to_owned(), read_only: None }),
        empty_dir: claim.is_none().then(EmptyDirVolumeSource::default),
        ..Volume::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::extract::Request;
    use http::{Method, StatusCode, Uri};
    use k8s_openapi::api::core::v1::{
        ContainerStateTerminated, ContainerStatus, EnvVar, EnvVarSource, PodStatus,
    };
    use kube::Config;
    use serde_json::json;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::{Arc, Mutex};

    #[test]
    fn pod_runs_the_node_binary_on_the_volume() {
        let container = Container {
            name: CONTAINER.into(),
            image: Some("i".into()),
            args: Some(vec!["serve".into()]),
            env: Some(vec![
                EnvVar {
                    name: "POD_NAME".into(),
                    value_from: Some(EnvVarSource::default()),
                    ..EnvVar::default()
                },
                EnvVar { name: "BALSA_DATA".into(), value: Some("d".into()), ..EnvVar::default() },
            ]),
            ..Container::default()
        };
        let template = PodSpec { containers: vec![container], ..PodSpec::default() };
        let pod = build_pod(
            "kv-1-recover",
            Some("data-kv-1"),
            ("kv-1".into(), 1),
            template,
            &["recover", "--json"],
        );
        let spec = pod.unwrap().spec.unwrap();
        let env = spec.containers[0].env.clone().unwrap();
        assert_eq!((env[0].value.as_deref(), env[0].value_from.as_ref()), (Some("kv-1"), None));
        assert_eq!(env[1].value.as_deref(), Some("d"));
        assert_eq!(spec.containers[0].command, Some(vec!["/balsa-node".to_owned()]));
        let arguments = ["recover", "--json", "--report", "/dev/termination-log"].map(str::to_owned);
        assert_eq!(spec.containers[0].args, Some(arguments.to_vec()));
        assert_eq!(spec.containers[0].termination_message_path.as_deref(), Some("/dev/termination-log"));
        let volumes = spec.volumes.unwrap();
        assert_eq!(volumes[0].name, "data");
        assert_eq!(
            volumes[0].persistent_volume_claim.as_ref().map(|claim| claim.claim_name.as_str()),
            Some("data-kv-1")
        );
        assert_eq!(spec.restart_policy.as_deref(), Some("Never"));
    }
    #[test]
    fn report_comes_from_the_termination_message() {
        let ended = |exit_code, message: Option<&str>| {
            let terminated = ContainerStateTerminated {
                exit_code,
                message: message.map(str::to_owned),
                reason: Some("Error".into()),
                ..ContainerStateTerminated::default()
            };
            let state = ContainerState { terminated: Some(terminated), ..ContainerState::default() };
            let container =
                ContainerStatus { name: CONTAINER.into(), state: Some(state), ..ContainerStatus::default() };
            let status = PodStatus { container_statuses: Some(vec![container]), ..PodStatus::default() };
            outcome(&Pod { status: Some(status), ..Pod::default() })
        };
        assert_eq!(ended(0, Some("{}\n")), Ok("{}".to_owned()));
        assert_eq!(ended(1, Some("it is blank")), Err(Failure("it is blank".into())));
        let unreachable = ended(137, None).unwrap_err().to_string();
        assert!(unreachable.contains("137 (Error)"), "{unreachable}");
        let evicted =
            PodStatus { message: Some("The node was low on memory".into()), ..PodStatus::default() };
        let evicted = outcome(&Pod { status: Some(evicted), ..Pod::default() }).unwrap_err().to_string();
        assert!(evicted.contains("low on memory"), "{evicted}");
    }

    /// Starts a fake API server. The callback computes each response about Pods from the request's sequence
    /// number and method.
    async fn serve(
        pod_response: impl Fn(usize, &Method) -> (StatusCode, String) + Clone + Send + Sync + 'static,
    ) -> (Context, Arc<AtomicUsize>) {
        let requests = Arc::new(AtomicUsize::new(0));
        let count = Arc::clone(&requests);
        let routes = axum::Router::new().fallback(async move |request: Request| {
            if request.uri().path().contains("statefulsets") {
                let set = json!({"metadata": {"name": "kv"}, "spec": {"serviceName": "kv", "selector": {},
                    "template": {"spec": {"containers": [{"name": CONTAINER, "image": "i"}]}}}});
                return (StatusCode::OK, set.to_string());
            }
            pod_response(count.fetch_add(1, Ordering::Relaxed), request.method())
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        let context = Context::new(Config::new(address.parse().unwrap()), "ns".into(), "kv".into(), 3000);
        (context.unwrap(), requests)
    }

    fn error_response(code: StatusCode) -> (StatusCode, String) {
        let reason = if code == StatusCode::NOT_FOUND { "NotFound" } else { "" };
        let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
            "message": code.to_string(), "reason": reason, "code": code.as_u16()});
        (code, status.to_string())
    }

    fn done() -> (StatusCode, String) {
        let ended = json!({"name": CONTAINER, "image": "i", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": 0, "message": "all done"}}});
        let pod = json!({"metadata": {"name": "kv-1-recover"},
            "status": {"phase": "Succeeded", "containerStatuses": [ended]}});
        (StatusCode::OK, pod.to_string())
    }

    #[tokio::test]
    async fn tolerates_transient_api_server_errors() {
        // The fake API server's responses, in order: no Pod yet, Pod created, server error, Pod finished, Pod
        // deleted.
        let (context, requests) = serve(|nth, _| match nth {
            1 | 3 => done(),
            2 => error_response(StatusCode::INTERNAL_SERVER_ERROR),
            _ => error_response(StatusCode::NOT_FOUND),
        })
        .await;
        let output =
            MaintenancePod::new(&context, 1, "data-kv-1").run(&["recover"], Duration::from_secs(10)).await;
        assert_eq!(output, Ok("all done".to_owned()));
        assert_eq!(requests.load(Ordering::Relaxed), 5);
    }

    #[tokio::test]
    async fn a_sidecar_neither_delays_the_result_nor_replaces_it() {
        for sidecar in [json!({"running": {}}), json!({"terminated": {"exitCode": 1}})] {
            let mut pod: serde_json::Value = serde_json::from_str(&done().1).unwrap();
            pod["status"]["phase"] = "Running".into();
            let proxy = json!({"name": "a-proxy", "image": "i", "imageID": "", "ready": true, "restartCount": 0,
                "state": sidecar});
            pod["status"]["containerStatuses"].as_array_mut().unwrap().insert(0, proxy);
            let (context, _) = serve(move |nth, _| match nth {
                1 | 2 => (StatusCode::OK, pod.to_string()),
                _ => error_response(StatusCode::NOT_FOUND),
            })
            .await;
            let output = MaintenancePod::new(&context, 1, "data-kv-1")
                .run(&["recover"], Duration::from_secs(10))
                .await;
            assert_eq!(output, Ok("all done".to_owned()));
        }
    }

    #[tokio::test]
    async fn create_conflict_is_success_only_on_a_retry() {
        let (context, _) = serve(|nth, method| match (nth, method) {
            (1, &Method::POST) => error_response(StatusCode::GATEWAY_TIMEOUT),
            (2, &Method::POST) => error_response(StatusCode::CONFLICT),
            (3, _) => done(),
            _ => error_response(StatusCode::NOT_FOUND),
        })
        .await;
        let output =
            MaintenancePod::new(&context, 1, "data-kv-1").run(&["recover"], Duration::from_secs(10)).await;
        assert_eq!(output, Ok("all done".to_owned()));

        // A conflict on the first attempt to create the maintenance Pod means that another client created it,
        // which is an error.
        let (context, _) = serve(|_, method| match *method {
            Method::POST => error_response(StatusCode::CONFLICT),
            _ => error_response(StatusCode::NOT_FOUND),
        })
        .await;
        let output =
            MaintenancePod::new(&context, 1, "data-kv-1").run(&["recover"], Duration::from_secs(10)).await;
        assert!(output.unwrap_err().to_string().contains("409"));
    }

    const TIMEOUT: Duration = Duration::from_secs(10);

    /// A fake API server with a StatefulSet that has S3 credentials, and at most one Pod, which finishes at
    /// once.
    #[derive(Default)]
    struct FakeApi {
        has_pod: bool,
        /// Whether a request that creates the Pod takes effect, but gets an error response.
        create_fails: bool,
        /// The methods of the requests that changed something.
        writes: Vec<Method>,
        /// The body of the request that created the Pod.
        created: String,
    }

    impl FakeApi {
        async fn serve(self) -> (Context, Arc<Mutex<FakeApi>>) {
            let api = Arc::new(Mutex::new(self));
            let shared = Arc::clone(&api);
            let routes = axum::Router::new().fallback(move |method: Method, uri: Uri, body: String| {
                let response = shared.lock().unwrap().respond(method, &uri, body);
                std::future::ready(response)
            });

            let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = format!("http://{}", listener.local_addr().unwrap());
            tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
            let context = Context::new(Config::new(address.parse().unwrap()), "ns".into(), "kv".into(), 3000);
            (context.unwrap(), api)
        }

        fn respond(&mut self, method: Method, uri: &Uri, body: String) -> (StatusCode, String) {
            if uri.path().contains("statefulsets") {
                let node = json!({"name": CONTAINER, "env": [{"name": "AWS_ACCESS_KEY_ID", "value": "id"}]});
                let set = json!({"metadata": {"name": "kv"}, "spec": {"serviceName": "kv", "selector": {},
                    "template": {"spec": {"containers": [node]}}}});
                return (StatusCode::OK, set.to_string());
            }
            if method == Method::GET {
                return if self.has_pod { done() } else { error_response(StatusCode::NOT_FOUND) };
            }

            let is_create = method == Method::POST;
            self.writes.push(method);
            self.has_pod = is_create;
            if is_create {
                self.created = body;
            }
            if is_create && self.create_fails {
                error_response(StatusCode::INTERNAL_SERVER_ERROR)
            } else {
                done()
            }
        }
    }

    #[tokio::test]
    async fn no_pod_keeps_the_volume_before_or_after_a_command() {
        let (context, api) = FakeApi { has_pod: true, ..FakeApi::default() }.serve().await;
        MaintenancePod::new(&context, 1, "data-kv-1").run(&["recover"], TIMEOUT).await.unwrap();
        assert_eq!(api.lock().unwrap().writes, [Method::DELETE, Method::POST, Method::DELETE]);
    }

    #[tokio::test]
    async fn a_pod_is_deleted_if_its_creation_seemed_to_fail() {
        let (context, api) = FakeApi { create_fails: true, ..FakeApi::default() }.serve().await;
        MaintenancePod::new(&context, 1, "data-kv-1").run(&["recover"], TIMEOUT).await.unwrap_err();
        assert_eq!(api.lock().unwrap().writes, [Method::POST, Method::DELETE]);
    }

    #[tokio::test]
    async fn only_a_pod_that_reads_a_destination_gets_the_credentials() {
        let file = tempfile::tempfile().unwrap();
        let upload = Input::Upload { file: &file, name: "backup" };
        for (input, has_access) in [(None, false), (Some(upload), false), (Some(Input::Destination), true)] {
            let (context, api) = FakeApi::default().serve().await;
            MaintenancePod::without_volume(&context).start(&["restore"], TIMEOUT, input).await.unwrap();

            let created = api.lock().unwrap().created.clone();
            assert_eq!(created.contains("AWS_ACCESS_KEY_ID"), has_access, "{created}");
            assert!(!created.contains("persistentVolumeClaim"), "{created}");
        }
    }
}
