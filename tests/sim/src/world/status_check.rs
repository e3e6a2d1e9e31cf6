//! Checks the cluster status report against ground truth: every claim that it makes under lasting faults is
//! tested.
//!
//! A [`Scenario`] injects faults and keeps them unchanged for 30 s. By then, each node's status and log must
//! show them. Every claim, such as "any one may fail" or "this is safe", then becomes an `Action`. The
//! simulation is deterministic, so each action runs on its own replay of the scenario, and the cluster must
//! commit writes after it.

use super::*;
use balsa_diagnosis::{Diagnosis, diagnose};
use balsa_engine::status::Status;
use balsa_status::{FaultLog, Line, describe, facts, is_needed};
use balsa_wire::cluster::StoreState;
use balsa_wire::verdict::{Tone, Verdict};

/// The time within which a fault must appear in each node's status report and log.
const DETECTION: Micros = 30 * SECOND;
/// The time in which a cluster that works must commit a write, including an election.
const COMMIT_TIMEOUT: Micros = 30 * SECOND;
/// A duration longer than any run, used for faults that never heal.
const FOREVER: Micros = 3_600 * SECOND;

/// A fault of one member that does not end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LastingFault {
    /// The process is killed.
    Down,
    /// The process is suspended.
    Paused,
    /// The disk has no free space.
    FullDisk,
    /// Syncs take this many milliseconds.
    SlowDisk(u64),
    /// Syncs never return.
    HungDisk,
    /// The member's outgoing messages are lost.
    Mute,
    /// The member receives no messages.
    Deaf,
    /// The faulty member and the member with this rank (0 is the leader) cannot reach each other.
    CutFrom(usize),
}

/// A cluster and its faults.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The random seed, which determines the cluster's settings and timing.
    pub seed: u64,
    /// The number of voters.
    pub nodes: usize,
    /// Whether clients stay idle until a claim of the status report is tested.
    pub is_idle: bool,
    /// Each fault with the rank of its member: 0 is the leader when the faults begin, and the followers are
    /// 1, 2, ...
    pub faults: Vec<(usize, LastingFault)>,
}

/// An operator action that the status report has declared safe.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Action {
    /// Stop the nodes in these member slots. An empty list tests the claim that the cluster accepts writes as
    /// it is.
    Stop(Vec<Slot>),
    /// Replace a member's disk with an empty one.
    ReplaceDisk(Slot),
    /// Request the removal of a member. The leader may reject it, unless the dry run has approved it.
    Remove { slot: Slot, is_approved: bool },
}

/// Runs a fault scenario, and returns how many claims of the status report were tested.
pub fn check_status(scenario: &Scenario) -> Result<usize, String> {
    let failed = |what: &str, Violation(why)| format!("{scenario:?}: {what}: {why}");
    let settled = || Settled::new(scenario).map_err(|violation| failed("before any action", violation));
    let first = settled()?;
    first.must_show_faults().map_err(|violation| failed("detection", violation))?;
    let claims = first.claims();
    for (action, claim) in &claims {
        let what = format!("{claim}, but after {action:?}");
        settled()?.world.must_survive(action).map_err(|violation| failed(&what, violation))?;
    }
    Ok(claims.len())
}

/// A simulated cluster whose faults have lasted for [`DETECTION`].
struct Settled {
    world: World,
    /// For each fault, the member slots that it affects. The status report must name at least one of them.
    faulty: Vec<Vec<Slot>>,
    /// The warnings that the node in each member slot has logged.
    warnings: Vec<Vec<String>>,
}

