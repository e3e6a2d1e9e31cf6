//! A walk through all places in order, with the current state, the earliest possible time, and checks for contradictions.
//!
//! The walk may have to go back, to choose other unknown writes ([`super::fill`]), or if an operation waited too long for
//! its place. So every change is recorded, and can be undone.

use super::MAX_STEPS;
use super::fill::Choice;
use super::plan::Plan;
use crate::history::{Condition, Kind, Operation, Outcome, Text};
use crate::verdict::{Verdict, Violation};
use crate::watch::Changes;
use std::collections::{BTreeMap, HashMap, HashSet};

/// An operation that does not fit.
#[derive(Debug)]
pub(super) struct Contradiction {
    pub(super) why: String,
    pub(super) misfit: usize,
    /// It would not fit, whatever the unknown writes did.
    pub(super) certain: bool,
    /// An operation that saw a key absent, and waited too long for its place.
    waited: Option<usize>,
}

/// The state of a key: its value, and the place that created it.
type KeyState = Option<(Text, usize)>;

/// How to undo a change.
#[derive(Debug)]
enum Undo {
    Key(usize, KeyState, u64),
    /// The key, and how many of its absent reads had a place.
    Settled(usize, usize),
    Early(usize),
    /// The latest place that a waiting operation could have had before.
    Chance(usize, Option<usize>),
    Used(usize),
}

/// The state of the walk when it reached a place.
#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    place: usize,
    now_ns: u64,
    notes: usize,
    order: usize,
    choices: usize,
}

#[derive(Debug)]
pub(super) struct Walk<'a> {
    pub(super) plan: &'a Plan<'a>,
    /// The next place.
    pub(super) place: usize,
    /// The earliest possible time for the next operation.
    pub(super) now_ns: u64,
    pub(super) state: Vec<KeyState>,
    /// By key: the time since which it has had its current state.
    since_ns: Vec<u64>,
    present: u64,
    /// All changes so far: place, key, and its new value.
    changed: Vec<(usize, usize, Option<Text>)>,
    /// By key: how many of [`Plan::absent`] have a place.
    settled: Vec<usize>,
    /// Later ones that already have a place, too.
    early: HashSet<usize>,
    /// The latest place that each waiting operation could have had.
    chance: HashMap<usize, usize>,
    /// Operations that must take their place when their key is created here.
    forced: HashSet<(usize, usize)>,
    /// Unknown writes that have a place.
    pub(super) used: HashSet<usize>,
    pub(super) order: Vec<usize>,
    pub(super) choices: Vec<Choice>,
    undo: Vec<Undo>,
    /// A mark for each place so far.
    pub(super) marks: Vec<Mark>,
    /// The last place from which a choice was undone.
    pub(super) gave_in: usize,
    steps: usize,
}

/// Walks, and starts again where that may help. Returns the changes at each revision.
pub(super) fn run(plan: &Plan<'_>) -> Result<Changes<Text, Text>, Box<Verdict>> {
    let mut walk = Walk::new(plan);
    let mut furthest: Option<(usize, Contradiction, Vec<usize>, String)> = None;
    let mut outcome = walk.step_all();
    loop {
        let Err(contradiction) = outcome else { return Ok(walk.changes_made()) };
        if let Some(waited) = contradiction.waited
            && let Some(&chance) = walk.chance.get(&waited)
            && walk.steps <= MAX_STEPS
            && walk.forced.insert((waited, chance))
        {
            if !walk.go_back(chance) {
                let (forced, steps) = (std::mem::take(&mut walk.forced), walk.steps);
                walk = Walk { forced, steps, ..Walk::new(plan) };
            }
            outcome = walk.step_all();
            continue;
        }
        let certain = contradiction.certain || walk.choices.is_empty();
        if certain || furthest.as_ref().is_none_or(|(place, ..)| walk.place > *place) {
            let shown = walk.show(contradiction.misfit);
            furthest = Some((walk.place, contradiction, walk.order.clone(), shown));
        }
        let gave_up = walk.steps > MAX_STEPS + plan.writes.len();
        let again = if certain || gave_up { None } else { walk.choose_again() };
        if let Some(fits) = again {
            outcome = fits.and_then(|()| walk.step_all());
            continue;
        }
        let Some((_, contradiction, order, state)) = furthest else { return Ok(walk.changes_made()) };
        if gave_up && !certain {
            let why = format!(
                "too many ways in which unknown writes may have created the missing revisions; the best attempt ends \
                 with: {}",
                contradiction.why
            );
            return Err(Box::new(Verdict::Undecided(why)));
        }
        let operation = plan.operation(contradiction.misfit);
        return Err(Box::new(Verdict::Violation(Box::new(Violation {
            why: format!("`{}`: {}", operation.describe(), contradiction.why),
            key: operation.key().cloned(),
            order,
            state,
            misfit: contradiction.misfit,
        }))));
    }
}

