//! A minimal gRPC client for tests.

use crate::server::Server;
use bytes::{BufMut, Bytes, BytesMut};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::Request;
use hyper::body::{Frame, Incoming};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::convert::Infallible;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::mpsc;

#[derive(Clone, PartialEq, Message)]
pub(super) struct Id {
    #[prost(int64, tag = "1")]
    pub(super) id: i64,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct KeyValue {
    #[prost(string, tag = "1")]
    pub(super) key: String,
    #[prost(int64, tag = "3")]
    pub(super) revision: i64,
}

pub(super) fn framed(message: &impl Message) -> Bytes {
    let mut frame = BytesMut::new();
    frame.put_u8(0);
    frame.put_u32(message.encoded_len() as u32);
    message.encode(&mut frame).unwrap();
    frame.freeze()
}

pub(super) async fn connect<B>(server: &Server) -> SendRequest<B>
where
    B: hyper::body::Body<Data = Bytes, Error = Infallible> + Send + Unpin + 'static,
{
    let stream = TcpStream::connect(server.etcd).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let (sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await.unwrap();
    tokio::spawn(connection);
    sender
}

/// Builds a request for a gRPC method. A `name` without a package is in `etcdserverpb`.
pub(super) fn call<B>(name: &str, body: B) -> Request<B> {
    let package = if name.contains('.') { "" } else { "etcdserverpb." };
    let request = Request::post(format!("http://etcd/{package}{name}"));
    request.header("content-type", "application/grpc").body(body).unwrap()
}

/// Makes a unary call with the given metadata, and returns its gRPC status.
pub(super) async fn unary(
    server: &Server,
    name: &str,
    metadata: &[(&'static str, &str)],
    body: Bytes,
) -> String {
    let request = with_metadata(call(name, Full::new(body)), metadata);
    let (head, body) = connect(server).await.send_request(request).await.unwrap().into_parts();
    let trailers = body.collect().await.unwrap().trailers().cloned();
    trailers.unwrap_or(head.headers)["grpc-status"].to_str().unwrap().to_owned()
}

fn with_metadata<B>(mut request: Request<B>, metadata: &[(&'static str, &str)]) -> Request<B> {
    for (name, value) in metadata {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    request
}

/// Calls a method that has one request and a stream of responses.
pub(super) async fn server_stream(server: &Server, name: &str, request: &impl Message) -> ResponseStream {
    let request = call(name, Full::new(framed(request)));
    ResponseStream::new(connect(server).await.send_request(request).await.unwrap().into_body())
}

/// Opens a bidirectional gRPC stream. An empty `token` sends no credentials.
pub(super) async fn open(
    server: &Server,
    name: &str,
    token: &str,
) -> (mpsc::UnboundedSender<Bytes>, ResponseStream) {
    let metadata = (!token.is_empty()).then_some(("token", token));
    open_with(server, name, metadata.as_slice()).await
}

/// Opens a bidirectional gRPC stream with the given metadata.
pub(super) async fn open_with(
    server: &Server,
    name: &str,
    metadata: &[(&'static str, &str)],
) -> (mpsc::UnboundedSender<Bytes>, ResponseStream) {
    let (requests, mut asked) = mpsc::unbounded_channel();
    let body = StreamBody::new(futures_util::stream::poll_fn(move |context| {
        asked.poll_recv(context).map(|frame| frame.map(|frame| Ok::<_, Infallible>(Frame::data(frame))))
    }));
    let request = with_metadata(call(name, body), metadata);
    let response = connect(server).await.send_request(request).await.unwrap();
    assert_eq!(response.headers()["content-type"], "application/grpc");
    (requests, ResponseStream::new(response.into_body()))
}

pub(super) struct ResponseStream {
    body: Incoming,
    read: BytesMut,
}

impl ResponseStream {
    pub(super) fn new(body: Incoming) -> ResponseStream {
        ResponseStream { body, read: BytesMut::new() }
    }

    /// Expects the stream to end without a further message, and returns its gRPC status.
    pub(super) async fn end(&mut self) -> String {
        let frame = tokio::time::timeout(Duration::from_secs(20), self.body.frame()).await;
        let trailers = frame.expect("an end in time").unwrap().unwrap().into_trailers().expect("no answer");
        trailers["grpc-status"].to_str().unwrap().to_owned()
    }

    pub(super) async fn next<M: Message + Default>(&mut self) -> M {
        let reading = async {
            loop {
                if let Some(length) = self.read.get(1..5) {
                    let end = 5 + u32::from_be_bytes(length.try_into().unwrap()) as usize;
                    if self.read.len() >= end {
                        return M::decode(&self.read.split_to(end)[5..]).unwrap();
                    }
                }
                let frame = self.body.frame().await.expect("the stream goes on").unwrap();
                self.read.extend_from_slice(frame.data_ref().expect("it does not end"));
            }
        };
        tokio::time::timeout(Duration::from_secs(20), reading).await.expect("an answer in time")
    }
}
