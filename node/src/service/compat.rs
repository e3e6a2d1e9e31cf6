//! Authorization in clusters below [`EFFECTS_LEVEL`], which may still roll back to an older release. Their
//! store does not authorize the indirect effects of a write, so the node that receives the request does.

use super::context::{RequestContext, within_grace};
use super::error::Error;
use super::level_origin::Cause;
use balsa_engine::request::WriteError;
use balsa_store::EFFECTS_LEVEL;
use balsa_store::access::Scope;
use balsa_store::command::{self, Command, Operation, Permission};
use std::sync::Once;
use std::time::Instant;

impl RequestContext {
    /// Returns whether this node has to authorize an operation's indirect effects (such as the keys that
    /// revoking a lease deletes), because the store does not do so at the current feature level.
    pub(super) fn must_authorize_effects(&self, operation: &Operation) -> bool {
        let is_relevant = match operation {
            Operation::RevokeLease(_) | Operation::ReleaseLock(_) => !self.caller.is_builtin_admin(),
            Operation::AcquireLock(acquire) => acquire.wait_ms > 0,
            Operation::GrantLease(_) => self.caller.rights().check(Permission::Write, Scope::Any).is_err(),
            Operation::OpenSession(_) | Operation::AddToken(_) => true,
            _ => false,
        };
        is_relevant
            && self.service.is_authentication_enabled()
            && self.view().position().level() < EFFECTS_LEVEL
    }

    /// Authorizes an operation and its indirect effects (such as the keys that revoking a lease deletes)
    /// against the committed state. Raises the feature level if only the store can authorize those effects
    /// reliably. Returns the caller to record in the log entry.
    pub(super) async fn authorize_effects(
        &self,
        operation: &Operation,
    ) -> Result<Option<command::Caller>, Error> {
        self.confirm_read().await?;
        let view = self.view();
        let caller = self.caller.reauthorized(&view);
        caller.check_operation(operation)?;
        let logged = caller.for_log();
        view.check_effects(logged.as_ref(), operation).map_err(|missing| caller.denied(missing))?;

        if view.needs_effects_level(logged.as_ref(), operation) {
            self.try_raise_effects_level(operation).await?;
        }
        Ok(logged)
    }

    /// Tries to raise the feature level to [`EFFECTS_LEVEL`]. Fails only if the engine does not reply, or if
    /// `operation` cannot run at a lower level.
    async fn try_raise_effects_level(&self, operation: &Operation) -> Result<(), Error> {
        // Leave half of the timeout for the operation itself.
        let deadline = self.trace.started + self.timeout / 2;
        let raise = self.foresee_raise(EFFECTS_LEVEL);
        match within_grace(deadline, self.service.handle.raise_level(EFFECTS_LEVEL, deadline)).await? {
            Ok(()) => {
                if let Some(at) = raise {
                    self.observe_raise(EFFECTS_LEVEL, at, Cause::Write(operation));
                }
                Ok(())
            }
            Err(error @ WriteError::FeatureLevel { .. }) if matches!(operation, Operation::GrantLease(_)) => {
                Err(error.into())
            }
            // The feature level could not be raised, but run the operation anyway. Older builds accept the
            // operation, so it must keep working during an upgrade or while a member is down.
            Err(error) => {
                static WARNED: Once = Once::new();
                WARNED.call_once(|| {
                    tracing::warn!(%error, "cannot raise the feature level; lock waiters and sessions are authorized as at level 3");
                });
                Ok(())
            }
        }
    }

    /// Authorizes a denied lease grant again, and returns whether to retry it. The store requires the `write`
    /// permission for a grant if any role or token has changed since the grant was authorized.
    pub(super) async fn reauthorize_grant(&self, command: &mut Command) -> Result<bool, Error> {
        let Some(grant @ Operation::GrantLease(_)) = &command.operation else { return Ok(false) };
        if self.caller.predates_roles() || Instant::now() >= self.deadline() {
            return Ok(false);
        }
        command.caller = self.authorize_effects(grant).await?;
        Ok(true)
    }
}
