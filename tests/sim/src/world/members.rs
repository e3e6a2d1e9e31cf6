//! The simulated operator: adds and removes members, and replaces nodes that have lost their disks.
//!
//! The operator has one task at a time, and sends its request to random nodes until the task is done or
//! rejected. It takes only the precautions that a person must take: it never destroys the disks of a
//! majority, and removes no member while a disk is being replaced.
//!
//! A removed node keeps running for a while. If it crashes before it learns of its removal, it restarts with
//! its old disk. After that, its slot is free for another node. This is deliberately simple: bootstrap,
//! joining and setting a disk aside are implemented in `node/src/membership`, which has its own tests.

use super::*;
use balsa_engine::request::{AdminError, AdminReply};
use balsa_raft::membership::Membership;

/// The operator's current task.
#[derive(Clone, Copy, Debug)]
enum OperatorTask {
    /// The node in a member slot requests to join the cluster, and then becomes a voter.
    Join { slot: Slot, id: NodeId },
    /// A member is removed.
    Remove { slot: Slot, id: NodeId },
}

/// The simulated operator, which adds, removes and replaces members.
#[derive(Debug, Default)]
pub(super) struct Operator {
    task: Option<OperatorTask>,
    /// The deadline of the operator's current task.
    until: Micros,
    /// The ticket that identifies the operator's last request.
    ticket: u64,
    /// The IDs of nodes whose disks are permanently lost.
    destroyed: BTreeSet<NodeId>,
    /// No disk is destroyed before this time, because a membership change request may still be in transit.
    quiet_until: Micros,
    /// The generation of the periodic check of the operator's task, so that only one series of checks runs at
    /// a time.
    round: u64,
}

/// The timeout of an operator's task, such as adding or removing a member.
const TASK_TIMEOUT: Micros = 60 * SECOND;
/// The timeout of one request of the operator.
const REQUEST_TIMEOUT_MS: u64 = 2_000;
/// The time after which an operator's request can no longer take effect.
const REQUEST_EXPIRY: Micros = 10 * SECOND;

impl World {
    pub(super) fn scale_out(&mut self) -> bool {
        let blank = self.nodes.iter().position(|node| node.lifecycle == Lifecycle::Blank);
        let Some(slot) = blank.filter(|_| self.operator.task.is_none()) else { return false };
        self.join(slot);
        true
    }

    /// Starts to remove a member. Sometimes the member is stopped first, so that it learns of its removal
    /// when it returns.
    pub(super) fn remove(&mut self, slot: Slot) -> Result<bool, Violation> {
        let id = self.nodes[slot].id;
        let membership = &self.oracle.membership.1;
        let gone = self.operator.destroyed.iter().any(|id| membership.is_voter(*id));
        let alone = membership.voters.len() <= 1 && membership.is_voter(id);
        if self.operator.task.is_some() || gone || alone || !membership.is_member(id) {
            return Ok(false);
        }
        if self.random.chance(150) {
            let time = self.random.between(2 * SECOND, 10 * SECOND);
            self.take_down(slot, false, time)?;
        }
        self.begin_errand(OperatorTask::Remove { slot, id });
        Ok(true)
    }

    /// Replaces a disk with a blank one that has a new identity.
    pub(super) fn wipe(&mut self, slot: Slot) -> Result<bool, Violation> {
        if !self.may_destroy(slot) {
            return Ok(false);
        }
        self.report.saw("disk wiped");
        if self.random.chance(600) {
            self.pending_joint_crash = Some(self.random.between(MILLI, 3 * SECOND));
        }
        self.replace(slot)?;
        Ok(true)
    }

    /// Replaces the node in a member slot because its disk is unusable.
    pub(super) fn replace(&mut self, slot: Slot) -> Result<(), Violation> {
        let id = self.nodes[slot].id;
        self.operator.destroyed.insert(id);
        self.stop_process(slot)?;
        self.trace.line(self.now, format_args!("node {slot} has lost its disk, and with it {id}"));
        if self.oracle.membership.1.is_member(id) {
            self.join(slot);
        } else {
            self.nodes[slot].clear();
        }
        Ok(())
    }

    /// Returns whether the disk in a member slot may be destroyed: every voter set of the committed
    /// membership and of any newer one must keep a majority of its disks.
    pub(super) fn may_destroy(&self, slot: Slot) -> bool {
        let id = self.nodes[slot].id;
        let running = self.nodes[slot].lifecycle == Lifecycle::Running;
        let paused = self.nodes.iter().any(|node| node.paused_until > self.now);
        if !running || paused || self.is_operator_busy() {
            return false;
        }
        self.survive_without(&BTreeSet::from([id]))
    }

