//! etcd's Lock and Election services. Both order their contenders in a [`Queue`] of keys.

use crate::call::Call;
use crate::error::EtcdError;
use crate::key_watch::{KeyWatch, Wakeup, authorized_view};
use crate::kv::{self, key_and_value};
use crate::messages::{
    CampaignRequest, CampaignResponse, DeleteRangeRequest, Done, LeaderKey, LeaderRequest, LeaderResponse,
    LockRequest, LockResponse, ProclaimRequest, ResignRequest, UnlockRequest,
};
use crate::protocol::Messages;
use crate::queue::{self, Queue, lease_or_new};
use balsa_shell::watch::{Event, EventKind, Filter, Keys};
use balsa_store::command::{
    CompareTarget, EtcdOpKind, EtcdOpResultKind, EtcdPut, EtcdTxn, Relation, Value, lease_of_id,
};
use bytes::Bytes;
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use prost::Message;
use std::sync::Arc;
use tonic::Code;

/// Handles etcd's `Lock`, which waits until the caller holds a lock.
pub(crate) async fn lock(call: Arc<Call>, request: LockRequest) -> Result<LockResponse, EtcdError> {
    let queue = Queue::new(&request.name);
    let lease = request.lease;
    // The request's bytes would keep its whole body in memory during the wait.
    drop(request);

    let acquired = queue.acquire(&call, lease, None).await.map_err(service_error)?;
    Ok(LockResponse { header: call.header(acquired.revision), key: acquired.key })
}

/// Handles etcd's `Unlock`, which deletes the key that `Lock` returned.
pub(crate) async fn unlock(call: Arc<Call>, request: UnlockRequest) -> Result<Done, EtcdError> {
    let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
    Ok(Done { header: kv::delete(call, delete).await.map_err(service_error)?.header })
}

/// Handles etcd's `Campaign`, which waits until the caller is the leader of an election.
pub(crate) async fn campaign(
    call: Arc<Call>,
    request: CampaignRequest,
) -> Result<CampaignResponse, EtcdError> {
    // The request's bytes would keep its whole body in memory during the wait.
    let name = Bytes::copy_from_slice(&request.name);
    let value = Bytes::copy_from_slice(&request.value);
    let lease = request.lease;
    drop(request);

    let acquired = Queue::new(&name).acquire(&call, lease, Some(value)).await.map_err(service_error)?;
    let rev = acquired.create_revision.cast_signed();
    let leader = LeaderKey { name, key: acquired.key, rev, lease: acquired.lease };
    Ok(CampaignResponse { header: call.header(acquired.put_revision), leader: Some(leader) })
}

/// Handles etcd's `Proclaim`, which changes the leader's value.
pub(crate) async fn proclaim(call: Arc<Call>, request: ProclaimRequest) -> Result<Done, EtcdError> {
    let size = request.encoded_len();
    let leader = request.leader.ok_or_else(missing_leader)?;
    let lease = lease_of_id(lease_or_new(&call, leader.lease).await.map_err(service_error)?);
    let put = EtcdPut { key: leader.key.clone(), value: request.value, lease, ..EtcdPut::default() };

    match write_as_leader(&call, &leader, EtcdOpKind::Put(put), size).await.map_err(service_error)? {
        (done, true) => Ok(done),
        (_, false) => Err(EtcdError::plain(Code::Unknown, "election: not leader")),
    }
}

/// Handles etcd's `Resign`, which ends a leadership. It succeeds without a change if that leadership is
/// already over.
pub(crate) async fn resign(call: Arc<Call>, request: ResignRequest) -> Result<Done, EtcdError> {
    let size = request.encoded_len();
    let leader = request.leader.ok_or_else(missing_leader)?;
    let delete = queue::delete(leader.key.clone());
    Ok(write_as_leader(&call, &leader, delete, size).await.map_err(service_error)?.0)
}

/// Runs `write` if the leader's key still has its create revision. Returns the response, and whether `write`
/// ran.
async fn write_as_leader(
    call: &Call,
    leader: &LeaderKey,
    write: EtcdOpKind,
    size: usize,
) -> Result<(Done, bool), EtcdError> {
    let key = kv::span(&leader.key, &Bytes::new())?;
    let operation =
        queue::branch(key, Relation::Equal, CompareTarget::Created(leader.rev), Some(write), None);
    match kv::write(call, EtcdTxn::of([operation]), size).await? {
        (revision, EtcdOpResultKind::Choose(done)) => Ok((Done { header: call.header(revision) }, done.held)),
        _ => Err(EtcdError::unexpected_reply()),
    }
}

