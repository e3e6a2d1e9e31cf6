//! etcd's `Range` and `RangeStream` calls. A small response is buffered, and a large one in key order is
//! streamed.
//!
//! gRPC sends the length of a message before its content, so a large `Range` is first measured from the
//! lengths of its values, and then sent page by page. Concatenated Protocol Buffers messages decode as one
//! merged message, so each page is encoded as a `RangeResponse` that has only `kvs`.

use crate::call::Call;
use crate::error::EtcdError;
use crate::kv::{key_and_value, key_value, read, read_within, select, view_for};
use crate::messages::{KeyValue, RangeRequest, RangeResponse, RangeStreamResponse};
use crate::protocol::{Protocol, UnaryResponse};
use axum::response::Response;
use balsa_engine::limit::Limit;
use balsa_service::{Error, LongRead};
use balsa_store::command::{EtcdOpKind, EtcdOpResultKind, EtcdTxn, Select};
use balsa_store::{EtcdTxnError, RangeCursor};
use bytes::{BufMut, Bytes};
use prost::Message;
use std::iter::once;
use std::sync::Arc;
use tonic::Code;

/// A range in key order is streamed if it needs more than the memory budget for responses divided by this
/// number.
const STREAMED_DIVISOR: usize = 16;
/// `RangeStream` splits a larger result. gRPC clients accept 4 MiB by default.
const MESSAGE_BYTES: usize = 2 << 20;

/// Handles etcd's `Range`, which reads a key or a range of keys.
pub(crate) async fn serve(call: Arc<Call>, request: RangeRequest) -> Result<RangeReply, EtcdError> {
    let bytes_max = call.context.limits().response_bytes / STREAMED_DIVISOR;
    Ok(match start(&call, &request, bytes_max).await? {
        (response, None) => RangeReply::Buffered(response),
        // Boxed so that this rare path does not enlarge every request's future.
        (summary, Some(cursor)) => {
            RangeReply::Streamed(Box::new(Box::pin(LargeRange::measure(&call, cursor, summary)).await?))
        }
    })
}

/// Handles etcd's `RangeStream`, which returns the result of `Range` in several messages.
pub(crate) async fn serve_stream(call: Arc<Call>, request: RangeRequest) -> Result<RangeStream, EtcdError> {
    let (last, cursor) = start(&call, &request, MESSAGE_BYTES).await?;
    let Some(cursor) = cursor else { return Ok(RangeStream { last, pages: None }) };
    // The Kubernetes API server does not retry a stream that fails while it starts.
    let read = call.context.queue_long_read().await?;
    Ok(RangeStream { last, pages: Some((read, Pages(cursor))) })
}

/// Reads a range. If its items are in key order and exceed `bytes_max`, returns a cursor for them, and a
/// response with only the header and the count.
async fn start(
    call: &Call,
    request: &RangeRequest,
    bytes_max: usize,
) -> Result<(RangeResponse, Option<RangeCursor>), EtcdError> {
    let txn = EtcdTxn::of([EtcdOpKind::Read(select(request)?)]);
    let view = view_for(call, &txn, request.serializable).await?;

    // A single key, or a range that no cursor can read in key order, has to fit into memory.
    let cursor = if request.range_end.is_empty() { None } else { RangeCursor::new(&view, select(request)?) };
    let Some(cursor) = cursor else {
        return Ok((range_response(call, read(call, view, txn).await?)?, None));
    };

    // The estimate may be too low, in which case the read gives up at `bytes_max`.
    if cursor.estimated_bytes() <= bytes_max as u64
        && let Some(result) = read_within(call, view.clone(), txn, bytes_max).await?
    {
        return Ok((range_response(call, result)?, None));
    }

    let count = EtcdTxn::of([EtcdOpKind::Read(Select { count_only: true, ..select(request)? })]);
    Ok((range_response(call, read(call, view, count).await?)?, Some(cursor)))
}

fn range_response(
    call: &Call,
    (revision, result): (u64, EtcdOpResultKind),
) -> Result<RangeResponse, EtcdError> {
    match result {
        EtcdOpResultKind::Read(selected) => Ok(RangeResponse {
            header: call.header(revision),
            kvs: selected.items.into_iter().map(key_value).collect(),
            more: selected.more,
            count: selected.count.cast_signed(),
        }),
        _ => Err(EtcdError::unexpected_reply()),
    }
}

/// The response to a `Range` call.
pub(crate) enum RangeReply {
    Buffered(RangeResponse),
    Streamed(Box<LargeRange>),
}

impl UnaryResponse for RangeReply {
    fn respond(self, protocol: Protocol, call: &Call) -> Result<Response, EtcdError> {
        match self {
            RangeReply::Buffered(response) => protocol.unary_response(call, &response),
            RangeReply::Streamed(range) => range.stream(protocol),
        }
    }
}

/// The responses to a `RangeStream` call.
pub(crate) struct RangeStream {
    pages: Option<(LongRead, Pages)>,
    /// The last message, which alone has the header, the count and `more`.
    last: RangeResponse,
}

impl UnaryResponse for RangeStream {
    fn respond(self, protocol: Protocol, call: &Call) -> Result<Response, EtcdError> {
        let Some((read, pages)) = self.pages else {
            return protocol.unary_response(call, &RangeStreamResponse { range_response: Some(self.last) });
        };

        let encode = |response| {
            let message = RangeStreamResponse { range_response: Some(response) };
            grpc_start(&message, message.encoded_len() as u32)
        };
        let chunks =
            stream_messages(pages, self.last).map(move |next| Ok(next?.map(encode).unwrap_or_default()));
        Ok(protocol.chunked_response(read.stream(chunks)))
    }
}

