//! A semaphore in which no principal, client or connection can build up a long queue ahead of the others.
//!
//! A request first takes a permit of its connection, then those of its client and its principal, and only
//! then joins the common queue.

use super::{Holder, Share};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A limit on concurrent work.
#[derive(Debug)]
pub struct FairSemaphore {
    common: Arc<Semaphore>,
    /// The number of permits, all of which one principal may hold.
    total: usize,
    /// The number of permits of one client or connection.
    share: usize,
    shares: Mutex<HashMap<Share, Weak<Semaphore>>>,
    /// Cloned by each request that waits for other clients.
    waiting: Arc<()>,
}

/// A permit of a [`FairSemaphore`], which is released on drop.
#[derive(Debug)]
pub struct FairPermit {
    _permits: [OwnedSemaphorePermit; 4],
}

impl FairSemaphore {
    /// Creates a semaphore with `total` permits, of which one client may hold or queue for `share`.
    pub fn new(total: usize, share: usize) -> FairSemaphore {
        FairSemaphore {
            common: Arc::new(Semaphore::new(total)),
            total,
            share,
            shares: Mutex::default(),
            waiting: Arc::default(),
        }
    }

    /// Waits for a permit. Cancel-safe.
    pub async fn acquire(&self, holder: Holder) -> FairPermit {
        self.wait(holder, true).await
    }

    /// Waits for a permit without making the semaphore [contended](FairSemaphore::is_contended). Cancel-safe.
    pub async fn acquire_patiently(&self, holder: Holder) -> FairPermit {
        self.wait(holder, false).await
    }

    async fn wait(&self, holder: Holder, contends: bool) -> FairPermit {
        let acquire = |semaphore: Arc<Semaphore>| async {
            semaphore.acquire_owned().await.expect("the semaphore is never closed")
        };
        let [connection, client, principal] = self.shares_of(holder);
        let connection = acquire(connection).await;
        let client = acquire(client).await;

        // So far, the request has waited only for its own client, which does not count as contention.
        let _waiting = contends.then(|| Arc::clone(&self.waiting));
        let principal = acquire(principal).await;
        let common = acquire(Arc::clone(&self.common)).await;
        FairPermit { _permits: [connection, client, principal, common] }
    }

    /// Returns a permit if one is available now.
    pub fn try_acquire(&self, holder: Holder) -> Option<FairPermit> {
        let [connection, client, principal] =
            self.shares_of(holder).map(|share| share.try_acquire_owned().ok());
        Some(FairPermit {
            _permits: [connection?, client?, principal?, Arc::clone(&self.common).try_acquire_owned().ok()?],
        })
    }

    /// Returns whether a request waits for a permit that another client holds.
    pub fn is_contended(&self) -> bool {
        Arc::strong_count(&self.waiting) > 1
    }

    /// Returns the semaphores of the holder's connection, client and principal. Each lives while it is in
    /// use.
    fn shares_of(&self, holder: Holder) -> [Arc<Semaphore>; 3] {
        let mut shares = self.shares.lock();
        holder.shares().map(|share| {
            // Drop the unused entries only when the map would otherwise grow.
            if shares.len() == shares.capacity() {
                shares.retain(|_, semaphore| semaphore.strong_count() > 0);
            }
            shares.get(&share).and_then(Weak::upgrade).unwrap_or_else(|| {
                let permits = if matches!(share, Share::Principal(_)) { self.total } else { self.share };
                let semaphore = Arc::new(Semaphore::new(permits));
                shares.insert(share, Arc::downgrade(&semaphore));
                semaphore
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn a_request_overtakes_the_queue_of_another_client_or_connection() {
        let one_connection = [Holder::numbered(1, 1); 10];
        let one_client = std::array::from_fn(|connection| Holder::numbered(2, connection as u64));
        for (flood, is_other_client) in [(one_connection, false), (one_client, true)] {
            let semaphore = FairSemaphore::new(1, 1);
            let running = semaphore.try_acquire(flood[0]).unwrap();
            let mut queue = flood.map(|holder| Box::pin(semaphore.acquire(holder)));
            let mut other = Box::pin(semaphore.acquire(Holder::numbered(1, 99)));
            assert!(queue.iter_mut().chain([&mut other]).all(|request| request.now_or_never().is_none()));
            assert_eq!(semaphore.is_contended(), is_other_client);
            drop(running);
            assert!(queue.iter_mut().all(|request| request.now_or_never().is_none()));
            assert!(other.now_or_never().is_some());
        }
    }

    #[test]
    fn a_request_overtakes_the_many_clients_of_another_principal() {
        let semaphore = FairSemaphore::new(1, 1);
        let running = semaphore.try_acquire(Holder::default()).unwrap();
        let holders =
            [1, 2, 3].map(|client| Holder { principal: client / 3, ..Holder::numbered(client, client) });
        let mut queue = holders.map(|holder| Box::pin(semaphore.acquire(holder)));
        assert!(queue.iter_mut().all(|request| request.now_or_never().is_none()));
        drop(running);
        assert_eq!(queue.each_mut().map(|request| request.now_or_never().is_some()), [false, false, true]);
    }

    #[test]
    fn closed_connections_are_forgotten() {
        let semaphore = FairSemaphore::new(1, 1);
        (0..1_000).for_each(|number| drop(semaphore.try_acquire(Holder::numbered(number, number)).unwrap()));
        assert!(semaphore.shares.lock().len() < 20);
    }
}
