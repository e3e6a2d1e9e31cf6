//! Long reads: responses that are too large to buffer, and are read from the store while the client receives
//! them.
//!
//! A long read pins a view of the store, and with it memtables and replaced files. Their number and duration
//! are therefore limited, and they are [cancelled](crate::limits::pins) if they hold up disk space. A long read
//! occupies a thread only while it reads a page, and never while it waits for the client.

use crate::connection::may_warn;
use crate::context::RequestContext;
use crate::error::Error;
use crate::limits::pins::{FilePin, PinKind};
use crate::limits::response_budget::POLL_INTERVAL;
use crate::state::Service;
use balsa_engine::limit::Limit;
use balsa_shell::fair::{FairPermit, Holder};
use bytes::Bytes;
use futures_util::{Stream, stream};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// Maximum duration of a long read.
const DURATION_MAX: Duration = Duration::from_secs(600);
/// How long a client may leave a chunk unread while other clients wait to start a long read by a deadline.
const CONTENDED_STALL: Duration = Duration::from_secs(2);

/// The error that ends the stream of a long read that was cancelled or has failed.
#[derive(Debug, thiserror::Error)]
#[error("the response is incomplete")]
pub struct IncompleteResponse;

/// A permit for one long read.
pub struct LongRead {
    service: Arc<Service>,
    deadline: Instant,
    holder: Holder,
    pin: FilePin,
    _permit: FairPermit,
}

/// A chunk that tells its long read when it has been sent.
struct UnsentChunk {
    bytes: Bytes,
    _unsent: watch::Receiver<()>,
}

impl AsRef<[u8]> for UnsentChunk {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl RequestContext {
    /// Starts a long read. Fails if it cannot start by the request's deadline.
    pub async fn start_long_read(&self) -> Result<LongRead, Error> {
        let permit = self.service.limiters.long_reads.acquire(self.trace.holder());
        self.long_read_by(self.deadline().into(), permit).await
    }

    /// Starts a long read, and waits for its turn as long as another one can last.
    pub async fn queue_long_read(&self) -> Result<LongRead, Error> {
        let permit = self.service.limiters.long_reads.acquire_patiently(self.trace.holder());
        self.long_read_by(Instant::now() + DURATION_MAX, permit).await
    }

    /// Waits for a permit, and until unread responses are within their memory budget.
    async fn long_read_by(
        &self,
        latest_start: Instant,
        permit: impl Future<Output = FairPermit>,
    ) -> Result<LongRead, Error> {
        let holder = self.trace.holder();
        let admission = async {
            let permit = timeout_at(latest_start, permit).await.map_err(|_| Limit::LongReads)?;
            let memory = async {
                while self.service.check_response_budget(holder).is_err() {
                    sleep(POLL_INTERVAL).await;
                }
            };
            timeout_at(latest_start, memory).await.map_err(|_| Limit::ResponseBytes)?;
            Ok::<_, Limit>(permit)
        };

        // The caller may already hold its view while it waits.
        let mut pin = self.service.pins().register(PinKind::LongRead);
        let permit = tokio::select! {
            permit = admission => permit?,
            () = pin.cancelled() => return Err(Limit::PinnedFiles.into()),
        };

        Ok(LongRead {
            service: Arc::clone(&self.service),
            deadline: Instant::now() + DURATION_MAX,
            holder,
            pin,
            _permit: permit,
        })
    }
}

impl LongRead {
    /// Advances `pages` by one item on the blocking pool. Returns the item, and the iterator for the next
    /// call.
    pub async fn next<I>(&self, mut pages: I) -> Result<(Option<I::Item>, I), Error>
    where
        I: Iterator<Item: Send> + Send + 'static,
    {
        self.run(move || (pages.next(), pages)).await
    }

    /// Runs one step of the read on the blocking pool.
    pub async fn run<T: Send + 'static>(
        &self,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.pin.check()?;
        if Instant::now() >= self.deadline {
            return Err(Limit::LongReadTime.into());
        }
        self.service.limiters.history_reads.read_by(self.holder, self.deadline.into_std(), step).await
    }

    /// Streams `chunks` under backpressure. The stream ends with an error unless it has returned every chunk.
    ///
    /// A separate task owns the iterator, because a stalled client's stream is not polled and so cannot time
    /// out itself.
    pub fn stream<I>(self, chunks: I) -> impl Stream<Item = Result<Bytes, IncompleteResponse>>
    where
        I: Iterator<Item = Result<Bytes, Error>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(1);
        tokio::spawn(async move {
            if let Err(reason) = self.send(chunks, &sender).await
                && may_warn()
            {
                tracing::warn!(reason, "a large response was not sent completely");
            }
        });

