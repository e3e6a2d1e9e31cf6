//! Keeps handshakes from filling a thread.

use tokio::sync::Mutex;

/// Each handshake begins with a signature, as dear as dozens of requests. All else on its thread, which may include the engine, gets
/// to run between two of them.
#[derive(Default)]
pub(crate) struct Pace(Mutex<()>);

impl Pace {
    /// Waits until the next handshake may begin.
    pub(crate) async fn next(&self) {
        let _next = self.0.lock().await;
        tokio::task::yield_now().await;
    }
}
