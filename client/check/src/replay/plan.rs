//! The replay plan: assigns each operation its position (a revision relative to the start of the history),
//! and builds the indexes that the replay needs.

use crate::history::{Condition, History, Kind, Operation, Outcome, Step, Text};
use crate::verdict::{Verdict, Violation};
use std::collections::HashMap;

/// The operations that saw a particular state of a key.
#[derive(Debug, Default)]
pub(super) struct Observers {
    pub(super) operations: Vec<usize>,
    /// The latest call time of the operations that saw this state of the key. The key's next change must come
    /// after that time.
    pub(super) max_call_ns: u64,
}

/// All operations with their positions. A *position* is a revision relative to the start of the history. Keys
/// are interned as indexes.
#[derive(Debug)]
pub(super) struct ReplayPlan<'a> {
    pub(super) history: &'a History,
    /// For each operation, the interned index of its key; `usize::MAX` if the operation has several keys.
    pub(super) key_of: Vec<usize>,
    pub(super) keys: Vec<Text>,
    pub(super) numbers: HashMap<&'a Text, usize>,
    /// For each position (relative revision), the write that created it, if a response says so. Position 0 is
    /// the initial state.
    pub(super) writes: Vec<Option<usize>>,
    /// For each position (relative revision), the operations whose response reports exactly that revision of
    /// the store.
    pub(super) exact: Vec<Vec<usize>>,
    /// The operations that observed a key's state, indexed by the key and the position (relative revision)
    /// that created the state.
    pub(super) observers: HashMap<(usize, usize), Observers>,
    /// For each position (relative revision), the keys that were written at that position and whose new state
    /// some operation observed. Only a transaction can account for several keys.
    pub(super) seen_keys: Vec<Vec<usize>>,
    /// For each key, the operations that found it absent and returned no revision, sorted by call time.
    pub(super) absent: Vec<Vec<usize>>,
    /// The writes with an unknown outcome, sorted by call time.
    pub(super) unknown: Vec<usize>,
    /// Maps an unknown-outcome write to a position (relative revision) with an observed value that only this
    /// write can have stored.
    pub(super) reserved: HashMap<usize, usize>,
    /// For each key, whether a write with an unknown outcome may have changed it.
    pub(super) is_open: Vec<bool>,
    /// For each key, the earliest time at which a write with an unknown outcome may have deleted it.
    pub(super) may_be_deleted_ns: Vec<u64>,
    /// For each position (relative revision), the latest call time of all writes known to be at or before it.
    pub(super) known_ns: Vec<u64>,
    /// For each position (relative revision), the earliest response time of all operations at or after it.
    pub(super) due_ns: Vec<u64>,
    /// For each key, the positions (relative revisions) at which it was deleted, ascending.
    pub(super) deletions: Vec<Vec<usize>>,
    /// The positions (relative revisions) at which all keys were deleted, ascending.
    pub(super) clears: Vec<usize>,
    /// The number of revisions in the history that no acknowledged write created, so that unknown-outcome
    /// writes must account for them.
    pub(super) gaps: usize,
    /// The first position (relative revision) after all those that responses mention. It is followed by one
    /// position for each remaining unknown-outcome write, which is used only if a deletion must explain why a
    /// key is absent at the end.
    pub(super) end: usize,
}

