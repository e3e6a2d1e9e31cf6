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
use balsa_wire::bulk::StoreSpace;
use balsa_wire::history::{RevertAnswer, RevertRequest};
use balsa_wire::revisions::Revisions;
use std::ops::Bound;
use std::sync::Arc;

/// The maximum size of a request, which suffices for 50,000 separate revisions.
const BODY_BYTES_MAX: usize = 1 << 20;

/// A validated request.
struct Undo {
    revisions: Revisions,
    /// With `revision`, the one revision whose keys this request reverts.
    only: Option<u64>,
    span: KeyInterval,
    is_one_key: bool,
    include_leased: bool,
    /// Whether this is the undo's first batch.
    is_first: bool,
    /// The position at which this batch begins.
    from: RevertPosition,
    /// In a dry run, the space that the earlier batches would have taken.
    planned_bytes: u64,
    dry_run: bool,
    all_or_nothing: bool,
}

/// Handles `POST /v1/undo`.
pub(super) async fn post(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Json<RevertAnswer>, HttpError> {
    head.query(&[])?;
    head.reject_conditions()?;
    let write = receive::admit_and_read_body(&context, &head, body, BODY_BYTES_MAX).await?;
    let expected = r#"{"revisions": "2-4,7", "prefix"?: PREFIX, "cursor"?: CURSOR, "dry_run"?: true}"#;
    let undo = Arc::new(Undo::new(&context, body::parse(&write.body, expected)?)?);

    let response =
        if undo.dry_run { preview(&context, &undo).await? } else { execute(&context, &write, &undo).await? };
    Ok(Json(response))
}

/// Plans a batch, and checks its permissions, quotas and space without writing it.
async fn preview(context: &RequestContext, undo: &Arc<Undo>) -> Result<RevertAnswer, Error> {
    let (mut batch, mut response) = plan(context, undo).await?;
    let space_check = check_space(context, undo, &batch).await;

    // A missing permission is only predicted, so that a reader can see what an undo would do.
    if let Some(operation) = batch.write.take() {
        match context.check_write(&operation).await {
            Err(Error::Access(denied)) => response.denied = Some(denial(&denied)),
            Err(error) => return Err(error),
            Ok(()) => response.quotas = context.quota_effects(operation).await?,
        }
    }
    response.drops_history_to = space_check?;

    response.writes = Some(batch.changes);
    Ok(describe(&batch, undo.planned_bytes + batch.stored_bytes, response))
}

/// Plans a batch and writes it with compare-and-swap. After a conflict, plans it again.
async fn execute(
    context: &RequestContext,
    write: &receive::AdmittedWrite<'_>,
    undo: &Arc<Undo>,
) -> Result<RevertAnswer, Error> {
    let mut written = Revisions::default();
    // Each conflict removes a key from the write, and only earlier attempts can be replayed, so this loop
    // ends.
    for attempt in 0.. {
        let (mut batch, mut response) = plan(context, undo).await?;
        response.drops_history_to = check_space(context, undo, &batch).await?;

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
            // Automatic compaction spares the history that the remaining batches need.
            let oldest_needed = batch.next.as_ref().map(|next| next.oldest).filter(|oldest| *oldest > 0);
            let (result, replayed) = write.execute_part(attempt, operation, oldest_needed).await?;
            let revision = match result {
                CommandResult::Txn(done) if done.succeeded => {
                    (!done.results.is_empty()).then_some(done.revision)
                }
                CommandResult::Put(done) => Some(done.revision),
                // A key has changed since the batch was planned.
                CommandResult::Txn(_) | CommandResult::PreconditionFailed(_) => continue,
                other => return Err(Error::from_reply(other, replayed)),
            };

            if let Some(revision) = revision {
                written.insert(revision);
                context.audit_batch("undo", revision);
                response.revision = revision;
            }

            // The result belongs to an earlier attempt, so this plan has not been written.
            if replayed {
                continue;
            }
        }

        // If an earlier attempt has written the batch, the keys have changed only afterwards.
        if is_incomplete && written.is_empty() {
            return Err(Error::KeysChanged { replayed: false });
        }
        response.revisions = written;
        return Ok(describe(&batch, 0, response));
    }
    Err(Error::UnexpectedReply)
}

impl Undo {
    fn first_revision(&self) -> u64 {
        self.revisions.ranges().first().map_or(0, |first| *first.start())
    }

