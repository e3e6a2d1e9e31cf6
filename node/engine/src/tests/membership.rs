//! Membership changes, as seen by a single engine in the leader and follower roles. The tests play its peers.

mod peers;

use super::writes::commits;
use super::*;
use crate::message::{AdminResult, MemberProgress};
use crate::request::{AdminError, AdminReply, AdminRequest, Unavailable};
use crate::status::{Phase, Role};
use std::collections::{BTreeSet, VecDeque};

/// A test harness that drives one node's engine and records the actions (effects) that the engine requests,
/// such as sending messages.
pub(super) struct Node {
    pub(super) engine: Engine<Numbers>,
    pub(super) now_ms: u64,
    pub(super) hints: LeaderHints,
    pub(super) responses: BTreeMap<u64, Result<AdminReply, AdminError>>,
    pub(super) writes: Vec<Result<balsa_store::command::Reply, WriteError>>,
    pub(super) sent: Vec<(NodeId, PeerMessage)>,
    pub(super) flushes: usize,
    pub(super) has_discarded_store: bool,
    pub(super) has_deleted_spares: bool,
    pub(super) is_reserve_allowed: bool,
    pub(super) inspections: usize,
    peers: Vec<(NodeId, String)>,
    rejected: Vec<NodeId>,
    removed: Vec<bool>,
    /// Log entries that the test has not yet reported to the engine as applied. If `None`, entries are
    /// reported as applied immediately.
    pub(super) unapplied: Option<Vec<(Index, LeaderHints)>>,
}

fn member(id: u64, promote: bool) -> Member {
    let slot = id as u32 - 1;
    let (peer_address, client_address) = (format!("node-{slot}:3300"), format!("node-{slot}:3000"));
    Member { id, slot, peer_address, client_address, promote }
}

fn of_voters(count: u64) -> Membership {
    let mut directory = Directory::default();
    (1..=count).for_each(|id| directory.put(member(id, false)));
    Membership { context: directory.to_context(), ..Membership::of_voters((1..=count).map(NodeId)) }
}

impl Node {
    /// Starts node 1 in a cluster with the voters 1 to `count`, with no known leader.
    pub(super) fn start(count: u64) -> Node {
        Node::starting(count, config())
    }

    pub(super) fn starting(count: u64, config: EngineConfig) -> Node {
        Node::patient(count, config, 100_000)
    }

    /// Starts the engine of node 1 in a cluster of `count` voters, with `config` and an election timeout of
    /// `election_ticks`.
    fn patient(count: u64, config: EngineConfig, election_ticks: u32) -> Node {
        let restored = Restored {
            hard_state: HardState { term: TERM, vote: None },
            entries: vec![Raft::bootstrap_entry(&of_voters(count))],
            ..Restored::blank()
        };
        let mut core = Config::with_defaults(ME, 1);
        core.election_ticks = election_ticks;
        let engine =
            Engine::new(config, Raft::new(core, restored).unwrap(), clock(), LeaderHints::default(), None);
        let mut node = Node {
            engine,
            now_ms: 0,
            hints: LeaderHints::default(),
            responses: BTreeMap::new(),
            writes: Vec::new(),
            sent: Vec::new(),
            flushes: 0,
            has_discarded_store: false,
            has_deleted_spares: false,
            is_reserve_allowed: true,
            inspections: 0,
            peers: Vec::new(),
            rejected: Vec::new(),
            removed: Vec::new(),
            unapplied: None,
        };
        node.settle();
        node
    }

    /// Returns node 1 in a cluster with the voters 1 to `count`, connected to node 2 as its leader.
    pub(super) fn following(count: u64) -> Node {
        Node::start(count).follows()
    }

    pub(super) fn follows(self) -> Node {
        let mut node = self;
        node.give(Event::Connected(LEADER));
        node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
        node
    }

    /// Returns the leader of a cluster with the voters 1 to `count`, which have all just acknowledged its
    /// whole log.
    pub(super) fn leading(count: u64) -> Node {
        Node::start(count).takes_over(count)
    }

