//! The replay loop: visits all positions in order, and tracks the state and the earliest possible time.
//!
//! The loop backtracks to choose other unknown writes ([`super::fill`]), or if it has deferred a read of an
//! absent key for too long. Every change is therefore recorded in an undo log.

use super::MAX_STEPS;
use super::fill::Choice;
use super::plan::ReplayPlan;
use crate::history::{Condition, Kind, Operation, Outcome, Text};
use crate::verdict::{Verdict, Violation};
use crate::watch::Changes;
use std::collections::{BTreeMap, HashMap, HashSet};

/// An operation whose response or timing contradicts the replayed history.
#[derive(Debug)]
pub(super) struct Contradiction {
    pub(super) why: String,
    pub(super) culprit: usize,
    /// Whether the contradiction is final: no other assignment of unknown-outcome writes to revisions can
    /// resolve it.
    pub(super) certain: bool,
    /// A read that found a key absent, and that the replay deferred to a later revision for too long.
    waited: Option<usize>,
}

/// The state of a key: its value, and the position (relative revision) that wrote the value.
type KeyState = Option<(Text, usize)>;

/// An entry of the undo log, which lets the replay backtrack.
#[derive(Debug)]
enum Undo {
    /// A key, its previous state, and the time since which it had that state.
    Key(usize, KeyState, u64),
    /// A key, and how many of the reads that found it absent had been placed in the replay order.
    Settled(usize, usize),
    /// A read that was added to `Walk::early`.
    Early(usize),
    /// A read of an absent key that the replay deferred to a later revision, and the read's previous entry in
    /// `Walk::deferred_at`.
    Deferred(usize, Option<usize>),
    /// A write that was added to `Walk::used`.
    Used(usize),
}

/// A checkpoint for backtracking, taken whenever the replay reaches a new revision.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    position: usize,
    now_ns: u64,
    undo_len: usize,
    order: usize,
    choices: usize,
}

#[derive(Debug)]
pub(super) struct Walk<'a> {
    pub(super) plan: &'a ReplayPlan<'a>,
    /// The next position (relative revision) to replay.
    pub(super) position: usize,
    /// The earliest time at which the next replayed operation can have taken effect.
    pub(super) now_ns: u64,
    pub(super) state: Vec<KeyState>,
    /// For each key, the time since which it has had its current state.
    since_ns: Vec<u64>,
    /// The number of keys that exist.
    present: u64,
    /// All changes replayed so far, each as position (relative revision), key, and new value.
    changed: Vec<(usize, usize, Option<Text>)>,
    /// For each key, how many of the reads that found it absent ([`ReplayPlan::absent`], in order of call
    /// time) have been placed in the replay order.
    settled: Vec<usize>,
    /// Reads that found their key absent and were placed in the replay order ahead of their turn, so that the
    /// per-key count `settled` does not include them.
    early: HashSet<usize>,
    /// For each deferred read of an absent key, the latest position (relative revision) that it could have
    /// taken.
    deferred_at: HashMap<usize, usize>,
    /// Pairs of a read of an absent key and a position (relative revision) at which the replay must not defer
    /// that read again.
    forced: HashSet<(usize, usize)>,
    /// The unknown-outcome writes that have been assigned to a revision.
    pub(super) used: HashSet<usize>,
    pub(super) order: Vec<usize>,
    pub(super) choices: Vec<Choice>,
    undo: Vec<Undo>,
    /// A backtracking checkpoint for each revision replayed so far.
    pub(super) marks: Vec<Mark>,
    /// The last position (relative revision) from which the replay backtracked.
    pub(super) backtracked_at: usize,
    steps: usize,
}

/// A replay that ended in a contradiction.
struct Attempt {
    position: usize,
    contradiction: Contradiction,
    order: Vec<usize>,
    /// The state of the culprit's key, for display.
    state: String,
}

impl Attempt {
    fn into_violation(self, plan: &ReplayPlan<'_>) -> Violation {
        let Attempt { contradiction: Contradiction { why, culprit, .. }, order, state, .. } = self;
        let operation = plan.operation(culprit);
        let why = format!("`{}`: {why}", operation.describe());
        Violation { why, key: operation.key().cloned(), order, state, culprit }
    }
}

