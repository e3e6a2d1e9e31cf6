//! `POST /v1/undo`: reverts one batch of the keys that a set of revisions changed, and keeps all other
//! writes.

use super::error::{HttpError, denial};
use super::extract::RequestHead;
use super::page::Cursor;
use super::range::KeyInterval;
use super::{body, receive};
use crate::service::{Consistency, Error, RequestContext};
use axum::Json;
use axum::body::Body;
use balsa_engine::request::WriteError;
use balsa_store::access::Scope;
use balsa_store::command::{CommandResult, Operation, Permission, Txn};
use balsa_store::{Revert, RevertAction, RevertBatch, RevertPosition};
use balsa_wire::history::{RevertAnswer, RevertRequest};
use balsa_wire::revisions::Revisions;
use std::sync::Arc;

/// The maximum size of a request, which suffices for 50,000 separate revisions.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A validated request.
struct Undo {
    revisions: Revisions,
    only: Option<u64>,
    span: KeyInterval,
    is_one_key: bool,
    include_leased: bool,
    is_first: bool,
    from: RevertPosition,
    /// In a dry run, the space that the earlier batches would have taken.
    planned_bytes: u64,
    dry_run: bool,
    all_or_nothing: bool,
}

pub(super) async fn post(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Json<RevertAnswer>, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let write = receive::read_write(&context, &head, body, BODY_BYTES_MAX).await?;
    let expected = r#"{"revisions": "2-4,7", "prefix"?: PREFIX, "cursor"?: CURSOR, "dry_run"?: true}"#;
    let undo = Arc::new(Undo::new(&context, body::parse(&write.body, expected)?)?);
    let mut written = Revisions::default();
    // Each conflict removes a key from the write, and only earlier attempts can be replayed, so this loop
    // ends.
    for attempt in 0.. {
        let (mut batch, mut response) = plan(&context, &undo).await?;
        let has_room = check_space(&context, &undo, &batch);
        if undo.dry_run {
            if let Some(operation) = batch.write.take() {
                match context.check_write(&operation).await {
                    Err(Error::Access(denied)) => response.denied = Some(denial(&denied)),
                    Err(error) => return Err(error.into()),
                    Ok(()) => response.quotas = context.quota_effects(operation).await?,
                }
            }
            has_room?;
            response.writes = Some(batch.changes);
            return Ok(Json(describe(&batch, undo.planned_bytes + batch.stored_bytes, response)));
        }
        has_room?;
        let is_left_alone = |action| matches!(action, RevertAction::ChangedSince | RevertAction::Leased);
        let is_incomplete =
            undo.all_or_nothing && batch.keys.iter().any(|(_, action)| is_left_alone(*action));
        if is_incomplete {
            batch.write = None;
        }
        // Even without a write, a retry must learn what its earlier attempts have written.
        let operation =
            batch.write.take().or_else(|| write.request_id.is_some().then(|| Operation::Txn(Txn::default())));
        if let Some(operation) = operation {
            let needs = batch.next.as_ref().map(|next| next.oldest).filter(|oldest| *oldest > 0);
            let (result, replayed) = write.execute_part(attempt, operation, needs).await?;
            let revision = match result {
                CommandResult::Txn(done) if done.succeeded => {
                    (!done.results.is_empty()).then_some(done.revision)
                }
                CommandResult::Put(done) => Some(done.revision),
                CommandResult::Txn(_) | CommandResult::PreconditionFailed(_) => continue,
                other => return Err(Error::from_reply(other, replayed).into()),
            };
            if let Some(revision) = revision {
                written.insert(revision);
                context.audit_batch("undo", revision);
                response.revision = revision;
            }
            if replayed {
                continue;
            }
        }
        // If an earlier attempt has written the batch, the keys have changed only afterwards.
        if is_incomplete && written.is_empty() {
            return Err(Error::KeysChanged { replayed: false }.into());
        }
        response.revisions = written;
        return Ok(Json(describe(&batch, 0, response)));
    }
    Err(Error::UnexpectedReply.into())
}

