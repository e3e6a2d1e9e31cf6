//! The log oracle: checks log matching, that each node uses the newest membership in its log, and that
//! cluster time never runs faster than the leader's clock.
//!
//! It records every appended entry by index and term, with the term of its predecessor. By the Log Matching
//! Property (Raft thesis 3.5), index and term identify the entry and all entries before it.

use super::{Violation, violated};
use balsa_raft::membership::Membership;
use balsa_raft::{Entry, EntryKind, Index, NodeId, Raft, Term};
use balsa_store::command;
use bytes::Bytes;
use std::collections::{BTreeMap, HashMap};

/// The log oracle's record of all entries that any node has ever appended.
#[derive(Debug, Default)]
pub struct Logs {
    entries: HashMap<(Index, Term), Appended>,
    tenures: BTreeMap<Term, Tenure>,
    /// The payloads of all appended membership entries, by index and term.
    memberships: BTreeMap<(Index, Term), Bytes>,
}

/// The oracle's record of one appended log entry.
#[derive(Debug, Clone, Copy)]
struct Appended {
    hash: u64,
    /// The term of the preceding log entry, if known.
    before: Option<Term>,
    /// The term and the timestamp of the newest command up to this entry; `None` if earlier entries are
    /// unknown.
    stamp: Option<(Term, u64)>,
}

/// The interval in which a node was the leader of a term, by its own clock.
#[derive(Debug, Clone, Copy)]
struct Tenure {
    since_ms: u64,
    until_ms: u64,
    /// The highest cluster time that is valid at `since_ms`, if known.
    base_ms: Option<u64>,
}

impl Tenure {
    /// Returns the highest cluster time that the leader can have reached.
    fn reached_ms(&self) -> Option<u64> {
        Some(self.base_ms? + (self.until_ms - self.since_ms) + 1)
    }
}

impl Logs {
    /// Checks the entries that a node appends while its clock reads `clock_ms`. `before` is the term of the
    /// preceding entry, if known.
    pub fn appends(
        &mut self,
        node: NodeId,
        clock_ms: u64,
        before: Option<Term>,
        entries: &[Entry],
    ) -> Result<(), Violation> {
        let mut before = before;
        for entry in entries {
            let hash = xxhash_rust::xxh3::xxh3_64_with_seed(&entry.data, entry.kind as u64);
            let name = (entry.index, entry.term);
            let known = match self.entries.get(&name) {
                Some(known) => *known,
                None => {
                    let stamp = self.check_timestamp(node, clock_ms, before, entry)?;
                    let new = Appended { hash, before, stamp };
                    self.entries.insert(name, new);
                    new
                }
            };
            let same_history = known.before.is_none() || before.is_none() || known.before == before;
            if known.hash != hash || !same_history {
                violated!(
                    "log matching: {node} appends another entry of term {} at {}, or one with another past ({before:?} against {:?})",
                    entry.term,
                    entry.index,
                    known.before
                );
            }
            if entry.kind == EntryKind::Membership {
                self.memberships.insert(name, entry.data.clone());
            }
            before = Some(entry.term);
        }
        Ok(())
    }

    /// Records that the leader of `term` still leads while its clock reads `clock_ms`.
    pub fn leads(&mut self, term: Term, clock_ms: u64) {
        self.tenures.entry(term).and_modify(|tenure| tenure.until_ms = clock_ms);
    }

    /// Checks the timestamp of a leader's new entry, and returns the newest one. Cluster time must continue
    /// from a time that the leaders since the log's last command have reached, and no faster than this
    /// leader's clock.
    fn check_timestamp(
        &mut self,
        leader: NodeId,
        clock_ms: u64,
        before: Option<Term>,
        entry: &Entry,
    ) -> Result<Option<(Term, u64)>, Violation> {
        let last = before.and_then(|term| self.entries.get(&(Index(entry.index.0 - 1), term))?.stamp);
        let base_ms = last.and_then(|(term, last_ms)| {
            self.tenures
                .range(term..entry.term)
                .try_fold(last_ms, |ms, (_, earlier)| Some(ms.max(earlier.reached_ms()?)))
        });
        let tenure = self.tenures.entry(entry.term).or_insert(Tenure {
            since_ms: clock_ms,
            until_ms: clock_ms,
            base_ms,
        });
        tenure.until_ms = clock_ms;
        if entry.kind != EntryKind::Command {
            return Ok(last);
        }
        let stamp_ms = command::stamp_of(&entry.data);
        if tenure.reached_ms().is_some_and(|reached_ms| stamp_ms > reached_ms) {
            violated!(
                "cluster time: {leader} stamps {stamp_ms} ms at {}, but term {} has {tenure:?}",
                entry.index,
                entry.term
            );
        }
        if let Some((_, last_ms)) = last.filter(|(_, last_ms)| *last_ms > stamp_ms) {
            violated!("cluster time: {leader} stamps {stamp_ms} ms at {}, after {last_ms}", entry.index);
        }
        if last.is_none_or(|(term, _)| term != entry.term) {
            (tenure.since_ms, tenure.base_ms) = (clock_ms, Some(stamp_ms));
        }
        Ok(Some((entry.term, stamp_ms)))
    }

    /// Checks that a node uses the newest membership in its log, committed or not.
    pub fn check_membership(&self, raft: &Raft) -> Result<(), Violation> {
        let effective = raft.membership_index();
        let newer = self.memberships.range((effective.next(), Term(0))..);
        for ((index, term), _) in newer.take_while(|((index, _), _)| *index <= raft.last_index()) {
            if raft.term_at(*index) == Some(*term) {
                violated!("{} ignores the membership at {index} and uses the one at {effective}", raft.id());
            }
        }
        if effective < raft.first_index() {
            return Ok(()); // the membership came with a snapshot, or is the initial one
        }
        let known = raft.term_at(effective).and_then(|term| self.memberships.get(&(effective, term)));
        match known.map(Membership::decode) {
            Some(Ok(membership)) if membership == **raft.membership() => Ok(()),
            Some(_) => {
                violated!("{} uses a membership that differs from its log's at {effective}", raft.id())
            }
            None => {
                violated!("{} uses a membership at {effective} that its log does not have", raft.id())
            }
        }
    }
}
