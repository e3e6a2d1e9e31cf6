//! Helpers for the log's tests: a small configuration, a reference model that records every state of the log,
//! and a standard workload.

use balsa_log::files::BLOCK_BYTES;
use balsa_log::{
    DiskDir, Log, LogConfig, LogError, LogIdentity, LogStart, LogWrite, OpenError, Recovered, SimDisk,
};
use balsa_raft::{Entry, EntryKind, HardState, Index, NodeId, Term};
use bytes::Bytes;
use std::path::{Path, PathBuf};

pub(crate) const IDENTITY: LogIdentity = LogIdentity { cluster: 0xc1, node: 0xa1 };

/// The test segment length. It leaves only eight blocks for batches, so that segments roll over often.
pub(crate) const SEGMENT_BYTES: u64 = 9 * BLOCK_BYTES as u64;

pub(crate) fn config() -> LogConfig {
    LogConfig { segment_bytes: SEGMENT_BYTES, max_record_bytes: 5_000, recycle_segments: 1, salt: 5 }
}

pub(crate) fn folder(disk: &SimDisk) -> DiskDir {
    DiskDir { disk: disk.shared(), path: PathBuf::from("/node/log") }
}

pub(crate) fn path(name: &str) -> PathBuf {
    Path::new("/node/log").join(name)
}

pub(crate) fn open(disk: &SimDisk) -> Result<(Log, Recovered), OpenError> {
    Log::open(folder(disk), config(), IDENTITY)
}

/// Prints the number of cases that a test covered, in a fixed format that scripts can sum.
pub(crate) fn print_cases(what: &str, cases: u64) {
    println!("cases: {cases} ({what})");
}

/// Reads how many cases a test should try, such as its number of seeds, from an environment variable. The
/// default keeps the test to a few seconds.
pub(crate) fn thoroughness(variable: &str, default: u64) -> u64 {
    std::env::var(variable)
        .map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{variable} is {text}")))
}

/// The contents of a write-ahead log, as the tests' reference model tracks them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct View {
    pub(crate) hard_state: HardState,
    pub(crate) start: LogStart,
    pub(crate) entries: Vec<Entry>,
}

impl View {
    pub(crate) fn of(recovered: &Recovered) -> View {
        let Recovered { hard_state, start, entries, .. } = recovered.clone();
        View { hard_state, start, entries }
    }

    pub(crate) fn last(&self) -> Index {
        self.entries.last().map_or(self.start.index, |entry| entry.index)
    }
}

/// A reference model that records the log's state after each record, and which state was last acknowledged.
/// After any crash, the log must recover that state or a later one.
#[derive(Clone)]
pub(crate) struct Model {
    pub(crate) states: Vec<View>,
    pub(crate) acknowledged: usize,
    /// The latest log state that a later batch header recorded as durable. After corruption, the log must
    /// recover at least this state or refuse to open.
    pub(crate) vouched: usize,
    term: u64,
    fresh: u8,
}

/// An operation on a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Persists a vote in a new term.
    Vote,
    /// Appends entries, given as their number and the size of each in bytes.
    Append(usize, usize),
    /// Votes in a new term, removes the given number of entries from the end of the log, and appends one
    /// entry fewer than it removed.
    Overwrite(usize),
    Sync,
    Mark,
    /// Releases (compacts) log entries until the given number are left.
    Release(usize),
    /// Resets the log to a snapshot that lies the given number of entries past the log's end, and appends
    /// some entries.
    Reset(usize),
    /// Resets the log to a snapshot that lies the given number of entries before the log's end, and appends
    /// different entries.
    ResetBack(usize),
    Prepare,
    /// Requests the next log segment. The flag chooses whether the test creates the segment now or leaves
    /// that to the log.
    RequestSegment(bool),
}

