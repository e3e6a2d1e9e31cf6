//! Key ranges: `GET` and `DELETE /v1/kv`.
//!
//! A range is read in pages. A page is limited in items and bytes, and has a cursor for the next page. The
//! cursor contains the revision, so that all pages show the same state. A range is deleted in batches, each
//! at its own revision, so that other requests are not held up. A retry with the same request ID replays the
//! results of the finished batches, and continues from there. A replay goes through the log and is as slow as
//! the batch itself, so clients that retry send each batch as a request of its own, with `one_batch` and a
//! cursor.

use crate::body;
use crate::conditions;
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::folders::{self, Level};
use crate::headers::{AppliedAge, Replayed, Revision};
use crate::item::Item;
use crate::large_read::within_budget;
use crate::moment;
use crate::page::{Cursor, PAGE_BYTES_MAX, PageEnd};
use crate::query::{self, Query};
use crate::receive;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_engine::request::WriteError;
use balsa_service::{Consistency, Error, KeyInterval, RequestContext};
use balsa_store::command::{DeleteRange, Operation, Permission, RANGE_DELETE_KEYS, RangeDeleted};
use balsa_store::{Order, Page, Scan, Values};
use balsa_wire::header;
use balsa_wire::txn::RangeDeleteAnswer;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use std::ops::Bound;
use std::time::{Duration, Instant};

/// Maximum number of keys in one page of a range.
const PAGE_ITEMS_MAX: u64 = 1_000;
/// Maximum number of keys that one `?count_only` request counts.
const COUNT_MAX: u64 = 100_000;
/// A search for a range's first existing key counts as slow above this duration, because repeating it while
/// the delete is applied would hold up other writes.
const SLOW_SEARCH: Duration = Duration::from_millis(5);

/// Handles GET and HEAD of `/v1/kv`, which read a range of keys.
pub(crate) async fn get(context: RequestContext, head: RequestHead) -> Result<Response, HttpError> {
    within_budget(&context, || read(&context, &head)).await
}

/// Reads one page of a range: its keys, their count, or one level of their hierarchy.
async fn read(context: &RequestContext, head: &RequestHead) -> Result<Response, HttpError> {
    let query = head.query(query::RANGE_GET)?;
    conditions::check_without_etag(&head.headers)?;
    let span = interval_of(&query);
    let cursor = query.cursor.as_deref().map(parse_cursor).transpose()?;
    let limit = page_limit(&query)?;
    check_combination(&query)?;
    if let Some(cursor) = &cursor {
        check_cursor(cursor, &query, &span)?;
    }

    // Every page is authorized for the whole range, and read at the revision of the first page.
    let scope = span.scope();
    let current = context.read(query.consistency, Permission::Read, scope).await?;
    let age_ms = current.age_ms();
    let wanted_revision = match &cursor {
        Some(cursor) => Some(cursor.revision),
        None => moment::revision_to_read(context, &current, &query, span.bounds()).await?,
    };
    let view = match wanted_revision {
        Some(revision) => {
            context.advance_to(current, revision, scope).await?.into_view().reaching(revision, span.bounds())
        }
        None => current.into_view(),
    };
    let revision = wanted_revision.unwrap_or_else(|| view.revision());

    // The cursor replaces the bound at which the scan begins.
    let mut start = Bound::Included(span.start);
    let mut end = span.end;
    if let Some(cursor) = cursor {
        match query.order {
            Order::Ascending => start = Bound::Excluded(cursor.key),
            Order::Descending => end = Some(cursor.key),
        }
    }

    // Scan and serialize on the blocking pool, because a page may have megabytes.
    let Query { order, keys_only, count_only, delimiter, prefix, .. } = query;
    let level =
        delimiter.map(|delimiter| Level { above: prefix.map_or(0, |prefix| prefix.len()), delimiter });
    let read = move || {
        let start = start.as_ref().map(|key| &key[..]);
        let end = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let values = if keys_only { Values::LeftOut } else { Values::Wanted };
        let scan = Scan { start, end, order, values };

        if let Some(level) = level {
            let listing = folders::list(&view, revision, scan, &level, limit)?;
            return Ok(Json(listing.to_json(keys_only, revision)).into_response());
        }
        if count_only {
            let count = view.count_at(revision, scan, limit)?;
            let end = PageEnd::new(count.more, count.last.as_ref(), revision);
            return Ok(Json(CountResponse { count: count.keys, end }).into_response());
        }
        let page = view.page_at(revision, scan, limit, PAGE_BYTES_MAX)?;
        Ok(Json(PageResponse::new(&page, keys_only, revision)).into_response())
    };
    Ok((Revision(revision), AppliedAge(age_ms), context.read_history(read).await?).into_response())
}

fn interval_of(query: &Query) -> KeyInterval {
    KeyInterval::new(query.prefix.as_deref(), query.start.as_deref(), query.end.as_deref())
}

fn parse_cursor(text: &str) -> Result<Cursor, HttpError> {
    Cursor::parse(text).ok_or(HttpError::Parameters("invalid `cursor`; use the one from the previous page"))
}

