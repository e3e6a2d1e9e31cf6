//! The report of a failover test, and its text form.

use super::Failure;
use super::record::{Read, ReadResult, Records, Write, WriteResult};
use super::verify::Findings;
use balsa_wire::problem::Outcome;
use serde::Serialize;
use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The measurements and violations of a failover test. In JSON, times are in milliseconds.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The number of writes in the failover test, by outcome.
    pub writes: Counts,
    /// The number of reads in the failover test, by outcome.
    pub reads: Counts,
    /// The write outage after each injected fault: the longest time between two acknowledged writes before
    /// the next fault.
    #[serde(rename = "gaps_ms", serialize_with = "all_ms")]
    pub gaps: Vec<Duration>,
    /// The longest time between two acknowledged writes during the whole load.
    #[serde(rename = "gap_longest_ms", serialize_with = "ms")]
    pub gap_longest: Duration,
    /// All intervals of 50 ms or more without an acknowledged write, in order.
    pub pauses: Vec<Pause>,
    /// The latency of the slowest operation.
    #[serde(rename = "operation_longest_ms", serialize_with = "ms")]
    pub operation_longest: Duration,
    /// A description of each acknowledged write that was missing afterwards.
    pub lost: Vec<String>,
    /// A description of each write whose key has a different version, value or revision than applying it once
    /// would give.
    pub twice: Vec<String>,
    /// A description of each violation other than a lost or duplicated write: a write that exists although it
    /// was reported as not applied, or a read during the load that missed an acknowledged write.
    pub untrue: Vec<String>,
    /// The number of writes with an unknown outcome that turned out to be applied.
    pub unknown_applied: u64,
    /// The error messages of the first few failed operations. A failed operation is not a consistency
    /// violation.
    pub first_errors: Vec<String>,
}

/// A [`Report`], and how far the load fell short of its rate.
#[derive(Clone, Debug, Serialize)]
#[non_exhaustive]
pub struct Measurement {
    /// The results of the operations that were started.
    #[serde(flatten)]
    pub report: Report,
    /// The number of operations that were not started, because too many were in flight. They are not
    /// failures.
    pub skipped: u64,
}

impl Measurement {
    /// Describes by how much the load missed its rate, if it did.
    pub fn missed_rate(&self) -> Option<String> {
        let planned = self.report.writes.all() + self.report.reads.all() + self.skipped;
        (self.skipped > 0).then(|| {
            format!(
                "missed rate: {} of {planned} operations were not started, because earlier ones were still waiting for \
                 the cluster or for CPU time",
                self.skipped
            )
        })
    }
}

/// An interval of 50 ms or more without an acknowledged write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Pause {
    /// The start of the write outage on this machine's clock, in milliseconds since the Unix epoch.
    pub began_unix_ms: u64,
    /// The length of the write outage, in milliseconds.
    pub ms: u64,
}

/// Counts of operations by outcome.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub struct Counts {
    /// Operations that succeeded.
    pub ok: u64,
    /// Writes that were not applied, or reads that failed.
    pub not_applied: u64,
    /// Writes that were applied, but whose response was lost.
    pub applied: u64,
    /// Writes with an unknown outcome.
    pub unknown: u64,
}

impl Counts {
    /// Returns the total number of operations.
    pub fn all(&self) -> u64 {
        self.ok + self.errors()
    }

    /// Returns the number of operations that returned an error.
    pub fn errors(&self) -> u64 {
        self.not_applied + self.applied + self.unknown
    }
}

/// The shortest time without an acknowledged write that counts as a [`Pause`].
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// The maximum number of errors and violations that the report lists.
const ERRORS_PRINTED: usize = 5;

impl Report {
    pub(super) fn of(records: Records, findings: Findings, strikes: &[Instant]) -> Report {
        let mut report = Report {
            writes: Counts::default(),
            reads: Counts::default(),
            gaps: Vec::new(),
            gap_longest: Duration::ZERO,
            pauses: Vec::new(),
            operation_longest: Duration::ZERO,
            lost: findings.lost,
            twice: findings.twice,
            untrue: findings.phantom,
            unknown_applied: findings.unknown_applied,
            first_errors: Vec::new(),
        };

        let acknowledged = report.count_writes(records.writes);
        report.count_reads(records.reads);

        (report.gap_longest, report.gaps) = gaps(&acknowledged, strikes);
        report.pauses = pauses(&acknowledged, Instant::now(), SystemTime::now());
        report
    }

    /// Returns a description of every consistency violation. Failed operations are not violations;
    /// [`Report::errors`] counts them.
    pub fn violations(&self) -> Vec<&str> {
        let all = self.lost.iter().chain(&self.twice).chain(&self.untrue);
        all.map(String::as_str).collect()
    }

    /// Returns the number of reads and writes that failed.
    pub fn errors(&self) -> u64 {
        self.writes.errors() + self.reads.errors()
    }

    /// Returns an error with a readable summary if the report has any violation or failed operation.
    pub fn judge(&self) -> Result<(), Failure> {
        match (self.violations().len(), self.errors()) {
            (0, 0) => Ok(()),
            (0, errors) => Err(Failure(format!("{errors} operations failed"))),
            (violations, _) => Err(Failure(format!(
                "{violations} violations: writes were lost or contradict the responses that clients received"
            ))),
        }
    }

    /// Returns the median write outage after an injected fault, from [`Report::gaps`].
    pub fn gap_median(&self) -> Duration {
        let mut gaps = self.gaps.clone();
        gaps.sort_unstable();
        gaps.get(gaps.len() / 2).copied().unwrap_or_default()
    }

