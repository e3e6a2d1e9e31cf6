//! `POST /v1/undo`: reverts one batch of the keys that a set of revisions changed, and keeps all other
//! writes.

use crate::error::{HttpError, denial};
use crate::extract::RequestHead;
use crate::page::Cursor;
use crate::{body, receive};
use axum::Json;
use axum::body::Body;
use balsa_service::{KeyInterval, RequestContext, Undo, UndoBatch};
use balsa_store::{RevertAction, RevertPosition};
use balsa_wire::history::{UndoAnswer, UndoRequest};
use std::sync::Arc;

/// The maximum size of a request, which suffices for 50,000 separate revisions.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Handles `POST /v1/undo`.
pub(crate) async fn post(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Json<UndoAnswer>, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let write = receive::admit_and_read_body(&context, &head, body, BODY_BYTES_MAX).await?;
    let expected = r#"{"revisions": "2-4,7", "prefix"?: PREFIX, "cursor"?: CURSOR, "dry_run"?: true}"#;
    let undo = Arc::new(validate(&context, body::parse(&write.body, expected)?)?);

    let batch = if undo.dry_run {
        context.preview_undo(&undo).await?
    } else {
        context.execute_undo(&undo, |attempt| write.options_of_part(attempt)).await?
    };
    Ok(Json(describe(batch)))
}

/// Validates a request.
fn validate(context: &RequestContext, request: UndoRequest) -> Result<Undo, HttpError> {
    let UndoRequest {
        mut revisions,
        revision: only,
        along_with,
        prefix,
        key,
        include_leased,
        cursor,
        dry_run,
        all_or_nothing,
        ..
    } = request;
    let invalid = |why: &str| Err(HttpError::Field(why.to_owned()));

    let is_valid_selection = match only {
        Some(_) => revisions.is_empty(),
        None => !revisions.is_empty() && along_with.is_empty(),
    };
    if !is_valid_selection {
        return invalid("use either `revisions`, or `revision` and `along_with`");
    }
    if only == Some(0) || along_with.contains(&0) {
        return invalid("`revision` must be 1 or greater");
    }
    let earlier = along_with.into_iter().filter(|other| Some(*other) < only);
    revisions.extend(earlier.chain(only).map(|revision| revision..=revision));

    let span = match &key {
        Some(_) if !prefix.is_empty() => return invalid("use either `key` or `prefix`"),
        Some(key) => {
            context.check_key(key)?;
            KeyInterval::of_key(key)
        }
        None => KeyInterval::from_prefix(&prefix),
    };

    // Only `span` is authorized, so a cursor with a key outside of it would disclose other keys.
    let belongs_to_request = |from: &RevertPosition| {
        (from.oldest == 0 || revisions.contains(from.oldest))
            && revisions.contains(from.revision)
            && (from.key.is_empty() || span.contains(&from.key))
    };
    let (from, planned_bytes) = match &cursor {
        None => Default::default(),
        Some(text) => parse_cursor(text)
            .filter(|(from, _)| belongs_to_request(from))
            .ok_or(HttpError::Parameters("invalid `cursor`; use the one from the previous response"))?,
    };

    Ok(Undo {
        revisions,
        only,
        span,
        is_one_key: key.is_some(),
        include_leased,
        is_first: cursor.is_none(),
        from,
        planned_bytes,
        dry_run,
        all_or_nothing,
    })
}

/// Completes a batch's response with its keys and the cursor.
fn describe(batch: UndoBatch) -> UndoAnswer {
    let UndoBatch { plan, mut response, denied, planned_bytes } = batch;
    response.denied = denied.as_ref().map(denial);
    response.cursor = plan.next.as_ref().map(|RevertPosition { oldest, revision, key }| {
        format!("{oldest}.{planned_bytes}.{}", Cursor { revision: *revision, key: key.clone() }.text())
    });

    for (key, action) in &plan.keys {
        let list = match *action {
            RevertAction::Put => &mut response.put,
            RevertAction::Delete => &mut response.deleted,
            // An earlier attempt of this request has reverted the key.
            RevertAction::AlreadyReverted { revision, exists } if response.revisions.contains(revision) => {
                if exists {
                    &mut response.put
                } else {
                    &mut response.deleted
                }
            }
            RevertAction::AlreadyReverted { .. } => &mut response.already_reverted,
            RevertAction::ChangedSince => &mut response.changed_since,
            RevertAction::Leased => &mut response.leased,
        };
        list.push(String::from_utf8_lossy(key).into_owned());
    }
    response
}

/// Returns the position and the planned bytes in a cursor.
fn parse_cursor(text: &str) -> Option<(RevertPosition, u64)> {
    let (oldest, rest) = text.split_once('.')?;
    let (planned_bytes, rest) = rest.split_once('.')?;
    let Cursor { revision, key } = Cursor::parse(rest)?;
    Some((RevertPosition { oldest: oldest.parse().ok()?, revision, key }, planned_bytes.parse().ok()?))
}
