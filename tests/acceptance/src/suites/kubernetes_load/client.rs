//! A gRPC client for the etcd v3 calls that the Kubernetes API server makes.

use super::messages::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, PutRequest, RangeRequest, RangeResponse,
    RangeStreamResponse, RequestOp, TARGET_MOD_REVISION, TxnRequest, TxnResponse, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use balsa_harness::failure::{Context, Outcome, ensure};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper::http::uri::PathAndQuery;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::task::{self, Poll};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::MetadataValue;
use tonic::{Code, Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The timeout of a call. It is long enough for the compaction of a whole store.
const CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// A connection to one member. Clones share the connection.
#[derive(Clone)]
pub(crate) struct Client(Grpc<Connection>);

impl Client {
    /// Connects to `host:port` or `http://host:port`.
    pub(crate) async fn connect(endpoint: &str) -> Outcome<Client> {
        let address = endpoint.strip_prefix("http://").unwrap_or(endpoint).trim_end_matches('/');
        ensure(!address.contains("://"), || {
            format!(
                "cannot use {endpoint}: this test supports only HOST:PORT or http://HOST:PORT, without TLS"
            )
        })?;
        let action = format!("connect to {endpoint}");
        let origin = format!("http://{address}").parse().context(&action)?;
        let stream = TcpStream::connect(address).await.context(&action)?;
        stream.set_nodelay(true).context(&action)?;
        let (sender, driver) =
            handshake(TokioExecutor::new(), TokioIo::new(stream)).await.context(&action)?;
        tokio::spawn(driver);
        Ok(Client(Grpc::with_origin(Connection(sender), origin).max_decoding_message_size(usize::MAX)))
    }

    pub(super) async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    pub(super) async fn range_stream(
        &self,
        request: RangeRequest,
    ) -> Result<Streaming<RangeStreamResponse>, Status> {
        let mut grpc = self.0.clone();
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let path = PathAndQuery::from_static("/etcdserverpb.KV/RangeStream");
        Ok(grpc.server_streaming(Request::new(request), path, ProstCodec::default()).await?.into_inner())
    }

    pub(super) async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.call("/etcdserverpb.KV/Txn", request).await
    }

    /// Sets a key, or deletes it if `value` is `None`, provided that its modification revision is `expected`.
    /// As in the etcd API, revision 0 means that the key does not exist, and lease 0 means no lease. Returns
    /// the new revision.
    pub(super) async fn compare_and_swap(
        &self,
        key: &str,
        expected: i64,
        value: Option<Bytes>,
        lease: i64,
    ) -> Outcome<i64> {
        let compare = Compare { target: TARGET_MOD_REVISION, key: key.into(), mod_revision: Some(expected) };
        let write = match value {
            Some(value) => {
                RequestOp { put: Some(PutRequest { key: key.into(), value, lease }), ..RequestOp::default() }
            }
            None => {
                RequestOp { delete: Some(DeleteRangeRequest { key: key.into() }), ..RequestOp::default() }
            }
        };
        let mut request = TxnRequest { compare: vec![compare], success: vec![write], failure: Vec::new() };
        if expected != 0 {
            // The API server reads the current object if an update or a delete conflicts.
            let read = RangeRequest { key: key.into(), ..RangeRequest::default() };
            request.failure.push(RequestOp { range: Some(read), ..RequestOp::default() });
        }
        let response = self.txn(request).await.context(format!("write {key}"))?;
        ensure(response.succeeded, || format!("cannot write {key}: its revision is not {expected}"))?;
        Ok(response.header.unwrap_or_default().revision)
    }

    /// Discards the history before a revision. Succeeds if the store has already discarded that history.
    pub(super) async fn compact(&self, request: CompactionRequest) -> Result<(), Status> {
        match self.call("/etcdserverpb.KV/Compact", request).await {
            Err(status) if status.code() == Code::OutOfRange && status.message().contains("compacted") => {
                Ok(())
            }
            result => result,
        }
    }

    /// Creates a lease, and returns its ID.
    pub(crate) async fn grant(&self, ttl_seconds: i64) -> Outcome<i64> {
        let response = self.call("/etcdserverpb.Lease/LeaseGrant", LeaseGrantRequest { ttl_seconds }).await;
        response.map(|lease: LeaseGrantResponse| lease.id).context("grant a lease")
    }

    /// Renews each of `leases` as it arrives, on one stream, and fails unless `count` renewals are confirmed.
    pub(crate) async fn keep_alive(
        &self,
        leases: impl Stream<Item = i64> + Send + 'static,
        count: usize,
    ) -> Outcome<()> {
        let (mut grpc, action) = (self.0.clone(), "renew a lease");
        grpc.ready().await.context(action)?;
        let requests = Request::new(leases.map(|id| LeaseKeepAliveRequest { id }).chain(stream::pending()));
        let path = PathAndQuery::from_static("/etcdserverpb.Lease/LeaseKeepAlive");
        let mut responses =
            grpc.streaming(requests, path, ProstCodec::default()).await.context(action)?.into_inner();
        for _ in 0..count {
            let response: Option<LeaseKeepAliveResponse> = responses.message().await.context(action)?;
            ensure(response.is_some_and(|lease| lease.ttl_seconds > 0), || "a lease was lost".into())?;
        }
        Ok(())
    }

    /// Opens a stream with one watch, and waits until the server confirms the watch.
    pub(super) async fn watch(&self, create: WatchCreateRequest) -> Outcome<Streaming<WatchResponse>> {
        let action = format!("watch {}", create.key);
        let requests = stream::iter([WatchRequest { create: Some(create) }]).chain(stream::pending());
        let mut request = Request::new(requests);
        // The API server requires a leader, so that a watch on a partitioned member fails instead of going
        // silent.
        request.metadata_mut().insert("hasleader", MetadataValue::from_static("true"));
        let mut grpc = self.0.clone();
        let open = async {
            grpc.ready().await.context(&action)?;
            let path = PathAndQuery::from_static("/etcdserverpb.Watch/Watch");
            let response = grpc.streaming(request, path, ProstCodec::default()).await.context(&action)?;
            let mut responses: Streaming<WatchResponse> = response.into_inner();
            let first = responses.message().await.context(&action)?.unwrap_or_default();
            ensure(first.created && !first.canceled, || {
                format!("cannot {action}: the response is {first:?}")
            })?;
            Ok(responses)
        };
        timeout(CALL_TIMEOUT, open).await.context(&action)?
    }

    async fn call<Q, R>(&self, path: &'static str, request: Q) -> Result<R, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let mut grpc = self.0.clone();
        grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
        let call = grpc.unary(Request::new(request), PathAndQuery::from_static(path), ProstCodec::default());
        let response = timeout(CALL_TIMEOUT, call).await;
        Ok(response.map_err(|_| Status::deadline_exceeded("the server did not respond"))??.into_inner())
    }
}

/// An HTTP/2 connection as a transport for tonic. It never reconnects, so a lost connection fails the test.
#[derive(Clone)]
struct Connection(SendRequest<Body>);

impl tower::Service<hyper::Request<Body>> for Connection {
    type Response = hyper::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, hyper::Result<Self::Response>>;

    fn poll_ready(&mut self, context: &mut task::Context<'_>) -> Poll<hyper::Result<()>> {
        self.0.poll_ready(context)
    }

    fn call(&mut self, request: hyper::Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}
