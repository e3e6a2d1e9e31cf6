//! The memory limit for events that watchers have not been sent yet.
//!
//! Watchers share their events, so the limit is reached only if many of them stall at different large
//! revisions. No more history is read then, and watchers that have stopped reading are disconnected. They can
//! resume from their last event.

use crate::error::Error;
use crate::limits::unread::UnreadGuard;
use crate::state::Service;
use balsa_engine::limit::Limit;
use balsa_shell::fair::Holder;
use balsa_shell::watch::Event;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The limit on all events in memory, as measured by [`Event::bytes`]. Each running read may exceed it by one
/// revision.
const BACKLOG_BYTES_MAX: usize = 192 << 20;
/// The memory that a watcher's unsent events may take without a timeout.
const SMALL_BACKLOG_BYTES: usize = 8 << 10;
/// The interval at which a waiting read of history checks the limit.
const POLL: Duration = Duration::from_millis(50);

impl Service {
    /// Starts the timeout for sending events to a watcher, unless they are small.
    pub(super) fn track_events<'a>(
        &self,
        holder: Holder,
        events: impl IntoIterator<Item = &'a Arc<Event>>,
    ) -> Option<UnreadGuard> {
        let bytes = events.into_iter().map(|event| event.bytes()).sum();
        (bytes > SMALL_BACKLOG_BYTES).then(|| {
            self.make_room_for_events(holder);
            self.limiters.unread_events.add(holder.connection, bytes)
        })
    }

    /// Reads history for a watcher on the blocking pool. The wait for a permit has no deadline. The wait for
    /// memory has one, because the waiting watchers may hold that memory themselves.
    pub(super) async fn read_for_watcher<T: Send + 'static>(
        &self,
        holder: Holder,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Error> {
        let permit = self.limiters.watcher_reads.permit(holder).await;
        let started = Instant::now();
        while !self.make_room_for_events(holder) {
            if started.elapsed() > self.limits.response_stall || self.is_stopping() {
                return Err(Limit::WatchBacklog.into());
            }
            // Boxed so that this rare path does not enlarge every watcher's future.
            Box::pin(tokio::time::sleep(POLL)).await;
        }
        permit.read(read).await.map_err(|panicked| Error::Store(panicked.to_string()))
    }

    /// Returns whether the events in memory are within their limit. If not, disconnects overdue watchers.
    fn make_room_for_events(&self, holder: Holder) -> bool {
        let excess = self.hub.event_bytes().saturating_sub(BACKLOG_BYTES_MAX);
        if excess > 0 {
            self.limiters.unread_events.reclaim(holder.connection, excess);
        }
        excess == 0
    }
}