    pub(super) fn takes_over(self, count: u64) -> Node {
        let mut node = self.elected_by_all(count);
        node.all_respond(&(2..=count).collect::<Vec<_>>());
        assert_eq!(node.engine.raft().commit_index(), node.engine.raft().last_index());
        node
    }

    /// Makes this node the leader, having received nothing from the other voters but their votes.
    fn elected_by_all(self, count: u64) -> Node {
        let mut node = self;
        if count == 1 {
            node.give(Event::Tick);
        } else {
            node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
            node.hears(2, Body::TimeoutNow { last_index: node.engine.raft().last_index() });
            (2..=count).for_each(|id| node.hears(id, Body::VoteReply { granted: true }));
        }
        assert!(node.engine.raft().is_leader());
        (2..=count).for_each(|id| node.give(Event::Connected(NodeId(id))));
        node
    }

    pub(super) fn give(&mut self, event: Event<Numbers>) {
        self.engine.handle(self.now_ms, event);
        self.settle();
    }

    pub(super) fn hears(&mut self, from: u64, body: Body) {
        self.hears_in(self.engine.raft().term(), from, body);
    }

    /// Delivers a Raft message in the given term.
    pub(super) fn hears_in(&mut self, term: Term, from: u64, body: Body) {
        let message = Message { from: NodeId(from), to: ME, term, body };
        self.says(from, PeerMessage::Raft(message));
    }

    pub(super) fn says(&mut self, from: u64, message: PeerMessage) {
        self.give(Event::Message { from: NodeId(from), message });
    }

    /// Makes the nodes in `ids` acknowledge the leader's whole log.
    pub(super) fn all_respond(&mut self, ids: &[u64]) {
        for id in ids {
            self.hears(*id, Body::AppendAccepted { match_index: self.engine.raft().last_index() });
        }
    }

    /// Advances time by `ms`, during which only the nodes in `alive` respond.
    pub(super) fn pass(&mut self, ms: u64, alive: &[u64]) {
        let end = self.now_ms + ms;
        while self.now_ms < end {
            self.now_ms += 100;
            self.all_respond(alive);
            self.give(Event::Tick);
        }
    }

    pub(super) fn ask(&mut self, ticket: u64, request: AdminRequest) {
        self.give(Event::Admin { ticket, request, deadline_ms: self.now_ms + 5_000 });
    }

    fn settle(&mut self) {
        loop {
            let mut more = Vec::new();
            for effect in self.engine.finish() {
                match effect {
                    Effect::Log(LogJob::Persist { token, .. }) => more.push(Event::Persisted(token)),
                    Effect::Apply(committed) => {
                        let index = committed.last().unwrap().entry.index;
                        self.hints = after(self.hints.clone(), &committed);
                        match &mut self.unapplied {
                            Some(later) => later.push((index, self.hints.clone())),
                            None => more.push(Event::Applied { index, hints: self.hints.clone() }),
                        }
                    }
                    Effect::Send { to, message } => self.sent.push((to, message)),
                    Effect::ReplyAdmin(ticket, response) => {
                        assert!(
                            self.responses.insert(ticket, response).is_none(),
                            "{ticket} was answered twice"
                        );
                    }
                    Effect::ReplyWrite(_, response) => self.writes.push(response),
                    Effect::Flush => self.flushes += 1,
                    Effect::DiscardStore(_) => self.has_discarded_store = true,
                    Effect::Log(LogJob::DeleteSpares) => self.has_deleted_spares = true,
                    Effect::Log(LogJob::AllowReserve(is_allowed)) => self.is_reserve_allowed = is_allowed,
                    Effect::Inspect(_) => self.inspections += 1,
                    Effect::SetPeers(peers) => self.peers = peers,
                    Effect::SetRemoved(nodes) => self.rejected = nodes,
                    Effect::Removed { returned } => self.removed.push(returned),
                    _ => {}
                }
            }
            if more.is_empty() {
                return;
            }
            more.into_iter().for_each(|event| self.engine.handle(self.now_ms, event));
        }
    }

    fn peers(&self) -> Vec<NodeId> {
        self.peers.iter().map(|(id, _)| *id).collect()
    }