impl Undo {
    fn new(context: &RequestContext, request: RevertRequest) -> Result<Undo, HttpError> {
        let RevertRequest {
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
        if revisions.is_empty() == only.is_none() || only.is_none() && !along_with.is_empty() {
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
        let (from, planned_bytes) = match &cursor {
            None => Default::default(),
            Some(text) => parse_cursor(text)
                .filter(|(from, _)| from.oldest == 0 || revisions.contains(from.oldest))
                .filter(|(from, _)| {
                    revisions.contains(from.revision) && (from.key.is_empty() || span.contains(&from.key))
                })
                .ok_or(HttpError::Parameters("invalid `cursor`; use the one from the previous response"))?,
        };
        let (is_one_key, is_first) = (key.is_some(), cursor.is_none());
        Ok(Undo {
            revisions,
            only,
            span,
            is_one_key,
            include_leased,
            is_first,
            from,
            planned_bytes,
            dry_run,
            all_or_nothing,
        })
    }

    fn scope(&self) -> Scope<'_> {
        if self.is_one_key { Scope::One(&self.span.start) } else { self.span.scope() }
    }
}

/// Plans the batch on the current state. Also returns the parts of the response that the batch does not
/// determine.
async fn plan(context: &RequestContext, undo: &Arc<Undo>) -> Result<(RevertBatch, RevertAnswer), Error> {
    context.prepare_read(Consistency::Linearizable, Permission::Read, undo.scope()).await?;
    let (view, undo) = (
        context.view_for(Permission::Read, undo.scope())?.with_kept_history(undo.span.bounds()),
        Arc::clone(undo),
    );
    let (last, newest) = (undo.revisions.last().unwrap_or_default(), view.revision());
    if last > newest {
        return Err(Error::FutureRevision { wanted: last, newest });
    }
    let read = move || {
        let (revisions, keys) = (undo.revisions.ranges(), undo.span.bounds());
        let batch = view.plan_revert(
            Revert { revisions, only: undo.only, keys, include_leased: undo.include_leased },
            &undo.from,
        )?;
        let mut response = RevertAnswer::default();
        response.revision = newest;
        if undo.is_first && !undo.is_one_key {
            let related = view.related_revisions(revisions, keys)?.into_iter();
            response.related =
                related.filter(|other| !undo.revisions.contains(*other)).map(|other| other..=other).collect();
        }
        Ok((batch, response))
    };
    context.read_history(read).await
}

/// Fails if a batch would not fit. A revert of several batches must not fill the store, because the cluster
/// would then make room by compacting the history that the other batches need.
fn check_space(context: &RequestContext, undo: &Undo, batch: &RevertBatch) -> Result<(), Error> {
    if batch.stored_bytes == 0 {
        return Ok(());
    }
    let oldest = undo.revisions.ranges().first().map_or(0, |first| first.start().saturating_sub(1));
    let space = context.service.space_above(oldest);
    // A running undo may use the reserve, because other writers have taken space since its dry run.
    let is_running = !undo.is_first && !undo.dry_run;
    let free_bytes = space.map_or(u64::MAX, |space| {
        space.free_bytes.saturating_sub(if is_running { 0 } else { space.reserve_bytes })
    });

    let has_several_batches = !undo.is_first || batch.next.is_some();
    let problem = if has_several_batches && undo.planned_bytes.saturating_add(batch.stored_bytes) > free_bytes
    {
        format!(
            "the undo needs more than the {free_bytes} bytes that the store can safely take; raise quota_bytes or add disk space"
        )
    } else if let Some(why) = context.status().storage_full.clone().filter(|_| undo.dry_run) {
        why
    } else {
        return Ok(());
    };
    Err(WriteError::StorageFull { why: problem }.into())
}

/// Adds the keys and the cursor to `response`.
fn describe(batch: &RevertBatch, planned_bytes: u64, mut response: RevertAnswer) -> RevertAnswer {
    response.cursor = batch.next.as_ref().map(|RevertPosition { oldest, revision, key }| {
        format!("{oldest}.{planned_bytes}.{}", Cursor { revision: *revision, key: key.clone() }.text())
    });
    for (key, action) in &batch.keys {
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
