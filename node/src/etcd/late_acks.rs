//! A connection on which the answer to a ping of HTTP/2 waits for the next thing that is sent.
//!
//! gRPC's clients send a ping whenever data arrives, to measure the line. Answered at once, these are up to half of all packets that
//! a node sends, and each wakes the client. Only the time changes at which bytes are sent, never their order.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The head of such an answer: 8 bytes follow, it is a ping, with the flag ACK, for no stream (RFC 9113 section 6.7).
const ACK_HEAD: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];
const ACK_BYTES: usize = ACK_HEAD.len() + 8;
/// How long it waits at most.
const ACK_WAIT: Duration = Duration::from_millis(10);
/// What is larger is not copied, and the answer goes ahead of it.
const BUFFER_BYTES: usize = 4 << 10;

/// See above.
pub(super) struct LateAcks<S> {
    stream: BufWriter<S>,
    /// Set while an answer waits.
    due: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncWrite> LateAcks<S> {
    pub(super) fn new(stream: S) -> LateAcks<S> {
        LateAcks { stream: BufWriter::with_capacity(BUFFER_BYTES, stream), due: None }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for LateAcks<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for LateAcks<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// The library flushes whenever the connection's task has woken, so also when an answer is due.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unsent = self.stream.buffer();
        if unsent.len() == ACK_BYTES
            && unsent.starts_with(&ACK_HEAD)
            && self.due.get_or_insert_with(|| Box::pin(sleep(ACK_WAIT))).as_mut().poll(cx).is_pending()
        {
            return Poll::Ready(Ok(()));
        }
        self.due = None;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn an_answer_to_a_ping_goes_with_the_next_bytes_and_nothing_else_waits() {
        let ack = [&ACK_HEAD[..], b"12345678"].concat();
        let (mut stream, mut all) = (LateAcks::new(Vec::new()), Vec::new());
        for (bytes, waiting) in
            [(&ack[..], ACK_BYTES), (b"data", 0), (&[7; ACK_BYTES], 0), (&ack, ACK_BYTES), (&ack, 0)]
        {
            stream.write_all(bytes).await.unwrap();
            stream.flush().await.unwrap();
            all.extend_from_slice(bytes);
            assert_eq!(stream.stream.get_ref()[..], all[..all.len() - waiting]);
        }
    }
}