    /// Returns whether the operator has a task, or will have to replace a corrupted disk.
    pub(super) fn is_operator_busy(&self) -> bool {
        self.operator.task.is_some() || self.now < self.operator.quiet_until || !self.corrupted.is_empty()
    }

    /// Returns whether every voter set of the committed membership and of any newer one keeps a majority
    /// without the `absent` nodes, and without the nodes with lost or corrupted disks.
    pub(super) fn survive_without(&self, absent: &BTreeSet<NodeId>) -> bool {
        let newest = self.oracle.membership.0;
        let of_nodes = self.nodes.iter().map(|node| match node.raft() {
            Some(raft) => (raft.membership_index(), &**raft.membership()),
            None => (node.last_membership.0, &*node.last_membership.1),
        });
        let mut all = of_nodes.filter(|(at, _)| *at >= newest).map(|(_, membership)| membership);
        // A rolled-back node needs every voter.
        !self.is_recovering_from_rollback()
            && self.survives(&self.oracle.membership.1, absent)
            && all.all(|membership| self.survives(membership, absent))
    }

    fn survives(&self, membership: &Membership, absent: &BTreeSet<NodeId>) -> bool {
        let damaged = self.nodes.iter().filter(|node| node.state.is_corrupt());
        let corrupted: Vec<NodeId> =
            self.corrupted.iter().map(|slot| &self.nodes[*slot]).chain(damaged).map(|node| node.id).collect();
        let gone = |voter: &&NodeId| {
            absent.contains(voter) || self.operator.destroyed.contains(voter) || corrupted.contains(voter)
        };
        let sets = [&membership.voters, &membership.outgoing];
        sets.iter().all(|set| set.is_empty() || set.iter().filter(gone).count() <= (set.len() - 1) / 2)
    }

    fn join(&mut self, slot: Slot) {
        let id = NodeId(self.random.draw() | 1);
        self.nodes[slot].put_disk(id, None, &self.settings);
        self.begin_errand(OperatorTask::Join { slot, id });
    }

    fn begin_errand(&mut self, task: OperatorTask) {
        self.trace.line(self.now, format_args!("the operator: {task:?}"));
        self.operator.task = Some(task);
        self.operator.until = self.now + TASK_TIMEOUT;
        self.operator.round += 1;
        let round = self.operator.round;
        self.plan(MILLI, SimEvent::OperatorTask { round });
    }

    fn end_errand(&mut self) {
        self.operator.task = None;
        self.operator.quiet_until = self.now + REQUEST_EXPIRY;
        self.operator.round += 1;
    }

    /// Checks whether the operator's task is done, and repeats its request otherwise.
    pub(super) fn task(&mut self, round: u64) -> Result<(), Violation> {
        let Some(task) = self.operator.task.filter(|_| self.operator.round == round) else {
            return Ok(());
        };
        if self.is_done(task) {
            self.trace.line(self.now, format_args!("the operator has done it"));
            match task {
                OperatorTask::Join { .. } => self.report.saw("node joined and votes"),
                OperatorTask::Remove { slot, id } => {
                    self.report.saw("member removed");
                    let lingers = self.random.below(40 * SECOND);
                    self.plan(lingers, SimEvent::Retire { slot, id });
                }
            }
            self.end_errand();
            return Ok(());
        }
        if self.now > self.operator.until {
            if let OperatorTask::Remove { .. } = task {
                self.end_errand();
                return Ok(());
            }
            // A joining node retries forever, but lets the operator's other tasks run in between.
            if !self.faults_ended {
                self.operator.until = self.now + TASK_TIMEOUT;
            }
        }
        let pause = self.random.between(300 * MILLI, 2 * SECOND);
        self.plan(pause, SimEvent::OperatorTask { round });
        self.ask_for(task)
    }

    fn is_done(&self, task: OperatorTask) -> bool {
        let membership = &self.oracle.membership.1;
        match task {
            OperatorTask::Join { id, .. } => membership.voters.contains(&id) && !membership.is_joint(),
            OperatorTask::Remove { id, .. } => !membership.is_member(id),
        }
    }

