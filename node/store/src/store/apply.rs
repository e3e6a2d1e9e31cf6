//! Dispatch of operations, and the operations on single keys, sessions, roles and tokens.
//!
//! Every operation must be deterministic: it reads nothing but the applied state.

use std::sync::Arc;

use prost::Message;

use super::batch::{limit_reached, no_lease};
use super::{Store, system_tables};
use crate::access::Identity;
use crate::access::effects::Effects;
use crate::command::{
    AccessChanged, AddToken, Caller, ClearDone, CommandResult, Compact, Condition, ConditionKind, Delete,
    DeleteDone, Fence, Forbidden, Limit, Nothing, Operation, PreconditionFailed, Put, PutDone, PutRole,
    PutUser, RejectReason, Reply, RevokeTokens, SessionOpened, SetFeatureLevel, User,
};
use crate::error::{ApplyError, StoreError};
use crate::flush;
use crate::flush::frozen::wrong_guesses;
use crate::format::rows::{self, ChangeAt, TABLE_ROLES, TABLE_TOKENS, TABLE_USERS};
use crate::format::sizes;
use crate::level::{EFFECTS_LEVEL, FEATURE_LEVEL, SHARES_LEVEL};
use crate::mvcc::layers::{Resolved, Values};
use crate::mvcc::overlay::{ClearChange, Counters, OverlayRow, ROW_BYTES};
use crate::tables::lease_table::LeaseKind;
use crate::tables::quotas::{Footprint, Growth};
use crate::tables::shares::Claimant;
use crate::tables::space::Table;

impl Reply {
    /// Returns whether the reply is recorded for retries. A rejected request is evaluated again on every
    /// attempt.
    pub(crate) fn is_recorded(&self) -> bool {
        self.result.as_ref().is_some_and(|result| !result.is_rejection())
    }
}

impl Put {
    /// Returns whether this is a blind put, which can be applied without reading the previous value.
    pub(crate) fn is_blind(&self) -> bool {
        self.condition.is_none() && !self.want_previous && !self.keep_lease
    }
}

/// How long a periodic compaction by a client suspends the cluster's own compaction by revision count.
const CLIENT_COMPACTION_WINDOW_MS: u64 = 15 * 60_000;

impl Store {
    /// Returns the permission that the caller lacks for an operation that is about to be applied, if any.
    pub(crate) fn missing_permission(
        &self,
        caller: Option<&Caller>,
        operation: &Operation,
    ) -> Option<Forbidden> {
        let direct = self.access.missing_permission(&self.position, caller, operation);
        let has_effects = matches!(operation, Operation::RevokeLease(_) | Operation::ReleaseLock(_));
        if direct.is_some() || !has_effects || !self.checks_effects() {
            return direct;
        }

        // These operations also delete keys and release locks that they do not name.
        Effects::new(&self.leases.table, &self.access, &self.position, caller).check(operation).err()
    }

    /// Returns whether the cluster has reached [`EFFECTS_LEVEL`], the feature level from which a command's
    /// indirect effects are authorized.
    pub(crate) fn checks_effects(&self) -> bool {
        self.position.level() >= EFFECTS_LEVEL
    }

