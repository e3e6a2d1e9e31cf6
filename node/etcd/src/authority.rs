//! A stream that removes an invalid `:authority` from HTTP/2 requests.
//!
//! Some gRPC clients put their list of endpoints into that header. etcd ignores it, but the h2 crate resets
//! the request. The first request decides for its whole connection. If its authority is valid, all bytes pass
//! unchanged. Otherwise, h2's own codec decodes every header block and encodes it again, because HPACK
//! (RFC 7541) lets a block refer to earlier ones. Other frames are never changed.

use bytes::{Bytes, BytesMut};
use futures_util::{FutureExt, StreamExt};
use h2::Codec;
use h2::frame::{Frame, HEADER_LEN, Head, Headers, Kind};
use hyper::http::uri::Authority;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use tokio::io::{AsyncRead, AsyncWrite, Join, ReadBuf};

/// The first bytes of an HTTP/2 connection (RFC 9113 section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// The limit on a frame's payload and on a request's decoded headers, in bytes. The server must use the same
/// limit.
pub(crate) const FRAME_BYTES_MAX: u32 = 16 << 10;

/// A client's stream, whose requests have either a valid `:authority` or none.
pub struct AuthorityFilter<S> {
    stream: S,
    /// Bytes that the server can read.
    output: BytesMut,
    /// `None` once the connection is known to need no changes.
    rewriter: Option<Box<Rewriter>>,
}

