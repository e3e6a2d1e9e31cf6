//! A fair distributed lock with fencing tokens. The lock is lost when its lease expires or another client
//! releases it.

use super::keep_alive::{KeepAlive, RENEWALS_PER_TTL};
use super::kept_lease::KeptLease;
use super::long_wait::{self, POLL_INTERVAL, REQUEST_WAIT_MAX};
use super::validity::{Renewal, Schedule, Validity};
use crate::boot_clock::BootInstant;
use crate::client::{Client, RequestFuture, with_json};
use crate::error::{Cause, WriteError};
use crate::fence::Fence;
use crate::leases::{duration_text, lock_target};
use crate::retries::Retries;
use crate::transport::{CallState, Request, Retry, parse};
use balsa_wire::leases::{AcquireLock, LockAnswer};
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::{header, percent};
use reqwest::Method;
use serde::Serialize;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default TTL of a lock's lease.
const TTL: Duration = Duration::from_secs(10);
/// The extra time that a lock request gets before it times out, on top of the time that it may wait for the
/// lock.
const GRACE: Duration = Duration::from_secs(5);
/// The pause before a failed background request to acquire or release a lock is retried.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest time between two checks that a lock is still held.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A request to acquire a lock. `.await` returns the [`Lock`], or an error with `Code::LockBusy` if another
/// client still holds it after the wait.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct LockRequest {
    client: Client,
    name: String,
    body: AcquireLock,
    ttl: Duration,
    wait: Duration,
    given_lease: Option<Arc<KeepAlive>>,
    /// Whether the lease serves only this lock request, and is revoked if the request fails.
    is_lease_dedicated: bool,
    owner: Option<String>,
    invalid: Option<String>,
}

impl Client {
    /// Starts a request to acquire the lock with this name.
    pub fn lock(&self, name: impl Into<String>) -> LockRequest {
        LockRequest {
            client: self.clone(),
            name: name.into(),
            body: AcquireLock::default(),
            ttl: TTL,
            wait: Duration::ZERO,
            given_lease: None,
            is_lease_dedicated: true,
            owner: None,
            invalid: None,
        }
    }
}

impl LockRequest {
    /// Sets the lock's TTL: how long it stays held after its holder dies. The default is 10 s.
    pub fn ttl(mut self, ttl: Duration) -> LockRequest {
        self.ttl = ttl;
        self
    }

    /// Sets how long to wait for the lock. The default is not to wait. With `Duration::MAX`, the request
    /// waits for as long as its lease lasts.
    ///
    /// The request keeps its position in the queue, except with [`LockRequest::session`], where it queues
    /// again every 10 minutes.
    pub fn wait(mut self, wait: Duration) -> LockRequest {
        self.wait = wait;
        self
    }

    /// Sets a label that identifies the holder in lock listings, such as its host and program. It is
    /// truncated to 256 bytes.
    pub fn owner(mut self, owner: impl Into<String>) -> LockRequest {
        self.owner = Some(owner.into());
        self
    }

    /// Ties the lock to an existing lease, instead of granting a new lease for it.
    pub fn session(mut self, lease: &KeptLease) -> LockRequest {
        self.given_lease = Some(lease.keep_alive());
        self.is_lease_dedicated = false;
        self
    }

    /// Ties the lock to a lease that the caller uses for nothing else. The caller revokes that lease if the
    /// lock request fails or is cancelled.
    #[doc(hidden)]
    pub fn dedicated_session(self, lease: &KeptLease) -> LockRequest {
        LockRequest { is_lease_dedicated: true, ..self.session(lease) }
    }