    fn voters(&self) -> BTreeSet<u64> {
        self.engine.raft().membership().voters.iter().map(|id| id.0).collect()
    }

    fn rejection(&self, ticket: u64) -> &str {
        match self.responses.get(&ticket) {
            Some(Err(AdminError::Rejected(why))) => why,
            other => panic!("request {ticket} was not refused: {other:?}"),
        }
    }
}

pub(super) fn remove(id: u64) -> AdminRequest {
    AdminRequest::Remove { id: NodeId(id) }
}

pub(super) fn add(id: u64, slot: u32) -> AdminRequest {
    let (peer_address, client_address) = (format!("new-{id}:3300"), format!("new-{id}:3000"));
    AdminRequest::AddMember { id: NodeId(id), slot: Some(slot), peer_address, client_address }
}

#[test]
fn a_removal_that_would_cost_the_quorum_is_rejected_and_one_that_helps_is_made() {
    let mut node = Node::leading(3);
    node.pass(3_000, &[2]);
    node.ask(1, remove(2));
    assert!(node.rejection(1).contains("of the 2 voters after this change, only 1"), "{}", node.rejection(1));
    node.ask(2, remove(3));
    node.all_respond(&[2]);
    assert!(node.responses[&2].is_ok());
    assert_eq!(node.voters(), [1, 2].into());

    // A voter that responds but is far behind does not count towards the quorum.
    let mut node = Node::leading(3);
    for id in 0..300 {
        node.says(2, PeerMessage::Forward { id, command: Bytes::from_static(&[0; 9]) });
    }
    node.pass(2_000, &[2]);
    node.hears(3, Body::HeartbeatReply { context: 0 });
    node.ask(1, remove(2));
    assert!(node.rejection(1).contains("answer and are up to date"), "{}", node.rejection(1));

    let mut node = Node::leading(1);
    node.ask(1, remove(1));
    assert!(node.rejection(1).contains("last voter"), "{}", node.rejection(1));
    node.ask(2, remove(9));
    assert_eq!(node.responses[&2], Err(AdminError::NoSuchMember(NodeId(9))));
}

#[test]
fn new_leader_defers_changes_until_it_knows_member_progress() {
    let elected = |count| {
        let mut node = Node::start(count);
        node.hears(2, commits((Index(1), TERM), Index(1_000), TERM));
        node.elected_by_all(count)
    };
    let mut node = elected(5);
    node.ask(1, remove(5));
    assert!(node.responses.is_empty(), "{:?}", node.responses);
    node.pass(200, &[2, 3, 4]);
    assert!(node.responses[&1].is_ok(), "{:?}", node.responses);
    assert_eq!(node.voters(), [1, 2, 3, 4].into());

    // A new leader defers a membership change until it knows each member's progress, but stops waiting for a
    // member that has been silent for long enough.
    let mut node = elected(3);
    node.ask(1, remove(2));
    node.pass(2_000, &[2]);
    assert!(node.rejection(1).contains("of the 2 voters after this change, only 1"), "{}", node.rejection(1));
}

#[test]
fn second_change_waits_and_reports_busy_at_its_deadline() {
    let mut node = Node::leading(5);
    node.ask(1, remove(5));
    node.ask(2, remove(4));
    assert!(node.responses.is_empty(), "the first has not committed: {:?}", node.responses);
    node.all_respond(&[2, 3]);
    assert!(node.responses[&1].is_ok());
    node.pass(100, &[2, 3, 4]);
    node.all_respond(&[2, 3]);
    assert!(node.responses[&2].is_ok());
    assert_eq!(node.voters(), [1, 2, 3].into());
    // Repeating a member removal after a lost response succeeds.
    node.ask(3, remove(4));
    assert!(node.responses[&3].is_ok());

    node.ask(4, remove(3));
    node.ask(5, remove(2));
    node.now_ms += 6_000;
    node.give(Event::Tick);
    assert_eq!(node.responses[&5], Err(AdminError::Busy));
    assert!(matches!(node.responses[&4], Err(AdminError::Unknown { .. })));
}

