//! Authorization of indirect effects: keys and locks that an operation changes without naming them.
//!
//! From [`EFFECTS_LEVEL`] on, the store enforces these rules when it applies an entry:
//!
//! - Revoking a lease or releasing a lock needs `write` on every key that it deletes, and `lock` on every other caller's lock
//!   that it releases.
//! - A waiter gets a lock only while the token that it presented is valid.
//! - `lock` alone is enough to grant a lease.
//! - A caller holds at most half of the sessions that other callers leave free, and they close when its last token is revoked.
//!
//! Below that level, entries are applied exactly as older builds apply them. The node that receives a request then calls
//! [`View::check_effects`] itself, and raises the level if [`View::needs_effects_level`] says that this is not enough.

use std::sync::Arc;

use bytes::Bytes;

use crate::access::{ALL, Access, Over, Rights};
use crate::command::{Caller, Can, Forbidden, Operation, ReleaseLock};
use crate::lease_table::{Place, Table};
use crate::position::{EFFECTS_LEVEL, Position};
use crate::reader::View;
use crate::store::Store;

impl View {
    /// Checks the indirect effects that an operation would have in this state.
    pub fn check_effects(&self, caller: Option<&Caller>, operation: &Operation) -> Result<(), Forbidden> {
        Effects::new(&self.state.table, self.access(), &self.state.position, caller).check(operation)
    }

    /// Returns whether an operation that passed [`View::check_effects`] is authorized correctly only from [`EFFECTS_LEVEL`] on.
    pub fn needs_effects_level(&self, caller: Option<&Caller>, operation: &Operation) -> bool {
        let (table, access, position) = (&self.state.table, self.access(), &self.state.position);
        if position.level() >= EFFECTS_LEVEL {
            return false;
        }
        let effects = Effects::new(table, access, position, caller);
        let may_write = |over| effects.rights.check(Can::Write, over).is_ok();
        match operation {
            // A queue entry below this level records only the name, which identifies the token as long as there is just one.
            Operation::AcquireLock(asked) if asked.wait_ms > 0 && !access.anonymous().is_admin() => caller
                .is_some_and(|caller| {
                    let is_other = |id: &str| !caller.token.is_empty() && id != caller.token;
                    access.valid_tokens(&caller.name, position.time_ms).any(|(id, _)| is_other(id))
                }),
            Operation::AddToken(add) if !access.anonymous().is_admin() => table.is_waiting(&add.name),
            // Until the release is applied, the holder can attach keys, and a waiter can become the holder.
            Operation::ReleaseLock(release) => {
                table.place(&release.name, release.token).is_some_and(|place| {
                    let may_delete_more = if place.owns_lease(release.token) {
                        !may_write(ALL)
                    } else {
                        !place.key.is_empty()
                            && effects.rights.check(Can::Write, Over::One(&place.key)).is_err()
                    };
                    place.owner != effects.name && may_delete_more
                })
            }
            // An entry without a caller is always authorized again when it is applied.
            Operation::GrantLease(_) => caller.is_none() && !may_write(Over::Any),
            Operation::OpenSession(_) => {
                !effects.rights.is_admin() && 2 * self.stats().sessions >= self.stats().session_limit
            }
            _ => false,
        }
    }
}

impl Store {
    /// Returns the permission that the caller lacks for an operation that is about to be applied, if any.
    pub(crate) fn missing_permission(
        &self,
        caller: Option<&Caller>,
        operation: &Operation,
    ) -> Option<Forbidden> {
        let direct = self.access.refuses(&self.position, caller, operation);
        let has_effects = matches!(operation, Operation::RevokeLease(_) | Operation::ReleaseLock(_));
        if direct.is_some() || !has_effects || !self.checks_effects() {
            return direct;
        }
        Effects::new(&self.leases.table, &self.access, &self.position, caller).check(operation).err()
    }

    /// Returns whether the cluster has reached [`EFFECTS_LEVEL`].
    pub(crate) fn checks_effects(&self) -> bool {
        self.position.level() >= EFFECTS_LEVEL
    }
}

/// A caller and the state in which its operation takes effect.
struct Effects<'a> {
    table: &'a Table,
    access: &'a Access,
    last_clear: u64,
    /// Empty for an anonymous caller.
    name: &'a str,
    rights: Arc<Rights>,
}

impl<'a> Effects<'a> {
    fn new(table: &'a Table, access: &'a Access, position: &Position, caller: Option<&'a Caller>) -> Self {
        let name = caller.map_or("", |caller| &caller.name);
        let rights = access.current_rights(caller, position.time_ms);
        Effects { table, access, last_clear: position.last_clear, name, rights }
    }

    fn check(&self, operation: &Operation) -> Result<(), Forbidden> {
        match operation {
            _ if self.rights.is_admin() => Ok(()),
            Operation::RevokeLease(revoke) => self.check_revoke(revoke.lease),
            Operation::ReleaseLock(release) => self.check_release(release),
            _ => Ok(()),
        }
    }

    /// Passes a lease that the caller may not use: the store reports it as missing, and a 403 would reveal that it exists.
    fn check_revoke(&self, number: u64) -> Result<(), Forbidden> {
        let Some(lease) = self.table.lease(number).filter(|lease| !lease.ended) else { return Ok(()) };
        let is_own = !lease.owner.is_empty() && lease.owner == self.name;
        if is_own || self.access.rights_of(self.name).is_admin() {
            self.check_deleted(self.table.keys_of(number, self.last_clear))?;
        } else if !lease.owner.is_empty() {
            return Ok(());
        }
        if is_own { Ok(()) } else { self.check_released(number) }
    }

    fn check_release(&self, release: &ReleaseLock) -> Result<(), Forbidden> {
        let Some(place) = self.table.place(&release.name, release.token).filter(|place| place.held) else {
            return Ok(());
        };
        if !place.owns_lease(release.token) {
            return self.check_deleted(self.shown_key(place).into_iter());
        }
        self.check_deleted(self.table.keys_of(place.lease, self.last_clear))?;
        if !place.owner.is_empty() && place.owner == self.name {
            return Ok(());
        }
        self.check_released(place.lease)
    }

    /// Returns the key that shows the holder, unless it was overwritten or deleted since.
    fn shown_key(&self, place: Place) -> Option<Bytes> {
        let attached = self.table.attached(place.lease, &place.key)?;
        (attached > self.last_clear).then_some(place.key)
    }

    fn check_deleted(&self, mut keys: impl Iterator<Item = Bytes>) -> Result<(), Forbidden> {
        if self.rights.check(Can::Write, ALL).is_ok() {
            return Ok(());
        }
        keys.try_for_each(|key| self.check_without_disclosure(Can::Write, &key))
    }

    fn check_released(&self, lease: u64) -> Result<(), Forbidden> {
        self.table.places_of(lease).try_for_each(|(_, name)| self.check_without_disclosure(Can::Lock, &name))
    }

    /// The error names the key or lock only if the caller may read it.
    fn check_without_disclosure(&self, can: Can, name: &[u8]) -> Result<(), Forbidden> {
        self.rights.check(can, Over::One(name)).map_err(|missing| {
            let may_read = self.rights.check(Can::Read, Over::One(name)).is_ok();
            if may_read { missing } else { Forbidden::undisclosed(can) }
        })
    }
}
