//! A lock: fair, with a fencing token, and lost as soon as its lease expires or another caller releases it.

use super::keep_alive::{KeepAlive, RENEWALS_PER_TTL};
use super::kept_lease::KeptLease;
use super::long_wait::{self, REQUEST_WAIT_MAX};
use super::validity::{Renewal, Schedule, Validity};
use crate::boot_clock::BootInstant;
use crate::client::{Client, RequestFuture, with_json};
use crate::error::{Cause, WriteError};
use crate::leases::{duration_text, lock_target};
use crate::transport::{Progress, Request, Retry, parse};
use balsa_wire::leases::{AcquireLock, LockAnswer};
use balsa_wire::problem::{Code, Outcome};
use balsa_wire::{header, percent};
use reqwest::Method;
use serde::Serialize;
use std::future::IntoFuture;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The default time to live.
const TTL: Duration = Duration::from_secs(10);
/// How much longer a request may take than it waits for the lock.
const GRACE: Duration = Duration::from_secs(5);
/// The pause after a release that failed.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest time between two checks that a lock is still held.
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// A request for a lock. `.await` gives the [`Lock`], or an error with `Code::LockBusy` if it is held.
#[derive(Clone, Debug)]
#[must_use = "a request does nothing unless it is awaited"]
pub struct LockRequest {
    client: Client,
    name: String,
    asked: AcquireLock,
    ttl: Duration,
    wait: Duration,
    given: Option<Arc<KeepAlive>>,
    /// The lease serves only this request, and is revoked if the request fails.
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
            asked: AcquireLock::default(),
            ttl: TTL,
            wait: Duration::ZERO,
            given: None,
            is_lease_dedicated: true,
            owner: None,
            invalid: None,
        }
    }
}

impl LockRequest {
    /// How long the lock stays taken if its holder dies. Default: 10 s.
    pub fn ttl(mut self, ttl: Duration) -> LockRequest {
        self.ttl = ttl;
        self
    }

    /// How long to wait for the lock; with `Duration::MAX`, for as long as the lease lasts. Default: do not wait.
    ///
    /// The request keeps its position in the queue. With a [`LockRequest::session`], it queues again every 10 minutes.
    pub fn wait(mut self, wait: Duration) -> LockRequest {
        self.wait = wait;
        self
    }

    /// What the holder is called, for people who see the lock: such as its host and program. At most 256 bytes count.
    pub fn owner(mut self, owner: impl Into<String>) -> LockRequest {
        self.owner = Some(owner.into());
        self
    }

    /// Ties the lock to this lease instead of one of its own.
    pub fn session(mut self, lease: &KeptLease) -> LockRequest {
        self.given = Some(lease.keep_alive());
        self.is_lease_dedicated = false;
        self
    }

    /// Ties the lock to a lease that the caller uses for nothing else, and revokes if the request fails or is cancelled.
    #[cfg(feature = "cli")]
    pub(crate) fn dedicated_session(self, lease: &KeptLease) -> LockRequest {
        LockRequest { is_lease_dedicated: true, ..self.session(lease) }
    }

    /// Sets a key to a value for as long as the lock is held, for others to read or watch.
    pub fn show(mut self, key: impl Into<String>, value: &(impl Serialize + ?Sized)) -> LockRequest {
        self.asked.key = Some(key.into());
        match serde_json::value::to_raw_value(value) {
            Ok(value) => self.asked.value = Some(value),
            Err(error) => self.invalid = Some(format!("the value cannot be serialised as JSON: {error}")),
        }
        self
    }

