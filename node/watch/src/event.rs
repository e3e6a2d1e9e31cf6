//! Watch events.

use balsa_store::command::Value;
use bytes::Bytes;
use std::sync::OnceLock;

/// A change of a key.
#[derive(Debug)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The key that changed.
    pub key: Bytes,
    /// The kind of change.
    pub what: EventKind,
    /// The key's previous value. `Some(None)` means that the key did not exist, and `None` that no watcher requested
    /// the value.
    pub prev: Option<Option<Value>>,
    /// The order of this change within its revision, as in [`balsa_store::Change`].
    pub nth: u32,
    /// The event's cached serialised forms, without and with the previous value.
    written: [OnceLock<Bytes>; 2],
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
    /// Creates an event.
    pub fn new(revision: u64, key: Bytes, what: EventKind, prev: Option<Option<Value>>) -> Event {
        Event { revision, key, what, prev, nth: 0, written: Default::default() }
    }

    /// Returns the serialised event, with or without the previous value. The result is cached, so only the first caller
    /// runs `write`.
    pub fn written(&self, with_prev: bool, write: impl FnOnce(&Event) -> Bytes) -> Bytes {
        self.written[usize::from(with_prev)].get_or_init(|| write(self)).clone()
    }

    /// Estimates the memory in bytes that the event and its serialised forms need.
    pub fn bytes(&self) -> usize {
        let of = |value: &Value| value.value.len();
        let value = match &self.what {
            EventKind::Put(value) => of(value),
            EventKind::Delete => 0,
        };
        let prev = self.prev.as_ref().and_then(Option::as_ref).map_or(0, of);
        256 + 3 * (self.key.len() + value + prev)
    }
}
