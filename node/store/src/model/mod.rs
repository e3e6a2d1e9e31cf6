//! The reference model: an executable specification of the store, used as the oracle by tests and the
//! simulator.
//!
//! It keeps everything in plain ordered maps, and favours clarity over speed. It shares only the commands and
//! a few pure functions with the store. This module needs the `model` feature.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::access::Identity;
use crate::command::{
    ClearDone, Command, CommandResult, Compact, Condition, ConditionKind, Delete, DeleteDone, Nothing,
    Operation, PreconditionFailed, Put, PutDone, RejectReason, Reply, RequestId, Role, SessionOpened,
    SetFeatureLevel, User, Value,
};
use crate::config::StoreConfig;
use crate::format::stamps::Stamp;
use crate::level::{EFFECTS_LEVEL, SHARES_LEVEL, STAMPS_LEVEL};
use crate::tables::replies::owner_of;

mod access;
mod batch;
mod bulk;
mod etcd_txn;
mod exclusion;
mod increment;
mod prefixes;

pub use access::ModelToken;
pub use batch::{ModelLease, ModelLockRequest};
pub use prefixes::ModelPrefix;

/// The reference model of the store.
#[derive(Debug, Clone)]
pub struct Model {
    config: StoreConfig,
    /// The existing keys.
    pub keys: BTreeMap<Bytes, Value>,
    /// The history of each key by revision, with `None` for a deletion. Compacted changes are dropped.
    pub past: BTreeMap<Bytes, BTreeMap<u64, Option<Value>>>,
    /// The times and authors of the readable revisions that have them.
    pub stamps: BTreeMap<u64, Stamp>,
    /// The store's revision.
    pub revision: u64,
    /// The revision of the last clear (delete-all); 0: none.
    pub cleared: u64,
    /// Leases by number.
    pub leases: BTreeMap<u64, ModelLease>,
    /// The lock queues, by lock name and fencing token. The first request in a queue holds the lock.
    pub locks: BTreeMap<Bytes, BTreeMap<u64, ModelLockRequest>>,
    /// The oldest readable revision.
    pub compacted: u64,
    /// Cluster time, in milliseconds.
    pub time_ms: u64,
    /// The feature level.
    pub feature_level: u32,
    /// Prefix rules by prefix.
    pub prefixes: BTreeMap<Bytes, ModelPrefix>,
    /// Roles by name.
    pub roles: BTreeMap<String, Role>,
    /// Access tokens by ID.
    pub tokens: BTreeMap<String, ModelToken>,
    /// Users by name.
    pub users: BTreeMap<String, User>,
    /// The index of the last log entry that changed roles or tokens.
    pub access: u64,
    /// Recorded replies by idempotency key.
    pub replies: BTreeMap<String, Recorded>,
    /// Open sessions by number.
    pub sessions: BTreeMap<u64, ModelSession>,
    /// No recorded reply expires before this cluster time.
    replies_due_ms: u64,
}

/// A reply that is recorded for retries.
#[derive(Debug, Clone, PartialEq)]
pub struct Recorded {
    /// A hash of the request, to detect a different request that reuses its ID.
    pub fingerprint: Bytes,
    /// The time at which the reply was recorded, in milliseconds of cluster time.
    pub recorded_ms: u64,
    /// The feature level at which the reply was recorded.
    pub feature_level: u32,
    /// The reply.
    pub reply: Reply,
}

/// An open session.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ModelSession {
    /// The name of the caller that opened the session.
    pub owner: String,
    /// The time of the session's last request, in milliseconds of cluster time.
    pub used_ms: u64,
    /// The highest `lowest_unfinished` so far: the client has acknowledged all replies below this sequence
    /// number.
    pub lowest_unfinished: u64,
    /// Recorded replies by sequence number.
    pub replies: BTreeMap<u64, Recorded>,
}

impl Model {
    /// Creates a model of the state before the first log entry.
    pub fn new(config: StoreConfig) -> Self {
        Self {
            config,
            keys: BTreeMap::new(),
            past: BTreeMap::new(),
            stamps: BTreeMap::new(),
            revision: 0,
            cleared: 0,
            leases: BTreeMap::new(),
            locks: BTreeMap::new(),
            compacted: 0,
            time_ms: 0,
            feature_level: 0,
            prefixes: BTreeMap::new(),
            roles: access::built_in_roles(),
            tokens: BTreeMap::new(),
            users: BTreeMap::new(),
            access: 0,
            replies: BTreeMap::new(),
            sessions: BTreeMap::new(),
            replies_due_ms: 0,
        }
    }

