//! The log oracle: checks log matching, that each node uses the newest membership in its log, and that cluster time never
//! runs faster than the leader's clock.
//!
//! It records every appended entry by index and term, with the term of its predecessor. By the Log Matching Property (Raft
//! thesis 3.5), index and term identify the entry and all entries before it.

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
    /// For each term: the leader's clock when it began to lead, and the newest timestamp in its log, in ms.
    begun: HashMap<Term, (u64, Option<u64>)>,
    /// The payloads of all appended membership entries, by index and term.
    memberships: BTreeMap<(Index, Term), Bytes>,
}

/// The oracle's record of one appended log entry.
#[derive(Debug, Clone, Copy)]
struct Appended {
    hash: u64,
    /// The term of the preceding log entry, if known.
    before: Option<Term>,
    /// The newest timestamp up to this entry, in ms; `None` if earlier entries are unknown.
    stamp_ms: Option<u64>,
}

impl Logs {
    /// Checks the entries that a node appends while its clock reads `clock_ms`. `before` is the term of the preceding entry,
    /// if known.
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
                    let stamp_ms = self.check_timestamp(node, clock_ms, before, entry)?;
                    let new = Appended { hash, before, stamp_ms };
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

    /// Checks the timestamp of a leader's new entry: cluster time must continue from the newest timestamp in its log, no
    /// faster than its own clock since it became leader. Returns the newest timestamp.
    fn check_timestamp(
        &mut self,
        leader: NodeId,
        clock_ms: u64,
        before: Option<Term>,
        entry: &Entry,
    ) -> Result<Option<u64>, Violation> {
        let last = before.and_then(|term| self.entries.get(&(Index(entry.index.0 - 1), term)));
        let last_ms = last.and_then(|last| last.stamp_ms);
        let (since_ms, base_ms) = *self.begun.entry(entry.term).or_insert((clock_ms, last_ms));
        if entry.kind != EntryKind::Command {
            return Ok(last_ms);
        }
        let stamp_ms = command::stamp_of(&entry.data);
        if let Some(base_ms) = base_ms
            && stamp_ms > base_ms + (clock_ms - since_ms) + 1
        {
            violated!(
                "cluster time: {leader}, which has led term {} for {} ms, stamps {stamp_ms} ms at {}, but its log began with {base_ms}",
                entry.term,
                clock_ms - since_ms,
                entry.index
            );
        }
        if let Some(last_ms) = last_ms.filter(|last_ms| *last_ms > stamp_ms) {
            violated!("cluster time: {leader} stamps {stamp_ms} ms at {}, after {last_ms}", entry.index);
        }
        Ok(Some(stamp_ms))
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
