//! Operations on leases and locks, including their effects on keys.

use super::Store;
use super::batch::{Staged, Staging, met, no_lease, small_tables_and_leases};
use crate::access::Over;
use crate::command::{
    AcquireLock, Answer, Can, Expire, Expired, GrantLease, KeepLease, LeaseEnded, LeaseLasts, LockBusy,
    LockPlace, LockReleased, ReleaseLock, RevokeLease, Unfit,
};
use crate::error::StoreError;
use crate::tables::lease_table::{Lease, LeaseKind, Place};
use crate::tables::leases::Due;

impl Store {
    pub(crate) fn grant_lease(&mut self, index: u64, grant: &GrantLease, by: &str) -> Answer {
        let lease = if grant.number == 0 { index } else { grant.number };
        if self.leases.table.lease(lease).is_some() {
            return Answer::Refused(Unfit::LeaseExists.into());
        }
        if let Err(limit) = self.leases.room_for_lease() {
            return met(limit);
        }
        let now_ms = self.position.time_ms;
        let (mut small, leases) = small_tables_and_leases!(self);
        leases.grant(&mut small, now_ms, lease, grant.ttl_ms, (LeaseKind::Granted, by));
        Answer::LeaseLasts(LeaseLasts { lease, ttl_ms: grant.ttl_ms })
    }

    /// Whether a caller may use a lease: its own, or one that has no owner yet if the caller may write all its keys.
    fn may_use(&self, number: u64, owner: &str, by: &str) -> bool {
        if !owner.is_empty() && owner == by {
            return true;
        }
        let (rights, last_clear) = (self.access.rights_of(by), self.position.last_clear);
        rights.is_admin()
            || owner.is_empty()
                && (self.leases.attached(number, usize::MAX).iter())
                    .filter(|(_, revision)| *revision > last_clear)
                    .all(|(key, _)| rights.check(Can::Write, Over::One(key)).is_ok())
    }

    /// A lease that keys and locks of this caller may use.
    pub(crate) fn usable_lease(&self, number: u64, by: &str) -> Option<Lease> {
        self.leases.usable(number).filter(|lease| self.may_use(number, &lease.owner, by))
    }

    pub(crate) fn keep_lease(&mut self, keep: &KeepLease, by: &str) -> Answer {
        let (now_ms, lease) = (self.position.time_ms, keep.lease);
        let Some(found) = self.leases.living(lease).filter(|found| self.may_use(lease, &found.owner, by))
        else {
            return no_lease(lease);
        };
        let lasts = LeaseLasts { lease, ttl_ms: found.ttl_ms };
        let (mut small, leases) = small_tables_and_leases!(self);
        leases.keep(&mut small, now_ms, lease, found, by);
        Answer::LeaseLasts(lasts)
    }

    pub(crate) fn revoke_lease(&mut self, revoke: &RevokeLease, by: &str) -> Result<Answer, StoreError> {
        let lease = revoke.lease;
        if !self.leases.living(lease).is_some_and(|found| self.may_use(lease, &found.owner, by)) {
            return Ok(no_lease(lease));
        }
        let mut staged = Staging::new();
        self.end_lease(lease, &mut (revoke.keys_max as usize), &mut staged);
        let deleted = self.write_staged(staged)?.len() as u64;
        Ok(Answer::LeaseEnded(LeaseEnded { lease, deleted, revision: self.position.revision }))
    }

    /// Ends, in order, everything that is due at the time of the entry.
    pub(crate) fn expire_due(&mut self, expire: &Expire) -> Result<Answer, StoreError> {
        let now_ms = self.position.time_ms;
        let limit = expire.limit as usize;
        let (mut staged, mut room, mut ended) = (Staging::new(), limit, 0);
        while ended < limit {
            match self.leases.first_due(now_ms) {
                None => break,
                Some(Due::Wait(token)) => self.give_up_place(token, &mut staged),
                Some(Due::Lease(lease)) => {
                    if !self.end_lease(lease, &mut room, &mut staged) {
                        break;
                    }
                }
            }
            ended += 1;
        }
        let deleted = self.write_staged(staged)?.len() as u64;
        let (ended, revision) = (ended as u64, self.position.revision);
        Ok(Answer::Expired(Expired { ended, deleted, revision }))
    }

    /// Ends a lease with its locks and keys, as far as `room` allows. Returns whether the lease is gone completely.
    fn end_lease(&mut self, lease: u64, room: &mut usize, staged: &mut Staging) -> bool {
        let last_clear = self.position.last_clear;
        let mut attached = self.leases.attached(lease, room.saturating_add(1));
        let is_whole = attached.len() <= *room;
        attached.truncate(*room);
        *room -= attached.len();
        for (key, revision) in attached {
            if revision > last_clear {
                // A key that is about to be set belongs to the lease that it then gets.
                match staged.get(&key) {
                    Some(Staged::Put { lease: next, .. }) if *next != lease => {}
                    _ => drop(staged.insert(key, Staged::Delete)),
                }
            } else {
                let (mut small, leases) = small_tables_and_leases!(self);
                leases.detach(&mut small, &key, last_clear);
            }
        }
        let (mut small, leases) = small_tables_and_leases!(self);
        if is_whole {
            leases.drop_lease(&mut small, lease);
        } else {
            leases.become_ended(&mut small, lease);
        }
        // Its locks are released at once, however many keys are left.
        self.give_up_places_of(lease, staged);
        is_whole
    }

