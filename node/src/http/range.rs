//! Ranges: `GET` and `DELETE /v1/kv`.
//!
//! A page is limited in items and bytes, and says where the next one begins. The cursor contains the revision, so that all
//! pages show the same state. A range is deleted in batches, each at its own revision, so that other requests are not held
//! up. A recognised retry goes through the finished batches again, and continues from there.

use super::answer::Answer;
use super::body;
use super::call::{Asked, Call, WithBody, freshness};
use super::conditions;
use super::folders::{self, Level};
use super::history;
use super::json::Writer;
use super::page::{Cursor, PAGE_BYTES_MAX, write_rest};
use super::problem::{Failure, refusal};
use super::query::{self, Param, Query};
use balsa_engine::request::WriteError;
use balsa_store::access::{Over, end_of_prefix};
use balsa_store::command::{Answer as Applied, Can, DeleteRange, IdempotencyKey, Operation, RequestId};
use balsa_store::{Count, Order, Page, Scan, Values};
use bytes::Bytes;
use std::ops::Bound;
use std::time::{Duration, Instant};

/// The most items in a page.
const PAGE_ITEMS_MAX: u64 = 1_000;
/// The most keys that one call counts.
const COUNT_MAX: u64 = 100_000;
/// A search for the first key that takes longer than this would hold up writes too much.
const LONG_WALK: Duration = Duration::from_millis(5);
/// The most keys that are deleted at one revision.
const SLICE_KEYS: u32 = 1_000;

/// The parameters of a read of a range.
pub(super) const READ: &[Param] = &[
    Param::Prefix,
    Param::Start,
    Param::End,
    Param::Limit,
    Param::Cursor,
    Param::Order,
    Param::KeysOnly,
    Param::CountOnly,
    Param::Revision,
    Param::Consistency,
    Param::Delimiter,
];

/// The parameters of a DELETE of a range.
pub(super) const DELETE: &[Param] = &[Param::Prefix, Param::Start, Param::End, Param::All];

/// A range: its first key, and the first key after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) start: Bytes,
    pub(super) end: Option<Bytes>,
}

impl Span {
    /// All keys with a prefix.
    pub(super) fn of_prefix(prefix: &str) -> Span {
        let prefix = prefix.as_bytes();
        Span { start: Bytes::copy_from_slice(prefix), end: end_of_prefix(prefix) }
    }

    /// The range that the parameters describe; `None` if they conflict.
    pub(super) fn of(prefix: Option<&str>, start: Option<&str>, end: Option<&str>) -> Option<Span> {
        if let Some(prefix) = prefix {
            return (start.is_none() && end.is_none()).then(|| Span::of_prefix(prefix));
        }
        let start = Bytes::copy_from_slice(start.unwrap_or_default().as_bytes());
        Some(Span { start, end: end.map(|end| Bytes::copy_from_slice(end.as_bytes())) })
    }

    fn of_query(query: &Query) -> Result<Span, Failure> {
        Span::of(query.prefix.as_deref(), query.start.as_deref(), query.end.as_deref())
            .ok_or(Failure::Parameters("use either `prefix`, or `start` and `end`"))
    }

