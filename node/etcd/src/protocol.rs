//! The two encodings of etcd's messages: gRPC, and the JSON gateway.
//!
//! Unary messages are decoded and encoded here, so that their bytes count against the node's limits for as
//! long as they are in memory. Streams of gRPC requests use tonic's codec.

use crate::call::Call;
use crate::error::EtcdError;
use crate::json;
use crate::messages::TxnRequest;
use crate::metrics::StreamEnd;
use crate::stream_body::{self, StreamResponse};
use crate::{require_leader, txn_size};
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use balsa_engine::limit::Limit;
use balsa_service::{Error, IncompleteResponse, LARGE_MULTIPLEXED_BYTES, WritePermit};
use bytes::{BufMut, Bytes, BytesMut};
use flate2::write::MultiGzDecoder;
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::any::TypeId;
use std::convert::Infallible;
use std::io::Write;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tonic::codec::{BufferSettings, CompressionEncoding};
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

/// A request above this size, in bytes, counts against the limit on writes in flight while its body arrives.
const UNCOUNTED_BYTES: usize = 4 << 10;
/// The largest request on a stream or from an unauthenticated client: enough for two keys, or a token.
pub(crate) const SMALL_BYTES_MAX: usize = 32 << 10;
/// The number of bytes of a compressed request that are decompressed before other tasks get to run.
/// They expand to at most 1 MiB.
const DECOMPRESS_STEP_BYTES: usize = 1 << 10;
/// The length of gRPC's message prefix: a compression flag and the message's length.
const PREFIX_BYTES: usize = 5;
/// How long the HTTP headers of a streaming response wait for the first message, so that headers and message
/// travel in one packet.
const HEAD_WAIT: Duration = Duration::from_millis(50);

/// How long the body of a rejected request is read.
const DISCARD_WAIT: Duration = Duration::from_secs(1);

/// The requests or responses of a streaming etcd call.
pub(crate) type Messages<M> = BoxStream<'static, Result<M, EtcdError>>;

/// An etcd message that can be encoded both as Protocol Buffers and as JSON.
pub(crate) trait Message: prost::Message + Default + Serialize + DeserializeOwned + 'static {}

impl<M: prost::Message + Default + Serialize + DeserializeOwned + 'static> Message for M {}

/// The result of a unary call's handler.
pub(crate) trait UnaryResponse: Send + 'static {
    /// Encodes the result as an HTTP response.
    fn respond(self, protocol: Protocol, call: &Call) -> Result<Response, EtcdError>;
}

impl<M: Message> UnaryResponse for M {
    fn respond(self, protocol: Protocol, call: &Call) -> Result<Response, EtcdError> {
        protocol.unary_response(call, &self)
    }
}

/// The encoding of a call: gRPC or the JSON gateway.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Gateway,
}

impl Protocol {
    /// Returns whether a request path belongs to gRPC or to the JSON gateway.
    pub(crate) fn of(path: &str) -> Protocol {
        // A gRPC path starts with a qualified service name, as in `/etcdserverpb.KV/Put`.
        let is_service = path.split('/').nth(1).is_some_and(|first| first.contains('.'));
        if is_service { Protocol::Grpc } else { Protocol::Gateway }
    }

    /// Rejects a gRPC call that uses a compression algorithm other than gzip.
    pub(crate) fn check_compression(self, headers: &HeaderMap) -> Result<(), EtcdError> {
        match headers.get("grpc-encoding") {
            Some(name) if self == Protocol::Grpc && name != "gzip" && name != "identity" => {
                let message = format!("the compression {name:?} is not supported; use gzip or none");
                Err(EtcdError::plain(Code::Unimplemented, message))
            }
            _ => Ok(()),
        }
    }

    /// Reads and decodes the request of a unary call.
    ///
    /// A large decompressed request comes with a permit, which the caller must hold for as long as the
    /// request. Otherwise a client could occupy a thousand times more memory than it sends.
    pub(crate) async fn read<Q: Message>(
        self,
        call: &Call,
        body: Incoming,
        bytes_max: usize,
    ) -> Result<(Q, Option<WritePermit<'_>>), EtcdError> {
        let bytes = read_body(call, body, bytes_max).await?;
        if self == Protocol::Gateway {
            txn_size::check_json(&bytes, call.context.limits())?;
            return Ok((json::read(&bytes).map_err(unreadable)?, None));
        }

        // The first byte of the prefix says whether the message is compressed.
        let (message, permit) = match bytes.split_first_chunk::<PREFIX_BYTES>() {
            Some(([0, length @ ..], rest)) if u32::from_be_bytes(*length) as usize == rest.len() => {
                (bytes.slice(PREFIX_BYTES..), None)
            }
            Some(([1, length @ ..], rest)) if u32::from_be_bytes(*length) as usize == rest.len() => {
                let buffer = Box::pin(decompress(call, rest, bytes_max)).await?;
                (buffer.bytes.freeze(), buffer.permit)
            }
            _ => return Err(unreadable("the request is not a single gRPC message")),
        };

        // A decoded transaction can be far larger than its encoding, so its size is checked first.
        if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() {
            txn_size::check_encoded(&message, call.context.limits())?;
        }
        Ok((Q::decode(message).map_err(unreadable)?, permit))
    }

