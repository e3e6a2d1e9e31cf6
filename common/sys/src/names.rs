//! Name lookups through the C library that work on any distribution.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};

/// Keeps a static binary from loading the modules that `/etc/nsswitch.conf` names. Call it first in `main`.
///
/// Those modules need the host's own C library, and crash the process. `files` and `dns` are part of glibc
/// since 2.34.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[allow(unsafe_code, reason = "__nss_configure_lookup has no safe wrapper")]
pub fn ignore_name_service_modules() {
    unsafe extern "C" {
        fn __nss_configure_lookup(
            database: *const libc::c_char,
            services: *const libc::c_char,
        ) -> libc::c_int;
    }
    // `passwd` is consulted for the home directory if HOME is not set.
    for (database, services) in
        [(c"hosts", c"files dns"), (c"passwd", c"files"), (c"group", c"files"), (c"services", c"files")]
    {
        // SAFETY: both arguments are constant C strings, which the function only reads.
        unsafe { __nss_configure_lookup(database.as_ptr(), services.as_ptr()) };
    }
}

/// Does nothing, because this binary uses the host's C library, or one without modules.
#[cfg(not(all(target_env = "gnu", target_feature = "crt-static")))]
pub fn ignore_name_service_modules() {}

/// Resolves `host`, and blocks meanwhile. If the C library does not know a [local name](is_local_name), which
/// it may only know through a module, that is the loopback address.
pub fn lookup_host(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    match (host, port).to_socket_addrs() {
        Ok(found) => Ok(found.collect()),
        Err(_) if is_local_name(host) => {
            Ok(vec![(Ipv4Addr::LOCALHOST, port).into(), (Ipv6Addr::LOCALHOST, port).into()])
        }
        Err(error) => Err(error),
    }
}

/// Returns whether `host` is `localhost` or a name under it (RFC 6761).
pub fn is_local_name(host: &str) -> bool {
    host.trim_end_matches('.').rsplit('.').next().is_some_and(|last| last.eq_ignore_ascii_case("localhost"))
}