    /// The rest of the range from `first`, its first existing key. Empty if there is none.
    fn beginning_at(self, first: Option<Bytes>) -> Span {
        match first {
            Some(key) => Span { start: key, end: self.end },
            None => Span { end: Some(self.start.clone()), start: self.start },
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        self.start <= key && self.end.as_ref().is_none_or(|end| key < &end[..])
    }

    fn is_everything(&self) -> bool {
        self.start.is_empty() && self.end.is_none()
    }
}

/// GET and HEAD.
pub(super) async fn get(call: Call) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), READ)?;
    conditions::of_read_without_etag(&call.parts.headers)?;
    let mut span = Span::of_query(&query)?;
    let cursor = match query.cursor.as_deref() {
        None => None,
        Some(text) => Some(
            Cursor::parse(text)
                .ok_or(Failure::Parameters("invalid `cursor`; use the one from the previous page"))?,
        ),
    };
    let most = if query.count_only { COUNT_MAX } else { PAGE_ITEMS_MAX };
    let limit = query.limit.unwrap_or(most);
    if limit > most {
        return Err(Failure::Parameters("`limit` must be 1 to 1000, or 1 to 100000 with `count_only`"));
    }
    if query.count_only && query.keys_only {
        return Err(Failure::Parameters("`keys_only` and `count_only` cannot be combined"));
    }
    if query.delimiter.is_some() && (query.count_only || query.order == Order::Descending) {
        return Err(Failure::Parameters("`delimiter` cannot be combined with `count_only` or `order=desc`"));
    }
    let at = cursor.as_ref().map(|cursor| cursor.revision).or(query.revision);
    if cursor.is_some() && query.revision.is_some_and(|revision| Some(revision) != at) {
        return Err(Failure::Parameters("`cursor` belongs to another `revision`"));
    }
    if cursor.as_ref().is_some_and(|cursor| !span.contains(&cursor.key)) {
        return Err(Failure::Parameters(
            "`cursor` belongs to another range; repeat the parameters of the previous page",
        ));
    }
    let over = Over::Range(&span.start, span.end.as_deref());
    let age_ms = freshness(&call, query.consistency, Can::Read, over).await?;
    let view = match at {
        Some(revision) => history::reached(&call, revision, over).await?,
        None => call.view_for(Can::Read, over)?,
    };
    let revision = at.unwrap_or_else(|| view.revision());
    let mut after = Bound::Included(span.start.clone());
    if let Some(cursor) = cursor {
        match query.order {
            Order::Ascending => after = Bound::Excluded(cursor.key),
            Order::Descending => span.end = Some(cursor.key),
        }
    }
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let level = query
        .delimiter
        .map(|delimiter| Level { above: query.prefix.map_or(0, |prefix| prefix.len()), delimiter });
    let (order, keys_only, count_only, end) = (query.order, query.keys_only, query.count_only, span.end);
    let read = move || {
        let start = after.as_ref().map(|key| &key[..]);
        let end = end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let values = if keys_only { Values::LeftOut } else { Values::Wanted };
        let scan = Scan { start, end, order, values };
        if let Some(level) = level {
            return Ok(folders::list(&view, revision, scan, &level, limit)?.written(keys_only, revision));
        }
        Ok(match count_only {
            true => written_count(&view.count_at(revision, scan, limit)?, revision),
            false => written(&view.page_at(revision, scan, limit, PAGE_BYTES_MAX)?, keys_only, revision),
        })
    };
    let mut answer = Answer::json(history::read(&call, read).await?);
    answer.revision = revision;
    answer.age_ms = age_ms;
    Ok(answer)
}

fn written(page: &Page, keys_only: bool, revision: u64) -> Vec<u8> {
    let mut json = Writer::with_capacity(256 + 128 * page.items.len());
    json.raw("{\"items\":[");
    let mut last = None;
    for (key, value) in &page.items {
        // Escaping can make a value up to six times as long.
        if json.len() > PAGE_BYTES_MAX {
            return write_rest(json.raw("]"), true, last, revision);
        }
        if last.is_some() {
            json.raw(",");
        }
        last = Some(key);
        if keys_only {
            json.key_item(key, value)
        } else {
            json.item(key, value)
        };
    }
    write_rest(json.raw("]"), page.more, last, revision)
}

fn written_count(count: &Count, revision: u64) -> Vec<u8> {
    let mut json = Writer::with_capacity(256);
    json.raw("{\"count\":").number(count.keys as u64);
    write_rest(&mut json, count.more, count.last.as_ref(), revision)
}