#[test]
fn uncommitted_change_is_not_reported_as_done() {
    let mut node = Node::leading(3);
    node.ask(1, remove(3));
    node.ask(2, remove(3));
    assert!(node.responses.is_empty(), "it is not committed: {:?}", node.responses);

    let mut node = Node::leading(3);
    let (last, term) = (node.engine.raft().last_index(), node.engine.raft().term());
    node.ask(1, remove(3));
    node.hears_in(term.next(), 2, commits((last, term), last.next(), term.next()));
    assert!(matches!(node.responses[&1], Err(AdminError::Unknown { .. })), "{:?}", node.responses);
}

/// A membership change with an unknown outcome is still reported as unknown if its retry is rejected.
#[test]
fn retried_change_keeps_its_unknown_outcome() {
    let mut node = Node::following(3);
    node.ask(1, remove(3));
    node.give(Event::Disconnected(LEADER));
    let mut node = node.elected_by_all(3);
    node.ask(2, remove(2));
    node.now_ms += 6_000;
    node.give(Event::Tick);
    assert!(matches!(node.responses[&1], Err(AdminError::Unknown { .. })), "{:?}", node.responses);
}

#[test]
fn new_member_is_not_considered_silent_immediately() {
    let mut node = Node::leading(3);
    node.pass(3_000, &[2, 3]);
    node.ask(1, add(8, 3));
    node.all_respond(&[2]);
    assert!(node.responses[&1].is_ok());
    node.ask(2, add(9, 3));
    assert!(node.rejection(2).contains("slot 3 is held by"), "{}", node.rejection(2));
}

#[test]
fn a_follower_whose_request_meets_another_change_asks_again() {
    let mut node = Node::following(3);
    node.ask(1, remove(3));
    let asked = |node: &mut Node| {
        let sent = std::mem::take(&mut node.sent);
        sent.into_iter().find_map(|(to, message)| match message {
            PeerMessage::Admin { id, .. } => Some((to, id)),
            _ => None,
        })
    };
    let (to, id) = asked(&mut node).unwrap();
    assert_eq!(to, LEADER);
    node.says(2, PeerMessage::AdminReply { id, result: AdminResult::Busy });
    assert!(node.responses.is_empty() && asked(&mut node).is_none(), "not in a tight loop");
    node.now_ms += 100;
    node.give(Event::Tick);
    // After a broken connection, the membership change's outcome is unknown, so the idempotent request is
    // sent again.
    assert!(asked(&mut node).is_some());
    node.give(Event::Disconnected(LEADER));
    node.give(Event::Connected(LEADER));
    node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
    let (_, id) = asked(&mut node).unwrap();
    let done = AdminReply { members: vec![], cluster: ClusterId(7) };
    node.says(2, PeerMessage::AdminReply { id, result: AdminResult::Done(done.clone()) });
    assert_eq!(node.responses[&1], Ok(done));
}

#[test]
fn only_a_silent_member_is_replaced_in_one_joint_change() {
    let mut node = Node::leading(3);
    node.ask(1, add(9, 2));
    assert!(node.rejection(1).contains("slot 2 is held by"), "{}", node.rejection(1));
    node.pass(3_000, &[2]);
    node.ask(2, add(9, 2));
    node.all_respond(&[2]);
    assert!(node.responses[&2].is_ok());
    assert_eq!(node.voters(), [1, 2, 3].into(), "it only learns");
    node.ask(3, AdminRequest::Promote { id: NodeId(9) });
    assert!(node.rejection(3).contains("has not caught up"), "{}", node.rejection(3));
    // The old member returns before its replacement has caught up, so the old member keeps its member slot.
    node.pass(500, &[2, 3, 9]);
    assert_eq!(node.voters(), [1, 2, 3].into());
    node.ask(4, AdminRequest::Promote { id: NodeId(9) });
    assert!(node.rejection(4).contains("take the slot of"), "{}", node.rejection(4));
    // The old member goes silent again, so the learner can now replace it as a voter.
    node.pass(3_000, &[2, 9]);
    assert_eq!(node.voters(), [1, 2, 9].into());
    assert!(!node.engine.raft().membership().is_joint());
    assert!(node.engine.directory.was_removed(NodeId(3)));
    node.pass(3_000, &[2, 9]);
    assert_eq!(node.peers(), [2, 9].map(NodeId));
    assert_eq!(node.rejected, [NodeId(3)]);
}

