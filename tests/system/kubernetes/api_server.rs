//! A fake Kubernetes API server for nodes, with one StatefulSet, its few other objects, and various faults.

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode};
use axum::routing::get;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use tempfile::TempDir;

/// The fake API server's objects and active faults.
#[derive(Clone, Debug)]
pub(crate) struct ServerState {
    pub(crate) replicas: u32,
    pub(crate) being_deleted: bool,
    pub(crate) missing: bool,
    /// The StatefulSet's annotation with the roles.
    pub(crate) roles: Option<String>,
    /// The StatefulSet's annotation with the prefix rules.
    pub(crate) prefixes: Option<Value>,
    /// Whether to fail every request with a 503.
    pub(crate) silent: bool,
    /// The data of the ConfigMap that holds the bootstrap mark (the record that a cluster was already
    /// bootstrapped).
    pub(crate) mark: Option<Value>,
    /// Whether to apply the next write of the bootstrap mark but report it as failed, as if its response were
    /// lost.
    pub(crate) loses_a_response: bool,
    /// A bootstrap mark (the record that a cluster was bootstrapped) that a competing node stores just before
    /// the next attempt to write the mark.
    pub(crate) rival: Option<Value>,
    /// The data of the Secret kv-key and the ConfigMap kv-ca, by name. Each change makes a new version.
    pub(crate) objects: BTreeMap<String, Value>,
    version: u64,
    /// Whether service account issuer discovery is disabled.
    pub(crate) lacks_jwks: bool,
    /// How many times the StatefulSet was read.
    pub(crate) looks: u64,
}

/// A fake Kubernetes API server.
pub(crate) struct ApiServer {
    state: Arc<Mutex<ServerState>>,
    pub(crate) url: String,
    /// The directory with the service account's files.
    pub(crate) account: TempDir,
}

/// A service account token signed by the fake Kubernetes cluster.
const TOKEN: &str =
    "eyJhbGciOiAiUlMyNTYifQ.eyJpc3MiOiAiaHR0cHM6Ly9rdWJlcm5ldGVzIiwgInN1YiI6ICJzIiwgImV4cCI6IDF9.e30";

