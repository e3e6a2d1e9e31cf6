//! A seeded model of a fleet, whose instances follow the rules while they join, die and pause.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use std::collections::{BTreeMap, BTreeSet};

/// The settings of a version. Those below 0 make the command fail.
type Value = i64;

#[derive(Clone, Copy, Debug)]
enum Event {
    Join,
    /// The instance takes its next step.
    Step(usize),
    Kill(usize),
    Terminate(usize),
    /// The instance pauses for so long that its key expires.
    Pause(usize),
    Resume(usize),
    GoodChange,
    BadChange,
    Undo,
    /// The cluster goes down, or comes back.
    Outage(bool),
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Phase {
    Idle,
    Trying {
        fallback: Option<Version>,
    },
    /// The command has gone back to its fallback, and the failure is not reported yet.
    Failed(Version),
}

struct Instance {
    running: Option<Version>,
    phase: Phase,
    is_paused: bool,
    /// Whether the others have seen its key expire since it took the turn.
    was_lost: bool,
}

#[derive(Default)]
struct Fleet {
    state: State,
    instances: BTreeMap<String, Instance>,
    joined: usize,
    /// The value of each version, starting with version 1.
    values: Vec<Value>,
    is_down: bool,
    passed: BTreeSet<Value>,
    /// The bad versions that an instance has tried.
    tried: BTreeSet<u64>,
}

impl Fleet {
    fn latest(&self) -> Version {
        Version::new(&[self.values.len() as u64], 0)
    }

    fn value(&self, version: Version) -> Value {
        self.values[version.newest as usize - 1]
    }

    fn apply(&mut self, event: Event) {
        let name = |at: usize| self.instances.keys().nth(at % self.instances.len().max(1)).cloned();
        let fresh = self.values.len() as Value + 1;
        match event {
            Event::Join => {
                self.joined += 1;
                let instance =
                    Instance { running: None, phase: Phase::Idle, is_paused: false, was_lost: false };
                self.instances.insert(self.joined.to_string(), instance);
            }
            Event::Step(at) => name(at).into_iter().for_each(|name| self.step(&name)),
            Event::Kill(at) => {
                let killed = name(at);
                self.instances.retain(|name, _| Some(name) != killed.as_ref());
            }
            Event::Terminate(at) => {
                let Some((name, instance)) = name(at).and_then(|name| self.instances.remove_entry(&name))
                else {
                    return;
                };
                if let Phase::Failed(version) = instance.phase {
                    self.state.fail(&name, version, "bad");
                }
                self.state.leave(&name, matches!(instance.phase, Phase::Trying { .. }));
            }
            Event::Pause(at) | Event::Resume(at) => {
                let Some(instance) = name(at).and_then(|name| self.instances.get_mut(&name)) else { return };
                instance.is_paused = matches!(event, Event::Pause(_));
                instance.was_lost |= instance.is_paused;
            }
            Event::GoodChange => self.values.push(fresh),
            Event::BadChange => self.values.push(-fresh),
            Event::Undo => self.values.push(self.values[self.values.len().saturating_sub(2)]),
            Event::Outage(is_down) => self.is_down = is_down,
        }
    }

    fn step(&mut self, name: &str) {
        let Instance { running, phase, is_paused, .. } = self.instances[name];
        if is_paused {
            return;
        }

        let (running, phase) = match (running, phase) {
            // Going back needs no cluster.
            (Some(version), Phase::Trying { fallback }) if self.value(version) < 0 => {
                (fallback, Phase::Failed(version))
            }
            _ if self.is_down => return,
            _ => self.step_with_cluster(name, running, phase),
        };
        let instance = self.instances.get_mut(name).unwrap();
        instance.was_lost &= phase != Phase::Idle;
        (instance.running, instance.phase) = (running, phase);
    }

    fn step_with_cluster(
        &mut self,
        name: &str,
        running: Option<Version>,
        phase: Phase,
    ) -> (Option<Version>, Phase) {
        self.state.notice_loss(|name| self.instances.get(name).is_some_and(|instance| !instance.is_paused));
        match phase {
            Phase::Trying { .. } => {
                self.passed.insert(self.value(running.unwrap()));
                self.state.pass(name, running.unwrap());
            }
            Phase::Failed(version) => self.state.fail(name, version, "bad"),
            Phase::Idle => return self.decide(name, running),
        }
        (running, Phase::Idle)
    }

