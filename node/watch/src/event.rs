//! Events: what a watcher gets.

use balsa_store::command::Value;
use bytes::Bytes;
use std::sync::OnceLock;

/// A change of a key.
#[derive(Debug)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// What happened to it.
    pub what: What,
    /// The previous value (`Some(None)`: there was none); `None` if nobody asked for it.
    pub prev: Option<Option<Value>>,
    /// As in [`balsa_store::Change`].
    pub nth: u32,
    /// The event as it is sent, without and with the previous value. The first watcher that needs it serialises it.
    written: [OnceLock<Bytes>; 2],
}

/// What happened to a key.
#[derive(Clone, PartialEq, Debug)]
pub enum What {
    /// It was written.
    Put(Value),
    /// It was deleted.
    Delete,
}

impl Event {
    /// An event that is not serialised yet.
    pub fn new(revision: u64, key: Bytes, what: What, prev: Option<Option<Value>>) -> Event {
        Event { revision, key, what, prev, nth: 0, written: Default::default() }
    }

    /// The event as it is sent, with or without the previous value. Serialised once for all watchers.
    pub fn written(&self, with_prev: bool, write: impl FnOnce(&Event) -> Bytes) -> Bytes {
        self.written[usize::from(with_prev)].get_or_init(|| write(self)).clone()
    }

    /// The approximate memory that it needs once it is serialised.
    pub fn bytes(&self) -> usize {
        let of = |value: &Value| value.value.len();
        let value = match &self.what {
            What::Put(value) => of(value),
            What::Delete => 0,
        };
        let prev = self.prev.as_ref().and_then(Option::as_ref).map_or(0, of);
        256 + 3 * (self.key.len() + value + prev)
    }
}