    async fn acquire(mut self) -> Result<Lock, WriteError> {
        if let Some(why) = self.invalid.take() {
            return Err(WriteError::NotApplied(Cause::Invalid(why)));
        }
        if !self.is_lease_dedicated || self.wait.is_zero() {
            // In a task, so that it runs to its end if the caller is cancelled: a lock that is granted then is released.
            let asking = tokio::spawn(self.ask(None));
            return asking
                .await
                .unwrap_or_else(|error| Err(WriteError::Unknown(Cause::Invalid(error.to_string()))));
        }
        if self.given.is_some() {
            return self.ask(None).await;
        }
        // The lease is kept alive while waiting, too: the place in the queue goes with it if the caller dies or is
        // cancelled.
        let own = self.client.session(self.ttl).await?;
        self.ask(Some(own)).await
    }

    async fn ask(self, own: Option<KeptLease>) -> Result<Lock, WriteError> {
        let keep_alive = own.as_ref().map(KeptLease::keep_alive).or_else(|| self.given.clone());
        let lease = keep_alive.as_ref().map(|keep_alive| keep_alive.lease());
        let begun = BootInstant::now();
        let held = match &keep_alive {
            Some(keep_alive) if self.wait > REQUEST_WAIT_MAX => {
                let dedicated = lease.filter(|_| self.is_lease_dedicated);
                let request = |wait| self.request(lease, wait);
                tokio::select! {
                    held = long_wait::acquire(&self.client, &self.name, self.wait, dedicated, request) => held?,
                    () = keep_alive.lost() => {
                        let why = "the lease was lost while waiting for the lock".to_owned();
                        return Err(WriteError::Unknown(Cause::Invalid(why)));
                    }
                }
            }
            _ => self.request(lease, self.wait).await?,
        };
        let (keep_alive, own) = match keep_alive {
            Some(keep_alive) => (keep_alive, own),
            None => {
                let own = KeptLease::of(self.client.clone(), held.lease, self.ttl, begun);
                (own.keep_alive(), Some(own))
            }
        };
        Ok(Lock::new(self.client, self.name, held.token, keep_alive, own))
    }

    /// Sends one request whose queue entry lasts for `wait`, and waits at most [`REQUEST_WAIT_MAX`] for the lock.
    async fn request(&self, lease: Option<u64>, wait: Duration) -> Result<LockAnswer, WriteError> {
        let body = AcquireLock {
            lease,
            ttl: lease.is_none().then(|| duration_text(self.ttl)),
            wait: (!wait.is_zero()).then(|| duration_text(wait)),
            ..self.asked.clone()
        };
        let mut request = with_json(Method::POST, lock_target(&self.name), Retry::Recognised, &body)?;
        if let Some(owner) = &self.owner {
            let short = &owner[..owner.floor_char_boundary(header::OWNER_BYTES_MAX)];
            request.headers.push((header::OWNER, percent::encode_segment(short)));
        }
        request.patience = wait.min(REQUEST_WAIT_MAX);
        // See `give_up`.
        request.lingers = self.given.is_some() || !wait.is_zero();
        let deadline = deadline(&self.client, request.patience);
        let transport = self.client.transport();
        let told = |(outcome, cause)| WriteError::of(outcome, cause);
        let mut progress = transport.prepare(&request, deadline).await.map_err(told)?;
        let answered = transport.go_on(&mut progress, &request, deadline).await;
        let shared = self.given.as_ref().filter(|_| !self.is_lease_dedicated);
        if let (Err((Outcome::Unknown | Outcome::Applied, _)), Some(keep_alive)) = (&answered, shared) {
            let giving_up =
                give_up(self.client.clone(), self.name.clone(), keep_alive.clone(), progress, request);
            keep_alive.in_background(giving_up);
        }
        parse(&answered.map_err(told)?).map_err(WriteError::Applied)
    }
}

/// The deadline of a request that starts now.
fn deadline(client: &Client, wait: Duration) -> Instant {
    let beyond = if wait.is_zero() { wait } else { wait + GRACE };
    Instant::now() + client.timeout().max(beyond)
}

