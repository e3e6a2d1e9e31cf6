//! `GET /v1/watch`: changes as server-sent events.
//!
//! A watch is a cursor in the store's revisions, and a streaming body that fetches the next events whenever the
//! connection can send more. A client that does not read is disconnected after a while, and can resume from history
//! with `Last-Event-ID`.

use super::conditions;
use super::error::HttpError;
use super::extract::RequestHead;
use super::headers::Revision;
use super::query::{self, Query};
use super::relay::Relayed;
use super::sse;
use crate::fair::Holder;
use crate::service::{Caller, Error, RequestContext, Service, UnreadGuard};
use crate::watch::{Cursor, Filter, Keys, Next, Registration};
use axum::Extension;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_store::HistoryError;
use balsa_store::access::{Scope, end_of_prefix};
use balsa_store::command::Permission;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::unfold;
use hyper::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName};
use std::convert::Infallible;
use std::sync::Arc;

/// The request header with the last event that the client has received.
pub const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells proxies not to buffer the response.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Handles `GET /v1/watch`, which streams changes as server-sent events.
pub(super) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    match open(&context, &head).await {
        Err(error) if error.is_transient() && is_event_source(&head.headers) => {
            context.service.count_rejection(&error.report());
            // Close the connection, so that the client's retry may reach another node.
            Ok(([(CONNECTION, "close")], retry_later(&error.to_string())).into_response())
        }
        result => result,
    }
}

async fn open(context: &RequestContext, head: &RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::WATCH)?;
    conditions::check_without_etag(&head.headers)?;
    let filter = filter(context, &query)?;
    let span = span(&filter.keys);
    context.authorize(Permission::Read, over(&span)).await?;
    let last_id = last_event_id(&head.headers)?;
    let hub = context.service.hub.clone();
    let registration = hub.register(context.trace.holder(), filter).map_err(Error::from)?;
    // The first progress event claims that the watch is up to date, so a quorum has to confirm the revision.
    context.confirm_read().await?;
    let view = context.view_for(Permission::Read, over(&span))?;
    let newest = view.revision();
    let after = match (query.from.map(|from| from - 1), last_id) {
        (None, None) => newest,
        (from, last_id) => from.max(last_id).unwrap_or(newest),
    };
    let oldest = view.compacted_revision();
    if after < oldest {
        return Err(HttpError::EventsCompacted { oldest });
    }
    let last_id_sent = after.min(newest);
    let stream = EventStream {
        service: Arc::clone(&context.service),
        cursor: registration.cursor(after),
        registration,
        caller: context.caller.reauthorized(&view),
        span,
        first: Some(sse::progress(last_id_sent)),
        until: query.until,
        proofs_seen: None,
        last_id_sent,
        has_ended: false,
        holder: context.trace.holder(),
        frames: sse::Frames::default(),
        unread: None,
    };
    let body = Body::from_stream(unfold(Box::new(stream), EventStream::next).map(Ok::<_, Infallible>));
    let headers = [(CONTENT_TYPE, sse::CONTENT_TYPE), (ACCEL_BUFFERING, "no")];
    Ok((Revision(newest), headers, Extension(Relayed), body).into_response())
}

/// Whether the request comes from an `EventSource`, in a browser or a library.
fn is_event_source(headers: &HeaderMap) -> bool {
    let accepts = |accept: &str| accept.to_ascii_lowercase().contains(sse::CONTENT_TYPE);
    headers.get_all(ACCEPT).iter().any(|accept| accept.to_str().is_ok_and(accepts))
}

/// Tells an `EventSource` to reconnect. This response replaces a 503, because any status but 200 stops an `EventSource`
/// for good (WHATWG HTML standard, section 9.2.3).
pub(super) fn retry_later(why: &str) -> Response {
    ([(CONTENT_TYPE, sse::CONTENT_TYPE)], sse::retry_later(why)).into_response()
}

fn filter(context: &RequestContext, query: &Query) -> Result<Filter, HttpError> {
    let keys = match (&query.key, &query.prefix) {
        (Some(key), None) => {
            context.check_key(key)?;
            Keys::One(Bytes::copy_from_slice(key.as_bytes()))
        }
        (None, Some(prefix)) => {
            if !prefix.is_empty() {
                context.check_key(prefix)?;
            }
            Keys::Prefix(Bytes::copy_from_slice(prefix.as_bytes()))
        }
        _ => {
            return Err(HttpError::Parameters(
                "set either `key` or `prefix` (an empty prefix means all keys)",
            ));
        }
    };
    let (puts, deletes) = match query.events {
        None => (true, true),
        Some(query::Events::Puts) => (true, false),
        Some(query::Events::Deletes) => (false, true),
    };
    Ok(Filter { keys, puts, deletes, prev: query.prev })
}