        // The task marks a complete response with `None`. If the channel closes without that, the task has
        // failed.
        stream::unfold(Some(receiver), |receiver| async {
            let mut receiver = receiver?;
            match receiver.recv().await {
                Some(chunk) => Some((Ok(chunk?), Some(receiver))),
                None => Some((Err(IncompleteResponse), None)),
            }
        })
    }

    /// Sends each chunk, and then `None` to mark the end of a complete response.
    async fn send<I>(&self, mut chunks: I, sender: &mpsc::Sender<Option<Bytes>>) -> Result<(), String>
    where
        I: Iterator<Item = Result<Bytes, Error>> + Send + 'static,
    {
        // Each chunk holds a receiver until it has been sent.
        let unsent = watch::Sender::new(());
        loop {
            // A client may cancel its request at any time.
            let Some(slot) = self.wait_for_client(sender, &unsent).await? else { return Ok(()) };
            if Instant::now() >= self.deadline {
                return Err(format!("the response took longer than {DURATION_MAX:?}"));
            }

            let (chunk, rest) = self.next(chunks).await.map_err(|error| error.to_string())?;
            let Some(chunk) = chunk else {
                slot.send(None);
                return Ok(());
            };

            let bytes = self.service.track_chunk(self.holder, chunk.map_err(|error| error.to_string())?);
            slot.send(Some(Bytes::from_owner(UnsentChunk { bytes, _unsent: unsent.subscribe() })));
            chunks = rest;
        }
    }

    /// Waits until the client is ready for another chunk, and reserves its place in the channel. Returns
    /// `None` if the client has gone, and fails if it has stopped reading or the read is cancelled.
    async fn wait_for_client<'s>(
        &self,
        sender: &'s mpsc::Sender<Option<Bytes>>,
        unsent: &watch::Sender<()>,
    ) -> Result<Option<mpsc::Permit<'s, Option<Bytes>>>, String> {
        let stall = self.service.limits.response_stall;
        let started = Instant::now();
        loop {
            // Without reading ahead, all long reads together fit into the memory budget, even with the
            // largest values.
            let ready = async move {
                if !self.service.may_read_ahead() {
                    unsent.closed().await;
                }
                sender.reserve().await
            };
            if let Ok(reserved) = timeout(CONTENDED_STALL.min(stall), ready).await {
                return Ok(reserved.ok());
            }

            self.pin.check().map_err(|limit| limit.to_string())?;

            // A client gets less time while others wait for a permit.
            if started.elapsed() >= stall || self.service.limiters.long_reads.is_contended() {
                return Err(format!("the client stopped reading for {:.0?}", started.elapsed()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::pins::GRACE;
    use crate::{ConnectionInfo, RequestTrace, service_without_engine};
    use futures_util::TryStreamExt;

    fn context() -> RequestContext {
        RequestContext::new(service_without_engine(), RequestTrace::start(ConnectionInfo::default()))
    }

    #[tokio::test]
    async fn a_cancelled_read_drops_its_view_although_nobody_polls_the_response() {
        let context = context();
        let (view, mut is_dropped) = mpsc::channel::<()>(1);
        let (has_read, mut first_read) = mpsc::unbounded_channel();
        let chunks = std::iter::repeat(view).map(move |_| {
            has_read.send(()).unwrap();
            Ok(Bytes::from_static(b"page"))
        });
        let response = context.start_long_read().await.unwrap().stream(chunks);
        first_read.recv().await.unwrap();

        context.service.pins().charge(GRACE);
        let before_stall = context.limits().response_stall / 2;
        assert_eq!(timeout(before_stall, is_dropped.recv()).await, Ok(None));
        assert!(response.try_collect::<Vec<Bytes>>().await.is_err());
    }

    #[tokio::test]
    async fn a_read_is_cancelled_between_its_steps_and_while_it_is_queued() {
        let context = context();
        let running = context.start_long_read().await.unwrap();
        let queued = context.long_read_by(Instant::now() + DURATION_MAX, std::future::pending());
        let charge = async {
            // The first poll of the queued read registers its pin.
            tokio::task::yield_now().await;
            context.service.pins().charge(GRACE);
        };

        let (queued, ()) = tokio::join!(queued, charge);
        assert!(matches!(queued, Err(Error::Limit(Limit::PinnedFiles))));
        assert!(matches!(running.run(|| ()).await, Err(Error::Limit(Limit::PinnedFiles))));
    }
}