#[test]
fn new_leader_considers_no_member_silent() {
    let mut node = Node::start(3);
    node.now_ms = 60_000; // the node spends a minute as a follower, hearing only from the leader
    node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
    node.hears(2, Body::TimeoutNow { last_index: node.engine.raft().last_index() });
    node.hears(2, Body::VoteReply { granted: true });
    node.all_respond(&[2]);
    node.ask(1, add(9, 2));
    assert!(node.rejection(1).contains("was heard from recently"), "{}", node.rejection(1));
}

#[test]
fn new_leader_reports_a_member_only_once_it_had_time_to_respond() {
    for responds in [true, false] {
        let mut node = Node::start(3);
        node.now_ms = 60_000;
        (2..=3).for_each(|id| node.give(Event::Connected(NodeId(id))));
        node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
        node.hears(2, Body::TimeoutNow { last_index: node.engine.raft().last_index() });
        node.hears(2, Body::VoteReply { granted: true });
        // The third member in this node's status, and in its last broadcast.
        let third = |node: &Node| {
            let broadcast = node.sent.iter().rev().find_map(|(_, message)| match message {
                PeerMessage::Standing { members, .. } => Some(members.get(2).map(|member| member.alive)),
                _ => None,
            });
            (node.engine.status().members[2].active, broadcast.unwrap())
        };
        node.pass(100, &[2]);
        assert_eq!(third(&node), (None, None));
        if responds {
            node.pass(100, &[2, 3]);
        } else {
            node.pass(1_500, &[2]);
        }
        assert_eq!(third(&node), (Some(responds), Some(responds)));
    }
}

#[test]
fn learner_that_dies_while_joining_blocks_nothing_and_frees_its_slot() {
    let mut node = Node::leading(3);
    node.ask(1, add(8, 3));
    node.all_respond(&[2]);
    node.pass(3_000, &[2, 3]);
    assert_eq!(node.voters(), [1, 2, 3].into());
    node.ask(2, add(9, 4));
    node.all_respond(&[2]);
    node.pass(300, &[2, 3, 9]);
    assert_eq!(node.voters(), [1, 2, 3, 9].into(), "another joins meanwhile");
    node.ask(3, add(10, 3));
    node.all_respond(&[2, 3, 9]);
    assert!(node.responses[&3].is_ok());
    assert!(node.engine.directory.was_removed(NodeId(8)));
    node.pass(300, &[2, 3, 9, 10]);
    assert_eq!(node.voters(), [1, 2, 3, 9, 10].into());
}

#[test]
fn a_learner_is_promoted_only_once_it_has_the_entries_from_before_it_was_added() {
    let mut node = Node::leading(3);
    node.pass(config().alive_ms, &[2, 3]);
    // A voter with the log up to here still counts as caught up after the next write.
    let match_index = node.engine.raft().last_index();
    let command = Bytes::from_static(&[0; 9]);
    node.give(Event::Write { ticket: 7, command, repeatable: true, deadline_ms: u64::MAX });
    node.ask(1, add(9, 3));
    node.all_respond(&[2, 3]);

    node.hears(9, Body::AppendAccepted { match_index });
    node.pass(100, &[2, 3]);
    assert_eq!(node.voters(), [1, 2, 3].into());
    node.pass(100, &[2, 3, 9]);
    assert_eq!(node.voters(), [1, 2, 3, 9].into());
}

#[test]
fn a_learner_that_keeps_up_becomes_a_voter_however_much_is_written_meanwhile() {
    let mut node = Node::leading(3);
    node.ask(1, add(9, 3));
    node.all_respond(&[2, 3]);
    let mut on_its_way = VecDeque::new();
    for _ in 0..300 {
        node.now_ms += 10;
        for _ in 0..40 {
            let command = Bytes::from_static(&[0; 9]);
            node.give(Event::Write { ticket: 7, command, repeatable: true, deadline_ms: u64::MAX });
            node.all_respond(&[2, 3]);
        }
        node.give(Event::Tick);
        on_its_way.push_back(node.engine.raft().last_index());
        // The learner acknowledges with a 200 ms delay, so it is always 800 entries behind.
        if on_its_way.len() > 20 {
            let match_index = on_its_way.pop_front().unwrap();
            node.hears(9, Body::AppendAccepted { match_index });
        }
    }
    assert_eq!(node.voters(), [1, 2, 3, 9].into());
}

