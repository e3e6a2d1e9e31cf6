//! Tests of a follower's responses to its leader and to candidates.

use balsa_raft::message::{Body, Message};
use balsa_raft::{
    Config, Entry, EntryKind, HardState, Index, Membership, NodeId, Raft, Restored, Role, Term,
};

const ME: NodeId = NodeId(1);
const LEADER: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);

fn started(membership: &Membership) -> Raft {
    let restored = Restored {
        hard_state: HardState { term: Term(2), vote: None },
        entries: vec![Raft::bootstrap_entry(membership)],
        ..Restored::blank()
    };
    Raft::new(Config { election_stretch_max: 8, ..Config::with_defaults(ME, 1) }, restored).unwrap()
}

fn three() -> Membership {
    Membership::of_voters([ME, LEADER, THIRD])
}

/// Delivers a message, completes any disk write, and returns the node's responses.
fn responses(raft: &mut Raft, from: NodeId, term: u64, body: Body) -> Vec<Body> {
    raft.step(Message { from, to: ME, term: Term(term), body });
    let mut ready = raft.take_ready();
    if let Some(persist) = ready.persist {
        raft.handle_persisted(persist.token);
        ready.send.extend(persist.then_send);
    }
    ready.send.into_iter().map(|message| message.body).collect()
}

/// A heartbeat with a new ReadIndex context gets a reply even if it also advances the commit index, because a
/// read is waiting for that reply.
#[test]
fn a_new_read_context_always_gets_a_reply() {
    let mut raft = started(&three());
    let entry =
        |index| Entry { index: Index(index), term: Term(2), kind: EntryKind::Noop, data: Default::default() };
    let (entries, prev) = ((2..=5).map(entry).collect(), (Index(1), Term(1)));
    let append = Body::Append { prev_index: prev.0, prev_term: prev.1, entries, commit: Index(1) };
    responses(&mut raft, LEADER, 2, append);
    let mut ask = |from, term, commit, context| {
        responses(&mut raft, from, term, Body::Heartbeat { commit: Index(commit), context })
    };
    let response = |context| [Body::HeartbeatReply { context }];
    assert_eq!(ask(LEADER, 2, 2, 1), response(1));
    assert_eq!(ask(LEADER, 2, 3, 1), [], "news alone");
    assert_eq!(ask(LEADER, 2, 4, 2), response(2));
    // ReadIndex contexts (the numbers of the heartbeat rounds that confirm reads) restart with each new
    // leader.
    assert_eq!(ask(THIRD, 3, 5, 2), response(2));
}

/// Append acknowledgements in one `Ready` merge into a single one with the highest match index.
#[test]
fn appends_in_one_ready_share_an_acknowledgement() {
    let mut raft = started(&three());
    for index in 2..=4 {
        let (index, prev) = (Index(index), Index(index - 1));
        let prev_term = Term(if prev.0 == 1 { 1 } else { 2 });
        let entries = vec![Entry { index, term: Term(2), kind: EntryKind::Noop, data: Default::default() }];
        let body = Body::Append { prev_index: prev, prev_term, entries, commit: Index(1) };
        raft.step(Message { from: LEADER, to: ME, term: Term(2), body });
    }
    let persist = raft.take_ready().persist.expect("entries");
    let responses: Vec<Body> = persist.then_send.into_iter().map(|message| message.body).collect();
    assert_eq!(responses, [Body::AppendAccepted { match_index: Index(4) }]);
}

#[test]
fn a_follower_grants_no_vote_in_its_leaders_term() {
    for (vote, candidate) in [(None, THIRD), (Some(LEADER), LEADER)] {
        let mut raft = started(&three());
        if vote.is_some() {
            let asks = Body::Vote { last_index: Index(1), last_term: Term(1), transfer: false };
            assert_eq!(responses(&mut raft, LEADER, 2, asks), [Body::VoteReply { granted: true }]);
        }
        responses(&mut raft, LEADER, 2, Body::Heartbeat { commit: Index(1), context: 0 });
        let asks = Body::Vote { last_index: Index(1), last_term: Term(1), transfer: true };
        assert_eq!(responses(&mut raft, candidate, 2, asks), [Body::VoteReply { granted: false }]);
        assert_eq!((raft.leader(), raft.status().vote), (Some(LEADER), vote));
    }
}

