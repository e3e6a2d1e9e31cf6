//! A generator of linearizable histories, for testing and benchmarking the checker.
//!
//! Operations run one after another on a model store. Each then gets call and response times around its
//! execution, so that operations overlap. Equal options give equal histories.

use crate::history::{Condition, History, Kind, Operation, Outcome, Step, Text, Txn};
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{Rng, SeedableRng};
use std::collections::BTreeMap;

/// The kind of history to generate.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed for all random choices of the history generator.
    pub seed: u64,
    /// The number of operations to generate.
    pub operations: usize,
    /// The number of distinct keys in the generated history.
    pub keys: u64,
    /// The number of concurrent clients; at least 1.
    pub clients: usize,
    /// The share of generated operations that get no response, in thousandths. Half of those operations take
    /// effect.
    pub unknown_per_mille: u64,
    /// Whether generated responses contain revisions, and generated preconditions may compare a key's
    /// revision.
    pub revisions: bool,
    /// How many operations in a thousand are clears, which delete all keys.
    pub clears_per_mille: u64,
    /// How many generated operations in a thousand are transactions.
    pub txns_per_mille: u64,
}

struct Random(SplitMix64);

impl Random {
    fn below(&mut self, limit: u64) -> u64 {
        self.0.next_u64() % limit.max(1)
    }
}

/// Nanoseconds between the effects of two consecutive generated operations.
const STEP_NS: u64 = 1_000;

struct Run {
    random: Random,
    options: Options,
    store: BTreeMap<Text, (Text, u64)>,
    revision: u64,
    written: u64,
}

/// Generates a random linearizable history.
pub fn generate(options: Options) -> History {
    let mut run = Run {
        random: Random(SplitMix64::seed_from_u64(options.seed)),
        options,
        store: BTreeMap::new(),
        revision: 0,
        written: 0,
    };

    // Each simulated client's number, and the time at which it can start its next operation.
    let mut clients: Vec<(u64, u64)> = (0..options.clients.max(1) as u64).map(|client| (client, 0)).collect();
    let mut operations = Vec::with_capacity(options.operations);
    let mut instant_ns = 0;
    while operations.len() < options.operations {
        instant_ns += STEP_NS;
        let at = run.random.below(clients.len() as u64) as usize;
        let (client, free_ns) = clients[at];
        if free_ns > instant_ns {
            continue;
        }

        // The operation takes effect at `instant_ns`, so its call and its response must lie around that time.
        let spread_ns = STEP_NS * options.clients as u64;
        let call_ns = instant_ns - run.random.below(spread_ns.min(instant_ns - free_ns) + 1);
        let return_ns = instant_ns + run.random.below(spread_ns);
        let mut operation = run.request(client, call_ns);

        if run.random.below(1_000) < options.unknown_per_mille {
            if run.random.below(2) == 0 {
                run.respond(&mut operation.clone());
            }
            operation.outcome = Outcome::Unknown;
            // The operation stays open forever, so the client continues under a new number.
            clients[at] = (client + options.clients as u64, return_ns);
        } else {
            run.respond(&mut operation);
            operation.return_ns = Some(return_ns);
            clients[at].1 = return_ns + 1;
        }
        operations.push(operation);
    }
    History { from_revision: 0, operations }
}

impl Run {
    fn key(&mut self) -> Text {
        Text::from(format!("k{}", self.random.below(self.options.keys)))
    }

    fn value(&mut self) -> Text {
        self.written += 1;
        Text::from(self.written.to_string())
    }

    /// Returns a random condition on `key`, or none. The more `choices` there are, the rarer conditions
    /// become.
    fn condition(&mut self, key: &Text, choices: u64) -> Option<Condition> {
        let current = self.store.get(key).cloned();
        match (self.random.below(choices), current) {
            (0, _) => Some(Condition::Absent),
            (1, _) => Some(Condition::Exists),
            (2, Some((value, _))) => Some(Condition::Value(value)),
            (3, Some((_, revision))) if self.options.revisions => {
                Some(Condition::Revision(revision - self.random.below(2)))
            }
            _ => None,
        }
    }

    /// Returns random transaction steps that write each key at most once.
    fn steps(&mut self) -> Vec<Step> {
        let mut steps: Vec<Step> = Vec::new();
        for _ in 0..self.random.below(4) {
            let key = self.key();
            if steps.iter().any(|step| *step.key() == key) {
                continue;
            }
            steps.push(match self.random.below(3) {
                0 => Step::Get { key, value: None },
                1 => Step::Put { key, value: self.value() },
                _ => Step::Delete { key, deleted: None },
            });
        }
        steps
    }

