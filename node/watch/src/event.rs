//! Watch events.

mod pool;

pub use pool::EventPool;

use balsa_store::Before;
use balsa_store::command::Value;
use bytes::Bytes;
use std::sync::OnceLock;

/// A smaller value from the store may be a slice of a much larger buffer, such as a chunk of the overlay's
/// arena.
const OWN_BUFFER_BYTES: usize = 8 << 10;

/// A change of a key.
#[derive(Debug)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The key that changed.
    pub key: Bytes,
    /// The kind of change.
    pub what: EventKind,
    /// The key's previous value. `Some(None)` means that the key did not exist, and `None` that no watcher
    /// requested the value.
    pub prev: Option<Option<Value>>,
    /// The order of this change within its revision, as in [`balsa_store::Change`].
    pub nth: u32,
    /// The event's cached serialised forms, without and with the previous value.
    written: [OnceLock<Bytes>; 2],
    /// The key's previous change, if known.
    pub(crate) before: Option<Before>,
    pooled: Option<pool::Pooled>,
}

/// The kind of a change.
#[derive(Clone, PartialEq, Debug)]
pub enum EventKind {
    /// The key was written.
    Put(Value),
    /// The key was deleted.
    Delete,
}

impl Event {
    /// Creates an event. The key and small values are copied, so that [`Event::bytes`] covers all memory that
    /// the event keeps alive.
    pub fn new(revision: u64, key: Bytes, what: EventKind, prev: Option<Option<Value>>) -> Event {
        let what = match what {
            EventKind::Put(value) => EventKind::Put(detach(value)),
            EventKind::Delete => EventKind::Delete,
        };
        let key = Bytes::copy_from_slice(&key);
        let prev = prev.map(|prev| prev.map(detach));
        Event { revision, key, what, prev, nth: 0, written: Default::default(), before: None, pooled: None }
    }

    /// Returns the serialised event, with or without the previous value. The result is cached, so only the
    /// first caller runs `write`.
    pub fn written(&self, with_prev: bool, write: impl FnOnce(&Event) -> Bytes) -> Bytes {
        self.written[usize::from(with_prev)].get_or_init(|| write(self)).clone()
    }

    /// Estimates the memory in bytes that the event and its serialised forms need.
    pub fn bytes(&self) -> usize {
        let value_bytes = match &self.what {
            EventKind::Put(value) => value.value.len(),
            EventKind::Delete => 0,
        };
        let prev_bytes = match &self.prev {
            Some(Some(prev)) => prev.value.len(),
            _ => 0,
        };

        // The factor allows for the serialised forms, which are created only later.
        256 + 3 * (self.key.len() + value_bytes + prev_bytes)
    }
}

/// Copies a small value, so that it does not keep a larger buffer alive.
fn detach(value: Value) -> Value {
    if value.value.len() < OWN_BUFFER_BYTES {
        Value { value: Bytes::copy_from_slice(&value.value), ..value }
    } else {
        value
    }
}