/// A message with a stale term gets a response, so that its sender learns the current term (hazard 11).
#[test]
fn a_stale_sender_is_told_the_current_term() {
    let mut raft = started(&three());
    responses(&mut raft, LEADER, 5, Body::Heartbeat { commit: Index(1), context: 0 });
    let (last_index, last_term) = (Index(9), Term(4));
    let append = Body::Append { prev_index: Index(1), prev_term: Term(1), entries: vec![], commit: Index(1) };
    for (question, response) in [
        (Body::PreVote { last_index, last_term }, Body::PreVoteReply { granted: false }),
        (Body::Vote { last_index, last_term, transfer: false }, Body::VoteReply { granted: false }),
        (append, Body::HeartbeatReply { context: 0 }),
        (Body::Heartbeat { commit: Index(1), context: 7 }, Body::HeartbeatReply { context: 0 }),
    ] {
        assert_eq!(responses(&mut raft, THIRD, 4, question), [response]);
        assert_eq!((raft.term(), raft.leader()), (Term(5), Some(LEADER)));
    }
}

#[test]
fn a_learner_ignores_timeout_now() {
    let voters = [LEADER, THIRD].into();
    let mut raft = started(&Membership { voters, learners: [ME].into(), ..Membership::default() });
    responses(&mut raft, LEADER, 2, Body::Heartbeat { commit: Index(1), context: 0 });
    assert_eq!(responses(&mut raft, LEADER, 2, Body::TimeoutNow { last_index: Index(1) }), []);
    assert_eq!((raft.role(), raft.term()), (Role::Follower, Term(2)));
}

/// A leader's pause lengthens the election timeout, but a leader's failure does not. Otherwise each failover
/// would take longer than the previous one.
#[test]
fn a_paused_leader_stretches_the_timeout_but_a_failed_one_does_not() {
    for (next, term, stretched) in [(LEADER, 2, true), (THIRD, 3, false)] {
        let mut raft = started(&three());
        let least = raft.status().election_timeout_ticks;
        let heartbeat = || Body::Heartbeat { commit: Index(1), context: 0 };
        raft.tick();
        responses(&mut raft, LEADER, 2, heartbeat());
        (0..least - 1).for_each(|_| raft.tick());
        responses(&mut raft, next, term, heartbeat());
        assert_eq!(raft.status().election_timeout_ticks > least, stretched, "{next} in term {term}");
    }
}

/// A node that cannot campaign grants pre-votes while its connection to the leader is broken, and stops
/// granting them once the connection is restored.
#[test]
fn a_leader_counts_as_alive_only_while_connected() {
    // Node 9 is a leader that the follower does not know, because it has not yet received the membership that
    // adds node 9.
    for leader in [LEADER, NodeId(9)] {
        let voters = [LEADER, THIRD].into();
        let mut raft = started(&Membership { voters, learners: [ME].into(), ..Membership::default() });
        responses(&mut raft, leader, 2, Body::Heartbeat { commit: Index(1), context: 0 });
        let mut is_alive = |change: fn(&mut Raft, NodeId)| {
            change(&mut raft, leader);
            let asks = Body::PreVote { last_index: Index(1), last_term: Term(1) };
            responses(&mut raft, THIRD, 3, asks) == [Body::PreVoteReply { granted: false }]
        };
        assert!(is_alive(|_, _| {}));
        assert!(!is_alive(Raft::handle_connection_lost));
        assert!(is_alive(Raft::handle_connection_restored));
    }
}

#[test]
fn a_long_message_counts_as_a_heartbeat_only_from_the_leader_or_the_chosen_candidate() {
    let vote = Body::Vote { last_index: Index(1), last_term: Term(1), transfer: false };
    for first in [Body::Heartbeat { commit: Index::ZERO, context: 7 }, vote] {
        for (sender, role) in [(LEADER, Role::Follower), (THIRD, Role::PreCandidate)] {
            let mut raft = started(&three());
            responses(&mut raft, LEADER, 2, first.clone());
            for _ in 0..1_000 {
                raft.tick();
                raft.handle_partial_message(sender);
            }
            let replied =
                raft.take_ready().send.iter().any(|sent| sent.body == Body::HeartbeatReply { context: 0 });
            assert_eq!((raft.role(), replied), (role, sender == LEADER));
        }
    }
}

#[test]
fn the_election_timeout_covers_the_round_trip_of_a_pre_vote() {
    let mut raft = started(&three());
    while raft.role() != Role::PreCandidate {
        raft.tick();
    }
    let round_trip = raft.status().election_timeout_ticks - 1;
    (0..round_trip).for_each(|_| raft.tick());
    responses(&mut raft, THIRD, 3, Body::PreVoteReply { granted: true });
    assert_eq!(raft.status().election_timeout_ticks, 2 * round_trip);
}
