//! Fault generation. Each seed has its own mix of faults (swarm testing).

use super::network::{Conditions, Slot};
use super::{MILLI, Micros, SECOND};
use crate::random::Random;

/// A fault that the simulator injects. Most faults heal after the given time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A process is killed, and started again later.
    Kill(Slot, Micros),
    /// A node loses power, perhaps in the middle of a write, and comes back later.
    PowerLoss(Slot, Micros),
    /// All nodes lose power at once.
    PowerLossOfAll(Micros),
    /// A process is paused, and continues later.
    Pause(Slot, Micros),
    /// The nodes are split into two groups (bit mask of the first), in both directions.
    Split(u64, Micros),
    /// A node's outgoing messages are lost, but it still receives messages.
    Mute(Slot, Micros),
    /// A node receives no messages, but those that it sends still arrive.
    Deaf(Slot, Micros),
    /// Random directed links are cut.
    CutLinks(u64, Micros),
    /// Random directed links (bit mask) hold back all messages, and later deliver them at once.
    ClogLinks(u64, Micros),
    /// Messages are lost, duplicated and delayed.
    Storm(Micros),
    /// A disk is slow.
    SlowDisk(Slot, Micros),
    /// A disk needs longer for one write than an election takes.
    StalledDisk(Slot, Micros),
    /// A disk has little or no space left.
    FullDisk(Slot, Micros),
    /// One of the next calls to a disk fails: a write, an fsync, or a read at the next start.
    FailedCall(Slot, Micros),
    /// A node is stopped cleanly, a part of its disk is corrupted, and it is started again.
    Rot(Slot, Micros),
    /// Leadership is handed over.
    Transfer,
    /// A node is stopped cleanly, and started again later.
    Restart(Slot, Micros),
    /// A clock runs fast or slow from now on (rate in thousandths).
    ClockRate(Slot, u64),
    /// The clock of a process jumps ahead.
    ClockJump(Slot, Micros),
    /// All snapshot transfers in progress are interrupted.
    CutSnapshots,
    /// A new node joins.
    ScaleOut,
    /// A member is removed.
    ScaleIn(Slot),
    /// The leader is removed.
    RemoveLeader,
    /// A node loses its disk, and a new node takes its member slot.
    Wipe(Slot),
    /// A table of a node's store becomes unreadable. The scrub finds that after the given time, unless
    /// something else does first.
    DamageStore(Slot, Micros),
    /// All reads of the stores of some nodes (bit mask) fail for a while. These may be a majority, or all
    /// nodes.
    UnreadableStores(u64, Micros),
    /// The scrub reports that a node's log is damaged, so that the node replaces the log's files.
    DamageLog(Slot),
    /// After the given time, a node restarts with its disk as it is now.
    RollBack(Slot, Micros),
    /// After the given time, a node restarts without what it has written to its log since now. Its mark
    /// survives.
    LoseTail(Slot, Micros),
}

/// The names of the kinds of faults in the coverage table, in the order of [`Fault`].
pub const KINDS: [&str; 29] = [
    "kill",
    "power_loss",
    "power_loss_of_all",
    "pause",
    "split",
    "mute",
    "deaf",
    "cut_links",
    "clog_links",
    "storm",
    "slow_disk",
    "stalled_disk",
    "full_disk",
    "failed_call",
    "rot",
    "transfer",
    "restart",
    "clock_rate",
    "clock_jump",
    "cut_snapshots",
    "scale_out",
    "scale_in",
    "remove_leader",
    "wipe",
    "damage_store",
    "unreadable_stores",
    "damage_log",
    "roll_back",
    "lose_tail",
];

impl Fault {
    /// Returns the index of this fault's kind in [`KINDS`].
    pub fn kind(&self) -> usize {
        match self {
            Fault::Kill(..) => 0,
            Fault::PowerLoss(..) => 1,
            Fault::PowerLossOfAll(_) => 2,
            Fault::Pause(..) => 3,
            Fault::Split(..) => 4,
            Fault::Mute(..) => 5,
            Fault::Deaf(..) => 6,
            Fault::CutLinks(..) => 7,
            Fault::ClogLinks(..) => 8,
            Fault::Storm(_) => 9,
            Fault::SlowDisk(..) => 10,
            Fault::StalledDisk(..) => 11,
            Fault::FullDisk(..) => 12,
            Fault::FailedCall(..) => 13,
            Fault::Rot(..) => 14,
            Fault::Transfer => 15,
            Fault::Restart(..) => 16,
            Fault::ClockRate(..) => 17,
            Fault::ClockJump(..) => 18,
            Fault::CutSnapshots => 19,
            Fault::ScaleOut => 20,
            Fault::ScaleIn(_) => 21,
            Fault::RemoveLeader => 22,
            Fault::Wipe(_) => 23,
            Fault::DamageStore(..) => 24,
            Fault::UnreadableStores(..) => 25,
            Fault::DamageLog(_) => 26,
            Fault::RollBack(..) => 27,
            Fault::LoseTail(..) => 28,
        }
    }
}