    /// Applies a command with its timestamp.
    pub fn apply(&mut self, index: u64, time_ms: u64, command: &Command) -> Reply {
        self.time_ms = self.time_ms.max(time_ms);
        self.expire_replies_and_sessions();

        // Authorize the command, and check whether it is a retry, has lost a lock or lacks space.
        if let Some(missing) = self.missing_permission(command).or_else(|| self.missing_for_effects(command))
        {
            return reply_with(CommandResult::Forbidden(missing));
        }
        let caller = Identity::of(command.caller.as_ref());
        let Some(operation) = &command.operation else { panic!("a command without an operation") };
        let rejected = command.request.as_ref().and_then(|request| self.admit(request, command, caller));
        if let Some(reply) = rejected {
            return reply;
        }
        if command.fences.iter().any(|fence| self.holder(&fence.name) != Some(fence.token)) {
            return reply_with(CommandResult::Rejection(RejectReason::LockLost.into()));
        }
        if let Some(rejected) = self.lack_of_space(command, caller.name) {
            return reply_with(rejected);
        }

        let revision_before = self.revision;
        let reply = reply_with(self.operate(index, operation, caller));
        if self.revision > revision_before {
            self.stamp(command);
        }

        // A lock request that this log entry created has the entry's index as its fencing token.
        if let Some(caller) = command.caller.as_ref().filter(|_| self.checks_effects())
            && let Some(request) = self.locks.values_mut().find_map(|queue| queue.get_mut(&index))
        {
            request.token_id.clone_from(&caller.token);
        }

        if let Some(result) = &reply.result {
            self.note_token(operation, result, command.caller.as_ref());
        }

        let is_rejection = reply.result.as_ref().is_some_and(CommandResult::is_rejection);
        if !is_rejection && let Some(request) = &command.request {
            self.record(request, &reply);
        }
        reply
    }

    /// Returns the value of a key at a revision, which must not be compacted.
    pub fn value_at(&self, key: &[u8], revision: u64) -> Option<&Value> {
        self.past.get(key)?.range(..=revision).next_back()?.1.as_ref()
    }

    /// Returns the changes above a revision, by revision and key. The revision must not be compacted.
    pub fn changes_above(&self, after: u64) -> BTreeMap<(u64, Bytes), Option<Value>> {
        let mut changes = BTreeMap::new();
        for (key, past) in &self.past {
            let above =
                past.range(after + 1..).map(|(revision, value)| ((*revision, key.clone()), value.clone()));
            changes.extend(above);
        }
        changes
    }

    fn expire_replies_and_sessions(&mut self) {
        let now_ms = self.time_ms;
        if now_ms >= self.replies_due_ms {
            let ttl_ms = self.config.reply_ttl_ms;
            self.replies.retain(|_, recorded| recorded.recorded_ms + ttl_ms > now_ms);

            // Replies that are recorded later expire later.
            let oldest = self.replies.values().map(|recorded| recorded.recorded_ms).min();
            self.replies_due_ms = oldest.unwrap_or(now_ms) + ttl_ms;
        }

        self.sessions.retain(|_, session| session.used_ms + self.config.session_ttl_ms > now_ms);
    }

    /// Records the reply to a request for its retries.
    fn record(&mut self, request: &RequestId, reply: &Reply) {
        let fingerprint = match request {
            RequestId::Key(id) => id.fingerprint.clone(),
            RequestId::Session(id) => id.fingerprint.clone(),
        };
        let recorded = Recorded {
            fingerprint,
            recorded_ms: self.time_ms,
            feature_level: self.feature_level,
            reply: reply.clone(),
        };

        match request {
            RequestId::Key(id) => {
                self.replies.insert(id.key.clone(), recorded);
            }
            RequestId::Session(id) => {
                if let Some(session) = self.sessions.get_mut(&id.session) {
                    session.replies.insert(id.sequence, recorded);
                }
            }
        }
    }

