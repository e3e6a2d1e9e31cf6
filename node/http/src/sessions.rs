//! Client sessions, which let the cluster recognise retried writes. A session's ID comes from the Raft log.

use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::Replayed;
use crate::receive;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::RequestContext;
use balsa_store::command::{OpenSession, Operation, SessionOpened};
use balsa_wire::kv::SessionAnswer;

/// Handles `POST /v1/sessions`, which opens a client session.
pub(crate) async fn open(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let operation = Operation::OpenSession(OpenSession {});
    let (opened, replayed) =
        receive::write_without_body::<SessionOpened>(&context, &head, body, operation).await?;
    Ok((Replayed(replayed), Json(SessionAnswer { session: opened.session })).into_response())
}
