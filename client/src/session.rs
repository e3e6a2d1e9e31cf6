//! Client sessions for exactly-once writes (Raft thesis 6.3): assigns sequence numbers, and tracks which are
//! unfinished.
//!
//! A sequence number is never used for two requests, and the lowest unfinished number never passes one that
//! may still be sent. A number is finished once the caller has the write's final outcome, even `Unknown`.
//! From then on, the cluster rejects any copy of the write that is still in flight.
//!
//! Dropping a [`Ticket`] finishes its number, so cancellation is safe.

use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A client session that the cluster has opened.
#[derive(Debug)]
pub struct Session {
    number: u64,
    // A blocking `Mutex` suffices for the window of sequence numbers, because the lock is never held across
    // an `.await`.
    window: Mutex<Window>,
}

#[derive(Debug, Default)]
struct Window {
    last: u64,
    unfinished: BTreeSet<u64>,
}

/// The sequence number of one write in a session. Dropping it marks the write as finished.
#[derive(Debug)]
pub struct Ticket {
    session: Arc<Session>,
    sequence: u64,
}

impl Session {
    pub fn new(number: u64) -> Arc<Session> {
        Arc::new(Session { number, window: Mutex::default() })
    }

    pub fn number(&self) -> u64 {
        self.number
    }

    /// Assigns the next sequence number, which is unfinished until the ticket is dropped.
    pub fn ticket(self: &Arc<Session>) -> Ticket {
        let sequence = self.with_window(|window| {
            window.last += 1;
            window.unfinished.insert(window.last);
            window.last
        });
        Ticket { session: Arc::clone(self), sequence }
    }

    fn with_window<T>(&self, change: impl FnOnce(&mut Window) -> T) -> T {
        change(&mut self.window.lock())
    }
}

impl Ticket {
    /// Returns the `Balsa-Session` header for a write's next attempt: the session ID, the write's sequence
    /// number, and the lowest unfinished sequence number.
    pub fn header(&self) -> String {
        let lowest = self.session.with_window(|window| window.unfinished.first().copied());
        let lowest = lowest.unwrap_or(self.sequence);
        assert!(lowest <= self.sequence, "{lowest} is unfinished above the live {}", self.sequence);
        format!("{}:{}:{lowest}", self.session.number, self.sequence)
    }

    pub fn session(&self) -> u64 {
        self.session.number
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.session.with_window(|window| window.unfinished.remove(&self.sequence));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_unfinished_is_right_with_several_in_flight() {
        let session = Session::new(7);
        let (first, second, third) = (session.ticket(), session.ticket(), session.ticket());
        assert_eq!(first.header(), "7:1:1");
        assert_eq!(third.header(), "7:3:1");
        drop(second);
        assert_eq!(third.header(), "7:3:1", "the first is not finished");
        drop(first);
        assert_eq!(third.header(), "7:3:3");
        let fourth = session.ticket();
        assert_eq!(fourth.header(), "7:4:3");
        drop(third);
        assert_eq!(fourth.header(), "7:4:4", "a retry tells what is finished by then");
        drop(fourth);
        assert_eq!(session.ticket().header(), "7:5:5");
    }
}