#[test]
fn a_replacement_comes_before_an_addition() {
    let mut node = Node::leading(3);
    node.pass(3_000, &[2]);
    node.ask(1, add(5, 5));
    node.all_respond(&[2]);
    node.ask(2, add(9, 2));
    node.all_respond(&[2]);
    assert!(node.responses[&1].is_ok() && node.responses[&2].is_ok());
    // Both learners catch up with the leader's log at the same time.
    node.all_respond(&[2, 5, 9]);
    node.now_ms += 100;
    node.give(Event::Tick);
    let membership = node.engine.raft().membership().clone();
    assert!(membership.is_joint(), "{membership:?}");
    assert_eq!(node.voters(), [1, 2, 9].into());
}

#[test]
fn a_leader_that_is_to_be_removed_hands_over_and_the_next_one_removes_it() {
    let mut node = Node::leading(3);
    node.ask(1, remove(1));
    let asked = |node: &Node| {
        node.sent.iter().any(|(_, message)| {
            matches!(message, PeerMessage::Raft(Message { body: Body::TimeoutNow { .. }, .. }))
        })
    };
    assert!(asked(&node) && node.responses.is_empty());
    assert_eq!(node.voters(), [1, 2, 3].into(), "not by itself");
    let next = Term(node.engine.raft().term().0 + 1);
    let last = node.engine.raft().last_index();
    node.hears_in(next, 2, Body::Heartbeat { commit: last, context: 0 });
    let forwarded = node.sent.iter().rev().find_map(|(to, message)| match message {
        PeerMessage::Admin { id, request } => Some((*to, *id, request.clone())),
        _ => None,
    });
    let (to, id, request) = forwarded.unwrap();
    assert_eq!((to, request), (LEADER, remove(1)));

    // The next leader removes this node from the cluster, and this node sees the removal commit.
    let mut directory = node.engine.directory.clone();
    directory.remove(ME);
    let left = Membership { context: directory.to_context(), ..Membership::of_voters([LEADER, OTHER]) };
    let entry = Entry { index: last.next(), term: next, kind: EntryKind::Membership, data: left.encode() };
    let prev_term = node.engine.raft().term_at(last).unwrap();
    node.hears_in(next, 2, Body::Append { prev_index: last, prev_term, entries: vec![entry], commit: last });
    assert_eq!(node.engine.status().phase, Phase::Running, "it is not committed");
    assert!(node.removed.is_empty());
    node.hears_in(next, 2, Body::Heartbeat { commit: last.next(), context: 0 });
    assert_eq!(node.removed, [false], "it was removed while it ran");
    let status = node.engine.status();
    assert_eq!((status.phase, status.leader), (Phase::Removed, None));

    // The removed node fails new requests, keeps its connections for responses in flight, and then
    // disconnects.
    node.give(Event::Write {
        ticket: 7,
        command: Bytes::from_static(&[0; 9]),
        repeatable: true,
        deadline_ms: 99_999,
    });
    let Some(Err(WriteError::Unavailable(Unavailable::Removed { ask }))) = node.writes.pop() else {
        panic!("{:?}", node.writes)
    };
    assert_eq!(ask, "node-1:3000, node-2:3000");
    let done = AdminReply { members: vec![], cluster: ClusterId(7) };
    node.says(2, PeerMessage::AdminReply { id, result: AdminResult::Done(done.clone()) });
    assert_eq!(node.responses[&1], Ok(done));
    assert_eq!(node.peers(), [LEADER, OTHER]);
    node.pass(2_100, &[]);
    assert!(node.peers.is_empty());
    node.sent.clear();
    for _ in 0..300_000 {
        node.engine.handle(node.now_ms, Event::Tick);
    }
    node.settle();
    assert!(node.sent.is_empty(), "it asks for no votes: {:?}", node.sent);
    assert_eq!(node.engine.status().role, Role::Follower);
}

