//! Limits the memory for large responses that clients have not read yet. Otherwise, many clients that do not read could fill
//! the memory.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The size from which a response counts against the memory budget. Smaller responses need no budget, because the
/// number of connections is limited.
pub(crate) const LARGE_BYTES: usize = 64 << 10;
/// The size from which an HTTP/2 response counts against the memory budget. It is low because one connection may have
/// thousands of responses. A request itself takes about this much memory.
pub(crate) const LARGE_MULTIPLEXED_BYTES: usize = 4 << 10;

/// The memory budget for large responses that clients have not read yet.
#[derive(Debug)]
pub(super) struct ResponseBudget {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A response body that counts against the memory budget until it is dropped.
struct Counted {
    body: Bytes,
    bytes: Arc<AtomicUsize>,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.bytes.fetch_sub(self.body.len(), Ordering::Relaxed);
    }
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl ResponseBudget {
    /// Creates a budget of `bytes_max` bytes for unread responses.
    pub(super) fn new(bytes_max: usize) -> ResponseBudget {
        ResponseBudget { bytes: Arc::default(), bytes_max }
    }

    /// Returns whether unread responses exceed the memory budget. Only responses to writes, and the chunks of long
    /// reads, are admitted beyond it.
    pub(super) fn is_overfull(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Counts a response body of at least `large` bytes against the budget for as long as it is in memory. Returns
    /// `None` if the body would exceed the budget, unless the request `has_written`: the outcome of a write is always
    /// reported.
    pub(super) fn count(&self, body: Bytes, large: usize, has_written: bool) -> Option<Bytes> {
        if body.len() < large {
            return Some(body);
        }
        let before = self.bytes.fetch_add(body.len(), Ordering::Relaxed);
        let is_too_much = before.saturating_add(body.len()) > self.bytes_max;
        let counted = Counted { body, bytes: Arc::clone(&self.bytes) };
        (!is_too_much || has_written).then(|| Bytes::from_owner(counted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_responses_use_the_budget_until_they_are_dropped() {
        let body = Bytes::from(vec![7; LARGE_BYTES]);
        let out = ResponseBudget::new(4 * body.len());
        let mut held: Vec<Bytes> =
            (0..4).map(|_| out.count(body.clone(), LARGE_BYTES, false).unwrap()).collect();
        assert_eq!(out.count(body.clone(), LARGE_BYTES, false), None);
        assert!(out.count(body.slice(..LARGE_BYTES - 1), LARGE_BYTES, false).is_some(), "a small one");
        assert!(out.count(body.clone(), LARGE_BYTES, true).is_some(), "the outcome of a write");
        held.pop();
        assert_eq!(out.count(body.clone(), LARGE_BYTES, false).unwrap(), body);
        drop(held);
        assert_eq!(out.bytes.load(Ordering::Relaxed), 0);
    }
}