/// Creates the next log segment as the background thread would. Returns `false` if the segment already
/// existed or was already requested.
pub(crate) fn prepare(log: &mut Log) -> Result<bool, LogError> {
    let Some(next) = log.next_segment(0)? else { return Ok(false) };
    let _ = next.make(); // the log reports a failed segment creation on its next use
    log.next_segment(0).map(|_| true)
}

impl Model {
    pub(crate) fn new() -> Model {
        let start = LogStart { index: Index(0), term: Term(0), membership: Bytes::from_static(b"founders") };
        let hard_state = HardState { term: Term(1), vote: Some(NodeId(IDENTITY.node)) };
        let first = View { hard_state, start, entries: Vec::new() };
        let mut model = Model { states: vec![first], acknowledged: 0, vouched: 0, term: 1, fresh: 0 };
        // Start the log with a membership entry, which must be created atomically with the log.
        let mut entries = model.entries(Index(1), 2, 30);
        entries[0].kind = EntryKind::Membership;
        model.states[0].entries = entries;
        model
    }

    pub(crate) fn now(&self) -> &View {
        &self.states[self.states.len() - 1]
    }

    pub(crate) fn create(&self, disk: &SimDisk) -> Result<Log, LogError> {
        let View { hard_state, start, entries } = self.states[0].clone();
        Log::create(folder(disk), config(), IDENTITY, start, hard_state, &entries)
    }

    pub(crate) fn acknowledge_all(&mut self) {
        self.acknowledged = self.states.len() - 1;
    }

    fn entries(&mut self, first: Index, count: usize, bytes: usize) -> Vec<Entry> {
        let entry = |n: usize| Entry {
            index: Index(first.0 + n as u64),
            term: Term(self.term),
            kind: if bytes == 0 { EntryKind::Noop } else { EntryKind::Command },
            data: Bytes::from(vec![self.fresh.wrapping_add(n as u8) | 1; bytes]),
        };
        let entries = (0..count).map(entry).collect();
        self.fresh = self.fresh.wrapping_add(17);
        entries
    }

    fn then(&mut self, change: impl FnOnce(&mut View)) {
        let mut next = self.now().clone();
        change(&mut next);
        self.states.push(next);
    }

    fn append(
        &mut self,
        log: &mut Log,
        hard_state: Option<HardState>,
        reset: Option<&LogStart>,
        entries: &[Entry],
    ) -> Result<(), LogError> {
        if let Some(hard_state) = hard_state {
            self.then(|view| view.hard_state = hard_state);
        }
        if let Some(start) = reset {
            self.then(|view| {
                view.start = start.clone();
                view.entries.clear();
            });
        }
        if let Some(first) = entries.first()
            && first.index <= self.now().last()
        {
            self.then(|view| view.entries.retain(|entry| entry.index < first.index));
        }
        for entry in entries {
            self.then(|view| view.entries.push(entry.clone()));
        }
        log.append(&LogWrite { hard_state, reset, entries })
    }

    fn next_term(&mut self) -> HardState {
        self.term += 1;
        HardState { term: Term(self.term), vote: self.term.is_multiple_of(2).then_some(NodeId(7)) }
    }

