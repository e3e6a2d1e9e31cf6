//! Sequential models of the store for the search: one for a single key, and one for all keys.
//!
//! Strings are interned as small numbers ([`Interner`]), so that states are cheap to compare. The number 0
//! means absent.

use crate::history::{self, Condition, Kind, Operation, Outcome, Text, Txn};
use std::collections::HashMap;
use std::hash::Hash;

/// A store that executes one operation at a time.
pub trait Model {
    /// The state that operations can observe.
    type State: Clone + Eq + Hash;

    /// Returns the state before the first operation.
    fn initial(&self) -> Self::State;

    /// Executes an operation and returns the next state, or `None` if its response is impossible in `state`.
    fn step(&mut self, state: &Self::State, operation: usize) -> Option<Self::State>;

    /// Returns whether the operation is possible in every state of the model, and always leads to one fixed
    /// state.
    fn overwrites(&self, operation: usize) -> bool;

    /// Returns whether two operations have the same effect and response in every state.
    fn is_same(&self, one: usize, other: usize) -> bool;

    /// Formats a state of the model store for display.
    fn show(&self, state: &Self::State) -> String;
}

/// A string interner. The number 0 means absent.
#[derive(Debug, Default)]
pub struct Interner {
    numbers: HashMap<Text, u32>,
    texts: Vec<Text>,
    appended: HashMap<(u32, u32), u32>,
}

impl Interner {
    /// Interns a string, and returns its number.
    pub fn number(&mut self, text: &Text) -> u32 {
        if let Some(&number) = self.numbers.get(text) {
            return number;
        }
        self.texts.push(Text::clone(text));
        let number = self.texts.len() as u32;
        self.numbers.insert(Text::clone(text), number);
        number
    }

    /// Returns the interned string with this number, for display.
    pub fn text(&self, number: u32) -> &str {
        number.checked_sub(1).and_then(|at| self.texts.get(at as usize)).map_or("absent", |text| text)
    }

    fn append(&mut self, before: u32, more: u32) -> u32 {
        if before == 0 {
            return more;
        }
        if let Some(&number) = self.appended.get(&(before, more)) {
            return number;
        }
        let text = Text::from(format!("{}{}", self.text(before), self.text(more)));
        let number = self.number(&text);
        self.appended.insert((before, more), number);
        number
    }
}

/// An operation on one key, with interned values.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Step {
    effect: Effect,
    condition: Test,
    outcome: Outcome,
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Effect {
    Read(u32),
    Put(u32),
    Append(u32),
    Delete(Option<bool>),
}

#[derive(Clone, Copy, PartialEq, Debug)]
enum Test {
    None,
    Value(u32),
    Absent,
    Exists,
}

impl Test {
    /// Interns a precondition. Returns `None` if the precondition names a revision.
    fn new(condition: Option<&Condition>, interner: &mut Interner) -> Option<Test> {
        Some(match condition {
            None => Test::None,
            Some(Condition::Value(value)) => Test::Value(interner.number(value)),
            Some(Condition::Absent) => Test::Absent,
            Some(Condition::Exists) => Test::Exists,
            Some(Condition::Revision(_)) => return None,
        })
    }

    fn holds(self, value: u32) -> bool {
        match self {
            Test::None => true,
            Test::Value(expected) => value == expected,
            Test::Absent => value == 0,
            Test::Exists => value != 0,
        }
    }
}

impl Step {
    /// Converts an operation to a single-key step. Returns `None` if the operation affects several keys, or
    /// if its condition names a revision, which the linearizability search cannot check.
    fn new(operation: &Operation, interner: &mut Interner) -> Option<Step> {
        let effect = match &operation.kind {
            Kind::Get { value, .. } => Effect::Read(value.as_ref().map_or(0, |text| interner.number(text))),
            Kind::Put { value, .. } => Effect::Put(interner.number(value)),
            Kind::Append { value, .. } => Effect::Append(interner.number(value)),
            Kind::Delete { deleted, .. } => Effect::Delete(*deleted),
            Kind::Clear { .. } | Kind::Txn(_) => return None,
        };
        let condition = Test::new(operation.condition.as_ref(), interner)?;
        Some(Step { effect, condition, outcome: operation.outcome })
    }