impl Settled {
    fn new(scenario: &Scenario) -> Result<Settled, Violation> {
        let mut world =
            World::new(scenario.seed, &Options { nodes: Some(scenario.nodes), ..Options::default() });
        world.faults_ended = true;
        world.quiet = scenario.is_idle;
        world.begin_run()?;
        world.run_until(5 * SECOND)?;
        let leader = world.leader().ok_or_else(|| Violation("no leader was elected".to_owned()))?;
        let slot_of = |rank: usize| (leader + rank) % scenario.nodes;
        let mut faulty = Vec::new();
        for (rank, fault) in &scenario.faults {
            faulty.push(world.inject(slot_of(*rank), *fault, slot_of)?);
        }
        let mut logs: Vec<FaultLog> = world.nodes.iter().map(|_| FaultLog::default()).collect();
        let mut warnings = vec![Vec::new(); logs.len()];
        for _ in 0..DETECTION / SECOND {
            world.run_until(world.now + SECOND)?;
            for (slot, status) in world.statuses() {
                for line in logs[slot].update(world.now / MILLI, &status) {
                    if let Line::Warning(text) = line {
                        warnings[slot].push(text);
                    }
                }
            }
        }
        Ok(Settled { world, faulty, warnings })
    }

    /// Checks that each node names every fault in its status and in exactly one warning. A node without a
    /// leader can only report that it has no leader.
    fn must_show_faults(&self) -> Result<(), Violation> {
        for (slot, status) in self.world.statuses() {
            let Diagnosis { verdict, findings } = diagnosis(&status);
            let warnings = &self.warnings[slot];
            let count = |start: &str| warnings.iter().filter(|line| line.starts_with(start)).count();
            let is_shown = |slot: &Slot| {
                findings.iter().any(|finding| finding.slots.contains(&(*slot as u32)))
                    && count(&format!("slot {slot} ")) == 1
            };
            let is_right = if self.faulty.is_empty() {
                verdict.tone == Tone::Good && warnings.is_empty()
            } else if status.leader.is_none() {
                verdict.tone == Tone::Bad && count("no leader") == 1
            } else {
                verdict.tone != Tone::Good && self.faulty.iter().all(|slots| slots.iter().any(is_shown))
            };
            if !is_right {
                return Err(Violation(format!(
                    "with faults at {:?}, node {slot} says {verdict:?}, finds {findings:?} and has logged {warnings:?}",
                    self.faulty
                )));
            }
        }
        Ok(())
    }

    /// Collects the actions that any node's status declares safe, each with the text of the claim.
    fn claims(&self) -> BTreeMap<Action, String> {
        let mut claims = BTreeMap::new();
        let running: Vec<Slot> = self.world.statuses().into_iter().map(|(slot, _)| slot).collect();
        for (slot, status) in self.world.statuses() {
            let seen = response(&status);
            let Diagnosis { verdict, findings } = diagnosis(&status);
            let mut claim = |action, text: &str| claims.insert(action, format!("node {slot} says `{text}`"));
            for finding in &findings {
                if let Some(step) = finding.steps.iter().find(|step| step.text.contains("is safe")) {
                    claim(Action::ReplaceDisk(finding.slots[0] as Slot), &step.text);
                }
            }
            if seen.leader.is_some() && !is_needed(&seen) {
                claim(Action::Stop(vec![slot]), "pre-stop need not wait");
            }
            if verdict.tone == Tone::Bad {
                continue;
            }
            for slots in subsets(&running, tolerated_failures(&verdict)) {
                claim(Action::Stop(slots), &format!("{} {}", verdict.title, verdict.text));
            }
            if status.leader == status.node {
                for member in &seen.members {
                    let dry_run = balsa_diagnosis::without_member(&seen, &member.id);
                    let is_approved = dry_run.tone != Tone::Bad;
                    claim(Action::Remove { slot: member.slot as Slot, is_approved }, &dry_run.text);
                }
            }
        }
        claims
    }
}

impl World {
    /// Returns the status of each node that can serve a request.
    fn statuses(&self) -> Vec<(Slot, Status)> {
        let awake = self.nodes.iter().enumerate().filter(|(_, node)| node.paused_until <= self.now);
        awake.filter_map(|(slot, node)| Some((slot, node.process.as_ref()?.engine.status()))).collect()
    }

