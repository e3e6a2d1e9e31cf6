//! The results and coverage of a run. A run proves nothing about a situation that it never reached.

use super::faults::KINDS;
use std::collections::BTreeMap;
use std::fmt;

/// Coverage points ("situations") that a long run must reach, in addition to all kinds of faults. Each is
/// counted where it occurs.
pub const SITUATIONS: [&str; 81] = [
    "election won",
    "election won while joint",
    "joint phase",
    "leader down while joint",
    "transfer done",
    "handed over before stopping",
    "restarted as a newer build",
    "feature level raised",
    "write forwarded",
    "write overwritten",
    "write arrived late",
    "write waits for a full disk",
    "flush waits for a full disk",
    "writes to the log in one",
    "entries read from the archive",
    "precondition failed",
    "client retry",
    "client timeout",
    "outcome unknown",
    "given up, not applied",
    "retry met its first effect",
    "reply replayed",
    "reply table full",
    "lease or wait expired",
    "key expired",
    "lock released",
    "lease, lock or transaction refused",
    "role changed",
    "prefix rule changed",
    "prefix at its quota",
    "store at its quota",
    "write waits for a compaction",
    "write forbidden on arrival",
    "write forbidden when applied",
    "session expired",
    "stale read",
    "read not confirmed",
    "message lost",
    "torn tail",
    "power lost in a write",
    "killed in a write",
    "down just after a vote",
    "down just after an acknowledgement",
    "all down just after an answer",
    "stopped for a failed call",
    "refused to start on a rotten disk",
    "store found damaged",
    "leader found damaged",
    "flush met damage",
    "started with a damaged store",
    "store repaired",
    "store resumed without a snapshot",
    "last faults without clients",
    "snapshot begun",
    "snapshot cut off",
    "snapshot resumed",
    "snapshot chunk not taken",
    "snapshot installed",
    "down in an installation",
    "node taken in",
    "node joined and votes",
    "member removed",
    "removed node set its disk aside",
    "removed node returned and was told",
    "disk wiped",
    "disk rolled back",
    "loss noticed",
    "loss healed",
    "all volumes restored",
    "member cloned",
    "diverged member left",
    "only a quorum healed",
    "read of the past",
    "watch event",
    "watch read history",
    "events on a shared stream",
    "progress on a shared stream",
    "watch resumed",
    "watch progress proven",
    "watch compacted",
    "watch ended without a leader",
];

/// The results of a run.
#[derive(Debug, Default, Clone)]
pub struct Report {
    /// The seed that replays the run.
    pub seed: u64,
    /// The number of nodes.
    pub nodes: usize,
    /// Operations that clients completed.
    pub operations: u64,
    /// The number of faults of each kind.
    pub faults: [u64; KINDS.len()],
    /// How many times the run reached each coverage point.
    pub situations: BTreeMap<&'static str, u64>,
    /// The trace's hash.
    pub trace: u128,
    /// The trace's lines, if they were kept.
    pub timeline: Vec<String>,
    /// The guarantee that the run violated, if any.
    pub violation: Option<String>,
}

impl Report {
    /// Returns the total number of faults.
    pub fn faults_total(&self) -> u64 {
        self.faults.iter().sum()
    }

    /// Records that the run reached a coverage point once.
    pub fn saw(&mut self, situation: &'static str) {
        self.saw_times(situation, 1);
    }

    /// Records that the run reached a coverage point `times` times.
    pub fn saw_times(&mut self, situation: &'static str, times: u64) {
        *self.situations.entry(situation).or_default() += times;
    }

    /// Adds the counts of another run to this report.
    pub fn add(&mut self, other: &Report) {
        self.operations += other.operations;
        for (sum, count) in self.faults.iter_mut().zip(other.faults) {
            *sum += count;
        }
        for (situation, count) in &other.situations {
            *self.situations.entry(situation).or_default() += count;
        }
    }

    /// Formats a table of all faults and situations, including those that never occurred.
    pub fn coverage(&self) -> String {
        use fmt::Write;
        let mut text = String::new();
        for (kind, count) in KINDS.iter().zip(self.faults) {
            let _ = writeln!(text, "  fault      {kind:<36} {count:>9}");
        }
        let mut situations = self.situations.clone();
        for situation in SITUATIONS {
            situations.entry(situation).or_default();
        }
        for (situation, count) in &situations {
            let _ = writeln!(text, "  situation  {situation:<36} {count:>9}");
        }
        text
    }

    /// Returns the faults and situations that occurred fewer than `least` times.
    pub fn rarer_than(&self, least: u64) -> Vec<&'static str> {
        let faults = KINDS.iter().zip(self.faults).filter(|(_, count)| *count < least).map(|(kind, _)| *kind);
        let count = |situation: &str| self.situations.get(situation).copied().unwrap_or_default();
        faults.chain(SITUATIONS.into_iter().filter(|situation| count(situation) < least)).collect()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "seed {:<12} {} nodes {:>6} operations {:>4} faults  trace {:032x}",
            self.seed,
            self.nodes,
            self.operations,
            self.faults_total(),
            self.trace
        )?;
        if let Some(violation) = &self.violation {
            write!(f, "\n  VIOLATION: {violation}")?;
        }
        Ok(())
    }
}
