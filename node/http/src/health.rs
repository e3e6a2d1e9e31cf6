//! `/livez`, `/readyz`, `/metrics` and `/`, for probes and scrapers. These endpoints accept any query
//! parameters.

use crate::console;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::query;
use axum::Json;
use axum::response::{IntoResponse, Response};
use balsa_service::{RequestContext, Service};
use balsa_shell::metrics;
use balsa_wire::cluster::ReadyAnswer;
use balsa_wire::header::ANCESTORS;

/// `GET /`: the default health check of load balancers, and the first page that people try.
pub(crate) async fn root(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    if let Some(redirect) = console::redirect_browser(&context, &head) {
        return Ok(redirect);
    }
    context.service.check_ready()?;
    let text = "This Balsa node is ready. Keys are at /v1/kv/{key}, the cluster's state is at /v1/cluster, and \
                /openapi.json describes all calls.\n";
    Ok(text.into_response())
}

/// Handles `GET /livez`, the liveness probe.
pub(crate) async fn live(context: RequestContext) -> Result<Response, HttpError> {
    liveness(&context.service)
}

/// Returns the response of `/livez`, from which clients also learn which clusters this one continues.
pub(crate) fn liveness(service: &Service) -> Result<Response, HttpError> {
    service.check_alive()?;
    let ancestors: Vec<String> = service.status().ancestors.iter().map(ToString::to_string).collect();
    let header = (!ancestors.is_empty()).then(|| [(ANCESTORS, ancestors.join(" "))]);
    Ok((header, "alive\n").into_response())
}

/// Handles `GET /readyz`, the readiness probe.
pub(crate) async fn ready(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let checks = context.service.check_ready()?;
    if query::is_verbose(head.uri.query(), query::READY) {
        Ok(Json(ReadyAnswer { ready: true, checks }).into_response())
    } else {
        Ok("ready\n".into_response())
    }
}

/// Handles `GET /metrics`, which serves the Prometheus metrics.
pub(crate) async fn metrics(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let text =
        context.service.current_metrics().render().map_err(|error| HttpError::Metrics(error.to_string()))?;
    Ok(metrics::scrape_response(text, &head.headers))
}