    /// Returns the reply to a request that is a retry or cannot be recorded.
    fn admit(&mut self, request: &RequestId, command: &Command, caller: Identity<'_>) -> Option<Reply> {
        let may_record = match request {
            RequestId::Key(id) => {
                if let Some(recorded) = self.replies.get(&id.key) {
                    return Some(recorded.reply_to(&id.fingerprint));
                }

                let replies = self.replies.iter().map(|(key, recorded)| (owner_of(key.as_bytes()), recorded));
                self.may_record(replies, owner_of(id.key.as_bytes()), command, self.config.reply_limit)
            }
            RequestId::Session(id) => {
                let expired = Some(reply_with(CommandResult::SessionExpired(Nothing {})));
                let is_usable =
                    |session: &&mut ModelSession| session.owner.is_empty() || session.owner == caller.name;
                let Some(session) = self.sessions.get_mut(&id.session).filter(is_usable) else {
                    return expired;
                };

                // Any request keeps its session alive, and drops the replies that it acknowledges.
                session.used_ms = self.time_ms;
                session.lowest_unfinished = session.lowest_unfinished.max(id.lowest_unfinished);
                session.replies = session.replies.split_off(&session.lowest_unfinished);

                if id.sequence < session.lowest_unfinished {
                    return expired;
                }
                if let Some(recorded) = session.replies.get(&id.sequence) {
                    return Some(recorded.reply_to(&id.fingerprint));
                }

                let replies = self.sessions.values().flat_map(|session| {
                    session.replies.values().map(|recorded| (&session.owner[..], recorded))
                });
                let owner = &self.sessions[&id.session].owner;
                self.may_record(replies, owner, command, self.config.session_reply_limit)
            }
        };

        (!may_record).then(|| reply_with(CommandResult::ReplyTableFull(Nothing {})))
    }

    fn compact(&mut self, revision: u64) -> CommandResult {
        self.compacted = revision.min(self.revision).max(self.compacted);

        let lowest = self.prefixes.keys().map(|prefix| self.floor_of(prefix)).fold(self.compacted, u64::min);
        self.stamps = self.stamps.split_off(&lowest);

        // Each key keeps its newest change at or below its floor, and all later ones.
        for (key, mut past) in std::mem::take(&mut self.past) {
            let oldest = past.range(..=self.floor_of(&key)).next_back().map_or(0, |(revision, _)| *revision);
            self.past.insert(key, past.split_off(&oldest));
        }
        CommandResult::Compacted(Compact::at(self.compacted))
    }

    fn stamp(&mut self, command: &Command) {
        let provenance = command.provenance.clone().unwrap_or_default();
        let Some(clock_ms) = provenance.unix_ms.filter(|_| self.feature_level >= STAMPS_LEVEL) else {
            return;
        };

        // If the clock has stepped back by up to two hours, the time stays at that of the previous revision.
        let previous_ms = self.stamps.get(&(self.revision - 1)).map_or(0, |stamp| stamp.unix_ms);
        let unix_ms = if (clock_ms..=clock_ms.saturating_add(7_200_000)).contains(&previous_ms) {
            previous_ms
        } else {
            clock_ms
        };

        let author = match (&command.operation, &provenance.author, &command.caller) {
            (Some(Operation::Expire(_)), ..) => "(expiry)",
            (_, Some(author), _) => author,
            (_, None, Some(caller)) => &caller.name,
            (_, None, None) => "anonymous",
        };
        self.stamps.insert(self.revision, Stamp { revision: self.revision, unix_ms, author: author.into() });
    }

    fn record_history(&mut self, key: &Bytes, value: Option<Value>) {
        self.past.entry(key.clone()).or_default().insert(self.revision, value);
    }

    fn operate(&mut self, index: u64, operation: &Operation, caller: Identity<'_>) -> CommandResult {
        match operation {
            Operation::Put(put) => self.put(index, put, caller),
            Operation::Delete(delete) => self.delete(delete),
            Operation::Clear(_) => self.clear(),
            Operation::OpenSession(_) => self.open_session(index, caller),
            Operation::Compact(compact) => self.compact(compact.revision),
            Operation::CompactKept(compact) => {
                let all = self.prefixes.values_mut().filter_map(|state| state.kept.as_mut());
                for (_, floor) in all.filter(|(id, _)| *id == compact.id) {
                    *floor = compact.revision.clamp(*floor, self.revision);
                }
                self.compact(compact.revision)
            }
            Operation::PutPrefixRule(put) => self.put_prefix_rule(index, put),
            Operation::SetFeatureLevel(set) => {
                self.feature_level = self.feature_level.max(set.level);
                CommandResult::FeatureLevel(SetFeatureLevel { level: self.feature_level })
            }
            access @ (Operation::PutRole(_)
            | Operation::AddToken(_)
            | Operation::RevokeTokens(_)
            | Operation::PutUser(_)) => self.change_access(index, access),
            other => self.operate_batch(index, other, caller),
        }
    }

