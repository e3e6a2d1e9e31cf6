//! A watch that the node keeps on behalf of a `Lock`, `Campaign` or `Observe` call.
//!
//! It counts against the node's limit on watchers, and sleeps until its keys change or the watch hub wakes all
//! watchers. It outlasts a missing quorum, because the hub keeps following the store.

use super::call::Call;
use super::error::EtcdError;
use crate::service::{AccessError, Caller, Error};
use crate::watch::{Cursor, Event, Filter, Next, RegisterError, Registration};
use balsa_store::{HistoryError, View};
use std::sync::Arc;
use tonic::Code;

/// A registered watcher and its position in the stream of changes.
pub(super) struct KeyWatch {
    registration: Registration,
    cursor: Cursor,
    /// The hub's count of failures when the watch started. A later failure, such as this node's removal, ends the watch.
    failures: u64,
}

/// The reason why [`KeyWatch::next`] returned.
pub(super) enum Wakeup {
    /// The watched keys changed. The events are from one revision.
    Events(Vec<Arc<Event>>),
    /// The next events were compacted, so the caller must read the keys again.
    Compacted,
}

impl KeyWatch {
    /// Starts to watch the changes after the revision `after`.
    pub(super) fn new(call: &Call, filter: Filter, after: u64) -> Result<KeyWatch, EtcdError> {
        let mut registration =
            call.context.service.hub.register(call.context.trace.holder(), filter).map_err(|error| {
                match error {
                    RegisterError::Closed => EtcdError::stopped(),
                    full => EtcdError { code: Code::ResourceExhausted, ..Error::from(full).into() },
                }
            })?;
        Ok(KeyWatch {
            cursor: registration.cursor(after),
            failures: registration.head().failures,
            registration,
        })
    }

    /// Skips the changes up to and including `revision`.
    pub(super) fn skip_to(&mut self, revision: u64) {
        self.cursor = self.registration.cursor(revision);
    }

    /// Waits for the next change. Fails if the node stops, is removed or damaged, or the caller no longer passes the permission check `may`.
    pub(super) async fn next(
        &mut self,
        call: &Call,
        may: impl Fn(&Caller) -> Result<(), AccessError>,
    ) -> Result<Wakeup, EtcdError> {
        let service = &call.context.service;
        loop {
            let news = self.registration.listen();
            let head = self.registration.head();
            let next = self.registration.next(&mut self.cursor, &head);
            // Authorize after taking the events, so that none is newer than the roles that allow it.
            let view = authorized_view(call, &may)?;
            if service.is_stopping() || view.damage().is_some() || head.failures > self.failures {
                return Err(EtcdError::stopped());
            }
            match next {
                Next::Revision(revision) => return Ok(Wakeup::Events(revision.events)),
                Next::Behind => {
                    let mut cursor = std::mem::replace(&mut self.cursor, self.registration.cursor(0));
                    let read;
                    (read, self.cursor) = service
                        .read_for_watcher(call.context.trace.holder(), move || {
                            (cursor.read_history(&view), cursor)
                        })
                        .await?;
                    match read {
                        Ok(()) => {}
                        Err(HistoryError::Compacted { .. }) => return Ok(Wakeup::Compacted),
                        Err(error) => return Err(Error::from(error).into()),
                    }
                }
                Next::Wait => {
                    // A view keeps old data alive, so it must not be held while sleeping.
                    drop(view);
                    if !self.registration.changed(news).await {
                        return Err(EtcdError::stopped());
                    }
                }
            }
        }
    }
}

/// Returns this node's latest state, if the caller's credentials are still valid and it passes the permission check
/// `may`.
pub(super) fn authorized_view(
    call: &Call,
    may: impl Fn(&Caller) -> Result<(), AccessError>,
) -> Result<View, EtcdError> {
    let view = call.context.view();
    let caller = call.context.caller.reauthorized(&view);
    if caller.name() != call.context.caller.name() {
        return Err(EtcdError::invalid_token());
    }
    may(&caller).map_err(Error::from)?;
    Ok(view)
}
