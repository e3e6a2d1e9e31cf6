//! The reference model of leases, locks, and operations that change several keys at one revision.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::Model;
use crate::access::Identity;
use crate::command::{
    AcquireLock, Caller, Claims, CommandResult, DeleteRange, Expired, GrantLease, LeaseActive, LeaseRevoked,
    LeasesKept, Limit, LimitReached, LockBusy, LockQueued, LockReleased, NoLease, Operation, Permission,
    RangeDeleted, RejectReason, ReleaseLock, Reply, RevokeLease, TXN_RESULT_BYTES_MAX, Txn, TxnCondition,
    TxnDone, TxnGot, TxnItem, TxnItems, TxnOp, TxnOpKind, TxnRange, TxnRejected, TxnResultKind, TxnTest,
    Value,
};
use crate::level::{SHARES_LEVEL, UNOWNED_LEASES_LEVEL};
use crate::store::txn::{results, value_matches};

/// A lease.
#[derive(Debug, Clone, PartialEq)]
pub struct ModelLease {
    /// The time to live, in milliseconds of cluster time.
    pub ttl_ms: u64,
    /// The expiry time, in milliseconds of cluster time.
    pub deadline_ms: u64,
    /// Whether the lease is removed with its last key.
    pub of_key: bool,
    /// Whether the lease has expired or been revoked, but still has keys.
    pub ended: bool,
    /// The name of the caller that owns the lease, or empty if the lease has no owner yet.
    pub owner: String,
    /// The lease's keys, with the revisions at which they were attached. A later clear (delete-all) makes an
    /// attachment stale.
    pub keys: BTreeMap<Bytes, u64>,
    /// The time from which the owner's waiting lock requests lose their turn.
    pub token_expiry_ms: Option<u64>,
}

/// A request in a lock's queue.
#[derive(Debug, Clone, PartialEq)]
pub struct ModelLockRequest {
    /// The lease that the lock request is attached to.
    pub lease: u64,
    /// The time to live of the lock request's lease.
    pub ttl_ms: u64,
    /// The time at which a waiting lock request times out.
    pub wait_until_ms: u64,
    /// The holder key, which is set while the request holds the lock.
    pub key: Bytes,
    /// The value of the key that is set while the request holds the lock.
    pub value: Bytes,
    /// Whether the request holds the lock.
    pub held: bool,
    /// The name of the caller that requested the lock.
    pub owner: String,
    /// The ID of the access token that the caller presented when it requested the lock; empty if unknown.
    pub token_id: String,
    /// The caller's claims, if a token issuer has authenticated it.
    pub claims: Option<Claims>,
}

/// The new value, content type and lease of a key, or `None` for a deletion.
pub(super) type Write = Option<(Bytes, Option<String>, u64)>;

impl Model {
    pub(super) fn operate_batch(
        &mut self,
        index: u64,
        operation: &Operation,
        caller: Identity<'_>,
    ) -> CommandResult {
        match operation {
            Operation::Txn(txn) => self.txn(txn, caller),
            Operation::Increment(increment) => self.increment(index, increment, caller),
            Operation::Bulk(bulk) => self.bulk(bulk),
            Operation::EtcdTxn(txn) => self.etcd_txn(txn, caller),
            Operation::DeleteRange(range) => self.delete_range(range),
            Operation::GrantLease(grant) => self.grant(index, grant, caller),
            Operation::KeepLease(keep) => self.renew(keep.lease, caller),
            Operation::KeepLeases(keep) => {
                let reply = |lease: &u64| Reply { result: Some(self.renew(*lease, caller)), replayed: false };
                CommandResult::LeasesKept(LeasesKept { replies: keep.leases.iter().map(reply).collect() })
            }
            Operation::RevokeLease(revoke) => self.revoke(revoke, caller),
            Operation::Expire(expire) => self.expire(expire.limit as usize),
            Operation::AcquireLock(acquire) => self.acquire(index, acquire, caller),
            Operation::ReleaseLock(release) => self.release(release),
            other => panic!("{other:?} changes one thing"),
        }
    }