/// Handles etcd's `Leader`, which returns the current leader's key and value.
pub(crate) async fn leader(call: Arc<Call>, request: LeaderRequest) -> Result<LeaderResponse, EtcdError> {
    let queue = Queue::new(&request.name);
    let view =
        call.linearizable_view(|caller| queue.check_read(caller)).await.map_err(service_error)?.into_view();
    let first = queue.first(&call, &view).await.map_err(service_error)?;
    let (key, value) = first.ok_or_else(|| EtcdError::plain(Code::Unknown, "election: no leader"))?;
    Ok(leader_response(&call, view.revision(), key, &value))
}

/// Handles etcd's `Observe`, which streams the current leader, each value that it proclaims, and its
/// successors.
pub(crate) async fn observe(
    call: Arc<Call>,
    request: LeaderRequest,
) -> Result<Messages<LeaderResponse>, EtcdError> {
    let responses = Observer::start(call, request).map_ok(|observer| {
        stream::try_unfold(observer, |mut observer| async { Ok(Some((observer.next().await?, observer))) })
    });
    Ok(responses.try_flatten_stream().map_err(service_error).boxed())
}

/// The state of an `Observe` stream.
struct Observer {
    call: Arc<Call>,
    queue: Queue,
    watch: KeyWatch,
    /// The leader's key and the revision of the value that was sent last, or `None` while there is no leader.
    leader: Option<(Bytes, u64)>,
    /// Whether the leader must be read from the store, because the watch's events do not determine it.
    must_read: bool,
}

impl Observer {
    async fn start(call: Arc<Call>, request: LeaderRequest) -> Result<Observer, EtcdError> {
        let queue = Queue::new(&request.name);
        let revision = call.linearizable_view(|caller| queue.check_read(caller)).await?.view().revision();
        let keys = Keys::Prefix(queue.prefix().clone());
        let watch = KeyWatch::new(&call, Filter { keys, puts: true, deletes: true, prev: false }, revision)?;
        Ok(Observer { call, queue, watch, leader: None, must_read: true })
    }

    /// Waits for a new leader, or a new value of the current one.
    async fn next(&mut self) -> Result<LeaderResponse, EtcdError> {
        loop {
            let response = if self.must_read {
                self.read().await?
            } else {
                match self.watch.next(&self.call, |caller| self.queue.check_read(caller).map(drop)).await? {
                    Wakeup::Events(events) => events.iter().find_map(|event| self.follow(event)),
                    Wakeup::Compacted => self.read().await?,
                }
            };
            if let Some(response) = response {
                return Ok(response);
            }
        }
    }

    /// Reads the current leader, and continues the watch from there. Returns a response unless it was already
    /// sent.
    async fn read(&mut self) -> Result<Option<LeaderResponse>, EtcdError> {
        let view = authorized_view(&self.call, |caller| self.queue.check_read(caller))?;
        let first = self.queue.first(&self.call.next_request(), &view).await?;
        self.watch.skip_to(view.revision());
        self.must_read = false;

        let leader = first.as_ref().map(|(key, value)| (key.clone(), value.revision));
        let is_new = leader != self.leader;
        self.leader = leader;
        let first = first.filter(|_| is_new);
        Ok(first.map(|(key, value)| leader_response(&self.call, view.revision(), key, &value)))
    }

    /// Applies a change to one of the election's keys, and returns the response that it causes.
    fn follow(&mut self, event: &Event) -> Option<LeaderResponse> {
        let is_other_contender = self.leader.as_ref().is_some_and(|(key, _)| *key != event.key);
        if is_other_contender {
            return None;
        }

        let EventKind::Put(value) = &event.what else {
            // A delete does not say which key is first afterwards.
            self.must_read = true;
            return None;
        };
        self.leader = Some((event.key.clone(), event.revision));
        Some(leader_response(&self.call, event.revision, event.key.clone(), value))
    }
}

fn leader_response(call: &Call, revision: u64, key: Bytes, value: &Value) -> LeaderResponse {
    LeaderResponse { header: call.header(revision), kv: Some(key_and_value(key, value)) }
}

fn missing_leader() -> EtcdError {
    EtcdError::plain(Code::Unknown, "\"leader\" field must be provided")
}

/// Gives an error the code `Unknown`, which etcd uses for all errors of these two services. An error keeps
/// its code if that code makes clients retry or authenticate again.
fn service_error(error: EtcdError) -> EtcdError {
    let keeps_code = error.is_transient() || error.code == Code::Unauthenticated;
    if keeps_code { error } else { EtcdError { code: Code::Unknown, ..error } }
}
