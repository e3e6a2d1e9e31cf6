//! The queue of keys behind etcd's Lock and Election services.
//!
//! The layout is that of the Go client's `concurrency` package, so both exclude each other. Each contender
//! has the key `<name>/<lease ID in hex>`, and the key with the lowest create revision is first. A waiter
//! watches only its predecessor, so a handover wakes one call.
//!
//! A call that fails or is cancelled withdraws its key in the background. By then the client may have retried
//! with the same lease on any node, and acquired the lock with that key. Every call therefore writes the key,
//! even if it exists, and withdraws it only if its own write is still the last one.

use crate::call::Call;
use crate::error::EtcdError;
use crate::key_watch::{KeyWatch, authorized_view};
use crate::messages::LeaseGrantRequest;
use crate::{kv, leases};
use balsa_service::{AccessError, Caller, Error, Permit, release_as_node};
use balsa_shell::watch::{Filter, Keys};
use balsa_store::View;
use balsa_store::access::{Scope, end_of_prefix};
use balsa_store::command::{
    CompareTarget, Comparison, Conditional, EtcdDelete, EtcdOp, EtcdOpKind, EtcdOpResultKind, EtcdPut,
    EtcdTxn, Operation, Permission, Relation, Select, SortBy, SortOrder, Span, Value, lease_of_id,
};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;
use tonic::Code;

/// Time to live of the lease that is granted for a call with lease ID 0, in seconds.
const DEFAULT_TTL_SECONDS: i64 = 60;
/// Delay before a waiter retries a read that failed, for example during a leader change.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// How long a failed call delays its response until its key is withdrawn, so that a stopping node can finish
/// that.
const WITHDRAW_WAIT: Duration = Duration::from_secs(1);

/// The keys of one lock or election.
#[derive(Clone)]
pub(crate) struct Queue {
    span: Span,
}

/// A key that is first in its queue.
pub(crate) struct Acquired {
    pub(crate) key: Bytes,
    pub(crate) lease: i64,
    pub(crate) create_revision: u64,
    /// The revision at which the call wrote the key.
    pub(crate) put_revision: u64,
    /// A revision at which the key was first.
    pub(crate) revision: u64,
}

impl Queue {
    pub(crate) fn new(name: &[u8]) -> Queue {
        let start = Bytes::from([name, b"/"].concat());
        Queue { span: Span { end: end_of_prefix(&start), start } }
    }

    /// Returns the prefix of the queue's keys.
    pub(crate) fn prefix(&self) -> &Bytes {
        &self.span.start
    }