/// Returns the number of keys that a page may list or count.
fn page_limit(query: &Query) -> Result<usize, HttpError> {
    let limit_max = if query.count_only { COUNT_MAX } else { PAGE_ITEMS_MAX };
    let limit = query.limit.unwrap_or(limit_max);
    if limit > limit_max {
        return Err(HttpError::Parameters("`limit` must be 1 to 1000, or 1 to 100000 with `count_only`"));
    }
    Ok(usize::try_from(limit).unwrap_or(usize::MAX))
}

/// Rejects parameters of a range read that exclude each other.
fn check_combination(query: &Query) -> Result<(), HttpError> {
    if query.count_only && query.keys_only {
        return Err(HttpError::Parameters("`keys_only` and `count_only` cannot be combined"));
    }
    if query.delimiter.is_some() && (query.count_only || query.order == Order::Descending) {
        return Err(HttpError::Parameters(
            "`delimiter` cannot be combined with `count_only` or `order=desc`",
        ));
    }
    Ok(())
}

/// Rejects a cursor that belongs to another read.
fn check_cursor(cursor: &Cursor, query: &Query, span: &KeyInterval) -> Result<(), HttpError> {
    if query.revision.is_some_and(|revision| revision != cursor.revision) {
        return Err(HttpError::Parameters("`cursor` belongs to another `revision`"));
    }

    // Only `span` is authorized, so a cursor outside of it would disclose other keys.
    if !span.contains(&cursor.key) {
        return Err(HttpError::Parameters(
            "`cursor` belongs to another range; repeat the parameters of the previous page",
        ));
    }
    Ok(())
}

#[derive(Serialize)]
struct CountResponse {
    count: usize,
    #[serde(flatten)]
    end: PageEnd,
}

#[derive(Serialize)]
struct PageResponse {
    items: Vec<Box<RawValue>>,
    #[serde(flatten)]
    end: PageEnd,
}

impl PageResponse {
    /// Serializes a page's items one by one, and ends the page early if it grows too large. JSON escaping can
    /// make a value up to six times as long.
    fn new(page: &Page, keys_only: bool, revision: u64) -> PageResponse {
        let mut items = Vec::with_capacity(page.items.len());
        let mut bytes = 0;
        let mut last = None;
        for (key, value) in &page.items {
            if bytes > PAGE_BYTES_MAX {
                break;
            }
            let item = if keys_only { Item::without_value(key, value) } else { Item::new(key, value) };
            let json =
                to_raw_value(&item).expect("structs of strings, numbers and parsed JSON always serialize");
            bytes += json.get().len();
            last = Some(key);
            items.push(json);
        }

        let more = page.more || items.len() < page.items.len();
        PageResponse { items, end: PageEnd::new(more, last, revision) }
    }
}

/// Handles `DELETE /v1/kv`, which deletes a range of keys.
pub(crate) async fn delete(
    context: RequestContext,
    head: RequestHead,
    body: Body,
) -> Result<Response, HttpError> {
    let query = head.query(query::RANGE_DELETE)?;
    head.reject_conditions()?;
    // An empty prefix, as from an unset variable, must not leave a bound as the only limit.
    if query.prefix.is_some() && (query.start.is_some() || query.end.is_some()) {
        return Err(HttpError::Parameters("use either `prefix`, or `start` and `end`"));
    }

    let span = interval_of(&query);
    if span.is_everything() != query.all {
        return Err(HttpError::Parameters(if query.all {
            "`all` is only for deleting every key; remove it, or the other parameters"
        } else {
            "this would delete every key; add all=true to confirm, or set `prefix`, or `start` and `end`"
        }));
    }
    let span = remaining_range(span, &query)?;

    let write = receive::admit_and_read_body(&context, &head, body, body::SMALL_BYTES).await?;
    body::parse::<body::Empty>(&write.body, "empty")?;

    // Each batch gets the whole timeout, unless the client has said by when it needs the response.
    let has_client_deadline = head.headers.contains_key(header::TIMEOUT_MS);
    let mut rest = skip_tombstones(&context, span).await?;
    let mut all_replayed = true;
    let mut response = RangeDeleteAnswer::default();

    for batch in 0.. {
        let range =
            DeleteRange { start: rest.start.clone(), end: rest.end.clone(), limit: RANGE_DELETE_KEYS };
        let restarted = context.with_restarted_timeout();
        let batch_context = if batch == 0 || has_client_deadline { &context } else { &restarted };
        let options = write.options_of_part(batch);
        let result = batch_context.write::<RangeDeleted>(Operation::DeleteRange(range), options).await;
        let (done, replayed) = match result {
            Ok(written) => written,
            Err(error) if batch == 0 => return Err(error.into()),
            // Earlier batches were applied, so the client must not be told that nothing was.
            Err(error) => {
                tracing::warn!(%error, batch, "a range delete stopped early");
                let why = "only some of the keys were deleted before an error; send the request again to delete the rest";
                return Err(Error::from(WriteError::Unknown { why }).into());
            }
        };

        response.deleted += done.deleted;
        response.revision = done.revision;
        if done.deleted > 0 {
            response.revisions.insert(done.revision);
            context.note_revision(done.revision);
        }
        all_replayed &= replayed;

        if let Some(next) = done.next {
            if !query.one_batch {
                rest.start = next;
                continue;
            }
            response.cursor = Some(Cursor { revision: done.revision, key: next }.text());
        }
        return Ok((Revision(done.revision), Replayed(all_replayed), Json(response)).into_response());
    }
    Err(Error::UnexpectedReply.into())
}

