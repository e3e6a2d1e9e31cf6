//! The relay that sends the body of a watch response. No other response uses it.
//!
//! Hyper keeps buffers of 16 KiB and more on each connection. With ten thousand watchers, these buffers would
//! take most of the node's memory. So once hyper has sent the headers of a response that is marked
//! [`Relayed`], this module takes over the connection and writes the body as chunks (RFC 9112 section 7.1).
//! From then on, input is only read to detect a disconnect.

use axum::body::{Body, BodyDataStream};
use axum::response::Response;
use balsa_service::ClientStream;
use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// Approximate number of bytes in one write to a watcher's connection.
const WRITE_BYTES: usize = 32 << 10;
/// Maximum number of body frames in one write to a watcher's connection.
const WRITE_FRAMES: usize = 64;

/// A response extension that marks a long-lived streaming body to be written by this module instead of hyper.
#[derive(Clone, Copy)]
pub(crate) struct Relayed;

/// A streaming response body that this module has taken over from hyper.
pub(crate) struct Handover {
    body: BodyDataStream,
    /// Whether the response headers announced chunked encoding.
    is_chunked: bool,
}

/// Tracks whether the headers of a relayed (watch) response have been written and flushed.
#[derive(Default, Debug)]
pub(crate) struct HeadState(AtomicU8);

const PENDING: u8 = 0;
const WRITTEN: u8 = 1;
const FLUSHED: u8 = 2;

impl HeadState {
    /// Records that the connection was flushed.
    pub(crate) fn flushed(&self) {
        self.advance(WRITTEN, FLUSHED);
    }

    /// Returns whether the response headers have been sent.
    pub(crate) fn is_sent(&self) -> bool {
        self.0.load(Ordering::Relaxed) == FLUSHED
    }

    fn advance(&self, from: u8, to: u8) {
        let _ = self.0.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed);
    }
}

/// Takes the body of a [`Relayed`] response, and leaves hyper a placeholder that never yields. Hyper polls a
/// body only after it has written the headers, so the placeholder records in `head` that they are written.
pub(crate) fn take(response: &mut Response, head: &Arc<HeadState>, is_chunked: bool) -> Option<Handover> {
    response.extensions().get::<Relayed>()?;
    let head = Arc::clone(head);
    let placeholder = stream::poll_fn(move |_| {
        head.advance(PENDING, WRITTEN);
        Poll::<Option<Result<Bytes, Infallible>>>::Pending
    });
    let body = std::mem::replace(response.body_mut(), Body::from_stream(placeholder));
    Some(Handover { body: body.into_data_stream(), is_chunked })
}

/// Sends a watch's response body until it ends, the client disconnects, or the client reads nothing for
/// `write_timeout`.
pub(crate) async fn send(stream: &mut ClientStream, handover: Handover, write_timeout: Duration) {
    let Handover { mut body, is_chunked } = handover;
    let mut scratch = [0; 64];
    loop {
        // Wait for the next frames. Reading meanwhile detects that the client has disconnected.
        let (data, has_ended) = tokio::select! {
            biased;
            gathered = gather(&mut body) => gathered,
            read = stream.read(&mut scratch) => match read {
                Ok(0) | Err(_) => return,
                Ok(_) => continue, // ignore further input from the client
            },
        };

        // A client that stops reading is disconnected, and can resume its watch from the last event that it
        // received.
        let written = timeout(write_timeout, write(stream, data, is_chunked, has_ended)).await;
        if !matches!(written, Ok(Ok(()))) || has_ended {
            return;
        }
    }
}

/// Writes a part of a body. After the last part, also ends the body and shuts the connection down.
async fn write(stream: &mut ClientStream, data: Bytes, is_chunked: bool, is_last: bool) -> io::Result<()> {
    // An empty chunk would end the body.
    if !data.is_empty() && is_chunked {
        let size = format!("{:x}\r\n", data.len());
        let mut chunk = Buf::chain(size.as_bytes(), data).chain(&b"\r\n"[..]);
        stream.write_all_buf(&mut chunk).await?;
    } else {
        stream.write_all(&data).await?;
    }

    if is_last {
        if is_chunked {
            stream.write_all(b"0\r\n\r\n").await?;
        }
        stream.shutdown().await?;
    }

    // TLS may buffer the last record.
    stream.flush().await
}

/// Waits for the next body frame and joins it with all further frames that are ready. Also returns whether
/// the body has ended.
async fn gather(body: &mut BodyDataStream) -> (Bytes, bool) {
    let mut ready: Vec<Bytes> = Vec::new();
    let has_ended = poll_fn(|cx| {
        let mut bytes = 0;
        while ready.len() < WRITE_FRAMES && bytes < WRITE_BYTES {
            match body.poll_next_unpin(cx) {
                Poll::Ready(None | Some(Err(_))) => return Poll::Ready(true),
                Poll::Pending if ready.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Some(Ok(frame))) => {
                    bytes += frame.len();
                    ready.push(frame);
                }
            }
        }
        Poll::Ready(false)
    })
    .await;

    // A single frame is not copied, because other watchers may share it.
    let data = if ready.len() == 1 { ready.swap_remove(0) } else { ready.concat().into() };
    (data, has_ended)
}