    /// Starts a fault, and returns the member slots that it affects.
    fn inject(
        &mut self,
        slot: Slot,
        fault: LastingFault,
        slot_of: impl Fn(usize) -> Slot,
    ) -> Result<Vec<Slot>, Violation> {
        let others = (0..self.nodes.len()).filter(|other| *other != slot);
        self.connections_dirty = true;
        match fault {
            LastingFault::Down => self.take_down(slot, false, FOREVER)?,
            LastingFault::Paused => self.nodes[slot].paused_until = self.now + FOREVER,
            LastingFault::FullDisk => {
                self.nodes[slot].disk_is_full = true;
                self.nodes[slot].volume.resize(Some(0));
                self.nodes[slot].state.set_full(true);
            }
            LastingFault::SlowDisk(ms) => self.nodes[slot].disk_delay = (ms * MILLI, (ms + 1) * MILLI),
            LastingFault::HungDisk => self.nodes[slot].disk_delay = (FOREVER, FOREVER + SECOND),
            LastingFault::Mute => others.for_each(|other| self.network.cut(slot, other)),
            LastingFault::Deaf => others.for_each(|other| self.network.cut(other, slot)),
            LastingFault::CutFrom(rank) => {
                let other = slot_of(rank);
                self.network.cut(slot, other);
                self.network.cut(other, slot);
                return Ok(vec![slot, other]);
            }
        }
        Ok(vec![slot])
    }

    /// Performs an action, and requires that the cluster commits a write afterwards.
    fn must_survive(&mut self, action: &Action) -> Result<(), Violation> {
        match action {
            Action::Stop(slots) => {
                slots.iter().try_for_each(|slot| self.take_down(*slot, false, FOREVER))?;
            }
            Action::ReplaceDisk(slot) => self.replace(*slot)?,
            Action::Remove { slot, is_approved } => {
                // A suspended node may still consider itself the leader.
                let leader = self.statuses().into_iter().find(|(_, status)| status.leader == status.node);
                let (leader, _) = leader.ok_or_else(|| Violation("there is no leader".to_owned()))?;
                let id = self.nodes[*slot].id;
                let deadline_ms = self.nodes[leader].clock_ms(self.now) + 5_000;
                let request = AdminRequest::Remove { id };
                self.give(leader, Event::Admin { ticket: TRANSFER_TICKET, request, deadline_ms })?;
                self.run_until(self.now + 6 * SECOND)?;
                if *is_approved && self.oracle.membership.1.is_member(id) {
                    return Err(Violation("the removal was not committed".to_owned()));
                }
            }
        }
        self.must_commit(COMMIT_TIMEOUT)
    }
}

/// Returns what a node's status says about the members and their space.
pub(super) fn diagnosis(status: &Status) -> Diagnosis {
    diagnose(&facts(status, StoreState::default()))
}

fn response(status: &Status) -> balsa_wire::cluster::ClusterAnswer {
    describe(status, StoreState { applied_index: status.applied_index.0, revision: 0, digest: String::new() })
}

/// Reads from the status report's verdict how many nodes may fail, as an operator would.
fn tolerated_failures(verdict: &Verdict) -> usize {
    let says = |phrases: [&str; 2]| phrases.iter().any(|phrase| verdict.text.contains(phrase));
    if says(["The cluster can tolerate two failures", "The cluster can tolerate two more failures"]) {
        2
    } else if says(["The cluster can tolerate one failure", "The cluster can tolerate one more failure"]) {
        1
    } else {
        assert!(
            says(["cannot tolerate another failure", "The cluster cannot tolerate a failure"]),
            "unknown claim: {verdict:?}"
        );
        0
    }
}

fn subsets(slots: &[Slot], size: usize) -> Vec<Vec<Slot>> {
    let masks = (0..1u32 << slots.len()).filter(|mask| mask.count_ones() as usize == size);
    let chosen = |mask: u32| (0..slots.len()).filter(move |at| mask >> at & 1 == 1).map(|at| slots[at]);
    masks.map(|mask| chosen(mask).collect()).collect()
}