impl ApiServer {
    pub(crate) async fn start(replicas: u32) -> ApiServer {
        let state = ServerState {
            replicas,
            being_deleted: false,
            missing: false,
            roles: None,
            prefixes: None,
            silent: false,
            mark: None,
            loses_a_response: false,
            rival: None,
            objects: BTreeMap::new(),
            version: 1,
            lacks_jwks: false,
            looks: 0,
        };
        let state = Arc::new(Mutex::new(state));
        let routes = Router::new()
            .route("/apis/apps/v1/namespaces/ns/statefulsets/kv", get(stateful_set))
            .route("/api/v1/namespaces/ns/configmaps/kv-founding", get(mark).patch(leave_mark))
            .route("/openid/v1/jwks", get(account_keys))
            .route("/api/v1/namespaces/ns/{kind}/{name}", get(object).patch(change_object))
            .with_state(Arc::clone(&state));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
        let account = tempfile::tempdir().unwrap();
        std::fs::write(account.path().join("token"), TOKEN).unwrap();
        std::fs::write(account.path().join("namespace"), "ns\n").unwrap();
        ApiServer { state, url, account }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, ServerState> {
        self.state.lock().unwrap()
    }

    /// The arguments that make a node use this server.
    pub(crate) fn arguments(&self) -> [&str; 6] {
        let account = self.account.path().to_str().unwrap();
        ["--kubernetes-stateful-set", "kv", "--kubernetes-api", &self.url, "--kubernetes-account", account]
    }
}

type Shared = State<Arc<Mutex<ServerState>>>;
type Response = (StatusCode, String);

fn status(code: StatusCode, message: &str) -> Response {
    (code, json!({"kind": "Status", "message": message}).to_string())
}

/// Returns the error with which the real API server would reject this request, if any.
fn rejected(state: &ServerState, headers: &HeaderMap) -> Option<Response> {
    let token = headers.get("authorization").and_then(|value| value.to_str().ok());
    if token != Some(&format!("Bearer {TOKEN}")) {
        return Some(status(StatusCode::UNAUTHORIZED, "who are you?"));
    }
    state.silent.then(|| status(StatusCode::SERVICE_UNAVAILABLE, "not now"))
}

async fn stateful_set(State(state): Shared, headers: HeaderMap) -> Response {
    let mut state = state.lock().unwrap();
    state.looks += 1;
    if let Some(rejection) = rejected(&state, &headers) {
        return rejection;
    }
    if state.missing {
        return status(StatusCode::NOT_FOUND, "statefulsets.apps \"kv\" not found");
    }
    let mut metadata = json!({"name": "kv"});
    if let Some(roles) = &state.roles {
        metadata["annotations"] = json!({"balsa.kv/roles": roles});
    }
    if let Some(prefixes) = &state.prefixes {
        metadata["annotations"]["balsa.kv/prefixes"] = prefixes.to_string().into();
    }
    if state.being_deleted {
        metadata["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    }
    (StatusCode::OK, json!({"metadata": metadata, "spec": {"replicas": state.replicas}}).to_string())
}

/// Serves the JWKS document. Like the real API server, it only offers the JWKS media type.
async fn account_keys(State(state): Shared, headers: HeaderMap) -> Response {
    if state.lock().unwrap().lacks_jwks {
        return status(StatusCode::NOT_FOUND, "not found");
    }
    let accepts = headers["accept"].to_str().unwrap().contains("application/jwk-set+json");
    let rejected = rejected(&state.lock().unwrap(), &headers);
    rejected.unwrap_or_else(|| match accepts {
        true => (StatusCode::OK, json!({"keys": []}).to_string()),
        false => status(StatusCode::NOT_ACCEPTABLE, "there is only application/jwk-set+json"),
    })
}

async fn object(
    State(state): Shared,
    Path((_, name)): Path<(String, String)>,
    headers: HeaderMap,
) -> Response {
    let state = state.lock().unwrap();
    rejected(&state, &headers).unwrap_or_else(|| read_object(&state, &name))
}

fn read_object(state: &ServerState, name: &str) -> Response {
    let metadata = json!({"resourceVersion": state.version.to_string()});
    (StatusCode::OK, json!({"metadata": metadata, "data": state.objects.get(name)}).to_string())
}

async fn change_object(
    State(state): Shared,
    Path((_, name)): Path<(String, String)>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let mut state = state.lock().unwrap();
    if let Some(rejection) = rejected(&state, &headers) {
        return rejection;
    }
    let patch: Value = serde_json::from_slice(&body).unwrap();
    if patch["metadata"]["resourceVersion"].as_str() != Some(&*state.version.to_string()) {
        return status(StatusCode::CONFLICT, "the object has been modified");
    }
    state.version += 1;
    state.objects.insert(name.clone(), patch["data"].clone());
    read_object(&state, &name)
}

fn config_map(state: &ServerState) -> Response {
    let mut object = json!({"metadata": {"resourceVersion": state.version.to_string()}});
    if let Some(data) = &state.mark {
        object["data"] = data.clone();
    }
    (StatusCode::OK, object.to_string())
}

async fn mark(State(state): Shared, headers: HeaderMap) -> Response {
    let state = state.lock().unwrap();
    rejected(&state, &headers).unwrap_or_else(|| config_map(&state))
}

async fn leave_mark(State(state): Shared, headers: HeaderMap, body: Bytes) -> Response {
    let mut state = state.lock().unwrap();
    if let Some(rejection) = rejected(&state, &headers) {
        return rejection;
    }
    assert_eq!(headers["content-type"], "application/merge-patch+json");
    let patch: Value = serde_json::from_slice(&body).unwrap();
    if let Some(rival) = state.rival.take() {
        state.mark = Some(rival);
        state.version += 1;
    }
    if patch["metadata"]["resourceVersion"].as_str() != Some(&*state.version.to_string()) {
        return status(StatusCode::CONFLICT, "the object has been modified");
    }
    let fields = patch["data"].as_object().unwrap().clone();
    state.mark.get_or_insert(json!({})).as_object_mut().unwrap().extend(fields);
    state.version += 1;
    if std::mem::take(&mut state.loses_a_response) {
        return status(StatusCode::GATEWAY_TIMEOUT, "who knows?");
    }
    config_map(&state)
}
