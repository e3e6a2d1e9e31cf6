//! Operations that change several keys at once (transactions, range deletions, ends of leases), and leases and locks
//! themselves.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Model;
use crate::command::{
    AcquireLock, Answer, Can, Expired, LeaseEnded, LeaseLasts, Limit, LimitMet, LockBusy, LockPlace,
    LockReleased, NoLease, Operation, RangeDeleted, TXN_RESULT_BYTES_MAX, Txn, TxnDone, TxnGot, TxnItem,
    TxnItems, TxnOpKind, TxnRefused, TxnResultKind, TxnTest, Unfit, Value,
};
use crate::store::txn::{results, value_holds};

/// A lease.
#[derive(Debug, Clone, PartialEq)]
pub struct ModelLease {
    /// Its duration, in milliseconds of cluster time.
    pub ttl_ms: u64,
    /// When it is due, in milliseconds of cluster time.
    pub deadline_ms: u64,
    /// It ends with its last key.
    pub of_key: bool,
    /// It has ended, but some keys are left.
    pub ended: bool,
    /// The name that it belongs to; empty: none yet.
    pub owner: String,
    /// The keys with the revisions at which they were attached. A later clear makes an attachment void.
    pub keys: BTreeMap<Bytes, u64>,
}

/// A place in a lock's queue.
#[derive(Debug, Clone, PartialEq)]
pub struct ModelPlace {
    /// The lease that it ends with.
    pub lease: u64,
    /// The duration of that lease.
    pub ttl_ms: u64,
    /// When it leaves the queue.
    pub wait_until_ms: u64,
    /// The key that shows the holder.
    pub key: Bytes,
    /// The value of that key.
    pub value: Bytes,
    /// It is first in the queue, and holds the lock.
    pub held: bool,
    /// The name that asked for it.
    pub owner: String,
    /// The ID of the access token that the owner presented; empty: unknown.
    pub token_id: String,
}

/// The new value, content type and lease of a key; `None`: it is deleted.
pub(super) type New = Option<(Bytes, Option<String>, u64)>;

impl Model {
    pub(super) fn operate_several(&mut self, index: u64, operation: &Operation, by: &str) -> Answer {
        match operation {
            Operation::Txn(txn) => self.txn(txn, by),
            Operation::Steps(steps) => self.steps(steps, by),
            Operation::DeleteRange(range) => {
                let in_range = |key: &&Bytes| range.end.as_ref().is_none_or(|end| *key < end);
                let keys: Vec<Bytes> = self
                    .keys
                    .range(range.start.clone()..)
                    .map(|(key, _)| key)
                    .take_while(in_range)
                    .cloned()
                    .collect();
                let next = keys.get(range.limit as usize).cloned();
                let news = keys.into_iter().take(range.limit as usize).map(|key| (key, None)).collect();
                let deleted = self.write(news).len() as u64;
                Answer::RangeDeleted(RangeDeleted { deleted, next, revision: self.revision })
            }
            Operation::GrantLease(grant) => {
                let lease = if grant.number == 0 { index } else { grant.number };
                if self.leases.contains_key(&lease) {
                    return Answer::Refused(Unfit::LeaseExists.into());
                }
                match self.begin_lease(lease, grant.ttl_ms, false, by) {
                    Ok(()) => Answer::LeaseLasts(LeaseLasts { lease, ttl_ms: grant.ttl_ms }),
                    Err(limit) => met(limit),
                }
            }
            Operation::KeepLease(keep) => {
                let (now_ms, is_owned) = (self.time_ms, self.may_use(keep.lease, by));
                match self.leases.get_mut(&keep.lease).filter(|lease| is_owned && !lease.ended) {
                    Some(lease) => {
                        if lease.owner.is_empty() {
                            lease.owner = by.to_owned();
                        }
                        lease.deadline_ms = now_ms + lease.ttl_ms;
                        Answer::LeaseLasts(LeaseLasts { lease: keep.lease, ttl_ms: lease.ttl_ms })
                    }
                    None => no_lease(keep.lease, ""),
                }
            }
            Operation::RevokeLease(revoke) => {
                if !self.lives(revoke.lease) || !self.may_use(revoke.lease, by) {
                    return no_lease(revoke.lease, "");
                }
                let mut news = BTreeMap::new();
                self.end_lease(revoke.lease, &mut (revoke.keys_max as usize), &mut news);
                let deleted = self.write(news).len() as u64;
                Answer::LeaseEnded(LeaseEnded { lease: revoke.lease, deleted, revision: self.revision })
            }
            Operation::Expire(expire) => {
                let (mut news, mut room, mut ended) = (BTreeMap::new(), expire.limit as usize, 0);
                while ended < u64::from(expire.limit) {
                    match self.first_due() {
                        None => break,
                        Some((is_wait, number)) if is_wait => self.leave_queue(number, &mut news),
                        Some((_, lease)) => {
                            if !self.end_lease(lease, &mut room, &mut news) {
                                break;
                            }
                        }
                    }
                    ended += 1;
                }
                let deleted = self.write(news).len() as u64;
                Answer::Expired(Expired { ended, deleted, revision: self.revision })
            }
            Operation::AcquireLock(asked) => self.acquire(index, asked, by),
            Operation::ReleaseLock(release) => {
                let queue = self.locks.get(&release.name);
                let released = queue.is_some_and(|queue| queue.contains_key(&release.token));
                let held = released && self.holder(&release.name) == Some(release.token);
                let mut news = BTreeMap::new();
                if released {
                    self.leave_queue(release.token, &mut news);
                }
                self.write(news);
                Answer::LockReleased(LockReleased { released, held, revision: self.revision })
            }
            other => panic!("{other:?} changes one thing"),
        }
    }

