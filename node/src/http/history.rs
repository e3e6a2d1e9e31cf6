//! The HTTP endpoint that compacts the store's history.

use super::body;
use super::error::HttpError;
use super::extract::RequestHead;
use super::headers::Replayed;
use super::receive::{self, AdmittedWrite};
use crate::service::{Error, RequestContext};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_store::access::ALL;
use balsa_store::command::{CommandResult, Compact, Operation, Permission};
use balsa_wire::history::{CompactAnswer, CompactRequest};

/// `POST /v1/compact`: discards the history before a revision.
pub(super) async fn compact(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let AdmittedWrite { body, request_id, permit: _permit } =
        receive::read_write(&context, &head, body, body::SMALL_BYTES).await?;
    let CompactRequest { revision } = body::parse(&body, "{\"revision\": N}")?;
    // Compacting at a future revision would discard all history, and is most likely a mistake.
    context.confirm_read().await?;
    let newest = context.view_for(Permission::Admin, ALL)?.revision();
    if revision > newest {
        return Err(Error::FutureRevision { wanted: revision, newest }.into());
    }
    let (applied, replayed) = context.write(request_id, Operation::Compact(Compact::at(revision))).await?;
    let CommandResult::Compacted(done) = applied else {
        return Err(Error::from_reply(applied, replayed).into());
    };
    Ok((Replayed(replayed), Json(CompactAnswer { oldest_revision: done.revision })).into_response())
}
