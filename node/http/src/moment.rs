//! Resolution of the query parameters `revision` and `at` to a revision.

use crate::error::HttpError;
use crate::query::Query;
use balsa_service::{AuthorizedView, RequestContext};
use balsa_shell::timeline;
use balsa_store::{KeyRange, Stamp, View};
use balsa_wire::time::Moment;

/// Returns the past revision that `?revision` or `?at` selects for `keys`.
pub(crate) async fn revision_to_read(
    context: &RequestContext,
    current: &AuthorizedView<'_>,
    query: &Query,
    keys: KeyRange<'_>,
) -> Result<Option<u64>, HttpError> {
    match (query.revision, query.at) {
        (revision, None) => Ok(revision),
        (None, Some(Moment::Revision(revision))) => Ok(Some(revision)),
        // Boxed so that this rare path does not enlarge every read's future.
        (None, Some(Moment::Time(ms))) => {
            let history = current.view().clone().with_kept_history(keys);
            Ok(Some(Box::pin(stamp_at(context, history, ms)).await?.revision))
        }
        (Some(_), Some(_)) => Err(HttpError::Parameters("use either `revision` or `at`")),
    }
}

/// Returns the revision that was current at a time, with its stamp.
pub(crate) async fn stamp_at(context: &RequestContext, view: View, unix_ms: u64) -> Result<Stamp, HttpError> {
    let oldest = view.compacted_revision();
    let found = context.read_history(move || Ok(timeline::stamp_at(&view, unix_ms)?)).await?;
    found.map_err(|coverage| HttpError::TimeNotCovered { coverage, oldest })
}