    fn ask_for(&mut self, task: OperatorTask) -> Result<(), Violation> {
        let request = match task {
            OperatorTask::Join { id, slot } => {
                let known = self.oracle.membership.1.is_learner(id);
                match known && self.random.chance(300) {
                    true => AdminRequest::Promote { id },
                    false => {
                        let (peer_address, client_address) = node::addresses(slot);
                        AdminRequest::AddMember { id, slot: Some(slot as u32), peer_address, client_address }
                    }
                }
            }
            OperatorTask::Remove { id, .. } => AdminRequest::Remove { id },
        };
        let delivered = self.random.below(self.nodes.len() as u64) as Slot;
        if self.nodes[delivered].process.is_none() || self.nodes[delivered].paused_until > self.now {
            return Ok(());
        }
        self.next_ticket += 1;
        self.operator.ticket = self.next_ticket;
        let (ticket, deadline_ms) =
            (self.operator.ticket, self.nodes[delivered].clock_ms(self.now) + REQUEST_TIMEOUT_MS);
        self.give(delivered, Event::Admin { ticket, request, deadline_ms })
    }

    pub(super) fn admin_completed(
        &mut self,
        ticket: u64,
        response: Result<AdminReply, AdminError>,
    ) -> Result<(), Violation> {
        if ticket == TRANSFER_TICKET {
            self.report.saw(if response.is_ok() { "transfer done" } else { "transfer refused" });
            return Ok(());
        }
        let Some(task) = self.operator.task.filter(|_| self.operator.ticket == ticket) else {
            return Ok(());
        };
        if let Err(error) = &response {
            self.trace.line(self.now, format_args!("the operator hears: {error}"));
        }
        match (task, response) {
            (OperatorTask::Join { slot, id }, Ok(_)) if self.nodes[slot].lifecycle == Lifecycle::Joining => {
                self.nodes[slot].lifecycle = Lifecycle::Running;
                self.report.saw("node taken in");
                self.ends_after(MILLI, move |world| {
                    if !world.oracle.membership.1.is_member(id) {
                        return Err(Violation(format!(
                            "{id} was told that it has joined, but is not a member"
                        )));
                    }
                    world.start_if_down(slot)
                })
            }
            (OperatorTask::Remove { .. }, Err(AdminError::Rejected(_))) => {
                self.report.saw("removal refused");
                self.end_errand();
                Ok(())
            }
            (_, Err(AdminError::Busy)) => {
                self.report.saw("membership was busy");
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Handles a node that has learned of its removal. If it has just been restarted, it sets its disk aside
    /// now. Otherwise, it does so when it is stopped.
    pub(super) fn removal_known(&mut self, slot: Slot, returned: bool) -> Result<(), Violation> {
        let id = self.nodes[slot].id;
        self.trace.line(self.now, format_args!("node {slot} knows that {id} was removed"));
        self.nodes[slot].knows_removal = true;
        // The node may learn of its removal before any node has applied it. The removal must then be applied
        // soon.
        self.ends_after(30 * SECOND, move |world| match world.oracle.membership.1.is_member(id) {
            true => Err(Violation(format!("{id} was told that it was removed, but is a member"))),
            false => Ok(()),
        })?;
        if returned {
            self.report.saw("removed node returned and was told");
            self.plan(10 * MILLI, SimEvent::Retire { slot, id });
        }
        Ok(())
    }

    /// Decommissions a removed node.
    pub(super) fn retire(&mut self, slot: Slot, id: NodeId) -> Result<(), Violation> {
        if self.nodes[slot].id == id && !self.oracle.membership.1.is_member(id) {
            self.stop_process(slot)?;
            self.trace.line(self.now, format_args!("node {slot} is taken away, being no member"));
            self.nodes[slot].clear();
        }
        Ok(())
    }

    /// Decommissions all removed nodes and replaces all lost ones, at the end of a run.
    pub(super) fn finish_membership(&mut self) -> Result<(), Violation> {
        for slot in 0..self.nodes.len() {
            let id = self.nodes[slot].id;
            let left = self.nodes[slot].lifecycle == Lifecycle::Running
                && self.operator.task.is_none()
                && !self.oracle.membership.1.is_member(id);
            if left {
                self.retire(slot, id)?;
            }
        }
        Ok(())
    }

    /// Returns whether all membership changes are complete: the operator is idle, no member has lost its
    /// disk, and the membership is not joint and has no learners.
    pub(super) fn is_settled(&self) -> bool {
        let membership = &self.oracle.membership.1;
        let gone = self.operator.destroyed.iter().any(|id| membership.is_member(*id));
        self.operator.task.is_none() && !gone && !membership.is_joint() && membership.learners.is_empty()
    }
}
