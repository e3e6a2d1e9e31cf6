//! The caller behind one or more watches. Every watch of either API is registered and reauthorized here.

use crate::auth::caller::Caller;
use crate::context::RequestContext;
use crate::error::Error;
use crate::limits::unread::UnreadGuard;
use crate::state::Service;
use balsa_shell::fair::Holder;
use balsa_shell::watch::{Event, Filter, Head, RegisterError, Registration, Ring};
use balsa_store::View;
use std::sync::Arc;
use tokio::sync::futures::OwnedNotified;
use tokio::sync::watch::Receiver;

/// A caller that watches keys, with permissions that follow the cluster's roles and tokens.
pub struct Watcher {
    service: Arc<Service>,
    caller: Caller,
    holder: Holder,
}

/// The result of [`Watcher::reauthorize`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Permissions {
    /// Earlier checks of the caller still hold.
    Unchanged,
    /// Roles or tokens have changed, so each watch must be checked again.
    Changed,
    /// The caller's credentials have expired, which ends all its watches.
    Expired,
}

impl Watcher {
    /// Creates a watcher for the caller of a request.
    pub fn new(context: &RequestContext) -> Watcher {
        Watcher {
            service: Arc::clone(&context.service),
            caller: context.caller.clone(),
            holder: context.trace.holder(),
        }
    }

    /// Returns the caller as of the last [`Watcher::reauthorize`]. It is anonymous if its token has been
    /// revoked.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Updates the caller's permissions. Call this after taking events and before sending them, so that no
    /// event is newer than the roles that allow it.
    pub fn reauthorize(&mut self) -> Permissions {
        if self.caller.has_expired() {
            Permissions::Expired
        } else if self.caller.is_authorized_at(self.service.access_changed_at()) {
            Permissions::Unchanged
        } else {
            self.caller = self.caller.reauthorized(&self.service.view());
            Permissions::Changed
        }
    }

    pub(super) fn is_store_damaged(&self) -> bool {
        self.service.is_damaged()
    }

    /// Registers a watch, which counts against the node's limit until it is dropped.
    pub fn register(&self, filter: Filter) -> Result<Registration, RegisterError> {
        self.service.hub.budget().note_name(self.holder, self.caller.name());
        self.service.hub.register(self.holder, filter)
    }

    /// Runs `read` on the blocking pool, for a watch that has fallen behind the ring buffer of changes.
    pub async fn read_history<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Ring, &View) -> T + Send + 'static,
    ) -> Result<T, Error> {
        // A view keeps replaced files on the disk, so it is taken only after the wait for a permit and memory.
        let service = Arc::clone(&self.service);
        self.service.read_for_watcher(self.holder, move || read(service.hub.ring(), &service.view())).await
    }

    /// Starts the timeout for sending events, unless they are small.
    pub fn track_events<'a>(&self, events: impl IntoIterator<Item = &'a Arc<Event>>) -> Option<UnreadGuard> {
        self.service.track_events(self.holder, events)
    }

    /// Counts events that are sent to a client.
    pub fn count_sent(&self, events: &[Arc<Event>]) {
        self.service.metrics.watch_events.inc_by(events.len() as u64);
    }

    /// Returns the ring buffer of changes, for a stream that multiplexes several watches.
    pub fn ring(&self) -> &Ring {
        self.service.hub.ring()
    }

    /// Subscribes to the changes that concern all watches of such a stream.
    pub fn subscribe(&self) -> Receiver<Head> {
        self.service.hub.subscribe()
    }

    /// Returns a future that resolves when the ring buffer next catches up with the store. Call this before
    /// reading the [`Head`].
    pub fn followed(&self) -> OwnedNotified {
        self.service.hub.followed()
    }
}