    fn delete_range(&mut self, range: &DeleteRange) -> CommandResult {
        let in_range = |key: &&Bytes| range.end.as_ref().is_none_or(|end| *key < end);
        let from_start = self.keys.range(range.start.clone()..).map(|(key, _)| key);
        let keys: Vec<Bytes> = from_start.take_while(in_range).cloned().collect();
        let next = keys.get(range.limit as usize).cloned();

        let writes = keys.into_iter().take(range.limit as usize).map(|key| (key, None)).collect();
        let deleted = self.write(writes).len() as u64;
        CommandResult::RangeDeleted(RangeDeleted { deleted, next, revision: self.revision })
    }

    fn grant(&mut self, index: u64, grant: &GrantLease, caller: Identity<'_>) -> CommandResult {
        let lease = if grant.number == 0 { index } else { grant.number };
        if self.leases.contains_key(&lease) {
            return CommandResult::Rejection(RejectReason::LeaseExists.into());
        }

        match self.begin_lease(lease, grant.ttl_ms, false, caller) {
            Ok(()) => CommandResult::LeaseActive(LeaseActive { lease, ttl_ms: grant.ttl_ms }),
            Err(limit) => limit_reached(limit),
        }
    }

    fn revoke(&mut self, revoke: &RevokeLease, caller: Identity<'_>) -> CommandResult {
        let lease = revoke.lease;
        if !self.is_active(lease) || !self.may_use(lease, caller) {
            return no_lease(lease, "");
        }

        let mut writes = BTreeMap::new();
        let mut key_budget = revoke.keys_max as usize;
        self.end_lease(lease, &mut key_budget, &mut writes);
        let deleted = self.write(writes).len() as u64;
        CommandResult::LeaseRevoked(LeaseRevoked { lease, deleted, revision: self.revision })
    }

    fn release(&mut self, release: &ReleaseLock) -> CommandResult {
        let queue = self.locks.get(&release.name);
        let released = queue.is_some_and(|queue| queue.contains_key(&release.token));
        let held = released && self.holder(&release.name) == Some(release.token);

        let mut writes = BTreeMap::new();
        if released {
            self.leave_queue(release.token, &mut writes);
        }
        self.write(writes);
        CommandResult::LockReleased(LockReleased { released, held, revision: self.revision })
    }

    fn renew(&mut self, number: u64, caller: Identity<'_>) -> CommandResult {
        let now_ms = self.time_ms;
        let is_owned = self.may_use(number, caller);

        // An administrator does not become the owner, unless everyone is an administrator.
        let claims = self.feature_level < UNOWNED_LEASES_LEVEL
            || self.is_admin(Identity::default())
            || !self.is_admin(caller);

        match self.leases.get_mut(&number).filter(|lease| is_owned && !lease.ended) {
            Some(lease) => {
                if lease.owner.is_empty() && claims {
                    lease.owner = caller.name.to_owned();
                }
                lease.deadline_ms = now_ms + lease.ttl_ms;
                CommandResult::LeaseActive(LeaseActive { lease: number, ttl_ms: lease.ttl_ms })
            }
            None => no_lease(number, ""),
        }
    }

    /// Records the expiry of the caller's token in the leases that it has renewed, or whose only waiting request
    /// it has queued.
    pub(super) fn note_token(
        &mut self,
        operation: &Operation,
        result: &CommandResult,
        caller: Option<&Caller>,
    ) {
        let renewed = |result: &CommandResult| match result {
            CommandResult::LeaseActive(active) => Some(active.lease),
            _ => None,
        };
        let numbers = match (operation, result) {
            (Operation::KeepLease(_), result) => Vec::from_iter(renewed(result)),
            (_, CommandResult::LeasesKept(kept)) => {
                kept.replies.iter().filter_map(|reply| renewed(reply.result.as_ref()?)).collect()
            }
            (_, CommandResult::LockQueued(queued)) if queued.ahead > 0 => {
                let requests = self.locks.values().flat_map(BTreeMap::values);
                let waiting =
                    requests.filter(|request| request.lease == queued.lease && !request.held).count();
                Vec::from_iter((waiting == 1).then_some(queued.lease))
            }
            _ => Vec::new(),
        };

        let name = Identity::of(caller).name;
        let expiry_ms =
            caller.and_then(|caller| Some(self.time_ms + 1_000 * u64::from(caller.token_left_s?)));
        for number in numbers {
            if let Some(lease) = self.leases.get_mut(&number).filter(|lease| lease.owner == name) {
                lease.token_expiry_ms = expiry_ms;
            }
        }
    }

