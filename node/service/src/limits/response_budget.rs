//! Limits the memory for large responses that clients have not read yet. Otherwise, many clients that do not
//! read could fill the memory.

use super::unread::{Unread, UnreadGuard};
use balsa_shell::fair::{Budget, Claim, Holder};
use bytes::Bytes;
use std::time::Duration;

/// The interval at which a waiting read checks the budget. Time alone can free memory, as unread responses
/// become overdue.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The size from which a response counts against the memory budget. Smaller responses need no budget, because
/// the number of connections is limited.
pub const LARGE_BYTES: usize = 64 << 10;
/// The size from which an HTTP/2 response counts against the memory budget. It is low because one connection
/// may have thousands of responses. A request itself takes about this much memory.
pub const LARGE_MULTIPLEXED_BYTES: usize = 4 << 10;

/// The memory budget for large responses that clients have not read yet.
#[derive(Debug)]
pub(crate) struct ResponseBudget {
    bytes: Budget,
    unread: Unread,
}

/// A response body that counts against the memory budget until it is dropped.
struct Counted {
    body: Bytes,
    _claim: Claim,
    _unread: UnreadGuard,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl ResponseBudget {
    /// Creates a budget of `bytes_max` bytes for unread responses.
    pub(crate) fn new(bytes_max: usize, unread: Unread) -> ResponseBudget {
        ResponseBudget { bytes: Budget::with_connection_shares(bytes_max), unread }
    }

    /// Returns whether unread responses exceed the memory budget or the holder's share. Only responses to
    /// writes, and the chunks of long reads, are admitted beyond it.
    pub(crate) fn is_overfull(&self, holder: Holder) -> bool {
        self.claim(holder, 0).is_none()
    }

    /// Returns whether less than a quarter of the budget is in use.
    pub(crate) fn is_mostly_free(&self) -> bool {
        self.bytes.used() < self.bytes.limit() / 4
    }

    /// Counts a response body of at least `large` bytes against the budget for as long as it is in memory.
    /// Returns `None` if the body would exceed the budget, unless it `is_owed`, like the outcome of a write.
    pub(crate) fn count(&self, holder: Holder, body: Bytes, large: usize, is_owed: bool) -> Option<Bytes> {
        let bytes = body.len();
        if bytes < large {
            return Some(body);
        }

        let claim = match self.claim(holder, bytes) {
            Some(claim) => claim,
            None if is_owed => self.bytes.overdraw(holder, bytes),
            None => return None,
        };
        let unread = self.unread.add(holder.connection, bytes);
        Some(Bytes::from_owner(Counted { body, _claim: claim, _unread: unread }))
    }

    /// Claims free memory, or else that of connections which have stopped reading.
    pub(crate) fn claim(&self, holder: Holder, bytes: usize) -> Option<Claim> {
        if let Some(claim) = self.bytes.claim(holder, bytes) {
            return Some(claim);
        }

        // If nothing is missing, the holder has exceeded its share, and closing other connections would not
        // help.
        let missing = (self.bytes.used() + bytes).saturating_sub(self.bytes.limit());
        if missing == 0 || !self.unread.reclaim(holder.connection, missing) {
            return None;
        }

        // The closed connections release their claims only when their tasks end.
        Some(self.bytes.overdraw(holder, bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::unread::OpenConnections;
    use tokio::sync::oneshot::error::TryRecvError;

    fn read(budget: &ResponseBudget, connection: u64, bytes: usize) -> Option<Bytes> {
        budget.count(Holder::numbered(1, connection), vec![0; bytes].into(), 10, false)
    }

    #[test]
    fn only_small_responses_and_those_of_writes_exceed_the_budget() {
        let budget = ResponseBudget::new(100, Unread::new(OpenConnections::default(), Duration::MAX));
        let holder = Holder::numbered(1, 1);
        let unread = [read(&budget, 1, 50).unwrap(), read(&budget, 1, 50).unwrap()];
        assert!(read(&budget, 1, 10).is_none() && read(&budget, 1, 9).is_some());
        let written = budget.count(holder, vec![0; 50].into(), 10, true).unwrap();
        assert!(budget.is_overfull(holder));
        drop((unread, written));
        assert!(!budget.is_overfull(holder) && read(&budget, 1, 100).is_some());
    }

    #[test]
    fn the_largest_overdue_connection_is_closed_when_another_needs_its_memory() {
        let connections = OpenConnections::default();
        let budget = ResponseBudget::new(100, Unread::new(connections.clone(), Duration::ZERO));
        let mut signals = [1, 2].map(|number| connections.open(Holder::numbered(1, number).connection));
        let mut closed = || signals.each_mut().map(|signal| signal.try_recv() == Err(TryRecvError::Closed));
        let _unread = [read(&budget, 1, 20).unwrap(), read(&budget, 2, 60).unwrap()];
        assert!(read(&budget, 3, 20).is_some());
        assert_eq!(closed(), [false, false]);
        assert!(read(&budget, 3, 30).is_some());
        assert_eq!(closed(), [false, true]);
    }
}