    fn decide(&mut self, name: &str, running: Option<Version>) -> (Option<Version>, Phase) {
        let latest = self.latest();
        let own = match running {
            None => Variables::None,
            Some(version) if self.value(version) == self.value(latest) => Variables::Equal(version),
            Some(_) => Variables::Different,
        };

        match self.state.decide(name, true, own, latest) {
            Decision::Current => (Some(latest), Phase::Idle),
            Decision::Hold => (running.or(self.state.good), Phase::Idle),
            Decision::Try => {
                let is_repeated = self.value(latest) < 0 && !self.tried.insert(latest.newest);
                assert!(!is_repeated || self.state.good.is_none(), "a bad version reaches a second instance");
                self.instances.get_mut(name).unwrap().was_lost = false;
                (Some(latest), Phase::Trying { fallback: self.state.fallback_for(latest).or(running) })
            }
        }
    }

    fn check(&self) {
        let is_trying = |instance: &&Instance| matches!(instance.phase, Phase::Trying { .. });
        let (trying, others): (Vec<_>, Vec<_>) = self.instances.values().partition(is_trying);
        assert!(
            trying.iter().filter(|instance| !instance.was_lost).count() <= 1,
            "two instances restart at once"
        );

        for version in others.iter().filter_map(|instance| instance.running).chain(self.state.good) {
            assert!(self.passed.contains(&self.value(version)), "{version:?} is used, but has never passed");
        }
    }

    /// Ends all faults, and lets each instance take enough steps.
    fn settle(&mut self) {
        let count = self.instances.len();
        self.is_down = false;
        for event in (0..count).map(Event::Resume).chain((0..count * (2 * count + 4)).map(Event::Step)) {
            self.apply(event);
            self.check();
        }
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        40 => (0..8_usize).prop_map(Event::Step),
        4 => Just(Event::Join),
        1 => (0..8_usize).prop_map(Event::Kill),
        1 => (0..8_usize).prop_map(Event::Terminate),
        2 => (0..8_usize).prop_map(Event::Pause),
        4 => (0..8_usize).prop_map(Event::Resume),
        2 => Just(Event::GoodChange),
        2 => Just(Event::BadChange),
        2 => Just(Event::Undo),
        2 => prop::bool::weighted(0.3).prop_map(Event::Outage),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1_000,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn one_instance_tries_a_change_and_a_good_one_reaches_all(events in prop::collection::vec(event(), 0..200)) {
        let mut fleet = Fleet { values: vec![1], ..Fleet::default() };
        for event in events {
            fleet.apply(event);
            fleet.check();
        }

        fleet.apply(Event::GoodChange);
        fleet.settle();
        let latest = fleet.latest();
        prop_assert!(fleet.instances.values().all(|instance| instance.running == Some(latest)));
    }
}

/// Returns a state in which version 1 is good, and the instance `a` tries version 2.
fn trying() -> (State, Version, Version) {
    let [first, second] = [1, 2].map(|revision| Version::new(&[revision], 0));
    let mut state = State::default();
    state.pass("a", first);
    assert_eq!(state.decide("a", true, Variables::Different, second), Decision::Try);
    (state, first, second)
}

#[test]
fn a_rollout_continues_if_its_lost_instance_returns_and_passes() {
    let (mut state, _, second) = trying();
    state.notice_loss(|_| false);
    assert_eq!(state.decide("b", true, Variables::Different, second), Decision::Hold);

    state.pass("a", second);
    assert_eq!(state.decide("b", false, Variables::Different, second), Decision::Hold);
    assert_eq!(state.decide("b", true, Variables::Different, second), Decision::Try);
}

#[test]
fn a_version_that_fails_on_a_later_instance_is_no_longer_good() {
    let (mut state, first, second) = trying();
    state.pass("a", second);
    assert_eq!(state.fallback_for(second), Some(first));

    state.fail("b", second, "bad");
    assert_eq!(state.decide("a", true, Variables::Equal(second), second), Decision::Current);
    assert_eq!(state.decide("c", true, Variables::None, second), Decision::Hold);
    assert_eq!(state.good, Some(first));
}

#[test]
fn only_an_instance_that_ends_on_an_untried_version_stops_the_rollout() {
    let (mut untried, _, second) = trying();
    let mut tried = untried.clone();
    tried.pass("b", second);

    for (state, is_stopped) in [(&mut untried, true), (&mut tried, false)] {
        state.leave("a", true);
        state.notice_loss(|_| false);
        assert_eq!(state.stop_of(second).is_some(), is_stopped);
    }
}

#[test]
fn a_put_of_the_same_value_keeps_the_fallback() {
    let (mut state, first, second) = trying();
    state.pass("a", second);

    let same = Version::new(&[3], 0);
    assert_eq!(state.decide("a", true, Variables::Equal(second), same), Decision::Current);
    assert_eq!((state.good, state.fallback_for(same)), (Some(same), Some(first)));
}
