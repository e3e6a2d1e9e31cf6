//! The watch operation: the changes of some keys, in order, without gaps, and only while the caller may read
//! them.
//!
//! A [`Watch`] serves `GET /v1/watch`, and etcd's locks and elections. etcd's Watch service interleaves many
//! watches on one stream and so has its own loop, but uses the same [`Watcher`].

mod backlog;
mod watcher;

pub use watcher::{Permissions, Watcher};

use crate::auth::access_error::AccessError;
use crate::auth::caller::Caller;
use crate::context::RequestContext;
use crate::error::Error;
use crate::limits::unread::UnreadGuard;
use balsa_shell::watch::{
    Cursor, EndReason, Filter, Head, Next, RegisterError, Registration, Revision, WithoutQuorum,
};
use balsa_store::HistoryError;

/// The ways in which the users of a [`Watch`] differ.
pub struct WatchOptions {
    /// The behaviour of the watch while this node has no quorum.
    pub without_quorum: WithoutQuorum,
    /// Whether the events go to a client, which is disconnected if it leaves them unread while memory is
    /// short.
    pub sends_events: bool,
    /// The last revision of the watch, or `None` if it has no end. Only a watch with an end reaches kept
    /// history.
    pub until: Option<u64>,
    /// Runs on the blocking pool for each revision from history, so that encoding large values holds up no
    /// other connection.
    pub prepare: fn(&Revision, &Filter),
}

/// The result of [`Watch::next`].
pub enum Update {
    /// Events of one revision.
    Events(Revision),
    /// A quorum has confirmed that the watch has missed nothing up to this revision.
    Progress(u64),
    /// The next events were compacted. The watch can continue only after [`Watch::skip_to`].
    Compacted {
        /// The oldest revision that can still be read.
        oldest: u64,
    },
    /// The watch is over.
    Ended(Ending),
}

/// The reason why a watch is over.
pub enum Ending {
    /// All events up to this revision, [`WatchOptions::until`], have been returned.
    Complete(u64),
    /// This node cannot serve the watch any longer.
    Cancelled(EndReason),
    /// The caller's credentials have expired.
    Expired,
    /// The caller has lost its permission.
    Denied(AccessError),
    /// History could not be read.
    Failed(Error),
}

/// A registered watch and its position in the stream of changes.
pub struct Watch {
    watcher: Watcher,
    registration: Registration,
    options: WatchOptions,
    cursor: Cursor,
    /// The hub's count of quorum confirmations when this watch last reported its progress.
    proofs_seen: u64,
    /// The timeout for sending the current revision, or the current page of history.
    unread: Option<UnreadGuard>,
}

impl RequestContext {
    /// Registers a watch. Choose its start with [`Watch::skip_to`].
    pub fn watch(&self, filter: Filter, options: WatchOptions) -> Result<Watch, RegisterError> {
        let watcher = Watcher::new(self);
        let mut registration = watcher.register(filter)?;
        let cursor = registration.cursor(0);
        let proofs_seen = registration.head().proofs;
        Ok(Watch { watcher, registration, options, cursor, proofs_seen, unread: None })
    }
}

impl Watch {
    /// Returns the watcher, whose caller passed or failed the last permission check.
    pub fn watcher(&self) -> &Watcher {
        &self.watcher
    }

    /// Continues with the changes after `revision`.
    pub fn skip_to(&mut self, revision: u64) {
        self.cursor = self.registration.cursor(revision);
        self.proofs_seen = self.registration.head().proofs;
    }

    /// Waits for the next update, which the caller gets only if it passes the permission check. The
    /// previous update must have been sent. Not cancel-safe.
    pub async fn next(&mut self, check: impl Fn(&Caller) -> Result<(), AccessError>) -> Update {
        // The previous update has been sent, but the rest of its page of history is still unread.
        if self.cursor.backlog().next().is_none() {
            self.unread = None;
        }

        loop {
            // Listen before reading the hub's state, so that no wake-up is lost.
            let news = self.registration.listen();
            let head = self.registration.head();
            if let Some(reason) = self.registration.ended(&head, self.options.without_quorum) {
                return Update::Ended(Ending::Cancelled(reason));
            }

            // Authorize after taking the events, so that none is newer than the roles that allow it.
            let next = self.registration.next(&mut self.cursor, &head);
            if self.watcher.reauthorize() == Permissions::Expired {
                return Update::Ended(Ending::Expired);
            }
            let until = self.options.until.unwrap_or(u64::MAX);
            if matches!(&next, Next::Revision(revision) if revision.revision > until) {
                return Update::Ended(Ending::Complete(until));
            }
            if let Err(denied) = check(self.watcher.caller()) {
                return Update::Ended(Ending::Denied(denied));
            }

            match next {
                Next::Revision(revision) => {
                    if self.options.sends_events && self.unread.is_none() {
                        self.unread = self.watcher.track_events(&revision.events);
                    }
                    return Update::Events(revision);
                }
                // Boxed so that this rare path does not enlarge every watcher's future.
                Next::Behind => match Box::pin(self.read_history()).await {
                    Ok(Ok(())) => {}
                    Ok(Err(HistoryError::Compacted { oldest })) => return Update::Compacted { oldest },
                    Ok(Err(error)) => {
                        tracing::error!(%error, "cannot read history; ending a watch");
                        return Update::Ended(Ending::Failed(error.into()));
                    }
                    Err(error) => return Update::Ended(Ending::Failed(error)),
                },
                Next::Wait => {
                    if let Some(update) = self.idle_update(&head, until) {
                        return update;
                    }
                    if !self.registration.changed(news).await {
                        return Update::Ended(Ending::Cancelled(EndReason::Stopping));
                    }
                }
            }
        }
    }

    /// Returns the update for a watch that has no events to send, or `None` if it must wait for changes.
    fn idle_update(&mut self, head: &Head, until: u64) -> Option<Update> {
        if head.newest.revision >= until {
            return Some(Update::Ended(Ending::Complete(until)));
        }

        if self.proofs_seen != head.proofs {
            self.proofs_seen = head.proofs;
            // A watch that starts at a future revision has not reached its own position yet.
            let after = self.cursor.after();
            return Some(Update::Progress(if after > head.newest.revision { head.proven } else { after }));
        }

        // The hub reports damage only once, which may have been before this watch began.
        if self.watcher.is_store_damaged() {
            return Some(Update::Ended(Ending::Cancelled(EndReason::Damaged)));
        }
        None
    }

    /// Reads the cursor's next page of history.
    async fn read_history(&mut self) -> Result<Result<(), HistoryError>, Error> {
        self.unread = None; // The client is not to blame for the wait.

        // The cursor moves to the blocking pool and back, which is why `next` is not cancel-safe.
        let mut cursor = std::mem::replace(&mut self.cursor, self.registration.cursor(0));
        let WatchOptions { prepare, until, .. } = self.options;
        let reading = self.watcher.read_history(move |_, view| {
            let (start, end) = cursor.filter().keys.bounds();
            let keys = (start.as_ref().map(|key| &key[..]), end.as_ref().map(|key| &key[..]));
            let kept = until.map(|_| view.clone().with_kept_history(keys));
            let read = cursor.read_history(kept.as_ref().unwrap_or(view));
            cursor.page().for_each(|revision| prepare(revision, cursor.filter()));
            (read, cursor)
        });

        let read;
        (read, self.cursor) = reading.await?;
        if self.options.sends_events {
            self.unread = self.watcher.track_events(self.cursor.backlog());
        }
        Ok(read)
    }
}