    /// Returns the value after this step, or `None` if its response is impossible for `value`.
    fn apply(self, value: u32, interner: &mut Interner) -> Option<u32> {
        // A response must agree with the condition. An operation with an unknown outcome fits either way.
        if !self.condition.holds(value) {
            return (self.outcome != Outcome::Ok).then_some(value);
        }
        if self.outcome == Outcome::ConditionFailed {
            return None;
        }

        match self.effect {
            Effect::Read(seen) => (seen == value).then_some(value),
            Effect::Put(written) => Some(written),
            Effect::Append(more) => Some(interner.append(value, more)),
            Effect::Delete(reported) => {
                let consistent =
                    self.outcome != Outcome::Ok || reported.is_none_or(|reported| reported == (value != 0));
                consistent.then_some(0)
            }
        }
    }

    fn overwrites(self) -> bool {
        let blind = match self.effect {
            Effect::Put(_) => true,
            Effect::Delete(reported) => self.outcome != Outcome::Ok || reported.is_none(),
            Effect::Read(_) | Effect::Append(_) => false,
        };
        blind && matches!(self.condition, Test::None)
    }
}

/// The sequential model of one key, for the linearizability search.
#[derive(Debug)]
pub struct KeyModel {
    steps: Vec<Step>,
    interner: Interner,
    /// The longest value that a read returned, if the key is only read and appended to. Values before that
    /// read must be a prefix of the longest value, and later values must start with it. The linearizability
    /// search can thus skip orders of appends that the read rules out anyway.
    longest: Option<Text>,
}

impl KeyModel {
    /// Creates the sequential model for operations that are all on the same key. Returns `None` if an
    /// operation affects several keys (which needs [`StoreModel`]) or has a condition on a revision (which
    /// needs a replay).
    pub fn new<'a>(operations: impl Iterator<Item = &'a Operation>) -> Option<KeyModel> {
        let mut interner = Interner::default();
        let steps: Vec<Step> =
            operations.map(|operation| Step::new(operation, &mut interner)).collect::<Option<_>>()?;

        let grows = |step: &Step| matches!(step.effect, Effect::Read(_) | Effect::Append(_));
        let read = steps.iter().filter_map(|step| match step.effect {
            Effect::Read(number) if step.outcome == Outcome::Ok => number.checked_sub(1),
            _ => None,
        });
        let longest = read.map(|at| &interner.texts[at as usize]).max_by_key(|text| text.len()).cloned();
        let longest = longest.filter(|_| steps.iter().all(grows));
        Some(KeyModel { steps, interner, longest })
    }
}

impl Model for KeyModel {
    type State = u32;

    fn initial(&self) -> u32 {
        0
    }

    fn step(&mut self, state: &u32, operation: usize) -> Option<u32> {
        let step = self.steps[operation];
        let next = step.apply(*state, &mut self.interner)?;
        if let (Effect::Append(_), Some(longest)) = (step.effect, &self.longest) {
            let text = self.interner.text(next);
            if !longest.starts_with(text) && !text.starts_with(&**longest) {
                return None;
            }
        }
        Some(next)
    }

    fn overwrites(&self, operation: usize) -> bool {
        self.steps[operation].overwrites()
    }

    fn is_same(&self, one: usize, other: usize) -> bool {
        self.steps[one] == self.steps[other]
    }

    fn show(&self, state: &u32) -> String {
        self.interner.text(*state).to_owned()
    }
}

/// An operation on one key (identified by its interned number), or on several keys.
#[derive(Clone, PartialEq, Debug)]
enum StoreStep {
    Key(usize, Step),
    /// A deletion of all keys: the number of deleted keys, if the response has it, and the outcome.
    Clear(Option<u64>, Outcome),
    Txn(Box<TxnStep>),
}

#[derive(Clone, PartialEq, Debug)]
struct TxnStep {
    conditions: Vec<(usize, Test)>,
    then: Vec<(usize, Effect)>,
    otherwise: Vec<(usize, Effect)>,
    /// Whether the transaction's conditions held, if there was a response.
    succeeded: Option<bool>,
    outcome: Outcome,
}

impl TxnStep {
    /// Returns the values after this transaction, or `None` if its response is impossible for `before`.
    fn apply(&self, before: &[u32]) -> Option<Box<[u32]>> {
        let holds = self.conditions.iter().all(|(key, test)| test.holds(before[*key]));
        let responded = self.outcome == Outcome::Ok;
        if responded && self.succeeded.is_some_and(|reported| reported != holds) {
            return None;
        }

        let mut after: Box<[u32]> = before.into();
        for &(key, effect) in if holds { &self.then } else { &self.otherwise } {
            match effect {
                Effect::Read(seen) if responded && seen != before[key] => return None,
                Effect::Read(_) | Effect::Append(_) => {}
                Effect::Put(value) => after[key] = value,
                Effect::Delete(reported)
                    if responded && reported.is_some_and(|reported| reported != (before[key] != 0)) =>
                {
                    return None;
                }
                Effect::Delete(_) => after[key] = 0,
            }
        }
        Some(after)
    }
}

