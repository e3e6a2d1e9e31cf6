//! Runs tests on a mutant, until one fails or takes much longer than it should.

use crate::build::TestGroup;
use crate::report::Outcome;
use crate::weave::CHOICE;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

/// The memory limit of a test process, which protects the machine from mutants that allocate without bound.
const MEMORY_KIB_MAX: u64 = 8 << 20;
/// The time limit for tests that hang. It is measured in the runner's polling iterations instead of wall-clock time, so
/// that a stalled or busy machine does not cause a timeout.
const WAIT_MAX: Duration = Duration::from_secs(60);
const TURN: Duration = Duration::from_millis(2);

/// A group of tests with its CPU time limit.
#[derive(Clone, Debug)]
pub(crate) struct Trial {
    pub(crate) test: TestGroup,
    cpu_seconds_max: u64,
    /// The duration of the tests without a mutant.
    pub(crate) healthy: Duration,
}

impl Trial {
    /// Creates a trial (a test group with a CPU time limit) whose duration has not been measured yet. Its limits
    /// leave room for a busy machine.
    pub(crate) fn new(test: TestGroup) -> Trial {
        Trial { test, cpu_seconds_max: 600, healthy: WAIT_MAX }
    }

    /// Returns a copy of this trial that keeps its time limits but runs the test group `test`.
    pub(crate) fn of(self, test: TestGroup) -> Trial {
        Trial { test, ..self }
    }

    /// Runs the tests without a mutant and derives the time limits from their duration. Returns `None` if they fail.
    pub(crate) fn measured(self) -> Option<Trial> {
        let (outcome, healthy) = self.run(None);
        let cpu_seconds_max = 2 + (10.0 * healthy.as_secs_f64()).ceil() as u64;
        (outcome == Outcome::Missed).then_some(Trial { test: self.test, cpu_seconds_max, healthy })
    }

    /// Runs the tests with `mutant` active, and returns the outcome and the duration.
    pub(crate) fn run(&self, mutant: Option<u32>) -> (Outcome, Duration) {
        let limited = "ulimit -c 0; ulimit -t $0; ulimit -v $1; shift; exec \"$@\"";
        let mut command = Command::new("sh");
        command.args(["-c", limited, &self.cpu_seconds_max.to_string(), &MEMORY_KIB_MAX.to_string()]);
        command.arg(&self.test.executable).arg("--test-threads=1").current_dir(&self.test.folder);
        command.arg("--exact").args(&self.test.tests);
        // Stop at the first failing test. `--fail-fast` needs a nightly toolchain or `RUSTC_BOOTSTRAP`.
        command
            .args(["-Zunstable-options", "--fail-fast"])
            .env("RUSTC_BOOTSTRAP", "1")
            .env("RUST_BACKTRACE", "0");
        // Property tests use the same inputs each time, so that a mutant is caught either always or never. Failures are
        // neither shrunk nor stored.
        command.env("PROPTEST_RNG_SEED", "1").env("PROPTEST_MAX_SHRINK_ITERS", "0");
        command.env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "true");
        command.envs(mutant.map(|number| (CHOICE, number.to_string())));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap_or_else(|error| panic!("{command:?}: {error}"));
        let mut waited = Duration::ZERO;
        let outcome = loop {
            match child.try_wait() {
                Ok(Some(status)) if status.success() => break Outcome::Missed,
                // The process was killed for exceeding its CPU time limit.
                Ok(Some(status)) if status.signal() == Some(9) => break Outcome::Timeout,
                Ok(Some(_)) => break Outcome::Caught,
                Ok(None) if waited < WAIT_MAX.max(10 * self.healthy) => {}
                _ => {
                    let _ = child.kill();
                    let _ = child.wait();
                    break Outcome::Timeout;
                }
            }
            sleep(TURN);
            waited += TURN;
        };
        (outcome, waited)
    }
}
