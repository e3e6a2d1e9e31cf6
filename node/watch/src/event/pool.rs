//! The pool of events in memory. It measures them, and lets watchers that read the same history share one
//! copy.

use super::Event;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

/// The number of entries for which an empty index keeps its memory.
const IDLE_CAPACITY: usize = 4_096;

/// The events that the ring buffer and the watchers hold. It keeps none of them alive. Clones share the pool.
#[derive(Clone, Debug, Default)]
pub struct EventPool(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    bytes: AtomicUsize,
    index: Mutex<HashMap<EventId, Weak<Event>>>,
}

#[derive(PartialEq, Eq, Hash, Debug)]
struct EventId {
    revision: u64,
    key: Bytes,
    has_prev: bool,
}

impl EventId {
    fn of(event: &Event) -> EventId {
        EventId { revision: event.revision, key: event.key.clone(), has_prev: event.prev.is_some() }
    }
}

/// An event's link to its pool.
#[derive(Debug)]
pub(super) struct Pooled {
    pool: EventPool,
    is_indexed: bool,
}

impl EventPool {
    /// Returns the memory of all events, as measured by [`Event::bytes`].
    pub fn bytes(&self) -> usize {
        self.0.bytes.load(Ordering::Relaxed)
    }

    /// Adds an event that is already shared through the ring buffer.
    pub(crate) fn add(&self, event: Event) -> Arc<Event> {
        self.link(event, Pooled { pool: self.clone(), is_indexed: false })
    }

    /// Adds an event that was read from history, or returns the copy that another watcher holds.
    pub(crate) fn share(&self, event: Event) -> Arc<Event> {
        let mut index = self.index();
        let entry = index.entry(EventId::of(&event)).or_default();
        entry.upgrade().unwrap_or_else(|| {
            let event = self.link(event, Pooled { pool: self.clone(), is_indexed: true });
            *entry = Arc::downgrade(&event);
            event
        })
    }

    /// Counts an event's memory in this pool until the event is dropped.
    fn link(&self, mut event: Event, pooled: Pooled) -> Arc<Event> {
        self.0.bytes.fetch_add(event.bytes(), Ordering::Relaxed);
        event.pooled = Some(pooled);
        Arc::new(event)
    }

    fn index(&self) -> MutexGuard<'_, HashMap<EventId, Weak<Event>>> {
        self.0.index.lock()
    }
}

impl Drop for Event {
    fn drop(&mut self) {
        let Some(Pooled { pool, is_indexed }) = &self.pooled else { return };
        pool.0.bytes.fetch_sub(self.bytes(), Ordering::Relaxed);
        if !*is_indexed {
            return;
        }

        // Another watcher may have read the event again in the meantime, and its entry must stay.
        let id = EventId::of(self);
        let mut index = pool.index();
        if let Some(newer) = index.remove(&id).filter(|entry| entry.strong_count() > 0) {
            index.insert(id, newer);
        } else if index.is_empty() {
            index.shrink_to(IDLE_CAPACITY);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::EventKind;

    #[test]
    fn equal_events_are_counted_once_until_the_last_holder_drops_them() {
        let pool = EventPool::default();
        let share = |revision, prev| pool.share(Event::new(revision, "key".into(), EventKind::Delete, prev));
        let events = [share(1, None), share(1, None), share(2, None), share(1, Some(None))];
        assert!(Arc::ptr_eq(&events[0], &events[1]));
        assert_eq!(pool.bytes(), 3 * events[0].bytes());
        drop(events);
        assert_eq!((pool.bytes(), pool.index().len()), (0, 0));
    }

    #[test]
    fn a_small_event_does_not_keep_a_larger_buffer_alive() {
        let chunk = Bytes::from(vec![b'x'; 64 << 10]);
        let value = || balsa_store::command::Value { value: chunk.slice(..100), ..Default::default() };
        let _event = Event::new(1, chunk.slice(..10), EventKind::Put(value()), Some(Some(value())));
        assert!(chunk.is_unique());
    }
}