    /// Reads the requests of a streaming call. With the JSON gateway, all requests arrive at once.
    pub(crate) async fn read_stream<Q: Message>(
        self,
        call: &Call,
        body: Incoming,
    ) -> Result<Messages<Q>, EtcdError> {
        Ok(match self {
            Protocol::Grpc => {
                let received_bytes = call.context.service.metrics().etcd_received_bytes.clone();
                let body = body.map_frame(move |frame| {
                    received_bytes.inc_by(frame.data_ref().map_or(0, |data| data.len() as u64));
                    frame
                });
                let requests = Streaming::new_request(
                    ProstCodec::<Q, Q>::raw_decoder(buffer_settings()),
                    body,
                    Some(CompressionEncoding::Gzip),
                    Some(SMALL_BYTES_MAX),
                );
                requests.map_err(|status| stream_error(&status)).boxed()
            }
            Protocol::Gateway => {
                let requests =
                    json::read_many(&read_body(call, body, SMALL_BYTES_MAX).await?).map_err(unreadable)?;
                stream::iter(requests).map(Ok).boxed()
            }
        })
    }

    /// Encodes the response of a unary call.
    pub(crate) fn unary_response(self, call: &Call, message: &impl Message) -> Result<Response, EtcdError> {
        // A response that has reserved its memory, or that reports a write, is never rejected for lack of
        // memory.
        let counted = |bytes: Vec<u8>| {
            call.context.trace.sent(bytes.len() as u64);
            let service = &call.context.service;
            let tracked = service.track_response(
                call.context.trace.holder(),
                bytes.into(),
                LARGE_MULTIPLEXED_BYTES,
                call.context.trace.redeem_reservation() || call.has_written(),
            );
            tracked.inspect(|bytes| service.metrics().etcd_sent_bytes.inc_by(bytes.len() as u64))
        };

        if self == Protocol::Gateway {
            let text = serde_json::to_vec(message).map_err(|_| EtcdError::unexpected_reply())?;
            return Ok(self.response(counted(text)?.into()));
        }

        let length = message.encoded_len();
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        bytes.put_u8(0); // The message is not compressed.
        bytes.put_u32(u32::try_from(length).map_err(|_| EtcdError::unexpected_reply())?);
        message.encode_raw(&mut bytes);
        let frames = [Frame::data(counted(bytes)?), success_trailers()];
        Ok(self.response(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))))
    }

    /// Returns the response of a unary call whose encoded message arrives in chunks. An error resets the
    /// HTTP/2 stream or closes the HTTP/1.1 connection, so that a partial message never looks complete.
    pub(crate) fn chunked_response(
        self,
        chunks: impl Stream<Item = Result<Bytes, IncompleteResponse>> + Send + 'static,
    ) -> Response {
        let trailers = (self == Protocol::Grpc).then(|| Ok(success_trailers()));
        let end = StreamEnd::default();
        let frames = end.observe_success(chunks.map_ok(Frame::data)).chain(stream::iter(trailers));
        end.attach(self.response(Body::new(StreamBody::new(frames))))
    }

    /// Encodes a streaming response. With the JSON gateway, each message is a line. The stream breaks if the
    /// node's memory budget for responses is exhausted, and the client reconnects.
    pub(crate) async fn stream_response<A: StreamResponse>(
        self,
        call: &Call,
        responses: Messages<A>,
    ) -> Response {
        let end = StreamEnd::default();
        let mut responses = end.observe(call, require_leader::end_when_lost(call, responses)).peekable();
        // If no message is ready within `HEAD_WAIT`, the response headers are sent without one.
        let _ = tokio::time::timeout(HEAD_WAIT, Pin::new(&mut responses).peek()).await;
        end.attach(self.response(match self {
            Protocol::Grpc => counted(call, stream_body::grpc(responses)),
            Protocol::Gateway => counted(call, stream_body::lines(responses)),
        }))
    }

    /// Encodes an error as a gRPC or JSON gateway response.
    pub(crate) fn error_response(self, error: EtcdError) -> Response {
        match self {
            Protocol::Grpc => Status::from(error).into_http(),
            Protocol::Gateway => (error.http_status(), Json(error.to_json())).into_response(),
        }
    }

    fn response(self, body: Body) -> Response {
        let content_type = match self {
            Protocol::Grpc => const { HeaderValue::from_static("application/grpc") },
            Protocol::Gateway => const { HeaderValue::from_static("application/json") },
        };
        let mut response = Response::new(body);
        *response.headers_mut() = HeaderMap::from_iter([(CONTENT_TYPE, content_type)]);
        response
    }
}

