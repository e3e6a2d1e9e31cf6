//! `GET /v1/watch`: changes as server-sent events.
//!
//! A watch is a position in the store's revisions, and an endless answer that fetches the next events whenever the
//! connection can send more (`relay`). A client that does not read is disconnected after a while, and can continue from
//! history with `Last-Event-ID`.

use super::answer::Answer;
use super::answer_body::{AnswerBody, Pieces};
use super::call::Call;
use super::caller::Caller;
use super::conditions;
use super::problem::Failure;
use super::query::{self, Param, Query};
use super::sse;
use super::state::Shared;
use crate::watch::{Cursor, Filter, Keys, Next, Registration};
use balsa_store::PastError;
use balsa_store::access::{Over, end_of_prefix};
use balsa_store::command::Can;
use bytes::Bytes;
use futures_util::stream::unfold;
use hyper::StatusCode;
use hyper::header::{ACCEPT, CONNECTION, HeaderMap, HeaderName, HeaderValue};
use std::sync::Arc;

/// The last event that the client has received.
pub(super) const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The parameters of a watch.
pub(super) const PARAMS: &[Param] =
    &[Param::Key, Param::Prefix, Param::From, Param::Events, Param::Prev, Param::Until];

/// GET.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    let watch = open(&call).await;
    match watch {
        Err(failure) if failure.may_pass() && is_of_event_source(&call.parts.headers) => {
            call.state.count_refusal(&failure);
            let mut answer = come_again(&failure.to_string());
            // The next connection may lead to another node.
            answer.more.push((CONNECTION, HeaderValue::from_static("close")));
            Ok(answer)
        }
        watch => watch,
    }
}

async fn open(call: &Call) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), PARAMS)?;
    conditions::of_read_without_etag(&call.parts.headers)?;
    let filter = filter(call, &query)?;
    let span = span(&filter.keys);
    call.authorize(Can::Read, over(&span)).await?;
    let last_id = last_event_id(&call.parts.headers)?;
    let hub = call.state.hub.clone();
    let registration = hub.register(filter)?;
    // The first progress event must be true, so a quorum has to confirm it.
    call.confirm_read().await?;
    let view = call.view_for(Can::Read, over(&span))?;
    let newest = view.revision();
    let after = match (query.from.map(|from| from - 1), last_id) {
        (None, None) => newest,
        (from, last_id) => from.max(last_id).unwrap_or(newest),
    };
    let oldest = view.compacted_revision();
    if after < oldest {
        return Err(Failure::EventsCompacted { oldest });
    }
    let told = after.min(newest);
    let stream = Stream {
        state: Arc::clone(&call.state),
        cursor: registration.cursor(after),
        registration,
        caller: call.caller.judged_anew(&view),
        span,
        first: Some(sse::progress(told)),
        until: query.until,
        proofs_seen: None,
        told,
        has_ended: false,
    };
    let mut answer = Answer::new(StatusCode::OK);
    answer.content_type = Some(HeaderValue::from_static(sse::CONTENT_TYPE));
    answer.body = AnswerBody::Endless(Pieces::new(unfold(Box::new(stream), Stream::next)));
    answer.revision = newest;
    Ok(answer)
}

/// Whether the request comes from an `EventSource`, in a browser or a library.
fn is_of_event_source(headers: &HeaderMap) -> bool {
    let accepts = |accept: &str| accept.to_ascii_lowercase().contains(sse::CONTENT_TYPE);
    headers.get_all(ACCEPT).iter().any(|accept| accept.to_str().is_ok_and(accepts))
}

/// Tells an `EventSource` to come again, in place of a 503: it gives up for good at any status but 200 (WHATWG HTML standard,
/// section 9.2.3).
pub(super) fn come_again(why: &str) -> Answer {
    Answer::text(sse::CONTENT_TYPE, sse::come_again(why))
}

fn filter(call: &Call, query: &Query) -> Result<Filter, Failure> {
    let keys = match (&query.key, &query.prefix) {
        (Some(key), None) => {
            call.check_key(key)?;
            Keys::One(Bytes::copy_from_slice(key.as_bytes()))
        }
        (None, Some(prefix)) => {
            if !prefix.is_empty() {
                call.check_key(prefix)?;
            }
            Keys::Prefix(Bytes::copy_from_slice(prefix.as_bytes()))
        }
        _ => {
            return Err(Failure::Parameters("set either `key` or `prefix` (an empty prefix means all keys)"));
        }
    };
    let (puts, deletes) = match query.events {
        None => (true, true),
        Some(query::Events::Puts) => (true, false),
        Some(query::Events::Deletes) => (false, true),
    };
    Ok(Filter { keys, puts, deletes, prev: query.prev })
}