/// Replays the history in revision order, backtracking where that may resolve a contradiction. Returns the
/// changes at each revision.
pub(super) fn run(plan: &ReplayPlan<'_>) -> Result<Changes<Text, Text>, Box<Verdict>> {
    let mut walk = Walk::new(plan);
    let mut furthest: Option<Attempt> = None;
    let mut outcome = walk.step_all();
    loop {
        let Err(contradiction) = outcome else { return Ok(walk.changes_made()) };
        if walk.undo_deferral(&contradiction) {
            outcome = walk.step_all();
            continue;
        }

        // Report a final contradiction if there is one, and otherwise the attempt that got furthest.
        let certain = contradiction.certain || walk.choices.is_empty();
        if certain || furthest.as_ref().is_none_or(|attempt| walk.position > attempt.position) {
            let state = walk.show(contradiction.culprit);
            furthest =
                Some(Attempt { position: walk.position, contradiction, order: walk.order.clone(), state });
        }

        // Try another unknown-outcome write, unless that cannot help or has taken too long.
        let gave_up = walk.steps > MAX_STEPS + plan.writes.len();
        if !certain
            && !gave_up
            && let Some(fits) = walk.backtrack()
        {
            outcome = fits.and_then(|()| walk.step_all());
            continue;
        }

        let Some(attempt) = furthest else { return Ok(walk.changes_made()) };
        if gave_up && !certain {
            let why = format!(
                "too many ways in which unknown writes may have created the missing revisions; the best attempt ends \
                 with: {}",
                attempt.contradiction.why
            );
            return Err(Box::new(Verdict::Undecided(why)));
        }
        return Err(Box::new(Verdict::Violation(Box::new(attempt.into_violation(plan)))));
    }
}

