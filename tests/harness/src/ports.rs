//! Free ports on loopback.
//!
//! They are below the range that the system uses for outgoing connections (from 32768). Otherwise, a client's
//! connection could occupy the port of a stopped node, which then could not start again.

use crate::failure::{Failure, Outcome};
use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

const FIRST: u32 = 10_000;
const COUNT: u32 = 22_000;

/// Returns a port that was free a moment ago and that this process has not used before.
///
/// Each process starts its search at a different port, so parallel test runs rarely collide. If the port
/// turns out to be taken, call this function again.
pub fn free() -> Outcome<u16> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let start = std::process::id().wrapping_mul(7_919) % COUNT;
    for _ in 0..COUNT {
        let port = FIRST + (start + NEXT.fetch_add(1, Ordering::Relaxed)) % COUNT;
        let Ok(port) = u16::try_from(port) else { continue };
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return Ok(port);
        }
    }
    Err(Failure(format!("no port from {FIRST} to {} is free", FIRST + COUNT - 1)))
}
