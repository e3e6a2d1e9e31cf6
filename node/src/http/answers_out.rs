//! Limits the memory for large answers that clients have not read yet. Otherwise, many clients that do not read could fill
//! the memory.

use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Smaller answers are not counted, because the number of connections is limited.
pub(super) const LARGE_BYTES: usize = 64 << 10;
/// The same where a connection may have thousands of answers. The request itself takes as much.
pub(super) const LARGE_MULTIPLEXED_BYTES: usize = 4 << 10;

/// The bytes of large answers in memory.
#[derive(Debug)]
pub(super) struct AnswersOut {
    bytes: Arc<AtomicUsize>,
    bytes_max: usize,
}

/// A body that is counted until it is dropped.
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

impl AnswersOut {
    /// Allows this many bytes.
    pub(super) fn new(bytes_max: usize) -> AnswersOut {
        AnswersOut { bytes: Arc::default(), bytes_max }
    }

    /// Whether answers to writes have passed the limit.
    pub(super) fn is_overfull(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max
    }

    /// Counts a body of `large` bytes or more for as long as it is in memory. `None` if there are too many bytes, unless the request
    /// `changes` something: the outcome of a write is always reported.
    pub(super) fn count(&self, body: Bytes, large: usize, changes: bool) -> Option<Bytes> {
        if body.len() < large {
            return Some(body);
        }
        let before = self.bytes.fetch_add(body.len(), Ordering::Relaxed);
        let is_too_much = before.saturating_add(body.len()) > self.bytes_max;
        let counted = Counted { body, bytes: Arc::clone(&self.bytes) };
        (!is_too_much || changes).then(|| Bytes::from_owner(counted))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_count_until_they_are_read_and_further_reads_are_refused() {
        let body = Bytes::from(vec![7; LARGE_BYTES]);
        let out = AnswersOut::new(4 * body.len());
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
