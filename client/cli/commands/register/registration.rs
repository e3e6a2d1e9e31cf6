//! The leased key of `balsa register`.
//!
//! An instance replaces only the registration that it found at its start, and deletes its key only by
//! revoking its lease. So it harms neither its successor's key nor an ordinary one.
//!
//! Unlike a lock's lease, this one is renewed until the cluster says that it is gone. Leases do not age while
//! the whole cluster is down, so the key survives such an outage without a gap.

use crate::args::RegisterArgs;
use crate::connection;
use crate::error::CliError;
use crate::files::value;
use crate::output::Output;
use crate::process::service::StateLog;
use balsa_client::{Cause, Client, ReadError, WriteError};
use balsa_wire::kv::Item;
use balsa_wire::problem::Code;
use serde_json::value::RawValue;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

const RENEWALS_PER_TTL: u32 = 3;
/// The longest interval between renewals, which also restore a deleted key.
const INTERVAL_MAX: Duration = Duration::from_secs(5);
/// The interval between attempts while the key is not as it should be.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long an outage may delay the command's stop. It outlasts a frozen leader, but not Docker's 10 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(6);

pub(super) struct Registration<'a> {
    client: &'a Client,
    output: &'a Output,
    args: &'a RegisterArgs,
    /// The value to register, which follows the command's own writes of the key.
    value: Box<RawValue>,
    /// The lease that the key may have.
    lease: Option<u64>,
    /// Whether the key had that lease when it was last read or written.
    is_attached: bool,
    /// The revision of the key when it was first read, which is 0 if it did not exist.
    first_revision: Option<u64>,
    was_written: bool,
    log: StateLog,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum State {
    Registered,
    /// Somebody else has written the key.
    Displaced,
    Withdrawn,
}

impl<'a> Registration<'a> {
    pub(super) fn new(
        client: &'a Client,
        output: &'a Output,
        args: &'a RegisterArgs,
    ) -> Result<Self, CliError> {
        let value = value::argument(&args.value)?;
        Ok(Registration {
            client,
            output,
            args,
            value,
            lease: None,
            is_attached: false,
            first_revision: None,
            was_written: false,
            log: StateLog::default(),
        })
    }

    /// Keeps the key while `is_healthy` holds. Never returns. Cancel-safe.
    pub(super) async fn follow(&mut self, mut is_healthy: watch::Receiver<bool>) {
        loop {
            let is_wanted = *is_healthy.borrow_and_update();
            tokio::select! {
                () = self.update_and_pause(is_wanted) => {}
                Ok(()) = is_healthy.changed() => {}
            }
        }
    }

    /// Deletes the key, or else leaves it to expire.
    pub(super) async fn close(&mut self) {
        if !matches!(timeout(CLOSE_TIMEOUT, self.withdraw()).await, Ok(Ok(_))) {
            self.lease = None;
            self.output.note("warning: the key could not be deleted, so it stays until its TTL expires");
        }
    }

    pub(super) fn was_written(&self) -> bool {
        self.was_written
    }

    async fn update_and_pause(&mut self, is_wanted: bool) {
        let started = Instant::now();
        let updated = self.update(is_wanted).await;

        let key = &self.args.key;
        match &updated {
            Ok(State::Registered) => self.log.state(self.output, &format!("registered `{key}`")),
            Ok(State::Displaced) => {
                self.log.state(
                    self.output,
                    &format!("somebody else has written `{key}`; waiting until it is gone"),
                );
            }
            Ok(State::Withdrawn) => self.log.recovery(self.output, &format!("deregistered `{key}`")),
            Err(error) => {
                self.log.failure(self.output, &format!("cannot update `{key}`, and will retry"), error);
                // In another cluster, the lease's ID may be another client's.
                if connection::adopt_accepted_cluster().is_some() {
                    self.lease = None;
                }
            }
        }

        let is_settled = updated.is_ok_and(|state| state != State::Displaced);
        let pause = if is_settled { self.interval() } else { self.interval().min(RETRY_INTERVAL) };
        sleep_until(started + pause).await;
    }

    /// Writes or deletes the key, once. Cancel-safe.
    pub(super) async fn update(&mut self, is_wanted: bool) -> Result<State, CliError> {
        // The predecessor is noted before the check passes, because a successor may be quicker.
        if self.first_revision.is_none() {
            self.first_revision = Some(self.read().await?.map_or(0, |item| item.revision));
        }
        if is_wanted { self.register().await } else { self.withdraw().await }
    }

    /// Reads the key. A hung read must not delay the next renewal.
    async fn read(&self) -> Result<Option<Item>, ReadError> {
        let time_limit = if self.lease.is_some() { self.interval() } else { self.client.timeout() };
        let read = timeout(time_limit, self.client.get(&self.args.key)).await;
        read.unwrap_or(Err(ReadError { cause: Cause::Deadline }))
    }

    async fn register(&mut self) -> Result<State, CliError> {
        self.renew().await?;
        let item = self.read().await?;
        if let Some(own) = item.as_ref().filter(|item| self.lease.is_some() && item.lease == self.lease) {
            if let Some(value) = own.value.as_ref().filter(|_| own.content_type.is_none()) {
                self.value = value.clone();
            }
            self.is_attached = true;
            return Ok(State::Registered);
        }

        // A lease that has lost its key is left to expire, because others may have attached keys to it.
        if std::mem::take(&mut self.is_attached) {
            self.lease = None;
        }

        let predecessor = match item {
            None => None,
            // This is the registration of the predecessor, unchanged since the start.
            Some(item) if item.lease.is_some() && Some(item.revision) == self.first_revision => {
                Some(item.revision)
            }
            Some(_) => return Ok(State::Displaced),
        };

        let lease = self.lease_or_grant().await?;
        let put = self.client.put(&self.args.key, &self.value);
        let put = match predecessor {
            Some(revision) => put.if_revision(revision),
            None => put.if_absent(),
        };

        // The write may be applied even if it fails or is cancelled.
        self.was_written = true;
        match put.lease(lease).await {
            Ok(_) => {
                self.is_attached = true;
                Ok(State::Registered)
            }
            Err(error) if error.cause().code() == Some(Code::PreconditionFailed) => Ok(State::Displaced),
            Err(error) => Err(error.into()),
        }
    }

    /// Renews the lease, or forgets it if it has expired.
    async fn renew(&mut self) -> Result<(), WriteError> {
        let Some(lease) = self.lease else { return Ok(()) };
        match self.client.keep_lease_within(lease, self.interval()).await {
            Ok(_) => {}
            Err(error) if is_gone(&error) => self.lease = None,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn lease_or_grant(&mut self) -> Result<u64, WriteError> {
        if let Some(lease) = self.lease {
            return Ok(lease);
        }
        let granted = self.client.grant_lease(self.args.ttl).await?;
        Ok(*self.lease.insert(granted.lease))
    }

    async fn withdraw(&mut self) -> Result<State, CliError> {
        if let Some(lease) = self.lease {
            match self.client.revoke_lease(lease).await {
                Err(error) if !is_gone(&error) => return Err(error.into()),
                _ => self.lease = None,
            }
        }
        Ok(State::Withdrawn)
    }

    fn interval(&self) -> Duration {
        INTERVAL_MAX.min(self.args.ttl / RENEWALS_PER_TTL)
    }
}

fn is_gone(error: &WriteError) -> bool {
    error.cause().code() == Some(Code::LeaseNotFound)
}