    fn expire(&mut self, limit: usize) -> CommandResult {
        let total = if self.feature_level >= SHARES_LEVEL { 4 * limit } else { limit };

        // The owner of each ended lease or wait, of each deleted key, and of each lease that still has keys.
        let mut ended = Vec::new();
        let mut keys = Vec::new();
        let mut unfinished = Vec::new();
        let count = |all: &[String], owner: &String| all.iter().filter(|other| *other == owner).count();

        let mut writes = BTreeMap::new();
        while ended.len() < total {
            let may_go_on = |owner: &String| count(&ended, owner) < limit && !unfinished.contains(owner);
            let Some((is_wait, number, owner)) = self.first_due(may_go_on) else { break };

            let keys_max = (limit - count(&keys, &owner)).min(total - keys.len());
            let mut keys_left = keys_max;
            if is_wait {
                self.leave_queue(number, &mut writes);
            }
            let is_complete = is_wait || self.end_lease(number, &mut keys_left, &mut writes);

            keys.extend(vec![owner.clone(); keys_max - keys_left]);
            if is_complete {
                ended.push(owner);
            } else if keys.len() < total {
                unfinished.push(owner);
            } else {
                break;
            }
        }

        let deleted = self.write(writes).len() as u64;
        self.count_for_quota();
        CommandResult::Expired(Expired { ended: ended.len() as u64, deleted, revision: self.revision })
    }

    /// Returns the first lease or lock request of a `wanted` owner whose deadline has passed: whether it is a
    /// lock request, its number and its owner.
    fn first_due(&self, wanted: impl Fn(&String) -> bool) -> Option<(bool, u64, String)> {
        let leases =
            self.leases.iter().map(|(number, lease)| (lease.deadline_ms, false, *number, &lease.owner));
        let waits = self.locks.values().flat_map(|queue| queue.iter().skip(1));
        let waits = waits.map(|(token, request)| (request.wait_until_ms, true, *token, &request.owner));
        let first =
            leases.chain(waits).filter(|(due_ms, .., owner)| *due_ms <= self.time_ms && wanted(owner)).min();
        first.map(|(_, is_wait, number, owner)| (is_wait, number, owner.clone()))
    }

    fn is_active(&self, lease: u64) -> bool {
        self.leases.get(&lease).is_some_and(|lease| !lease.ended)
    }

    fn may_use(&self, lease: u64, caller: Identity<'_>) -> bool {
        let may_write = |lease: &ModelLease| {
            let mut keys = lease.keys.iter().filter(|(_, attached)| **attached > self.cleared);
            keys.all(|(key, _)| self.may_access_key(caller, Permission::Write, key))
        };
        let is_usable = |lease: &ModelLease| match &lease.owner[..] {
            "" => may_write(lease),
            owner => owner == caller.name,
        };
        self.leases.get(&lease).is_some_and(|lease| self.is_admin(caller) || is_usable(lease))
    }

    pub(super) fn usable(&self, lease: u64, caller: Identity<'_>) -> bool {
        self.leases.get(&lease).is_some_and(|lease| !lease.ended && !lease.of_key)
            && self.may_use(lease, caller)
    }

    pub(super) fn check_key_limit(&self, more: usize, caller: Identity<'_>) -> Result<(), Limit> {
        let keys = self.leases.values().map(|lease| (&lease.owner[..], lease.keys.len()));
        if self.has_share(keys, caller.name, more, self.config.leased_key_limit) {
            Ok(())
        } else {
            Err(Limit::LeasedKeys)
        }
    }

    pub(super) fn begin_lease(
        &mut self,
        number: u64,
        ttl_ms: u64,
        of_key: bool,
        caller: Identity<'_>,
    ) -> Result<(), Limit> {
        let leases = self.leases.values().map(|lease| (&lease.owner[..], 1));
        if !self.has_share(leases, caller.name, 1, self.config.lease_limit) {
            return Err(Limit::Leases);
        }
        self.start_lease(number, ttl_ms, of_key, caller);
        Ok(())
    }

