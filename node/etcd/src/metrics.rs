//! The etcd port's `/metrics` endpoint, and the counting of calls by method and gRPC status code.
//!
//! Invariant: every started call is counted as handled exactly once, and a stream only when it ends.
//! Dashboards subtract the two counters to show the number of open streams.

use crate::call::Call;
use crate::error::EtcdError;
use crate::maintenance::{CLUSTER_VERSION, VERSION};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use balsa_service::{RequestTrace, Service, StreamMeter};
use balsa_shell::metrics::{self, EtcdMethodSeries};
use futures_util::stream::{self, Stream, StreamExt};
use http_body_util::{BodyStream, StreamBody};
use hyper::header::HeaderMap;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, ready};
use tonic::Code;

/// Handles `GET /metrics`. As on the HTTP port, it needs no credentials, but rejects cross-origin requests.
pub(crate) async fn serve(State(service): State<Arc<Service>>, headers: HeaderMap) -> Response {
    let text = service.check_origin(&headers).map_err(EtcdError::from).and_then(|()| {
        let id = format!("{:x}", service.status().node.map_or(0, |node| node.0));
        let info = [("server_version", VERSION), ("cluster_version", CLUSTER_VERSION), ("server_id", &id)];
        service
            .current_metrics()
            .render_as_etcd(&info)
            .map_err(|error| EtcdError::plain(Code::Internal, error))
    });
    match text {
        Ok(text) => metrics::scrape_response(text, &headers),
        Err(error) => (error.http_status(), Json(error.to_json())).into_response(),
    }
}

/// A guard that counts a call as handled when it is dropped. A call that is dropped before it has a result
/// was abandoned by its client, and counts as `Canceled`, which etcd's alerts do not treat as a failure.
pub(crate) struct CountedCall {
    series: Arc<EtcdMethodSeries>,
    code: Code,
    stream_end: Option<StreamEnd>,
}

impl CountedCall {
    /// Counts a call as started.
    pub(crate) fn start(series: &Arc<EtcdMethodSeries>) -> CountedCall {
        series.count_started();
        CountedCall { series: Arc::clone(series), code: Code::Cancelled, stream_end: None }
    }

    /// Counts a call that failed with `error`.
    pub(crate) fn fail(mut self, error: &EtcdError) {
        self.code = error.code;
    }

    /// Counts a call that has a response. If the response carries a [`StreamEnd`], the call lasts as long as
    /// the response's body.
    pub(crate) fn respond(
        mut self,
        service: &Arc<Service>,
        trace: &Arc<RequestTrace>,
        mut response: Response,
    ) -> Response {
        let Some(end) = response.extensions_mut().remove::<StreamEnd>() else {
            self.code = Code::Ok;
            return response;
        };

        self.stream_end = Some(end);
        let mut meter = StreamMeter::new(service, trace);
        let sent_bytes = service.metrics().etcd_sent_bytes.clone();

        // The closure owns `self`, so the call is counted when the body is dropped.
        response.map(|body| {
            Body::new(StreamBody::new(BodyStream::new(body).inspect(move |frame| match frame {
                Ok(frame) => {
                    let bytes = frame.data_ref().map_or(0, |data| data.len());
                    sent_bytes.inc_by(bytes as u64);
                    meter.add(bytes);
                }
                Err(_) => self.note_reset(),
            })))
        })
    }

    /// Records that this node resets the stream, which gRPC clients report as `Internal`.
    fn note_reset(&mut self) {
        self.code = Code::Internal;
    }
}

impl Drop for CountedCall {
    fn drop(&mut self) {
        let ended_with = self.stream_end.as_ref().and_then(|end| end.0.get());
        self.series.count_handled(ended_with.copied().unwrap_or(self.code));
    }
}

/// A response extension that holds the status code of a stream, once its handler has ended it.
#[derive(Clone, Default)]
pub(crate) struct StreamEnd(Arc<OnceLock<Code>>);

impl StreamEnd {
    /// Marks `response` as a stream, so that its call is counted when the body ends.
    pub(crate) fn attach(self, mut response: Response) -> Response {
        response.extensions_mut().insert(self);
        response
    }

    /// Wraps the chunks of a large unary response, to record a success after the last one.
    pub(crate) fn observe_success<S: Stream>(&self, chunks: S) -> impl Stream<Item = S::Item> + use<S> {
        let end = Arc::clone(&self.0);
        chunks.chain(stream::poll_fn(move |_| {
            end.get_or_init(|| Code::Ok);
            Poll::Ready(None)
        }))
    }

    /// Wraps a stream's responses, to record the status code with which they end.
    pub(crate) fn observe<A, S>(
        &self,
        call: &Call,
        mut responses: S,
    ) -> impl Stream<Item = S::Item> + use<A, S>
    where
        S: Stream<Item = Result<A, EtcdError>> + Unpin,
    {
        let end = Arc::clone(&self.0);
        let caller = call.context.latest_caller();
        stream::poll_fn(move |context| {
            let response = ready!(responses.poll_next_unpin(context));
            let code = match &response {
                Some(Ok(_)) => return Poll::Ready(response),
                // A watch whose token expires ends with `Unavailable`, only to make the client reconnect with
                // a new token. That is routine, and must not raise the alert on failed requests.
                Some(Err(_)) if caller.has_expired() => Code::Unauthenticated,
                Some(Err(error)) => error.code,
                None => Code::Ok,
            };
            end.get_or_init(|| code);
            Poll::Ready(response)
        })
    }
}
