//! The oracle: checks these guarantees throughout a run.
//!
//! - *Election safety*: each term has at most one leader, elected by a quorum, and each node votes at most
//!   once per term.
//! - *Durability*: no node promises more than its disk holds, or forgets a promise ([`disk`]).
//! - *Commit rule*: a leader commits only an entry of its own term that is durable on a quorum, in both sets
//!   of voters if the membership is joint.
//! - *Log matching*, and membership and cluster time that follow the log, even when it is truncated
//!   ([`logs`]).
//! - *Promotion*: a learner becomes a voter only once it has the data.
//! - *Index order*: compacted <= applied <= commit <= last, and flushed <= applied.
//! - *State machine safety*: all nodes apply the same entry at an index, and have the same digest there.
//! - *Leader completeness*: a new leader has all committed entries.
//! - *Store semantics*: every reply and every value that is read matches the model ([`balsa_store::model`]).
//! - *Linearizability*: the linearization point of a write is its log index, and that of a read is the
//!   applied index of the state that served it. An operation that starts after another has ended must not
//!   have an earlier point.
//! - *History*: a read at an old revision returns the value of that time.
//! - *Watches* are ordered, unique, atomic, complete and resumable ([`balsa_check::watch`]), and their
//!   progress is fresh.
//! - *Exactly once*: a write without deduplication is in the log at most once, and a write that was reported
//!   as not applied is never in it.

pub mod disk;
pub mod logs;

use crate::random::Random;
use balsa_check::watch::Changes;
use balsa_engine::LogJob;
use balsa_engine::request::WriteError;
use balsa_raft::membership::Membership;
use balsa_raft::{Entry, EntryKind, Index, NodeId, Raft, Term};
use balsa_store::command::{self, Command, CommandResult, Operation, Reply, RequestId, Value};
use balsa_store::model::Model;
use balsa_store::{HistoryError, MemoryRows, Order, Scan, Store, StoreConfig, View};
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// A broken guarantee, which ends the run.
#[derive(Debug, Clone)]
pub struct Violation(pub String);

macro_rules! violated {
    ($($what:tt)*) => { return Err($crate::oracle::Violation(format!($($what)*))) };
}
use violated;

/// A committed entry, as the oracle remembers it.
struct Committed {
    term: Term,
    kind: EntryKind,
    hash: u64,
    /// The reference store's digest after this entry.
    digest: u128,
}

/// An operation that a client has started.
#[derive(Debug)]
struct Begun {
    /// The latest linearization point of all operations that had ended when this one began.
    floor: u64,
    key: Option<Bytes>,
    repeatable: bool,
    /// The operation was reported as not applied, so it must never take effect.
    denied: bool,
    /// The operation has taken effect.
    effective: bool,
}

/// The oracle of a run.
pub struct Oracle {
    model: Model,
    reference: Store,
    /// All committed entries; the entry with log index `i` is at position `i - 1`.
    committed: Vec<Committed>,
    /// For each key, its values and the index at which each was set.
    values: HashMap<Bytes, Vec<(u64, Option<Value>)>>,
    /// All committed changes of keys, by revision and key.
    changes: Changes<Bytes, Value>,
    /// For each client operation, the log indexes of its commands, with the reference model's replies.
    points: HashMap<u64, Vec<(u64, Reply)>>,
    begun: HashMap<u64, Begun>,
    floor: u64,
    leaders: BTreeMap<Term, NodeId>,
    /// The index of the entry that added each learner.
    added_at: BTreeMap<NodeId, Index>,
    /// The durability oracle.
    pub disks: disk::Disks,
    /// The log oracle.
    pub logs: logs::Logs,
    /// The latest committed membership, and its index.
    pub membership: (Index, Membership),
    random: Random,
    /// The number of joint memberships that were committed.
    pub joint_phases: u64,
    /// The number of retried commands that got the recorded reply of an earlier attempt.
    pub repeats: u64,
    /// The number of responses to clients that repeated an earlier reply.
    pub replays: u64,
    /// The number of leases, and of requests waiting for locks, that expired.
    pub expired: u64,
    /// The number of keys that were deleted because their leases expired.
    pub expired_keys: u64,
    /// The number of locks that were released by their holders.
    pub locks_released: u64,
}