impl<S> AuthorityFilter<S> {
    /// Wraps a connection from which nothing has been read yet.
    pub fn new(stream: S) -> AuthorityFilter<S> {
        AuthorityFilter { stream, output: BytesMut::new(), rewriter: Some(Box::default()) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for AuthorityFilter<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.output.is_empty() {
            let Some(rewriter) = &mut this.rewriter else {
                return Pin::new(&mut this.stream).poll_read(cx, buffer);
            };

            if rewriter.advance(&mut this.output)? == Verdict::Unchanged {
                this.rewriter = None;
            } else if this.output.is_empty() {
                // The rewriter needs more input.
                let mut bytes = [0; 4096];
                let mut received = ReadBuf::new(&mut bytes);
                ready!(Pin::new(&mut this.stream).poll_read(cx, &mut received))?;
                if received.filled().is_empty() {
                    return Poll::Ready(Ok(()));
                }
                rewriter.input.extend_from_slice(received.filled());
            }
        }

        buffer.put_slice(&this.output.split_to(this.output.len().min(buffer.remaining())));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for AuthorityFilter<S> {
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
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

/// Whether a connection's later bytes still have to pass through the [`Rewriter`].
#[derive(Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Continue,
    Unchanged,
}

/// The state of a connection whose header blocks are being inspected or rewritten.
#[derive(Default)]
struct Rewriter {
    /// Received bytes that have not been processed yet.
    input: BytesMut,
    has_preface: bool,
    /// The frames of the first header block as they arrived, until that block is complete.
    first_block: BytesMut,
    is_rewriting: bool,
    /// Created for the first header block, so that HTTP/1.1 connections do not allocate its buffers.
    codec: Option<Codec<Join<Received, Vec<u8>>, Bytes>>,
}

impl Rewriter {
    /// Processes the input until `output` has bytes for the server. It stops there, because a few bytes of
    /// HPACK can expand to a whole frame.
    fn advance(&mut self, output: &mut BytesMut) -> io::Result<Verdict> {
        match self.process(output) {
            Err(error) if self.is_rewriting => Err(error),
            Ok(Verdict::Continue) => Ok(Verdict::Continue),
            // Nothing has been changed yet, so the server can handle an error as it does on any other
            // connection.
            Ok(Verdict::Unchanged) | Err(_) => {
                output.extend_from_slice(&self.first_block);
                output.extend_from_slice(&self.input);
                Ok(Verdict::Unchanged)
            }
        }
    }

    fn process(&mut self, output: &mut BytesMut) -> io::Result<Verdict> {
        if !self.has_preface {
            if !self.input.starts_with(PREFACE) {
                // Either the preface is still incomplete, or the connection does not use HTTP/2.
                let may_be_http2 = PREFACE.starts_with(&self.input);
                return Ok(if may_be_http2 { Verdict::Continue } else { Verdict::Unchanged });
            }
            self.has_preface = true;
            output.extend_from_slice(&self.input.split_to(PREFACE.len()));
        }

        while output.is_empty()
            && let Some(frame) = self.next_frame()?
        {
            if !matches!(Head::parse(&frame).kind(), Kind::Headers | Kind::Continuation) {
                output.extend_from_slice(&frame);
                continue;
            }

            // Decode the header block. The first block's original bytes are kept, in case it needs no change.
            if !self.is_rewriting {
                self.first_block.extend_from_slice(&frame);
            }
            let codec = self.codec.get_or_insert_with(new_codec);
            codec.get_mut().reader_mut().0.extend_from_slice(&frame);
            // The codec is pending until the block's last frame has arrived.
            let Some(decoded) = codec.next().now_or_never() else { continue };
            let mut headers = match decoded {
                Some(Ok(Frame::Headers(headers))) if !headers.is_over_size() => headers,
                _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "invalid HTTP/2 headers")),
            };

            // Remove an invalid authority. Once one block has been encoded again, all later ones must be too.
            let authority = &mut headers.pseudo_mut().authority;
            let was_invalid =
                authority.take_if(|authority| authority.parse::<Authority>().is_err()).is_some();
            if was_invalid {
                self.is_rewriting = true;
                self.first_block = BytesMut::new();
            } else if !self.is_rewriting {
                return Ok(Verdict::Unchanged);
            }
            output.extend_from_slice(&encode(codec, headers)?);
        }
        Ok(Verdict::Continue)
    }

    /// Takes the next frame from the input, if it is complete. A frame starts with its payload's length in 24
    /// bits.
    fn next_frame(&mut self) -> io::Result<Option<BytesMut>> {
        let Some(&[high, middle, low]) = self.input.first_chunk() else { return Ok(None) };
        let payload = u32::from_be_bytes([0, high, middle, low]);
        if payload > FRAME_BYTES_MAX {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "an HTTP/2 frame is too large"));
        }
        let length = HEADER_LEN + payload as usize;
        Ok((self.input.len() >= length).then(|| self.input.split_to(length)))
    }
}

fn new_codec() -> Codec<Join<Received, Vec<u8>>, Bytes> {
    let mut codec = Codec::new(tokio::io::join(Received::default(), Vec::new()));
    codec.set_max_recv_header_list_size(FRAME_BYTES_MAX as usize);
    codec
}

/// Encodes a decoded header block. The frame is built again, because h2 cannot encode the padding and
/// priority flags.
fn encode(codec: &mut Codec<Join<Received, Vec<u8>>, Bytes>, decoded: Headers) -> io::Result<Vec<u8>> {
    let stream = decoded.stream_id();
    let is_end_stream = decoded.is_end_stream();
    let (pseudo, fields) = decoded.into_parts();
    let mut headers = Headers::new(stream, pseudo, fields);
    if is_end_stream {
        headers.set_end_stream();
    }

    codec.buffer(headers.into()).map_err(io::Error::other)?;
    match codec.flush(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(flushed) => flushed.map(|()| std::mem::take(codec.get_mut().writer_mut())),
        Poll::Pending => unreachable!("a Vec accepts every write"),
    }
}

/// The codec's input. A read is pending while it is empty; the [`Rewriter`] polls again when it has added a
/// frame.
#[derive(Default)]
struct Received(BytesMut);