    /// Checks that the caller may read all keys of the queue.
    pub(crate) fn check_read(&self, caller: &Caller) -> Result<Permit<'_>, AccessError> {
        caller.permit(Permission::Read, (&self.span).into())
    }

    /// Returns the key with the lowest create revision, and its value.
    pub(crate) async fn first(&self, call: &Call, view: &View) -> Result<Option<(Bytes, Value)>, EtcdError> {
        read_one(call, view, self.by_age(SortOrder::Ascending)).await
    }

    /// Adds the key of `lease` to the queue, and waits until it is first. Without a `value`, an existing key
    /// keeps its value. The wait has no deadline. If the future fails or is dropped, the key is withdrawn.
    pub(crate) async fn acquire(
        &self,
        call: &Arc<Call>,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Acquired, EtcdError> {
        call.context.authorize_if(|caller| self.check_read(caller).map(drop)).await?;
        let lease = lease_or_new(call, lease).await?;

        // The put runs in its own task, so that its outcome is known even if the call is cancelled. The
        // runtime then drops the task's result, which withdraws the key.
        let joining = tokio::spawn(Waiter::join(Arc::clone(call), self.clone(), lease, value));
        let mut waiter = joining.await.map_err(|error| EtcdError::plain(Code::Internal, error))??;

        let result = tokio::select! {
            biased;
            result = call.context.wait_intentionally(waiter.wait_until_first()) => result,
            () = call.context.service.stopping() => Err(EtcdError::stopped()),
        };

        match result {
            Ok(revision) => {
                waiter.is_settled = true;
                let Waiter { create_revision, put_revision, .. } = waiter;
                Ok(Acquired { key: waiter.key.clone(), lease, create_revision, put_revision, revision })
            }
            Err(error) => {
                // The withdrawal has its own task, and continues after the timeout.
                let _ = tokio::time::timeout(WITHDRAW_WAIT, waiter.withdraw()).await;
                Err(error)
            }
        }
    }

    /// Returns the key of a lease. As in Go, a negative ID is written with a minus sign.
    fn key_of(&self, lease: i64) -> Bytes {
        let id = format!("{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
        [self.prefix(), id.as_bytes()].concat().into()
    }

    /// Selects the oldest or the newest key.
    fn by_age(&self, order: SortOrder) -> Select {
        Select {
            span: self.span.clone(),
            limit: 1,
            sort_by: SortBy::Created as i32,
            order: order as i32,
            ..Select::default()
        }
    }
}

/// Returns `lease`, or the ID of a new lease if `lease` is 0.
pub(crate) async fn lease_or_new(call: &Arc<Call>, lease: i64) -> Result<i64, EtcdError> {
    if lease != 0 {
        return Ok(lease);
    }
    Ok(leases::grant(Arc::clone(call), LeaseGrantRequest { TTL: DEFAULT_TTL_SECONDS, ID: 0 }).await?.ID)
}

/// Returns the operation that runs `then` if all keys in `span` satisfy a comparison, and `otherwise` if not.
pub(crate) fn branch(
    span: Span,
    relation: Relation,
    given: CompareTarget,
    then: Option<EtcdOpKind>,
    otherwise: Option<EtcdOpKind>,
) -> EtcdOpKind {
    EtcdOpKind::Choose(Conditional {
        comparisons: vec![Comparison { span, relation: relation as i32, given: Some(given) }],
        then: then.into_iter().map(EtcdOp::from).collect(),
        otherwise: otherwise.into_iter().map(EtcdOp::from).collect(),
    })
}

/// Returns the operation that deletes one key.
pub(crate) fn delete(key: Bytes) -> EtcdOpKind {
    EtcdOpKind::Delete(EtcdDelete { span: Span::one(key), want_previous: false })
}

/// A call that has written its key. Dropping it withdraws the key, unless it is settled.
struct Waiter {
    call: Arc<Call>,
    queue: Queue,
    key: Bytes,
    create_revision: u64,
    put_revision: u64,
    /// Whether the key was handed to the client, or its withdrawal has started.
    is_settled: bool,
    runtime: Handle,
}

/// The position of a waiter's key in its queue.
enum Position {
    First,
    /// The key waits for this key, which is the newest of the older ones.
    Behind(Bytes),
}

impl Waiter {
    /// Writes the key. An existing key keeps its create revision, and thus its position.
    async fn join(
        call: Arc<Call>,
        queue: Queue,
        lease: i64,
        value: Option<Bytes>,
    ) -> Result<Waiter, EtcdError> {
        let key = queue.key_of(lease);
        let keep_value = value.is_none();
        let value = value.unwrap_or_default();
        let size = key.len() + value.len();

        // A put that keeps the value fails for a missing key, so that case needs its own branch.
        let put = EtcdPut { key: key.clone(), value, lease: lease_of_id(lease), ..EtcdPut::default() };
        let put = if keep_value {
            let rewrite = EtcdOpKind::Put(EtcdPut { keep_value, ..put.clone() });
            let absent = CompareTarget::Created(0);
            branch(Span::one(key.clone()), Relation::Equal, absent, Some(EtcdOpKind::Put(put)), Some(rewrite))
        } else {
            EtcdOpKind::Put(put)
        };

        // The same transaction reads the key back, to learn its create revision.
        let read_back = Select { span: Span::one(key.clone()), keys_only: true, ..Select::default() };
        let then = vec![put.into(), EtcdOpKind::Read(read_back).into()];
        let txn = EtcdTxn::of([EtcdOpKind::Choose(Conditional { then, ..Conditional::default() })]);
        let (put_revision, EtcdOpResultKind::Choose(mut done)) = kv::write(&call, txn, size).await? else {
            return Err(EtcdError::unexpected_reply());
        };

        let written = done.results.pop().and_then(|result| first_item(result.kind?));
        let (_, Value { create_revision, .. }) = written.ok_or_else(EtcdError::unexpected_reply)?;
        let runtime = Handle::current();
        Ok(Waiter { call, queue, key, create_revision, put_revision, is_settled: false, runtime })
    }

    /// Checks that the caller may still read the queue and write its key.
    fn check(&self, caller: &Caller) -> Result<Permit<'_>, AccessError> {
        let permit = self.queue.check_read(caller)?;
        caller.check(Permission::Write, Scope::One(&self.key))?;
        Ok(permit)
    }

    /// Waits until the key is first, and returns a revision at which it was.
    async fn wait_until_first(&self) -> Result<u64, EtcdError> {
        let authorize = |caller: &Caller| self.check(caller).map(drop);
        loop {
            let (predecessor, revision) = match self.position().await {
                Ok((Position::First, revision)) => return Ok(revision),
                Ok((Position::Behind(predecessor), revision)) => (predecessor, revision),
                Err(error) if error.is_transient() && error != EtcdError::stopped() => {
                    tokio::time::sleep(RETRY_BACKOFF).await;
                    continue;
                }
                Err(error) => return Err(error),
            };

            // The predecessor may leave without ever having been first, so the position is read again
            // afterwards.
            let filter = Filter { keys: Keys::One(predecessor), puts: false, deletes: true, prev: false };
            KeyWatch::new(&self.call, filter, revision)?.next(&self.call, authorize).await?;
        }
    }

    /// Returns the key's position and the revision of that result. The read is linearizable, because a
    /// lagging node would otherwise grant the lock to a key that is already deleted.
    async fn position(&self) -> Result<(Position, u64), EtcdError> {
        authorized_view(&self.call, |caller| self.check(caller))?;
        let call = self.call.next_request();
        let view = call.linearizable_view(|caller| self.check(caller)).await?.into_view();

        let own = Select { span: Span::one(self.key.clone()), keys_only: true, ..Select::default() };
        // The keys of an expired lease are deleted gradually, so the key alone does not show that its lease
        // is alive.
        let is_alive = read_one(&call, &view, own).await?.is_some_and(|(_, own)| {
            own.create_revision == self.create_revision && (own.lease == 0 || view.lease(own.lease).is_some())
        });
        if !is_alive {
            return Err(EtcdError::plain(Code::Unknown, "mutex: session is expired"));
        }

        let created_to = self.create_revision.cast_signed() - 1;
        let older = Select { created_to, keys_only: true, ..self.queue.by_age(SortOrder::Descending) };
        // A bound of 0 would select all keys.
        let predecessor = if created_to > 0 { read_one(&call, &view, older).await? } else { None };
        Ok((predecessor.map_or(Position::First, |(key, _)| Position::Behind(key)), view.revision()))
    }

    /// Starts to delete the key, unless another call has written it since.
    fn withdraw(&mut self) -> JoinHandle<()> {
        self.is_settled = true;
        let mut withdraw = delete(self.key.clone());
        if self.create_revision != self.put_revision {
            // An earlier call created the key. If the key is first, that call may have given the lock to its
            // client.
            let none_older = CompareTarget::Created(self.create_revision.cast_signed() - 1);
            withdraw = branch(self.queue.span.clone(), Relation::Greater, none_older, None, Some(withdraw));
        }

        let unchanged = CompareTarget::Revision(self.put_revision.cast_signed());
        let txn = [branch(Span::one(self.key.clone()), Relation::Equal, unchanged, Some(withdraw), None)];
        let service = Arc::clone(&self.call.context.service);
        self.runtime.spawn(release_as_node(service, Operation::EtcdTxn(EtcdTxn::of(txn))))
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        if !self.is_settled {
            self.withdraw();
        }
    }
}

/// Returns the first key that `select` finds in `view`, and its value.
async fn read_one(call: &Call, view: &View, select: Select) -> Result<Option<(Bytes, Value)>, EtcdError> {
    let is_single_key = select.span.end.is_none();
    let view = view.clone();
    let txn = EtcdTxn::of([EtcdOpKind::Read(select)]);
    let bytes_max = call.context.limits().response_bytes;
    let read = move || view.run(&txn, bytes_max);

    let done: Result<_, Error> =
        if is_single_key { call.context.read_small(read).await } else { call.context.read_large(read).await };
    Ok(done??.results.pop().and_then(|result| first_item(result.kind?)))
}

fn first_item(result: EtcdOpResultKind) -> Option<(Bytes, Value)> {
    let EtcdOpResultKind::Read(selected) = result else { return None };
    selected.items.into_iter().next().map(|item| (item.key, item.value.unwrap_or_default()))
}
