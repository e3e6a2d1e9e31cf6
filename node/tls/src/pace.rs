//! Pacing of TLS handshakes, so that a burst of connections cannot monopolize a thread.

use tokio::sync::{Mutex, MutexGuard};

/// Yields to the scheduler between TLS handshakes. Each handshake computes a signature that costs as much as
/// dozens of requests, and other tasks on the same thread, possibly the engine, must get to run in between.
///
/// Turns alternate between the oldest handshake and a new one. Under overload, strict arrival order would
/// serve only clients that are about to time out, and the reverse order would starve the patient ones.
#[derive(Default)]
pub(crate) struct HandshakePacer {
    /// Held by the one new handshake that may bypass `queue`.
    bypass: Mutex<()>,
    /// Held by the oldest of the other handshakes.
    queue: Mutex<()>,
    turn: Mutex<()>,
}

impl HandshakePacer {
    /// Waits until the next handshake may begin. Later ones wait until the returned guard is dropped.
    pub(crate) async fn next(&self) -> MutexGuard<'_, ()> {
        let _place = match self.bypass.try_lock() {
            Ok(place) => place,
            Err(_) => self.queue.lock().await,
        };

        // Holding the lock across the yield lets the waiting handshakes through one at a time.
        let turn = self.turn.lock().await;
        tokio::task::yield_now().await;
        turn
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use tokio::sync::mpsc::unbounded_channel;

    #[tokio::test]
    async fn both_new_and_old_handshakes_get_turns_under_overload() {
        const BACKLOG: usize = 100;
        let pacer = Arc::new(HandshakePacer::default());
        let (began, mut turns) = unbounded_channel();
        let arrive = |number: usize| {
            let (pacer, began) = (Arc::clone(&pacer), began.clone());
            tokio::spawn(async move {
                let _turn = pacer.next().await;
                let _ = began.send(number);
            });
        };
        (0..BACKLOG).for_each(arrive);

        // Two handshakes arrive for each one that begins.
        let (mut old, mut new) = (0, 0);
        for round in 0..30 {
            let arrived = BACKLOG + 2 * round;
            (arrived..arrived + 2).for_each(arrive);
            match turns.recv().await.unwrap() {
                number if number < BACKLOG => old += 1,
                _ => new += 1,
            }
        }
        assert!(old >= 10 && new >= 10, "{old} old and {new} new handshakes began");
    }
}