impl Oracle {
    /// Creates the oracle for an empty cluster.
    pub fn new(store: StoreConfig, random: Random) -> Oracle {
        let roomy = StoreConfig { overlay_bytes: 1 << 20, ..store.clone() };
        let reference = match Store::open(Arc::new(MemoryRows::new()), roomy) {
            Ok(reference) => reference,
            Err(error) => panic!("cannot open the reference store: {error}"),
        };
        Oracle {
            model: Model::new(store),
            reference,
            committed: Vec::new(),
            values: HashMap::new(),
            changes: Changes::new(),
            points: HashMap::new(),
            begun: HashMap::new(),
            floor: 0,
            leaders: BTreeMap::new(),
            added_at: BTreeMap::new(),
            disks: disk::Disks::default(),
            logs: logs::Logs::default(),
            membership: (Index::ZERO, Membership::default()),
            random,
            joint_phases: 0,
            repeats: 0,
            replays: 0,
            expired: 0,
            expired_keys: 0,
            locks_released: 0,
        }
    }

    /// Records the bootstrap of a cluster, with this membership in the proposer's log.
    pub fn bootstrapped(&mut self, proposer: NodeId, membership: Membership) {
        let entry = Raft::bootstrap_entry(&membership);
        self.membership = (entry.index, membership);
        if let Err(Violation(what)) = self.logs.appends(proposer, 0, Some(Term(0)), &[entry]) {
            unreachable!("the first entry contradicts an empty history: {what}");
        }
    }

    /// Records a job submitted to a node's log.
    pub fn log_begins(&mut self, node: NodeId, job: &LogJob) {
        let committed = &self.committed;
        self.disks.begins(node, job, |index, term| is_committed(committed, index, term));
    }

    /// Records that a snapshot replaces a node's entries after `index`.
    pub fn snapshot_begins(&mut self, node: NodeId, index: u64) {
        let committed = &self.committed;
        self.disks.keeps(node, index, |index, term| is_committed(committed, index, term));
    }

    /// Returns the last committed index.
    pub fn committed_index(&self) -> u64 {
        self.committed.len() as u64
    }

    /// Returns the oldest readable revision.
    pub fn compacted(&self) -> u64 {
        self.model.compacted
    }

    /// Returns the number of terms that had a leader.
    pub fn terms_led(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks and records the entries that a node considers committed.
    pub fn committed<'a>(
        &mut self,
        node: NodeId,
        entries: impl IntoIterator<Item = &'a Entry>,
    ) -> Result<(), Violation> {
        for entry in entries {
            let hash = xxhash_rust::xxh3::xxh3_64(&entry.data);
            let at = entry.index.0 as usize - 1;
            if let Some(known) = self.committed.get(at) {
                if (known.term, known.kind, known.hash) != (entry.term, entry.kind, hash) {
                    violated!(
                        "state-machine safety: {node} applies a different entry at {} (term {}, first seen with term {})",
                        entry.index,
                        entry.term,
                        known.term
                    );
                }
                continue;
            }
            if at != self.committed.len() {
                violated!(
                    "{node} applies {}, but only {} entries are committed",
                    entry.index,
                    self.committed.len()
                );
            }
            self.apply(entry, hash)?;
        }
        Ok(())
    }

