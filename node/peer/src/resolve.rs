//! Asynchronous, uncached name resolution.
//!
//! A node's address changes whenever it moves, so nothing is cached here; the dialer remembers the last
//! address that worked. `/etc/hosts` and `/etc/resolv.conf` can change too, and are read on every lookup.
//! Unlike `getaddrinfo`, which blocks a thread while a name server is silent, a lookup can be cancelled. It
//! also works in a static binary with any C library.
//!
//! Other sources that the C library may support, such as mDNS and LDAP, are not consulted. The exception is a
//! system with no name server in `/etc/resolv.conf`, where the C library does the lookup.

use balsa_wire::address::host_and_port;
use hickory_resolver::config::LookupIpStrategy;
use hickory_resolver::{Resolver, TokioResolver};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// The timeout for one query to a name server, after which the query is retried or sent to the next server.
const SERVER_TIMEOUT: Duration = Duration::from_secs(1);

/// Resolves `host:port` to its current socket addresses.
pub async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let Some((host, port)) = host_and_port(address) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, format!("{address} is not HOST:PORT")));
    };

    // Without a configured name server, fall back to the C library, whose lookup blocks.
    let Some(resolver) = system() else {
        let host = host.to_owned();
        return tokio::task::spawn_blocking(move || balsa_sys::lookup_host(&host, port)).await?;
    };

    let found = resolver.lookup_ip(host).await.map_err(io::Error::other)?;
    Ok(found.iter().map(|ip: IpAddr| SocketAddr::new(ip, port)).collect())
}

/// Builds a resolver from the system's current DNS configuration. Returns `None` if no name server is
/// configured.
fn system() -> Option<TokioResolver> {
    let mut builder = Resolver::builder_tokio().ok()?;
    let options = builder.options_mut();
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    options.timeout = SERVER_TIMEOUT;
    options.cache_size = 0;
    builder.build().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn literal_addresses_and_localhost_resolve_without_dns() {
        for (address, right) in [
            ("127.0.0.1:3300", "127.0.0.1:3300"),
            ("[::1]:3300", "[::1]:3300"),
            ("localhost:3300", "127.0.0.1:3300"),
        ] {
            let found = resolve(address).await.unwrap();
            assert!(found.contains(&right.parse().unwrap()), "{address}: {found:?}");
        }
        for wrong in ["localhost", "localhost:", ":3300", "localhost:70000"] {
            let error = resolve(wrong).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidInput, "{wrong}");
        }
    }
}