    fn txn(&mut self) -> Txn {
        let mut conditions = Vec::new();
        for _ in 0..self.random.below(3) {
            let key = self.key();
            conditions.extend(self.condition(&key, 4).map(|condition| (key, condition)));
        }
        Txn { conditions, then: self.steps(), otherwise: self.steps(), succeeded: None }
    }

    fn holds(&self, key: &Text, condition: &Condition) -> bool {
        let now = self.store.get(key);
        match condition {
            Condition::Absent => now.is_none(),
            Condition::Exists => now.is_some(),
            Condition::Value(value) => now.is_some_and(|(is, _)| is == value),
            Condition::Revision(revision) => now.map_or(0, |(_, seen)| *seen) == *revision,
        }
    }

    /// Executes a transaction on the model store, and records its response.
    fn complete_txn(&mut self, txn: &mut Txn) {
        let holds = txn.conditions.iter().all(|(key, condition)| self.holds(key, condition));
        txn.succeeded = Some(holds);

        let before = self.store.clone();
        let next = self.revision + 1;
        for step in if holds { &mut txn.then } else { &mut txn.otherwise } {
            match step {
                Step::Get { key, value } => *value = before.get(key).map(|(value, _)| Text::clone(value)),
                Step::Put { key, value } => {
                    self.store.insert(Text::clone(key), (Text::clone(value), next));
                    self.revision = next;
                }
                Step::Delete { key, deleted } => {
                    *deleted = Some(self.store.remove(key).is_some());
                    if *deleted == Some(true) {
                        self.revision = next;
                    }
                }
            }
        }
    }

    /// Returns a random operation that has no response yet.
    fn request(&mut self, client: u64, call_ns: u64) -> Operation {
        let key = self.key();
        let value = self.value();
        let clears = self.options.clears_per_mille;
        let txns = self.options.txns_per_mille;
        let kind = match self.random.below(1_000) {
            part if part < clears => Kind::Clear { deleted: None },
            part if part < clears + txns => Kind::Txn(self.txn()),
            part if part < 500 => Kind::Get { key, value: None },
            part if part < 900 => Kind::Put { key, value },
            _ => Kind::Delete { key, deleted: None },
        };

        let mut operation = Operation {
            client,
            kind,
            condition: None,
            call_ns,
            return_ns: None,
            outcome: Outcome::Ok,
            revision: None,
            key_revision: None,
        };
        if let Kind::Put { key, .. } | Kind::Delete { key, .. } = &operation.kind {
            operation.condition = self.condition(key, 8);
        }
        operation
    }

    /// Executes an operation on the model store, and records its response.
    fn respond(&mut self, operation: &mut Operation) {
        let now = operation.key().and_then(|key| self.store.get(key)).cloned();
        let seen = now.as_ref().map_or(0, |(_, revision)| *revision);
        let holds = match (&operation.condition, operation.key()) {
            (Some(condition), Some(key)) => self.holds(key, condition),
            _ => true,
        };

        let mut has_read_key = false;
        if holds {
            let before = self.revision;
            match &mut operation.kind {
                Kind::Get { value, .. } => {
                    *value = now.map(|(value, _)| value);
                    has_read_key = true;
                }
                Kind::Put { key, value } | Kind::Append { key, value } => {
                    self.revision += 1;
                    self.store.insert(Text::clone(key), (Text::clone(value), self.revision));
                }
                Kind::Delete { key, deleted } => {
                    *deleted = Some(self.store.remove(key).is_some());
                    self.revision = before + u64::from(now.is_some());
                }
                Kind::Clear { deleted } => {
                    *deleted = Some(self.store.len() as u64);
                    self.revision = before + u64::from(!self.store.is_empty());
                    self.store.clear();
                }
                Kind::Txn(txn) => self.complete_txn(txn),
            }
        } else {
            operation.outcome = Outcome::ConditionFailed;
            has_read_key = true;
        }

        if self.options.revisions {
            operation.key_revision = has_read_key.then_some(seen);
            // Some generated reads also report the store's exact revision, which a simulator would know.
            if !has_read_key || self.random.below(4) == 0 {
                operation.revision = Some(self.revision);
            }
        }
    }
}