    fn apply(&mut self, entry: &Entry, hash: u64) -> Result<(), Violation> {
        let index = entry.index.0;
        match entry.kind {
            EntryKind::Command => self.apply_command(entry)?,
            EntryKind::Membership => {
                match Membership::decode(&entry.data) {
                    Ok(membership) => {
                        self.joint_phases += u64::from(membership.is_joint());
                        for learner in &membership.learners {
                            self.added_at.entry(*learner).or_insert(entry.index);
                        }
                        self.membership = (entry.index, membership);
                    }
                    Err(error) => violated!("cannot decode the membership at {index}: {error}"),
                }
                self.reference.apply_empty(index);
            }
            EntryKind::Noop => self.reference.apply_empty(index),
        }
        self.reference.publish();
        if let Some(job) = self.reference.maybe_rotate() {
            let flushed = job.run().and_then(|index| self.reference.handle_flushed(index));
            if let Err(error) = flushed {
                violated!("the reference store cannot flush: {error}");
            }
        }
        let digest = self.reference.position().digest;
        self.committed.push(Committed { term: entry.term, kind: entry.kind, hash, digest });
        Ok(())
    }

    fn apply_command(&mut self, entry: &Entry) -> Result<(), Violation> {
        let index = entry.index.0;
        let (time_ms, command) = match command::decode(&entry.data) {
            Ok(decoded) => decoded,
            Err(error) => violated!("the entry at {index} is not a command: {error}"),
        };
        let before = self.model.revision;
        let view = self.reference.reader().view();
        let reply = self.model.apply(index, time_ms, &command);
        let stored = match self.reference.apply(index, &entry.data) {
            Ok(stored) => stored,
            Err(error) => violated!("the reference store fails at {index}: {error}"),
        };
        if let Some(CommandResult::Expired(expired)) = &reply.result {
            self.expired += expired.ended;
            self.expired_keys += expired.deleted;
        }
        if let Some(CommandResult::LockReleased(released)) = &reply.result {
            self.locks_released += u64::from(released.held);
        }
        if let (Some(caller), Some(operation)) = (&command.caller, &command.operation)
            && !matches!(reply.result, Some(CommandResult::Forbidden(_)))
            && let Err(missing) = view.access().rights_of(&caller.name).authorize(operation)
        {
            violated!(
                "{} changes something at {index} that its roles do not allow: {missing:?}",
                caller.name
            );
        }
        if stored != reply {
            violated!("store and model differ at {index}: {stored:?} instead of {reply:?} for {command:?}");
        }
        if let Some(operation) = operation_of(&command) {
            self.record_point(operation, index, reply)?;
        }
        if self.model.revision != before {
            self.remember_values(index, &command);
            for ((revision, key), value) in self.model.changes_above(before) {
                self.changes.entry(revision).or_default().insert(key, value);
            }
        }
        Ok(())
    }

    fn record_point(&mut self, operation: u64, index: u64, reply: Reply) -> Result<(), Violation> {
        let points = self.points.entry(operation).or_default();
        let effective = !reply.replayed && !is_rejection(&reply);
        if let Some(begun) = self.begun.get_mut(&operation) {
            if begun.denied && effective {
                violated!("operation {operation} was answered 'not applied', but is committed at {index}");
            }
            if begun.effective && effective {
                violated!("exactly once: operation {operation} takes effect again at {index}");
            }
            begun.effective |= effective;
            if !points.is_empty() && !begun.repeatable {
                violated!("operation {operation} must not be repeated, but is committed again at {index}");
            }
        }
        self.repeats += u64::from(reply.replayed);
        points.push((index, reply));
        Ok(())
    }

    fn remember_values(&mut self, index: u64, command: &Command) {
        let keys: Vec<Bytes> = match &command.operation {
            Some(Operation::Put(put)) => vec![put.key.clone()],
            Some(Operation::Delete(delete)) => vec![delete.key.clone()],
            // For an operation other than a put or a delete, look for changes in all existing and former
            // keys, because most such operations change many keys.
            _ => self.values.keys().chain(self.model.keys.keys()).cloned().collect(),
        };
        for key in keys {
            let value = self.model.keys.get(&key);
            let history = self.values.entry(key).or_default();
            if history.last().and_then(|(_, last)| last.as_ref()) != value {
                history.push((index, value.cloned()));
            }
        }
    }