    /// The first thing that is due: whether it is a wait, and its number.
    fn first_due(&self) -> Option<(bool, u64)> {
        let leases = self.leases.iter().map(|(number, lease)| (lease.deadline_ms, false, *number));
        let waits = self.locks.values().flat_map(|queue| queue.iter().skip(1));
        let waits = waits.map(|(token, place)| (place.wait_until_ms, true, *token));
        let first = leases.chain(waits).min().filter(|(due_ms, ..)| *due_ms <= self.time_ms);
        first.map(|(_, is_wait, number)| (is_wait, number))
    }

    fn lives(&self, lease: u64) -> bool {
        self.leases.get(&lease).is_some_and(|lease| !lease.ended)
    }

    fn may_use(&self, lease: u64, by: &str) -> bool {
        let may_write = |lease: &ModelLease| {
            let mut keys = lease.keys.iter().filter(|(_, attached)| **attached > self.cleared);
            keys.all(|(key, _)| self.may_with_one(by, Can::Write, key))
        };
        let is_of = |lease: &ModelLease| match &lease.owner[..] {
            "" => may_write(lease),
            owner => owner == by,
        };
        self.leases.get(&lease).is_some_and(|lease| self.is_admin(by) || is_of(lease))
    }

    pub(super) fn usable(&self, lease: u64, by: &str) -> bool {
        self.leases.get(&lease).is_some_and(|lease| !lease.ended && !lease.of_key) && self.may_use(lease, by)
    }

    pub(super) fn room_for_keys(&self, more: usize) -> Result<(), Limit> {
        let keys: usize = self.leases.values().map(|lease| lease.keys.len()).sum();
        if keys + more <= self.config.leased_key_limit { Ok(()) } else { Err(Limit::LeasedKeys) }
    }

    pub(super) fn begin_lease(
        &mut self,
        number: u64,
        ttl_ms: u64,
        of_key: bool,
        by: &str,
    ) -> Result<(), Limit> {
        if self.leases.len() >= self.config.lease_limit {
            return Err(Limit::Leases);
        }
        self.start_lease(number, ttl_ms, of_key, by);
        Ok(())
    }

    fn start_lease(&mut self, number: u64, ttl_ms: u64, of_key: bool, by: &str) {
        let deadline_ms = self.time_ms + ttl_ms;
        let (keys, owner) = (BTreeMap::new(), by.to_owned());
        let lease = ModelLease { ttl_ms, deadline_ms, of_key, ended: false, owner, keys };
        self.leases.insert(number, lease);
    }