    /// Validates a request.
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

    fn scope(&self) -> Scope<'_> {
        if self.is_one_key { Scope::One(&self.span.start) } else { self.span.scope() }
    }
}

/// Plans the batch on the current state. Also returns the parts of the response that the batch does not
/// determine.
async fn plan(context: &RequestContext, undo: &Arc<Undo>) -> Result<(RevertBatch, RevertAnswer), Error> {
    let view = context
        .read(Consistency::Linearizable, Permission::Read, undo.scope())
        .await?
        .into_view()
        .with_kept_history(undo.span.bounds());

    let last = undo.revisions.last().unwrap_or_default();
    let newest = view.revision();
    if last > newest {
        return Err(Error::FutureRevision { wanted: last, newest });
    }

    let undo = Arc::clone(undo);
    let read = move || {
        let revisions = undo.revisions.ranges();
        let keys = undo.span.bounds();
        let revert = Revert { revisions, only: undo.only, keys, include_leased: undo.include_leased };
        let batch = view.plan_revert(revert, &undo.from)?;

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

/// Fails if the cluster would make room for a batch by dropping history that the recovery needs. Otherwise,
/// returns the revision up to which it drops older history for the undo so far, if it does.
async fn check_space(
    context: &RequestContext,
    undo: &Arc<Undo>,
    batch: &RevertBatch,
) -> Result<Option<u64>, Error> {
    if batch.stored_bytes == 0 {
        return Ok(None);
    }
    let Some(space) = context.service.history_space() else { return Ok(None) };

    let needed_bytes = undo.planned_bytes.saturating_add(batch.stored_bytes);
    let excess_bytes = space.excess_after(needed_bytes);
    let dropped_to = space.history.revision_that_frees(excess_bytes, u64::MAX);
    let dropped_bytes = dropped_to.map_or(0, |revision| space.history.reclaimable_bytes(revision));
    let newest_droppable = newest_droppable(context, undo, excess_bytes.max(dropped_bytes)).await?;

    // The reserve is for the writers that take space between the dry run and the last batch.
    let StoreSpace { free_bytes, reserve_bytes, .. } = space.above(newest_droppable);
    let is_single_batch = undo.is_first && batch.next.is_none();
    let reserved_bytes = match (is_single_batch, undo.is_first || undo.dry_run) {
        (true, _) => space.capacity_bytes - space.target_bytes,
        (false, true) => reserve_bytes,
        (false, false) => 0,
    };
    let free_bytes = free_bytes.saturating_sub(reserved_bytes);

    // The keys alone fill such a store, so the undo's history is not the cause.
    if let Some(why) = context.status().storage_full.clone() {
        return Err(WriteError::StorageFull { why }.into());
    }
    if needed_bytes > free_bytes {
        let before = newest_droppable.min(undo.first_revision().saturating_sub(1));
        let why = format!(
            "the undo needs more than the {free_bytes} bytes that the store can take without dropping the history that it \
             restores from; raise quota_bytes or add disk space. Or save that history with `balsa backup history.backup`, \
             and only then free it with `balsa compact {}`, which ends every undo. \
             `balsa export PREFIX --from history.backup --at {before}` then reads the old values",
            space.history.revision
        );
        return Err(WriteError::StorageFull { why }.into());
    }
    Ok(space.history.revision_that_frees(excess_bytes, newest_droppable))
}

/// Returns the newest revision that can be compacted without harm to a recovery. If history is about to be
/// dropped, the recovery includes the earlier batches of the operation that is undone, whatever their keys.
async fn newest_droppable(
    context: &RequestContext,
    undo: &Arc<Undo>,
    dropped_bytes: u64,
) -> Result<u64, Error> {
    let view = context.view();
    let first = undo.first_revision();
    let is_compacted = first <= view.compacted_revision();

    // A prefix rule takes over the dropped history, but only within its size.
    if view
        .kept_history_room(undo.span.bounds())
        .is_some_and(|room_bytes| is_compacted || dropped_bytes <= room_bytes)
    {
        return Ok(u64::MAX);
    }
    if dropped_bytes == 0 || is_compacted {
        return Ok(first.saturating_sub(1));
    }

    let all_keys = (Bound::Unbounded, Bound::Unbounded);
    let related = context.read_history(move || view.related_revisions(&[first..=first], all_keys)).await?;
    Ok(related.into_iter().fold(first, u64::min) - 1)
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
