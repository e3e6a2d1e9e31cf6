//! `GET /v1/backup`: a streaming download of the whole store. If the stream fails, hyper breaks the
//! connection, so an incomplete backup never looks complete.

use crate::conditions;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::Revision;
use crate::request_id;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::{BackupEnding, RequestContext};
use balsa_wire::{backup, header};
use hyper::header::{CONTENT_DISPOSITION, CONTENT_TYPE, HeaderName};

const BACKUP_REVISION: HeaderName = HeaderName::from_static(header::BACKUP_REVISION);

/// Handles `GET /v1/backup`, which streams a backup of the store.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    head.query(&[])?;
    conditions::check_without_etag(&head.headers)?;
    request_id::reject(&head.headers)?;

    let (backup::Header { cluster, revision, .. }, stream) =
        context.start_backup(BackupEnding::EndFrame).await?;
    let headers = [
        (CONTENT_TYPE, backup::CONTENT_TYPE.to_owned()),
        (BACKUP_REVISION, revision.to_string()),
        (CONTENT_DISPOSITION, format!("attachment; filename=\"balsa-{cluster}-{revision}.backup\"")),
    ];
    Ok((Revision(revision), headers, Body::from_stream(stream)).into_response())
}
