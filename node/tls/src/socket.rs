//! A TCP stream that turns small vectored writes into a single plain write.
//!
//! hyper and rustls use vectored writes even for one slice. In the kernel, `writev` goes through the file
//! layer, which costs more than copying a few hundred bytes and calling `send`.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Vectored writes up to this size are copied into one buffer. Most HTTP responses, including headers, and
/// most peer messages fit.
const JOINED_BYTES: usize = 1024;

/// A [`TcpStream`] that coalesces small vectored writes.
#[derive(Debug)]
pub struct Socket(pub TcpStream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if let [only] = slices {
            return self.poll_write(cx, only);
        }
        match joined(slices, &mut [0; JOINED_BYTES]) {
            Some(bytes) => self.poll_write(cx, bytes),
            None => Pin::new(&mut self.0).poll_write_vectored(cx, slices),
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

/// Concatenates `slices` into `space`. Returns `None` if they do not fit.
fn joined<'a>(slices: &[IoSlice<'_>], space: &'a mut [u8; JOINED_BYTES]) -> Option<&'a [u8]> {
    let mut length = 0;
    for slice in slices {
        space.get_mut(length..length + slice.len())?.copy_from_slice(slice);
        length += slice.len();
    }
    Some(&space[..length])
}
