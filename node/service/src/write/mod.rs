//! The write path of both APIs: admission, authorization, the proposal and its result.

pub(crate) mod declared_rules;
pub(crate) mod exclusion;
pub(crate) mod leases;
pub(crate) mod locks;
pub(crate) mod prefixes;
pub(crate) mod renewals;
pub(crate) mod undo;
pub(crate) mod value_types;

use crate::auth::access_error::AccessError;
use crate::auth::caller::Caller;
use crate::context::{RequestContext, within_grace};
use crate::error::Error;
use crate::limits::admission::WritePermit;
use crate::telemetry::audit::Deletion;
use crate::telemetry::traffic;
use crate::write::renewals::{Renewal, tolerable_delay};
use balsa_engine::request::{ReadError, Unavailable};
use balsa_shell::metrics::GaugeGuard;
use balsa_shell::threads::WriteProgress;
use balsa_store::access::ANONYMOUS;
use balsa_store::command::{
    self, Command, CommandResult, Forbidden, Operation, Priority, RejectReason, Reply, RequestId,
};
use std::sync::Arc;
use std::time::Duration;

/// The longest idempotency key, in bytes.
pub const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// Returns an idempotency key as text, if it is valid.
pub fn idempotency_key(bytes: &[u8]) -> Option<String> {
    let is_valid =
        (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&bytes.len()) && bytes.iter().all(u8::is_ascii_graphic);
    is_valid.then(|| String::from_utf8_lossy(bytes).into_owned())
}

/// The optional parts of a write.
#[derive(Default)]
pub struct WriteOptions<'a> {
    /// The ID by which the store recognizes a retry.
    pub request_id: Option<RequestId>,
    /// The permit of a write that was admitted before its body was read.
    pub permit: Option<&'a WritePermit<'a>>,
    /// The oldest revision that the rest of a revert needs.
    pub reverts: Option<u64>,
}

/// The result that a caller expects from a write. Any other result becomes an [`Error`].
pub trait WriteResult: Sized {
    /// Extracts the expected result.
    fn extract(result: CommandResult, replayed: bool) -> Result<Self, Error>;
}

impl WriteResult for CommandResult {
    fn extract(result: CommandResult, _replayed: bool) -> Result<Self, Error> {
        Ok(result)
    }
}

macro_rules! write_results {
    ($($variant:ident($result:ident),)*) => {$(
        impl WriteResult for command::$result {
            fn extract(result: CommandResult, replayed: bool) -> Result<Self, Error> {
                match result {
                    CommandResult::$variant(expected) => Ok(expected),
                    other => Err(Error::from_reply(other, replayed)),
                }
            }
        }
    )*};
}

write_results! {
    AccessChanged(AccessChanged),
    Clear(ClearDone),
    Compacted(Compact),
    Delete(DeleteDone),
    Incremented(Incremented),
    LeaseActive(LeaseActive),
    LeaseRevoked(LeaseRevoked),
    LockQueued(LockQueued),
    LockReleased(LockReleased),
    Put(PutDone),
    PrefixRuleChanged(PrefixRuleChanged),
    RangeDeleted(RangeDeleted),
    SessionOpened(SessionOpened),
    Txn(TxnDone),
}

impl RequestContext {
    /// Admits, authorizes and proposes an operation. Returns the result of applying it, and whether that
    /// result was replayed from an earlier, identical request.
    pub async fn write<T: WriteResult>(
        &self,
        mut operation: Operation,
        options: WriteOptions<'_>,
    ) -> Result<(T, bool), Error> {
        // The write counts as in flight until this function returns.
        let _permit = match options.permit {
            Some(_) => None,
            None => Some(self.admit_as(operation.priority(), operation.encoded_len())?),
        };

        self.trace.uses(traffic::keys_of(&operation));
        let mut caller = self.authorize_write(&operation).await?;

        // These futures are boxed so that their rare paths do not enlarge every request's future.
        if self.must_check_exclusion(&operation)
            && let Some(conflict) = Box::pin(self.find_conflict(&operation)).await?
        {
            return Ok((T::extract(CommandResult::Rejection(conflict.into()), false)?, false));
        }
        let fences = match &self.holdings {
            Some(holdings) => Box::pin(self.respect(holdings, &mut operation)).await?,
            None => Vec::new(),
        };

        if self.keeps_text {
            Box::pin(self.keep_text(&mut operation)).await?;
        }
        if let Operation::EtcdTxn(txn) = &mut operation {
            self.mark_json(txn);
        }

        if let Operation::AcquireLock(acquire) = &mut operation {
            self.limit_lock_wait(acquire);
        }
        if let Some(caller) = &mut caller {
            caller.token_left_s = self.token_left_s(&operation);
        }

        // The command names its caller, so that the store can authorize it again if roles change before it is
        // applied.
        let mut command = Command {
            table_bytes_max: self.table_bytes_max(&operation, options.request_id.as_ref()),
            request: self.caller.scope_request_id(options.request_id),
            operation: Some(operation),
            caller,
            provenance: self.caller.provenance(),
            fences,
        };
        if options.reverts.is_some() {
            command.provenance.get_or_insert_default().reverts = options.reverts;
        }

        let (result, replayed) = self.execute(&mut command).await?;
        if !replayed {
            self.audit_deletion(&command, &result);
        }
        Ok((T::extract(result, replayed)?, replayed))
    }

