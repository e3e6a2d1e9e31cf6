//! What probes ask, by gRPC and by plain HTTP. Nobody looks who asks.

use super::call::{Call, Etcd, Whence};
use super::messages::{Empty, HealthCheckResponse};
use super::refusal::Refusal;
use axum::Json;
use axum::extract::{RawQuery, State};
use axum::response::IntoResponse;
use hyper::{HeaderMap, StatusCode};
use serde_json::json;
use std::sync::Arc;
use tonic::Code;

const SERVING: i32 = 1;

/// Whether the node serves clients.
pub(super) async fn check(call: Arc<Call>, _: Empty) -> Result<HealthCheckResponse, Refusal> {
    call.confirm_read().await?;
    Ok(HealthCheckResponse { status: SERVING })
}

/// `GET /readyz`: the same.
pub(super) async fn is_ready(State(etcd): State<Etcd>) -> impl IntoResponse {
    match probe(&etcd, true, false).await {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(refusal) => (StatusCode::SERVICE_UNAVAILABLE, refusal.message + "\n"),
    }
}

/// `GET /health`: also whether it has room. Probes of liveness leave out both, by parameters.
pub(super) async fn is_healthy(State(etcd): State<Etcd>, RawQuery(query): RawQuery) -> impl IntoResponse {
    let lacks =
        |parameter: &str| query.iter().flat_map(|query| query.split('&')).all(|given| given != parameter);
    match probe(&etcd, lacks("serializable=true"), lacks("exclude=NOSPACE")).await {
        Ok(()) => (StatusCode::OK, Json(json!({"health": "true", "reason": ""}))),
        Err(refusal) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(json!({"health": "false", "reason": refusal.message})))
        }
    }
}

async fn probe(etcd: &Etcd, needs_quorum: bool, needs_room: bool) -> Result<(), Refusal> {
    if !needs_quorum && !needs_room {
        return Ok(()); // also while the node starts
    }
    let call = Call::new(etcd, &mut HeaderMap::new(), Whence::default()).await?;
    if needs_room && call.status().storage_full.is_some() {
        return Err(Refusal::plain(Code::Unavailable, "ALARM NOSPACE"));
    }
    if needs_quorum {
        call.confirm_read().await?;
    }
    Ok(())
}