/// Returns the message for each page, or `None` for a page without items.
///
/// As with etcd, the last items share their message with the header, and no message before that one is empty.
/// Kubernetes stops reading once it has a full page, and rejects an empty message that is not the last.
fn stream_messages(
    mut pages: Pages,
    last: RangeResponse,
) -> impl Iterator<Item = Result<Option<RangeResponse>, Error>> {
    let keys = usize::try_from(last.count).unwrap_or_default();
    let total = pages.0.items_among(keys);
    let mut sent = 0;
    let mut last = Some(last);

    std::iter::from_fn(move || {
        // The stream ends once the summary has been sent, or after an error.
        let summary = last.take()?;
        let kvs = match pages.next() {
            Some(Ok(kvs)) => kvs,
            Some(Err(error)) => return Some(Err(error)),
            None => return Some(Ok(Some(RangeResponse { more: pages.0.has_more(), ..summary }))),
        };

        sent += kvs.len();
        if total == Some(sent) {
            return Some(Ok(Some(RangeResponse { kvs, more: sent < keys, ..summary })));
        }
        last = Some(summary);
        Some(Ok((!kvs.is_empty()).then(|| RangeResponse { kvs, ..RangeResponse::default() })))
    })
}

/// A range that has been measured and is ready to be sent.
pub(crate) struct LargeRange {
    read: LongRead,
    pages: Pages,
    /// The response without its `kvs`.
    summary: RangeResponse,
    /// The length of the whole response as Protocol Buffers, in bytes.
    length: u32,
}

impl LargeRange {
    /// Computes the response's length and its `more` field. `summary` has the header and count.
    async fn measure(
        call: &Call,
        cursor: RangeCursor,
        mut summary: RangeResponse,
    ) -> Result<LargeRange, EtcdError> {
        let read = call.context.start_long_read().await?;
        let add = |length: u32, message: &RangeResponse| {
            let sum = u32::try_from(message.encoded_len()).ok().and_then(|bytes| length.checked_add(bytes));
            sum.ok_or_else(|| {
                let why = "the response exceeds gRPC's limit of 4 GiB: read the range in pages, with a limit";
                EtcdError::plain(Code::ResourceExhausted, why).at(Limit::EtcdResultSize)
            })
        };

        let mut pages = Pages(cursor.lengths());
        let mut length = 0;
        summary.more = loop {
            let (page, rest) = read.next(pages).await?;
            let Some(kvs) = page else { break rest.0.has_more() };
            length = add(length, &RangeResponse { kvs: kvs?, ..RangeResponse::default() })?;
            pages = rest;
        };
        Ok(LargeRange { read, pages: Pages(cursor), length: add(length, &summary)?, summary })
    }

    fn stream(self, protocol: Protocol) -> Result<Response, EtcdError> {
        let LargeRange { read, pages, summary, length } = self;
        Ok(match protocol {
            Protocol::Grpc => protocol.chunked_response(read.stream(grpc_chunks(&summary, length, pages))),
            Protocol::Gateway => protocol.chunked_response(read.stream(json_chunks(&summary, pages)?)),
        })
    }
}

/// An iterator over the pages of a range. It reads from the disk.
struct Pages(RangeCursor);

impl Iterator for Pages {
    type Item = Result<Vec<KeyValue>, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(match self.0.next_page().transpose()? {
            Ok(items) => Ok(items.into_iter().map(|(key, value)| key_and_value(key, &value)).collect()),
            Err(EtcdTxnError::Store(error)) => Err(error.into()),
            Err(error) => Err(Error::Store(error.to_string())),
        })
    }
}

/// Encodes `fields` as the start of a gRPC message of `length` bytes.
fn grpc_start(fields: &impl Message, length: u32) -> Bytes {
    let mut bytes = Vec::with_capacity(5 + fields.encoded_len());
    bytes.put_u8(0);
    bytes.put_u32(length);
    fields.encode_raw(&mut bytes);
    bytes.into()
}

/// Encodes a response as one gRPC message of `length` bytes.
fn grpc_chunks(
    summary: &RangeResponse,
    length: u32,
    pages: Pages,
) -> impl Iterator<Item = Result<Bytes, Error>> + use<> {
    let encode = |kvs| Bytes::from(RangeResponse { kvs, ..RangeResponse::default() }.encode_to_vec());
    once(Ok(grpc_start(summary, length))).chain(pages.map(move |kvs| kvs.map(encode)))
}

/// Encodes a response as one JSON object, with `kvs` as its last field.
fn json_chunks(
    summary: &RangeResponse,
    pages: Pages,
) -> Result<impl Iterator<Item = Result<Bytes, Error>> + use<>, Error> {
    let mut head = serde_json::to_vec(summary).map_err(|_| Error::UnexpectedReply)?;
    head.pop(); // Removing the closing brace reopens the object, which always has a header.
    head.extend_from_slice(br#","kvs":["#);

    // Every item but the first is preceded by a comma.
    let mut separator = None;
    let pages = pages.map(move |kvs| {
        let mut text = Vec::new();
        for kv in kvs? {
            text.extend(separator.replace(b','));
            serde_json::to_writer(&mut text, &kv).map_err(|_| Error::UnexpectedReply)?;
        }
        Ok(Bytes::from(text))
    });
    Ok(once(Ok(head.into())).chain(pages).chain(once(Ok(Bytes::from_static(b"]}")))))
}
