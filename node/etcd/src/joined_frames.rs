//! A stream that joins consecutive full HTTP/2 DATA frames into one write.
//!
//! Most gRPC clients accept frames of only 16 KiB, and h2 writes and flushes each frame by itself.

use bytes::{Buf, BytesMut};
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The start of the header of a DATA frame with 16 KiB that does not end its stream (RFC 9113 section 4.1).
const FULL_FRAME_START: [u8; 5] = [0, 0x40, 0, 0, 0];
const FULL_FRAME_BYTES: usize = 9 + (16 << 10);
const BUFFER_BYTES: usize = 7 * FULL_FRAME_BYTES;

/// A stream that holds back full DATA frames, and writes several of them at once.
pub(crate) struct JoinedFrames<S> {
    stream: S,
    /// The frames that are held back. The buffer is allocated only during a large response.
    unsent: BytesMut,
    /// Whether a frame was added since the last flush.
    has_grown: bool,
}

impl<S: AsyncWrite + Unpin> JoinedFrames<S> {
    pub(crate) fn new(stream: S) -> JoinedFrames<S> {
        JoinedFrames { stream, unsent: BytesMut::new(), has_grown: false }
    }

    /// Writes all frames that are held back.
    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.has_grown = false;
        while !self.unsent.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent if sent == self.unsent.len() => self.unsent = BytesMut::new(),
                sent => self.unsent.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for JoinedFrames<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for JoinedFrames<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        let is_full_frame = bytes == FULL_FRAME_BYTES && slices[0].starts_with(&FULL_FRAME_START);

        // The held frames go out before any other bytes, and when the buffer is full.
        if !is_full_frame || self.unsent.len() + bytes > self.unsent.capacity() {
            ready!(self.poll_send(cx))?;
        }
        if !is_full_frame {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        }

        if self.unsent.is_empty() {
            self.unsent.reserve(BUFFER_BYTES);
        }
        for slice in slices {
            self.unsent.extend_from_slice(slice);
        }
        self.has_grown = true;
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    /// Skips the flush directly after a full frame. h2 flushes whenever its task wakes, so the frame goes out
    /// even if none follows.
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_grown) {
            cx.waker().wake_by_ref();
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    #[tokio::test]
    async fn full_frames_are_sent_together_and_in_order() {
        let (mut stream, mut all) = (JoinedFrames::new(Vec::new()), Vec::new());
        for nth in 0..20 {
            let mut frame = FULL_FRAME_START.to_vec();
            frame.resize(FULL_FRAME_BYTES, nth);
            assert_eq!(stream.write_vectored(&[IoSlice::new(&frame)]).await.unwrap(), FULL_FRAME_BYTES);
            stream.flush().await.unwrap();
            all.extend(frame);
            assert_eq!(stream.stream.len(), usize::from(nth / 7) * BUFFER_BYTES);
        }
        stream.flush().await.unwrap();
        assert!(stream.stream == all && stream.unsent.capacity() == 0);
    }
}
