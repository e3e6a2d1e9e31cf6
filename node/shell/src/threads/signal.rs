//! Wakes the tasks that are waiting for the store to change: the watch hub, lock requests, and reads of
//! future revisions.

use std::sync::atomic::{AtomicUsize, Ordering, fence};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// Number of notifiers that lock queue entries are spread over. Even with many thousands of waiting lock
/// requests, a change to one entry wakes only a few unrelated requests.
const LOCK_ENTRY_SIGNALS: usize = 1_024;

/// Notifies waiting tasks each time the store publishes a new state. Without listeners, a notification costs
/// only a fence and an atomic load.
#[derive(Debug)]
pub struct Signal {
    waiting: AtomicUsize,
    notify: Notify,
    /// Notifiers for lock queue entries, indexed by the entry's fencing token modulo the number of notifiers.
    lock_entries: Box<[Notify]>,
}

impl Default for Signal {
    fn default() -> Signal {
        let lock_entries = (0..LOCK_ENTRY_SIGNALS).map(|_| Notify::new()).collect();
        Signal { waiting: AtomicUsize::new(0), notify: Notify::new(), lock_entries }
    }
}

/// A registration for notifications of new store states. It ends on drop.
#[derive(Debug)]
pub struct Listener<'a>(&'a Signal);

impl Signal {
    /// Announces a new store state. `moved_tokens` lists the tokens of the lock queue entries that were
    /// added, were removed or reached the front.
    pub fn published(&self, moved_tokens: &[u64]) {
        fence(Ordering::SeqCst); // publish the store's state before checking for listeners
        if self.waiting.load(Ordering::SeqCst) > 0 {
            self.notify.notify_waiters();
        }
        for &token in moved_tokens {
            self.lock_entry(token).notify_waiters();
        }
    }

    /// Announces that a snapshot has replaced the store's state. Wakes all lock waiters, because any queue
    /// entry may have changed.
    pub fn replaced(&self) {
        self.published(&[]);
        self.lock_entries.iter().for_each(Notify::notify_waiters);
    }

    /// Returns a listener that is notified of every state that the store publishes from now on.
    pub fn listen(&self) -> Listener<'_> {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        fence(Ordering::SeqCst); // register the listener before reading the store's state
        Listener(self)
    }

    /// Returns a future that resolves when the lock queue entry `token` next changes. Spurious wake-ups are
    /// possible.
    pub fn next_move(&self, token: u64) -> Notified<'_> {
        self.lock_entry(token).notified()
    }

    fn lock_entry(&self, token: u64) -> &Notify {
        &self.lock_entries[token as usize % LOCK_ENTRY_SIGNALS]
    }
}

impl Listener<'_> {
    /// Returns a future that resolves when the store publishes its next state. To avoid a lost wake-up,
    /// create the future, check the state, and only then await the future.
    pub fn next(&self) -> Notified<'_> {
        self.0.notify.notified()
    }
}

impl Drop for Listener<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;

    #[test]
    fn a_changed_lock_entry_wakes_its_own_request_and_few_others() {
        let signal = Signal::default();
        let woken = |tell: &dyn Fn()| {
            let waiting: Vec<_> =
                (0..10_000).map(|token| (token, Box::pin(signal.next_move(token)))).collect();
            tell();
            let woken =
                waiting.into_iter().filter_map(|(token, mut next)| next.as_mut().enable().then_some(token));
            woken.collect::<Vec<u64>>()
        };
        let few = woken(&|| signal.published(&[7]));
        assert!(few.contains(&7) && few.len() <= 10, "{few:?}");
        assert_eq!(woken(&|| signal.replaced()).len(), 10_000);
        assert!(woken(&|| signal.published(&[])).is_empty());
        // A lock queue change before `next_move` is called does not wake the returned future.
        assert!(!pin!(signal.next_move(7)).enable());
    }
}
