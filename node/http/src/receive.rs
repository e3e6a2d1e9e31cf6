//! Receives request bodies, enforcing the size limit, the request timeout and the limit on writes in flight.
//!
//! Invariant: a body never uses more memory than its size limit.

use crate::body::{BodyError, Empty, SMALL_BYTES, parse};
use crate::error::HttpError;
use crate::extract::RequestHead;
use crate::request_id;
use axum::body::{Body, HttpBody};
use axum::extract::Request;
use balsa_engine::limit::Limit;
use balsa_service::{Error, RequestContext, WriteOptions, WritePermit, WriteResult};
use balsa_store::command::{IdempotencyKey, Operation, RequestId};
use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Frame, SizeHint};
use hyper::header::EXPECT;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

/// Limits on reading and discarding the body of a rejected request: a number of bytes and a time.
const DRAIN_BYTES: u64 = 16 << 20;
const DRAIN_TIME: Duration = Duration::from_secs(1);

/// A write that has passed admission control, and whose body has been read.
pub(crate) struct AdmittedWrite<'a> {
    pub(crate) body: Bytes,
    pub(crate) request_id: Option<RequestId>,
    context: &'a RequestContext,
    /// Counts the write as in flight until it is dropped.
    permit: WritePermit<'a>,
}

impl AdmittedWrite<'_> {
    /// Executes an operation under this write's permit and request ID.
    pub(crate) fn execute<T: WriteResult>(
        &self,
        operation: Operation,
    ) -> impl Future<Output = Result<(T, bool), Error>> {
        self.execute_as(self.request_id.clone(), operation)
    }

    /// Executes an operation under this write's permit, with another request ID.
    pub(crate) fn execute_as<T: WriteResult>(
        &self,
        request_id: Option<RequestId>,
        operation: Operation,
    ) -> impl Future<Output = Result<(T, bool), Error>> {
        self.context.write(operation, WriteOptions { request_id, permit: Some(&self.permit), reverts: None })
    }

    /// Returns the options for one of the several operations of this request, counted from 0. A retry of the
    /// request replays the results of the finished ones.
    pub(crate) fn options_of_part(&self, part: u64) -> WriteOptions<'_> {
        let request_id = self.request_id.as_ref().map(|request| id_of_part(request, part));
        WriteOptions { request_id, permit: Some(&self.permit), reverts: None }
    }
}

/// Returns the ID for a part of a request. After the first part, it is an idempotency key that no client can
/// send.
fn id_of_part(request: &RequestId, part: u64) -> RequestId {
    let (name, fingerprint) = match request {
        _ if part == 0 => return request.clone(),
        RequestId::Key(id) => (id.key.clone(), id.fingerprint.clone()),
        RequestId::Session(id) => {
            (format!("session\0{}:{}", id.session, id.sequence), id.fingerprint.clone())
        }
    };
    RequestId::Key(IdempotencyKey { key: format!("{name}\0{part}"), fingerprint })
}

/// Passes a write through admission control and reads its body of at most `limit_bytes`. Memory for a large
/// body is reserved only when the client has begun to send it, so that slow clients do not hold up other
/// clients.
pub(crate) async fn admit_and_read_body<'a>(
    context: &'a RequestContext,
    head: &RequestHead,
    body: Body,
    limit_bytes: usize,
) -> Result<AdmittedWrite<'a>, HttpError> {
    let id_header = request_id::parse(&head.headers)?;

    // Admit the write with at most the size of a small body. The permit grows as more arrives.
    let announced = body.size_hint().upper().and_then(|bytes| usize::try_from(bytes).ok());
    let initial_bytes = announced.unwrap_or(usize::MAX).min(limit_bytes).min(SMALL_BYTES);
    let mut permit = context.admit_as(head.route.priority(head.method.as_str()), initial_bytes)?;

    let body = read(context, body, limit_bytes, |bytes| permit.grow(bytes).map_err(Error::Limit)).await?;
    let request_id =
        id_header.map(|header| header.into_request_id(&head.method, &head.uri, &head.headers, &body));
    Ok(AdmittedWrite { body, request_id, context, permit })
}

/// Executes a write whose body must be missing or an empty object. Returns the result, and whether it was
/// replayed from an earlier attempt.
pub(crate) async fn write_without_body<T: WriteResult>(
    context: &RequestContext,
    head: &RequestHead,
    body: Body,
    operation: Operation,
) -> Result<(T, bool), HttpError> {
    let write = admit_and_read_body(context, head, body, SMALL_BYTES).await?;
    parse::<Empty>(&write.body, "empty")?;
    Ok(write.execute(operation).await?)
}