#[test]
fn removal_distinguishes_returning_nodes_from_running_ones() {
    let mut node = Node::start(3);
    node.give(Event::ToldRemoved { by: OTHER });
    node.give(Event::ToldRemoved { by: LEADER });
    assert_eq!(node.removed, [true], "once");
    assert!(node.peers.is_empty(), "there is nothing to wait for");

    let mut node = Node::start(3);
    node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
    node.give(Event::ToldRemoved { by: OTHER });
    assert_eq!(node.removed, [false]);
    node.ask(1, remove(1));
    assert!(node.responses[&1].is_ok(), "that is what it is");
    node.ask(2, remove(2));
    let Err(AdminError::Unavailable(Unavailable::Removed { ask })) = &node.responses[&2] else {
        panic!("{:?}", node.responses)
    };
    assert_eq!(ask, "node-1:3000, node-2:3000");
}

#[test]
fn removed_member_is_served_until_commit_and_cannot_rejoin() {
    let mut node = Node::leading(3);
    node.ask(1, remove(3));
    assert_eq!(node.peers(), [LEADER, OTHER], "its removal may yet be taken back");
    assert!(node.rejected.is_empty());
    node.all_respond(&[2]);
    assert_eq!(node.rejected, [OTHER]);
    assert_eq!(node.peers(), [LEADER, OTHER], "it is to hear of it");
    node.pass(2_100, &[2]);
    assert_eq!(node.peers(), [LEADER]);
    node.ask(2, add(3, 2));
    assert!(node.rejection(2).contains("never reused"), "{}", node.rejection(2));
}

#[test]
fn followers_report_member_progress_and_builds() {
    let mut node = Node::start(3);
    node.hears(2, Body::Heartbeat { commit: Index(0), context: 0 });
    let build = BUILD.clone();
    node.says(
        3,
        PeerMessage::Introduce {
            peer_address: "node-2:3300".into(),
            etcd_address: Default::default(),
            build,
            is_low_on_disk: false,
            free_bytes: 0,
            state: None,
            report: SelfReport::default(),
        },
    );
    let standing =
        |id: u64, alive| MemberProgress { id: NodeId(id), matched: Index(id), alive, impairment: None };
    let members = vec![standing(1, true), standing(2, true), standing(3, false)];
    node.says(3, PeerMessage::Standing { members: members.clone(), time: None });
    let seen = |node: &Node| {
        let members = node.engine.status().members;
        members.into_iter().map(|m| (m.match_index.map(|i| i.0), m.active)).collect::<Vec<_>>()
    };
    assert_eq!(seen(&node), [(None, None); 3], "only the leader's word counts");
    node.says(2, PeerMessage::Standing { members, time: None });
    assert_eq!(seen(&node), [(Some(1), Some(true)), (Some(2), Some(true)), (Some(3), Some(false))]);
    let versions: Vec<_> = node.engine.status().members.into_iter().map(|m| m.version).collect();
    let own = Some(BUILD.version.clone());
    assert_eq!(versions, [own.clone(), None, own]);
    node.now_ms += 60_000;
    node.give(Event::Tick);
    assert_eq!(seen(&node), [(None, None); 3], "it is old");
}

/// A node reports its software version once per connection, possibly before the log entry that makes it a
/// member.
#[test]
fn build_reported_before_joining_is_kept() {
    let mut node = Node::leading(3);
    node.give(Event::Connected(NodeId(9)));
    let build = BUILD.clone();
    node.says(
        9,
        PeerMessage::Introduce {
            peer_address: "new-9:3300".into(),
            etcd_address: Default::default(),
            build,
            is_low_on_disk: false,
            free_bytes: 0,
            state: None,
            report: SelfReport::default(),
        },
    );
    for (ticket, id) in [(1, 8), (2, 9)] {
        node.ask(ticket, add(id, id as u32));
        node.all_respond(&[2, 3]);
        assert!(node.responses[&ticket].is_ok());
    }
    let versions = node.engine.status().members.into_iter().map(|m| (m.id.0, m.version.is_some()));
    assert_eq!(versions.skip(3).collect::<Vec<_>>(), [(8, false), (9, true)]);
}