    /// Records in the reference model the log states that a workload operation (`step`) can produce, and then
    /// runs the operation on the log.
    pub(crate) fn step(&mut self, log: &mut Log, step: Step) -> Result<(), LogError> {
        match step {
            Step::Vote => {
                let vote = self.next_term();
                self.append(log, Some(vote), None, &[])
            }
            Step::Append(count, bytes) => {
                let entries = self.entries(self.now().last().next(), count, bytes);
                self.append(log, None, None, &entries)
            }
            Step::Overwrite(count) => {
                let count = count.min(self.now().entries.len());
                let first = Index(self.now().last().0 + 1 - count as u64);
                let vote = self.next_term();
                let entries = self.entries(first, count.saturating_sub(1).max(1), 40);
                self.append(log, Some(vote), None, &entries)
            }
            Step::Reset(distance) | Step::ResetBack(distance) => {
                let last = self.now().last().0;
                let ahead = last + distance as u64;
                let back = last.saturating_sub(distance as u64).max(1);
                let index = Index(if step == Step::Reset(distance) { ahead } else { back });
                let start =
                    LogStart { index, term: Term(self.term), membership: Bytes::from_static(b"others") };
                let entries = self.entries(index.next(), distance % 3, 20);
                self.append(log, None, Some(&start), &entries)
            }
            Step::Sync => self.acknowledged_by(log.sync()),
            Step::Mark => {
                let marked = self.acknowledged_by(log.append_marker());
                if marked.is_ok() {
                    self.vouched = self.acknowledged;
                }
                marked
            }
            Step::Release(left) => {
                let view = self.now();
                let keep = left.min(view.entries.len());
                let Some(to) = view.entries.len().checked_sub(keep + 1).map(|at| view.entries[at].clone())
                else {
                    return Ok(());
                };
                let start = LogStart { index: to.index, term: to.term, membership: Bytes::from_static(b"m") };
                self.then(|view| {
                    view.start = start.clone();
                    view.entries.retain(|entry| entry.index > start.index);
                });
                self.acknowledged_by(log.release(&start))
            }
            Step::Prepare => prepare(log).map(|_| ()),
            Step::RequestSegment(make) => {
                if let Some(next) = log.next_segment(0)?.filter(|_| make) {
                    let _ = next.make(); // the log reports a failed segment creation on its next use
                }
                Ok(())
            }
        }
    }

    fn acknowledged_by(&mut self, result: Result<(), LogError>) -> Result<(), LogError> {
        if result.is_ok() && self.acknowledged < self.states.len() - 1 {
            self.vouched = self.acknowledged;
            self.acknowledge_all();
        }
        result
    }

    /// Checks that a recovered log is in the acknowledged state or a later one, and resets the model to the
    /// recovered state.
    pub(crate) fn recovered(&mut self, recovered: &Recovered, context: &str) {
        let view = View::of(recovered);
        let at = self.states[self.acknowledged..].iter().rposition(|state| *state == view);
        let Some(at) = at else {
            panic!(
                "{context}: recovered {view:?}\nwhich is none of the {} states since the acknowledged {:?}",
                self.states.len() - self.acknowledged,
                self.states[self.acknowledged]
            );
        };
        self.states.truncate(self.acknowledged + at + 1);
        self.acknowledge_all();
        self.vouched = self.acknowledged;
    }
}

/// Returns the standard workload, which covers every record type, segment rollover and recycling.
pub(crate) fn script() -> Vec<Step> {
    use Step::*;
    vec![
        Vote,
        Append(1, 0),
        Sync,
        Append(3, 800),
        Sync,
        Mark,
        Append(2, 4_000),
        Append(4, 2_400),
        Sync,
        Prepare,
        Append(6, 3_200),
        Sync,
        Overwrite(3),
        Sync,
        Append(8, 2_000),
        Sync,
        Release(6),
        Append(10, 1_600),
        Vote,
        Sync,
        Mark,
        Release(2),
        RequestSegment(true),
        Overwrite(2),
        Append(9, 4_700),
        Sync,
        Reset(5),
        Sync,
        ResetBack(2),
        Sync,
        Append(5, 5_000),
        Sync,
        RequestSegment(false),
        Release(3),
        Append(12, 2_700),
        Sync,
        Append(1, 1),
        Mark,
    ]
}

/// Runs a workload on a new log until an operation fails. Returns the reference model, the log if it could be
/// created, and the workload's result.
pub(crate) fn run(disk: &SimDisk, steps: &[Step]) -> (Model, Option<Log>, Result<(), LogError>) {
    let mut model = Model::new();
    let mut log = match model.create(disk) {
        Ok(log) => log,
        Err(error) => return (model, None, Err(error)),
    };
    for &step in steps {
        if let Err(error) = model.step(&mut log, step) {
            return (model, Some(log), Err(error));
        }
    }
    (model, Some(log), Ok(()))
}