    /// Checks a store's digest at an applied index.
    pub fn applied(&self, node: NodeId, index: u64, digest: u128) -> Result<(), Violation> {
        match self.committed.get((index as usize).wrapping_sub(1)) {
            None if index == 0 => Ok(()),
            None => {
                violated!(
                    "{node} has applied {index}, but only {} entries are committed",
                    self.committed.len()
                )
            }
            Some(known) if known.digest != digest => {
                violated!(
                    "{node} has a different digest at {index}: {digest:x} instead of {:x}",
                    known.digest
                )
            }
            Some(_) => Ok(()),
        }
    }

    /// Checks the time and author of a node's newest revision against the model, and now and then those of
    /// its oldest.
    pub fn check_stamps(&self, node: NodeId, view: &balsa_store::View) -> Result<(), Violation> {
        let oldest = view.applied_index().is_multiple_of(16).then(|| view.compacted_revision());
        for revision in
            oldest.into_iter().chain([view.revision()]).filter(|revision| *revision >= self.model.compacted)
        {
            let expected = self.model.stamps.get(&revision);
            // A read may meet an injected disk fault.
            if let Ok(found) = view.stamp(revision)
                && found.as_ref() != expected
            {
                violated!("{node} has the stamp {found:?} instead of {expected:?}");
            }
        }
        Ok(())
    }

    /// Records the start of an operation. `repeatable` means that it has a request ID.
    pub fn begin(&mut self, operation: u64, key: Option<Bytes>, repeatable: bool) {
        self.begun
            .insert(operation, Begun { floor: self.floor, key, repeatable, denied: false, effective: false });
    }

    /// Checks the reply to a write.
    pub fn write_completed(&mut self, operation: u64, reply: &Reply) -> Result<(), Violation> {
        let Some(begun) = self.begun.get(&operation) else {
            violated!("operation {operation} was answered before it began")
        };
        let points = self.points.get(&operation).map(Vec::as_slice).unwrap_or_default();
        let Some((index, expected)) = points.first() else {
            violated!("operation {operation} was answered {reply:?}, but is not committed")
        };
        self.replays += u64::from(reply.replayed);
        // A rejection at apply time concerns only one attempt of a write, so the client's reply may match
        // that of any attempt.
        let matches = |expected: &Reply| expected.result == reply.result;
        if !points.iter().any(|(_, expected)| matches(expected)) {
            violated!("operation {operation} was answered {reply:?}; the model says {expected:?}");
        }
        if is_rejection(reply) {
            return Ok(());
        }
        if !matches(expected) && !is_rejection(expected) {
            violated!("operation {operation} was answered {reply:?}; its first effect was {expected:?}");
        }
        let at = points.iter().find(|(_, reply)| !is_rejection(reply)).map_or(*index, |(index, _)| *index);
        if at <= begun.floor {
            violated!(
                "operation {operation} took place at {at}, but an operation that had ended before it began took place at {}",
                begun.floor
            );
        }
        self.floor = self.floor.max(at);
        Ok(())
    }

    /// Records a retry, after which the operation may take effect again.
    pub fn tried_again(&mut self, operation: u64) {
        if let Some(begun) = self.begun.get_mut(&operation) {
            begun.denied = false;
        }
    }

    /// Records the failure of a write's only attempt. If the error means "not applied", the write must never
    /// be committed.
    pub fn write_failed(&mut self, operation: u64, error: &WriteError) -> Result<(), Violation> {
        match error {
            WriteError::Unknown { .. } => Ok(()),
            _ => self.denied(operation, &error.to_string()),
        }
    }

    /// Records that a client was told that its write was not applied.
    pub fn denied(&mut self, operation: u64, why: &str) -> Result<(), Violation> {
        if let Some(begun) = self.begun.get_mut(&operation) {
            if begun.effective {
                violated!("operation {operation} was answered '{why}', but has taken effect");
            }
            begun.denied = true;
        }
        Ok(())
    }

