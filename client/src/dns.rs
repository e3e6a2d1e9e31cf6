//! A caching DNS resolver, shared by all connections of a client.
//!
//! Name servers may be slow exactly when many connections are opened at once, such as after a failover.
//! Concurrent lookups of a name are therefore merged, and the result is cached for a second. If a lookup is
//! slow or fails, the last known addresses are used. A client [prefetches](Dns::prefetch) those of all its
//! endpoints, before it needs them.

use parking_lot::{Mutex, MutexGuard};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

/// How long a DNS result is cached. It is short because a restarted Pod has a new address.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The age of a DNS lookup from which the addresses of an earlier one are used instead. The wait counts
/// against the connect timeout.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(100);

/// The maximum number of cached host names. When it is reached, the cache is cleared.
const HOSTS_MAX: usize = 256;

/// A function that resolves a host name. Tests substitute their own.
type Lookup = fn(String) -> Pin<Box<dyn Future<Output = io::Result<Vec<SocketAddr>>> + Send>>;

/// The DNS cache. Clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Dns {
    hosts: Arc<Mutex<HashMap<String, Host>>>,
    lookup: Lookup,
}

#[derive(Default, Debug)]
struct Host {
    /// The addresses from the host's last successful DNS lookup.
    addresses: Vec<SocketAddr>,
    /// The addresses at which connecting timed out, oldest first. They are tried last.
    demoted: Vec<SocketAddr>,
    resolved_at: Option<Instant>,
    /// The error of the host's last DNS lookup, if it failed.
    error: Option<String>,
    /// A channel with the start time of the DNS lookup that is in progress. The lookup closes the channel
    /// when it finishes.
    lookup: Option<watch::Receiver<Instant>>,
}

impl Host {
    /// Moves the demoted addresses to the end. The others have no position, and `None` sorts first.
    fn sort_addresses(&mut self) {
        self.demoted.retain(|address| self.addresses.contains(address));
        self.addresses.sort_by_key(|address| self.demoted.iter().position(|demoted| demoted == address));
    }
}

impl Dns {
    pub(crate) fn system() -> Dns {
        Dns::new(|host| {
            Box::pin(async {
                // A runtime would wait for one of its blocking threads at shutdown, even if the result is
                // unused.
                let (sender, found) = oneshot::channel();
                std::thread::Builder::new().spawn(move || sender.send(balsa_sys::lookup_host(&host, 0)))?;
                found.await.map_err(io::Error::other)?
            })
        })
    }

    pub(crate) fn new(lookup: Lookup) -> Dns {
        Dns { hosts: Arc::default(), lookup }
    }

    /// Starts a lookup of `host` in the background, unless it was looked up before.
    pub(crate) fn prefetch(&self, host: &str) {
        self.hosts()
            .entry(host.to_owned())
            .or_insert_with(|| Host { lookup: Some(self.start_lookup(host.to_owned())), ..Host::default() });
    }

    /// Moves the first address of `host` to the end of its address list, also in the results of later DNS
    /// lookups.
    pub(crate) fn demote_first_address(&self, host: &str) {
        if let Some(known) = self.hosts().get_mut(host)
            && let Some(&first) = known.addresses.first()
        {
            known.demoted.retain(|address| *address != first);
            known.demoted.push(first);
            known.sort_addresses();
        }
    }

    /// Returns how many addresses the last successful lookup of `host` found.
    pub(crate) fn address_count(&self, host: &str) -> usize {
        self.hosts().get(host).map_or(0, |known| known.addresses.len())
    }

