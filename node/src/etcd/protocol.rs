//! The two ways in which messages travel: gRPC, and the JSON gateway.
//!
//! A single message is read and written here, so that its bytes count against the node's limits for as long as they are in memory.
//! Streams by gRPC are tonic's.

use super::call::Call;
use super::json;
use super::messages::TxnRequest;
use super::refusal::Refusal;
use super::txn_size;
use crate::http::problem::Failure;
use axum::Json;
use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, Stream, StreamExt, TryStreamExt};
use http_body_util::{BodyExt, BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderValue};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::any::TypeId;
use std::convert::Infallible;
use std::pin::Pin;
use std::time::Duration;
use tonic::codec::{BufferSettings, EncodeBody};
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;

/// Larger requests count among the writes in flight while they arrive.
const UNCOUNTED_BYTES: usize = 4 << 10;
/// The largest request of a stream, or of a stranger: two keys, or a token.
pub(super) const SMALL_BYTES_MAX: usize = 32 << 10;
/// What comes before each message of gRPC: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;
/// How long the head of a stream's response waits for the first answer, so that both travel in one packet.
const HEAD_WAIT: Duration = Duration::from_millis(50);

/// The requests or answers of a stream.
pub(super) type Messages<M> = BoxStream<'static, Result<M, Refusal>>;

/// What can travel both ways.
pub(super) trait Message: prost::Message + Default + Serialize + DeserializeOwned + 'static {}

impl<M: prost::Message + Default + Serialize + DeserializeOwned + 'static> Message for M {}

/// See above.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Protocol {
    Grpc,
    Gateway,
}

impl Protocol {
    /// That of a request for this path.
    pub(super) fn of(path: &str) -> Protocol {
        let is_service = path.split('/').nth(1).is_some_and(|first| first.contains('.'));
        if is_service { Protocol::Grpc } else { Protocol::Gateway }
    }

    /// The only message of a request.
    pub(super) async fn read<Q: Message>(
        self,
        call: &Call,
        body: Incoming,
        bytes_max: usize,
    ) -> Result<Q, Refusal> {
        let bytes = whole(call, body, bytes_max).await?;
        if self == Protocol::Gateway {
            txn_size::check_json(&bytes)?;
            return json::read(&bytes).map_err(unreadable);
        }
        match bytes.split_first_chunk::<PREFIX_BYTES>() {
            Some(([0, length @ ..], rest)) if u32::from_be_bytes(*length) as usize == rest.len() => {
                if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() {
                    txn_size::check_encoded(rest)?;
                }
                Q::decode(bytes.slice(PREFIX_BYTES..)).map_err(unreadable)
            }
            Some(([1, ..], _)) => Err(Refusal::plain(Code::Unimplemented, "requests cannot be compressed")),
            _ => Err(unreadable("the request is not a single message of gRPC")),
        }
    }

    /// The requests of a stream. Through the gateway, they all come at once.
    pub(super) async fn read_many<Q: Message>(
        self,
        call: &Call,
        body: Incoming,
    ) -> Result<Messages<Q>, Refusal> {
        Ok(match self {
            Protocol::Grpc => {
                let requests = Streaming::new_request(
                    ProstCodec::<Q, Q>::raw_decoder(buffer()),
                    body,
                    None,
                    Some(SMALL_BYTES_MAX),
                );
                requests.map_err(|status| Refusal::plain(status.code(), status.message())).boxed()
            }
            Protocol::Gateway => {
                let requests =
                    json::read_many(&whole(call, body, SMALL_BYTES_MAX).await?).map_err(unreadable)?;
                stream::iter(requests).map(Ok).boxed()
            }
        })
    }