    fn start_lease(&mut self, number: u64, ttl_ms: u64, of_key: bool, caller: Identity<'_>) {
        let deadline_ms = self.time_ms + ttl_ms;
        let owner = caller.name.to_owned();
        let lease = ModelLease {
            ttl_ms,
            deadline_ms,
            of_key,
            ended: false,
            owner,
            keys: BTreeMap::new(),
            token_expiry_ms: None,
        };
        self.leases.insert(number, lease);
    }

    /// Returns the lease for a put, or the reply that rejects the put.
    pub(super) fn lease_for_put(
        &mut self,
        index: u64,
        lease: u64,
        ttl_ms: u64,
        caller: Identity<'_>,
    ) -> Result<u64, CommandResult> {
        if lease == 0 && ttl_ms == 0 {
            return Ok(0);
        }
        self.check_key_limit(1, caller).map_err(limit_reached)?;
        if ttl_ms != 0 {
            return self.begin_lease(index, ttl_ms, true, caller).map(|()| index).map_err(limit_reached);
        }
        if self.usable(lease, caller) { Ok(lease) } else { Err(no_lease(lease, "")) }
    }

    /// Attaches a changed key to a lease (0 for none), and detaches it from any other lease.
    pub(super) fn attach(&mut self, key: &Bytes, lease: u64) {
        let holder =
            self.leases.iter().find(|(_, lease)| lease.keys.contains_key(key)).map(|(number, _)| *number);
        if let Some(old) = holder.filter(|old| *old != lease) {
            // A lease that was created for a key's TTL is removed with its last valid key.
            let cleared = self.cleared;
            let is_unused = self.leases.get_mut(&old).map(|old| {
                let was_valid = old.keys.remove(key).is_some_and(|attached| attached > cleared);
                was_valid
                    && old.of_key
                    && !old.ended
                    && old.keys.values().all(|attached| *attached <= cleared)
            });
            if is_unused == Some(true) && self.requests().all(|(_, request)| request.lease != old) {
                self.leases.remove(&old);
            }
        }

        if let Some(lease) = self.leases.get_mut(&lease) {
            lease.keys.insert(key.clone(), self.revision);
        }
    }

    /// Applies all `writes` at one revision. Returns the keys that existed and were deleted.
    pub(super) fn write(&mut self, writes: BTreeMap<Bytes, Write>) -> Vec<Bytes> {
        let mut writes: Vec<(Bytes, Write)> =
            writes.into_iter().filter(|(key, new)| new.is_some() || self.keys.contains_key(key)).collect();

        // Keys with a lease go first, so that a lease that gains one key is not removed when it loses
        // another.
        writes.sort_by_key(|(_, new)| !matches!(new, Some((_, _, lease)) if *lease != 0));

        self.revision += u64::from(!writes.is_empty());
        let mut deleted = Vec::new();
        for (key, new) in writes {
            match new {
                Some((value, content_type, lease)) => self.set(&key, value, content_type, lease),
                None => {
                    self.unset(&key);
                    deleted.push(key);
                }
            }
        }
        deleted
    }

    /// Ends a lease and deletes up to `key_budget` of its keys. Returns whether no keys are left.
    fn end_lease(
        &mut self,
        number: u64,
        key_budget: &mut usize,
        writes: &mut BTreeMap<Bytes, Write>,
    ) -> bool {
        let Some(lease) = self.leases.get_mut(&number) else { return true };
        let is_complete = lease.keys.len() <= *key_budget;
        let selected: Vec<(Bytes, u64)> =
            lease.keys.iter().take(*key_budget).map(|(key, at)| (key.clone(), *at)).collect();
        *key_budget -= selected.len();

        // A key that a clear has deleted only loses its attachment.
        for (key, attached) in selected {
            let is_reattached = matches!(writes.get(&key), Some(Some((_, _, next))) if *next != number);
            if attached > self.cleared && !is_reattached {
                writes.insert(key, None);
            } else if attached <= self.cleared {
                lease.keys.remove(&key);
            }
        }

        lease.ended = true;
        lease.deadline_ms = 0;
        if is_complete {
            self.leases.remove(&number);
        }
        self.leave_queues(number, writes);
        is_complete
    }

