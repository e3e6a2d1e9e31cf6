//! An election: one of several candidates leads, everybody can see which, and the next one takes over when it is gone.

use super::lock::Lock;
use crate::client::Client;
use crate::error::{ReadError, WriteError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// An election between the candidates for one name. While a candidate leads, the key of that name has its value.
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
    /// How long a leader that died remains the leader. Default: 10 s.
    pub fn ttl(mut self, ttl: Duration) -> Election {
        self.ttl = ttl;
        self
    }

    /// Becomes a candidate, and waits for up to `wait` to become the leader. `value`: the key's value while this
    /// candidate leads. With `Duration::MAX`, it waits for as long as its lease lasts.
    pub async fn campaign(
        &self,
        value: &(impl Serialize + ?Sized),
        wait: Duration,
    ) -> Result<Leadership, WriteError> {
        let request = self.client.lock(self.name.clone()).ttl(self.ttl).wait(wait);
        Ok(Leadership(request.show(self.name.clone(), value).await?))
    }

    /// The value of the leader. `None`: there is no leader.
    pub async fn leader<T: DeserializeOwned>(&self) -> Result<Option<T>, ReadError> {
        let item = self.client.get(self.name.clone()).await?;
        let value = item.map(|item| item.json::<T>()).transpose();
        value.map_err(|error| ReadError { cause: crate::Cause::Invalid(error.to_string()) })
    }
}

/// Proof that this candidate leads. Dropping it resigns in the background.
#[derive(Debug)]
pub struct Leadership(Lock);

impl Leadership {
    /// The fencing token of this leadership: see [`Lock::token`].
    pub fn token(&self) -> u64 {
        self.0.token()
    }

    /// Whether the leadership can no longer be relied on.
    pub fn is_lost(&self) -> bool {
        self.0.is_lost()
    }

    /// Resolves when the leadership can no longer be relied on.
    pub fn lost(&self) -> impl Future<Output = ()> + Send + 'static + use<> {
        self.0.lost()
    }

    /// Resigns, and waits until that is done.
    pub async fn resign(self) -> Result<(), WriteError> {
        self.0.release().await
    }
}