    /// The lease for a PUT, or the reason for refusing it.
    pub(super) fn lease_for_put(
        &mut self,
        index: u64,
        (lease, ttl_ms): (u64, u64),
        by: &str,
    ) -> Result<u64, Answer> {
        if lease == 0 && ttl_ms == 0 {
            return Ok(0);
        }
        self.room_for_keys(1).map_err(met)?;
        if ttl_ms != 0 {
            return self.begin_lease(index, ttl_ms, true, by).map(|()| index).map_err(met);
        }
        if self.usable(lease, by) { Ok(lease) } else { Err(no_lease(lease, "")) }
    }

    /// The key has changed: attaches it to this lease (0: none) and detaches it from any other.
    pub(super) fn attach(&mut self, key: &Bytes, lease: u64) {
        let holder =
            self.leases.iter().find(|(_, lease)| lease.keys.contains_key(key)).map(|(number, _)| *number);
        if let Some(old) = holder.filter(|old| *old != lease) {
            let cleared = self.cleared;
            let of_old = self.leases.get_mut(&old).map(|old| {
                let was_valid = old.keys.remove(key).is_some_and(|attached| attached > cleared);
                was_valid
                    && old.of_key
                    && !old.ended
                    && old.keys.values().all(|attached| *attached <= cleared)
            });
            if of_old == Some(true) && self.places().all(|(_, place)| place.lease != old) {
                self.leases.remove(&old);
            }
        }
        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.insert(key.clone(), self.revision);
        }
    }

    /// Writes everything at one revision. Returns the keys that existed and were deleted.
    pub(super) fn write(&mut self, news: BTreeMap<Bytes, New>) -> Vec<Bytes> {
        let mut news: Vec<(Bytes, New)> =
            news.into_iter().filter(|(key, new)| new.is_some() || self.keys.contains_key(key)).collect();
        news.sort_by_key(|(_, new)| !matches!(new, Some((_, _, lease)) if *lease != 0));
        self.revision += u64::from(!news.is_empty());
        let mut gone = Vec::new();
        for (key, new) in news {
            match new {
                Some((value, content_type, lease)) => self.set(&key, value, content_type, lease),
                None => {
                    self.unset(&key);
                    gone.push(key);
                }
            }
        }
        gone
    }

    /// Ends a lease as far as `room` allows. Returns whether it is gone completely.
    fn end_lease(&mut self, number: u64, room: &mut usize, news: &mut BTreeMap<Bytes, New>) -> bool {
        let Some(lease) = self.leases.get_mut(&number) else { return true };
        let is_whole = lease.keys.len() <= *room;
        let going: Vec<(Bytes, u64)> =
            lease.keys.iter().take(*room).map(|(key, at)| (key.clone(), *at)).collect();
        *room -= going.len();
        for (key, attached) in going {
            let goes_on = matches!(news.get(&key), Some(Some((_, _, next))) if *next != number);
            if attached > self.cleared && !goes_on {
                news.insert(key, None);
            } else if attached <= self.cleared {
                lease.keys.remove(&key);
            }
        }
        lease.ended = true;
        lease.deadline_ms = 0;
        if is_whole {
            self.leases.remove(&number);
        }
        self.leave_queues(number, news);
        is_whole
    }

    /// Removes all places that end with a lease from their queues, waiting ones first.
    fn leave_queues(&mut self, lease: u64, news: &mut BTreeMap<Bytes, New>) {
        let mut places: Vec<(bool, u64)> = self
            .places()
            .filter(|(_, place)| place.lease == lease)
            .map(|(token, place)| (place.held, token))
            .collect();
        places.sort_unstable();
        for (_, token) in places {
            self.leave_queue(token, news);
        }
    }

    /// All places, in order of their tokens.
    fn places(&self) -> impl Iterator<Item = (u64, ModelPlace)> + use<> {
        let all = self.locks.values().flatten().map(|(token, place)| (*token, place.clone()));
        all.collect::<BTreeMap<_, _>>().into_iter()
    }

    fn holder(&self, name: &Bytes) -> Option<u64> {
        self.locks.get(name)?.keys().next().copied()
    }

    fn acquire(&mut self, index: u64, asked: &AcquireLock, by: &str) -> Answer {
        let ttl_ms = match asked.lease {
            0 => asked.ttl_ms,
            lease if self.usable(lease, by) => self.leases[&lease].ttl_ms,
            lease => return no_lease(lease, ""),
        };
        let queue = self.locks.get(&asked.name);
        let ahead = queue.map_or(0, BTreeMap::len) as u64;
        if let (0, Some(token)) = (asked.wait_ms, self.holder(&asked.name)) {
            return Answer::LockBusy(LockBusy { token });
        }
        let asked_bytes = asked.name.len() + asked.key.len() + asked.value.len();
        let bytes = |(name, queue): (&Bytes, &BTreeMap<u64, ModelPlace>)| {
            queue.values().map(|place| name.len() + place.key.len() + place.value.len()).sum::<usize>()
        };
        let bytes: usize = self.locks.iter().map(bytes).sum();
        if self.places().count() >= self.config.lock_limit
            || bytes + asked_bytes > self.config.lock_bytes_limit
        {
            return met(Limit::Locks);
        }
        let lease = if asked.lease == 0 { index } else { asked.lease };
        let wait_until_ms = self.time_ms + asked.wait_ms;
        let (key, value) = (asked.key.clone(), asked.value.clone());
        let owner = by.to_owned();
        let place = ModelPlace {
            lease,
            ttl_ms,
            wait_until_ms,
            key,
            value,
            held: false,
            owner,
            token_id: String::new(),
        };
        self.locks.entry(asked.name.clone()).or_default().insert(index, place);
        let mut news = BTreeMap::new();
        if ahead == 0 {
            self.hold(&asked.name, index, &mut news);
        }
        self.write(news);
        Answer::LockPlace(LockPlace { token: index, lease, ttl_ms, ahead, revision: self.revision })
    }

    fn hold(&mut self, name: &Bytes, token: u64, news: &mut BTreeMap<Bytes, New>) {
        let Some(place) = self.locks.get_mut(name).and_then(|queue| queue.get_mut(&token)) else { return };
        place.held = true;
        let place = place.clone();
        if place.lease == token {
            self.start_lease(token, place.ttl_ms, false, &place.owner);
        }
        if !place.key.is_empty() {
            news.insert(place.key, Some((place.value, None, place.lease)));
        }
    }

    fn leave_queue(&mut self, token: u64, news: &mut BTreeMap<Bytes, New>) {
        let found = self.locks.iter().find(|(_, queue)| queue.contains_key(&token));
        let Some(name) = found.map(|(name, _)| name.clone()) else { return };
        let queue = self.locks.entry(name.clone()).or_default();
        let Some(place) = queue.remove(&token) else { return };
        if queue.is_empty() {
            self.locks.remove(&name);
        }
        if !place.held {
            return;
        }
        let is_shown = match news.get(&place.key) {
            Some(Some((_, _, lease))) => *lease == place.lease,
            Some(None) => false,
            None => {
                let attached = self.leases.get(&place.lease).and_then(|lease| lease.keys.get(&place.key));
                attached.is_some_and(|attached| *attached > self.cleared)
            }
        };
        if is_shown && !place.key.is_empty() {
            news.insert(place.key.clone(), None);
        }
        if place.lease == token && self.lives(token) {
            let (mut is_empty, goes) = (false, matches!(news.get(&place.key), Some(None)));
            if let Some(lease) = self.leases.get_mut(&token) {
                is_empty = lease.keys.keys().all(|key| *key == place.key);
                lease.ended = true;
                lease.deadline_ms = 0;
                if is_empty && !goes {
                    lease.keys.remove(&place.key);
                }
            }
            if is_empty {
                self.leases.remove(&token);
            }
            self.leave_queues(token, news);
        }
        while let Some((next, place)) = self.locks.get(&name).and_then(|queue| queue.iter().next())
            && !place.held
        {
            let (next, may_hold) = (*next, self.may_hold(&name, *next, place));
            if may_hold {
                return self.hold(&name, next, news);
            }
            let queue = self.locks.entry(name.clone()).or_default();
            queue.remove(&next);
            if queue.is_empty() {
                self.locks.remove(&name);
            }
        }
    }

    fn txn(&mut self, txn: &Txn, by: &str) -> Answer {
        if let Err(refused) = txn.check() {
            return Answer::TxnRefused(refused);
        }
        let holds = |condition: &crate::command::TxnCondition| match &condition.test {
            Some(TxnTest::Lock(token)) => self.holder(&condition.subject) == Some(*token),
            Some(test) => value_holds(test, self.keys.get(&condition.subject)),
            None => false,
        };
        let succeeded = txn.conditions.iter().all(holds);
        let (branch, ops) = if succeeded { ("then", &txn.then) } else { ("else", &txn.otherwise) };
        let (mut bytes, mut reads) = (0, BTreeMap::new());
        for (at, op) in ops.iter().enumerate() {
            let read = match &op.kind {
                Some(TxnOpKind::Get(key)) => {
                    let value = self.keys.get(key).cloned();
                    bytes += key.len() + value.as_ref().map_or(0, |value| value.value.len());
                    TxnResultKind::Get(TxnGot { value })
                }
                Some(TxnOpKind::Range(range)) => {
                    let room = (TXN_RESULT_BYTES_MAX + 1).saturating_sub(bytes);
                    let mut found = TxnItems::default();
                    let mut size = 0;
                    for (key, value) in self.keys.range(range.start.clone()..) {
                        if range.end.as_ref().is_some_and(|end| key >= end) {
                            break;
                        }
                        if found.items.len() == range.limit.clamp(1, 1000) as usize || size >= room {
                            found.more = true;
                            break;
                        }
                        size += key.len() + value.value.len();
                        found.items.push(TxnItem { key: key.clone(), value: Some(value.clone()) });
                    }
                    bytes += size;
                    TxnResultKind::Range(found)
                }
                _ => continue,
            };
            if bytes > TXN_RESULT_BYTES_MAX {
                let why = format!("the reads up to here give more than {TXN_RESULT_BYTES_MAX} bytes");
                return Answer::TxnRefused(TxnRefused { path: format!("/{branch}/{at}"), why });
            }
            reads.insert(at, read);
        }
        let mut news: BTreeMap<Bytes, New> = BTreeMap::new();
        for (at, op) in ops.iter().enumerate() {
            match &op.kind {
                Some(TxnOpKind::Put(put)) => {
                    if put.lease != 0 && !self.usable(put.lease, by) {
                        return no_lease(put.lease, &format!("/{branch}/{at}/put/lease"));
                    }
                    let new = (put.value.clone(), put.content_type.clone(), put.lease);
                    news.insert(put.key.clone(), Some(new));
                }
                Some(TxnOpKind::Delete(key)) => drop(news.insert(key.clone(), None)),
                _ => {}
            }
        }
        let leased = news.values().flatten().filter(|(_, _, lease)| *lease != 0).count();
        if let Err(limit) = self.room_for_keys(leased) {
            return met(limit);
        }
        let gone = self.write(news);
        let results = results(ops, reads, |key| gone.contains(key));
        Answer::Txn(TxnDone { succeeded, revision: self.revision, results })
    }

    /// The tokens in a lock's queue, in order. The first one holds the lock.
    pub fn lock(&self, name: &Bytes) -> Vec<u64> {
        self.locks.get(name).map(|queue| queue.keys().copied().collect()).unwrap_or_default()
    }
}

pub(super) fn met(limit: Limit) -> Answer {
    Answer::LimitMet(LimitMet { limit: limit as i32 })
}

pub(super) fn no_lease(lease: u64, path: &str) -> Answer {
    Answer::NoLease(NoLease { lease, path: path.to_owned() })
}

impl Model {
    fn value(&self, key: &Bytes) -> Option<&Value> {
        self.keys.get(key)
    }

    /// Sets a key at the present revision.
    pub(super) fn set(&mut self, key: &Bytes, value: Bytes, content_type: Option<String>, lease: u64) {
        let current = self.value(key);
        let value = Value {
            value,
            content_type,
            revision: self.revision,
            create_revision: current.map_or(self.revision, |value| value.create_revision),
            version: current.map_or(1, |value| value.version + 1),
            lease,
        };
        self.remember(key, Some(value.clone()));
        self.keys.insert(key.clone(), value);
        self.attach(key, lease);
    }

    /// Deletes a key at the present revision.
    pub(super) fn unset(&mut self, key: &Bytes) {
        self.keys.remove(key);
        self.remember(key, None);
        self.attach(key, 0);
    }
}
