//! One node of the model: the real Raft core with a simulated disk and its pending writes.
//!
//! A node processes an input, performs the core's local work, and returns the messages to send. Its
//! fingerprint ignores clocks and random state, because timers in this model can expire at any time.

use balsa_raft::{
    Change, Config, Entry, EntryKind, HardState, Index, Membership, Message, NodeId, Persist, Raft, ReadId,
    Restored, Role, Term,
};
use bytes::Bytes;
use std::collections::VecDeque;
use std::fmt::Write as _;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The minimum election timeout, in ticks. No search sends this many heartbeats, so timers expire only
/// through [`Input::Timeout`] and [`Input::LeaderSilent`].
const ELECTION_TICKS: u32 = 64;

/// An event that the model checker can apply to a node.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// Delivers the message with this ID in the model's message table.
    Deliver(u32),
    /// The node's oldest pending disk write becomes durable.
    Persist,
    /// The election timer expires. On a leader, this triggers a quorum check instead.
    Timeout,
    /// The leader has been silent for long enough that this node would vote for another, but the node's own
    /// election timer has not expired yet.
    LeaderSilent,
    /// The connection to the node with this ID breaks.
    ConnectionLost(u64),
    /// The leader's heartbeat interval elapses.
    Heartbeat,
    /// A client proposes a new log entry.
    Propose,
    /// A client starts a read on the leader. The value is the number of entries committed on any node at that
    /// moment.
    Read(u64),
    /// A client starts a read on a follower, which sends a ReadIndex request to its leader.
    StartFollowerRead,
    /// A follower's ReadIndex request reaches the leader.
    DeliverFollowerRead(FollowerRead),
    /// The leader proposes the membership change defined by the search bounds.
    Change,
    /// The leader starts a leadership transfer to the node with this ID.
    Transfer(u64),
    /// The node loses everything that is not durable, and restarts.
    Crash,
}

/// A ReadIndex request from a follower to its leader.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct FollowerRead {
    /// The follower's node ID.
    pub from: u8,
    /// The leader's node ID.
    pub to: u8,
    /// The follower's term.
    pub term: u8,
    /// The number of entries committed on any node when the read started.
    pub committed: u8,
}

/// A node's durable state, which survives a crash.
#[derive(Clone, Debug)]
struct Disk {
    hard_state: HardState,
    /// The log entries, starting at index 1.
    entries: Vec<Entry>,
}

/// A Raft node in the model, with its simulated disk and the writes that are not durable yet.
#[derive(Clone, Debug)]
pub struct ModelNode {
    raft: Raft,
    disk: Disk,
    pending: VecDeque<Persist>,
}

/// The observable state of a node, against which the safety properties are checked.
#[derive(Clone, Debug)]
pub struct NodeView {
    /// The node's role.
    pub role: Role,
    /// The node's current term.
    pub term: Term,
    /// The node's commit index.
    pub commit: Index,
    /// The node's log from index 1, as each entry's term and a hash of its kind and payload.
    pub log: Vec<(Term, u64)>,
    /// The log on the node's disk, in the same form as `log`.
    pub durable: Vec<(Term, u64)>,
    /// The term and vote on the node's disk.
    pub hard_state: HardState,
    /// The current leader, if the node knows one.
    pub leader: Option<NodeId>,
    /// The latest membership in the node's log.
    pub membership: Membership,
    /// Whether the node has a disk write that is not durable yet.
    pub is_writing: bool,
}

impl ModelNode {
    /// Creates an initial member of a new cluster with the given membership.
    pub fn initial_member(id: NodeId, membership: &Membership) -> ModelNode {
        let disk = Disk {
            hard_state: HardState { term: Term(1), vote: None },
            entries: vec![Raft::bootstrap_entry(membership)],
        };
        ModelNode::start(id, disk)
    }

    /// Creates a node with an empty disk, which is not a member yet.
    pub fn blank(id: NodeId) -> ModelNode {
        ModelNode::start(id, Disk { hard_state: HardState::default(), entries: Vec::new() })
    }

    fn start(id: NodeId, disk: Disk) -> ModelNode {
        let config =
            Config { election_ticks: ELECTION_TICKS, heartbeat_ticks: 1, ..Config::with_defaults(id, id.0) };
        let restored =
            Restored { hard_state: disk.hard_state, entries: disk.entries.clone(), ..Restored::blank() };
        let raft = Raft::new(config, restored).unwrap_or_else(|error| panic!("the disk of {id}: {error}"));
        let mut node = ModelNode { raft, disk, pending: VecDeque::new() };
        let sent = node.drain();
        assert!(sent.is_empty(), "{id} sends at its start: {sent:?}");
        node
    }