/// Parses the `Last-Event-ID` header: the last revision that the client has received.
fn last_event_id(headers: &HeaderMap) -> Result<Option<u64>, HttpError> {
    let Some(id) = headers.get(LAST_EVENT_ID) else { return Ok(None) };
    let id = id.to_str().unwrap_or_default();
    if id.is_empty() {
        return Ok(None); // browsers send an empty ID before the first event
    }
    match id.parse() {
        Ok(revision) if id.bytes().all(|byte| byte.is_ascii_digit()) => Ok(Some(revision)),
        _ => Err(HttpError::LastEventId),
    }
}

/// A watcher's stream of events.
struct EventStream {
    service: Arc<Service>,
    registration: Registration,
    /// The caller, which is authorized again whenever roles or tokens change.
    caller: Caller,
    /// The range of watched keys.
    span: Span,
    cursor: Cursor,
    /// The first server-sent event of the watch, if it has yet to be sent.
    first: Option<Bytes>,
    /// The last revision that the watch sends before it ends.
    until: Option<u64>,
    /// How many quorum confirmations of the current revision the watch hub had received when this watch last sent a
    /// progress event.
    proofs_seen: Option<u64>,
    /// The newest revision that was sent to the client as an event's `id`.
    last_id_sent: u64,
    has_ended: bool,
    holder: Holder,
    /// The unsent rest of the current revision.
    frames: sse::Frames,
    /// The timeout for sending the current revision, or the current page of history.
    unread: Option<UnreadGuard>,
}

/// A range of keys: its inclusive start and its exclusive end.
type Span = (Bytes, Option<Bytes>);

fn span(keys: &Keys) -> Span {
    match keys {
        Keys::One(key) => (key.clone(), Some([key, &b"\0"[..]].concat().into())),
        Keys::Prefix(prefix) => (prefix.clone(), end_of_prefix(prefix)),
        Keys::Range(start, end) => (start.clone(), end.clone()),
    }
}

fn over((start, end): &Span) -> Scope<'_> {
    Scope::Range(start, end.as_deref())
}

impl EventStream {
    /// Returns whether the caller may still read the watched keys, according to a state that is no older than the
    /// events about to be sent.
    fn is_still_authorized(&mut self) -> bool {
        if !self.caller.is_authorized_at(self.service.access_changed_at()) {
            self.caller = self.caller.reauthorized(&self.service.view());
        }
        !self.caller.has_expired() && self.caller.check(Permission::Read, over(&self.span)).is_ok()
    }

    /// Returns the next bytes to send to the watcher, or `None` at the end of the stream.
    async fn next(mut self: Box<EventStream>) -> Option<(Bytes, Box<EventStream>)> {
        if let Some(first) = self.first.take() {
            self.proofs_seen = Some(self.registration.head().proofs);
            return Some((first, self));
        }
        loop {
            if let Some(frame) = self.frames.next() {
                return Some((frame, self));
            }
            self.frames = sse::Frames::default();
            if self.cursor.backlog().next().is_none() {
                self.unread = None;
            }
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
                Next::Wait => head.newest.revision >= until && self.is_still_authorized(),
                Next::Behind => false,
            };
            if is_over {
                self.has_ended = true;
                return Some((sse::progress(until), self));
            }
            match next {
                Next::Revision(_) | Next::Wait if !self.is_still_authorized() => {
                    self.has_ended = true;
                    return Some((
                        sse::comment("the permission to watch these keys was revoked or has expired"),
                        self,
                    ));
                }
                Next::Revision(revision) => {
                    if revision.is_last {
                        self.last_id_sent = revision.revision;
                    }
                    let with_prev = self.cursor.filter().prev;
                    self.service.metrics.watch_events.inc_by(revision.events.len() as u64);
                    if self.unread.is_none() {
                        self.unread = self.service.track_events(self.holder, &revision.events);
                    }
                    self.frames = sse::Frames::new(revision, with_prev);
                }
                Next::Behind => {
                    self.unread = None; // The client is not to blame for the wait.
                    let (cursor, read) =
                        Box::pin(read_history(&self.service, self.holder, self.cursor)).await.ok()?;
                    self.unread = self.service.track_events(self.holder, cursor.backlog());
                    self.cursor = cursor;
                    match read {
                        Ok(()) => {}
                        Err(HistoryError::Compacted { oldest }) => {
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
                    // A watch that starts at a future revision has received nothing yet, so report the quorum-confirmed
                    // revision instead of the watch's position.
                    let after = self.cursor.after();
                    let reached = if after > head.newest.revision { head.proven } else { after };
                    let bytes =
                        if reached >= self.last_id_sent { sse::progress(reached) } else { sse::comment("") };
                    self.last_id_sent = self.last_id_sent.max(reached);
                    return Some((bytes, self));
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

/// Reads history on the blocking pool, and also encodes the events there, so that large values do not hold up other connections.
async fn read_history(
    service: &Service,
    holder: Holder,
    mut cursor: Cursor,
) -> Result<(Cursor, Result<(), HistoryError>), Error> {
    let view = service.view();
    let read = move || {
        let result = cursor.read_history(&view);
        cursor.page().for_each(|revision| sse::pre_encode(revision, cursor.filter().prev));
        (cursor, result)
    };
    service.read_for_watcher(holder, read).await
}
