//! Encodes watch events as server-sent events (WHATWG HTML standard, section 9.2).
//!
//! Event data may contain line breaks, because JSON values are kept byte for byte. Each line becomes its own
//! `data:` field. Clients join the lines with line feeds, which does not change the meaning of the JSON.

use crate::item::{self, Item, Key, Previous};
use balsa_shell::watch::{Event, EventKind, Revision};
use balsa_wire::history::{CompactedEvent, ProgressEvent};
use bytes::Bytes;
use serde::Serialize;
use std::sync::Arc;

/// The content type of a stream of server-sent events.
pub(crate) const CONTENT_TYPE: &str = "text/event-stream";

/// The size limit of a frame. The relay copies frames, and must not copy a whole large event for each
/// watcher.
const FRAME_BYTES: usize = 32 << 10;

/// The events of a revision as server-sent events, in slices of the encoding that all watchers share. Only
/// the revision's last event has an `id` field.
#[derive(Default)]
pub(crate) struct Frames {
    events: std::vec::IntoIter<Arc<Event>>,
    /// The number of bytes of the first event that have been returned.
    offset: usize,
    ends_revision: bool,
    with_prev: bool,
}

impl Frames {
    pub(crate) fn new(revision: Revision, with_prev: bool) -> Frames {
        Frames { events: revision.events.into_iter(), offset: 0, ends_revision: revision.is_last, with_prev }
    }
}

impl Iterator for Frames {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let encoded = cached_encoding(self.events.as_slice().first()?, self.with_prev);

        // A client resumes after the last `id` that it has seen, so an earlier one could make it miss the
        // rest of the revision.
        let has_id = self.ends_revision && self.events.len() == 1;
        let start = if has_id { self.offset } else { self.offset.max(id_bytes(&encoded)) };
        let end = encoded.len().min(start + FRAME_BYTES);

        self.offset = end;
        if end == encoded.len() {
            self.events.next();
            self.offset = 0;
        }
        Some(encoded.slice(start..end))
    }
}

/// Encodes the events of a revision in advance, so that [`Frames`] finds them cached.
pub(crate) fn pre_encode(revision: &Revision, with_prev: bool) {
    for event in &revision.events {
        cached_encoding(event, with_prev);
    }
}

/// Returns the encoding of an event that all watchers share.
fn cached_encoding(event: &Event, with_prev: bool) -> Bytes {
    event.written(with_prev, |event| encode_change(event, with_prev))
}

/// Encodes a `progress` event, which tells the watcher that it has received everything up to `revision`.
pub(crate) fn progress(revision: u64) -> Bytes {
    encode(Some(revision), "progress", &ProgressEvent { revision })
}

/// Encodes a `compacted` event, which tells the watcher that its next events no longer exist.
pub(crate) fn compacted(oldest: u64) -> Bytes {
    encode(None, "compacted", &CompactedEvent { oldest_revision: oldest })
}

/// Encodes a comment line in the event stream, for people and proxies. Clients ignore it.
pub(crate) fn comment(text: &str) -> Bytes {
    format!(": {text}\n\n").into()
}

/// Returns a stream without events that tells the client to reconnect after a second.
pub(crate) fn retry_later(why: &str) -> Bytes {
    format!("retry: 1000\n: {why}\n\n").into()
}

/// The data of a `put` event.
#[derive(Serialize)]
struct PutEvent<'a> {
    #[serde(flatten)]
    item: Item<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Previous<'a>,
}

/// The data of a `delete` event.
#[derive(Serialize)]
struct DeleteEvent<'a> {
    #[serde(flatten)]
    key: Key<'a>,
    revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    prev: Previous<'a>,
}

/// Encodes a `put` or `delete` event.
fn encode_change(event: &Event, with_prev: bool) -> Bytes {
    let key = &event.key;
    let revision = event.revision;
    let prev = item::previous(with_prev, key, event.prev.as_ref().and_then(Option::as_ref));
    match &event.what {
        EventKind::Put(value) => {
            encode(Some(revision), "put", &PutEvent { item: Item::new(key, value), prev })
        }
        EventKind::Delete => {
            encode(Some(revision), "delete", &DeleteEvent { key: Key::new(key), revision, prev })
        }
    }
}