impl<'a> ReplayPlan<'a> {
    /// Assigns the positions. Fails if the revisions alone already show a violation.
    pub(super) fn new(history: &'a History) -> Result<ReplayPlan<'a>, Box<Verdict>> {
        let operations = &history.operations;
        let mut plan = ReplayPlan {
            history,
            key_of: vec![usize::MAX; operations.len()],
            keys: Vec::new(),
            numbers: HashMap::new(),
            writes: vec![None],
            exact: Vec::new(),
            observers: HashMap::new(),
            seen_keys: Vec::new(),
            absent: Vec::new(),
            unknown: Vec::new(),
            reserved: HashMap::new(),
            is_open: Vec::new(),
            may_be_deleted_ns: Vec::new(),
            known_ns: Vec::new(),
            due_ns: Vec::new(),
            deletions: Vec::new(),
            clears: Vec::new(),
            gaps: 0,
            end: 0,
        };

        plan.number_keys();
        plan.find_unknown();
        plan.place_writes()?;
        plan.place_last_seen()?;
        plan.index_deletions();
        plan.place_observers()?;
        plan.reserve();

        // Add a position for each unknown-outcome write that no gap needs.
        plan.end = plan.writes.len();
        let positions = plan.end + plan.unknown.len() - plan.gaps;
        plan.writes.resize(positions, None);
        plan.exact.resize(positions, Vec::new());
        plan.seen_keys.resize(positions, Vec::new());
        plan.find_times();
        Ok(plan)
    }

    /// Interns all keys, and sizes the indexes by key.
    fn number_keys(&mut self) {
        for (at, operation) in self.history.operations.iter().enumerate() {
            if let Some(key) = operation.key() {
                self.key_of[at] = self.number(key);
            }
            if let Kind::Txn(txn) = &operation.kind {
                txn.keys().for_each(|key| _ = self.number(key));
            }
        }
        self.absent = vec![Vec::new(); self.keys.len()];
        self.deletions = vec![Vec::new(); self.keys.len()];
    }

    /// Interns a key, and returns its index.
    fn number(&mut self, key: &'a Text) -> usize {
        *self.numbers.entry(key).or_insert_with(|| {
            self.keys.push(Text::clone(key));
            self.keys.len() - 1
        })
    }

    /// Returns the index of a key that occurs in the history.
    pub(super) fn key(&self, key: &Text) -> usize {
        self.numbers.get(key).copied().unwrap_or(usize::MAX)
    }

    /// Collects the writes with an unknown outcome, and the keys that they may have changed or deleted.
    fn find_unknown(&mut self) {
        self.is_open = vec![false; self.keys.len()];
        self.may_be_deleted_ns = vec![u64::MAX; self.keys.len()];

        for (at, operation) in self.history.operations.iter().enumerate() {
            if operation.outcome != Outcome::Unknown || !operation.is_write() {
                continue;
            }
            self.unknown.push(at);

            // Either branch of a transaction may have run.
            if let Kind::Txn(txn) = &operation.kind {
                for step in txn.steps() {
                    let key = self.key(step.key());
                    self.is_open[key] |= !matches!(step, Step::Get { .. });
                    if let Step::Delete { .. } = step {
                        self.may_be_deleted_ns[key] = operation.call_ns.min(self.may_be_deleted_ns[key]);
                    }
                }
                continue;
            }

            // A clear has no key of its own, and affects all of them.
            let keys = match self.key_of[at] {
                usize::MAX => 0..self.keys.len(),
                key => key..key + 1,
            };
            self.is_open[keys.clone()].fill(true);
            if matches!(operation.kind, Kind::Delete { .. } | Kind::Clear { .. }) {
                for from_ns in &mut self.may_be_deleted_ns[keys] {
                    *from_ns = operation.call_ns.min(*from_ns);
                }
            }
        }

        self.unknown.sort_by_key(|&at| self.history.operations[at].call_ns);
    }

    /// Returns whether the operation is known to have changed the store.
    fn changes(operation: &Operation) -> bool {
        operation.outcome == Outcome::Ok
            && match &operation.kind {
                Kind::Put { .. } | Kind::Append { .. } => true,
                Kind::Delete { deleted, .. } => *deleted == Some(true),
                Kind::Clear { deleted } => deleted.is_some_and(|count| count > 0),
                Kind::Txn(txn) => txn.done().iter().any(|step| match step {
                    Step::Get { .. } => false,
                    Step::Put { .. } => true,
                    Step::Delete { deleted, .. } => *deleted == Some(true),
                }),
                Kind::Get { .. } => false,
            }
    }

    /// Places each acknowledged write at its revision, and counts the gaps between them.
    fn place_writes(&mut self) -> Result<(), Box<Verdict>> {
        let operations = &self.history.operations;
        let mut placed: Vec<(u64, usize)> = Vec::new();
        for (at, operation) in operations.iter().enumerate().filter(|(_, one)| Self::changes(one)) {
            placed.push((operation.revision.unwrap_or(0), at));
        }
        placed.sort_unstable();

        let mut gaps = 0;
        for (revision, at) in placed {
            let Some(position) =
                revision.checked_sub(self.history.from_revision).filter(|position| *position > 0)
            else {
                let why = format!("revision {revision} existed before the history began");
                return Err(self.violation(at, why));
            };

            let next = self.writes.len() as u64;
            if position < next {
                let why = format!("two writes created revision {revision}");
                return Err(self.violation(at, why));
            }

            // Each skipped revision needs its own write with an unknown outcome.
            gaps += position - next;
            if gaps > self.unknown.len() as u64 {
                let why = format!(
                    "up to revision {revision}, {gaps} revisions are in no answer, but only {} writes have an unknown outcome: \
                     something was applied more than once",
                    self.unknown.len()
                );
                return Err(self.violation(at, why));
            }

            self.writes.resize(position as usize, None);
            self.writes.push(Some(at));
        }

        self.gaps = gaps as usize;
        Ok(())
    }

    /// Adds gaps for the revisions that were seen after the last acknowledged write. They must also come from
    /// writes with an unknown outcome.
    fn place_last_seen(&mut self) -> Result<(), Box<Verdict>> {
        let operations = &self.history.operations;
        let seen = operations.iter().filter(|operation| operation.is_decided());
        let seen = seen.flat_map(|operation| [operation.revision, operation.key_revision]);
        let last = seen.flatten().max().unwrap_or(0).saturating_sub(self.history.from_revision);
        let more = (last + 1).saturating_sub(self.writes.len() as u64);

        if self.gaps as u64 + more > self.unknown.len() as u64 {
            let by_revision =
                |at: &usize| operations[*at].revision.max(operations[*at].key_revision).unwrap_or_default();
            let at = (0..operations.len()).filter(|&at| operations[at].is_decided()).max_by_key(by_revision);
            let why =
                format!("it saw revision {}, which no operation created", last + self.history.from_revision);
            return Err(self.violation(at.unwrap_or_default(), why));
        }

        self.writes.resize(self.writes.len() + more as usize, None);
        self.gaps += more as usize;
        Ok(())
    }

    /// Records the positions at which acknowledged writes deleted a key, or all keys.
    fn index_deletions(&mut self) {
        let operations = &self.history.operations;
        for position in 1..self.writes.len() {
            let Some(at) = self.writes[position] else { continue };
            match &operations[at].kind {
                Kind::Delete { .. } => self.deletions[self.key_of[at]].push(position),
                Kind::Clear { .. } => self.clears.push(position),
                Kind::Txn(txn) => {
                    for step in txn.done() {
                        if let Step::Delete { key, deleted: Some(true) } = step {
                            let key = self.key(key);
                            self.deletions[key].push(position);
                        }
                    }
                }
                _ => {}
            }
        }
    }

    /// Places the executed operations that changed nothing. If several are wrong, the last one is reported.
    fn place_observers(&mut self) -> Result<(), Box<Verdict>> {
        let positions = self.writes.len();
        self.exact = vec![Vec::new(); positions];
        self.seen_keys = vec![Vec::new(); positions];

        let mut wrong = None;
        for (at, operation) in self.history.operations.iter().enumerate() {
            if !operation.is_decided() || Self::changes(operation) {
                continue;
            }
            if let Err(why) = self.place_observer(at) {
                wrong = Some((at, why));
            }
        }

        // Sort operations that saw the same state by call time, the order in which their timing is least
        // likely to conflict.
        for observers in self.absent.iter_mut().chain(&mut self.exact) {
            observers.sort_by_key(|&at| self.history.operations[at].call_ns);
        }
        wrong.map_or(Ok(()), |(at, why)| Err(self.violation(at, why)))
    }

    /// Places one operation that changed nothing, or returns why its response is impossible.
    fn place_observer(&mut self, at: usize) -> Result<(), String> {
        let operation = self.operation(at);
        let key = self.key_of[at];
        if Self::contradicts_itself(operation) {
            return Err("its response contradicts itself".to_owned());
        }

        // The key's revision names the write whose result the operation saw.
        if let Some(key_revision) = operation.key_revision.filter(|revision| *revision > 0) {
            let Some(seen) = self.position(key_revision).filter(|position| *position > 0) else {
                return Err("it saw a revision from before the history began".to_owned());
            };
            if !self.seen_keys[seen].contains(&key) {
                if !self.seen_keys[seen].is_empty() && !self.may_be_a_txn(seen) {
                    return Err(format!("revision {} was seen for two keys", self.revision(seen)));
                }
                self.seen_keys[seen].push(key);
            }

            let observers = self.observers.entry((key, seen)).or_default();
            observers.operations.push(at);
            observers.max_call_ns = observers.max_call_ns.max(operation.call_ns);
        } else if operation.revision.is_none() {
            self.absent[key].push(at);
        }

        // The store's revision fixes the operation's position exactly.
        if let Some(revision) = operation.revision {
            let position =
                self.position(revision).ok_or_else(|| format!("revision {revision} did not exist"))?;
            self.exact[position].push(at);
        }
        Ok(())
    }

    /// Returns whether the key's revision in a response disagrees with the rest of it about the key's
    /// existence.
    fn contradicts_itself(operation: &Operation) -> bool {
        match (&operation.kind, operation.outcome, operation.key_revision) {
            (Kind::Get { value, .. }, _, Some(seen)) => value.is_some() != (seen > 0),
            (_, Outcome::ConditionFailed, Some(0)) => {
                matches!(operation.condition, Some(Condition::Absent | Condition::Revision(0)))
            }
            _ => false,
        }
    }

    /// Returns the position of a revision, or `None` if it lies outside the history.
    fn position(&self, revision: u64) -> Option<usize> {
        let position = revision.checked_sub(self.history.from_revision)? as usize;
        (position < self.writes.len()).then_some(position)
    }

    /// Returns whether a transaction may have created the revision at `position`.
    fn may_be_a_txn(&self, position: usize) -> bool {
        let is_txn = |at: usize| matches!(self.history.operations[at].kind, Kind::Txn(_));
        match self.writes[position] {
            Some(at) => is_txn(at),
            None => self.unknown.iter().any(|&at| is_txn(at)),
        }
    }

    /// Reserves an unknown-outcome write for a revision if no other write can have stored the value that was
    /// observed at that revision.
    fn reserve(&mut self) {
        let operations = &self.history.operations;

        // Map each key and value to the only unknown-outcome write that stores it, or to `None` if there are
        // several.
        let mut puts: HashMap<(usize, &Text), Option<usize>> = HashMap::new();
        for &at in &self.unknown {
            let mut put = |key: usize, value| {
                let only = puts.entry((key, value)).or_insert(Some(at));
                *only = only.filter(|only| *only == at);
            };
            match &operations[at].kind {
                Kind::Put { value, .. } => put(self.key_of[at], value),
                Kind::Txn(txn) => txn.steps().for_each(|step| {
                    if let Step::Put { key, value } = step {
                        put(self.key(key), value);
                    }
                }),
                _ => {}
            }
        }

        for ((key, position), observers) in &self.observers {
            let read = observers.operations.iter().find_map(|&at| match &operations[at].kind {
                Kind::Get { value, .. } => value.as_ref(),
                _ => None,
            });
            if self.writes[*position].is_none()
                && let Some(value) = read
                && let Some(&Some(at)) = puts.get(&(*key, value))
            {
                self.reserved.insert(at, *position);
            }
        }
    }

    /// Computes `known_ns` and `due_ns`.
    fn find_times(&mut self) {
        let operations = &self.history.operations;
        let returned = |at: usize| operations[at].return_ns.unwrap_or(u64::MAX);
        let positions = self.writes.len();
        self.known_ns = vec![0; positions];
        self.due_ns = vec![u64::MAX; positions];

        // Start with the times of the operations at each position.
        for position in 0..positions {
            if let Some(at) = self.writes[position] {
                self.known_ns[position] = operations[at].call_ns;
                self.due_ns[position] = returned(at);
            }
            for &at in &self.exact[position] {
                self.due_ns[position] = self.due_ns[position].min(returned(at));
            }
        }
        for ((_, position), observers) in &self.observers {
            for &at in &observers.operations {
                self.due_ns[*position] = self.due_ns[*position].min(returned(at));
            }
        }

        // A call also constrains all later positions, and a response all earlier ones.
        for position in 1..positions {
            self.known_ns[position] = self.known_ns[position].max(self.known_ns[position - 1]);
        }
        for position in (1..positions).rev() {
            self.due_ns[position - 1] = self.due_ns[position - 1].min(self.due_ns[position]);
        }
    }

    pub(super) fn revision(&self, position: usize) -> u64 {
        self.history.from_revision + position as u64
    }

    pub(super) fn operation(&self, at: usize) -> &'a Operation {
        &self.history.operations[at]
    }

    /// Returns whether the key may be deleted after position (relative revision) `after`, early enough for a
    /// read to find it absent by the time `by_ns`.
    pub(super) fn may_be_deleted(&self, key: usize, after: usize, by_ns: u64) -> bool {
        let next = |positions: &[usize]| {
            let at = positions.partition_point(|position| *position <= after);
            positions.get(at).is_some_and(|position| self.known_ns[*position] <= by_ns)
        };
        self.may_be_deleted_ns[key] <= by_ns || next(&self.deletions[key]) || next(&self.clears)
    }

    fn violation(&self, culprit: usize, why: String) -> Box<Verdict> {
        let operation = &self.history.operations[culprit];
        let why = format!("`{}`: {why}", operation.describe());
        Box::new(Verdict::Violation(Box::new(Violation {
            why,
            key: operation.key().cloned(),
            order: Vec::new(),
            state: "nothing was replayed".to_owned(),
            culprit,
        })))
    }
}
