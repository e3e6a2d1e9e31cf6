//! Tests of a leader that steps down because its disk stalls or its quorum is silent. It waits for one
//! election timeout if the other voters can elect a successor, and for the maximum timeout if they cannot.

use balsa_raft::ready::StepDownReason;
use balsa_raft::{Body, Config, Membership, Message, NodeId, Raft, Restored, Role, Term};
use bytes::Bytes;

const LEADER: NodeId = NodeId(1);
const TIMEOUT_TICKS: u32 = 10;
const STRETCH_MAX: u32 = 4;
const TIMEOUT_MAX_TICKS: u32 = STRETCH_MAX * TIMEOUT_TICKS;

#[test]
fn a_stalled_disk_is_tolerated_longer_if_no_successor_can_be_elected() {
    for (voters, expected) in [(1, TIMEOUT_MAX_TICKS), (2, TIMEOUT_MAX_TICKS), (3, TIMEOUT_TICKS)] {
        let mut raft = leader_of(voters);
        raft.propose(Bytes::from_static(b"never persisted")).unwrap();
        assert!(raft.take_ready().persist.is_some());
        let stepped_down = tick_until_step_down(&mut raft, acknowledge_heartbeat);
        assert_eq!(stepped_down, (StepDownReason::DiskStalled, expected), "{voters} voters");
    }
}

#[test]
fn a_silent_quorum_is_tolerated_longer_if_no_successor_can_be_elected() {
    for (voters, least) in [(2, TIMEOUT_MAX_TICKS), (3, TIMEOUT_TICKS)] {
        let mut raft = leader_of(voters);
        acknowledge_heartbeat(&mut raft);
        let (reason, ticks) = tick_until_step_down(&mut raft, |_| {});
        assert_eq!(reason, StepDownReason::QuorumSilent);
        // The leader checks its quorum only once per election timeout, so it may step down up to one timeout
        // late.
        assert!((least..=least + TIMEOUT_TICKS).contains(&ticks), "{voters} voters: after {ticks} ticks");
    }
}

/// Returns the newly elected leader of a cluster with the given number of voters. The leader's log is
/// durable.
fn leader_of(voters: u64) -> Raft {
    let mut restored = Restored::blank();
    restored.hard_state.term = Term(1);
    restored.entries = vec![Raft::bootstrap_entry(&Membership::of_voters((1..=voters).map(NodeId)))];
    let config = Config {
        election_ticks: TIMEOUT_TICKS,
        election_stretch_max: STRETCH_MAX,
        ..Config::with_defaults(LEADER, 1)
    };
    let mut raft = Raft::new(config, restored).unwrap();
    while !raft.is_leader() {
        match raft.role() {
            Role::PreCandidate => receive(&mut raft, Body::PreVoteReply { granted: true }),
            Role::Candidate => receive(&mut raft, Body::VoteReply { granted: true }),
            _ => raft.tick(),
        }
        while let Some(persist) = raft.take_ready().persist {
            raft.handle_persisted(persist.token);
        }
    }
    raft
}

/// Calls `before_tick` and ticks until the leader steps down. Returns the reason and the number of ticks.
fn tick_until_step_down(raft: &mut Raft, before_tick: fn(&mut Raft)) -> (StepDownReason, u32) {
    let stepped_down = (1..=10 * TIMEOUT_MAX_TICKS).find_map(|ticks| {
        before_tick(raft);
        raft.tick();
        raft.take_ready().stepped_down.map(|reason| (reason, ticks))
    });
    stepped_down.expect("the leader never stepped down")
}

fn acknowledge_heartbeat(raft: &mut Raft) {
    receive(raft, Body::HeartbeatReply { context: 0 });
}

/// Delivers a message from node 2 to the leader under test, in the leader's term.
fn receive(raft: &mut Raft, body: Body) {
    raft.step(Message { from: NodeId(2), to: LEADER, term: Term(2), body });
}
