//! `GET /v1/watch`: changes as server-sent events.
//!
//! The response is a streaming body that asks the service's [`Watch`] for the next events whenever the
//! connection can send more. A client that does not read is disconnected after a while, and can resume from
//! history with `Last-Event-ID`.

use crate::conditions;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::headers::Revision;
use crate::query::{self, Query};
use crate::relay::Relayed;
use crate::sse;
use axum::Extension;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_service::{Ending, Error, KeyInterval, RequestContext, Update, Watch, WatchOptions};
use balsa_shell::watch::{Filter, Keys, WithoutQuorum};
use balsa_store::access::end_of_prefix;
use balsa_store::command::Permission;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::{once, unfold};
use hyper::header::{ACCEPT, CONNECTION, CONTENT_TYPE, HeaderMap, HeaderName};
use std::convert::Infallible;
use std::future::ready;

/// The request header with the last event that the client has received.
pub const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");
/// Tells proxies not to buffer the response.
const ACCEL_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// Handles `GET /v1/watch`, which streams changes as server-sent events.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    match open(&context, &head).await {
        Err(error) if error.is_transient() && is_event_source(&head.headers) => {
            context.service.count_rejection(&error.report());
            // Close the connection, so that the client's retry may reach another node.
            Ok(([(CONNECTION, "close")], retry_later(&error.detail())).into_response())
        }
        result => result,
    }
}

/// Registers a watch, and returns the response that streams its events.
async fn open(context: &RequestContext, head: &RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::WATCH)?;
    conditions::check_without_etag(&head.headers)?;
    let filter = filter(context, &query)?;
    let keys = interval(&filter.keys);
    context.authorize(Permission::Read, keys.scope()).await?;
    let last_id = last_event_id(&head.headers)?;

    let options = WatchOptions {
        without_quorum: WithoutQuorum::End,
        sends_events: true,
        until: query.until,
        prepare: |revision, filter| sse::pre_encode(revision, filter.prev),
    };
    let mut watch = context.watch(filter, options).map_err(Error::from)?;

    // The first progress event claims that the watch is up to date, so a quorum has to confirm the revision.
    context.confirm_read().await?;
    let view = context.view_for(Permission::Read, keys.scope())?.into_view();
    let newest = view.revision();

    // A client that reconnects repeats its `from`, so the later of the two positions counts.
    let after = query.from.map(|from| from - 1).max(last_id).unwrap_or(newest);
    // Only a watch with an end reaches kept history.
    let oldest =
        if query.until.is_some() { view.with_kept_history(keys.bounds()) } else { view }.compacted_revision();
    if after < oldest {
        return Err(HttpError::EventsCompacted { oldest });
    }
    watch.skip_to(after);

    let last_id_sent = after.min(newest);
    let frames = sse::Frames::default();
    let stream = EventStream { watch, keys, with_prev: query.prev, last_id_sent, has_ended: false, frames };
    let events = once(ready(sse::progress(last_id_sent))).chain(unfold(Box::new(stream), EventStream::next));
    let body = Body::from_stream(events.map(Ok::<_, Infallible>));
    let headers = [(CONTENT_TYPE, sse::CONTENT_TYPE), (ACCEL_BUFFERING, "no")];
    Ok((Revision(newest), headers, Extension(Relayed), body).into_response())
}

/// Returns whether the request comes from an `EventSource`, in a browser or a library.
fn is_event_source(headers: &HeaderMap) -> bool {
    let accepts = |accept: &str| accept.to_ascii_lowercase().contains(sse::CONTENT_TYPE);
    headers.get_all(ACCEPT).iter().any(|accept| accept.to_str().is_ok_and(accepts))
}

/// Tells an `EventSource` to reconnect. This response replaces a 503, because any status but 200 stops an
/// `EventSource` for good (WHATWG HTML standard, section 9.2.3).
pub(crate) fn retry_later(why: &str) -> Response {
    ([(CONTENT_TYPE, sse::CONTENT_TYPE)], sse::retry_later(why)).into_response()
}

/// Returns the keys and the kinds of events that a query selects.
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

/// Returns the range that the caller must be allowed to read.
fn interval(keys: &Keys) -> KeyInterval {
    let (start, end) = match keys {
        Keys::One(key) => (key, Some([key, &b"\0"[..]].concat().into())),
        Keys::Prefix(prefix) => (prefix, end_of_prefix(prefix)),
        Keys::Range(start, end) => (start, end.clone()),
    };
    KeyInterval { start: start.clone(), end }
}

/// Encodes the updates of a watch as server-sent events.
struct EventStream {
    watch: Watch,
    keys: KeyInterval,
    with_prev: bool,
    /// The newest revision that was sent to the client as an event's `id`.
    last_id_sent: u64,
    has_ended: bool,
    /// The unsent rest of the current revision.
    frames: sse::Frames,
}

impl EventStream {
    /// Returns the next bytes to send to the watcher, or `None` at the end of the stream.
    async fn next(mut self: Box<EventStream>) -> Option<(Bytes, Box<EventStream>)> {
        loop {
            if let Some(frame) = self.frames.next() {
                return Some((frame, self));
            }
            // Free the sent revision's list of events before waiting.
            self.frames = sse::Frames::default();
            if self.has_ended {
                return None;
            }

            let update = self.watch.next(|caller| caller.check(Permission::Read, self.keys.scope())).await;
            let last_frame = match update {
                Update::Events(revision) => {
                    if revision.is_last {
                        self.last_id_sent = revision.revision;
                    }
                    self.watch.watcher().count_sent(&revision.events);
                    self.frames = sse::Frames::new(revision, self.with_prev);
                    continue;
                }
                // An `id` must never go back, or a client that reconnects would get events twice. A
                // comment still shows that the stream is alive.
                Update::Progress(reached) if reached < self.last_id_sent => {
                    return Some((sse::comment(""), self));
                }
                Update::Progress(reached) => {
                    self.last_id_sent = reached;
                    return Some((sse::progress(reached), self));
                }
                Update::Compacted { oldest } => sse::compacted(oldest),
                Update::Ended(Ending::Complete(until)) => sse::progress(until),
                Update::Ended(Ending::Cancelled(reason)) => sse::comment(&reason.to_string()),
                Update::Ended(Ending::Expired | Ending::Denied(_)) => {
                    sse::comment("the permission to watch these keys was revoked or has expired")
                }
                Update::Ended(Ending::Failed(_)) => sse::comment("cannot read history"),
            };

            self.has_ended = true;
            return Some((last_frame, self));
        }
    }
}
