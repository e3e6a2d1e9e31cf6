//! Wake-ups for a stream that multiplexes many watches. Watches of the same keys share one notifier, so the
//! stream needs only one listener for each such group.

use super::hub::Registration;
use futures_util::stream::{self, AbortHandle, BoxStream, SelectAll, StreamExt, abortable};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// Tracks the watches of one stream, and reports which of them may have new events.
#[derive(Default)]
pub struct ChangedWatches {
    /// The groups of watches on the same keys, keyed by the memory address of each group's shared notifier.
    /// The watches' registrations keep the notifier alive, so its address is not reused.
    groups: HashMap<usize, Group>,
    group_of: HashMap<i64, usize>,
    listeners: SelectAll<BoxStream<'static, usize>>,
}

/// Watches that share a notifier because they watch the same keys.
struct Group {
    registrations: HashMap<i64, Registration>,
    listener: AbortHandle,
}

impl ChangedWatches {
    /// Adds the watch `id`, and starts listening for changes to its keys.
    pub fn add(&mut self, id: i64, registration: Registration) {
        let notify = registration.notify();
        let address = Arc::as_ptr(&notify).addr();
        let group = self.groups.entry(address).or_insert_with(|| {
            // Register for the next notification before yielding the current one, so that no wake-up is lost.
            let listen = |notify: Arc<Notify>| (Arc::clone(&notify).notified_owned(), notify);
            let wake_ups = stream::unfold(listen(notify), move |(news, notify)| async move {
                news.await;
                Some((address, listen(notify)))
            });

            let (news, listener) = abortable(wake_ups);
            self.listeners.push(news.boxed());
            Group { registrations: HashMap::new(), listener }
        });

        group.registrations.insert(id, registration);
        self.group_of.insert(id, address);
    }

    /// Removes the watch `id`, and unregisters it from the watch hub.
    pub fn remove(&mut self, id: i64) {
        let Some(address) = self.group_of.remove(&id) else { return };
        let Some(group) = self.groups.get_mut(&address) else { return };
        group.registrations.remove(&id);
        if group.registrations.is_empty() {
            group.listener.abort();
            self.groups.remove(&address);
        }
    }

    /// Waits until some watched keys change, and returns the IDs of their watches. Returns `None` if there
    /// are no watches. Cancel-safe.
    pub async fn next(&mut self) -> Option<impl Iterator<Item = i64> + '_> {
        let address = self.listeners.next().await?;
        Some(self.groups.get(&address).into_iter().flat_map(|group| group.registrations.keys().copied()))
    }
}