impl<'a> Walk<'a> {
    fn new(plan: &'a Plan<'a>) -> Walk<'a> {
        Walk {
            plan,
            place: 0,
            now_ns: 0,
            state: vec![None; plan.keys.len()],
            since_ns: vec![0; plan.keys.len()],
            present: 0,
            changed: Vec::new(),
            settled: vec![0; plan.keys.len()],
            early: HashSet::new(),
            chance: HashMap::new(),
            forced: HashSet::new(),
            used: HashSet::new(),
            order: Vec::new(),
            choices: Vec::new(),
            undo: Vec::new(),
            marks: Vec::new(),
            gave_in: 0,
            steps: 0,
        }
    }

    fn step_all(&mut self) -> Result<(), Contradiction> {
        while self.place < self.plan.writes.len() {
            self.steps += 1;
            self.marks.push(self.mark());
            if self.place > 0 {
                match self.plan.writes[self.place] {
                    Some(at) => self.write(at)?,
                    None => self.fill()?,
                }
            }
            self.look()?;
            self.place += 1;
        }
        // What is absent at the end remains absent.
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

    /// Checks the operations whose answer says that they saw exactly this revision.
    pub(super) fn look(&mut self) -> Result<(), Contradiction> {
        let plan = self.plan;
        for &at in &plan.exact[self.place] {
            let operation = plan.operation(at);
            match &operation.kind {
                Kind::Clear { .. } if self.present > 0 => {
                    return Err(self.no(at, None, format!("there were {} keys to clear", self.present)));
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

    /// Checks that the operation's answer matches the key's current state.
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
        let revision = state.as_ref().map_or(0, |(_, place)| self.plan.revision(*place));
        if wrong || operation.key_revision.is_some_and(|seen| seen != revision) {
            let now = self.plan.revision(self.place);
            let text = value.map_or("absent", |value| value);
            return Err(self.no(
                at,
                Some(key),
                format!("at revision {now}, {} was {text}", self.plan.keys[key]),
            ));
        }
        Ok(())
    }

    /// Whether the operation's condition holds for the key's current state.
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
                state.as_ref().map_or(0, |(_, place)| self.plan.revision(*place)) == *revision
            }
        }
    }

    /// The write that creates this place.
    pub(super) fn write(&mut self, at: usize) -> Result<(), Contradiction> {
        let operation = self.plan.operation(at);
        let key = self.plan.key_of[at];
        if let Kind::Clear { deleted } = operation.kind {
            if operation.outcome == Outcome::Ok && deleted.is_some_and(|told| told != self.present) {
                return Err(self.no(at, None, format!("there were {} keys to clear", self.present)));
            }
            self.not_before(at, operation.call_ns)?;
            let there = (0..self.state.len()).filter(|key| self.state[*key].is_some());
            let changes: Vec<_> = there.map(|key| (key, None)).collect();
            self.change(at, &changes)?;
        } else if let Kind::Txn(txn) = &operation.kind {
            self.write_txn(at, txn)?;
        } else {
            if !self.holds(operation, key) {
                let state = self.state[key].as_ref().map_or("absent", |(value, _)| value);
                return Err(self.no(at, Some(key), format!("its condition does not hold for {state}")));
            }
            self.not_before(at, operation.call_ns)?;
            match &operation.kind {
                Kind::Put { value, .. } => self.change(at, &[(key, Some(Text::clone(value)))])?,
                _ if self.state[key].is_none() => {
                    return Err(self.no(at, Some(key), "there was nothing to delete".to_owned()));
                }
                _ => self.change(at, &[(key, None)])?,
            }
        }
        self.order.push(at);
        for &seen in &self.plan.seen_keys[self.place] {
            self.see(seen)?;
        }
        Ok(())
    }

    /// Changes several keys at once. The time is only known after all of them have been checked.
    pub(super) fn change(
        &mut self,
        at: usize,
        changes: &[(usize, Option<Text>)],
    ) -> Result<(), Contradiction> {
        let plan = self.plan;
        for (key, value) in changes {
            // Everyone who saw the key's previous state did so before this change.
            if let Some((_, made)) = &self.state[*key]
                && let Some(lookers) = plan.lookers.get(&(*key, *made))
            {
                self.not_before(at, lookers.max_call_ns)?;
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

    fn set(&mut self, key: usize, value: Option<Text>) -> Result<(), Contradiction> {
        let plan = self.plan;
        if let (Some(_), None) = (&self.state[key], &value)
            && let Some(late) =
                self.left_absent(key).find(|&other| plan.operation(other).return_ns < Some(self.now_ns))
        {
            return Err(self.not_absent(key, late));
        }
        let (was, is) = (self.state[key].is_some(), value.is_some());
        self.present = self.present + u64::from(is) - u64::from(was);
        self.changed.push((self.place, key, value.clone()));
        let before = std::mem::replace(&mut self.state[key], value.map(|value| (value, self.place)));
        self.undo.push(Undo::Key(key, before, self.since_ns[key]));
        self.since_ns[key] = self.now_ns;
        Ok(())
    }

    /// Checks the operations that saw the state which this place has created.
    fn see(&mut self, key: usize) -> Result<(), Contradiction> {
        let plan = self.plan;
        let Some(lookers) = plan.lookers.get(&(key, self.place)) else { return Ok(()) };
        for &at in &lookers.operations {
            // Those with an exact place are checked there.
            if plan.operation(at).revision.is_none() {
                self.agrees(at, key)?;
                self.order.push(at);
            }
            self.in_time(at)?;
        }
        Ok(())
    }

    /// The operations that saw the key absent and have no place yet, ordered by call.
    pub(super) fn left_absent(&self, key: usize) -> impl Iterator<Item = usize> {
        let absent = self.plan.absent[key][self.settled[key]..].iter().copied();
        absent.filter(|at| !self.early.contains(at))
    }

    /// The key is about to be created: gives a place to those that saw it absent before, and cannot wait until it is absent
    /// again.
    fn settle_absent(&mut self, creator: usize, key: usize) -> Result<(), Contradiction> {
        let plan = self.plan;
        let mut push_ns = self.now_ns;
        let mut settled = self.settled[key];
        let absent = &plan.absent[key];
        while let Some(&at) = absent.get(settled)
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
        for &at in &absent[settled..] {
            let operation = plan.operation(at);
            let (call_ns, return_ns) = (operation.call_ns, operation.return_ns.unwrap_or(u64::MAX));
            if call_ns > plan.due_ns[self.place] && plan.may_be_deleted(key, self.place, return_ns) {
                // Later calls can only have later places.
                break;
            }
            if self.early.contains(&at) {
                continue;
            }
            let forced = self.forced.contains(&(at, self.place));
            if !forced && plan.may_be_deleted(key, self.place, return_ns) {
                let before = self.chance.insert(at, self.place);
                self.undo.push(Undo::Chance(at, before));
                continue;
            }
            self.early.insert(at);
            self.undo.push(Undo::Early(at));
            self.order.push(at);
            push_ns = push_ns.max(call_ns);
            if push_ns > plan.due_ns[self.place] {
                // It saw the key absent at a time when the key must already have existed.
                let made = plan.operation(creator).describe();
                let why =
                    format!("according to `{made}` and answers that came before its call, the key existed");
                return Err(self.no(at, Some(key), why));
            }
        }
        self.not_before(creator, push_ns)
    }

    fn not_absent(&self, key: usize, at: usize) -> Contradiction {
        let why = "the key was never absent during the operation".to_owned();
        Contradiction { waited: Some(at), ..self.no(at, Some(key), why) }
    }

    /// The operation comes after all others so far, and after this time.
    pub(super) fn not_before(&mut self, at: usize, instant_ns: u64) -> Result<(), Contradiction> {
        self.now_ns = self.now_ns.max(instant_ns);
        self.in_time(at)
    }

    fn in_time(&self, at: usize) -> Result<(), Contradiction> {
        let Some(returned) =
            self.plan.operation(at).return_ns.filter(|_| self.plan.operation(at).is_decided())
        else {
            return Ok(());
        };
        if self.now_ns <= returned {
            return Ok(());
        }
        let why = format!(
            "it was answered at {returned} ns, but must come after an operation that was called at {} ns or later",
            self.now_ns
        );
        let certain = self.plan.known_ns[self.place] > returned;
        Err(Contradiction { certain, ..self.no(at, None, why) })
    }

    /// A contradiction about a key, or without one, about something that depends on the unknown writes.
    pub(super) fn no(&self, misfit: usize, key: Option<usize>, why: String) -> Contradiction {
        let certain = key.is_some_and(|key| !self.plan.is_open[key]);
        Contradiction { why, misfit, certain, waited: None }
    }

    /// No unknown write can have created this place.
    pub(super) fn nobody(&self) -> Contradiction {
        let plan = self.plan;
        let seen = plan.seen_keys[self.place].first();
        let witness = seen.and_then(|key| plan.lookers.get(&(*key, self.place)));
        let after = plan.writes[self.place..].iter().flatten().next().copied();
        let misfit = witness.and_then(|lookers| lookers.operations.first().copied()).or(after);
        let misfit = misfit.or_else(|| self.order.last().copied()).unwrap_or_default();
        let why =
            format!("no write with unknown outcome can have created revision {}", plan.revision(self.place));
        self.no(misfit, None, why)
    }

    /// The state of the operation's key, or the number of keys.
    fn show(&self, at: usize) -> String {
        match self.state.get(self.plan.key_of[at]) {
            Some(Some((value, place))) => format!("{value} @{}", self.plan.revision(*place)),
            Some(None) => "absent".to_owned(),
            None => format!("{} keys", self.present),
        }
    }

    /// All changes by revision and key.
    fn changes_made(&self) -> Changes<Text, Text> {
        let mut changes = Changes::new();
        for (place, key, value) in &self.changed {
            let of_revision: &mut BTreeMap<_, _> = changes.entry(self.plan.revision(*place)).or_default();
            of_revision.insert(Text::clone(&self.plan.keys[*key]), value.clone());
        }
        changes
    }

    /// Returns to a place as if the walk had just reached it for the first time. `false`: a choice before it was undone
    /// because of later operations, for which this may no longer be true.
    fn go_back(&mut self, place: usize) -> bool {
        if place <= self.gave_in {
            return false;
        }
        let at = self.marks.partition_point(|mark| mark.place < place);
        let Some(&mark) = self.marks.get(at) else { return false };
        self.return_to(mark);
        true
    }

    pub(super) fn mark(&self) -> Mark {
        Mark {
            place: self.place,
            now_ns: self.now_ns,
            notes: self.undo.len(),
            order: self.order.len(),
            choices: self.choices.len(),
        }
    }

    /// Undoes everything since the mark, and the mark.
    pub(super) fn return_to(&mut self, mark: Mark) {
        self.take_back(mark.notes);
        self.order.truncate(mark.order);
        self.choices.truncate(mark.choices);
        self.marks.truncate(self.marks.partition_point(|other| other.place < mark.place));
        (self.place, self.now_ns) = (mark.place, mark.now_ns);
    }

    /// Gives an unknown write a place.
    pub(super) fn make_used(&mut self, at: usize) {
        self.used.insert(at);
        self.undo.push(Undo::Used(at));
    }

    /// Undoes changes until this many are left.
    fn take_back(&mut self, notes: usize) {
        while self.undo.len() > notes {
            match self.undo.pop() {
                Some(Undo::Key(key, before, since_ns)) => {
                    let (was, is) = (before.is_some(), self.state[key].is_some());
                    self.present = self.present + u64::from(was) - u64::from(is);
                    self.state[key] = before;
                    self.changed.pop();
                    self.since_ns[key] = since_ns;
                }
                Some(Undo::Settled(key, settled)) => self.settled[key] = settled,
                Some(Undo::Early(at)) => {
                    self.early.remove(&at);
                }
                Some(Undo::Chance(at, Some(before))) => {
                    self.chance.insert(at, before);
                }
                Some(Undo::Chance(at, None)) => {
                    self.chance.remove(&at);
                }
                Some(Undo::Used(at)) => {
                    self.used.remove(&at);
                }
                None => {}
            }
        }
    }
}