    /// Checks a linearizable read that was served from the store state `view`.
    pub fn read_served(&mut self, operation: u64, view: &View) -> Result<(), Violation> {
        let Some(begun) = self.begun.get(&operation) else {
            violated!("operation {operation} was answered before it began")
        };
        let at = view.applied_index();
        if at < begun.floor {
            violated!(
                "stale read: operation {operation} saw {at}, but an operation that had ended before it began saw {}",
                begun.floor
            );
        }
        let key = begun.key.clone().unwrap_or_default();
        self.floor = self.floor.max(at);
        if self.random.chance(250) {
            self.check_page(&key, view)?;
        }
        self.check_value(&key, view)
    }

    /// Checks one page of a key listing, ascending or descending, against the reference model at the index
    /// that the store has applied.
    fn check_page(&mut self, first: &Bytes, view: &View) -> Result<(), Violation> {
        let limit = self.random.between(1, 7) as usize;
        let order = if self.random.chance(500) { Order::Ascending } else { Order::Descending };
        let scan = Scan { order, ..Scan::new(Bound::Included(first), Bound::Unbounded) };
        let page = match view.page_at(view.revision(), scan, limit, usize::MAX) {
            Ok(page) => page,
            Err(error) => violated!("cannot read a page at {}: {error}", view.applied_index()),
        };
        let there = |(key, history): (&Bytes, &Vec<(u64, Option<Value>)>)| {
            Some((key.clone(), value_at(history, view.applied_index())?))
        };
        let mut expected: Vec<(Bytes, Value)> =
            self.values.iter().filter(|(key, _)| *key >= first).filter_map(there).collect();
        expected.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        if order == Order::Descending {
            expected.reverse();
        }
        let more = expected.len() > limit;
        expected.truncate(limit);
        if page.items != expected || page.more != more {
            violated!(
                "a page of {limit} from {first:?} at {} reads {page:?}; the model says {expected:?}, more: {more}",
                view.applied_index()
            );
        }
        Ok(())
    }

    /// Checks a value in a node's store against the model at the index that the store has applied.
    pub fn check_value(&self, key: &Bytes, view: &View) -> Result<(), Violation> {
        let at = view.applied_index();
        let shown = match view.get(key) {
            Ok(shown) => shown,
            Err(error) => violated!("cannot read a store: {error}"),
        };
        let history = self.values.get(key).map(Vec::as_slice).unwrap_or_default();
        let expected = value_at(history, at);
        if shown != expected {
            violated!("key {key:?} at {at} reads {shown:?}; the model says {expected:?}");
        }
        Ok(())
    }

    /// Returns all committed changes of keys.
    pub fn changes(&self) -> &Changes<Bytes, Value> {
        &self.changes
    }

    /// Returns the latest linearization point of all operations that have ended.
    pub fn floor(&self) -> u64 {
        self.floor
    }

    /// Checks a key's value at a random readable revision, and that reads of compacted revisions are
    /// rejected. Returns whether there was anything to read.
    pub fn check_history(&mut self, key: &Bytes, view: &View) -> Result<bool, Violation> {
        let view = view.clone().with_kept_history((Bound::Included(key), Bound::Included(key)));
        let (oldest, newest) = (view.compacted_revision(), view.revision());
        if oldest > 0
            && !matches!(view.get_at(key, oldest - 1), Err(HistoryError::Compacted { oldest: told }) if told == oldest)
        {
            violated!("revision {} can be read, although {oldest} is the oldest", oldest - 1);
        }
        let revision = self.random.between(oldest, newest.max(oldest + 1));
        if revision > newest {
            return Ok(false);
        }
        let shown = match view.get_at(key, revision) {
            Ok(shown) => shown,
            Err(error) => violated!("cannot read revision {revision}, of {oldest} to {newest}: {error}"),
        };
        let changed = self.changes.range(..=revision).rev().find_map(|(_, changed)| changed.get(key));
        if shown.as_ref() != changed.and_then(Option::as_ref) {
            violated!("key {key:?} at revision {revision} reads {shown:?}; it was {changed:?}");
        }
        Ok(true)
    }

