//! Watch responses. Their events stay shared with other watchers, and each is encoded only when its turn to
//! be sent comes.

use crate::kv::key_and_value;
use crate::messages::{Event, KeyValue, WatchResponse};
use crate::stream_body::{Encoded, StreamResponse, put_prefix};
use axum::Error;
use balsa_service::UnreadGuard;
use balsa_shell::watch::{self, EventKind};
use prost::Message;
use prost::encoding::message;
use std::sync::Arc;

/// The field number of `WatchResponse.events`.
const EVENTS_FIELD: u32 = 11;
/// The size of the largest response that the JSON gateway sends in one HTTP chunk, as Protocol Buffers.
const WHOLE_LINE_BYTES: usize = 2 << 20;

/// A response on a watch stream.
#[derive(Default)]
pub(crate) struct WatchReply {
    /// The response without its events, until it has been encoded.
    head: Option<WatchResponse>,
    events: std::vec::IntoIter<Arc<watch::Event>>,
    with_prev: bool,
    _unread: Option<UnreadGuard>,
}

impl From<WatchResponse> for WatchReply {
    fn from(head: WatchResponse) -> WatchReply {
        WatchReply { head: Some(head), ..WatchReply::default() }
    }
}

impl WatchReply {
    pub(super) fn new(
        head: WatchResponse,
        events: Vec<Arc<watch::Event>>,
        with_prev: bool,
        unread: Option<UnreadGuard>,
    ) -> WatchReply {
        WatchReply { head: Some(head), events: events.into_iter(), with_prev, _unread: unread }
    }

    fn events_len(&self) -> usize {
        self.events.as_slice().iter().map(|event| encoded_len(event, self.with_prev)).sum()
    }
}

impl StreamResponse for WatchReply {
    const BATCH_BYTES: usize = 32 << 10;

    fn encode_grpc(&mut self, out: &mut Vec<u8>) -> Result<Encoded, Error> {
        if let Some(head) = self.head.take() {
            let length = head.encoded_len() + self.events_len();
            out.reserve(length.min(Self::BATCH_BYTES) + size_of::<u64>());
            put_prefix(out, length)?;
            head.encode_raw(out);
        }

        let Some(event) = self.events.next() else { return Ok(Encoded::Completely) };
        message::encode(EVENTS_FIELD, &to_etcd_event(&event, self.with_prev), out);
        Ok(Encoded::Partly)
    }

    fn encode_line(&mut self, out: &mut Vec<u8>) -> Result<Encoded, Error> {
        const LINE_END: &[u8] = b"}}\n";
        let mut piece_bytes = Self::BATCH_BYTES;
        if let Some(mut head) = self.head.take() {
            head.encode_line(out)?;
            if self.events.as_slice().is_empty() {
                return Ok(Encoded::Completely);
            }

            // Reopen the result, which always has a header.
            out.truncate(out.len() - LINE_END.len());
            out.extend_from_slice(br#","events":["#);
            if self.events_len() <= WHOLE_LINE_BYTES {
                piece_bytes = usize::MAX;
            }
        }

        while let Some(event) = self.events.next() {
            serde_json::to_writer(&mut *out, &to_etcd_event(&event, self.with_prev)).map_err(Error::new)?;
            if !self.events.as_slice().is_empty() {
                out.push(b',');
                if out.len() >= piece_bytes {
                    return Ok(Encoded::Partly);
                }
            }
        }

        out.push(b']');
        out.extend_from_slice(LINE_END);
        Ok(Encoded::Completely)
    }
}

/// Returns the number of bytes that an event adds to a gRPC message.
pub(super) fn encoded_len(event: &watch::Event, with_prev: bool) -> usize {
    message::encoded_len(EVENTS_FIELD, &to_etcd_event(event, with_prev))
}

/// Converts a watch event to etcd's `Event` message.
fn to_etcd_event(event: &watch::Event, with_prev: bool) -> Event {
    let prev = event.prev.as_ref().and_then(Option::as_ref).filter(|_| with_prev);
    let prev_kv = prev.map(|value| key_and_value(event.key.clone(), value));
    match &event.what {
        EventKind::Put(value) => {
            Event { r#type: 0, kv: Some(key_and_value(event.key.clone(), value)), prev_kv }
        }
        EventKind::Delete => {
            let mod_revision = event.revision.cast_signed();
            let gone = KeyValue { key: event.key.clone(), mod_revision, ..KeyValue::default() };
            Event { r#type: 1, kv: Some(gone), prev_kv }
        }
    }
}
