//! A node with everything that belongs to it: the real core, its disk, and its pending writes.
//!
//! A site takes an input, carries out what the core requests as far as it concerns only this node, and returns the messages
//! to send. Its fingerprint ignores everything that only reflects time and chance, because in this model a timer may run out
//! at any time. It knows neither other sites nor properties.

use balsa_raft::{
    Change, Config, Entry, EntryKind, HardState, Index, Membership, Message, NodeId, Persist, Raft, ReadId,
    Restored, Role, Term,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::fmt::Write as _;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The shortest election timeout in ticks. There are never this many heartbeats, so timers only run out through
/// [`Input::Timeout`] and [`Input::Patience`].
const ELECTION_TICKS: u32 = 64;

/// The events that can happen to a site.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// The message with this number arrives.
    Deliver(u32),
    /// The oldest pending write becomes durable.
    Persist,
    /// The election timer runs out; for a leader, it is time to check its quorum.
    Timeout,
    /// The node has not heard from its leader for so long that it would vote for another, but its own timer has not run out
    /// yet.
    Patience,
    /// The connection to the node with this ID breaks.
    ConnectionLost(u64),
    /// It is time for a heartbeat.
    Heartbeat,
    /// A client proposes the next value.
    Propose,
    /// A client reads at the leader, at a time when this many entries are committed anywhere.
    Read(u64),
    /// A client reads at a follower, which asks its leader.
    Ask,
    /// A follower's question arrives.
    Answer(Question),
    /// The membership change of this world is proposed.
    Change,
    /// The node is asked to hand leadership to this one.
    Transfer(u64),
    /// The node loses everything that is not durable, and restarts.
    Crash,
}

/// What a follower asks its leader when a client reads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Question {
    /// The follower.
    pub from: u8,
    /// Its leader.
    pub to: u8,
    /// The follower's term.
    pub term: u8,
    /// How many entries were committed anywhere.
    pub committed: u8,
}

/// The state that survives a crash.
#[derive(Clone, Debug)]
struct Disk {
    hard_state: HardState,
    /// The entries from index 1.
    entries: Vec<Entry>,
}

/// A node.
#[derive(Clone, Debug)]
pub struct Site {
    raft: Raft,
    disk: Disk,
    pending: VecDeque<Persist>,
}

/// The facts about a site that properties may use.
#[derive(Clone, Debug)]
pub struct Facts {
    /// Its role.
    pub role: Role,
    /// Its term.
    pub term: Term,
    /// Its commit index.
    pub commit: Index,
    /// Its log: the term of each entry and a digest of its kind and payload, from index 1.
    pub log: Vec<(Term, u64)>,
    /// The part of its log that is on its disk, in the same form.
    pub durable: Vec<(Term, u64)>,
    /// Term and vote on its disk.
    pub hard_state: HardState,
    /// The leader, as far as it knows.
    pub leader: Option<NodeId>,
    /// The effective membership.
    pub membership: Membership,
    /// Whether a write is pending.
    pub is_writing: bool,
}

impl Site {
    /// A founder of a cluster with this membership.
    pub fn founder(id: NodeId, membership: &Membership) -> Site {
        let disk = Disk {
            hard_state: HardState { term: Term(1), vote: None },
            entries: vec![Raft::bootstrap_entry(membership)],
        };
        Site::start(id, disk)
    }

    /// A node with a blank disk.
    pub fn blank(id: NodeId) -> Site {
        Site::start(id, Disk { hard_state: HardState::default(), entries: Vec::new() })
    }

    fn start(id: NodeId, disk: Disk) -> Site {
        let config =
            Config { election_ticks: ELECTION_TICKS, heartbeat_ticks: 1, ..Config::with_defaults(id, id.0) };
        let restored =
            Restored { hard_state: disk.hard_state, entries: disk.entries.clone(), ..Restored::blank() };
        let raft = Raft::new(config, restored).unwrap_or_else(|error| panic!("the disk of {id}: {error}"));
        let mut site = Site { raft, disk, pending: VecDeque::new() };
        let sent = site.drain();
        assert!(sent.is_empty(), "{id} sends at its start: {sent:?}");
        site
    }