    /// Applies an input and returns the messages that the node sends. `message` is used by
    /// [`Input::Deliver`], and `change` by [`Input::Change`].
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
            Input::LeaderSilent => {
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
            // A rejected request leaves the Raft node unchanged, so the model can ignore whether a request
            // was accepted.
            Input::Propose => {
                let _ = self.raft.propose(Bytes::from_static(b"value"));
            }
            Input::Read(committed) => {
                let _ = self.raft.read(ReadId(committed));
            }
            // The read request is recorded in the model's global state, and the node does not change.
            Input::StartFollowerRead => {}
            Input::DeliverFollowerRead(FollowerRead { from, term, committed, .. }) => {
                let (from, term) = (NodeId(from.into()), Term(term.into()));
                let _ = self.raft.read_for_follower(ReadId(committed.into()), from, term);
            }
            Input::Change => {
                let _ = self.raft.propose_membership(change, Bytes::new());
            }
            Input::Transfer(to) => {
                let _ = self.raft.transfer_leadership(Some(NodeId(to)));
            }
            Input::Crash => *self = ModelNode::start(self.raft.id(), self.disk.clone()),
        }
        sent.extend(self.drain());
        sent
    }

    /// Processes the Raft core's `Ready` outputs until it has no more work, and returns the messages to send.
    fn drain(&mut self) -> Vec<Message> {
        let mut sent = Vec::new();
        loop {
            let ready = self.raft.take_ready();
            assert_eq!(ready.anomalies, [], "an anomaly with honest disks");
            if ready.is_empty() {
                return sent;
            }
            sent.extend(ready.send);
            // A linearizable read must see every entry that was committed when it started (Raft thesis 6.4,
            // hazard 30). The read's ID is the number of those entries.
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

    /// Returns the node's observable state, after asserting the invariants that concern only this node.
    pub fn view(&self) -> NodeView {
        let status = self.raft.status();
        let digest =
            |entry: &Entry| (entry.term, xxh3_64(format!("{:?}{:?}", entry.kind, entry.data).as_bytes()));
        // Reconstruct the core's log by applying the pending writes to a copy of the disk.
        let mut log = self.disk.clone();
        self.pending.iter().for_each(|persist| log.write(persist));
        let changes: Vec<&Entry> =
            log.entries.iter().filter(|entry| entry.kind == EntryKind::Membership).collect();
        let newest = changes.last().map(|entry| Membership::decode(&entry.data));
        let in_log = newest.unwrap_or_else(|| Ok(Membership::clone(&Restored::blank().snapshot.membership)));
        assert_eq!(in_log.as_ref(), Ok(&*status.membership), "the membership of {} and its log", status.id);
        // A leader must not append a membership change before the previous one has committed (Raft thesis
        // 4.3, hazard 14).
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
        // Every entry that the Raft core considers durable must be on the disk (hazards 3 and 4).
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
        NodeView {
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

    /// Returns a hash of the node's state that ignores clocks and random state, so that equivalent nodes are
    /// explored only once.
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

/// Normalizes the core's `Debug` output for fingerprinting. The field names below must match those in
/// `balsa-raft`.
///
/// Clocks and random state are removed, and persist tokens become relative to the newest one. The election
/// timer is reduced to whether a leader still counts as alive. Each timestamp is reduced to one of three
/// classes: the current tick, within the election timeout, or older. The model does not depend on finer
/// distinctions.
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
    fn fingerprints_ignore_only_clocks_and_random_state() {
        let text = "Raft { now: 12, elapsed: 3, random: SplitMix64 { x: 77 }, issued: PersistToken(9), x: PersistToken(7) }";
        assert_eq!(without_time(text), "Raft {,f, random:  }, issued: T0), x: T2) }");
        let moments = "Raft { now: 99, moved_at: 99, since: 98, heard_at: Some(35) }";
        assert_eq!(without_time(moments), "Raft {,n,r,o) }");
        let membership = Membership::of_voters([1, 2, 3].map(NodeId));
        let mut buffer = String::new();
        let fresh = ModelNode::initial_member(NodeId(1), &membership);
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
        let mut node = ModelNode::initial_member(NodeId(1), &Membership::of_voters([NodeId(1)]));
        node.input(Input::Timeout, None, &[]);
        assert_eq!(node.view().term, Term(2));
        let mut buffer = String::new();
        let mut crashed = node.clone();
        crashed.input(Input::Crash, None, &[]);
        assert_eq!(crashed.view().term, Term(1));
        node.input(Input::Persist, None, &[]);
        let durable = node.clone();
        node.input(Input::Crash, None, &[]);
        assert_eq!(node.view().hard_state.vote, Some(NodeId(1)));
        assert_ne!(durable.fingerprint(&mut buffer), node.fingerprint(&mut buffer));
    }
}
