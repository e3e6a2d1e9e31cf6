//! Leader election on top of a lock: one candidate leads and publishes a value, and the next in the queue
//! takes over when it resigns or dies.

use super::lock::Lock;
use crate::client::Client;
use crate::error::{ReadError, WriteError};
use crate::fence::Fence;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// A leader election among the candidates for one name. The key with that name holds the current leader's
/// value.
#[derive(Clone, Debug)]
pub struct Election {
    client: Client,
    name: String,
    ttl: Duration,
}

impl Client {
    /// Returns a handle to the leader election with this name.
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election { client: self.clone(), name: name.into(), ttl: Duration::from_secs(10) }
    }
}

impl Election {
    /// Sets the TTL of the leadership: how long a candidate remains leader after its process dies. The
    /// default is 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Election {
        self.ttl = ttl;
        self
    }

    /// Joins the election, and waits up to `wait` to become the leader. While this candidate leads, the
    /// election's key holds `value`. With `Duration::MAX`, the candidate waits for as long as its lease
    /// lasts.
    pub async fn campaign(
        &self,
        value: &(impl Serialize + ?Sized),
        wait: Duration,
    ) -> Result<Leadership, WriteError> {
        let request = self.client.lock(self.name.clone()).ttl(self.ttl).wait(wait);
        Ok(Leadership(request.show(self.name.clone(), value).await?))
    }

    /// Returns the value that the current leader has published, or `None` if there is no leader.
    pub async fn leader<T: DeserializeOwned>(&self) -> Result<Option<T>, ReadError> {
        let item = self.client.get(self.name.clone()).await?;
        let value = item.map(|item| item.json::<T>()).transpose();
        value.map_err(|error| ReadError { cause: crate::Cause::Invalid(error.to_string()) })
    }
}

/// A guard for the leadership of an election. Dropping it resigns in the background.
#[derive(Debug)]
pub struct Leadership(Lock);

impl Leadership {
    /// Returns the fencing token of this leadership; see [`Lock::token`].
    pub fn token(&self) -> u64 {
        self.0.token()
    }

    /// Returns whether the leadership may have been lost.
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// Returns why the leadership could not be renewed or checked, unless that has succeeded since.
    pub fn error(&self) -> Option<crate::Cause> {
        self.0.error()
    }

    /// Resolves as soon as the leadership may have been lost.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.lost()
    }

    /// Resigns the leadership, and waits for the cluster to confirm the resignation.
    pub async fn resign(self) -> Result<(), WriteError> {
        self.0.release().await
    }
}

impl From<&Leadership> for Fence {
    fn from(leadership: &Leadership) -> Fence {
        Fence::from(&leadership.0)
    }
}
