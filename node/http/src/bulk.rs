//! `POST /v1/bulk`: a compare-and-swap of up to 10,000 keys at one revision.

use crate::body::{self, BodyError};
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::{Replayed, Revision};
use crate::{receive, txn};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_engine::limit::Limit;
use balsa_engine::request::WriteError;
use balsa_service::{Consistency, Error, KeyInterval, RequestContext, TXN_BYTES_MAX};
use balsa_store::command::{self, Bulk, BulkChange, Operation, Permission, PutDone, Unchanged};
use balsa_wire::bulk::{self as wire, BulkAnswer, BulkRequest};
use balsa_wire::txn::PutOp;
use prost::Message;

/// The size limit of a request body, which leaves room for base64 and the JSON around the changes.
const BODY_BYTES_MAX: usize = 2 * wire::BYTES;

const _: () = assert!(wire::CHANGES_MAX == command::BULK_CHANGES_MAX && wire::BYTES == command::BULK_BYTES);

/// Handles `POST /v1/bulk`, which applies or checks a bulk write.
pub(crate) async fn post(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let limits = context.limits();
    let bytes_max = BODY_BYTES_MAX.min(limits.write_bytes_in_flight / 2).max(txn::body_bytes_max(limits));
    let write = receive::admit_and_read_body(&context, &head, body, bytes_max).await?;

    let expected = r#"{"changes": [{"key": KEY, "revision": N, "value": JSON}], "unchanged"?: {"prefix": PREFIX, "since": N}}"#;
    let BulkRequest { changes, unchanged, dry_run, .. } = body::parse(&write.body, expected)?;
    let changes = changes.into_iter().enumerate().map(|(at, change)| parse_change(&context, at, change));
    let mut bulk = Bulk { changes: changes.collect::<Result<_, _>>()?, unchanged: None };
    bulk.check().map_err(txn::rejected)?;

    if let Some(unchanged) = unchanged {
        bulk.unchanged = Some(advance(&context, unchanged).await?);
    }
    if bulk.encoded_len() > TXN_BYTES_MAX {
        return Err(BodyError::TooLarge {
            limit: Limit::EntryBytes,
            what: "sum of all keys and values",
            limit_bytes: TXN_BYTES_MAX,
        }
        .into());
    }

    if dry_run {
        return Ok(Json(check_without_writing(&context, bulk).await?).into_response());
    }

    // A write that only requires keys to be absent changes nothing, and is not audited.
    let has_effect = bulk.changes.iter().any(|change| change.value.is_some() || change.revision != 0);
    let (done, replayed) =
        write.execute::<PutDone>(Operation::Bulk(bulk)).await.map_err(|error| match error {
            Error::PreconditionFailed { replayed, .. } => Error::KeysChanged { replayed },
            error => error,
        })?;
    if has_effect {
        context.audit_batch(head.operation().unwrap_or("bulk"), done.revision);
    }

    let mut response = BulkAnswer::default();
    response.revision = done.revision;
    Ok((Revision(done.revision), Replayed(replayed), Json(response)).into_response())
}

/// Performs a dry run, which checks the permissions, the quotas and the space, but not the conditions.
async fn check_without_writing(context: &RequestContext, bulk: Bulk) -> Result<BulkAnswer, Error> {
    let needs_space = bulk.changes.iter().any(|change| change.value.is_some());
    let operation = Operation::Bulk(bulk);
    context.check_write(&operation).await?;
    context.confirm_read().await?;
    let quotas = context.quota_effects(operation).await?;

    if needs_space && let Some(why) = context.status().storage_full.clone() {
        return Err(WriteError::StorageFull { why }.into());
    }

    let mut response = BulkAnswer::default();
    response.quotas = quotas;
    response.revision = context.service.revision();
    response.space = context.service.history_space().map(|space| space.above(response.revision));
    Ok(response)
}

/// Validates the change at position `at` of a request, and converts it to its form in the log.
fn parse_change(context: &RequestContext, at: usize, change: wire::BulkChange) -> Result<BulkChange, Error> {
    let wire::BulkChange { key, revision, value, value_base64, content_type, delete, .. } = change;
    let invalid = |field: &str, why: String| Error::Txn { path: format!("/changes/{at}{field}"), why };

    if !delete {
        let put = txn::parse_put(context, PutOp { key, value, value_base64, content_type, lease: None })
            .map_err(|(path, why)| invalid(path.trim_start_matches("/put"), why))?;
        return Ok(BulkChange {
            key: put.key,
            revision,
            value: Some(put.value),
            content_type: put.content_type,
            keep_lease: true,
        });
    }

    if value.is_some() || value_base64.is_some() || content_type.is_some() {
        return Err(invalid("", "a deletion has no value".to_owned()));
    }
    context.check_key(&key).map_err(|error| invalid("/key", error.to_string()))?;
    Ok(BulkChange { key: key.into(), revision, ..BulkChange::default() })
}

/// Returns an equivalent condition with the latest possible revision. This node searches the history, so that
/// applying the write does not hold up all members for that long.
async fn advance(context: &RequestContext, condition: wire::Unchanged) -> Result<Unchanged, Error> {
    let range = KeyInterval::from_prefix(&condition.prefix);
    let view = context.read(Consistency::Linearizable, Permission::Read, range.scope()).await?.into_view();

    let unchanged = Unchanged { start: range.start, end: range.end, since: condition.since };
    context
        .read_history(move || {
            let since = view.unchanged_until(&unchanged)?.unwrap_or(unchanged.since);
            Ok(Unchanged { since, ..unchanged })
        })
        .await
}