    /// Processes an input, and returns the messages to send. `message` is the one that arrives, `change` the proposed
    /// change.
    pub fn input(&mut self, input: Input, message: Option<&Message>, change: &[Change]) -> Vec<Message> {
        let mut sent = Vec::new();
        match input {
            Input::Deliver(_) => {
                if let Some(message) = message {
                    self.raft.step(message.clone());
                }
            }
            Input::Persist => {
                let Some(persist) = self.pending.pop_front() else { return sent };
                self.disk.write(&persist);
                sent.extend(persist.then_send);
                self.raft.handle_persisted(persist.token);
            }
            Input::Timeout if self.raft.is_leader() => {
                for _ in 0..ELECTION_TICKS {
                    self.raft.tick();
                }
            }
            Input::Timeout => {
                let before = (self.raft.role(), self.raft.term());
                for _ in 0..3 * ELECTION_TICKS {
                    self.raft.tick();
                    if (self.raft.role(), self.raft.term()) != before && self.raft.role() != Role::Follower {
                        break;
                    }
                }
            }
            Input::Patience => {
                let before = self.raft.role();
                for _ in 0..ELECTION_TICKS {
                    self.raft.tick();
                    if self.raft.role() != before {
                        break;
                    }
                }
            }
            Input::ConnectionLost(peer) => self.raft.handle_connection_lost(NodeId(peer)),
            Input::Heartbeat => self.raft.tick(),
            // A refusal changes nothing, so the result does not matter here.
            Input::Propose => {
                let _ = self.raft.propose(Bytes::from_static(b"value"));
            }
            Input::Read(committed) => {
                let _ = self.raft.read(ReadId(committed));
            }
            Input::Ask => {} // only the question is new
            Input::Answer(Question { from, term, committed, .. }) => {
                let (from, term) = (NodeId(from.into()), Term(term.into()));
                let _ = self.raft.read_of_peer(ReadId(committed.into()), from, term);
            }
            Input::Change => {
                let _ = self.raft.propose_membership(change, Bytes::new());
            }
            Input::Transfer(to) => {
                let _ = self.raft.transfer_leadership(Some(NodeId(to)));
            }
            Input::Crash => *self = Site::start(self.raft.id(), self.disk.clone()),
        }
        sent.extend(self.drain());
        sent
    }

    /// Carries out everything that the core requests.
    fn drain(&mut self) -> Vec<Message> {
        let mut sent = Vec::new();
        loop {
            let ready = self.raft.take_ready();
            if ready.is_empty() {
                return sent;
            }
            sent.extend(ready.send);
            // A read must see everything that was committed when it was requested (thesis 6.4, hazard 30). Its id says how
            // much that was.
            for read in &ready.reads_confirmed {
                assert!(
                    read.index.0 >= read.id.0,
                    "{} reads at {}, but {} entries were committed",
                    self.raft.id(),
                    read.index,
                    read.id.0
                );
            }
            if let Some(last) = ready.apply.last() {
                self.raft.handle_applied(last.index);
            }
            self.pending.extend(ready.persist);
        }
    }

    /// The facts that properties may use.
    pub fn facts(&self) -> Facts {
        let status = self.raft.status();
        let digest =
            |entry: &Entry| (entry.term, xxh3_64(format!("{:?}{:?}", entry.kind, entry.data).as_bytes()));
        // The log as the core knows it: the durable part, followed by the pending writes.
        let mut log = self.disk.clone();
        self.pending.iter().for_each(|persist| log.write(persist));
        let changes: Vec<&Entry> =
            log.entries.iter().filter(|entry| entry.kind == EntryKind::Membership).collect();
        let newest = changes.last().map(|entry| Membership::decode(&entry.data));
        let in_log = newest.unwrap_or_else(|| Ok(Membership::clone(&Restored::blank().snapshot.membership)));
        assert_eq!(in_log.as_ref(), Ok(&*status.membership), "the membership of {} and its log", status.id);
        // There is only one change at a time (thesis 4.3, hazard 14).
        for pair in
            changes.windows(2).filter(|pair| status.role == Role::Leader && pair[1].term == status.term)
        {
            let (before, own) = (pair[0].index, pair[1].index);
            assert!(
                before <= status.commit,
                "{} changes the membership at {own} before it has committed the change at {before}",
                status.id
            );
        }
        // The entries for which a leader counts itself (hazards 3 and 4).
        let stable = status.stable.0 as usize;
        assert_eq!(
            self.disk.entries.get(..stable),
            log.entries.get(..stable),
            "{} considers its log durable up to {stable}, but its disk differs",
            status.id
        );
        let log: Vec<_> = log.entries.iter().map(digest).collect();
        assert_eq!(log.len() as u64, status.last.0, "the log of {} differs from its writes", status.id);
        for (at, (term, _)) in log.iter().enumerate() {
            let index = Index(at as u64 + 1);
            assert_eq!(self.raft.term_at(index), Some(*term), "entry {index} of {}", status.id);
        }
        Facts {
            role: status.role,
            term: status.term,
            commit: status.commit,
            log,
            durable: self.disk.entries.iter().map(digest).collect(),
            hard_state: self.disk.hard_state,
            leader: status.leader,
            membership: Membership::clone(&status.membership),
            is_writing: !self.pending.is_empty(),
        }
    }

    /// Equal for sites that only differ in time and chance, and different for all others.
    pub fn fingerprint(&self, buffer: &mut String) -> u128 {
        buffer.clear();
        let _ = write!(buffer, "{:?}{:?}{:?}", self.raft, self.disk, self.pending);
        xxh3_128(without_time(buffer).as_bytes())
    }
}

