//! The news for all watches of a stream. Watches of the same keys are woken together, so one listener serves them all.

use super::hub::Registration;
use futures_util::stream::{self, AbortHandle, BoxStream, SelectAll, StreamExt, abortable};
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// Tells which watches may have new events.
#[derive(Default)]
pub struct News {
    /// By the address of what the hub notifies, which their registrations keep alive.
    groups: HashMap<usize, Group>,
    group_of: HashMap<i64, usize>,
    listeners: SelectAll<BoxStream<'static, usize>>,
}

/// Watches that are woken together.
struct Group {
    registrations: HashMap<i64, Registration>,
    listener: AbortHandle,
}

impl News {
    /// Listens for a watch from now on, and keeps its registration.
    pub fn add(&mut self, id: i64, registration: Registration) {
        let notify = registration.notify();
        let address = Arc::as_ptr(&notify).addr();
        let group = self.groups.entry(address).or_insert_with(|| {
            // Anew before anybody is woken, so that nothing is missed.
            let listen = |notify: Arc<Notify>| (Arc::clone(&notify).notified_owned(), notify);
            let (news, listener) =
                abortable(stream::unfold(listen(notify), move |(news, notify)| async move {
                    news.await;
                    Some((address, listen(notify)))
                }));
            self.listeners.push(news.boxed());
            Group { registrations: HashMap::new(), listener }
        });
        group.registrations.insert(id, registration);
        self.group_of.insert(id, address);
    }

    /// Ends the registration of a watch.
    pub fn remove(&mut self, id: i64) {
        let Some(address) = self.group_of.remove(&id) else { return };
        let Some(group) = self.groups.get_mut(&address) else { return };
        group.registrations.remove(&id);
        if group.registrations.is_empty() {
            group.listener.abort();
            self.groups.remove(&address);
        }
    }

    /// Waits for watches whose keys have changed. `None`: there are no watches. Nothing is lost if it is given up.
    pub async fn next(&mut self) -> Option<impl Iterator<Item = i64> + '_> {
        let address = self.listeners.next().await?;
        Some(self.groups.get(&address).into_iter().flat_map(|group| group.registrations.keys().copied()))
    }
}
