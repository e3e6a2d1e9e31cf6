//! Backtracking search for a linearization (Wing and Gong, "Testing and verifying concurrent objects", 1993).
//!
//! The search applies any operation that may come next to the [`Model`], and backtracks when none is
//! consistent with it. It memoizes each pair of applied operations and resulting state, so that no pair is
//! explored twice (Lowe, "Testing for linearizability", 2017).
//!
//! An operation may come next if it was called before the earliest remaining response. *Open* operations,
//! which have no response, are tried after all others. They are skipped if they change nothing, or if the
//! next operation overwrites all their effects.
//!
//! Operations are identified by their index.

use crate::model::Model;
use std::collections::HashMap;

/// The time span of an operation.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The time at which the client issued the operation.
    pub call_ns: u64,
    /// The time of the response. Without one, the operation may have taken effect at any time after its call,
    /// or never.
    pub return_ns: Option<u64>,
}

/// The result of a search for a linearization.
#[derive(Debug)]
pub enum Found<S> {
    /// A valid linearization. Operations without a response that it omits did not take effect.
    Order(Vec<usize>),
    /// There is no valid order of the operations: the history is not linearizable.
    Stuck(Stuck<S>),
    /// The linearizability search exceeded its limit of explored states.
    GaveUp,
}

/// The furthest point that a failed search for a linearization reached.
#[derive(Debug)]
pub struct Stuck<S> {
    /// The longest valid order of operations that the search found, from the start of the history.
    pub order: Vec<usize>,
    /// The model's state after the longest valid order of operations.
    pub state: S,
    /// The operation that cannot be linearized.
    pub culprit: usize,
}

/// The index of the sentinel in the circular list of events.
const HEAD: usize = 0;

/// Calls and responses in order of time, as a doubly linked list, so that removing an operation is cheap to
/// undo.
struct Events {
    /// For each event in the linked list, its operation and whether the event is a response rather than a
    /// call. Index 0 is the list's sentinel.
    events: Vec<(usize, bool)>,
    times: Vec<u64>,
    next: Vec<usize>,
    before: Vec<usize>,
    /// For each operation, the index of its response in the event list.
    responses: Vec<usize>,
}

impl Events {
    fn new(spans: &[Span]) -> Events {
        let mut order: Vec<(u64, bool, usize)> = Vec::new();
        for (operation, span) in spans.iter().enumerate() {
            if let Some(completed) = span.return_ns {
                order.push((span.call_ns, false, operation));
                order.push((completed, true, operation));
            }
        }

        // If one operation's call and another's response have the same time, the two operations count as
        // concurrent.
        order.sort_unstable();

        let count = order.len() + 1;
        let mut events = Events {
            events: vec![(0, false)],
            times: vec![0],
            next: (1..=count).map(|at| at % count).collect(),
            before: (0..count).map(|at| (at + count - 1) % count).collect(),
            responses: vec![0; spans.len()],
        };
        for (time, is_response, operation) in order {
            if is_response {
                events.responses[operation] = events.events.len();
            }
            events.events.push((operation, is_response));
            events.times.push(time);
        }
        events
    }

    fn unlink(&mut self, at: usize) {
        let before = self.before[at];
        let next = self.next[at];
        self.next[before] = next;
        self.before[next] = before;
    }

    fn relink(&mut self, at: usize) {
        let before = self.before[at];
        let next = self.next[at];
        self.next[before] = at;
        self.before[next] = at;
    }

    /// Removes a call and its response from the list. Both keep their own links, so that `put_back` can
    /// restore them.
    fn lift(&mut self, call: usize) {
        self.unlink(call);
        self.unlink(self.responses[self.events[call].0]);
    }

    /// Undoes the latest `lift`, in reverse order.
    fn put_back(&mut self, call: usize) {
        self.relink(self.responses[self.events[call].0]);
        self.relink(call);
    }
}

/// The point from which the search looks for the next operation to linearize.
#[derive(Clone, Copy)]
enum Cursor {
    /// An index into the list of call and response events.
    Completed(usize),
    /// An index into the open operations (those without a response), and the earliest remaining response
    /// event. Only an open operation that was called before that event may be linearized next.
    Open(usize, usize),
}

/// An operation in the candidate linearization that the search is trying.
struct Choice<S> {
    operation: usize,
    /// The model's state before the operation was linearized. Backtracking restores this state, and the
    /// search's saved fields `top` and `after_open`.
    state: S,
    top: usize,
    after_open: bool,
    cursor: Cursor,
}

/// A bitset of operations.
type Set = Box<[u64]>;