#[test]
fn member_address_is_updated_on_request() {
    let mut node = Node::leading(3);
    for (ticket, peer, client) in
        [(1, "node-1:3300", "moved:3000"), (2, "moved:3300", "moved:3000"), (3, "moved:3300", "again:3000")]
    {
        let (peer_address, client_address) = (peer.to_string(), client.to_string());
        node.ask(ticket, AdminRequest::AddMember { id: LEADER, slot: None, peer_address, client_address });
        node.all_respond(&[2]);
        let known = &node.engine.status().members[1];
        assert_eq!((&*known.peer_address, &*known.client_address), (peer, client));
    }
}

#[test]
fn peer_is_dialled_at_configured_and_recorded_addresses() {
    let fixed_addresses = [(1, "fixed:3300".to_string())].into();
    let node = Node::starting(3, EngineConfig { fixed_addresses, ..config() });
    let addresses: Vec<&str> = node.peers.iter().map(|(_, address)| address.as_str()).collect();
    assert_eq!(addresses, ["fixed:3300,node-1:3300", "node-2:3300"]);
}

#[test]
fn a_former_address_is_not_dialled() {
    let fixed_addresses = [(1, "fixed:3300".to_string())].into();
    let former_addresses = ["node-1:3300", "node-2:3300"].map(String::from).into();
    let node = Node::starting(3, EngineConfig { fixed_addresses, former_addresses, ..config() });
    assert_eq!(node.peers, [(NodeId(2), "fixed:3300".to_owned())]);
}

#[test]
fn a_relocated_leader_dials_a_node_that_joins() {
    let config =
        EngineConfig { start_kind: StartKind::Relocated, peer_address: "moved:3300".into(), ..config() };
    let mut node = Node::starting(3, config).takes_over(3);
    node.ask(1, add(4, 3));
    assert_eq!(node.peers, [(NodeId(4), "new-4:3300".to_owned())]);
}

/// A member that can send messages but cannot receive any cannot be part of a quorum.
#[test]
fn unreachable_member_does_not_count_for_a_safe_removal() {
    let mut node = Node::patient(3, config(), 20).takes_over(3);
    for _ in 0..30 {
        node.pass(100, &[2]);
        node.hears(3, Body::PreVote { last_index: Index(1), last_term: TERM });
    }
    node.ask(1, remove(2));
    assert!(node.rejection(1).contains("of the 2 voters after this change, only 1"), "{}", node.rejection(1));
}

#[test]
fn a_transfer_is_answered_once_its_outcome_is_known() {
    let mut node = Node::leading(3);
    node.ask(1, AdminRequest::TransferLeadership { to: Some(ME) });
    assert!(node.responses[&1].is_ok() && !node.engine.raft().is_transferring());

    node.ask(2, AdminRequest::TransferLeadership { to: Some(OTHER) });
    node.pass(1_000, &[2]);
    assert!(node.engine.raft().is_transferring() && !node.responses.contains_key(&2));

    node.hears_in(Term(9), 3, Body::Heartbeat { commit: Index(0), context: 0 });
    assert!(node.responses[&2].is_ok());
}

#[test]
fn a_learner_with_a_damaged_store_is_promoted_only_after_its_repair() {
    let mut node = Node::leading(3);
    node.ask(1, add(4, 3));
    node.give(Event::Connected(NodeId(4)));

    for repair_index in [Some(Index(1_000)), None] {
        for _ in 0..30 {
            let report = SelfReport {
                repair_index,
                disk: repair_index.map(|_| crate::status::Impairment::Behind),
                ..SelfReport::default()
            };
            super::storage::introduces(&mut node, 4, false, None, report);
            node.pass(100, &[2, 3, 4]);
        }
        assert_eq!(node.voters().contains(&4), repair_index.is_none());
    }
    assert!(!node.engine.directory.get(NodeId(4)).unwrap().promote);
}