/// Reads a body of at most [`SMALL_BYTES`].
pub(crate) async fn read_small(context: &RequestContext, body: Body) -> Result<Bytes, HttpError> {
    read(context, body, SMALL_BYTES, |_| Ok(())).await
}

/// Reads all of `body`, which must have at most `limit_bytes` and arrive within the request timeout. Calls
/// `reserve` with the total capacity before it uses more memory than [`SMALL_BYTES`].
async fn read(
    context: &RequestContext,
    mut body: Body,
    limit_bytes: usize,
    mut reserve: impl FnMut(usize) -> Result<(), Error>,
) -> Result<Bytes, HttpError> {
    let timeout = context.limits().request_timeout;
    if body.size_hint().lower() > limit_bytes as u64 {
        return Err(BodyError::TooLarge { limit: Limit::BodyBytes, what: "body", limit_bytes }.into());
    }
    if body.is_end_stream() {
        return Ok(Bytes::new());
    }

    let announced = body.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
    let reading = async {
        // A body that arrives in one piece stays in `first`, and is not copied. Several pieces go to
        // `joined`.
        let mut first = Bytes::new();
        let mut joined = Vec::new();
        while let Some(frame) = body.frame().await {
            let Ok(data) = frame.map_err(|_| BodyError::Incomplete)?.into_data() else {
                continue; // skip HTTP trailers
            };
            context.trace.received(data.len());
            let bytes = first.len() + joined.len() + data.len();
            if bytes > limit_bytes {
                return Err(BodyError::TooLarge { limit: Limit::BodyBytes, what: "body", limit_bytes }.into());
            }

            // Without a `Content-Length`, memory for the body is reserved incrementally, because most bodies
            // are far smaller than the size limit.
            let capacity = announced.filter(|_| bytes > SMALL_BYTES).unwrap_or(bytes.next_power_of_two());
            let capacity = capacity.clamp(bytes, limit_bytes);
            if bytes > SMALL_BYTES {
                reserve(capacity)?;
            }

            if first.is_empty() && joined.is_empty() {
                first = data;
            } else {
                joined.reserve_exact(capacity - joined.len());
                joined.extend_from_slice(&std::mem::take(&mut first));
                joined.extend_from_slice(&data);
            }
        }
        Ok(if joined.is_empty() { first } else { joined.into() })
    };

    match timeout_at((context.trace.started + timeout).into(), reading).await {
        Err(_) => Err(BodyError::Late { ms: timeout.as_millis() }.into()),
        Ok(read) => read,
    }
}

/// Arranges for the unread part of a request's body to be sent to the returned receiver when the handler
/// drops it.
///
/// Returns `None` if there is no body, or with `Expect: 100-continue`, where reading would tell the client to
/// send it.
pub(crate) fn recover_unread(request: &mut Request) -> Option<oneshot::Receiver<Body>> {
    if request.body().is_end_stream() || request.headers().contains_key(EXPECT) {
        return None;
    }
    let (sender, receiver) = oneshot::channel();
    let body = std::mem::take(request.body_mut());
    *request.body_mut() = Body::new(RecoverableBody { body, unread: Some(sender) });
    Some(receiver)
}

/// A body that hands back its unread part when it is dropped.
struct RecoverableBody {
    body: Body,
    unread: Option<oneshot::Sender<Body>>,
}

impl HttpBody for RecoverableBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for RecoverableBody {
    fn drop(&mut self) {
        if let Some(unread) = self.unread.take()
            && !self.body.is_end_stream()
        {
            // The receiver is gone if the request has already ended.
            let _ = unread.send(std::mem::take(&mut self.body));
        }
    }
}

/// Reads and discards the rest of a rejected request's body, within limits. A client whose connection closes
/// while it is still sending would see a reset instead of the response.
pub(crate) async fn drain(mut body: Body) {
    if body.size_hint().lower() > DRAIN_BYTES {
        return;
    }

    let draining = async {
        let mut drained: u64 = 0;
        while let Some(Ok(frame)) = body.frame().await {
            drained += frame.data_ref().map_or(0, |data| data.len() as u64);
            if drained > DRAIN_BYTES {
                return;
            }
        }
    };
    // The error response is sent whether or not the rejected body is drained in time.
    let _ = tokio::time::timeout(DRAIN_TIME, draining).await;
}
