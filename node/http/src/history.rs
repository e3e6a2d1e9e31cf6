//! The HTTP endpoints for the store's history: revision summaries, revision lookup by time, and compaction.

use crate::body;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::Replayed;
use crate::moment::stamp_at;
use crate::query::{self, Events, Query};
use crate::receive;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::{Consistency, Error, KeyInterval, RequestContext};
use balsa_store::access::{ALL, Scope};
use balsa_store::command::{Compact, CompactKept, Operation, Permission};
use balsa_store::{Stamp, Summary};
use balsa_wire::history::{CompactAnswer, CompactRequest, HistoryPage, RevisionSummary, RevisionTime};
use balsa_wire::time::Moment;

/// The default and the maximum number of revisions in a page.
const PAGE_REVISIONS: usize = 250;

/// `GET /v1/history`: summarizes the revisions that changed a key or a prefix, newest first.
pub(crate) async fn list(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let Query { key, prefix, since, until, events, limit, .. } = head.query(query::HISTORY)?;
    let span = match (&key, prefix) {
        (Some(key), None) => {
            context.check_key(key)?;
            KeyInterval::of_key(key)
        }
        (None, prefix) => KeyInterval::from_prefix(&prefix.unwrap_or_default()),
        (Some(_), Some(_)) => return Err(HttpError::Parameters("use either `key` or `prefix`")),
    };

    let scope = key.as_ref().map_or(span.scope(), |key| Scope::One(key.as_bytes()));
    let view = context
        .read(Consistency::Linearizable, Permission::Read, scope)
        .await?
        .into_view()
        .with_kept_history(span.bounds());

    let limit = limit.map_or(PAGE_REVISIONS, |limit| limit.min(PAGE_REVISIONS as u64) as usize);
    let wanted = move |summary: &Summary| match events {
        None => true,
        Some(Events::Puts) => summary.put > 0,
        Some(Events::Deletes) => summary.deleted > 0,
    };
    let read = move || {
        let after = match since {
            None => 0,
            Some(Moment::Revision(revision)) => revision,
            Some(Moment::Time(ms)) => {
                view.revision_at(ms.saturating_sub(1))?.map_or(0, |stamp| stamp.revision)
            }
        };
        let oldest = view.compacted_revision();
        let newest = view.revision();
        let last = until.unwrap_or(newest).clamp(oldest, newest);
        let page = view.summaries(after.max(oldest), last, span.bounds(), limit, wanted)?;

        // A time before the timeline selects all revisions, of which some may have an earlier time.
        let is_earlier = |stamp: &Stamp| matches!(since, Some(Moment::Time(ms)) if stamp.unix_ms < ms);
        let recent = page.items.into_iter().filter(|item| !item.stamp.as_ref().is_some_and(is_earlier));
        let revisions = recent.map(to_wire).collect();
        Ok(HistoryPage { revisions, next: page.next, compacted: (after < oldest).then_some(oldest) })
    };
    Ok(Json(context.read_history(read).await?).into_response())
}

fn to_wire(Summary { revision, stamp, put, deleted, keys }: Summary) -> RevisionSummary {
    let (time_ms, author) = stamp.map(|stamp| (stamp.unix_ms, stamp.author.to_string())).unzip();
    let keys = keys.iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect();
    RevisionSummary { revision, time_ms, author, put, deleted, keys }
}

/// `GET /v1/revision`: returns the revision at a time, or the time of a revision. It names no author, because
/// the caller may lack access to the revision's keys. With `key`, it also searches the history that is kept
/// for that key.
pub(crate) async fn revision(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    let Query { at, key, .. } = head.query(query::REVISION)?;
    context.confirm_read().await?;
    let view = match key {
        Some(key) => context
            .view_for(Permission::Read, Scope::One(key.as_bytes()))?
            .into_view()
            .with_kept_history(KeyInterval::of_key(&key).bounds()),
        None => context.view_for(Permission::Anything, Scope::Any)?.into_view(),
    };

    let oldest = view.compacted_revision();
    let newest = view.revision();
    let revision = match at {
        None => newest,
        Some(Moment::Revision(wanted)) if wanted > newest => {
            return Err(Error::FutureRevision { wanted, newest }.into());
        }
        Some(Moment::Revision(wanted)) if wanted < oldest => return Err(Error::Compacted { oldest }.into()),
        Some(Moment::Revision(wanted)) => wanted,
        Some(Moment::Time(ms)) => {
            let Stamp { revision, unix_ms, .. } = stamp_at(&context, view, ms).await?;
            return Ok(Json(RevisionTime { revision, time_ms: Some(unix_ms) }).into_response());
        }
    };

    let stamp = context.read_history(move || Ok(view.stamp(revision)?)).await?;
    Ok(Json(RevisionTime { revision, time_ms: stamp.map(|stamp| stamp.unix_ms) }).into_response())
}

/// `POST /v1/compact`: discards the history before a revision. Of the prefixes that keep theirs, only
/// `prefix` is included.
pub(crate) async fn compact(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let prefix = head.query(query::PREFIX)?.prefix;
    head.reject_conditions()?;
    let write = receive::admit_and_read_body(&context, &head, body, body::SMALL_BYTES).await?;
    let CompactRequest { revision } = body::parse(&write.body, "{\"revision\": N}")?;

    // Compacting at a future revision would discard all history, and is most likely a mistake.
    context.confirm_read().await?;
    let view = context.view_for(Permission::Admin, ALL)?.into_view();
    let newest = view.revision();
    if revision > newest {
        return Err(Error::FutureRevision { wanted: revision, newest }.into());
    }

    let operation = match prefix {
        None => Operation::Compact(Compact::at(revision)),
        Some(prefix) => {
            let kept = view.prefix_rules().all().get(prefix.as_bytes()).and_then(|state| state.kept);
            let kept = kept.ok_or(HttpError::Parameters(
                "`prefix` must be that of a rule that keeps history; `balsa prefix list` shows them",
            ))?;
            context.audit_change(format!("compacted the history of {prefix:?}"));
            Operation::CompactKept(CompactKept { id: kept.id, revision })
        }
    };

    // A view would keep the compacted data in use.
    drop(view);
    let (done, replayed) = write.execute::<Compact>(operation).await?;
    Ok((Replayed(replayed), Json(CompactAnswer { oldest_revision: done.revision })).into_response())
}
