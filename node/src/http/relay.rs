//! Endless answers: hyper sends their head, and this module sends the rest.
//!
//! Hyper keeps buffers of 16 KiB and more on each connection, for further requests. With ten thousand watchers, these would
//! need most of the memory. So once the head has been sent, this module takes over the connection from hyper, and writes the
//! pieces as chunks (RFC 9112 section 7.1). From then on, only the end of the connection is read.

use super::answer_body::{AnswerBody, HeadOut, Pieces};
use super::stream::ClientStream;
use bytes::{Buf, Bytes};
use hyper::Response;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

/// The approximate number of bytes in a single write.
const WRITE_BYTES: usize = 32 << 10;
/// The most pieces in a single write.
const WRITE_PIECES: usize = 64;

/// Takes the pieces of an endless response. `head` then tells when the head has been sent.
pub(super) fn take(response: &mut Response<AnswerBody>, head: &Arc<HeadOut>) -> Option<Pieces> {
    let AnswerBody::Endless(pieces) = response.body_mut() else { return None };
    let pieces = std::mem::take(pieces);
    *response.body_mut() = AnswerBody::Relayed(Arc::clone(head));
    Some(pieces)
}

/// Sends pieces until they end, the client disconnects, or it reads nothing for `patience`. `is_chunked`: whether the head
/// announced chunks.
pub(super) async fn send(
    stream: &mut ClientStream,
    mut pieces: Pieces,
    is_chunked: bool,
    patience: Duration,
) {
    let mut scratch = [0; 64];
    loop {
        let (written, has_ended) = tokio::select! {
            biased;
            gathered = gather(&mut pieces) => gathered,
            read = stream.read(&mut scratch) => match read {
                Ok(0) | Err(_) => return,
                Ok(_) => continue, // ignore further input
            },
        };
        let writing = async {
            if !written.is_empty() && is_chunked {
                let size = format!("{:x}\r\n", written.len());
                let mut chunk = Buf::chain(size.as_bytes(), written).chain(&b"\r\n"[..]);
                stream.write_all_buf(&mut chunk).await?;
            } else {
                stream.write_all(&written).await?;
            }
            if has_ended {
                if is_chunked {
                    stream.write_all(b"0\r\n\r\n").await?;
                }
                stream.shutdown().await?;
            }
            stream.flush().await?; // TLS may keep the end of it
            std::io::Result::Ok(())
        };
        // A client that does not read is disconnected, and can continue from the last event that it has.
        if !matches!(timeout(patience, writing).await, Ok(Ok(()))) || has_ended {
            return;
        }
    }
}

/// The next piece, together with all that are ready after it; and whether that was the end.
async fn gather(pieces: &mut Pieces) -> (Bytes, bool) {
    let mut ready: Vec<Bytes> = Vec::new();
    let has_ended = poll_fn(|cx| {
        let mut bytes = 0;
        while ready.len() < WRITE_PIECES && bytes < WRITE_BYTES {
            match pieces.poll_next(cx) {
                Poll::Ready(None) => return Poll::Ready(true),
                Poll::Pending if ready.is_empty() => return Poll::Pending,
                Poll::Pending => break,
                Poll::Ready(Some(piece)) => {
                    bytes += piece.len();
                    ready.push(piece);
                }
            }
        }
        Poll::Ready(false)
    })
    .await;
    // A single piece is not copied, because other watchers may share it.
    let written = if ready.len() == 1 { ready.swap_remove(0) } else { ready.concat().into() };
    (written, has_ended)
}