impl<'a> Walk<'a> {
    fn new(plan: &'a ReplayPlan<'a>) -> Walk<'a> {
        Walk {
            plan,
            position: 0,
            now_ns: 0,
            state: vec![None; plan.keys.len()],
            since_ns: vec![0; plan.keys.len()],
            present: 0,
            changed: Vec::new(),
            settled: vec![0; plan.keys.len()],
            early: HashSet::new(),
            deferred_at: HashMap::new(),
            forced: HashSet::new(),
            used: HashSet::new(),
            order: Vec::new(),
            choices: Vec::new(),
            undo: Vec::new(),
            marks: Vec::new(),
            backtracked_at: 0,
            steps: 0,
        }
    }

    /// If a read of an absent key was deferred for too long, rewinds to its last deferral and forbids that
    /// one. Returns whether it did.
    fn undo_deferral(&mut self, contradiction: &Contradiction) -> bool {
        let Some(read) = contradiction.waited else { return false };
        let Some(&deferred_at) = self.deferred_at.get(&read) else { return false };
        if self.steps > MAX_STEPS || !self.forced.insert((read, deferred_at)) {
            return false;
        }

        // A restart keeps the forbidden deferrals and the step count, so that the replay terminates.
        if !self.go_back(deferred_at) {
            let forced = std::mem::take(&mut self.forced);
            *self = Walk { forced, steps: self.steps, ..Walk::new(self.plan) };
        }
        true
    }

    /// Replays all remaining positions, up to the first contradiction.
    fn step_all(&mut self) -> Result<(), Contradiction> {
        while self.position < self.plan.writes.len() {
            self.steps += 1;
            self.marks.push(self.mark());
            if self.position > 0 {
                match self.plan.writes[self.position] {
                    Some(at) => self.write(at)?,
                    None => self.fill()?,
                }
            }
            self.check_reads()?;
            self.position += 1;
        }

        // Reads that found a key absent and are not yet ordered must be consistent with the store's final
        // state.
        for key in 0..self.state.len() {
            let left = self.left_absent(key).find(|&at| {
                self.state[key].is_some() || self.plan.operation(at).return_ns < Some(self.since_ns[key])
            });
            if let Some(at) = left {
                return Err(self.not_absent(key, at));
            }
        }
        Ok(())
    }

    /// Checks the responses of the operations that returned exactly the revision being replayed.
    pub(super) fn check_reads(&mut self) -> Result<(), Contradiction> {
        let plan = self.plan;
        for &at in &plan.exact[self.position] {
            let operation = plan.operation(at);
            match &operation.kind {
                Kind::Clear { .. } if self.present > 0 => {
                    return Err(self.wrong_count(at));
                }
                Kind::Clear { .. } => {}
                Kind::Txn(txn) => self.txn_agrees(at, txn)?,
                _ => self.agrees(at, plan.key_of[at])?,
            }
            self.not_before(at, operation.call_ns)?;
            self.order.push(at);
        }
        Ok(())
    }

    /// Checks that the operation's response matches the key's current state.
    fn agrees(&self, at: usize, key: usize) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        let state = &self.state[key];
        let value = state.as_ref().map(|(value, _)| value);
        let wrong = match (&operation.kind, operation.outcome) {
            (_, Outcome::ConditionFailed) => self.holds(operation, key),
            (Kind::Get { value: seen, .. }, _) => seen.as_ref() != value,
            (Kind::Delete { .. }, _) => value.is_some(),
            _ => false,
        };

        let revision = state.as_ref().map_or(0, |(_, position)| self.plan.revision(*position));
        if wrong || operation.key_revision.is_some_and(|seen| seen != revision) {
            let now = self.plan.revision(self.position);
            let text = value.map_or("absent", |value| value);
            let why = format!("at revision {now}, {} was {text}", self.plan.keys[key]);
            return Err(self.contradiction(at, Some(key), why));
        }
        Ok(())
    }

    /// Returns whether the operation's condition holds for the key's current state.
    pub(super) fn holds(&self, operation: &Operation, key: usize) -> bool {
        operation.condition.as_ref().is_none_or(|condition| self.holds_of(condition, key))
    }

    pub(super) fn holds_of(&self, condition: &Condition, key: usize) -> bool {
        let state = &self.state[key];
        match condition {
            Condition::Absent => state.is_none(),
            Condition::Exists => state.is_some(),
            Condition::Value(value) => state.as_ref().is_some_and(|(is, _)| is == value),
            Condition::Revision(revision) => {
                state.as_ref().map_or(0, |(_, position)| self.plan.revision(*position)) == *revision
            }
        }
    }

    /// Applies the write that creates the revision being replayed.
    pub(super) fn write(&mut self, at: usize) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        match &operation.kind {
            Kind::Clear { deleted } => self.write_clear(at, *deleted)?,
            Kind::Txn(txn) => self.write_txn(at, txn)?,
            _ => self.write_key(at)?,
        }
        self.order.push(at);

        for &seen in &self.plan.seen_keys[self.position] {
            self.check_observers(seen)?;
        }
        Ok(())
    }

    /// Deletes all keys. `deleted` is their number according to the response.
    fn write_clear(&mut self, at: usize, deleted: Option<u64>) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        if operation.outcome == Outcome::Ok && deleted.is_some_and(|reported| reported != self.present) {
            return Err(self.wrong_count(at));
        }
        self.not_before(at, operation.call_ns)?;

        let present = (0..self.state.len()).filter(|key| self.state[*key].is_some());
        let changes: Vec<_> = present.map(|key| (key, None)).collect();
        self.change(at, &changes)
    }

    /// Applies a put or a deletion of one key.
    fn write_key(&mut self, at: usize) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        let key = self.plan.key_of[at];
        if !self.holds(operation, key) {
            let state = self.state[key].as_ref().map_or("absent", |(value, _)| value);
            return Err(self.contradiction(
                at,
                Some(key),
                format!("its condition does not hold for {state}"),
            ));
        }
        self.not_before(at, operation.call_ns)?;

        match &operation.kind {
            Kind::Put { value, .. } => self.change(at, &[(key, Some(Text::clone(value)))]),
            _ if self.state[key].is_none() => {
                Err(self.contradiction(at, Some(key), "there was nothing to delete".to_owned()))
            }
            _ => self.change(at, &[(key, None)]),
        }
    }

    /// Creates the contradiction for a clear that reported another number of keys than there were.
    fn wrong_count(&self, at: usize) -> Contradiction {
        self.contradiction(at, None, format!("there were {} keys to clear", self.present))
    }

    /// Applies a write's changes to several keys of the replayed state atomically. The time at which the
    /// write took effect is known only after the reads of all its keys have been checked.
    pub(super) fn change(
        &mut self,
        at: usize,
        changes: &[(usize, Option<Text>)],
    ) -> Result<(), Contradiction> {
        let plan = self.plan;
        for (key, value) in changes {
            // All reads of the key's previous state must be ordered before the write that changes the key.
            if let Some((_, made)) = &self.state[*key]
                && let Some(observers) = plan.observers.get(&(*key, *made))
            {
                self.not_before(at, observers.max_call_ns)?;
            }
            if self.state[*key].is_none() && value.is_some() {
                self.settle_absent(at, *key)?;
            }
        }

        for (key, value) in changes {
            self.set(*key, value.clone())?;
        }
        Ok(())
    }

    /// Sets or deletes one key, and records that in the undo log.
    fn set(&mut self, key: usize, value: Option<Text>) -> Result<(), Contradiction> {
        let plan = self.plan;

        // A deferred read that returned before this deletion can no longer find the key absent.
        if self.state[key].is_some()
            && value.is_none()
            && let Some(late) =
                self.left_absent(key).find(|&other| plan.operation(other).return_ns < Some(self.now_ns))
        {
            return Err(self.not_absent(key, late));
        }

        self.present = self.present + u64::from(value.is_some()) - u64::from(self.state[key].is_some());
        self.changed.push((self.position, key, value.clone()));
        let before = std::mem::replace(&mut self.state[key], value.map(|value| (value, self.position)));
        self.undo.push(Undo::Key(key, before, self.since_ns[key]));
        self.since_ns[key] = self.now_ns;
        Ok(())
    }

    /// Checks the reads that observed the key state which the revision being replayed has created.
    fn check_observers(&mut self, key: usize) -> Result<(), Contradiction> {
        let plan = self.plan;
        let Some(observers) = plan.observers.get(&(key, self.position)) else { return Ok(()) };
        for &at in &observers.operations {
            // Operations that returned an exact revision are checked when the replay reaches that revision.
            if plan.operation(at).revision.is_none() {
                self.agrees(at, key)?;
                self.order.push(at);
            }
            self.in_time(at)?;
        }
        Ok(())
    }

    /// Returns the operations that found the key absent and are not yet placed in the replay order, sorted by
    /// call time.
    pub(super) fn left_absent(&self, key: usize) -> impl Iterator<Item = usize> {
        let absent = self.plan.absent[key][self.settled[key]..].iter().copied();
        absent.filter(|at| !self.early.contains(at))
    }

    /// Places in the replay order the reads that found the key absent and cannot be deferred until its next
    /// deletion. Runs before the key is created.
    fn settle_absent(&mut self, creator: usize, key: usize) -> Result<(), Contradiction> {
        let plan = self.plan;
        self.settle_called(key);

        // A read that was called later either waits for the key's next deletion, or delays the key's
        // creation.
        let mut push_ns = self.now_ns;
        let settled = self.settled[key];
        for &at in &plan.absent[key][settled..] {
            let operation = plan.operation(at);
            let call_ns = operation.call_ns;
            let return_ns = operation.return_ns.unwrap_or(u64::MAX);
            if call_ns > plan.due_ns[self.position] && plan.may_be_deleted(key, self.position, return_ns) {
                // This read belongs after the revision being replayed, and so do all reads that were called
                // later.
                break;
            }
            if self.early.contains(&at) {
                continue;
            }

            let forced = self.forced.contains(&(at, self.position));
            if !forced && plan.may_be_deleted(key, self.position, return_ns) {
                let before = self.deferred_at.insert(at, self.position);
                self.undo.push(Undo::Deferred(at, before));
                continue;
            }

            self.early.insert(at);
            self.undo.push(Undo::Early(at));
            self.order.push(at);
            push_ns = push_ns.max(call_ns);
            if push_ns > plan.due_ns[self.position] {
                // The read saw the key absent at a time when the key must already have existed.
                let made = plan.operation(creator).describe();
                let why =
                    format!("according to `{made}` and responses that came before its call, the key existed");
                return Err(self.contradiction(at, Some(key), why));
            }
        }

        self.not_before(creator, push_ns)
    }

    /// Places in the replay order the reads that found the key absent and were called by the current time.
    /// They delay nothing.
    fn settle_called(&mut self, key: usize) {
        let plan = self.plan;
        let mut settled = self.settled[key];
        while let Some(&at) = plan.absent[key].get(settled)
            && (plan.operation(at).call_ns <= self.now_ns || self.early.contains(&at))
        {
            if !self.early.contains(&at) {
                self.order.push(at);
            }
            settled += 1;
        }

        if settled != self.settled[key] {
            self.undo.push(Undo::Settled(key, self.settled[key]));
            self.settled[key] = settled;
        }
    }

    /// Creates the contradiction for a read that found no moment at which its key was absent.
    fn not_absent(&self, key: usize, at: usize) -> Contradiction {
        let why = "the key was never absent during the operation".to_owned();
        Contradiction { waited: Some(at), ..self.contradiction(at, Some(key), why) }
    }

    /// Advances the replay's clock to at least `instant_ns`, and checks that the operation had not returned
    /// by then.
    pub(super) fn not_before(&mut self, at: usize, instant_ns: u64) -> Result<(), Contradiction> {
        self.now_ns = self.now_ns.max(instant_ns);
        self.in_time(at)
    }

    /// Checks that the operation had not returned before the replay's current time.
    fn in_time(&self, at: usize) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        let Some(returned) = operation.return_ns.filter(|_| operation.is_decided()) else {
            return Ok(());
        };
        if self.now_ns <= returned {
            return Ok(());
        }

        let why = format!(
            "it returned at {returned} ns, but must come after an operation that was called at {} ns or later",
            self.now_ns
        );
        // If an acknowledged write forces this order, no other choice of unknown-outcome writes can help.
        let certain = self.plan.known_ns[self.position] > returned;
        Err(Contradiction { certain, ..self.contradiction(at, None, why) })
    }

    /// Records that an operation contradicts the replay. The contradiction is final if it concerns a key that
    /// no unknown-outcome write can have changed.
    pub(super) fn contradiction(&self, culprit: usize, key: Option<usize>, why: String) -> Contradiction {
        let certain = key.is_some_and(|key| !self.plan.is_open[key]);
        Contradiction { why, culprit, certain, waited: None }
    }

    /// Creates the contradiction for a revision that no response mentions and no unknown-outcome write can
    /// have created.
    pub(super) fn unexplained_revision(&self) -> Contradiction {
        let plan = self.plan;

        // Blame an operation that saw the revision, or else the next acknowledged write, or else the last
        // replayed operation.
        let seen = plan.seen_keys[self.position].first();
        let witness = seen.and_then(|key| plan.observers.get(&(*key, self.position)));
        let after = plan.writes[self.position..].iter().flatten().next().copied();
        let culprit = witness.and_then(|observers| observers.operations.first().copied()).or(after);
        let culprit = culprit.or_else(|| self.order.last().copied()).unwrap_or_default();

        let why = format!(
            "no write with unknown outcome can have created revision {}",
            plan.revision(self.position)
        );
        self.contradiction(culprit, None, why)
    }

    /// Describes the state of the operation's key for an error message, or gives the number of keys if the
    /// operation has no single key.
    fn show(&self, at: usize) -> String {
        match self.state.get(self.plan.key_of[at]) {
            Some(Some((value, position))) => format!("{value} @{}", self.plan.revision(*position)),
            Some(None) => "absent".to_owned(),
            None => format!("{} keys", self.present),
        }
    }

    /// Returns all key changes that the replay has made, indexed by revision and key.
    fn changes_made(&self) -> Changes<Text, Text> {
        let mut changes = Changes::new();
        for (position, key, value) in &self.changed {
            let of_revision: &mut BTreeMap<_, _> = changes.entry(self.plan.revision(*position)).or_default();
            of_revision.insert(Text::clone(&self.plan.keys[*key]), value.clone());
        }
        changes
    }

    /// Rewinds the replay to a position (relative revision), as if it had just been reached. Returns `false`
    /// if the replay must restart instead, because an earlier choice of unknown-outcome write was abandoned
    /// for a reason that may no longer hold.
    fn go_back(&mut self, position: usize) -> bool {
        if position <= self.backtracked_at {
            return false;
        }
        let at = self.marks.partition_point(|mark| mark.position < position);
        let Some(&mark) = self.marks.get(at) else { return false };
        self.return_to(mark);
        true
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            position: self.position,
            now_ns: self.now_ns,
            undo_len: self.undo.len(),
            order: self.order.len(),
            choices: self.choices.len(),
        }
    }

    /// Undoes all changes of the replay since a backtracking checkpoint, and removes the checkpoint.
    pub(super) fn return_to(&mut self, mark: Mark) {
        self.undo_to(mark.undo_len);
        self.order.truncate(mark.order);
        self.choices.truncate(mark.choices);
        self.marks.truncate(self.marks.partition_point(|other| other.position < mark.position));
        self.position = mark.position;
        self.now_ns = mark.now_ns;
    }

    /// Records that an unknown-outcome write has been assigned to a revision.
    pub(super) fn make_used(&mut self, at: usize) {
        self.used.insert(at);
        self.undo.push(Undo::Used(at));
    }

    /// Undoes the replay's latest changes until the undo log has `undo_len` entries.
    fn undo_to(&mut self, undo_len: usize) {
        while self.undo.len() > undo_len {
            match self.undo.pop() {
                Some(Undo::Key(key, before, since_ns)) => {
                    self.present =
                        self.present + u64::from(before.is_some()) - u64::from(self.state[key].is_some());
                    self.state[key] = before;
                    self.changed.pop();
                    self.since_ns[key] = since_ns;
                }
                Some(Undo::Settled(key, settled)) => self.settled[key] = settled,
                Some(Undo::Early(at)) => {
                    self.early.remove(&at);
                }
                Some(Undo::Deferred(at, Some(before))) => {
                    self.deferred_at.insert(at, before);
                }
                Some(Undo::Deferred(at, None)) => {
                    self.deferred_at.remove(&at);
                }
                Some(Undo::Used(at)) => {
                    self.used.remove(&at);
                }
                None => {}
            }
        }
    }
}