    /// Gives up all places that end with a lease. Waiting places go first, so that none of them gets the lock.
    fn give_up_places_of(&mut self, lease: u64, staged: &mut Staging) {
        let tokens = self.leases.tokens_of(lease).into_iter();
        let (held, waiting): (Vec<u64>, Vec<u64>) = tokens.partition(|token| self.leases.is_held(*token));
        for token in waiting.into_iter().chain(held) {
            self.give_up_place(token, staged);
        }
    }

    pub(crate) fn acquire_lock(
        &mut self,
        index: u64,
        asked: &AcquireLock,
        by: &str,
        token_id: &str,
    ) -> Result<Answer, StoreError> {
        let ttl_ms = match asked.lease {
            0 => asked.ttl_ms,
            lease => match self.usable_lease(lease, by) {
                Some(lease) => lease.ttl_ms,
                None => return Ok(no_lease(lease)),
            },
        };
        let ahead = self.leases.table.queue_length(&asked.name);
        if let (0, Some((token, _))) = (asked.wait_ms, self.leases.holder(&asked.name)) {
            return Ok(Answer::LockBusy(LockBusy { token }));
        }
        // An older build would not store the ID, and the members would later disagree about the waiter.
        let token_id = if self.checks_effects() { token_id.to_owned() } else { String::new() };
        let place = Place { ttl_ms, token_id, ..Place::asked(asked, index, self.position.time_ms, by) };
        if let Err(limit) = self.leases.room_for_place(&place) {
            return Ok(met(limit));
        }
        let lease = place.lease;
        let (mut small, leases) = small_tables_and_leases!(self);
        leases.add_place(&mut small, index, place.clone());
        let mut staged = Staging::new();
        if ahead == 0 {
            self.hold_lock(index, place, &mut staged);
        }
        self.write_staged(staged)?;
        let revision = self.position.revision;
        Ok(Answer::LockPlace(LockPlace { token: index, lease, ttl_ms, ahead, revision }))
    }

    pub(crate) fn release_lock(&mut self, release: &ReleaseLock) -> Result<Answer, StoreError> {
        let token = release.token;
        let released = self.leases.lock_of(token).is_some_and(|name| name == release.name);
        let held = released && self.leases.holder(&release.name).is_some_and(|(first, _)| first == token);
        let mut staged = Staging::new();
        if released {
            self.give_up_place(token, &mut staged);
        }
        self.write_staged(staged)?;
        Ok(Answer::LockReleased(LockReleased { released, held, revision: self.position.revision }))
    }

    /// Removes a place. If it held the lock, the next place gets it.
    fn give_up_place(&mut self, token: u64, staged: &mut Staging) {
        let (mut small, leases) = small_tables_and_leases!(self);
        let Some(place) = leases.remove_place(&mut small, token) else { return };
        if !place.held {
            return;
        }
        if !place.key.is_empty() && self.is_shown(&place, staged) {
            staged.insert(place.key.clone(), Staged::Delete);
        }
        if place.owns_lease(token) && self.leases.living(token).is_some() {
            self.end_own_lease(token, &place, staged);
            self.give_up_places_of(token, staged);
        }
        while let Some((next, place)) = self.leases.holder(&place.name).filter(|(_, next)| !next.held) {
            if self.access.may_hold(next, &place, self.position.time_ms) {
                return self.hold_lock(next, place, staged);
            }
            let (mut small, leases) = small_tables_and_leases!(self);
            leases.remove_place(&mut small, next); // the right was taken from it while it waited
        }
    }

    /// Ends the lease that belonged to a lock itself. If it has no keys except the one that shows the lock, it is removed
    /// at once.
    fn end_own_lease(&mut self, lease: u64, place: &Place, staged: &mut Staging) {
        let last_clear = self.position.last_clear;
        let attached = self.leases.attached(lease, 2);
        let has_others = attached.iter().any(|(key, _)| *key != place.key);
        let (mut small, leases) = small_tables_and_leases!(self);
        if !has_others {
            // If the key is about to be deleted, it is detached then.
            if !attached.is_empty() && !matches!(staged.get(&place.key), Some(Staged::Delete)) {
                leases.detach(&mut small, &place.key, last_clear);
            }
            leases.drop_lease(&mut small, lease);
        } else {
            leases.become_ended(&mut small, lease);
        }
    }

    /// Whether the key that shows the lock currently shows this place, including planned changes.
    fn is_shown(&self, place: &Place, staged: &Staging) -> bool {
        match staged.get(&place.key) {
            Some(Staged::Put { lease, .. }) => *lease == place.lease,
            Some(Staged::Delete) => false,
            None => self.leases.lease_of(&place.key, self.position.last_clear) == Some(place.lease),
        }
    }

    /// The place is the first in its queue, so it now holds the lock.
    fn hold_lock(&mut self, token: u64, place: Place, staged: &mut Staging) {
        let now_ms = self.position.time_ms;
        let (mut small, leases) = small_tables_and_leases!(self);
        if place.owns_lease(token) {
            leases.grant(&mut small, now_ms, token, place.ttl_ms, (LeaseKind::OfLock, &place.owner));
        }
        leases.hold(&mut small, now_ms, token, place.clone());
        if !place.key.is_empty() {
            let Place { key, value, lease, .. } = place;
            staged.insert(key, Staged::Put { value, content_type: None, lease });
        }
    }
}