    pub(super) fn claimant<'a>(&self, name: &'a str) -> Claimant<'a> {
        Claimant { name, level: self.position.level() }
    }

    /// Applies an operation on behalf of `caller`.
    pub(crate) fn apply_operation(
        &mut self,
        index: u64,
        operation: &Operation,
        caller: Option<&Caller>,
        table_bytes_max: Option<u64>,
        fences: &[Fence],
    ) -> Result<Reply, ApplyError> {
        check_supported(index, operation)?;

        let token_id = caller.map_or("", |caller| &caller.token);
        let token_expiry_ms = caller.and_then(|caller| caller.token_expiry_ms(self.position.time_ms));
        let caller = Identity::of(caller);
        let is_full = |table| {
            table_bytes_max.is_some_and(|max| self.table_space.bytes_of(table, caller.name) as u64 >= max)
        };

        let result = match operation {
            _ if !fences.iter().all(|fence| self.leases.is_held_with(&fence.name, fence.token)) => {
                Ok(CommandResult::Rejection(RejectReason::LockLost.into()))
            }
            Operation::GrantLease(_) if is_full(Table::Leases) => Ok(limit_reached(Limit::Leases)),
            Operation::AcquireLock(_) if is_full(Table::Locks) => Ok(limit_reached(Limit::Locks)),
            Operation::Put(put) => self.put(index, put, caller),
            Operation::Delete(delete) => self.delete(delete),
            Operation::Increment(increment) => self.increment(index, increment, caller),
            Operation::Clear(_) => self.clear(),
            Operation::OpenSession(_) => self.open_session(index, caller),
            Operation::Compact(compact) => self.compact(compact),
            Operation::CompactKept(compact) => self.compact_kept(compact),
            Operation::PutPrefixRule(put) => self.put_prefix_rule(index, put),
            Operation::SetFeatureLevel(set) => Ok(self.set_feature_level(set)),
            Operation::Txn(txn) => self.run_txn(txn, caller),
            Operation::Bulk(bulk) => self.write_bulk(bulk),
            Operation::EtcdTxn(txn) => self.run_etcd_txn(txn, caller),
            Operation::DeleteRange(range) => self.delete_range(range),
            Operation::GrantLease(grant) => Ok(self.grant_lease(index, grant, caller)),
            Operation::KeepLease(keep) => Ok(self.keep_lease(keep, caller, token_expiry_ms)),
            Operation::KeepLeases(keep) => Ok(self.keep_leases(keep, caller, token_expiry_ms)),
            Operation::RevokeLease(revoke) => self.revoke_lease(revoke, caller),
            Operation::Expire(expire) => self.expire_due(expire),
            Operation::AcquireLock(acquire) => {
                self.acquire_lock(index, acquire, caller, token_id, token_expiry_ms)
            }
            Operation::ReleaseLock(release) => self.release_lock(release),
            Operation::PutRole(_)
            | Operation::AddToken(_)
            | Operation::RevokeTokens(_)
            | Operation::PutUser(_) => self.change_access(index, operation),
        };

        let result = result.map_err(|source| ApplyError::Store { index, source })?;
        Ok(Reply { result: Some(result), replayed: false })
    }

    /// Returns the newest change of a key, which may be a deletion.
    pub(crate) fn current(&self, key: &[u8], values: Values) -> Result<Option<Resolved>, StoreError> {
        self.layers.newest(key, u64::MAX, values)
    }

    /// Returns the newest change of a key that is about to get a value of length `after`, and adds the
    /// difference to `growth`.
    pub(super) fn read_to_change(
        &self,
        key: &[u8],
        values: Values,
        after: Option<usize>,
        growth: &mut Growth,
    ) -> Result<Option<Resolved>, StoreError> {
        if !self.prefixes.is_counted(key) {
            return self.current(key, values);
        }

        // A quota needs the length of the old value, even if the caller has no use for the value.
        let values = if values == Values::LeftOut { Values::Lengths } else { values };
        let current = self.current(key, values)?;

        let live = current.as_ref().filter(|row| row.is_live(self.position.last_clear));
        let before = live.map(|row| row.value.len());
        growth.add(&self.prefixes, key, Footprint::of_change(key, before, after));
        Ok(current)
    }

    /// Sets a key at the next revision. A rejected put changes nothing.
    pub(super) fn put(
        &mut self,
        index: u64,
        put: &Put,
        caller: Identity<'_>,
    ) -> Result<CommandResult, StoreError> {
        // Fast path: neither the command nor a quota needs the old value.
        if put.is_blind() && !self.prefixes.is_counted(&put.key) {
            let lease = match self.lease_for_put(index, put, caller) {
                Ok(lease) => lease,
                Err(rejected) => return Ok(rejected),
            };
            let revision = self.put_blind(put, lease);
            return Ok(CommandResult::Put(PutDone { revision, previous: None }));
        }

        // Read the key. The new row links to the last change, even if the key no longer exists.
        let values = Values::if_wanted(put.want_previous);
        let mut growth = Growth::default();
        let current = self.read_to_change(&put.key, values, Some(put.value.len()), &mut growth)?;
        let last_change = current.as_ref().map(Resolved::at).unwrap_or_default();
        let current = current.filter(|row| row.is_live(self.position.last_clear));

        if let Some(failed) = failed_precondition(put.condition.as_ref(), current.as_ref()) {
            return Ok(failed);
        }
        if let Err(rejected) = self.check_growth(&growth) {
            return Ok(rejected);
        }

        // This is the last check, because it grants the lease for a TTL if it passes.
        let lease = if put.keep_lease {
            current.as_ref().map_or(0, |row| row.lease)
        } else {
            match self.lease_for_put(index, put, caller) {
                Ok(lease) => lease,
                Err(rejected) => return Ok(rejected),
            }
        };

        let revision = self.position.revision + 1;
        let counters = match &current {
            Some(row) => Counters::Known { create_revision: row.create_revision, version: row.version + 1 },
            None => Counters::Known { create_revision: revision, version: 1 },
        };
        self.active.key_count.delta += i64::from(current.is_none());
        self.accounts.apply(&mut self.active.system, growth);
        let previous_len = current.as_ref().and_then(Resolved::value_len);
        self.insert_put(put, lease, counters, Some(last_change), previous_len);

        let previous = current.filter(|_| put.want_previous).map(Resolved::into_value);
        Ok(CommandResult::Put(PutDone { revision, previous }))
    }

    /// Returns the lease to attach the key to (0 for none), or the reply that rejects the put. For a put with
    /// a TTL, grants a lease whose number is `index`.
    fn lease_for_put(&mut self, index: u64, put: &Put, caller: Identity<'_>) -> Result<u64, CommandResult> {
        if put.lease == 0 && put.ttl_ms == 0 {
            return Ok(self.holder_lease(&put.key));
        }
        self.leases.check_key_limit(self.claimant(caller.name), 1).map_err(limit_reached)?;

        if put.ttl_ms == 0 {
            let is_usable = self.usable_lease(put.lease, caller).is_some();
            return if is_usable { Ok(put.lease) } else { Err(no_lease(put.lease)) };
        }

        self.leases.check_lease_limit(self.claimant(caller.name)).map_err(limit_reached)?;
        let now_ms = self.position.time_ms;
        let mut system = system_tables!(self);
        self.leases.grant(&mut system, now_ms, index, put.ttl_ms, LeaseKind::OfKey, caller.name);
        Ok(index)
    }

    /// Applies a put without reading the previous value, and returns its revision. Reads only the overlays
    /// (memtables).
    fn put_blind(&mut self, put: &Put, lease: u64) -> u64 {
        let revision = self.position.revision + 1;
        let last_clear = self.position.last_clear;

        // Find the key's newest unflushed change.
        let in_active = self.layers.active.newest(&put.key, u64::MAX);
        let newest = in_active.or_else(|| self.layers.frozen.as_ref()?.newest(&put.key, u64::MAX));
        let previous = newest.map(|(at, row)| row.at(at));

        // Derive the key's counters from that change, or defer them if they depend on the row store.
        let created = Counters::Known { create_revision: revision, version: 1 };
        let deferred =
            |guessed_new| Counters::Deferred { first: revision, delta: 1, floor: last_clear, guessed_new };
        let (counters, is_new) = match newest {
            Some((at, row)) if row.deleted || at <= last_clear => (created, true),
            Some((_, row)) => match row.counters {
                Counters::Known { create_revision, version } => {
                    (Counters::Known { create_revision, version: version + 1 }, false)
                }
                Counters::Deferred { first, delta, floor, .. } if in_active.is_some() => {
                    (Counters::Deferred { first, delta: delta + 1, floor, guessed_new: false }, false)
                }
                // Deferred counters cover only the puts in their own overlay, so they start again here.
                Counters::Deferred { .. } => (deferred(false), false),
            },
            // The row store has no live keys, so the key is known to be new.
            None if self.durable.live_keys == 0 || self.durable.position.revision <= last_clear => {
                (created, true)
            }
            // Guess that the key is new. The flush corrects the key count if it is not.
            None => (deferred(true), true),
        };

        self.active.key_count.delta += i64::from(is_new);
        let previous_len = newest.and_then(|(_, row)| row.value.len().try_into().ok());
        self.insert_put(put, lease, counters, previous, previous_len);
        revision
    }

    fn insert_put(
        &mut self,
        put: &Put,
        lease: u64,
        counters: Counters,
        previous: Option<ChangeAt>,
        previous_len: Option<u32>,
    ) {
        let row = OverlayRow {
            deleted: false,
            counters,
            previous,
            previous_len,
            shared: false,
            lease,
            nth: 0,
            content_type: put.content_type.clone(),
            value: self.active.arena.copy(&put.value),
        };
        self.insert(&put.key, row);
    }

    /// Adds a key's change to the memtable at the next revision.
    fn insert(&mut self, key: &[u8], row: OverlayRow) {
        let revision = self.position.revision + 1;
        let key = self.active.arena.copy(key);
        self.update_attachment(revision, &key, row.lease);
        self.insert_at(revision, key, row);
    }

    /// Attaches a key that was set at `revision` to `lease`. A lease of 0 detaches the key, as a deletion
    /// does.
    pub(crate) fn update_attachment(&mut self, revision: u64, key: &bytes::Bytes, lease: u64) {
        // There is nothing to detach while no key has a lease.
        if lease != 0 || !self.leases.has_no_keys() {
            let mut system = system_tables!(self);
            self.leases.update_key(&mut system, key, lease, revision, self.position.last_clear);
        }
    }

    /// Adds a change at the current or the next revision. The caller must have updated the key's lease. The
    /// changes of one revision must arrive in key order, as on disk, so that an interrupted watch can resume
    /// among them.
    pub(crate) fn insert_at(&mut self, revision: u64, key: bytes::Bytes, row: OverlayRow) {
        self.position.revision = revision;

        let content_type_len = row.content_type.as_ref().map_or(0, String::len);
        self.active.changes += 1;
        self.active.file_bytes += flush::file_bytes(key.len(), row.value.len());
        self.active.file_bytes_max += sizes::change(key.len(), row.value.len(), content_type_len, row.shared);
        self.active.row_bytes += ROW_BYTES + key.len() + row.value.len() + content_type_len;
        if matches!(row.counters, Counters::Deferred { guessed_new: true, .. }) {
            self.active.guesses.push(key.clone());
        }

        self.layers.active.insert(key, revision, row);
    }

    /// Deletes a key by writing a tombstone. Deleting an absent key creates no revision.
    fn delete(&mut self, delete: &Delete) -> Result<CommandResult, StoreError> {
        let values = Values::if_wanted(delete.want_previous);
        let mut growth = Growth::default();
        let current = self.read_to_change(&delete.key, values, None, &mut growth)?;
        let current = current.filter(|row| row.is_live(self.position.last_clear));

        if let Some(failed) = failed_precondition(delete.condition.as_ref(), current.as_ref()) {
            return Ok(failed);
        }
        let Some(row) = current else {
            let revision = self.position.revision;
            return Ok(CommandResult::Delete(DeleteDone { deleted: false, revision, previous: None }));
        };

        let tombstone = OverlayRow {
            deleted: true,
            counters: Counters::Known { create_revision: row.create_revision, version: row.version + 1 },
            previous: Some(row.at()),
            previous_len: row.value_len(),
            shared: false,
            lease: 0,
            nth: 0,
            content_type: None,
            value: bytes::Bytes::new(),
        };
        self.active.key_count.delta -= 1;
        self.accounts.apply(&mut self.active.system, growth);
        self.insert(&delete.key, tombstone);

        let revision = self.position.revision;
        let previous = delete.want_previous.then(|| row.into_value());
        Ok(CommandResult::Delete(DeleteDone { deleted: true, revision, previous }))
    }

    /// Deletes all keys by writing one marker that hides all older changes. Counting the deleted keys needs
    /// one lookup for each key that was set without a read (a blind put) since the last flush.
    fn clear(&mut self) -> Result<CommandResult, StoreError> {
        let deleted = self.count_live_keys()?;
        if deleted == 0 {
            return Ok(CommandResult::Clear(ClearDone { deleted, revision: self.position.revision }));
        }

        let revision = self.position.revision + 1;
        let clear = ClearChange { revision, deleted, previous: self.position.last_clear };
        self.position.revision = revision;
        self.position.last_clear = revision;

        self.active.clears.push(clear);
        self.layers.active.insert_clear(clear);
        self.active.changes += 1;
        self.active.row_bytes += ROW_BYTES;
        self.active.file_bytes_max += sizes::named_row(0);

        // No keys are left, in total or under any quota.
        self.active.key_count.record_clear();
        for prefix in self.prefixes.all().keys() {
            self.accounts.reset(&mut self.active.system, prefix);
        }

        Ok(CommandResult::Clear(ClearDone { deleted, revision }))
    }

    /// Returns the exact number of keys.
    fn count_live_keys(&self) -> Result<u64, StoreError> {
        let key_count = self.active.key_count;
        if key_count.has_clear() {
            return Ok(key_count.apply_to(0, 0));
        }

        // Neither memtable contains a clear (delete-all), so the same last clear applies to all keys that
        // were assumed to be new.
        let floor = self.position.last_clear;
        let beneath = match &self.frozen {
            None => self.durable.live_keys,
            Some(frozen) => frozen.count_live_keys(&*self.layers.row_store, self.durable.live_keys, floor)?,
        };

        let wrong = wrong_guesses(&self.active.guesses, floor, |key| self.layers.newest_beneath(key))?;
        Ok(key_count.apply_to(beneath, wrong))
    }

    /// Estimates the number of keys, assuming that every put that did not look up its key created that key.
    pub(crate) fn guess_live_keys(&self) -> u64 {
        let frozen = self.frozen.as_ref().map(|frozen| frozen.key_count).unwrap_or_default();
        self.active.key_count.apply_to(frozen.apply_to(self.durable.live_keys, 0), 0)
    }

    fn open_session(&mut self, index: u64, caller: Identity<'_>) -> Result<CommandResult, StoreError> {
        let claimant = self.claimant(caller.name);

        // From `SHARES_LEVEL`, the caller's share of the table replaces this quota.
        let has_quota = (EFFECTS_LEVEL..SHARES_LEVEL).contains(&claimant.level)
            && !self.access.rights_of(caller).is_admin();

        let mut system = system_tables!(self);
        // The log entry's index becomes the session's number, because it is unique and the same on every
        // node.
        let opened =
            self.sessions.open_session(&mut system, self.position.time_ms, index, claimant, has_quota)?;

        Ok(if opened {
            CommandResult::SessionOpened(SessionOpened { session: index })
        } else {
            CommandResult::ReplyTableFull(Nothing {})
        })
    }

    pub(super) fn compact(&mut self, compact: &Compact) -> Result<CommandResult, StoreError> {
        // The compacted revision never decreases. Later flushes remove the rows.
        let revision = compact.revision.min(self.position.revision).max(self.position.compacted);
        self.position.compacted = revision;
        if compact.is_regular {
            self.position.client_compacts_until_ms = self.position.time_ms + CLIENT_COMPACTION_WINDOW_MS;
        }

        self.trim_timeline()?;
        Ok(CommandResult::Compacted(Compact::at(revision)))
    }

    /// Applies a change to roles, tokens or users.
    fn change_access(&mut self, index: u64, operation: &Operation) -> Result<CommandResult, StoreError> {
        let if_access = match operation {
            Operation::PutRole(put) => put.if_access,
            Operation::PutUser(put) => put.if_access,
            _ => None,
        };
        if if_access.is_some_and(|expected| expected != self.position.access) {
            return Ok(CommandResult::PreconditionFailed(PreconditionFailed::default()));
        }

        let outcome = match operation {
            Operation::PutRole(put) => self.put_role(put).map(u64::from),
            Operation::AddToken(add) => self.add_token(index, add).map(|()| 0),
            Operation::RevokeTokens(revoke) => Ok(self.revoke_tokens(revoke)?),
            Operation::PutUser(PutUser { name, user: Some(user), .. }) => {
                self.put_user(index, name, user).map(u64::from)
            }
            Operation::PutUser(PutUser { name, user: None, .. }) => Ok(u64::from(self.remove_user(name)?)),
            _ => Ok(0),
        };
        let existed = match outcome {
            Ok(existed) => existed,
            Err(limit) => return Ok(limit_reached(limit)),
        };

        // Commands that were authorized before this entry are authorized again when they are applied.
        self.position.access = index;
        Ok(CommandResult::AccessChanged(AccessChanged { existed }))
    }

    /// Sets or removes a role, and returns whether it existed.
    fn put_role(&mut self, put: &PutRole) -> Result<bool, Limit> {
        let (existed, role) = Arc::make_mut(&mut self.access).put_role(put)?;

        let key = rows::row_key(TABLE_ROLES, put.name.as_bytes());
        match role {
            Some(role) => self.active.system.put(key, role.encode_to_vec().into(), false),
            None => self.active.system.delete(key),
        }
        Ok(existed)
    }

    /// Adds a token, and removes those that expired long ago.
    fn add_token(&mut self, index: u64, add: &AddToken) -> Result<(), Limit> {
        let now_ms = self.position.time_ms;
        let added_at = self.checks_effects().then_some(index);
        let (token, removed) = Arc::make_mut(&mut self.access).add_token(add, now_ms, added_at)?;

        for id in removed {
            self.active.system.delete(rows::row_key(TABLE_TOKENS, id.as_bytes()));
        }
        let key = rows::row_key(TABLE_TOKENS, add.id.as_bytes());
        self.active.system.put(key, token.encode_to_vec().into(), false);
        Ok(())
    }

    /// Revokes tokens, and returns their number.
    fn revoke_tokens(&mut self, revoke: &RevokeTokens) -> Result<u64, StoreError> {
        let revoked = Arc::make_mut(&mut self.access).revoke_tokens(revoke);
        for (id, _) in &revoked {
            self.active.system.delete(rows::row_key(TABLE_TOKENS, id.as_bytes()));
        }

        // Close the caller's sessions if it has no valid token left and is not a user. All tokens that one
        // entry revokes belong to the same caller.
        if let Some((_, token)) = revoked.first()
            && self.checks_effects()
            && self.access.valid_tokens(&token.name, self.position.time_ms).next().is_none()
            && !self.access.users().contains_key(&token.name)
        {
            self.close_sessions_of(&token.name)?;
        }
        Ok(revoked.len() as u64)
    }

    /// Adds a user or replaces its password, and returns whether it existed.
    fn put_user(&mut self, index: u64, name: &str, user: &User) -> Result<bool, Limit> {
        let user = User { hash: user.hash.clone(), set_at: index };
        let row = user.encode_to_vec().into();
        let existed = Arc::make_mut(&mut self.access).put_user(name, user)?;

        self.active.system.put(rows::row_key(TABLE_USERS, name.as_bytes()), row, false);
        Ok(existed)
    }

    /// Removes a user with its memberships, tokens and sessions, and returns whether it existed.
    fn remove_user(&mut self, name: &str) -> Result<bool, StoreError> {
        let access = Arc::make_mut(&mut self.access);
        let system = &mut self.active.system;

        let (existed, changed_roles) = access.remove_user(name);
        system.delete(rows::row_key(TABLE_USERS, name.as_bytes()));
        for (role_name, role) in changed_roles {
            let key = rows::row_key(TABLE_ROLES, role_name.as_bytes());
            system.put(key, role.encode_to_vec().into(), false);
        }

        let all_tokens = RevokeTokens { id: String::new(), name: name.to_owned() };
        for (id, _) in access.revoke_tokens(&all_tokens) {
            system.delete(rows::row_key(TABLE_TOKENS, id.as_bytes()));
        }

        self.close_sessions_of(name)?;
        Ok(existed)
    }

    fn close_sessions_of(&mut self, name: &str) -> Result<(), StoreError> {
        let mut system = system_tables!(self);
        self.sessions.close_all_of(&mut system, name)
    }

    fn set_feature_level(&mut self, set: &SetFeatureLevel) -> CommandResult {
        let level = set.level.max(self.position.feature_level);
        self.position.feature_level = level;
        CommandResult::FeatureLevel(SetFeatureLevel { level })
    }
}

