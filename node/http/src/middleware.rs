//! The middleware around every HTTP handler: tracing, metrics, audit, the memory budget for responses, and
//! cleanup after errors.

use crate::activity::Activity;
use crate::body::BodyError;
use crate::error::HttpError;
use crate::extract::RouteState;
use crate::receive;
use axum::body::{Body, HttpBody};
use axum::extract::{Request, State};
use axum::http::header::{CONNECTION, HeaderValue, WWW_AUTHENTICATE};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use balsa_service::{Error, LARGE_BYTES, RequestSummary, RequestTrace, SERVER_TIMING, Service, StreamMeter};
use balsa_shell::metrics;
use http_body_util::BodyExt;
use std::sync::Arc;
use tokio::sync::oneshot;
use tracing::Instrument;

/// A response extension that marks a POST that changed nothing, so that its response may be rejected like
/// that of a read when the memory budget for responses is exhausted.
#[derive(Clone, Copy)]
pub(crate) struct ReadOnly;

/// Runs a request inside its tracing span, and records it in the metrics and logs once it has a response.
pub(crate) async fn observe(State(state): State<RouteState>, mut request: Request, next: Next) -> Response {
    let RouteState { service, route } = state;
    let connection = request.extensions().get::<Arc<Activity>>().map(|activity| activity.connection);
    let trace = RequestTrace::start(connection.unwrap_or_default());
    request.extensions_mut().insert(Arc::clone(&trace));

    // The handler consumes the request, so keep what is needed afterwards.
    let method = request.method().clone();
    let uri = request.uri().clone();
    let span = trace.span(method.as_str(), route.label());
    let is_write = !matches!(method, Method::GET | Method::HEAD);
    let challenge = service.basic_challenge(request.headers(), trace.connection);
    let unread = receive::recover_unread(&mut request);

    let mut response = next.run(request).instrument(span.clone()).await;

    // The two rare steps are boxed so that they do not enlarge every request's future.
    if response.body().size_hint().exact().is_some_and(|bytes| bytes >= LARGE_BYTES as u64) {
        response = Box::pin(track_size(&service, &trace, response, is_write)).await.into_response();
    }
    let error = response.extensions_mut().remove::<Arc<HttpError>>();
    if let Some(error) = &error {
        response = Box::pin(finish_error(response, error, is_write, challenge, unread)).await;
    }

    let _entered = span.enter();
    if let Some(bytes) = response.body().size_hint().exact() {
        trace.sent(bytes);
    } else {
        response = metered(response, StreamMeter::new(&service, &trace));
    }

    let status = response.status().as_u16();
    let report = error.map(|error| error.report());
    service.metrics().observe_http(route, method_label(&method), status, trace.started.elapsed());
    let summary = RequestSummary {
        method: method.as_str(),
        route: route.label(),
        path: uri.path(),
        status,
        error: report.as_ref(),
    };
    if let Some(timing) = service.finish_request(&trace, &summary) {
        response.headers_mut().insert(SERVER_TIMING, timing);
    }
    response
}

/// Counts the bytes of a streaming response as they are sent.
fn metered(response: Response, mut meter: StreamMeter) -> Response {
    response.map(|body| {
        Body::new(body.map_frame(move |frame| {
            meter.add(frame.data_ref().map_or(0, |data| data.len()));
            frame
        }))
    })
}

/// Adds the outcome and headers to an error response, and discards the rest of the request's body.
async fn finish_error(
    mut response: Response,
    error: &HttpError,
    is_write: bool,
    challenge: Option<HeaderValue>,
    unread: Option<oneshot::Receiver<Body>>,
) -> Response {
    if is_write {
        response = error.to_response(Some(error.outcome()));
    }
    if let Some(challenge) = challenge.filter(|_| response.status() == StatusCode::UNAUTHORIZED) {
        response.headers_mut().append(WWW_AUTHENTICATE, challenge);
    }
    if matches!(*error, HttpError::Service(Error::TooManyConnections)) {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }

    // Do not wait a second time for a request body that timed out or was cut off.
    if !matches!(*error, HttpError::Body(BodyError::Late { .. } | BodyError::Incomplete))
        && let Some(rest) = unread.and_then(|mut unread| unread.try_recv().ok())
    {
        receive::drain(rest).await;
    }
    response
}

/// Counts a large response body against the node's memory budget for responses until the client has read it.
async fn track_size(
    service: &Service,
    trace: &RequestTrace,
    response: Response,
    is_write: bool,
) -> Result<Response, HttpError> {
    let has_written = is_write && response.extensions().get::<ReadOnly>().is_none();
    let (parts, body) = response.into_parts();
    // A body of known size is a single buffer, so collecting it neither waits nor copies.
    let bytes = axum::body::to_bytes(body, usize::MAX).await.map_err(|_| Error::UnexpectedReply)?;

    let is_owed = trace.redeem_reservation() || has_written;
    let tracked = service.track_response(trace.holder(), bytes, LARGE_BYTES, is_owed)?;
    Ok(Response::from_parts(parts, Body::from(tracked)))
}

fn method_label(method: &Method) -> metrics::Method {
    match *method {
        Method::GET => metrics::Method::Get,
        Method::HEAD => metrics::Method::Head,
        Method::PUT => metrics::Method::Put,
        Method::POST => metrics::Method::Post,
        Method::DELETE => metrics::Method::Delete,
        _ => metrics::Method::Other,
    }
}