/// DELETE.
pub(super) async fn delete(WithBody(call, mut body): WithBody) -> Result<Answer, Failure> {
    let query = query::parse(call.parts.uri.query(), DELETE)?;
    call.refuse_conditions()?;
    let span = Span::of_query(&query)?;
    if span.is_everything() != query.all {
        return Err(Failure::Parameters(match query.all {
            true => "`all` is only for deleting every key; remove it, or the other parameters",
            false => {
                "this would delete every key; add all=true to confirm, or set `prefix`, or `start` and `end`"
            }
        }));
    }
    let Asked { body, request, admitted: _place } = call.read_write(&mut body, body::SMALL_BYTES).await?;
    body::members::<body::Empty>(&body, "empty")?;

    let (mut rest, mut total, mut all_replayed) = (without_dead(&call, span).await?, 0, true);
    for slice in 0.. {
        let range = DeleteRange { start: rest.start.clone(), end: rest.end.clone(), limit: SLICE_KEYS };
        let id = request.as_ref().map(|request| of_slice(request, slice));
        let (done, replayed) = match call.write(id, Operation::DeleteRange(range)).await {
            Ok((Applied::RangeDeleted(done), replayed)) => (done, replayed),
            Ok((other, replayed)) if slice == 0 => return Err(refusal(other, replayed)),
            Err(failure) if slice == 0 => return Err(failure),
            _ => {
                let why = "only some of the keys were deleted before an error; send the request again to delete the rest";
                return Err(WriteError::Unknown { why }.into());
            }
        };
        total += done.deleted;
        all_replayed &= replayed;
        if let Some(next) = done.next {
            rest.start = next;
            continue;
        }
        let mut json = Writer::with_capacity(64);
        json.raw("{\"deleted\":").number(total).raw(",\"revision\":").number(done.revision).raw("}");
        let mut answer = Answer::json(json.finish());
        answer.revision = done.revision;
        answer.replayed = all_replayed;
        return Ok(answer);
    }
    Err(Failure::Misfit)
}

/// Moves the start of the range to its first existing key if that took long to find, because many keys before it were
/// deleted. Otherwise applying the deletion would repeat the search, and all writes would wait for it.
async fn without_dead(call: &Call, span: Span) -> Result<Span, Failure> {
    let over = Over::Range(&span.start, span.end.as_deref());
    call.authorize(Can::Write, over).await?;
    call.confirm_read().await?;
    let view = call.view_for(Can::Write, over)?;
    let find = move || {
        let end = span.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let start = Bound::Included(&span.start[..]);
        let scan = Scan { values: Values::LeftOut, ..Scan::new(start, end) };
        let begun = Instant::now();
        let first = view.page_at(view.revision(), scan, 1, PAGE_BYTES_MAX)?.items.pop();
        let first = first.map(|(key, _)| key);
        Ok(if begun.elapsed() < LONG_WALK { span } else { span.beginning_at(first) })
    };
    history::read(call, find).await
}

/// The request ID of each batch after the first: an idempotency key that no client can send.
fn of_slice(request: &RequestId, slice: u64) -> RequestId {
    let (name, fingerprint) = match request {
        _ if slice == 0 => return request.clone(),
        RequestId::Key(id) => (id.key.clone(), id.fingerprint.clone()),
        RequestId::Session(id) => {
            (format!("session\0{}:{}", id.session, id.sequence), id.fingerprint.clone())
        }
    };
    RequestId::Key(IdempotencyKey { key: format!("{name}\0{slice}"), fingerprint })
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::Value;
    use balsa_wire::txn::RangeAnswer;

    #[test]
    fn a_page_whose_json_grows_too_large_ends_early_with_a_cursor() {
        let noise = Value {
            value: Bytes::from(vec![0; 1 << 20]),
            content_type: Some("x/y".into()),
            ..Value::default()
        };
        let items: Vec<_> = (0..3).map(|n| (Bytes::from(format!("k{n}")), noise.clone())).collect();
        let answer = written(&Page { items, more: false }, false, 7);
        let answer: RangeAnswer = serde_json::from_slice(&answer).unwrap();
        assert_eq!((answer.items.len(), answer.more), (1, true));
        assert_eq!(Cursor::parse(&answer.cursor.unwrap()), Some(Cursor { revision: 7, key: "k0".into() }));
    }

    #[test]
    fn the_end_of_a_prefix() {
        let end = |prefix: &str| Span::of_prefix(prefix).end;
        assert_eq!(end("a"), Some(Bytes::from("b")));
        assert_eq!(end("a/"), Some(Bytes::from("a0")));
        assert_eq!(end(""), None);
        assert_eq!(end("\u{10ffff}").as_deref(), Some(&b"\xf4\x8f\xbf\xc0"[..]));
        assert!(Span::of_prefix("").is_everything());
        assert_eq!(Span::of(Some("a"), Some("b"), None), None);
    }

    #[test]
    fn a_range_can_begin_at_its_first_key_but_never_goes_past_its_end() {
        let span = || Span::of_prefix("a/");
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