    fn hosts(&self) -> MutexGuard<'_, HashMap<String, Host>> {
        self.hosts.lock()
    }

    /// Resolves `host`, from the cache if its entry is fresh.
    async fn addresses(self, host: String) -> io::Result<Vec<SocketAddr>> {
        // Join the lookup that is in progress, or start one. The lock is released before the wait.
        let (mut lookup, is_known) = {
            let mut hosts = self.hosts();
            if hosts.len() >= HOSTS_MAX && !hosts.contains_key(&host) {
                hosts.retain(|_, known| known.lookup.is_some());
            }

            let known = hosts.entry(host.clone()).or_default();
            if known.resolved_at.is_some_and(|resolved_at| resolved_at.elapsed() < CACHE_TTL) {
                return Ok(known.addresses.clone());
            }
            let lookup = known.lookup.get_or_insert_with(|| self.start_lookup(host.clone())).clone();
            (lookup, !known.addresses.is_empty())
        };

        // Wait for the lookup. If it is slow, the last known addresses are used, so the timeout is no error.
        let started = *lookup.borrow();
        let ended = async { while lookup.changed().await.is_ok() {} };
        if is_known {
            let _ = tokio::time::timeout_at(started + REFRESH_TIMEOUT, ended).await;
        } else {
            ended.await;
        }

        let mut hosts = self.hosts();
        let known = hosts.entry(host).or_default();
        if known.addresses.is_empty() {
            let why = known.error.clone().unwrap_or_else(|| "the name has no address".to_owned());
            return Err(io::Error::other(why));
        }
        Ok(known.addresses.clone())
    }

    /// Starts a DNS lookup in a separate task, so that it completes even if the connection attempt is
    /// cancelled.
    fn start_lookup(&self, host: String) -> watch::Receiver<Instant> {
        let (ended, lookup) = watch::channel(Instant::now());
        let dns = self.clone();
        tokio::spawn(async move {
            let found = (dns.lookup)(host.clone()).await;

            // A failed or empty lookup leaves the last known addresses in place.
            let mut hosts = dns.hosts();
            let known = hosts.entry(host).or_default();
            known.lookup = None;
            match found {
                Ok(addresses) if !addresses.is_empty() => {
                    known.addresses = addresses;
                    known.resolved_at = Some(Instant::now());
                    known.error = None;
                    known.sort_addresses();
                }
                Ok(_) => known.error = None,
                Err(error) => known.error = Some(error.to_string()),
            }
            drop(ended); // closing the channel wakes the callers that wait for this lookup
        });
        lookup
    }
}

impl Resolve for Dns {
    fn resolve(&self, name: Name) -> Resolving {
        let found = self.clone().addresses(name.as_str().to_owned());
        Box::pin(async move { Ok(Box::new(found.await?.into_iter()) as Addrs) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering};

    #[tokio::test]
    async fn lookups_are_shared_and_stale_addresses_are_used_while_dns_hangs() {
        static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        let dns = Dns::new(|_| {
            Box::pin(async {
                if LOOKUPS.fetch_add(1, Ordering::SeqCst) > 0 {
                    std::future::pending::<()>().await;
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
                Ok(vec!["10.0.0.7:0".parse().unwrap()])
            })
        });
        let all = (0..100).map(|_| tokio::spawn(dns.clone().addresses("a".into())));
        for found in all.collect::<Vec<_>>() {
            assert_eq!(found.await.unwrap().unwrap(), ["10.0.0.7:0".parse().unwrap()]);
        }
        assert_eq!(LOOKUPS.load(Ordering::SeqCst), 1);
        dns.hosts().get_mut("a").unwrap().resolved_at = None;
        for _ in 0..2 {
            assert_eq!(dns.clone().addresses("a".into()).await.unwrap().len(), 1);
        }
        assert_eq!(LOOKUPS.load(Ordering::SeqCst), 2);
    }

    #[tokio::test]
    async fn a_prefetched_name_resolves_at_once_while_an_old_lookup_hangs() {
        static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
        let dns = Dns::new(|_| match LOOKUPS.fetch_add(1, Ordering::SeqCst) {
            0 => Box::pin(async { Ok(vec!["10.0.0.7:0".parse().unwrap()]) }),
            _ => Box::pin(std::future::pending()),
        });
        dns.prefetch("a");
        dns.prefetch("a");
        while dns.hosts().get_mut("a").unwrap().resolved_at.take().is_none() {
            tokio::task::yield_now().await;
        }
        assert_eq!(LOOKUPS.load(Ordering::SeqCst), 1);
        dns.clone().addresses("a".into()).await.unwrap();
        let second = tokio::time::timeout(REFRESH_TIMEOUT / 2, dns.clone().addresses("a".into()));
        assert_eq!(second.await.unwrap().unwrap().len(), 1);
    }

    #[tokio::test]
    async fn every_address_gets_its_turn_across_lookups() {
        let dns = Dns::new(|_| Box::pin(async { Ok((1..=3).map(|n| ([127, 0, 0, n], 0).into()).collect()) }));
        for expected in [1, 2, 3, 1, 2] {
            let addresses = dns.clone().addresses("a".into()).await.unwrap();
            assert_eq!((addresses[0], addresses.len()), (([127, 0, 0, expected], 0).into(), 3));
            dns.demote_first_address("a");
            dns.hosts().get_mut("a").unwrap().resolved_at = None;
        }
    }

    #[tokio::test]
    async fn an_unknown_name_is_an_error_and_is_looked_up_again() {
        let dns = Dns::new(|_| Box::pin(async { Err(io::Error::other("no such host")) }));
        for _ in 0..2 {
            let error = dns.clone().addresses("a".into()).await.unwrap_err();
            assert_eq!(error.to_string(), "no such host");
        }
        for number in 0..2 * HOSTS_MAX {
            dns.clone().addresses(number.to_string()).await.unwrap_err();
        }
        assert!(dns.hosts().len() <= HOSTS_MAX);
    }
}
