//! Undo: reverts one batch of the keys that a set of revisions changed, and keeps all other writes.
//!
//! The store plans a batch. This module checks that the batch leaves the history which the rest of the
//! recovery needs, and writes it with compare-and-swap.

use super::WriteOptions;
use crate::auth::access_error::AccessError;
use crate::context::{Consistency, RequestContext};
use crate::error::Error;
use crate::read::key_interval::KeyInterval;
use balsa_engine::request::WriteError;
use balsa_store::access::Scope;
use balsa_store::command::{CommandResult, Operation, Permission, Txn};
use balsa_store::{Revert, RevertAction, RevertBatch, RevertPosition};
use balsa_wire::bulk::StoreSpace;
use balsa_wire::history::UndoAnswer;
use balsa_wire::revisions::Revisions;
use std::ops::Bound;
use std::sync::Arc;

/// A validated request for one batch of an undo.
pub struct Undo {
    /// The revisions to undo.
    pub revisions: Revisions,
    /// With `revision`, the one revision whose keys this request reverts.
    pub only: Option<u64>,
    /// The keys whose changes are undone.
    pub span: KeyInterval,
    /// Whether the request names one key, and no range.
    pub is_one_key: bool,
    /// Whether keys with a lease are reverted too.
    pub include_leased: bool,
    /// Whether this is the undo's first batch.
    pub is_first: bool,
    /// The position at which this batch begins.
    pub from: RevertPosition,
    /// In a dry run, the space that the earlier batches would have taken.
    pub planned_bytes: u64,
    /// Whether the batch is only planned.
    pub dry_run: bool,
    /// Whether a conflict keeps the whole batch from being written.
    pub all_or_nothing: bool,
}

impl Undo {
    fn first_revision(&self) -> u64 {
        self.revisions.ranges().first().map_or(0, |first| *first.start())
    }

    fn scope(&self) -> Scope<'_> {
        if self.is_one_key { Scope::One(&self.span.start) } else { self.span.scope() }
    }
}

/// A batch that was written, or that a dry run has checked.
pub struct UndoBatch {
    /// The changes of the batch.
    pub plan: RevertBatch,
    /// The parts of the response that do not follow from the other fields.
    pub response: UndoAnswer,
    /// In a dry run, the error for a permission that the write would lack.
    pub denied: Option<AccessError>,
    /// In a dry run, the space that this batch and the earlier ones would take.
    pub planned_bytes: u64,
}

impl RequestContext {
    /// Plans a batch, and checks its permissions, quotas and space without writing it.
    pub async fn preview_undo(&self, undo: &Arc<Undo>) -> Result<UndoBatch, Error> {
        let (mut batch, mut response) = plan(self, undo, None).await?;
        let space_check = check_space(self, undo, &batch).await;

        // A missing permission is only predicted, so that a reader can see what an undo would do.
        let mut denied = None;
        if let Some(operation) = batch.write.take() {
            match self.check_write(&operation).await {
                Err(Error::Access(error)) => denied = Some(error),
                Err(error) => return Err(error),
                Ok(()) => response.quotas = self.quota_effects(operation).await?,
            }
        }
        response.drops_history_to = space_check?;

        response.writes = Some(batch.changes);
        let planned_bytes = undo.planned_bytes + batch.stored_bytes;
        Ok(UndoBatch { plan: batch, response, denied, planned_bytes })
    }

    /// Plans a batch and writes it with compare-and-swap. After a conflict, plans it again. `options_of`
    /// returns the options of each attempt, counted from 0.
    pub async fn execute_undo<'a>(
        &self,
        undo: &Arc<Undo>,
        options_of: impl Fn(u64) -> WriteOptions<'a>,
    ) -> Result<UndoBatch, Error> {
        let mut written = Revisions::default();
        // Each conflict removes a key from the write, and only earlier attempts can be replayed, so this loop
        // ends.
        for attempt in 0.. {
            let (mut batch, mut response) = plan(self, undo, written.last()).await?;
            response.drops_history_to = check_space(self, undo, &batch).await?;

            let is_left_alone = |action| matches!(action, RevertAction::ChangedSince | RevertAction::Leased);
            let is_incomplete =
                undo.all_or_nothing && batch.keys.iter().any(|(_, action)| is_left_alone(*action));
            if is_incomplete {
                batch.write = None;
            }

            // Even without a write, a retry must learn what its earlier attempts have written.
            let options = options_of(attempt);
            let operation = batch
                .write
                .take()
                .or_else(|| options.request_id.is_some().then(|| Operation::Txn(Txn::default())));
            if let Some(operation) = operation {
                // Automatic compaction spares the history that the remaining batches need.
                let oldest_needed = batch.next.as_ref().map(|next| next.oldest).filter(|oldest| *oldest > 0);
                let (result, replayed) =
                    self.write(operation, WriteOptions { reverts: oldest_needed, ..options }).await?;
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
                    self.audit_batch("undo", revision);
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
            return Ok(UndoBatch { plan: batch, response, denied: None, planned_bytes: 0 });
        }
        Err(Error::UnexpectedReply)
    }
}

/// Plans the batch on the current state. Also returns the parts of the response that the batch does not
/// determine.
async fn plan(
    context: &RequestContext,
    undo: &Arc<Undo>,
    attempted_at: Option<u64>,
) -> Result<(RevertBatch, UndoAnswer), Error> {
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
        let revert =
            Revert { revisions, only: undo.only, keys, include_leased: undo.include_leased, attempted_at };
        let batch = view.plan_revert(revert, &undo.from)?;

        let mut response = UndoAnswer::default();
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