    /// Sets a key to a value for as long as the lock is held, so that other clients can read or watch the
    /// key.
    pub fn show(mut self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> LockRequest {
        self.body.key = Some(key.into());
        match serde_json::value::to_raw_value(value) {
            Ok(value) => self.body.value = Some(value),
            Err(error) => self.invalid = Some(format!("the value cannot be serialised as JSON: {error}")),
        }
        self
    }

    async fn acquire(mut self) -> Result<Lock, WriteError> {
        if let Some(why) = self.invalid.take() {
            return Err(WriteError::NotApplied(Cause::Invalid(why)));
        }

        if !self.is_lease_dedicated || self.wait.is_zero() {
            // Run the lock request in a task, so that it completes even if the caller is cancelled. A lock
            // that is granted after cancellation is dropped, and so released.
            let acquiring = tokio::spawn(self.wait_for_grant(None));
            return acquiring
                .await
                .unwrap_or_else(|error| Err(WriteError::Unknown(Cause::Invalid(error.to_string()))));
        }

        // The lease is dedicated, so the caller revokes it if this request is cancelled.
        if self.given_lease.is_some() {
            return self.wait_for_grant(None).await;
        }

        // Renew the lease while waiting for the lock. If the caller dies or is cancelled, the lease ends,
        // which removes the caller from the lock's queue.
        let own_lease = self.client.session(self.ttl).await?;
        self.wait_for_grant(Some(own_lease)).await
    }

    /// Requests the lock with `own_lease` or the caller's lease, and returns its guard. Without either, the
    /// cluster grants a lease together with the lock.
    async fn wait_for_grant(self, own_lease: Option<KeptLease>) -> Result<Lock, WriteError> {
        let keep_alive = own_lease.as_ref().map(KeptLease::keep_alive).or_else(|| self.given_lease.clone());
        let lease = keep_alive.as_ref().map(|keep_alive| keep_alive.lease());

        let sent_at = BootInstant::now();
        let held = match &keep_alive {
            Some(keep_alive) if self.wait > REQUEST_WAIT_MAX => {
                let dedicated = lease.filter(|_| self.is_lease_dedicated);
                let request = |wait| self.request(lease, wait);
                tokio::select! {
                    held = long_wait::acquire(&self.client, &self.name, self.wait, dedicated, request) => held?,
                    () = keep_alive.lost() => {
                        let cause = keep_alive.error().map(|cause| format!(": {cause}")).unwrap_or_default();
                        let why = format!("the lease was lost while waiting for the lock{cause}");
                        return Err(WriteError::Unknown(Cause::Invalid(why)));
                    }
                }
            }
            _ => self.request_until_timeout(lease).await?,
        };

        let (keep_alive, own_lease) = match keep_alive {
            Some(keep_alive) => (keep_alive, own_lease),
            // Start renewing the lease that came with the lock.
            None => {
                let granted = KeptLease::of(self.client.clone(), held.lease, self.ttl, sent_at).await;
                (granted.keep_alive(), Some(granted))
            }
        };
        Ok(Lock::new(self.client, self.name, held.token, keep_alive, own_lease))
    }

    /// Waits for the lock with one request. That is sent again if the queue has dropped it and the token was
    /// rotated, or if a client of the etcd API holds the lock, behind which no request can queue.
    async fn request_until_timeout(&self, lease: Option<u64>) -> Result<LockAnswer, WriteError> {
        let end = BootInstant::now().after(self.wait);
        let mut wait = self.wait;
        loop {
            let began = Instant::now();
            let result = self.request(lease, wait).await;

            match result.as_ref().err().and_then(|error| error.cause().code()) {
                Some(Code::LockLost) if self.client.transport().has_new_token(began) => {}
                Some(Code::LockBusy) if end.left() > 2 * POLL_INTERVAL => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                _ => return result,
            }
            wait = end.left();
        }
    }

    /// Sends one lock request that stays in the lock's queue for `wait`, and waits at most
    /// [`REQUEST_WAIT_MAX`] for the response.
    async fn request(&self, lease: Option<u64>, wait: Duration) -> Result<LockAnswer, WriteError> {
        let request = self.http_request(lease, wait)?;
        let deadline = deadline(&self.client, request.server_wait);
        let transport = self.client.transport();
        let into_error = |(outcome, cause)| WriteError::of(outcome, cause);

        // Keep the call's state, so that `release_if_granted` can continue with the same write ID.
        let mut call_state = transport.prepare(&request, deadline).await.map_err(into_error)?;
        let result = transport.resume(&mut call_state, &request, deadline).await;

        // A lease that serves only this request ends after a failure, and frees the lock. A shared one stays.
        let may_be_granted = matches!(result, Err((Outcome::Unknown | Outcome::Applied, _)));
        if may_be_granted
            && !self.is_lease_dedicated
            && let Some(keep_alive) = &self.given_lease
        {
            let cleanup = release_if_granted(
                self.client.clone(),
                self.name.clone(),
                keep_alive.clone(),
                call_state,
                request,
            );
            keep_alive.in_background(cleanup);
        }

        let response = result.map_err(into_error)?;
        parse(&response).map_err(WriteError::Applied)
    }

    fn http_request(&self, lease: Option<u64>, wait: Duration) -> Result<Request, WriteError> {
        let body = AcquireLock {
            lease,
            ttl: lease.is_none().then(|| duration_text(self.ttl)),
            wait: (!wait.is_zero()).then(|| duration_text(wait)),
            ..self.body.clone()
        };
        let mut request = with_json(Method::POST, lock_target(&self.name), Retry::Deduplicated, &body)?;
        if let Some(owner) = &self.owner {
            let short = &owner[..owner.floor_char_boundary(header::OWNER_BYTES_MAX)];
            request.headers.push((header::OWNER, percent::encode_segment(short)));
        }

        request.server_wait = wait.min(REQUEST_WAIT_MAX);
        // With a lease that the caller also uses for other things, even a lock request that does not wait for
        // the lock can stay unfinished for a long time: `release_if_granted` retries the request if its
        // response is lost.
        request.is_long_running = self.given_lease.is_some() || !wait.is_zero();
        Ok(request)
    }
}

/// Returns the deadline for a lock request that starts now and waits up to `wait` at the node.
fn deadline(client: &Client, wait: Duration) -> Instant {
    let wait_with_grace = if wait.is_zero() { Duration::ZERO } else { wait + GRACE };
    Instant::now() + client.timeout().max(wait_with_grace)
}

/// Retries a lock request whose response was lost until its outcome is known, and releases the lock if it was
/// granted. Otherwise the lock would stay held for as long as the shared lease lives.
async fn release_if_granted(
    client: Client,
    name: String,
    keep_alive: Arc<KeepAlive>,
    mut call_state: CallState,
    request: Request,
) {
    let lost = keep_alive.lost();
    let acquiring = async {
        loop {
            let deadline = deadline(&client, request.server_wait);
            match client.transport().resume(&mut call_state, &request, deadline).await {
                Ok(response) => return parse::<LockAnswer>(&response).ok(),
                // The lock request was rejected, so there is no lock to release.
                Err((_, Cause::Problem(problem))) if problem.status < 500 => return None,
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    };

    // The end of the lease frees the lock too.
    let held = tokio::select! {
        held = acquiring => held,
        () = lost => None,
    };

    // Dropping the guard releases the lock in the background.
    if let Some(held) = held {
        drop(Lock::new(client, name, held.token, keep_alive, None));
    }
}

impl IntoFuture for LockRequest {
    type Output = Result<Lock, WriteError>;
    type IntoFuture = RequestFuture<Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.acquire())
    }
}

/// A guard for a held lock. Dropping it releases the lock in the background.
#[derive(Debug)]
pub struct Lock {
    client: Client,
    name: String,
    token: u64,
    keep_alive: Arc<KeepAlive>,
    /// The time for which the lock is known to be held, extended by periodic reads of the lock. Lease
    /// keep-alives cannot confirm ownership, because the lease survives a forced release of the lock.
    ownership: Validity,
    /// The lease that was granted for this lock, unless the caller supplied one.
    own_lease: Option<KeptLease>,
    is_released: bool,
}

impl Lock {
    /// Creates the guard for a lock that has just been granted, and starts checking that it is still held.
    fn new(
        client: Client,
        name: String,
        token: u64,
        keep_alive: Arc<KeepAlive>,
        own_lease: Option<KeptLease>,
    ) -> Lock {
        let ttl = keep_alive.ttl();
        let interval = CHECK_INTERVAL_MAX.min(ttl / RENEWALS_PER_TTL);
        let schedule = Schedule { ttl, interval };
        let retries = Retries::new(format!("check the lock {name:?}"), interval / 4);

        let reader = client.clone();
        let lock_name = name.clone();
        let ownership = Validity::start(schedule, BootInstant::now(), retries, move |timeout| {
            let client = reader.clone();
            let name = lock_name.clone();
            async move {
                match client.holds_lock(&name, token, timeout).await {
                    Ok(true) => Renewal::Valid,
                    Ok(false) => Renewal::Lost,
                    Err(error) => Renewal::Failed(error.cause),
                }
            }
        });

        Lock { client, name, token, keep_alive, ownership, own_lease, is_released: false }
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the fencing token, which is higher than that of any former holder. Use it as a condition of
    /// writes ([`crate::Put::fence`]), or send it to other systems that reject a token lower than the highest
    /// they have seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the ID of the lease that the lock is tied to.
    pub fn lease(&self) -> u64 {
        self.keep_alive.lease()
    }

    /// Returns whether the lock may have been lost.
    pub fn is_lost(&self) -> bool {
        self.keep_alive.is_lost() || self.ownership.is_lost()
    }

    /// Returns why the lock could not be renewed or checked, unless that has succeeded since.
    pub fn error(&self) -> Option<Cause> {
        self.keep_alive.error().or_else(|| self.ownership.error())
    }

    /// Resolves as soon as the lock may have been lost: when its lease may have expired, or within one TTL
    /// (normally a second) after another client has released it.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.ends_within(Duration::ZERO)
    }