struct Search<'a, M: Model> {
    model: &'a mut M,
    events: Events,
    /// The call time and index of each open operation (one without a response), sorted by call time.
    open: Vec<(u64, usize)>,
    /// For each open operation (one without a response), the closest earlier open operation that is
    /// equivalent to it.
    equal_before: Vec<Option<usize>>,
    /// For each operation, its bit in the search's bitsets of linearized operations: in `done` (bits assigned
    /// in order of call) or, if the operation has no response, in `open_done`.
    bit: Vec<usize>,
    /// Bitsets of the operations in the candidate linearization: the completed ones, and the open ones
    /// (without a response).
    done: Vec<u64>,
    open_done: Vec<u64>,
    /// The index of the highest set bit in `done`, the bitset of completed operations that have been
    /// linearized.
    top: usize,
    state: M::State,
    after_open: bool,
    chosen: Vec<Choice<M::State>>,
    /// The memoization table: for a set of completed operations and a model state, the minimal sets of open
    /// operations (without a response) that led to that state.
    seen: HashMap<(Set, M::State), Vec<Set>>,
    /// The total number of operation sets in the search's memoization table `seen`.
    states: usize,
}

/// Searches for a linearization, memoizing at most `max_states` states. `spans` and `model` must use the same
/// operation indexes.
pub fn search<M: Model>(model: &mut M, spans: &[Span], max_states: usize) -> Found<M::State> {
    let events = Events::new(spans);

    // Completed operations get their bits in order of call, and so do open ones, in their own bitset.
    let mut bit = vec![0; spans.len()];
    let mut completed = 0;
    for &(operation, is_response) in events.events.iter().skip(1) {
        if !is_response {
            bit[operation] = completed;
            completed += 1;
        }
    }

    let mut open: Vec<(u64, usize)> = Vec::new();
    for (operation, span) in spans.iter().enumerate().filter(|(_, span)| span.return_ns.is_none()) {
        open.push((span.call_ns, operation));
    }
    open.sort_unstable();
    for (at, &(_, operation)) in open.iter().enumerate() {
        bit[operation] = at;
    }

    let equal_before = (0..open.len())
        .map(|at| (0..at).rev().find(|&before| model.is_same(open[at].1, open[before].1)))
        .collect();
    let state = model.initial();
    let search = Search {
        done: vec![0; completed / 64 + 1],
        open_done: vec![0; open.len() / 64 + 1],
        model,
        events,
        open,
        equal_before,
        bit,
        top: 0,
        state,
        after_open: false,
        chosen: Vec::new(),
        seen: HashMap::new(),
        states: 0,
    };
    search.run(max_states)
}

