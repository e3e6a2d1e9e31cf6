//! Pacing of TLS handshakes, so that a burst of connections cannot monopolize a thread.

use tokio::sync::Mutex;

/// Yields to the scheduler between TLS handshakes. Each handshake computes a signature that costs as much as
/// dozens of requests, and other tasks on the same thread, possibly the engine, must get to run in between.
#[derive(Default)]
pub(crate) struct HandshakePacer(Mutex<()>);

impl HandshakePacer {
    /// Waits until the next handshake may begin.
    pub(crate) async fn next(&self) {
        // Holding the lock across the yield lets the waiting handshakes through one at a time.
        let _next = self.0.lock().await;
        tokio::task::yield_now().await;
    }
}