    /// Checks the values of all keys in a node's store against the reference model.
    pub fn check_all_values(&self, view: &View) -> Result<(), Violation> {
        self.values.keys().try_for_each(|key| self.check_value(key, view))
    }

    /// Checks a node that considers itself leader. Returns whether it has just become leader.
    pub fn leads(&mut self, node: NodeId, raft: &Raft) -> Result<bool, Violation> {
        let term = raft.term();
        match self.leaders.get(&term) {
            Some(known) if *known == node => return Ok(false),
            Some(known) => violated!("two leaders of term {term}: {known} and {node}"),
            None => drop(self.leaders.insert(term, node)),
        }
        self.disks.elected(node, term, raft.membership())?;
        // Check that the new leader has the newest committed entry and a random sample of earlier ones.
        let newest = self.committed.len() as u64;
        let samples = (0..8).map(|_| 1 + self.random.below(newest.max(1))).chain([newest]);
        for index in samples.filter(|index| *index > 0 && *index <= newest) {
            let committed = self.committed[index as usize - 1].term;
            let compacted = Index(index) < raft.first_index();
            match raft.term_at(Index(index)) {
                Some(found) if found == committed => {}
                None if compacted => {}
                found => violated!(
                    "leader completeness: {node} leads term {term}, but has {found:?} at {index}, which was committed \
                     in {committed}"
                ),
            }
        }
        Ok(true)
    }

    /// Checks that every voter in a node's membership has stored all entries from before it was added.
    pub fn check_promotions(&self, raft: &Raft) -> Result<(), Violation> {
        for voter in raft.membership().all_voters() {
            let stored = self.disks.furthest(voter);
            if let Some(added) = self.added_at.get(&voter).filter(|added| stored < added.0) {
                violated!(
                    "promotion: {voter} was added at {added} and votes, but its disk has the log only up to {stored}"
                );
            }
        }
        Ok(())
    }

    /// Checks the relations between indexes that hold on every node at all times.
    pub fn check_indexes(&self, raft: &Raft, store: &Store) -> Result<(), Violation> {
        let (applied, durable) = (store.applied_index(), store.durable_index());
        let (commit, first) = (raft.commit_index().0, raft.first_index().0);
        // The applied index may be ahead of the commit index, because a snapshot is installed in the store
        // before the Raft core knows of it.
        let ahead = applied > commit && applied > self.committed.len() as u64;
        if ahead || durable > applied || first > applied + 1 || commit > raft.last_index().0 {
            violated!(
                "relations of {}: first {first}, flushed {durable}, applied {applied}, commit {commit}, last {}",
                raft.id(),
                raft.last_index()
            );
        }
        Ok(())
    }
}

/// Returns the value of a key at an index.
fn value_at(history: &[(u64, Option<Value>)], at: u64) -> Option<Value> {
    history.iter().rev().find(|(since, _)| *since <= at).and_then(|(_, value)| value.clone())
}

fn is_committed(committed: &[Committed], index: u64, term: Term) -> bool {
    committed.get((index as usize).wrapping_sub(1)).is_some_and(|entry| entry.term == term)
}

/// Returns whether a reply is a rejection at apply time, which has no effect and is not recorded.
fn is_rejection(reply: &Reply) -> bool {
    reply.result.as_ref().is_some_and(CommandResult::is_rejection)
}

/// Returns the number of the client operation that a command belongs to. Clients put that number into the
/// request fingerprint or the value.
fn operation_of(command: &command::Command) -> Option<u64> {
    let fingerprint = match &command.request {
        Some(RequestId::Key(key)) => Some(&key.fingerprint),
        Some(RequestId::Session(session)) => Some(&session.fingerprint),
        None => None,
    };
    let text = match (fingerprint, &command.operation) {
        (Some(fingerprint), _) => fingerprint,
        (None, Some(command::Operation::Put(put))) => &put.value,
        _ => return None,
    };
    std::str::from_utf8(text).ok()?.split(' ').next()?.parse().ok()
}
