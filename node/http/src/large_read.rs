//! Reads whose responses may have to wait for memory.

use crate::error::HttpError;
use axum::body::HttpBody;
use axum::response::Response;
use balsa_service::{LARGE_BYTES, RequestContext};

/// Runs `read`, and runs it again if its response had to wait for memory.
pub(crate) async fn within_budget<F: Future<Output = Result<Response, HttpError>>>(
    context: &RequestContext,
    read: impl Fn() -> F,
) -> Result<Response, HttpError> {
    loop {
        let response = read().await?;
        let bytes = usize::try_from(response.body().size_hint().lower()).unwrap_or(usize::MAX);
        if bytes < LARGE_BYTES {
            return Ok(response);
        }
        if let Some(response) = context.reserve_response(response, bytes).await? {
            return Ok(response);
        }
    }
}