    /// Resolves when the lock's guaranteed remaining time drops to `time`.
    #[doc(hidden)]
    pub fn ends_within(&self, time: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let lease = self.keep_alive.ends_within(time);
        let ownership = self.ownership.ends_within(time);
        async move {
            tokio::select! {
                () = lease => {}
                () = ownership => {}
            }
        }
    }

    /// Releases the lock, and waits for the cluster to confirm it.
    pub async fn release(mut self) -> Result<(), WriteError> {
        self.ownership.end();

        // Revoking the lock's own lease releases the lock. If that fails, the lease still expires.
        if let Some(own_lease) = self.own_lease.take() {
            self.is_released = true;
            return match own_lease.close().await {
                // The lock's lease had already expired, so the lock is no longer held.
                Err(error) if error.cause().code() == Some(Code::LeaseNotFound) => Ok(()),
                closed => closed,
            };
        }

        // If this request fails or is cancelled, dropping the guard retries it in the background.
        self.client.release_lock(&self.name, self.token).await?;
        self.is_released = true;
        Ok(())
    }
}

impl From<&Lock> for Fence {
    fn from(lock: &Lock) -> Fence {
        Fence::new(lock.name(), lock.token)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.is_released || self.own_lease.is_some() {
            return; // the lock is already released, or dropping its own lease releases it
        }

        let client = self.client.clone();
        let name = std::mem::take(&mut self.name);
        let token = self.token;
        let lost = self.keep_alive.lost();
        self.keep_alive.in_background(async move {
            // The lock's lease belongs to the caller and stays alive, so it would hold the lock indefinitely.
            // Retry until the release succeeds.
            let releasing = async {
                while client.release_lock(&name, token).await.is_err() {
                    tokio::time::sleep(PAUSE).await;
                }
            };
            tokio::select! {
                () = releasing => {}
                () = lost => {}
            }
        });
    }
}
