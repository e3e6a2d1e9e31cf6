//! A watch that the node keeps on behalf of a `Lock`, `Campaign` or `Observe` call.
//!
//! It counts against the node's limit on watchers, and outlasts a missing quorum.

use crate::call::Call;
use crate::error::EtcdError;
use balsa_service::{AccessError, Caller, Ending, Error, Permit, Update, Watch, WatchOptions};
use balsa_shell::watch::{Event, Filter, RegisterError, WithoutQuorum};
use balsa_store::View;
use std::sync::Arc;
use tonic::Code;

/// A [`Watch`] with etcd's errors.
pub(crate) struct KeyWatch(Watch);

/// The reason why [`KeyWatch::next`] returned.
pub(crate) enum Wakeup {
    /// The watched keys changed. The events are from one revision.
    Events(Vec<Arc<Event>>),
    /// The next events were compacted, so the caller must read the keys again.
    Compacted,
}

impl KeyWatch {
    /// Starts to watch the changes after the revision `after`.
    pub(crate) fn new(call: &Call, filter: Filter, after: u64) -> Result<KeyWatch, EtcdError> {
        let options = WatchOptions {
            without_quorum: WithoutQuorum::Wait,
            sends_events: false,
            until: None,
            prepare: |_, _| {},
        };
        let mut watch = call.context.watch(filter, options).map_err(|error| match error {
            RegisterError::Closed => EtcdError::stopped(),
            full => EtcdError { code: Code::ResourceExhausted, ..Error::from(full).into() },
        })?;
        watch.skip_to(after);
        Ok(KeyWatch(watch))
    }

    /// Skips the changes up to and including `revision`.
    pub(crate) fn skip_to(&mut self, revision: u64) {
        self.0.skip_to(revision);
    }

    /// Waits for the next change. Fails if the node stops, is removed or damaged, or the caller no longer
    /// passes the permission check `authorize`.
    pub(crate) async fn next(
        &mut self,
        call: &Call,
        authorize: impl Fn(&Caller) -> Result<(), AccessError>,
    ) -> Result<Wakeup, EtcdError> {
        loop {
            let update = self.0.next(&authorize).await;
            // A caller whose token is no longer valid has become anonymous.
            if self.0.watcher().caller().name() != call.context.caller.name() {
                return Err(EtcdError::invalid_token());
            }

            return match update {
                Update::Progress(_) => continue,
                Update::Events(revision) => Ok(Wakeup::Events(revision.events)),
                Update::Compacted { .. } => Ok(Wakeup::Compacted),
                Update::Ended(Ending::Cancelled(_) | Ending::Complete(_)) => Err(EtcdError::stopped()),
                Update::Ended(Ending::Expired) => Err(EtcdError::invalid_token()),
                Update::Ended(Ending::Denied(denied)) => Err(Error::from(denied).into()),
                Update::Ended(Ending::Failed(error)) => Err(error.into()),
            };
        }
    }
}

/// Returns this node's latest state, if the caller's credentials are still valid and it passes the permission
/// check `authorize`.
pub(crate) fn authorized_view<'a>(
    call: &Call,
    authorize: impl Fn(&Caller) -> Result<Permit<'a>, AccessError>,
) -> Result<View, EtcdError> {
    let check = |caller: &Caller| {
        if caller.name() != call.context.caller.name() {
            return Err(EtcdError::invalid_token());
        }
        Ok(authorize(caller).map_err(Error::from)?)
    };
    Ok(call.context.view_if(check)?.into_view())
}
