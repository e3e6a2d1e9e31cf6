//! The body of a streaming response, as gRPC messages or as the JSON gateway's lines.
//!
//! A large message is encoded piece by piece while the client reads it. tonic's encoder would buffer the
//! whole message for each stream, and keep that buffer for as long as the stream lasts.

use crate::error::{ErrorBody, EtcdError};
use axum::Error;
use bytes::{BufMut, Bytes};
use futures_util::stream::{self, Stream, StreamExt};
use hyper::HeaderMap;
use hyper::body::Frame;
use serde::Serialize;
use std::task::{Poll, ready};
use tonic::Status;

/// Whether a message has been encoded completely.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Encoded {
    Partly,
    Completely,
}

/// A message of a streaming response.
pub(crate) trait StreamResponse: Send + 'static {
    /// The size up to which ready gRPC messages are sent together. The default keeps a batch of lease
    /// renewals too small to need the memory budget for responses.
    const BATCH_BYTES: usize = 2 << 10;

    /// Appends the next piece of the gRPC message.
    fn encode_grpc(&mut self, out: &mut Vec<u8>) -> Result<Encoded, Error>;

    /// Appends the next piece of the JSON gateway's line.
    fn encode_line(&mut self, out: &mut Vec<u8>) -> Result<Encoded, Error>;
}

impl<M: prost::Message + Serialize + 'static> StreamResponse for M {
    fn encode_grpc(&mut self, out: &mut Vec<u8>) -> Result<Encoded, Error> {
        put_prefix(out, self.encoded_len())?;
        self.encode_raw(out);
        Ok(Encoded::Completely)
    }

    fn encode_line(&mut self, out: &mut Vec<u8>) -> Result<Encoded, Error> {
        put_line(out, &Line::Result(self))
    }
}

/// One line of a streaming response from the JSON gateway.
#[derive(Serialize)]
#[serde(rename_all = "lowercase")]
enum Line<M> {
    Result(M),
    Error(ErrorBody),
}

fn put_line(out: &mut Vec<u8>, line: &Line<impl Serialize>) -> Result<Encoded, Error> {
    serde_json::to_writer(&mut *out, line).map_err(Error::new)?;
    out.push(b'\n');
    Ok(Encoded::Completely)
}

/// Appends the prefix of an uncompressed gRPC message.
pub(crate) fn put_prefix(out: &mut Vec<u8>, length: usize) -> Result<(), Error> {
    out.put_u8(0);
    out.put_u32(u32::try_from(length).map_err(Error::new)?);
    Ok(())
}

/// Encodes responses as gRPC messages, followed by the trailers with the call's status.
pub(crate) fn grpc<A: StreamResponse>(
    mut responses: impl Stream<Item = Result<A, EtcdError>> + Unpin,
) -> impl Stream<Item = Result<Frame<Bytes>, Error>> {
    let mut current: Option<A> = None;
    let mut status = None;
    let mut has_ended = false;

    stream::poll_fn(move |context| {
        // Fill a batch with the responses that are ready. A large one continues in the next batch.
        let mut out = Vec::new();
        while !has_ended && out.len() < A::BATCH_BYTES {
            if let Some(response) = &mut current {
                if response.encode_grpc(&mut out)? == Encoded::Completely {
                    current = None;
                }
                continue;
            }
            match responses.poll_next_unpin(context) {
                Poll::Ready(Some(Ok(response))) => current = Some(response),
                Poll::Ready(Some(Err(error))) => status = Some(Status::from(error)),
                Poll::Ready(None) => status = Some(Status::ok("")),
                Poll::Pending if out.is_empty() => return Poll::Pending,
                Poll::Pending => break,
            }
            has_ended = status.is_some();
        }

        // The trailers follow the last batch, and the stream ends after them.
        Poll::Ready(if out.is_empty() {
            status.take().map(|status| trailers(&status))
        } else {
            Some(Ok(data(out)))
        })
    })
}

/// Encodes responses as lines. Lines are never joined, because some clients parse each HTTP chunk as one
/// message.
pub(crate) fn lines<A: StreamResponse>(
    mut responses: impl Stream<Item = Result<A, EtcdError>> + Unpin,
) -> impl Stream<Item = Result<Frame<Bytes>, Error>> {
    let mut current = None;
    stream::poll_fn(move |context| {
        if current.is_none() {
            current = ready!(responses.poll_next_unpin(context));
        }

        let mut out = Vec::new();
        let encoded = match &mut current {
            Some(Ok(response)) => response.encode_line(&mut out)?,
            Some(Err(error)) => put_line(&mut out, &Line::<()>::Error(error.to_json()))?,
            None => return Poll::Ready(None),
        };
        if encoded == Encoded::Completely {
            current = None;
        }
        Poll::Ready(Some(Ok(data(out))))
    })
}

/// Returns a frame without spare capacity, which the memory budget for responses would not count.
fn data(bytes: Vec<u8>) -> Frame<Bytes> {
    Frame::data(bytes.into_boxed_slice().into())
}

fn trailers(status: &Status) -> Result<Frame<Bytes>, Error> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map_err(Error::new)?;
    Ok(Frame::trailers(trailers))
}