impl<M: Model> Search<'_, M> {
    fn run(mut self, max_states: usize) -> Found<M::State> {
        let mut cursor = Cursor::Completed(self.events.next[HEAD]);
        let mut best: Option<Stuck<M::State>> = None;
        loop {
            if self.events.next[HEAD] == HEAD {
                return Found::Order(self.chosen.iter().map(|choice| choice.operation).collect());
            }
            if self.states >= max_states {
                return Found::GaveUp;
            }
            if self.advance(cursor) {
                cursor = Cursor::Completed(self.events.next[HEAD]);
                continue;
            }

            // No operation can be linearized next: record the longest order so far, and backtrack.
            if best.as_ref().is_none_or(|best| self.chosen.len() > best.order.len()) {
                let order = self.chosen.iter().map(|choice| choice.operation).collect();
                let culprit = self.events.events[self.first_response()].0;
                best = Some(Stuck { order, state: self.state.clone(), culprit });
            }
            match self.backtrack() {
                Some(alternative) => cursor = alternative,
                None => return best.map_or(Found::GaveUp, Found::Stuck),
            }
        }
    }

    fn first_response(&self) -> usize {
        let mut at = self.events.next[HEAD];
        while at != HEAD && !self.events.events[at].1 {
            at = self.events.next[at];
        }
        at
    }

    /// Applies the first operation at or after `cursor` that can be linearized next. Returns `false` if there
    /// is none.
    fn advance(&mut self, mut cursor: Cursor) -> bool {
        loop {
            match cursor {
                Cursor::Completed(at) => {
                    let (_, is_response) = self.events.events[at];
                    if is_response || at == HEAD {
                        cursor = Cursor::Open(0, at);
                        continue;
                    }
                    if self.try_completed(at) {
                        return true;
                    }
                    cursor = Cursor::Completed(self.events.next[at]);
                }
                Cursor::Open(at, deadline) => {
                    let Some(&(called, _)) = self.open.get(at) else { return false };
                    if called > self.events.times[deadline] {
                        return false;
                    }
                    if self.try_open(at, deadline) {
                        return true;
                    }
                    cursor = Cursor::Open(at + 1, deadline);
                }
            }
        }
    }

    /// Linearizes the completed operation whose call is the event `at`, if that leads to a new state.
    fn try_completed(&mut self, at: usize) -> bool {
        let (operation, _) = self.events.events[at];
        if self.hides_open(operation) {
            return false;
        }
        let Some(next) = self.model.step(&self.state, operation) else { return false };

        // `is_new` reads the bitset and the event list, so they are changed first, and restored if necessary.
        let bit = self.bit[operation];
        insert(&mut self.done, bit);
        self.events.lift(at);
        if !self.is_new(self.top.max(bit), &next) {
            self.events.put_back(at);
            remove(&mut self.done, bit);
            return false;
        }

        self.choose(operation, next, Cursor::Completed(at), bit, false);
        true
    }

    /// Linearizes the open operation at index `at` of `open`, if that leads to a new state.
    fn try_open(&mut self, at: usize, deadline: usize) -> bool {
        let (_, operation) = self.open[at];

        // Equivalent open operations are interchangeable, so they are tried only in order of call.
        let is_in_turn = self.equal_before[at].is_none_or(|before| contains(&self.open_done, before));
        if !is_in_turn || contains(&self.open_done, at) || self.hides_open(operation) {
            return false;
        }
        let Some(next) = self.model.step(&self.state, operation) else { return false };
        if next == self.state {
            return false;
        }

        insert(&mut self.open_done, at);
        if !self.is_new(self.top, &next) {
            remove(&mut self.open_done, at);
            return false;
        }

        self.choose(operation, next, Cursor::Open(at, deadline), 0, true);
        true
    }

    /// Returns whether `operation` would overwrite the open operation that was linearized last. The order
    /// without that open operation leads to the same state, so this one need not be explored.
    fn hides_open(&self, operation: usize) -> bool {
        self.after_open && self.model.overwrites(operation)
    }

    /// Appends an operation to the candidate linearization, and saves what backtracking must restore.
    fn choose(&mut self, operation: usize, next: M::State, cursor: Cursor, bit: usize, open: bool) {
        let state = std::mem::replace(&mut self.state, next);
        self.chosen.push(Choice { operation, state, top: self.top, after_open: self.after_open, cursor });
        self.top = self.top.max(bit);
        self.after_open = open;
    }

    /// Undoes the last linearized operation, and returns the cursor from which to try alternatives.
    fn backtrack(&mut self) -> Option<Cursor> {
        let choice = self.chosen.pop()?;
        self.state = choice.state;
        self.top = choice.top;
        self.after_open = choice.after_open;

        let bit = self.bit[choice.operation];
        Some(match choice.cursor {
            Cursor::Completed(at) => {
                remove(&mut self.done, bit);
                self.events.put_back(at);
                Cursor::Completed(self.events.next[at])
            }
            Cursor::Open(at, deadline) => {
                remove(&mut self.open_done, bit);
                Cursor::Open(at + 1, deadline)
            }
        })
    }

    /// Memoizes the set of operations linearized so far, together with the resulting model `state`. Returns
    /// `false` if the search has reached this state before with the same completed operations and a subset of
    /// the current open operations (those without a response).
    ///
    /// All operations before the first one that is not yet linearized are in the set, so only the bitset's
    /// words from that operation up to the highest set bit, `top`, are stored.
    fn is_new(&mut self, top: usize, state: &M::State) -> bool {
        let first = self.events.next[HEAD];
        let until = self.done.len().min(top / 64 + 1);
        let from = if first == HEAD { until } else { self.bit[self.events.events[first].0] / 64 };
        let from = from.min(until);
        let mut set = Vec::with_capacity(1 + until - from);
        set.push(from as u64);
        set.extend_from_slice(&self.done[from..until]);

        let minimal = self.seen.entry((set.into(), state.clone())).or_default();
        let open = &self.open_done;
        let is_subset =
            |one: &[u64], other: &[u64]| one.iter().zip(other).all(|(one, other)| one & !other == 0);
        if minimal.iter().any(|set| is_subset(set, open)) {
            return false;
        }

        let before = minimal.len();
        minimal.retain(|set| !is_subset(open, set));
        self.states = self.states + 1 + minimal.len() - before;
        minimal.push(open.clone().into());
        true
    }
}

fn contains(set: &[u64], bit: usize) -> bool {
    set[bit / 64] & (1 << (bit % 64)) != 0
}

fn insert(set: &mut [u64], bit: usize) {
    set[bit / 64] |= 1 << (bit % 64);
}

fn remove(set: &mut [u64], bit: usize) {
    set[bit / 64] &= !(1 << (bit % 64));
}
