//! The bodies of answers: whole, streamed or endless. They do not know who produces them.

use bytes::Bytes;
use futures_util::stream::{BoxStream, Stream, StreamExt};
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Frame, SizeHint};
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};

/// The body of an answer.
#[derive(Debug)]
pub(super) enum AnswerBody {
    /// The complete body.
    Whole(Bytes),
    /// A body that is produced while it is sent.
    Streamed(UnsyncBoxBody<Bytes, CutOff>),
    /// An endless body, which the connection must take over (see `relay`).
    Endless(Pieces),
    /// An endless body that was taken over. Hyper asks for it once the head is written, and then waits forever.
    Relayed(Arc<HeadOut>),
}

impl AnswerBody {
    /// Whether it has no bytes.
    pub(super) fn is_empty(&self) -> bool {
        matches!(self, AnswerBody::Whole(body) if body.is_empty())
    }
}

impl Body for AnswerBody {
    type Data = Bytes;
    type Error = CutOff;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, CutOff>>> {
        match self.get_mut() {
            AnswerBody::Whole(body) if body.is_empty() => Poll::Ready(None),
            AnswerBody::Whole(body) => Poll::Ready(Some(Ok(Frame::data(std::mem::take(body))))),
            AnswerBody::Streamed(parts) => Pin::new(parts).poll_frame(cx),
            AnswerBody::Endless(_) => Poll::Pending,
            AnswerBody::Relayed(head) => {
                head.written();
                Poll::Pending
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        self.is_empty()
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            AnswerBody::Whole(body) => SizeHint::with_exact(body.len() as u64),
            _ => SizeHint::default(),
        }
    }
}

/// A streamed body ended before its last part.
#[derive(Debug, thiserror::Error)]
#[error("the answer was cut off")]
pub(super) struct CutOff;

/// The pieces of an endless answer.
#[derive(Default)]
pub(super) struct Pieces(Option<BoxStream<'static, Bytes>>);

impl fmt::Debug for Pieces {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pieces").finish_non_exhaustive()
    }
}

impl Pieces {
    pub(super) fn new(pieces: impl Stream<Item = Bytes> + Send + 'static) -> Pieces {
        Pieces(Some(pieces.fuse().boxed()))
    }

    /// The next piece; `None` at the end.
    pub(super) fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Bytes>> {
        self.0.as_mut().map_or(Poll::Ready(None), |pieces| pieces.poll_next_unpin(cx))
    }
}

/// Whether the head of an endless answer has been written and flushed.
#[derive(Default, Debug)]
pub(super) struct HeadOut(AtomicU8);

const WRITTEN: u8 = 1;
const FLUSHED: u8 = 2;

impl HeadOut {
    /// The connection was flushed.
    pub(super) fn flushed(&self) {
        let _ = self.0.compare_exchange(WRITTEN, FLUSHED, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// The head was written to the connection's buffer. Called whenever hyper asks for the body, even after the flush.
    pub(super) fn written(&self) {
        let _ = self.0.compare_exchange(0, WRITTEN, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Whether the head has been sent.
    pub(super) fn is_out(&self) -> bool {
        self.0.load(Ordering::Relaxed) == FLUSHED
    }
}
