//! The client side of the engine: requests enter through a bounded queue, and each gets one reply.

use super::arrival::Arrival;
use super::write_stages::{WriteProgress, WriteTicket};
use crate::metrics::Metrics;
use arc_swap::ArcSwap;
use balsa_engine::Event;
use balsa_engine::limit::Limit;
use balsa_engine::request::{AdminError, AdminReply, AdminRequest, ReadError, Unavailable, WriteError};
use balsa_engine::status::Status;
use balsa_store::SnapshotSource;
use balsa_store::command::{self, Command, Operation, Reply};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// A handle for sending requests to the engine. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    requests: mpsc::Sender<Arrival>,
    status: Arc<ArcSwap<Status>>,
    epoch: Instant,
    metrics: Arc<Metrics>,
    /// A semaphore with one permit, because the histograms of write stages sample one write at a time.
    sampling: Arc<Semaphore>,
}

impl Handle {
    /// Creates a handle to the engine. `epoch` is the start of the engine's clock.
    pub fn new(
        requests: mpsc::Sender<Arrival>,
        status: Arc<ArcSwap<Status>>,
        epoch: Instant,
        metrics: Arc<Metrics>,
    ) -> Handle {
        Handle { requests, status, epoch, metrics, sampling: Arc::new(Semaphore::new(1)) }
    }

    /// Proposes `command` and waits until it was applied.
    pub async fn write(&self, command: &Command, deadline: Instant) -> Result<Reply, WriteError> {
        self.write_traced(command, deadline, &WriteProgress::start()).await
    }

    /// Proposes `command` and waits until it is applied, recording the time of each stage in `progress`.
    pub async fn write_traced(
        &self,
        command: &Command,
        deadline: Instant,
        progress: &Arc<WriteProgress>,
    ) -> Result<Reply, WriteError> {
        // A write is safe to propose twice if it has a request ID, renews leases, or opens a session. A surplus
        // session expires unused.
        let is_harmless_twice = matches!(
            command.operation,
            Some(Operation::KeepLease(_) | Operation::KeepLeases(_) | Operation::OpenSession(_))
        );
        let repeatable = command.request.is_some() || is_harmless_twice;
        self.propose(command::encode(command), repeatable, deadline, progress).await
    }

    /// Raises the cluster's feature level. Fails unless all members support the level and are reachable.
    pub async fn raise_level(&self, level: u32, deadline: Instant) -> Result<(), WriteError> {
        self.propose(command::encode_level_request(level), true, deadline, &WriteProgress::start())
            .await
            .map(drop)
    }

    /// Queues an encoded command for the engine, and waits for its reply.
    async fn propose(
        &self,
        command: Bytes,
        repeatable: bool,
        deadline: Instant,
        progress: &Arc<WriteProgress>,
    ) -> Result<Reply, WriteError> {
        // The write that gets the permit is the one that the histograms sample.
        let sample = self.sampling.try_acquire();

        let (ticket, reply) = WriteTicket::new(Arc::clone(progress));
        let deadline_ms = self.engine_ms(deadline);
        self.send(Arrival::Event(Event::Write { ticket, command, repeatable, deadline_ms }), deadline)
            .await?;

        // The engine enforces the deadline from here on. If it stops instead, the entry may still commit.
        let Ok(reply) = reply.await else {
            return Err(WriteError::Unknown { why: "the node stopped while the write was under way" });
        };
        if sample.is_ok() {
            progress.observe(&self.metrics);
        }
        reply
    }

    /// Waits until a linearizable read that starts now can be served from this node's store (ReadIndex).
    pub async fn confirm_read(&self, deadline: Instant) -> Result<(), ReadError> {
        let (ticket, reply) = oneshot::channel();
        self.send(Arrival::Event(Event::Read { ticket, deadline_ms: self.engine_ms(deadline) }), deadline)
            .await?;
        reply.await.unwrap_or(Err(Unavailable::Stopping.into()))
    }

    /// Waits until everything applied so far is flushed, and returns an immutable snapshot of the store for a
    /// backup.
    pub async fn begin_backup(&self, deadline: Instant) -> Result<SnapshotSource, ReadError> {
        let (ticket, reply) = oneshot::channel();
        self.send(Arrival::Backup(ticket), deadline).await?;
        reply.await.map_err(|_| Unavailable::Stopping.into())
    }

    /// Requests a membership change or a leadership transfer, and waits for the result.
    pub async fn admin(&self, request: AdminRequest, deadline: Instant) -> Result<AdminReply, AdminError> {
        let (ticket, reply) = oneshot::channel();
        self.send(
            Arrival::Event(Event::Admin { ticket, request, deadline_ms: self.engine_ms(deadline) }),
            deadline,
        )
        .await?;
        reply
            .await
            .unwrap_or(Err(AdminError::Unknown { why: "the node stopped while the change was under way" }))
    }

    /// Returns the engine's latest status.
    pub fn status(&self) -> Arc<Status> {
        self.status.load_full()
    }

    /// Queues a request. A full queue serves the waiting requests in order, so that no kind of request can
    /// crowd out another. Admission control bounds their number.
    async fn send(&self, request: Arrival, deadline: Instant) -> Result<(), Unavailable> {
        let request = match self.requests.try_send(request) {
            Ok(()) => return Ok(()),
            Err(error) => error.into_inner(),
        };

        // Boxed so that this rare path does not enlarge every request's future.
        match Box::pin(tokio::time::timeout_at(deadline.into(), self.requests.send(request))).await {
            Ok(sent) => sent.map_err(|_| Unavailable::Stopping),
            Err(_) => Err(Unavailable::Overloaded(Limit::EngineQueue)),
        }
    }

    /// Converts an instant to the engine's clock.
    fn engine_ms(&self, at: Instant) -> u64 {
        super::ms(at.saturating_duration_since(self.epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use balsa_store::command::{IdempotencyKey, RequestId};

    #[tokio::test]
    async fn only_a_write_with_a_request_id_is_repeatable() {
        let (requests, mut asked) = mpsc::channel(1);
        let handle = Handle::new(requests, Arc::default(), Instant::now(), Arc::new(Metrics::new().unwrap()));
        for request in [None, Some(RequestId::Key(IdempotencyKey::default()))] {
            let command = Command { request, ..Command::default() };
            let taken = async {
                match asked.recv().await.unwrap() {
                    Arrival::Event(Event::Write { repeatable, .. }) => repeatable,
                    other => panic!("{other:?}"),
                }
            };
            let (_, repeatable) = tokio::join!(handle.write(&command, Instant::now()), taken);
            assert_eq!(repeatable, command.request.is_some());
        }
    }
}
