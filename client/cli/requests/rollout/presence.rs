//! The leased key by which the other instances of a rollout see that this one is alive, and which version it has.

use super::{INSTANCES, Rollout, Version};
use balsa_client::{Client, WriteError};
use balsa_wire::problem::Code;
use parking_lot::Mutex;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

const TTL: Duration = Duration::from_secs(10);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(2);

pub(crate) struct Presence<'a> {
    client: &'a Client,
    /// The instance's name. It differs after a restart of its container, unlike the host name and the PID.
    pub(crate) name: String,
    key: String,
    version: Mutex<Option<Version>>,
    /// The lease with its cluster. In another cluster, the same ID may be another client's.
    lease: Mutex<Option<(u64, Option<String>)>>,
    /// Held during a write of the key, so that the newest version is written last.
    writing: tokio::sync::Mutex<()>,
}

impl<'a> Presence<'a> {
    pub(crate) fn new(rollout: &Rollout<'a>) -> Presence<'a> {
        let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
        let name = format!("{host}-{}-{:08x}", std::process::id(), getrandom::u32().unwrap_or_default());
        Presence {
            client: rollout.client,
            key: format!("{}{INSTANCES}{name}", rollout.folder),
            name,
            version: Mutex::default(),
            lease: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) async fn announce(&self, version: Option<Version>) -> Result<(), WriteError> {
        *self.version.lock() = version;
        self.write().await
    }

    /// Renews the key, and writes it again if the cluster says that it is gone. Leases do not age while the
    /// whole cluster is down, so the key survives such an outage.
    pub(crate) async fn keep(&self) -> Infallible {
        loop {
            let next = Instant::now() + RENEWAL_INTERVAL;
            if let Some(lease) = self.lease() {
                // A failure needs no handling, because the key shows its effect.
                let _ = self.client.keep_lease_within(lease, RENEWAL_INTERVAL).await;
                if let Ok(Ok(None)) = timeout(RENEWAL_INTERVAL, self.client.get(&self.key)).await {
                    let _ = self.write().await;
                }
            }
            sleep_until(next).await;
        }
    }

    pub(crate) fn has_joined(&self) -> bool {
        self.lease().is_some()
    }

    /// Deletes the key. If that fails, it expires.
    pub(crate) async fn withdraw(&self) {
        if let Some(lease) = self.lease() {
            let _ = self.client.revoke_lease(lease).await;
        }
    }

    async fn write(&self) -> Result<(), WriteError> {
        let _turn = self.writing.lock().await;
        if let Some(lease) = self.lease() {
            match self.put(lease).await {
                Err(error) if error.cause().code() == Some(Code::LeaseNotFound) => {}
                result => return result,
            }
        }

        let lease = self.client.grant_lease(TTL).await?.lease;
        *self.lease.lock() = Some((lease, self.client.transport().cluster()));
        self.put(lease).await
    }

    async fn put(&self, lease: u64) -> Result<(), WriteError> {
        let version = *self.version.lock();
        self.client.put(&self.key, &version).lease(lease).await.map(drop)
    }

    fn lease(&self) -> Option<u64> {
        let (lease, cluster) = self.lease.lock().clone()?;
        (cluster == self.client.transport().cluster()).then_some(lease)
    }
}
