//! A stream that delays HTTP/2 PING acknowledgements until there is other data to send.
//!
//! gRPC clients send a PING whenever data arrives, to estimate the bandwidth-delay product. Immediate
//! acknowledgements make up to half of all packets that a node sends, and each wakes the client. Bytes are
//! only delayed, never reordered.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, BufWriter, ReadBuf};
use tokio::time::{Sleep, sleep};

/// The frame header of a PING acknowledgement: length 8, type PING, flag ACK, stream 0 (RFC 9113 section
/// 6.7).
const ACK_HEAD: [u8; 9] = [0, 0, 8, 6, 1, 0, 0, 0, 0];
const ACK_BYTES: usize = ACK_HEAD.len() + 8;
/// Maximum delay of a PING acknowledgement.
const ACK_WAIT: Duration = Duration::from_millis(10);
/// Size of the write buffer, in bytes. Larger writes bypass it, after any delayed PING acknowledgement is
/// flushed.
const BUFFER_BYTES: usize = 4 << 10;

/// A stream whose flush holds back a lone PING acknowledgement.
pub(crate) struct DelayedAcks<S> {
    stream: BufWriter<S>,
    /// The timer of a delayed PING acknowledgement, if one is waiting.
    due: Option<Pin<Box<Sleep>>>,
}

impl<S: AsyncWrite> DelayedAcks<S> {
    pub(crate) fn new(stream: S) -> DelayedAcks<S> {
        DelayedAcks { stream: BufWriter::with_capacity(BUFFER_BYTES, stream), due: None }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for DelayedAcks<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for DelayedAcks<S> {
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

    /// h2 flushes whenever the connection's task wakes, which includes the timer for a delayed
    /// acknowledgement.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let unsent = self.stream.buffer();
        let is_lone_ack = unsent.len() == ACK_BYTES && unsent.starts_with(&ACK_HEAD);
        if is_lone_ack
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
    async fn only_a_lone_ping_ack_is_delayed() {
        let ack = [&ACK_HEAD[..], b"12345678"].concat();
        let (mut stream, mut all) = (DelayedAcks::new(Vec::new()), Vec::new());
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