    /// Removes all lock requests of a lease from their queues, waiting ones first.
    fn leave_queues(&mut self, lease: u64, writes: &mut BTreeMap<Bytes, Write>) {
        let mut requests: Vec<(bool, u64)> = self
            .requests()
            .filter(|(_, request)| request.lease == lease)
            .map(|(token, request)| (request.held, token))
            .collect();
        requests.sort_unstable();
        for (_, token) in requests {
            self.leave_queue(token, writes);
        }
    }

    /// Returns all lock requests, ordered by fencing token.
    fn requests(&self) -> impl Iterator<Item = (u64, ModelLockRequest)> + use<> {
        let all = self.locks.values().flatten().map(|(token, request)| (*token, request.clone()));
        all.collect::<BTreeMap<_, _>>().into_iter()
    }

    pub(super) fn holder(&self, name: &Bytes) -> Option<u64> {
        self.locks.get(name)?.keys().next().copied()
    }

    fn acquire(&mut self, index: u64, acquire: &AcquireLock, caller: Identity<'_>) -> CommandResult {
        let ttl_ms = match acquire.lease {
            0 => acquire.ttl_ms,
            lease if self.usable(lease, caller) => self.leases[&lease].ttl_ms,
            lease => return no_lease(lease, ""),
        };

        let queue = self.locks.get(&acquire.name);
        if queue.is_none() && self.has_etcd_contender(&acquire.name) {
            return CommandResult::Rejection(RejectReason::HeldThroughEtcd.into());
        }
        if self.is_permanent(&acquire.key) {
            return CommandResult::Rejection(RejectReason::PermanentKey.into());
        }

        let ahead = queue.map_or(0, BTreeMap::len) as u64;
        if acquire.wait_ms == 0
            && let Some(token) = self.holder(&acquire.name)
        {
            return CommandResult::LockBusy(LockBusy { token });
        }

        // Check the caller's shares of the lock table, and the quotas of the holder key.
        let request_bytes = acquire.name.len() + acquire.key.len() + acquire.value.len();
        let sizes = self.locks.iter().flat_map(|(name, queue)| {
            queue
                .values()
                .map(|request| (&request.owner[..], name.len() + request.key.len() + request.value.len()))
        });
        if !self.has_share(sizes.clone().map(|(owner, _)| (owner, 1)), caller.name, 1, self.config.lock_limit)
            || !self.has_share(sizes.clone(), caller.name, request_bytes, self.config.lock_bytes_limit)
        {
            return limit_reached(Limit::Locks);
        }
        let own_bytes: usize = sizes.filter(|(owner, _)| *owner == caller.name).map(|(_, bytes)| bytes).sum();
        if let Err(rejected) = self.check_lock(&acquire.key, &acquire.value, own_bytes + request_bytes) {
            return rejected;
        }

        let lease = if acquire.lease == 0 { index } else { acquire.lease };
        // `Model::apply` fills in the token's ID.
        let request = ModelLockRequest {
            lease,
            ttl_ms,
            wait_until_ms: self.time_ms + acquire.wait_ms,
            key: acquire.key.clone(),
            value: acquire.value.clone(),
            held: false,
            owner: caller.name.to_owned(),
            token_id: String::new(),
            claims: caller.claims.cloned(),
        };
        self.locks.entry(acquire.name.clone()).or_default().insert(index, request);

        let mut writes = BTreeMap::new();
        if ahead == 0 {
            self.hold(&acquire.name, index, &mut writes);
        }
        self.write(writes);
        CommandResult::LockQueued(LockQueued { token: index, lease, ttl_ms, ahead, revision: self.revision })
    }

    fn hold(&mut self, name: &Bytes, token: u64, writes: &mut BTreeMap<Bytes, Write>) {
        let Some(request) = self.locks.get_mut(name).and_then(|queue| queue.get_mut(&token)) else { return };
        request.held = true;
        let request = request.clone();
        if request.lease == token {
            self.start_lease(token, request.ttl_ms, false, (&request.owner).into());
        }
        if !request.key.is_empty() {
            writes.insert(request.key, Some((request.value, None, request.lease)));
        }
    }