/// Finds out what became of a request for a lock whose answer never came, and releases the lock if it was granted.
/// Otherwise it would stay taken for as long as the lease lives.
async fn give_up(
    client: Client,
    name: String,
    keep_alive: Arc<KeepAlive>,
    mut progress: Progress,
    request: Request,
) {
    let lost = keep_alive.lost();
    let asking = async {
        loop {
            match client.transport().go_on(&mut progress, &request, deadline(&client, request.patience)).await
            {
                Ok(answer) => return parse::<LockAnswer>(&answer).ok(),
                Err((_, Cause::Problem(problem))) if problem.status < 500 => return None, // refused: it was not granted
                Err(_) => tokio::time::sleep(PAUSE).await,
            }
        }
    };
    let held = tokio::select! {
        held = asking => held,
        () = lost => None,
    };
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

/// A lock that is held. Dropping it releases it in the background.
#[derive(Debug)]
pub struct Lock {
    client: Client,
    name: String,
    token: u64,
    keep_alive: Arc<KeepAlive>,
    /// Extended by each read that finds the lock still held. Keep-alives do not show that: the lease survives a release.
    ownership: Validity,
    /// The lock's own lease, if it was not given one.
    own: Option<KeptLease>,
    is_released: bool,
}

impl Lock {
    /// Takes over a lock that has just been granted.
    fn new(
        client: Client,
        name: String,
        token: u64,
        keep_alive: Arc<KeepAlive>,
        own: Option<KeptLease>,
    ) -> Lock {
        let ttl = keep_alive.ttl();
        let interval = CHECK_INTERVAL_MAX.min(ttl / RENEWALS_PER_TTL);
        let schedule = Schedule { ttl, interval, retry_pause: interval / 4 };
        let (reader, lock_name) = (client.clone(), name.clone());
        let ownership = Validity::start(schedule, BootInstant::now(), move |timeout| {
            let (client, name) = (reader.clone(), lock_name.clone());
            async move {
                match client.holds_lock(&name, token, timeout).await {
                    Ok(true) => Renewal::Valid,
                    Ok(false) => Renewal::Lost,
                    Err(_) => Renewal::Failed,
                }
            }
        });
        Lock { client, name, token, keep_alive, ownership, own, is_released: false }
    }

    /// The lock's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fencing token, higher than that of any former holder. Use it as a condition of writes
    /// ([`crate::Txn::if_lock`]), or send it to other systems that refuse a token lower than the highest they have seen.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// The lease that the lock is tied to.
    pub fn lease(&self) -> u64 {
        self.keep_alive.lease()
    }

    /// Whether the lock can no longer be relied on.
    pub fn is_lost(&self) -> bool {
        self.keep_alive.is_lost() || self.ownership.is_lost()
    }

    /// Resolves when the lock can no longer be relied on: when its lease may have expired, or within a time to live (normally
    /// a second) after another caller has released it.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.ends_within(Duration::ZERO)
    }

    /// Resolves when the lock can be relied on for no longer than `time`, unless a renewal succeeds.
    pub(crate) fn ends_within(&self, time: Duration) -> impl Future<Output = ()> + Send + 'static + use<> {
        let (lease, ownership) = (self.keep_alive.ends_within(time), self.ownership.ends_within(time));
        async move {
            tokio::select! {
                () = lease => {}
                () = ownership => {}
            }
        }
    }

    /// Releases the lock, and waits until that is done.
    pub async fn release(mut self) -> Result<(), WriteError> {
        self.ownership.end();
        if let Some(own) = self.own.take() {
            self.is_released = true;
            return match own.close().await {
                Err(error) if error.cause().code() == Some(Code::LeaseNotFound) => Ok(()), // the lease had ended before
                closed => closed,
            };
        }
        self.client.release_lock(&self.name, self.token).await?;
        self.is_released = true;
        Ok(())
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        if self.is_released || self.own.is_some() {
            return; // released already, or by dropping its own lease
        }
        let (client, name, token) = (self.client.clone(), std::mem::take(&mut self.name), self.token);
        let lost = self.keep_alive.lost();
        self.keep_alive.in_background(async move {
            // The lease lives on, and keeps the lock until the cluster has released it.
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
