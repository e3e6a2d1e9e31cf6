//! Integration tests of the peer transport over loopback sockets: delivery, the handshake, reconnection and
//! limits.
//!
//! Tests wait for conditions rather than fixed times. Timeouts are set far above what a healthy run needs.

mod delivery;
mod handshake;
mod healing;
mod limits;
mod speed;
mod support;
