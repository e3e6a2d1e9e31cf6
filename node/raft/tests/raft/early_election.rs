//! Tests of the first election after startup, which begins as soon as a quorum is reachable but never
//! disrupts a known leader.

use balsa_raft::message::{Body, Message};
use balsa_raft::{Config, HardState, Membership, NodeId, Raft, Restored, Role, Term};

const ME: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const THIRD: NodeId = NodeId(3);

fn started() -> Raft {
    started_in(Membership::of_voters([ME, OTHER, THIRD]))
}

fn started_in(membership: Membership) -> Raft {
    let restored = Restored {
        hard_state: HardState { term: Term(4), vote: Some(THIRD) },
        entries: vec![Raft::bootstrap_entry(&membership)],
        ..Restored::blank()
    };
    Raft::new(Config::with_defaults(ME, 1), restored).unwrap()
}

fn asks_pre_votes(raft: &mut Raft) -> usize {
    let ready = raft.take_ready();
    ready.send.iter().filter(|message| matches!(message.body, Body::PreVote { .. })).count()
}

#[test]
fn a_pre_vote_starts_once_a_quorum_is_reachable() {
    let mut raft = started();
    raft.maybe_start_first_election(|_| false);
    assert_eq!((raft.role(), asks_pre_votes(&mut raft)), (Role::Follower, 0));
    raft.maybe_start_first_election(|id| id == OTHER);
    assert_eq!((raft.role(), asks_pre_votes(&mut raft)), (Role::PreCandidate, 2));
    assert_eq!(raft.term(), Term(4), "asking changes nobody's term");
    // The pre-vote responses were lost, so the next new connection triggers another pre-vote.
    raft.maybe_start_first_election(|_| true);
    assert_eq!(asks_pre_votes(&mut raft), 2);
    let body = Body::PreVoteReply { granted: true };
    raft.step(Message { from: OTHER, to: ME, term: Term(5), body });
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, Term(5)));
}

#[test]
fn no_pre_vote_starts_if_a_leader_is_known() {
    let mut raft = started();
    let body = Body::Heartbeat { commit: balsa_raft::Index(0), context: 0 };
    raft.step(Message { from: THIRD, to: ME, term: Term(4), body });
    raft.maybe_start_first_election(|_| true);
    assert_eq!((raft.role(), raft.leader()), (Role::Follower, Some(THIRD)));
    assert_eq!(asks_pre_votes(&mut raft), 0);
}

#[test]
fn a_candidate_does_not_restart_its_election() {
    let mut raft = started();
    raft.maybe_start_first_election(|_| true);
    raft.step(Message { from: OTHER, to: ME, term: Term(5), body: Body::PreVoteReply { granted: true } });
    raft.maybe_start_first_election(|_| true);
    assert_eq!((raft.role(), raft.term()), (Role::Candidate, Term(5)));
}

#[test]
fn a_learner_starts_no_pre_vote() {
    let voters = [OTHER, THIRD].into();
    let mut raft = started_in(Membership { voters, learners: [ME].into(), ..Membership::default() });
    raft.maybe_start_first_election(|_| true);
    assert_eq!((raft.role(), asks_pre_votes(&mut raft)), (Role::Follower, 0));
}

#[test]
fn a_candidate_of_last_resort_lets_the_others_go_first() {
    let mut raft = started();
    raft.set_last_resort(true);
    raft.maybe_start_first_election(|_| true);
    let timeout = Config::with_defaults(ME, 1).election_ticks;
    let ticks = (1..10 * timeout).find(|_| {
        raft.tick();
        asks_pre_votes(&mut raft) > 0
    });
    assert!(ticks.is_some_and(|ticks| ticks > 2 * timeout), "{ticks:?}");
}