    /// Removes a lock request. If it held the lock, cleans up after it and hands the lock over.
    fn leave_queue(&mut self, token: u64, writes: &mut BTreeMap<Bytes, Write>) {
        let found = self.locks.iter().find(|(_, queue)| queue.contains_key(&token));
        let Some(name) = found.map(|(name, _)| name.clone()) else { return };
        let queue = self.locks.entry(name.clone()).or_default();
        let Some(request) = queue.remove(&token) else { return };
        if queue.is_empty() {
            self.locks.remove(&name);
        }
        if !request.held {
            return;
        }

        // Delete the holder key, unless it has been overwritten or deleted since.
        let owns_holder_key = match writes.get(&request.key) {
            Some(Some((_, _, lease))) => *lease == request.lease,
            Some(None) => false,
            None => {
                let attached = self.leases.get(&request.lease).and_then(|lease| lease.keys.get(&request.key));
                attached.is_some_and(|attached| *attached > self.cleared)
            }
        };
        if owns_holder_key && !request.key.is_empty() {
            writes.insert(request.key.clone(), None);
        }

        if request.lease == token && self.is_active(token) {
            self.end_own_lease(token, &request.key, writes);
        }
        self.hand_over(&name, writes);
    }

    /// Ends the lease that was created for a lock request, and removes it if it has no key but the holder
    /// key.
    fn end_own_lease(&mut self, token: u64, holder_key: &Bytes, writes: &mut BTreeMap<Bytes, Write>) {
        let is_deleted = matches!(writes.get(holder_key), Some(None));
        let mut is_empty = false;
        if let Some(lease) = self.leases.get_mut(&token) {
            is_empty = lease.keys.keys().all(|key| key == holder_key);
            lease.ended = true;
            lease.deadline_ms = 0;
            if is_empty && !is_deleted {
                lease.keys.remove(holder_key);
            }
        }

        if is_empty {
            self.leases.remove(&token);
        }
        self.leave_queues(token, writes);
    }

    /// Grants a free lock to the first waiter that may hold it, and drops the waiters before that one.
    fn hand_over(&mut self, name: &Bytes, writes: &mut BTreeMap<Bytes, Write>) {
        while let Some((&next, request)) = self.locks.get(name).and_then(|queue| queue.iter().next())
            && !request.held
        {
            let own_lease = self.leases.get(&request.lease).filter(|lease| lease.owner == request.owner);
            let has_token =
                own_lease.and_then(|lease| lease.token_expiry_ms).is_none_or(|end| self.time_ms < end);
            let may_write = writes.contains_key(&request.key) || !self.is_permanent(&request.key);
            if has_token && may_write && self.may_hold(name, next, request) {
                return self.hold(name, next, writes);
            }

            let queue = self.locks.entry(name.clone()).or_default();
            queue.remove(&next);
            if queue.is_empty() {
                self.locks.remove(name);
            }
        }
    }

    fn txn(&mut self, txn: &Txn, caller: Identity<'_>) -> CommandResult {
        if let Err(rejected) = txn.check() {
            return CommandResult::TxnRejected(rejected);
        }

        let holds = |condition: &TxnCondition| match &condition.test {
            Some(TxnTest::Lock(token)) => self.holder(&condition.subject) == Some(*token),
            Some(test) => value_matches(test, self.keys.get(&condition.subject)),
            None => false,
        };
        let succeeded = txn.conditions.iter().all(holds);
        let (branch, ops) = if succeeded { ("then", &txn.then) } else { ("else", &txn.otherwise) };
        let reads = match self.txn_reads(branch, ops) {
            Ok(reads) => reads,
            Err(rejected) => return CommandResult::TxnRejected(rejected),
        };

        let mut writes: BTreeMap<Bytes, Write> = BTreeMap::new();
        for (at, op) in ops.iter().enumerate() {
            match &op.kind {
                Some(TxnOpKind::Put(put)) => {
                    if put.lease != 0 && !self.usable(put.lease, caller) {
                        return no_lease(put.lease, &format!("/{branch}/{at}/put/lease"));
                    }
                    let new = (put.value.clone(), put.content_type.clone(), put.lease);
                    writes.insert(put.key.clone(), Some(new));
                }
                Some(TxnOpKind::Delete(key)) => {
                    writes.insert(key.clone(), None);
                }
                _ => {}
            }
        }

        let leased = writes.values().flatten().filter(|(_, _, lease)| *lease != 0).count();
        if let Err(limit) = self.check_key_limit(leased, caller) {
            return limit_reached(limit);
        }
        if let Err(rejected) = self.check_quotas(&writes) {
            return rejected;
        }

        let deleted = self.write(writes);
        let results = results(ops, reads, |key| deleted.contains(key));
        CommandResult::Txn(TxnDone { succeeded, revision: self.revision, results })
    }

