//! One disk goes back in time. All of the oracle's checks stay in force, and any other node that raises an
//! alarm is a violation.
//!
//! Crashes and network faults continue meanwhile, but no other disk is lost and the membership stays until
//! the node has healed.

use super::*;
use crate::node::Image;
use balsa_engine::evidence::{MARK_FILE, Mark, MarkFile, NoticeKind, StateReport};
use balsa_log::LogIdentity;

/// The part of its newest data that a disk loses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lost {
    Everything,
    AllButTheMark,
}

impl World {
    /// Copies a voter's disk, and returns the node to that copy after `time`. Often a minority is down
    /// meanwhile, so that together they could form a quorum that lacks the writes in between.
    pub(super) fn plan_rollback(&mut self, slot: Slot, time: Micros, lost: Lost) -> Result<bool, Violation> {
        if !self.may_roll_back(slot) {
            return Ok(false);
        }
        let image = self.nodes[slot].image();
        let mut others = Vec::from_iter(
            (0..self.nodes.len()).filter(|other| *other != slot && self.is_running_member(*other)),
        );
        let minority = if self.random.chance(800) { others.len() / 2 } else { 0 };
        for _ in 0..minority {
            let other = others.swap_remove(self.random.below(others.len() as u64) as usize);
            self.take_down(other, false, time + SECOND)?;
        }
        self.ends_after(time, move |world| world.roll_back(slot, image, lost))?;
        Ok(true)
    }

    pub(super) fn is_recovering_from_rollback(&self) -> bool {
        self.nodes.iter().any(|node| node.rolled_back_from.is_some())
    }

    /// Checks that a node's report raises no false alarm.
    pub(super) fn check_notices(&mut self, slot: Slot, report: &StateReport) -> Result<(), Violation> {
        for notice in report.notices.iter().filter(|_| !self.may_have_forked) {
            match notice.kind() {
                NoticeKind::Healed => {}
                NoticeKind::LostData if self.nodes[slot].rolled_back_from.is_some() => {
                    self.report.saw("loss noticed")
                }
                _ => return Err(Violation(format!("false alarm of node {slot}: {notice:?}"))),
            }
        }
        Ok(())
    }

    fn may_roll_back(&self, slot: Slot) -> bool {
        let has_other_voters = |raft: &balsa_raft::Raft| raft.membership().voters.len() > 1;
        !self.faults_ended
            && self.is_running_member(slot)
            && self.nodes[slot].raft().is_some_and(has_other_voters)
            && self.oracle.membership.1.voters.len() > 1
            && self.is_settled()
            && !self.is_operator_busy()
            && !self.is_recovering_from_rollback()
            && self.nodes.iter().all(|node| !node.state.is_corrupt())
    }

    fn roll_back(&mut self, slot: Slot, image: Image, lost: Lost) -> Result<(), Violation> {
        if self.nodes[slot].id != image.id || !self.may_roll_back(slot) {
            return Ok(());
        }
        self.report.saw("disk rolled back");
        self.trace.line(self.now, format_args!("node {slot} is rolled back, and loses {lost:?}"));
        let last = self.process(slot).engine.raft().last_entry();
        let store = self.process(slot).writer.store();
        let flushed = if store.damage().is_some() || store.has_pending_flush() {
            u64::MAX
        } else {
            store.durable_index()
        };
        let downtime = self.random.between(MILLI, SECOND);
        if self.random.chance(600) {
            // The nodes that have the forgotten writes often come back last.
            for running in 0..self.nodes.len() {
                if self.nodes[running].process.is_some() {
                    let delay = if running == slot { 0 } else { self.random.below(12 * SECOND) };
                    self.take_down(running, true, downtime + delay)?;
                }
            }
        } else {
            self.take_down(slot, true, downtime)?;
        }
        let node = &mut self.nodes[slot];
        let path = node::folder(&node.disk).path.join(MARK_FILE);
        let mark = node.disk.contents(&path).filter(|_| lost == Lost::AllButTheMark);
        // The store survives too, unless the mark does not cover it, in which case the node would stop.
        let store = node.state.clone();
        let is_covered = read_mark(node).is_some_and(|mark| mark.history.last().index.0 >= flushed);
        node.restore(image);
        if let Some(mark) = mark.filter(|_| node.disk.contents(&path).is_some()) {
            node.disk.edit(&path, &mark);
            if is_covered {
                node.state = store;
                node.free_disk();
            }
        }
        node.rolled_back_from = Some(last);
        self.oracle.disks.rolled_back(node.id);
        self.await_healing(slot)
    }

    /// Waits until the node has durably committed more than it had before the rollback.
    fn await_healing(&mut self, slot: Slot) -> Result<(), Violation> {
        self.ends_after(5 * SECOND, move |world| {
            let node = &mut world.nodes[slot];
            let mark = read_mark(node);
            let is_serving =
                node.process.as_ref().is_some_and(|process| !process.engine.status().is_store_outdated);
            if is_serving
                && mark.is_some_and(|mark| {
                    !mark.has_lost_data && Some(mark.history.last()) > node.rolled_back_from
                })
            {
                node.rolled_back_from = None;
                world.report.saw("loss healed");
                return Ok(());
            }
            world.await_healing(slot)
        })
    }
}

fn read_mark(node: &SimNode) -> Option<Mark> {
    MarkFile::open(
        &node::folder(&node.disk.fork()),
        LogIdentity { cluster: node::CLUSTER.0, node: node.id.0 },
    )
    .1
}
