//! The query parameter `expected_cluster`, with which any request can name the only cluster that may serve
//! it.

use crate::error::HttpError;
use axum::extract::Request;
use axum::http::request::Parts;
use balsa_service::Service;
use balsa_wire::header::EXPECTED_CLUSTER_PARAMETER;

/// A request extension with the parameter's values.
#[derive(Clone)]
struct Expected(Vec<String>);

/// Moves the parameter out of the query. It must not be a part of a write's fingerprint, because a client may
/// learn the cluster between two attempts.
pub(crate) fn take(mut request: Request) -> Request {
    let uri = request.uri();
    let Some(query) = uri.query().filter(|query| query.contains(EXPECTED_CLUSTER_PARAMETER)) else {
        return request;
    };

    let mut expected = Vec::new();
    let mut others = Vec::new();
    for part in query.split('&') {
        match part.split_once('=') {
            Some((EXPECTED_CLUSTER_PARAMETER, id)) => expected.push(id.to_owned()),
            _ => others.push(part),
        }
    }

    let separator = if others.is_empty() { "" } else { "?" };
    if let Ok(target) = format!("{}{separator}{}", uri.path(), others.join("&")).parse() {
        *request.uri_mut() = target;
        request.extensions_mut().insert(Expected(expected));
    }
    request
}

/// Fails if the request is meant for another cluster. An empty ID, as from an unset variable, matches none.
pub(crate) fn check(service: &Service, request: &Parts) -> Result<(), HttpError> {
    let Some(Expected(expected)) = request.extensions.get() else { return Ok(()) };
    let own = service.status().cluster.map(|id| id.to_string());
    if expected.iter().all(|id| Some(id) == own.as_ref()) {
        Ok(())
    } else {
        Err(HttpError::WrongCluster { own })
    }
}