/// Encodes one server-sent event. Its `id` field is the first line, so that [`Frames`] can cut that line off.
fn encode(id: Option<u64>, name: &str, data: &impl Serialize) -> Bytes {
    let json =
        serde_json::to_vec(data).expect("structs of strings, numbers and parsed JSON always serialize");

    let mut out = Vec::with_capacity(json.len() + 64);
    if let Some(id) = id {
        out.extend_from_slice(format!("id: {id}\n").as_bytes());
    }
    out.extend_from_slice(format!("event: {name}\n").as_bytes());
    for line in json.split(|byte| matches!(byte, b'\n' | b'\r')) {
        out.extend_from_slice(b"data: ");
        out.extend_from_slice(line);
        out.push(b'\n');
    }
    out.push(b'\n');
    out.into()
}

/// Returns the length of an encoded event's first line, which holds its `id`.
fn id_bytes(encoded: &[u8]) -> usize {
    encoded.iter().position(|byte| *byte == b'\n').map_or(0, |at| at + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    use balsa_store::command::Value;
    use std::sync::Arc;

    fn put(revision: u64, value: &'static str, prev: Option<Option<Value>>) -> Arc<Event> {
        let value = Value {
            value: Bytes::from_static(value.as_bytes()),
            content_type: None,
            revision,
            create_revision: 1,
            version: 2,
            lease: 0,
        };
        Arc::new(Event::new(revision, Bytes::from_static(b"a\"b"), EventKind::Put(value), prev))
    }

    fn text(events: Vec<Arc<Event>>, is_last: bool, with_prev: bool) -> String {
        let revision = Revision { revision: events[0].revision, events, is_last };
        String::from_utf8(self::revision(&revision, with_prev).into()).unwrap()
    }

    #[test]
    fn an_event() {
        let put = put(7, "{\"x\":1}", Some(None));
        assert_eq!(
            text(vec![put.clone()], true, false),
            "id: 7\nevent: put\ndata: {\"key\":\"a\\\"b\",\"value\":{\"x\":1},\"revision\":7,\"create_revision\":1,\"version\":2}\n\n"
        );
        assert!(text(vec![put], true, true).ends_with("\"version\":2,\"prev\":null}\n\n"));
        let delete = Arc::new(Event::new(8, Bytes::from_static(b"k"), EventKind::Delete, None));
        assert_eq!(
            text(vec![delete], true, false),
            "id: 8\nevent: delete\ndata: {\"key\":\"k\",\"revision\":8}\n\n"
        );
    }

    #[test]
    fn only_the_last_event_of_a_revision_carries_its_number() {
        let events = || vec![put(7, "1", None), put(7, "2", None), put(7, "3", None)];
        let whole = text(events(), true, false);
        assert_eq!((whole.matches("event: put\n").count(), whole.matches("id: 7\n").count()), (3, 1));
        assert!(whole.rsplit("\n\n").nth(1).unwrap().starts_with("id: 7\n"), "{whole}");
        let piece = text(events(), false, false);
        assert_eq!((piece.matches("event: put\n").count(), piece.matches("id: ").count()), (3, 0));
        let one = text(vec![put(7, "1", None)], false, false);
        assert!(one.starts_with("event: put\n"), "{one}");
    }

    #[test]
    fn a_value_with_line_breaks_is_data_on_many_lines() {
        let written = text(vec![put(7, "[\r\n 1,\r2,\n\n3]", None)], true, false);
        let data: Vec<&str> = written.lines().filter_map(|line| line.strip_prefix("data: ")).collect();
        assert!(!written.contains('\r'));
        let read: serde_json::Value = serde_json::from_str(&data.join("\n")).unwrap();
        assert_eq!(read["value"], serde_json::json!([1, 2, 3]));
    }

    fn revision(revision: &Revision, with_prev: bool) -> Bytes {
        let copy = Revision { events: revision.events.clone(), ..*revision };
        Frames::new(copy, with_prev).collect::<Vec<_>>().concat().into()
    }
}