/// A random source of faults.
#[derive(Debug)]
pub struct FaultGenerator {
    random: Random,
    /// The relative frequency of each kind of fault.
    weights: [u64; KINDS.len()],
    /// The average time between two faults.
    interval: Micros,
}

impl FaultGenerator {
    /// Creates a generator with random weights: some kinds of faults are frequent, and some never occur.
    pub fn new(mut random: Random) -> FaultGenerator {
        let mut weights = [0; KINDS.len()];
        for weight in &mut weights {
            *weight = *random.pick(&[0, 1, 2, 4, 8]);
        }
        weights[random.below(KINDS.len() as u64) as usize] += 4;
        let interval = random.between(5, 30) * SECOND;
        FaultGenerator { random, weights, interval }
    }

    /// Returns the time until the next fault.
    pub fn pause(&mut self) -> Micros {
        self.random.between(self.interval / 8, self.interval * 15 / 8)
    }

    /// Returns the next fault.
    pub fn next(&mut self, nodes: usize) -> Fault {
        let total: u64 = self.weights.iter().sum();
        let mut drawn = self.random.below(total);
        let kind = self.weights.iter().position(|weight| {
            let here = drawn < *weight;
            drawn = drawn.saturating_sub(*weight);
            here
        });
        let slot = self.random.below(nodes as u64) as Slot;
        let time = match self.random.below(10) {
            0..5 => self.random.between(50 * MILLI, 2 * SECOND),
            5..9 => self.random.between(SECOND, 12 * SECOND),
            _ => self.random.between(10 * SECOND, 60 * SECOND),
        };
        match kind.unwrap_or_default() {
            0 => Fault::Kill(slot, time),
            1 => Fault::PowerLoss(slot, time),
            2 => Fault::PowerLossOfAll(time.min(10 * SECOND)),
            3 => Fault::Pause(slot, time),
            4 => Fault::Split(self.random.draw(), time),
            5 => Fault::Mute(slot, time),
            6 => Fault::Deaf(slot, time),
            7 => Fault::CutLinks(self.random.draw(), time),
            8 => Fault::ClogLinks(self.random.draw() & self.random.draw(), time.min(5 * SECOND)),
            9 => Fault::Storm(time),
            10 => Fault::SlowDisk(slot, time),
            11 => Fault::StalledDisk(slot, time.min(8 * SECOND)),
            12 => Fault::FullDisk(slot, time),
            13 => Fault::FailedCall(slot, time),
            14 => Fault::Rot(slot, time.min(10 * SECOND)),
            15 => Fault::Transfer,
            16 => Fault::Restart(slot, time.min(5 * SECOND)),
            17 => Fault::ClockRate(slot, self.random.between(900, 1_100)),
            18 => Fault::ClockJump(slot, time.min(5 * SECOND)),
            19 => Fault::CutSnapshots,
            20 => Fault::ScaleOut,
            21 => Fault::ScaleIn(slot),
            22 => Fault::RemoveLeader,
            23 => Fault::Wipe(slot),
            24 => Fault::DamageStore(slot, time),
            25 => Fault::UnreadableStores(self.random.draw() | self.random.draw(), time.min(20 * SECOND)),
            26 => Fault::DamageLog(slot),
            27 => Fault::RollBack(slot, time),
            _ => Fault::LoseTail(slot, time),
        }
    }

    /// Returns the network conditions of a storm, in which messages are lost, duplicated and delayed.
    pub fn storm(&mut self) -> Conditions {
        let high = *self.random.pick(&[500, 5 * MILLI, 50 * MILLI]);
        Conditions {
            loss: *self.random.pick(&[0, 10, 100, 300]),
            duplication: *self.random.pick(&[0, 50, 300]),
            straggling: *self.random.pick(&[0, 10, 100]),
            delay: (50, high),
        }
    }
}
