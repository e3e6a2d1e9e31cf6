//! History: `?revision=N` on reads of a key, and `POST /v1/compact`.

use super::answer::Answer;
use super::body;
use super::call::{Asked, Call, WithBody};
use super::json::Writer;
use super::problem::{Failure, refusal};
use super::query;
use balsa_store::access::{ALL, Over};
use balsa_store::command::{Answer as Applied, Can, Compact, Operation, Value};
use balsa_store::{PastError, View};
use balsa_wire::history::CompactRequest;

/// The value of a key at a revision. Waits if the revision is in the future.
pub(super) async fn value_at(
    call: &Call,
    key: &str,
    revision: u64,
) -> Result<(View, Option<Value>), Failure> {
    let view = reached(call, revision, Over::One(key.as_bytes())).await?;
    let (past, key) = (view.clone(), key.to_owned());
    let found = read(call, move || past.get_at(key.as_bytes(), revision)).await?;
    Ok((view, found))
}

/// A state that has reached `revision`, for a caller that may read this. Waits for it until the deadline.
pub(super) async fn reached(call: &Call, revision: u64, over: Over<'_>) -> Result<View, Failure> {
    let reached = |view: View| (view.revision() >= revision).then_some(view);
    let published = call.state.hub.published().listen();
    let view = call.wait_for(call.deadline(), || published.next(), reached).await;
    view.ok_or_else(|| Failure::FutureRevision { wanted: revision, newest: call.state.view().revision() })?;
    call.view_for(Can::Read, over)
}

/// Reads history, on a separate thread that may block. The number of such reads is limited.
pub(super) async fn read<T: Send + 'static>(
    call: &Call,
    read: impl FnOnce() -> Result<T, PastError> + Send + 'static,
) -> Result<T, Failure> {
    let read = call.state.past_reads.read_by(call.deadline(), read).await?;
    read.map_err(|error| match error {
        PastError::Compacted { oldest } => Failure::Compacted { oldest },
        PastError::Future { newest } => Failure::FutureRevision { wanted: newest + 1, newest },
        PastError::Store(error) => Failure::Store(error.to_string()),
    })
}

/// `POST /v1/compact`: discards what is needed only for revisions below the given one.
pub(super) async fn compact(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    query::parse(call.parts.uri.query(), &[])?;
    call.refuse_conditions()?;
    let Asked { body, request, admitted: _place } = call.read_write(&mut body, body::SMALL_BYTES).await?;
    let CompactRequest { revision } = body::members(&body, "{\"revision\": N}")?;
    // A revision in the future would discard all history, and is most likely a mistake.
    call.confirm_read().await?;
    let newest = call.view_for(Can::Admin, ALL)?.revision();
    if revision > newest {
        return Err(Failure::FutureRevision { wanted: revision, newest });
    }
    let (applied, replayed) = call.write(request, Operation::Compact(Compact::at(revision))).await?;
    let Applied::Compacted(done) = applied else {
        return Err(refusal(applied, replayed));
    };
    let mut json = Writer::with_capacity(40);
    let mut answer = Answer::json(json.raw("{\"oldest_revision\":").number(done.revision).raw("}").finish());
    answer.replayed = replayed;
    Ok(answer)
}