    /// A response with a single message.
    pub(super) fn answer(self, call: &Call, answer: &impl Message) -> Result<Response, Refusal> {
        let counted = |bytes: Vec<u8>| call.etcd.api.count_answer(bytes.into(), call.has_written());
        if self == Protocol::Gateway {
            let text = serde_json::to_vec(answer).map_err(|_| Refusal::misfit())?;
            return Ok(self.response(counted(text)?.into()));
        }
        let length = answer.encoded_len();
        let mut bytes = Vec::with_capacity(PREFIX_BYTES + length);
        bytes.put_u8(0);
        bytes.put_u32(u32::try_from(length).map_err(|_| Refusal::misfit())?);
        answer.encode_raw(&mut bytes);
        let done = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
        let frames = [Frame::data(counted(bytes)?), Frame::trailers(done)];
        Ok(self.response(Body::new(StreamBody::new(stream::iter(frames.map(Ok::<_, Infallible>))))))
    }

    /// A response with a stream of messages. Through the gateway, each is a line. It breaks if large answers have filled the memory, and
    /// its client comes again.
    pub(super) async fn answer_many<A: Message>(self, call: &Call, answers: Messages<A>) -> Response {
        let mut answers = answers.peekable();
        let _ = tokio::time::timeout(HEAD_WAIT, Pin::new(&mut answers).peek()).await; // late: the head goes alone
        self.response(match self {
            Protocol::Grpc => {
                let (encoder, answers) =
                    (ProstCodec::<A, A>::raw_encoder(buffer()), answers.map_err(Status::from));
                let body = EncodeBody::new_server(encoder, answers, None, Default::default(), None);
                counted(call, BodyStream::new(body.map_err(axum::Error::new)))
            }
            Protocol::Gateway => {
                let line = |answer: Result<A, Refusal>| match answer {
                    Ok(answer) => json!({ "result": answer }),
                    Err(refusal) => json!({ "error": refusal.document() }),
                };
                counted(
                    call,
                    answers.map(move |answer| Ok(Frame::data(format!("{}\n", line(answer)).into()))),
                )
            }
        })
    }

    /// A response without any message.
    pub(super) fn refuse(self, refusal: Refusal) -> Response {
        match self {
            Protocol::Grpc => Status::from(refusal).into_http(),
            Protocol::Gateway => (refusal.http_status(), Json(refusal.document())).into_response(),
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

/// A body whose frames count among the answers in memory.
fn counted(
    call: &Call,
    frames: impl Stream<Item = Result<Frame<Bytes>, axum::Error>> + Send + 'static,
) -> Body {
    let api = call.etcd.api.clone();
    Body::new(StreamBody::new(frames.map(move |frame| match frame?.into_data() {
        Ok(bytes) => api.count_answer(bytes, false).map(Frame::data).map_err(axum::Error::new),
        Err(trailers) => Ok(trailers),
    })))
}

/// How a stream buffers each way: little at first, since most messages are small, and up to 32 KiB of them are sent together.
fn buffer() -> BufferSettings {
    BufferSettings::new(256, 32 << 10)
}

fn unreadable(why: impl ToString) -> Refusal {
    Refusal::plain(Code::InvalidArgument, why)
}

/// All bytes of a request, which must arrive by its deadline.
async fn whole(call: &Call, mut body: Incoming, bytes_max: usize) -> Result<Bytes, Refusal> {
    let reading = async {
        let (mut bytes, mut place) = (BytesMut::new(), None);
        while let Some(frame) = body.frame().await {
            let Ok(more) = frame.map_err(unreadable)?.into_data() else { continue };
            match (bytes.len() + more.len(), &mut place) {
                (size, _) if size > bytes_max => return Err(Refusal::too_large()),
                (..=UNCOUNTED_BYTES, _) => {}
                (size, None) => place = Some(call.admit(size)?),
                (size, Some(place)) => place.grow(size).map_err(Failure::InFlight)?,
            }
            bytes.extend_from_slice(&more);
        }
        Ok(bytes.freeze())
    };
    let read = tokio::time::timeout_at(call.deadline().into(), reading).await;
    read.unwrap_or_else(|_| Err(Refusal::new(Code::Unavailable, "request timed out")))
}