impl AsyncRead for Received {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.0.is_empty() {
            return Poll::Pending;
        }
        let length = self.0.len().min(buffer.remaining());
        buffer.put_slice(&self.0.split_to(length));
        Poll::Ready(Ok(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    const END_STREAM: u8 = 1;
    const END_HEADERS: u8 = 4;
    const PADDED: u8 = 8;

    fn frame(kind: Kind, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
        let length = (payload.len() as u32).to_be_bytes();
        [&length[1..], &[kind as u8, flags, 0, 0, 0, stream], payload].concat()
    }

    /// Returns the HPACK encoding of `POST`, `http`, `/`, and of an authority that is added to the dynamic
    /// table.
    fn first_block(authority: &str) -> Vec<u8> {
        [&[0x83, 0x86, 0x84, 0x41, authority.len() as u8], authority.as_bytes()].concat()
    }

    /// Returns two requests. The first is split into two frames and has a body. The second is padded, and
    /// takes its authority from the dynamic table.
    fn connection(authority: &str) -> Vec<u8> {
        let block = first_block(authority);
        let frames = [
            frame(Kind::Settings, 0, 0, &[]),
            frame(Kind::Headers, 0, 1, &block[..7]),
            frame(Kind::Continuation, END_HEADERS, 1, &block[7..]),
            frame(Kind::Data, END_STREAM, 1, authority.as_bytes()),
            frame(Kind::Headers, END_STREAM | END_HEADERS | PADDED, 3, &[1, 0x83, 0x86, 0x84, 0xbe, 0]),
        ];
        [PREFACE, &frames.concat()].concat()
    }

    async fn filtered(bytes: &[u8], split: usize) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        AuthorityFilter::new(bytes[..split].chain(&bytes[split..])).read_to_end(&mut output).await?;
        Ok(output)
    }

    #[tokio::test]
    async fn other_connections_pass_unchanged() {
        let invalid_block = [PREFACE, &frame(Kind::Headers, END_HEADERS, 1, &[0xff; 9])].concat();
        for bytes in [connection("etcd:2379"), b"PUT / HTTP/1.1\r\n\r\n".to_vec(), invalid_block] {
            for split in 0..bytes.len() {
                assert_eq!(filtered(&bytes, split).await.unwrap(), bytes, "split at {split}");
            }
        }
    }

    #[tokio::test]
    async fn the_server_accepts_every_request_of_a_client_with_an_invalid_authority() {
        for authority in ["#initially=[127.0.0.1:2379]", "10.0.0.1:2379,10.0.0.2:2379"] {
            let bytes = connection(authority);
            for split in 0..bytes.len() {
                let (mut client, server) = tokio::io::duplex(4096);
                client.write_all(&filtered(&bytes, split).await.unwrap()).await.unwrap();
                let mut server = h2::server::handshake(server).await.unwrap();
                let (mut first, _respond) = server.accept().await.unwrap().unwrap();
                let (second, _respond) = server.accept().await.unwrap().unwrap();
                assert_eq!([first.uri(), second.uri()], ["/", "/"]);
                assert_eq!(first.body_mut().data().await.unwrap().unwrap(), authority);
                assert!(second.body().is_end_stream());
            }
        }
    }

    #[tokio::test]
    async fn endless_headers_and_oversized_frames_end_a_rewritten_connection() {
        let continuations = frame(Kind::Continuation, 0, 5, &[0x82]).repeat(100);
        let endless = [frame(Kind::Headers, 0, 5, &[0x83]), continuations].concat();
        for rest in [endless, frame(Kind::Data, 0, 1, &[0; 17_000])] {
            let error = filtered(&[connection("a,b:1:2"), rest].concat(), 0).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }

    #[tokio::test]
    async fn no_flipped_bit_causes_a_panic_or_unbounded_output() {
        let bytes = connection("a,b:1:2");
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let output = filtered(&flipped, 0).await.unwrap_or_default();
            assert!(output.len() <= 2 * bytes.len(), "bit {bit}");
        }
    }
}