    fn put(&mut self, index: u64, put: &Put, caller: Identity<'_>) -> CommandResult {
        let current = self.keys.get(&put.key).cloned();
        if let Some(failed) = failed_precondition(&put.condition, current.as_ref()) {
            return failed;
        }
        if let Err(rejected) = self.check_put(&put.key, &put.value) {
            return rejected;
        }

        let lease = if put.keep_lease {
            current.as_ref().map_or(0, |value| value.lease)
        } else {
            match self.lease_for_put(index, put.lease, put.ttl_ms, caller) {
                Ok(lease) => lease,
                Err(rejected) => return rejected,
            }
        };

        self.revision += 1;
        self.set(&put.key, put.value.clone(), put.content_type.clone(), lease);
        let previous = current.filter(|_| put.want_previous);
        CommandResult::Put(PutDone { revision: self.revision, previous })
    }

    fn delete(&mut self, delete: &Delete) -> CommandResult {
        let current = self.keys.get(&delete.key).cloned();
        if let Some(failed) = failed_precondition(&delete.condition, current.as_ref()) {
            return failed;
        }

        let deleted = current.is_some();
        if deleted {
            self.revision += 1;
            self.unset(&delete.key);
        }
        let previous = current.filter(|_| delete.want_previous);
        CommandResult::Delete(DeleteDone { deleted, revision: self.revision, previous })
    }

    fn clear(&mut self) -> CommandResult {
        let deleted = self.keys.len() as u64;
        if deleted > 0 {
            self.revision += 1;
            self.cleared = self.revision;
        }

        // As in the store, the keys stay attached to their leases.
        for key in std::mem::take(&mut self.keys).into_keys() {
            self.record_history(&key, None);
        }
        CommandResult::Clear(ClearDone { deleted, revision: self.revision })
    }

    fn open_session(&mut self, index: u64, caller: Identity<'_>) -> CommandResult {
        // Under this quota, a caller must leave as many sessions free as it already has.
        let has_quota = (EFFECTS_LEVEL..SHARES_LEVEL).contains(&self.feature_level) && !self.is_admin(caller);
        let reserved =
            self.sessions.values().filter(|session| has_quota && session.owner == caller.name).count();
        let sessions = self.sessions.values().map(|session| (&session.owner[..], 1));
        if !self.has_share(sessions, caller.name, 1 + reserved, self.config.session_limit) {
            return CommandResult::ReplyTableFull(Nothing {});
        }

        let session =
            ModelSession { owner: caller.name.to_owned(), used_ms: self.time_ms, ..ModelSession::default() };
        self.sessions.insert(index, session);
        CommandResult::SessionOpened(SessionOpened { session: index })
    }
}

impl Recorded {
    fn reply_to(&self, fingerprint: &Bytes) -> Reply {
        if self.fingerprint == fingerprint {
            Reply { result: self.reply.result.clone(), replayed: true }
        } else {
            reply_with(CommandResult::RequestMismatch(Nothing {}))
        }
    }
}

fn reply_with(result: CommandResult) -> Reply {
    Reply { result: Some(result), replayed: false }
}

fn failed_precondition(condition: &Option<Condition>, current: Option<&Value>) -> Option<CommandResult> {
    let current_revision = current.map_or(0, |value| value.revision);
    let holds = match condition.as_ref()?.kind.as_ref()? {
        ConditionKind::Revision(revision) => current.is_some() && current_revision == *revision,
        ConditionKind::Exists(_) => current.is_some(),
        ConditionKind::Absent(_) => current.is_none(),
    };
    (!holds).then_some(CommandResult::PreconditionFailed(PreconditionFailed { current_revision }))
}
