//! The health checks of the etcd API, over gRPC and plain HTTP. They need no authentication.

use crate::call::Call;
use crate::error::EtcdError;
use crate::messages::{Empty, HealthCheckResponse};
use axum::Json;
use axum::extract::{RawQuery, State};
use axum::response::IntoResponse;
use balsa_service::{ConnectionInfo, RequestContext, RequestTrace, Service};
use hyper::{StatusCode, Uri};
use serde::Serialize;
use std::sync::Arc;
use tonic::Code;

const SERVING: i32 = 1;
/// The query parameter that makes `/health` skip the quorum check.
const SERIALIZABLE: &str = "serializable=true";

/// The response body of `/health`.
#[derive(Serialize)]
struct Health {
    health: &'static str,
    reason: String,
}

/// Handles `grpc.health.v1.Health/Check`, which runs the same checks as `/readyz`.
pub(crate) async fn check(call: Arc<Call>, _: Empty) -> Result<HealthCheckResponse, EtcdError> {
    check_ready(&call.context).await?;
    Ok(HealthCheckResponse { status: SERVING })
}

/// Handles `GET /livez`, the liveness probe.
pub(crate) async fn live(State(service): State<Arc<Service>>) -> impl IntoResponse {
    plain_text(service.check_alive().map_err(EtcdError::from))
}

/// Handles `GET /readyz`, the readiness probe.
pub(crate) async fn ready(State(service): State<Arc<Service>>) -> impl IntoResponse {
    plain_text(check_ready(&probe_context(service)).await)
}

/// Handles `GET /health`: checks liveness, free space and the quorum. Liveness probes skip the last two
/// checks with query parameters.
pub(crate) async fn health(
    State(service): State<Arc<Service>>,
    RawQuery(query): RawQuery,
) -> impl IntoResponse {
    let context = probe_context(service);
    let query = query.as_deref();
    let checks = async {
        context.service.check_alive()?;
        if !has_parameter(query, "exclude=NOSPACE") && context.status().storage_full.is_some() {
            return Err(EtcdError::plain(Code::Unavailable, "ALARM NOSPACE"));
        }
        if !has_parameter(query, SERIALIZABLE) {
            context.confirm_read().await?;
        }
        Ok(())
    };

    match checks.await {
        Ok(()) => (StatusCode::OK, Json(Health { health: "true", reason: String::new() })),
        Err(error) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(Health { health: "false", reason: error.message }))
        }
    }
}

/// Returns whether a request is a liveness probe, which is served even at the connection limit.
pub(crate) fn is_liveness_probe(uri: &Uri) -> bool {
    uri.path() == "/livez" || (uri.path() == "/health" && has_parameter(uri.query(), SERIALIZABLE))
}

/// Runs the node's readiness checks. As in etcd, a linearizable read must also succeed.
async fn check_ready(context: &RequestContext) -> Result<(), EtcdError> {
    context.confirm_read().await?;
    context.service.check_ready()?;
    Ok(())
}

fn probe_context(service: Arc<Service>) -> RequestContext {
    RequestContext::new(service, RequestTrace::start(ConnectionInfo::default()))
}

fn has_parameter(query: Option<&str>, parameter: &str) -> bool {
    query.is_some_and(|query| query.split('&').any(|given| given == parameter))
}

fn plain_text(result: Result<(), EtcdError>) -> (StatusCode, String) {
    match result {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, error.message + "\n"),
    }
}
