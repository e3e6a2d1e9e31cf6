//! Authorization of a request's [indirect effects](crate::access::effects) through leases and locks, by the
//! node that receives the request. Only clusters below [`EFFECTS_LEVEL`] need it.

use super::view::View;
use crate::access::effects::Effects;
use crate::access::{ALL, Scope};
use crate::command::{Caller, Forbidden, Operation, Permission};
use crate::level::EFFECTS_LEVEL;

impl View {
    /// Authorizes the indirect effects through leases and locks that an operation would have in this state.
    pub fn check_effects(&self, caller: Option<&Caller>, operation: &Operation) -> Result<(), Forbidden> {
        Effects::new(&self.state.table, self.access(), &self.state.position, caller).check(operation)
    }

    /// Fails if the owner of a lease may no longer write its keys or hold its locks. Renewing it would then
    /// keep them from others.
    pub fn check_renewal(&self, caller: Option<&Caller>, lease: u64) -> Result<(), Forbidden> {
        Effects::new(&self.state.table, self.access(), &self.state.position, caller).check_renewal(lease)
    }

    /// Returns whether an operation that passed [`View::check_effects`] needs the cluster at feature level
    /// [`EFFECTS_LEVEL`], because only then does the store correctly authorize its indirect effects through
    /// leases, locks and sessions.
    pub fn needs_effects_level(&self, caller: Option<&Caller>, operation: &Operation) -> bool {
        let position = &self.state.position;
        if position.level() >= EFFECTS_LEVEL {
            return false;
        }

        let table = &self.state.table;
        let access = self.access();
        let effects = Effects::new(table, access, position, caller);
        let may_write = |over| effects.rights.check(Permission::Write, over).is_ok();

        match operation {
            // Below `EFFECTS_LEVEL`, a lock request records only the caller's name, which identifies the
            // access token only while the caller has just one.
            Operation::AcquireLock(acquire) if acquire.wait_ms > 0 && !access.anonymous().is_admin() => {
                caller.is_some_and(|caller| {
                    let is_other = |id: &str| !caller.token.is_empty() && id != caller.token;
                    access.valid_tokens(&caller.name, position.time_ms).any(|(id, _)| is_other(id))
                })
            }
            // A second token would make it ambiguous which one a waiting request has presented.
            Operation::AddToken(add) if !access.anonymous().is_admin() => table.is_waiting(&add.name),
            // Until the lock's release is applied, the holder can attach keys to its lease, and a lock waiter
            // can become the holder.
            Operation::ReleaseLock(release) => {
                table.request(&release.name, release.token).is_some_and(|request| {
                    let may_delete_more = if request.owns_lease(release.token) {
                        !may_write(ALL)
                    } else {
                        !request.key.is_empty()
                            && effects.rights.check(Permission::Write, Scope::One(&request.key)).is_err()
                    };
                    request.owner != effects.caller.name && may_delete_more
                })
            }
            // A log entry that names no caller is always authorized again when it is applied.
            Operation::GrantLease(_) => caller.is_none() && !may_write(Scope::Any),
            // A caller's sessions are limited only from `EFFECTS_LEVEL`, which matters once half of all
            // sessions are in use.
            Operation::OpenSession(_) => {
                !effects.rights.is_admin() && 2 * self.stats().sessions >= self.stats().session_limit
            }
            _ => false,
        }
    }
}
