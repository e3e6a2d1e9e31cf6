//! Tests of the search itself, and short searches of scenarios that the bounds of `model-check` reach late or
//! not at all.

use balsa_model::bounds;
use balsa_model::search::{End, Limits, search};
use balsa_model::world::{Bounds, Model, SetupStep};
use balsa_raft::{Change, NodeId};
use std::collections::HashSet;
use std::time::Duration;

const LIMITS: Limits = Limits { states: 5_000_000, time: Duration::from_secs(300) };

/// Counts the reachable states depth-first. It stores whole states, so it does not depend on fingerprints.
fn count_states(bounds: Bounds) -> usize {
    let mut model = Model::new(bounds);
    let mut stack = vec![model.initial()];
    let mut seen = HashSet::from([stack[0]]);
    while let Some(world) = stack.pop() {
        let mut actions = Vec::new();
        model.actions(&world, &mut actions);
        let successors = actions.into_iter().filter_map(|action| model.next(&world, action).unwrap());
        stack.extend(successors.filter(|next| seen.insert(*next)));
    }
    seen.len()
}

#[test]
fn the_search_visits_every_reachable_state() {
    for name in ["one-election", "joint-alone"] {
        let bounds = bounds::small().into_iter().find(|bounds| bounds.name == name).unwrap();
        let report = search(&mut Model::new(bounds.clone()), LIMITS, |_| {});
        assert_eq!(report.end, End::Fixpoint, "{report:?}");
        assert_eq!(report.states, count_states(bounds), "{name}");
    }
}

#[test]
fn the_search_is_deterministic() {
    for bounds in bounds::large() {
        let limits = Limits { states: 20_000, ..LIMITS };
        let run = || search(&mut Model::new(bounds.clone()), limits, |_| {});
        let (first, second) = (run(), run());
        assert_eq!(first.end, End::Limit, "{}", bounds.name);
        assert_eq!((first.states, first.steps, first.depth), (second.states, second.steps, second.depth));
    }
}

/// Searches up to 100,000 states within `bounds` breadth-first, and fails if a safety property is violated.
#[track_caller]
fn check(bounds: Bounds) {
    let report = search(&mut Model::new(bounds), Limits { states: 100_000, ..LIMITS }, |_| {});
    println!("{} states, depth {}: {:?}", report.states, report.depth, report.end);
    assert!(!matches!(report.end, End::Violation { .. }), "{:#?}", report.end);
    assert!(report.states > 100, "the scenario allows too few events: {report:?}");
}

/// Returns bounds that start with node 1 as the established leader of three nodes on fast disks, and allow no
/// new events.
fn with_leader() -> Bounds {
    let setup = vec![SetupStep::Elect(&[1, 2]), SetupStep::Settle(&[1, 2, 3])];
    Bounds { timeouts: 0, heartbeats: 0, fast_disks: true, setup, ..bounds::base() }
}

/// Returns a joint change that removes the leader and demotes another voter.
fn joint_change() -> Vec<Change> {
    vec![Change::Remove(NodeId(1)), Change::AddLearner(NodeId(2))]
}

#[test]
fn an_election_on_slow_disks() {
    check(Bounds { heartbeats: 0, ..bounds::base() });
}

#[test]
fn two_followers_that_lose_their_leader() {
    check(Bounds { disconnects: 2, ..with_leader() });
    check(Bounds { disconnects: 1, proposals: 1, ..with_leader() });
}

#[test]
fn a_transfer_and_a_crash() {
    check(Bounds { transfers: 1, fast_disks: false, ..with_leader() });
    check(Bounds { transfers: 1, crashes: 1, ..with_leader() });
}

#[test]
fn a_transfer_and_a_proposal() {
    check(Bounds { transfers: 1, proposals: 1, fast_disks: false, ..with_leader() });
}

#[test]
fn a_transfer_and_a_read() {
    check(Bounds { transfers: 1, reads: 1, ..with_leader() });
}

#[test]
fn a_removal_and_a_transfer() {
    check(Bounds { transfers: 1, changes: 1, change: vec![Change::Remove(NodeId(1))], ..with_leader() });
}

#[test]
fn a_joint_change() {
    check(Bounds { changes: 1, change: joint_change(), ..with_leader() });
}

#[test]
fn a_joint_change_and_a_transfer() {
    check(Bounds { transfers: 1, changes: 1, change: joint_change(), ..with_leader() });
}