impl Disk {
    fn write(&mut self, persist: &Persist) {
        if let Some(hard_state) = persist.hard_state {
            self.hard_state = hard_state;
        }
        for entry in &persist.entries {
            let at = entry.index.0 as usize - 1;
            assert!(at <= self.entries.len(), "gap before {entry:?}");
            self.entries.truncate(at);
            self.entries.push(entry.clone());
        }
    }
}

/// The core as text, without numbers that only reflect time and chance, and with tokens counted backwards from the newest
/// one. Of the election timer, only remains whether a leader could still count as alive; of points in time, whether they
/// were just now, since the last heartbeat, or an election timeout ago. Nothing else matters to the core.
fn without_time(text: &str) -> String {
    const MOMENTS: [&str; 3] = [" moved_at: ", " since: ", " heard_at: Some("];
    const TIMES: [&str; 6] = [
        " now: ",
        " timeout: ",
        " ticks_since_heartbeat: ",
        " ticks_since_quorum_check: ",
        " seed: ",
        " ticks: ",
    ];
    const TOKEN: &str = "PersistToken(";
    const ELAPSED: &str = " elapsed: ";
    let number = |text: &str| {
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        (text[..digits].parse::<u64>().unwrap_or(0), digits)
    };
    let now = text.find(" now: ").map_or(0, |at| number(&text[at + 6..]).0);
    let newest = text.find("issued: PersistToken(").map_or(0, |at| number(&text[at + 21..]).0);
    let mut kept = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find([' ', 'S', 'P']) {
        kept.push_str(&rest[..at]);
        rest = &rest[at..];
        if let Some(after) = rest.strip_prefix(TOKEN) {
            let (token, digits) = number(after);
            let _ = write!(kept, "T{}", newest.wrapping_sub(token));
            rest = &after[digits..];
        } else if let Some(after) = rest.strip_prefix(ELAPSED) {
            let (ticks, digits) = number(after);
            kept.push(if ticks < u64::from(ELECTION_TICKS) { 'f' } else { 'l' });
            rest = &after[digits..];
        } else if let Some(name) = MOMENTS.iter().find(|name| rest.starts_with(**name)) {
            let (at, digits) = number(&rest[name.len()..]);
            kept.push(match now.saturating_sub(at) {
                0 => 'n',
                ago if ago < u64::from(ELECTION_TICKS) => 'r',
                _ => 'o',
            });
            rest = &rest[name.len() + digits..];
        } else if let Some(after) = rest.strip_prefix("SplitMix64 { x: ") {
            rest = &after[number(after).1..];
        } else if let Some(name) = TIMES.iter().find(|name| rest.starts_with(**name)) {
            rest = &rest[name.len()..];
            rest = &rest[number(rest).1..];
        } else {
            kept.push_str(&rest[..1]);
            rest = &rest[1..];
        }
    }
    kept.push_str(rest);
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_time_and_chance_are_left_out() {
        let text = "Raft { now: 12, elapsed: 3, random: SplitMix64 { x: 77 }, issued: PersistToken(9), x: PersistToken(7) }";
        assert_eq!(without_time(text), "Raft {,f, random:  }, issued: T0), x: T2) }");
        let moments = "Raft { now: 99, moved_at: 99, since: 98, heard_at: Some(35) }";
        assert_eq!(without_time(moments), "Raft {,n,r,o) }");
        let membership = Membership::of_voters([1, 2, 3].map(NodeId));
        let mut buffer = String::new();
        let fresh = Site::founder(NodeId(1), &membership);
        assert!(
            !without_time(&format!("{fresh:?}")).contains("SplitMix"),
            "the generator's state is part of the fingerprint"
        );
        let mut ticked = fresh.clone();
        ticked.input(Input::Heartbeat, None, &[]);
        assert_eq!(fresh.fingerprint(&mut buffer), ticked.fingerprint(&mut buffer));
        let sent = ticked.input(Input::Timeout, None, &[]);
        assert_eq!(sent.len(), 2, "two pre-votes");
        assert_ne!(fresh.fingerprint(&mut buffer), ticked.fingerprint(&mut buffer));
    }

    #[test]
    fn a_crash_forgets_what_was_not_durable() {
        let mut site = Site::founder(NodeId(1), &Membership::of_voters([NodeId(1)]));
        site.input(Input::Timeout, None, &[]);
        assert_eq!(site.facts().term, Term(2));
        let mut buffer = String::new();
        let mut crashed = site.clone();
        crashed.input(Input::Crash, None, &[]);
        assert_eq!(crashed.facts().term, Term(1));
        site.input(Input::Persist, None, &[]);
        let durable = site.clone();
        site.input(Input::Crash, None, &[]);
        assert_eq!(site.facts().hard_state.vote, Some(NodeId(1)));
        assert_ne!(durable.fingerprint(&mut buffer), site.fingerprint(&mut buffer));
    }
}