    /// Admits a write of `bytes` bytes, or rejects it if too many are in flight.
    pub fn admit(&self, bytes: usize) -> Result<WritePermit<'_>, Error> {
        self.service.limiters.admission.admit(self.trace.holder(), bytes).map_err(Error::Limit)
    }

    /// Admits a write like [`RequestContext::admit`], or else to the reserve of its priority class.
    pub fn admit_as(&self, priority: Option<Priority>, bytes: usize) -> Result<WritePermit<'_>, Error> {
        self.admit(bytes).or_else(|error| {
            let Some(priority) = priority else { return Err(error) };

            // The write has not been authorized yet, so any caller could otherwise use up this reserve.
            if priority == Priority::Administration && !self.caller.rights().is_admin() {
                return Err(error);
            }
            self.service.limiters.admission.admit_reserved(self.trace.holder(), priority).ok_or(error)
        })
    }

    /// Fails if the caller may not execute an operation.
    pub async fn check_write(&self, operation: &Operation) -> Result<(), Error> {
        self.authorize_write(operation).await.map(drop)
    }

    /// Authorizes an operation, and returns the caller to record in its log entry.
    async fn authorize_write(&self, operation: &Operation) -> Result<Option<command::Caller>, Error> {
        let check = |caller: &Caller| {
            caller.check_operation(operation)?;
            self.service.check_access_change(caller.name(), operation)?;
            match operation {
                Operation::KeepLease(keep) if !caller.rights().is_admin() => self
                    .view()
                    .check_renewal(caller.for_log().as_ref(), keep.lease)
                    .map_err(|missing| caller.denied_renewal(missing)),
                _ => Ok(()),
            }
        };
        if check(&self.caller).is_ok() {
            return Ok(self.caller.for_log());
        }

        // The permission may have been granted by a log entry that this node has not applied yet.
        let caught_up = Box::pin(self.caught_up_caller()).await?;
        check(&caught_up)?;
        Ok(caught_up.for_log())
    }

    /// Proposes a command, and proposes it again after a rejection that this node can resolve.
    async fn execute(&self, command: &mut Command) -> Result<(CommandResult, bool), Error> {
        loop {
            let reply = self.propose(command).await?;
            match reply.result.ok_or(Error::UnexpectedReply)? {
                CommandResult::Forbidden(missing) => {
                    if !Box::pin(self.reauthorize(command)).await? {
                        return Err(Box::pin(self.forbidden(command, missing)).await);
                    }
                }
                CommandResult::Rejection(rejected) if rejected.why() == RejectReason::LockLost => {
                    return Err(Error::Fenced(std::mem::take(&mut command.fences)));
                }
                // Other clients have filled the table of recorded replies, and this command is safe to apply
                // twice.
                CommandResult::ReplyTableFull(_)
                    if command.request.is_some() && command.operation.as_ref().is_some_and(is_idempotent) =>
                {
                    command.request = None;
                }
                result => return Ok((result, reply.replayed)),
            }
        }
    }

    /// Authorizes a denied command again, and returns whether to retry it. A node that has not applied the
    /// first role yet, as after a restart, records no caller, so the store takes its commands for anonymous
    /// ones.
    async fn reauthorize(&self, command: &mut Command) -> Result<bool, Error> {
        let lacks_caller =
            command.caller.is_none() && self.caller.predates_roles() && self.caller.name() != ANONYMOUS;
        let Some(operation) = command.operation.as_ref().filter(|_| lacks_caller) else {
            return Ok(false);
        };

        let caught_up = RequestContext {
            service: Arc::clone(&self.service),
            caller: self.caught_up_caller().await?,
            trace: Arc::clone(&self.trace),
            timeout: self.timeout,
            holdings: None,
            keeps_text: false,
        };
        command.caller = caught_up.authorize_write(operation).await?;
        Ok(command.caller.is_some())
    }

    /// Submits a command to the engine, and records how long its stages took.
    async fn propose(&self, command: &Command) -> Result<Reply, Error> {
        let was_leader = {
            let status = self.status();
            status.leader.is_some() && status.leader == status.node
        };
        let handle = &self.service.handle;
        let _pending = GaugeGuard::new(&self.service.metrics.proposals_pending);
        let mut progress = WriteProgress::start();

        // Renewals share a log entry. One with a request ID cannot join, because a command has only one ID.
        let reply = if let Some(Operation::KeepLease(keep)) = &command.operation
            && command.request.is_none()
        {
            let renewal = Renewal {
                lease: keep.lease,
                caller: command.caller.as_ref(),
                connection: self.trace.connection.id,
                deadline: self.deadline(),
            };
            let outcome = self.service.renewals.add(handle, renewal, || self.renewal_delay(keep.lease));
            within_grace(self.deadline(), outcome).await.map(|(batch_progress, reply)| {
                // Waiting for the batch is intentional, so it does not count as latency.
                self.trace.notes().timings.add_wait(batch_progress.submitted() - progress.submitted());
                progress = batch_progress;
                reply
            })
        } else {
            within_grace(self.deadline(), handle.write_traced(command, self.deadline(), &progress)).await
        };

        let succeeded = matches!(reply, Ok(Ok(_)));
        self.record_proposal(&progress, was_leader, succeeded);
        Ok(reply??)
    }

    /// Returns how long the renewal of a lease may wait for others.
    fn renewal_delay(&self, lease: u64) -> Duration {
        let Some(lease) = self.view().lease(lease) else { return Duration::ZERO };
        tolerable_delay(lease.ttl_ms, self.remaining_ms(&lease))
    }

    /// Records a finished proposal in the metrics, in admission control and in the request's trace.
    fn record_proposal(&self, progress: &WriteProgress, was_leader: bool, succeeded: bool) {
        if !succeeded {
            self.service.metrics.proposals_failed.inc();
        }
        self.service.limiters.admission.record_latency(progress.submitted().elapsed());

        let mut notes = self.trace.notes();
        notes.load.writes = 1.0;
        notes.timings.add_write(progress, was_leader, succeeded);
    }

    /// Explains why the store denied a command that this node had authorized.
    async fn forbidden(&self, command: &Command, missing: Forbidden) -> Error {
        // This node did not know yet that the cluster has roles, and may have ignored the credentials.
        if self.caller.predates_roles() {
            return ReadError::Unavailable(Unavailable::NoLeader).into();
        }

        // Clients log in again or reload their token after this error, but not after a missing permission.
        if let Some(revocation) = self.caught_up_caller().await.ok().and_then(|caller| caller.revocation()) {
            return revocation.into();
        }

        // The store also authorizes the keys that these operations delete, so the caller may never have had
        // the permission.
        let has_effects =
            matches!(command.operation, Some(Operation::RevokeLease(_) | Operation::ReleaseLock(_)));
        if has_effects && self.caller.lacks(&missing) {
            return self.caller.denied(missing).into();
        }
        AccessError::revoked(&self.caller.display_name(), missing).into()
    }

    /// Adds a clear or a range deletion to the audit log. The batches of one request share a line.
    fn audit_deletion(&self, command: &Command, result: &CommandResult) {
        let Some(operation) = &command.operation else { return };
        let Some(deletion) = Deletion::of(operation, result) else { return };

        self.audit();
        let mut notes = self.trace.notes();
        let total = notes.deletion.get_or_insert(Deletion { keys: 0, ..deletion });
        total.keys += deletion.keys;
        total.revision = deletion.revision;
    }
}

/// Returns whether repeating an operation with priority cannot undo a later write.
fn is_idempotent(operation: &Operation) -> bool {
    match operation {
        Operation::KeepLease(_)
        | Operation::RevokeLease(_)
        | Operation::ReleaseLock(_)
        | Operation::CompactKept(_)
        | Operation::Compact(_) => true,
        Operation::RevokeTokens(revoke) => !revoke.id.is_empty(),
        _ => false,
    }
}