/// Fails if this build cannot apply an operation. That stops the node: a rejection would make it diverge from
/// newer builds.
fn check_supported(index: u64, operation: &Operation) -> Result<(), ApplyError> {
    match operation {
        Operation::Put(Put { condition: Some(condition), .. })
        | Operation::Delete(Delete { condition: Some(condition), .. })
            if condition.kind.is_none() =>
        {
            Err(ApplyError::Unknown { index, what: "a condition" })
        }
        Operation::EtcdTxn(txn) if !txn.is_known() => Err(ApplyError::Unknown { index, what: "a step" }),
        Operation::SetFeatureLevel(SetFeatureLevel { level }) if *level > FEATURE_LEVEL => {
            Err(ApplyError::FeatureLevel { index, level: *level, known: FEATURE_LEVEL })
        }
        _ => Ok(()),
    }
}

/// Returns the reply for a failed precondition, or `None` if the condition holds.
fn failed_precondition(condition: Option<&Condition>, current: Option<&Resolved>) -> Option<CommandResult> {
    let holds = match condition.and_then(|condition| condition.kind.as_ref()) {
        None => true,
        Some(ConditionKind::Revision(revision)) => current.is_some_and(|row| row.revision == *revision),
        Some(ConditionKind::Exists(_)) => current.is_some(),
        Some(ConditionKind::Absent(_)) => current.is_none(),
    };

    let current_revision = current.map_or(0, |row| row.revision);
    (!holds).then_some(CommandResult::PreconditionFailed(PreconditionFailed { current_revision }))
}
