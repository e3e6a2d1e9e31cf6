//! The only route from a handler to the store's data.
//!
//! Roles are part of the store's state, so a read is safe only if its permission check and its data come from
//! the same state. An [`AuthorizedView`] pairs the two, and reads only the keys that the check has covered. The
//! unchecked state is private to the service.

use crate::auth::access_error::AccessError;
use crate::auth::caller::Caller;
use crate::context::{Consistency, RequestContext};
use crate::error::Error;
use crate::read::permit::Permit;
use balsa_store::View;
use balsa_store::access::Scope;
use balsa_store::command::Permission;
use std::borrow::Cow;

/// A state of the store, with the caller's rights in that state.
pub struct AuthorizedView<'a> {
    view: View,
    caller: Cow<'a, Caller>,
    age_ms: Option<u64>,
}

impl AuthorizedView<'_> {
    /// Returns the store's state, which is [restricted](View::restricted_to) to the authorized keys. Listings of
    /// leases, locks and prefix rules must be filtered with [`Self::caller`].
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Returns the caller, with its rights in this state.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Returns the maximum age of the state in milliseconds, if a stale read has returned it.
    pub fn age_ms(&self) -> Option<u64> {
        self.age_ms
    }

    /// Returns the restricted state.
    pub fn into_view(self) -> View {
        self.view
    }

    /// Returns the restricted state and the caller, for a read that continues on another thread.
    pub fn into_parts(self) -> (View, Caller) {
        (self.view, self.caller.into_owned())
    }
}

impl RequestContext {
    /// Waits until this node's state satisfies `consistency`, and returns it if the caller has the permission
    /// there.
    pub fn read<'a>(
        &self,
        consistency: Consistency,
        can: Permission,
        over: Scope<'a>,
    ) -> impl Future<Output = Result<AuthorizedView<'_>, Error>> {
        self.trace.uses(over);
        self.read_if(consistency, move |caller| caller.permit(can, over))
    }

    /// Waits until this node's state satisfies `consistency`, and returns it if the caller passes `check`
    /// there. The caller is also checked before the wait.
    pub async fn read_if<'a>(
        &self,
        consistency: Consistency,
        check: impl Fn(&Caller) -> Result<Permit<'a>, AccessError>,
    ) -> Result<AuthorizedView<'_>, Error> {
        self.authorize_if(|caller| check(caller).map(drop)).await?;
        let age_ms = self.wait_for_consistency(consistency).await?;
        Ok(AuthorizedView { age_ms, ..self.view_if(check)? })
    }

    /// Returns this node's latest state if the caller has the permission there. It does not wait, so it is for
    /// the later steps of a request.
    pub fn view_for(&self, can: Permission, over: Scope<'_>) -> Result<AuthorizedView<'_>, Error> {
        Ok(self.view_if(|caller| caller.permit(can, over))?)
    }

    /// Returns this node's latest state if the caller passes `check` there, without waiting.
    pub fn view_if<'a, E>(
        &self,
        check: impl FnOnce(&Caller) -> Result<Permit<'a>, E>,
    ) -> Result<AuthorizedView<'_>, E> {
        let latest = self.latest();
        let permit = check(latest.caller())?;
        Ok(AuthorizedView { view: permit.restrict(latest.view), ..latest })
    }

    /// Continues a read at a state that has reached `revision`, if the caller may read the keys in `over`
    /// there.
    pub async fn advance_to(
        &self,
        read: AuthorizedView<'_>,
        revision: u64,
        over: Scope<'_>,
    ) -> Result<AuthorizedView<'_>, Error> {
        // A view keeps compacted data on the disk, so it must not outlast the wait.
        drop(read);

        let published = self.service.hub.published().listen();
        let reached = |view: View| (view.revision() >= revision).then_some(());
        if self.wait_for(self.deadline(), || published.next(), reached).await.is_none() {
            return Err(Error::FutureRevision { wanted: revision, newest: self.service.revision() });
        }
        self.view_for(Permission::Read, over)
    }

    /// Returns the caller with its rights in this node's latest state.
    pub fn latest_caller(&self) -> Caller {
        self.latest().caller.into_owned()
    }

    /// Returns this node's latest state without a check, for an operation that filters its result. A caller
    /// whose credentials have expired or were revoked since the request arrived is anonymous.
    pub(crate) fn latest(&self) -> AuthorizedView<'_> {
        let view = self.view();
        let is_unchanged = self.caller.is_authorized_at(view.position().access) && !self.caller.has_expired();
        let caller = if is_unchanged {
            Cow::Borrowed(&self.caller)
        } else {
            Cow::Owned(self.caller.reauthorized(&view))
        };
        AuthorizedView { view, caller, age_ms: None }
    }
}