/// Returns the part of a range that is left to delete according to the query's cursor.
fn remaining_range(span: KeyInterval, query: &Query) -> Result<KeyInterval, HttpError> {
    let Some(text) = query.cursor.as_deref() else {
        return Ok(span);
    };
    if !query.one_batch {
        return Err(HttpError::Parameters(
            "`cursor` needs `one_batch`; repeat the parameters of the previous batch",
        ));
    }

    let cursor = Cursor::parse(text).filter(|cursor| span.contains(&cursor.key)).ok_or(
        HttpError::Parameters("invalid `cursor`; use the one from the previous batch of this range"),
    )?;
    Ok(span.beginning_at(Some(cursor.key)))
}

/// Moves the start of a range delete to the range's first existing key if that key took long to find, because
/// many keys before it were deleted. Otherwise applying the deletion would repeat the search, and all writes
/// would wait for it.
async fn skip_tombstones(context: &RequestContext, span: KeyInterval) -> Result<KeyInterval, Error> {
    let view = context.read(Consistency::Linearizable, Permission::Write, span.scope()).await?.into_view();

    let find = move || {
        let end = span.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let start = Bound::Included(&span.start[..]);
        let scan = Scan { values: Values::LeftOut, ..Scan::new(start, end) };
        let begun = Instant::now();
        let first = view.page_at(view.revision(), scan, 1, PAGE_BYTES_MAX)?.items.pop();
        let first = first.map(|(key, _)| key);
        Ok(if begun.elapsed() < SLOW_SEARCH { span } else { span.beginning_at(first) })
    };
    context.read_history(find).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::Value;
    use balsa_wire::txn::RangeAnswer;
    use bytes::Bytes;

    #[test]
    fn a_page_whose_json_grows_too_large_ends_early_with_a_cursor() {
        let noise = Value {
            value: Bytes::from(vec![0; 1 << 20]),
            content_type: Some("x/y".into()),
            ..Value::default()
        };
        let items: Vec<_> = (0..3).map(|n| (Bytes::from(format!("k{n}")), noise.clone())).collect();
        let response =
            serde_json::to_vec(&PageResponse::new(&Page { items, more: false }, false, 7)).unwrap();
        let response: RangeAnswer = serde_json::from_slice(&response).unwrap();
        assert_eq!((response.items.len(), response.more), (1, true));
        assert_eq!(Cursor::parse(&response.cursor.unwrap()), Some(Cursor { revision: 7, key: "k0".into() }));
    }

    #[test]
    fn the_end_of_a_prefix() {
        let end = |prefix: &str| KeyInterval::from_prefix(prefix).end;
        assert_eq!(end("a"), Some(Bytes::from("b")));
        assert_eq!(end("a/"), Some(Bytes::from("a0")));
        assert_eq!(end(""), None);
        assert_eq!(end("\u{10ffff}").as_deref(), Some(&b"\xf4\x8f\xbf\xc0"[..]));
        assert!(KeyInterval::from_prefix("").is_everything());
    }

    #[test]
    fn bounds_narrow_a_prefix_and_never_widen_it() {
        let within = |start, end| KeyInterval::new(Some("b/"), Some(start), Some(end));
        assert_eq!(within("a", "c"), KeyInterval::from_prefix("b/"));
        assert_eq!(within("b/1", "b/2"), KeyInterval::new(None, Some("b/1"), Some("b/2")));
    }

    #[test]
    fn a_range_can_begin_at_its_first_key_but_never_goes_past_its_end() {
        let span = || KeyInterval::from_prefix("a/");
        let rest = span().beginning_at(Some(Bytes::from("a/7")));
        assert_eq!((&rest.start[..], rest.end), (&b"a/7"[..], span().end));
        let nothing = span().beginning_at(None);
        assert_eq!(nothing.end, Some(nothing.start));
    }

    #[test]
    fn a_cursor_is_read_as_it_is_written() {
        for key in ["", "a", "\u{e9}/b"] {
            let cursor = Cursor { revision: 17, key: Bytes::from(key) };
            assert_eq!(Cursor::parse(&cursor.text()), Some(cursor));
        }
        for text in ["", "1", ".61", "1.6", "1.6g", "x.61", "+1.61", "1.61.61"] {
            assert_eq!(Cursor::parse(text), None, "{text}");
        }
    }
}