/// The sequential model of the whole store, for the linearizability search.
#[derive(Debug)]
pub struct StoreModel {
    steps: Vec<StoreStep>,
    keys: Vec<Text>,
    numbers: HashMap<Text, usize>,
    interner: Interner,
}

impl StoreModel {
    /// Creates the model of the whole store, or returns `None` if an operation's condition names a revision.
    pub fn new<'a>(operations: impl Iterator<Item = &'a Operation>) -> Option<StoreModel> {
        let mut model = StoreModel {
            steps: Vec::new(),
            keys: Vec::new(),
            numbers: HashMap::new(),
            interner: Interner::default(),
        };
        for operation in operations {
            let step = match &operation.kind {
                Kind::Clear { deleted } => StoreStep::Clear(*deleted, operation.outcome),
                Kind::Txn(txn) => model.txn(txn, operation.outcome)?,
                _ => {
                    let step = Step::new(operation, &mut model.interner)?;
                    StoreStep::Key(model.number(operation.key()?), step)
                }
            };
            model.steps.push(step);
        }
        Some(model)
    }

    fn number(&mut self, key: &Text) -> usize {
        *self.numbers.entry(Text::clone(key)).or_insert_with(|| {
            self.keys.push(Text::clone(key));
            self.keys.len() - 1
        })
    }

    fn txn(&mut self, txn: &Txn, outcome: Outcome) -> Option<StoreStep> {
        let mut conditions = Vec::new();
        for (key, condition) in &txn.conditions {
            conditions.push((self.number(key), Test::new(Some(condition), &mut self.interner)?));
        }

        let then = self.effects(&txn.then);
        let otherwise = self.effects(&txn.otherwise);
        let succeeded = txn.succeeded;
        Some(StoreStep::Txn(Box::new(TxnStep { conditions, then, otherwise, succeeded, outcome })))
    }

    fn effects(&mut self, steps: &[history::Step]) -> Vec<(usize, Effect)> {
        let effect = |step: &history::Step| {
            let effect = match step {
                history::Step::Get { value, .. } => {
                    Effect::Read(value.as_ref().map_or(0, |text| self.interner.number(text)))
                }
                history::Step::Put { value, .. } => Effect::Put(self.interner.number(value)),
                history::Step::Delete { deleted, .. } => Effect::Delete(*deleted),
            };
            (self.number(step.key()), effect)
        };
        steps.iter().map(effect).collect()
    }
}

impl Model for StoreModel {
    type State = Box<[u32]>;

    fn initial(&self) -> Box<[u32]> {
        vec![0; self.keys.len()].into()
    }

    fn step(&mut self, state: &Box<[u32]>, operation: usize) -> Option<Box<[u32]>> {
        match &self.steps[operation] {
            StoreStep::Txn(txn) => txn.apply(state),
            &StoreStep::Key(key, step) => {
                let value = step.apply(state[key], &mut self.interner)?;
                let mut next = state.clone();
                next[key] = value;
                Some(next)
            }
            &StoreStep::Clear(reported, outcome) => {
                let count = state.iter().filter(|value| **value != 0).count() as u64;
                let consistent = outcome != Outcome::Ok || reported.is_none_or(|reported| reported == count);
                consistent.then(|| vec![0; state.len()].into())
            }
        }
    }

    fn overwrites(&self, operation: usize) -> bool {
        // Only a clear (a deletion of all keys) can overwrite the store's whole state: a write of one key
        // leaves all other keys unchanged.
        matches!(self.steps[operation], StoreStep::Clear(reported, outcome) if outcome != Outcome::Ok || reported.is_none())
    }

    fn is_same(&self, one: usize, other: usize) -> bool {
        self.steps[one] == self.steps[other]
    }

    fn show(&self, state: &Box<[u32]>) -> String {
        let present = self.keys.iter().zip(state).filter(|(_, value)| **value != 0);
        let shown: Vec<String> =
            present.map(|(key, value)| format!("{key} = {}", self.interner.text(*value))).collect();
        if shown.is_empty() { "no keys".to_owned() } else { shown.join(", ") }
    }
}