    /// Returns the results of a branch's reads by position, or an error if they are too large.
    fn txn_reads(&self, branch: &str, ops: &[TxnOp]) -> Result<BTreeMap<usize, TxnResultKind>, TxnRejected> {
        let mut bytes = 0;
        let mut reads = BTreeMap::new();
        for (at, op) in ops.iter().enumerate() {
            let read = match &op.kind {
                Some(TxnOpKind::Get(key)) => {
                    let value = self.keys.get(key).cloned();
                    bytes += key.len() + value.as_ref().map_or(0, |value| value.value.len());
                    TxnResultKind::Get(TxnGot { value })
                }
                Some(TxnOpKind::Range(range)) => {
                    let bytes_max = (TXN_RESULT_BYTES_MAX + 1).saturating_sub(bytes);
                    let (found, size) = self.read_range(range, bytes_max);
                    bytes += size;
                    TxnResultKind::Range(found)
                }
                _ => continue,
            };

            if bytes > TXN_RESULT_BYTES_MAX {
                let why = format!("the reads up to here give more than {TXN_RESULT_BYTES_MAX} bytes");
                return Err(TxnRejected { path: format!("/{branch}/{at}"), why });
            }
            reads.insert(at, read);
        }
        Ok(reads)
    }

    /// Reads a range until its limit or about `bytes_max` bytes. Returns the items and their size.
    fn read_range(&self, range: &TxnRange, bytes_max: usize) -> (TxnItems, usize) {
        let mut found = TxnItems::default();
        let mut size = 0;
        for (key, value) in self.keys.range(range.start.clone()..) {
            if range.end.as_ref().is_some_and(|end| key >= end) {
                break;
            }
            if found.items.len() == range.limit.clamp(1, 1000) as usize || size >= bytes_max {
                found.more = true;
                break;
            }
            size += key.len() + value.value.len();
            found.items.push(TxnItem { key: key.clone(), value: Some(value.clone()) });
        }
        (found, size)
    }

    /// Returns the fencing tokens in a lock's queue, in order. The first one holds the lock.
    pub fn lock(&self, name: &Bytes) -> Vec<u64> {
        self.locks.get(name).map(|queue| queue.keys().copied().collect()).unwrap_or_default()
    }
}

pub(super) fn limit_reached(limit: Limit) -> CommandResult {
    CommandResult::LimitReached(LimitReached { limit: limit as i32 })
}

pub(super) fn no_lease(lease: u64, path: &str) -> CommandResult {
    CommandResult::NoLease(NoLease { lease, path: path.to_owned() })
}

impl Model {
    fn value(&self, key: &Bytes) -> Option<&Value> {
        self.keys.get(key)
    }

    /// Sets a key at the current revision.
    pub(super) fn set(&mut self, key: &Bytes, value: Bytes, content_type: Option<String>, lease: u64) {
        let lease = if lease == 0 { self.holder_lease(key) } else { lease };
        let current = self.value(key);
        let value = Value {
            value,
            content_type,
            revision: self.revision,
            create_revision: current.map_or(self.revision, |value| value.create_revision),
            version: current.map_or(1, |value| value.version + 1),
            lease,
        };

        self.record_history(key, Some(value.clone()));
        self.keys.insert(key.clone(), value);
        self.attach(key, lease);
    }

    /// Deletes a key at the current revision.
    pub(super) fn unset(&mut self, key: &Bytes) {
        self.keys.remove(key);
        self.record_history(key, None);
        self.attach(key, 0);
    }
}