/// The last revision that the client has received.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, Failure> {
    let Some(id) = headers.get(LAST_EVENT_ID) else { return Ok(None) };
    let id = id.to_str().unwrap_or_default();
    if id.is_empty() {
        return Ok(None); // browsers send this before the first event
    }
    match id.parse() {
        Ok(revision) if id.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Some(revision)),
        _ => Err(Failure::LastEventId),
    }
}

/// A watcher's stream of events.
struct Stream {
    state: Arc<Shared>,
    registration: Registration,
    /// Who watches.
    caller: Caller,
    /// Its keys.
    span: Span,
    cursor: Cursor,
    /// The first event to send.
    first: Option<Bytes>,
    /// The last revision to send.
    until: Option<u64>,
    /// The hub's count of proofs at the last progress event.
    proofs_seen: Option<u64>,
    /// The newest revision that was sent as an `id`.
    told: u64,
    has_ended: bool,
}

/// The first key, and the first one after all of them.
type Span = (Bytes, Option<Bytes>);

fn span(keys: &Keys) -> Span {
    match keys {
        Keys::One(key) => (key.clone(), Some([key, &b"\0"[..]].concat().into())),
        Keys::Prefix(prefix) => (prefix.clone(), end_of_prefix(prefix)),
        Keys::Range(start, end) => (start.clone(), end.clone()),
    }
}

fn over((start, end): &Span) -> Over<'_> {
    Over::Range(start, end.as_deref())
}

impl Stream {
    /// Whether the caller may still read these keys. The state that is asked is no older than the events that it is to get.
    fn may_go_on(&mut self) -> bool {
        if !self.caller.is_judged_at(self.state.access_changed_at()) {
            self.caller = self.caller.judged_anew(&self.state.view());
        }
        !self.caller.has_ended() && self.caller.check(Can::Read, over(&self.span)).is_ok()
    }

    /// The next bytes to send; `None` at the end.
    async fn next(mut self: Box<Stream>) -> Option<(Bytes, Box<Stream>)> {
        if let Some(first) = self.first.take() {
            self.proofs_seen = Some(self.registration.head().proofs);
            return Some((first, self));
        }
        loop {
            if self.has_ended {
                return None;
            }
            let news = self.registration.listen();
            let head = self.registration.head();
            if let Some(why) = self.registration.ended(&head) {
                self.has_ended = true;
                return Some((sse::comment(why), self));
            }
            let next = self.registration.next(&mut self.cursor, &head);
            let until = self.until.unwrap_or(u64::MAX);
            let is_over = match &next {
                Next::Revision(revision) => revision.revision > until,
                Next::Wait => head.newest.1 >= until && self.may_go_on(),
                Next::Behind => false,
            };
            if is_over {
                self.has_ended = true;
                return Some((sse::progress(until), self));
            }
            match next {
                Next::Revision(_) | Next::Wait if !self.may_go_on() => {
                    self.has_ended = true;
                    return Some((sse::comment("the right to watch these keys has ended"), self));
                }
                Next::Revision(revision) => {
                    if revision.is_last {
                        self.told = revision.revision;
                    }
                    let with_prev = self.cursor.filter().prev;
                    self.state.metrics.watch_events.inc_by(revision.events.len() as u64);
                    let written = sse::revision(&revision, with_prev);
                    return Some((written, self));
                }
                Next::Behind => {
                    let (cursor, read) = read_history(&self.state, self.cursor).await;
                    self.cursor = cursor;
                    match read {
                        Ok(()) => {}
                        Err(PastError::Compacted { oldest }) => {
                            self.has_ended = true;
                            return Some((sse::compacted(oldest), self));
                        }
                        Err(error) => {
                            tracing::error!(%error, "cannot read history; ending a watch");
                            self.has_ended = true;
                            return Some((sse::comment("cannot read history"), self));
                        }
                    }
                }
                Next::Wait if self.proofs_seen != Some(head.proofs) => {
                    self.proofs_seen = Some(head.proofs);
                    // A watch from a future revision has received nothing yet.
                    let after = self.cursor.after();
                    let reached = if after > head.newest.1 { head.proven } else { after };
                    let said = if reached >= self.told { sse::progress(reached) } else { sse::comment("") };
                    self.told = self.told.max(reached);
                    return Some((said, self));
                }
                Next::Wait => {
                    if !self.registration.changed(news).await {
                        self.has_ended = true;
                    }
                }
            }
        }
    }
}

/// Reads history on a thread that may block, and also serialises the events there, so that large values do not hold up other
/// connections.
async fn read_history(state: &Shared, mut cursor: Cursor) -> (Cursor, Result<(), PastError>) {
    let view = state.view();
    let reading = state.watchers_past_reads.permit().await.read(move || {
        let read = cursor.read_history(&view);
        cursor.page().for_each(|revision| sse::write_ahead(revision, cursor.filter().prev));
        (cursor, read)
    });
    match reading.await {
        Ok(read) => read,
        Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
    }
}