    /// Counts the writes by outcome, and returns the sorted times of their acknowledgements.
    fn count_writes(&mut self, writes: Vec<Write>) -> Vec<Instant> {
        let mut acknowledged = Vec::new();
        for write in writes {
            self.operation_longest = self.operation_longest.max(write.took);
            match write.wrote {
                WriteResult::Acknowledged { .. } => {
                    self.writes.ok += 1;
                    acknowledged.push(write.ended);
                }
                WriteResult::Failed { outcome, why } => {
                    match outcome {
                        Outcome::NotApplied => self.writes.not_applied += 1,
                        Outcome::Applied => self.writes.applied += 1,
                        Outcome::Unknown => self.writes.unknown += 1,
                    }
                    self.note_error(format!("{}: {why}", write.key));
                }
            }
        }

        acknowledged.sort_unstable();
        acknowledged
    }

    /// Counts the reads by outcome. A wrong result is a violation, and not a failed operation.
    fn count_reads(&mut self, reads: Vec<Read>) {
        for read in reads {
            self.operation_longest = self.operation_longest.max(read.took);
            match read.found {
                ReadResult::Right => self.reads.ok += 1,
                ReadResult::Wrong(why) => {
                    self.reads.ok += 1;
                    self.untrue.push(format!("read under load: {why}"));
                }
                ReadResult::Failed(why) => {
                    self.reads.not_applied += 1;
                    self.note_error(why);
                }
            }
        }
    }

    fn note_error(&mut self, error: String) {
        if self.first_errors.len() < ERRORS_PRINTED {
            self.first_errors.push(error);
        }
    }
}

/// Returns the longest gap between acknowledged writes overall, and the longest after each fault.
/// `acknowledged` must be sorted.
fn gaps(acknowledged: &[Instant], strikes: &[Instant]) -> (Duration, Vec<Duration>) {
    let pairs = || acknowledged.windows(2).map(|pair| (pair[0], pair[1]));
    let longest = |from: Option<Instant>, to: Option<Instant>| {
        let overlapping = pairs().filter(|(before, after)| {
            from.is_none_or(|from| *after >= from) && to.is_none_or(|to| *before < to)
        });
        overlapping.map(|(before, after)| after - before).max().unwrap_or_default()
    };

    let after_each = strikes.iter().enumerate();
    let after_each = after_each.map(|(at, strike)| longest(Some(*strike), strikes.get(at + 1).copied()));
    (longest(None, None), after_each.collect())
}

/// Finds the pauses between acknowledged writes. `now` and `now_by_calendar` must be the same moment, to
/// convert instants to wall-clock time.
fn pauses(acknowledged: &[Instant], now: Instant, now_by_calendar: SystemTime) -> Vec<Pause> {
    let pause = |before: Instant, after: Instant| {
        let began = now_by_calendar.checked_sub(now.saturating_duration_since(before))?;
        let began = began.duration_since(UNIX_EPOCH).ok()?;
        Some(Pause { began_unix_ms: began.as_millis() as u64, ms: (after - before).as_millis() as u64 })
    };
    let pairs = acknowledged.windows(2).filter(|pair| pair[1] - pair[0] >= PAUSE_MIN);
    pairs.filter_map(|pair| pause(pair[0], pair[1])).collect()
}

fn ms<S: serde::Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_u64(time.as_millis() as u64)
}

fn all_ms<S: serde::Serializer>(times: &[Duration], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(times.iter().map(|time| time.as_millis() as u64))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "            all       ok   not applied   applied   unknown")?;
        for (name, counts) in [("writes", &self.writes), ("reads", &self.reads)] {
            let Counts { ok, not_applied, applied, unknown } = counts;
            writeln!(f, "{name:<8}{:>7}{ok:>9}{not_applied:>14}{applied:>10}{unknown:>10}", counts.all())?;
        }

        writeln!(f, "strikes                            {:>8}", self.gaps.len())?;
        writeln!(f, "gap after a strike, median         {:>8} ms", self.gap_median().as_millis())?;
        let after_strikes = self.gaps.iter().max().copied().unwrap_or_default();
        writeln!(f, "gap after a strike, longest        {:>8} ms", after_strikes.as_millis())?;
        writeln!(f, "longest gap without a write        {:>8} ms", self.gap_longest.as_millis())?;
        writeln!(f, "longest operation                  {:>8} ms", self.operation_longest.as_millis())?;
        writeln!(f, "acknowledged writes lost           {:>8}", self.lost.len())?;
        writeln!(f, "writes not applied exactly once    {:>8}", self.twice.len())?;
        write!(f, "other violations                   {:>8}", self.untrue.len())?;

        let errors = self.first_errors.iter().map(String::as_str).collect();
        for (name, sentences) in [("violation", self.violations()), ("error", errors)] {
            for sentence in sentences.iter().take(ERRORS_PRINTED) {
                write!(f, "\n{name}: {sentence}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_has_its_place_in_the_calendar() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let now = UNIX_EPOCH + Duration::from_millis(10_000);
        let found = pauses(&[0, 10, 59, 109, 400].map(at), at(1_000), now);
        let right = [Pause { began_unix_ms: 9_059, ms: 50 }, Pause { began_unix_ms: 9_109, ms: 291 }];
        assert_eq!(found, right);
    }

    #[test]
    fn gaps_are_of_the_strike_that_they_follow() {
        let zero = Instant::now();
        let at = |ms: u64| zero + Duration::from_millis(ms);
        let acknowledged = [0, 10, 20, 320, 330, 500, 600].map(at);
        let (longest, each) = gaps(&acknowledged, &[at(22), at(400)]);
        assert_eq!(longest.as_millis(), 300);
        assert_eq!(each.iter().map(Duration::as_millis).collect::<Vec<_>>(), [300, 170]);
        assert_eq!(gaps(&[], &[zero]), (Duration::ZERO, vec![Duration::ZERO]));
    }
}