/// Returns the trailers of a successful gRPC call.
fn success_trailers() -> Frame<Bytes> {
    Frame::trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]))
}

/// Returns a body whose frames count against the node's memory budget for responses.
fn counted(
    call: &Call,
    frames: impl Stream<Item = Result<Frame<Bytes>, axum::Error>> + Send + 'static,
) -> Body {
    let service = Arc::clone(&call.context.service);
    let holder = call.context.trace.holder();
    Body::new(StreamBody::new(frames.map(move |frame| {
        match frame?.into_data() {
            Ok(bytes) => service
                .track_response(holder, bytes, LARGE_MULTIPLEXED_BYTES, false)
                .map(Frame::data)
                .map_err(axum::Error::new),
            Err(trailers) => Ok(trailers),
        }
    })))
}

/// Returns the buffer settings for a gRPC stream. The buffer starts small, because most messages are.
fn buffer_settings() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

/// Converts an error in a stream of requests. A status with a source comes from the transport, which means
/// that the client has gone, not that the call has failed.
fn stream_error(status: &Status) -> EtcdError {
    let code = if std::error::Error::source(status).is_some() { Code::Cancelled } else { status.code() };
    EtcdError::plain(code, status.message())
}

fn unreadable(why: impl ToString) -> EtcdError {
    EtcdError::plain(Code::InvalidArgument, why)
}

/// The bytes of a request that is being received or decompressed. They count against the limit on writes in
/// flight.
struct RequestBuffer<'a> {
    call: &'a Call,
    bytes: BytesMut,
    bytes_max: usize,
    permit: Option<WritePermit<'a>>,
}

impl<'a> RequestBuffer<'a> {
    fn new(call: &'a Call, bytes_max: usize) -> RequestBuffer<'a> {
        RequestBuffer { call, bytes: BytesMut::new(), bytes_max, permit: None }
    }

    /// Appends `more`, or fails if the request becomes too large or the node is overloaded.
    fn append(&mut self, more: &[u8]) -> Result<(), EtcdError> {
        let size = self.bytes.len() + more.len();
        if size > self.bytes_max {
            return Err(EtcdError::too_large(Limit::EtcdRequestBytes));
        }
        if size > UNCOUNTED_BYTES {
            match &mut self.permit {
                None => self.permit = Some(self.call.context.admit(size)?),
                Some(permit) => permit.grow(size).map_err(Error::Limit)?,
            }
        }

        self.bytes.extend_from_slice(more);
        Ok(())
    }
}

/// Decompresses a gzip message, and stops as soon as the result exceeds `bytes_max`.
async fn decompress<'a>(
    call: &'a Call,
    compressed: &[u8],
    bytes_max: usize,
) -> Result<RequestBuffer<'a>, EtcdError> {
    // The compressed bytes stay in memory until the message is decompressed.
    let _permit =
        (compressed.len() > UNCOUNTED_BYTES).then(|| call.context.admit(compressed.len())).transpose()?;

    let invalid = |error| unreadable(format!("cannot decompress the request as gzip: {error}"));
    let mut decoder = MultiGzDecoder::new(Vec::new());
    let mut buffer = RequestBuffer::new(call, bytes_max);
    for step in compressed.chunks(DECOMPRESS_STEP_BYTES) {
        decoder.write_all(step).map_err(invalid)?;
        buffer.append(&std::mem::take(decoder.get_mut()))?;
        if step.len() == DECOMPRESS_STEP_BYTES {
            // This thread may also run the engine, which must not wait for a large request.
            tokio::task::yield_now().await;
        }
    }
    buffer.append(&decoder.finish().map_err(invalid)?)?;
    Ok(buffer)
}

/// Reads the body of a rejected request. Otherwise HTTP/2 resets its stream, and curl reports that instead of
/// the response.
pub(crate) async fn discard(mut body: impl hyper::body::Body + Unpin) {
    let reading = async { while body.frame().await.is_some_and(|frame| frame.is_ok()) {} };
    let _ = tokio::time::timeout(DISCARD_WAIT, reading).await;
}

/// Reads a request's body, which must arrive by its deadline.
async fn read_body(call: &Call, mut body: Incoming, bytes_max: usize) -> Result<Bytes, EtcdError> {
    let reading = async {
        let mut buffer = RequestBuffer::new(call, bytes_max);
        while let Some(frame) = body.frame().await {
            let Ok(more) = frame.map_err(unreadable)?.into_data() else { continue };
            call.context.service.metrics().etcd_received_bytes.inc_by(more.len() as u64);
            call.context.trace.received(more.len());
            buffer.append(&more)?;
        }
        Ok(buffer.bytes.freeze())
    };

    let read = tokio::time::timeout_at(call.context.deadline().into(), reading).await;
    read.unwrap_or_else(|_| Err(EtcdError::new(Code::Unavailable, "request timed out").at(Limit::BodyTime)))
}
