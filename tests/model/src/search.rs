//! Breadth-first search of the state space, which finds a shortest trace to a violation.
//!
//! To save memory, a visited state keeps only a 64-bit fingerprint and a link to its parent. Full states
//! exist only in the queue. Among 10^8 states, the probability of a fingerprint collision is about 3 in
//! 10,000, and a collision leaves one state unexplored.

use crate::world::{Action, Model, Violation, World};
use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasherDefault, Hash, Hasher};
use std::time::{Duration, Instant};
use xxhash_rust::xxh3::Xxh3Default;

/// Limits that end a search before it has visited every state.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The maximum number of states to visit. Each uses about 30 bytes, and 80 more while it is queued.
    pub states: usize,
    /// The maximum duration of the search.
    pub time: Duration,
}

/// The reason why a search ended.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum End {
    /// Every state within the bounds was visited.
    Fixpoint,
    /// The search reached its state or time limit.
    Limit,
    /// A property was violated.
    Violation {
        /// The name of the violated property, and details of the violation.
        why: String,
        /// The steps from the initial state to the violation, as text.
        trace: Vec<String>,
    },
}

/// The results of a search.
#[derive(Clone, Debug)]
pub struct Report {
    /// The reason why the search ended.
    pub end: End,
    /// The number of distinct states visited.
    pub states: usize,
    /// The greatest depth reached, in steps from the initial state.
    pub depth: usize,
    /// The number of state transitions evaluated.
    pub steps: u64,
    /// The duration of the search.
    pub took: Duration,
}

/// A hasher for values that are already hashes.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0.rotate_left(8) ^ u64::from(*byte);
        }
    }
    fn write_u64(&mut self, number: u64) {
        self.0 = number;
    }
}

fn fingerprint(world: &World) -> u64 {
    let mut hasher = Xxh3Default::new();
    world.hash(&mut hasher);
    hasher.finish()
}

/// Explores states until all are visited, a limit is reached, or a property is violated. Calls `progress`
/// with a status line about every ten seconds.
pub fn search(model: &mut Model, limits: Limits, mut progress: impl FnMut(&str)) -> Report {
    let began = Instant::now();
    let start = model.initial();
    let mut seen: HashSet<u64, BuildHasherDefault<IdentityHasher>> = HashSet::default();
    seen.insert(fingerprint(&start));
    // For each visited state, the index of its parent and of the action that led to it.
    let mut parents: Vec<(u32, u16)> = vec![(0, 0)];
    let mut waiting: VecDeque<(u32, World)> = VecDeque::from([(0, start)]);
    let (mut depth, mut depth_ends_at, mut steps) = (0, 1, 0_u64);
    let mut actions = Vec::new();
    let mut last_progress = began;
    let report = |end, states, depth, steps| Report { end, states, depth, steps, took: began.elapsed() };
    while let Some((at, world)) = waiting.pop_front() {
        if at as usize >= depth_ends_at {
            depth += 1;
            depth_ends_at = parents.len();
        }
        actions.clear();
        model.actions(&world, &mut actions);
        for (which, &action) in actions.iter().enumerate() {
            steps += 1;
            match model.next(&world, action) {
                Ok(None) => {}
                Ok(Some(next)) => {
                    if seen.insert(fingerprint(&next)) {
                        parents.push((at, which as u16));
                        waiting.push_back((parents.len() as u32 - 1, next));
                    }
                }
                Err(Violation(why)) => {
                    let trace = replay(model, &parents, at, action);
                    return report(End::Violation { why, trace }, seen.len(), depth + 1, steps);
                }
            }
        }
        if at.is_multiple_of(1024) && last_progress.elapsed() > Duration::from_secs(10) {
            last_progress = Instant::now();
            progress(&format!("{} states, depth {depth}, {} waiting", seen.len(), waiting.len()));
        }
        if seen.len() >= limits.states || (at.is_multiple_of(1024) && began.elapsed() >= limits.time) {
            return report(End::Limit, seen.len(), depth, steps);
        }
    }
    report(End::Fixpoint, seen.len(), depth, steps)
}

/// Reconstructs the trace from the initial state to state `at`, followed by the action `last`.
fn replay(model: &mut Model, parents: &[(u32, u16)], at: u32, last: Action) -> Vec<String> {
    let mut turns = Vec::new();
    let mut place = at;
    while place != 0 {
        let (before, which) = parents[place as usize];
        turns.push(which);
        place = before;
    }
    let mut world = model.initial();
    let mut trace = Vec::new();
    for which in turns.into_iter().rev() {
        let mut actions = Vec::new();
        model.actions(&world, &mut actions);
        let action = actions[which as usize];
        trace.push(model.describe(action));
        if let Ok(Some(next)) = model.next(&world, action) {
            world = next;
        }
    }
    trace.push(model.describe(last));
    trace.push(format!("before this step:\n{}", model.show(&world)));
    trace
}
