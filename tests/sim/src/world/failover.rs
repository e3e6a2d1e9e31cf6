//! The check that a noticed crash of the leader needs no election timeout, if a connected majority may vote
//! and no message is lost.

use super::*;

/// The number of crashes at the end of a run.
const CRASHES: usize = 4;
/// The time in which a restarted member connects to all others, and hears from them.
const SETTLING_TIME: Micros = 5 * SECOND;
/// The time that a failover may take. It is too short for an election timer to expire, even on a fast clock.
const FAILOVER_MAX: Micros = node::ELECTION_TICKS as u64 * node::TICK_MS * MILLI / 2;

impl World {
    pub(super) fn must_fail_over_without_a_timeout(&mut self) -> Result<(), Violation> {
        // With slow links or disks, the election itself takes as long as a timeout.
        if self.network.is_slow() || self.settings.disk_delay.1 > 10 * MILLI {
            return Ok(());
        }
        for _ in 0..CRASHES {
            self.run_until(self.now + SETTLING_TIME)?;
            self.must_become_ready()?;
            if self.oracle.membership.1.voters.len() < 3 {
                break;
            }

            // Writes in flight leave the followers with different logs.
            self.quiet = false;
            self.liveness = Liveness::default();
            self.start_burst(100 * MILLI);
            let time_under_load = self.random.between(MILLI, 50 * MILLI);
            self.run_until(self.now + time_under_load)?;
            self.quiet = true;

            let Some(leader) = self.leader() else { continue };
            let deadline = self.now + FAILOVER_MAX;
            self.crash_with_late_messages(leader)?;
            self.run_until(deadline)?;
            if self.leader().is_none() {
                return Err(Violation(format!(
                    "the crash of leader {leader} was noticed, but needed a timeout"
                )));
            }
            self.report.saw("failover without a timeout");
        }
        Ok(())
    }

    /// Kills the leader. The followers' streams to it break at once, and its own streams close one by one
    /// after their messages.
    fn crash_with_late_messages(&mut self, leader: Slot) -> Result<(), Violation> {
        let id = self.nodes[leader].id;
        let is_follower = |slot: &Slot| *slot != leader && self.nodes[*slot].process.is_some();
        let followers: Vec<Slot> = (0..self.nodes.len()).filter(is_follower).collect();

        for slot in followers {
            self.give(slot, Event::InboundOpened(id))?;
            let delay = self.network.conditions.delay.1 + self.random.between(1, 5 * MILLI);
            self.plan(
                delay,
                SimEvent::FaultEnds(Box::new(move |world| world.give(slot, Event::InboundClosed(id)))),
            );
        }
        self.take_down(leader, false, SECOND)
    }
}
